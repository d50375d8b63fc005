//! Paces the calls of returning devices, and the watches that resume after the loss of their node. They start in
//! batches, which grow for as long as they build no queue. While a user waits for an unlink or a pairing, each batch is
//! followed by a pause that is as long as the batch took. A limit on concurrency alone would use all the CPU that is
//! left, here and on the nodes, and every hop of the user's call would then queue.
//!
//! ```text
//!   LongWait ──► long queue ──┬─ in turns ─► batch ─► start
//!   ShortWait ─► short queue ─┘                         ▲
//!   User, or a device that is unlinked while it waits ──┘
//! ```
//!
//! A refusal costs nearly as much CPU as a start, and an unlink cannot reach a refused device. So a client that offers
//! to wait stays in the long queue, and is told to come back only when that time is up.
//!
//! **Invariant:** neither a slow shard (P5) nor users' calls hold back the next batch for more than twice
//! [`BATCH_WAIT_MAX`].

mod backlog;
mod batch_size;
mod priority;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use self::backlog::{Backlog, RETRY_MIN};
use self::batch_size::BatchSize;
pub(crate) use self::priority::Priority;

/// A slower batch may only be waiting for a distant region.
const BATCH_WAIT_MAX: Duration = Duration::from_millis(10);
/// The queueing delay that batches may cause, if a user has called within [`USER_MEMORY`], and otherwise.
const SHARED_DELAY_MAX: Duration = Duration::from_millis(3);
const SOLE_DELAY_MAX: Duration = Duration::from_millis(25);
const USER_MEMORY: Duration = Duration::from_secs(5);
/// A user's call counts for this much longer, because a device may follow it with the next at once.
const USER_LINGER: Duration = Duration::from_millis(1);
/// A batch that has not filled in this time marks the end of a wave. The next wave starts with small batches.
const WAVE_GAP: Duration = Duration::from_secs(1);
/// The most calls in the short queue: in all, and as a multiple of the largest batch.
const WAITING_MAX: usize = 4_096;
const WAITING_BATCHES: usize = 128;
/// A call starts or is refused well within the 10 s that the SDKs allow for an attempt.
const WAIT_MAX: Duration = Duration::from_secs(6);
/// The most calls of each kind in progress ahead of the queues: in all, and as a multiple of the largest batch.
const OVERTAKING_MAX: usize = 32;
const OVERTAKING_BATCHES: usize = 4;

pub(crate) struct Pacer {
    /// The first call of each queue holds its lock and waits for `batch`, so the queues take turns.
    short_queue: tokio::sync::Mutex<()>,
    /// The caller limits its length.
    long_queue: tokio::sync::Mutex<()>,
    /// Each call in the long queue holds a clone.
    long_waits: Arc<()>,
    batch: tokio::sync::Mutex<Batch>,
    size: Mutex<BatchSize>,
    backlog: Mutex<Backlog>,
    users: Mutex<Users>,
    waiting: Semaphore,
    waiting_max: usize,
    overtaking_users: Arc<Semaphore>,
    overtaking_sign_outs: Arc<Semaphore>,
}

struct Batch {
    began: Instant,
    calls: u32,
    /// Gains a permit for each call that has finished.
    finished: Arc<Semaphore>,
}

impl Batch {
    fn new() -> Self {
        Self { began: Instant::now(), calls: 0, finished: Arc::new(Semaphore::new(0)) }
    }
}

#[derive(Default)]
struct Users {
    calls: usize,
    last_ended: Option<Instant>,
}

/// Makes returning devices give way until it is dropped.
pub(crate) struct UserCall<'a>(&'a Pacer);

impl Drop for UserCall<'_> {
    fn drop(&mut self) {
        let mut users = self.0.users.lock();
        users.calls -= 1;
        users.last_ended = Some(Instant::now());
    }
}

/// The right to start one call.
pub(crate) enum Turn {
    Overtaking {
        _permit: Option<OwnedSemaphorePermit>,
    },
    /// With [`Batch::finished`].
    InBatch(Arc<Semaphore>),
}

impl Pacer {
    pub(crate) fn new(batch_size_max: usize) -> Self {
        let batch_size_max = batch_size_max.max(1);
        let waiting_max = WAITING_MAX.min(batch_size_max * WAITING_BATCHES);
        let overtaking = || Arc::new(Semaphore::new(OVERTAKING_MAX.min(batch_size_max * OVERTAKING_BATCHES)));
        Self {
            short_queue: tokio::sync::Mutex::default(),
            long_queue: tokio::sync::Mutex::default(),
            long_waits: Arc::default(),
            batch: tokio::sync::Mutex::new(Batch::new()),
            size: Mutex::new(BatchSize::new(batch_size_max, Instant::now())),
            backlog: Mutex::new(Backlog::new(Instant::now())),
            users: Mutex::default(),
            waiting: Semaphore::new(waiting_max),
            waiting_max,
            overtaking_users: overtaking(),
            overtaking_sign_outs: overtaking(),
        }
    }

    pub(crate) fn give_way(&self) -> UserCall<'_> {
        self.users.lock().calls += 1;
        UserCall(self)
    }

    /// Waits for a call's turn, or fails with a retry delay. Cancel-safe.
    ///
    /// A user's call overtakes at once, and any other when its device is `signed_out`. Only a few such calls may be in
    /// progress, and the rest stay in their queue, so a false claim gains little.
    pub(crate) async fn turn(
        &self,
        priority: Priority,
        signed_out: impl Future<Output = ()>,
    ) -> Result<Turn, Duration> {
        if priority == Priority::User
            && let Ok(permit) = self.overtaking_users.clone().try_acquire_owned()
        {
            return Ok(Turn::Overtaking { _permit: Some(permit) });
        }
        let overtake = async {
            signed_out.await;
            self.overtaking_sign_outs.clone().acquire_owned().await.ok()
        };
        let finished = tokio::select! {
            biased;
            permit = overtake => return Ok(Turn::Overtaking { _permit: permit }),
            finished = self.wait_for_batch(priority) => finished,
        };
        finished.map(Turn::InBatch).ok_or_else(|| match priority {
            Priority::User => RETRY_MIN,
            // Also after a long wait. If a large wave came straight back, reading its requests would take all the CPU.
            Priority::ShortWait | Priority::LongWait(_) => {
                self.backlog.lock().refuse(self.queued() + Arc::strong_count(&self.long_waits) - 1, Instant::now())
            }
        })
    }

    /// Only a call that `has_succeeded` is timed, because a failure may be quick although the nodes are overloaded.
    pub(crate) async fn run<T>(&self, turn: Turn, call: impl Future<Output = T>, has_succeeded: fn(&T) -> bool) -> T {
        let Turn::InBatch(finished) = &turn else { return call.await };
        let started = Instant::now();
        self.backlog.lock().record_start(started);
        let outcome = call.await;
        if has_succeeded(&outcome) {
            let delay_max = self.delay_max();
            self.size.lock().record(started.elapsed(), delay_max, Instant::now());
        }
        finished.add_permits(1);
        outcome
    }

    /// Returns [`Batch::finished`], or `None` if the queue is full or too slow.
    async fn wait_for_batch(&self, priority: Priority) -> Option<Arc<Semaphore>> {
        let (queue, wait_max, _place) = match priority {
            Priority::LongWait(wait) => (&self.long_queue, wait, None),
            Priority::User | Priority::ShortWait => (&self.short_queue, WAIT_MAX, Some(self.place_in_queue()?)),
        };
        let _counted = matches!(priority, Priority::LongWait(_)).then(|| self.long_waits.clone());
        let joined = async {
            let _first = queue.lock().await;
            self.join_batch().await
        };
        timeout(wait_max, joined).await.ok()
    }

    fn queued(&self) -> usize {
        self.waiting_max - self.waiting.available_permits()
    }

    fn place_in_queue(&self) -> Option<SemaphorePermit<'_>> {
        self.waiting.try_acquire().ok().filter(|_| self.queued() <= self.backlog.lock().queue_length())
    }

    /// Returns [`Batch::finished`].
    async fn join_batch(&self) -> Arc<Semaphore> {
        let mut batch = self.batch.lock().await;
        let age = batch.began.elapsed();
        let size = self.size.lock().get();
        if age > WAVE_GAP {
            self.size.lock().reset();
            *batch = Batch::new();
        } else if batch.calls as usize >= size {
            self.finish(&batch).await;
            let has_filled_promptly = age <= self.delay_max();
            self.size.lock().adapt(has_filled_promptly, Instant::now());
            *batch = Batch::new();
        }
        batch.calls += 1;
        batch.finished.clone()
    }

    /// Waits for half of the calls, because the others may be those of slow shards, and then for users' calls.
    async fn finish(&self, batch: &Batch) {
        let half = batch.finished.acquire_many(batch.calls.div_ceil(2));
        drop(timeout_at(batch.began + BATCH_WAIT_MAX, half).await);
        let batch_time = (2 * batch.began.elapsed()).min(BATCH_WAIT_MAX);
        let pause_ends = batch.began + 2 * batch_time;
        while Instant::now() < pause_ends && self.has_user_within(USER_LINGER) {
            sleep(USER_LINGER).await;
        }
    }

    fn delay_max(&self) -> Duration {
        if self.has_user_within(USER_MEMORY) { SHARED_DELAY_MAX } else { SOLE_DELAY_MAX }
    }

    fn has_user_within(&self, time: Duration) -> bool {
        let users = self.users.lock();
        users.calls > 0 || users.last_ended.is_some_and(|ended| ended.elapsed() < time)
    }
}
