//! Lets urgent tasks overtake the others on the same threads.
//!
//! Tokio runs ready tasks in FIFO order. A linearizable read passes through about twenty tasks on two nodes, so in an
//! overload it would wait twenty times behind every ready call. A heartbeat's path is similar. Low-priority futures
//! therefore wait in a queue of their own, and only a few enter Tokio's in each *round*. A round ends when the runtime
//! has polled its sockets and timers, which it does when it runs out of tasks, and otherwise after 61 of them.
//!
//! A second runtime would cost every call a change of thread. The queue counts polls instead of measuring their time,
//! so simulations stay deterministic.
//!
//! **Invariant:** a waiting future gets its turn after those before it, whether or not they are ever polled again, and
//! however many urgent tasks are ready.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::config::Config;
use crate::limits::LOW_PRIORITY_POLLS_PER_THREAD;

/// Batches of validations per round and worker thread. A value of 1 leaves all but one thread idle.
const BATCHES_PER_THREAD: usize = 4;

/// A run queue for low-priority futures. Clones share it. The default value delays nothing.
#[derive(Clone, Default)]
pub struct LowPriorityQueue(Option<Arc<Mutex<State>>>);

struct State {
    polls_per_round: usize,
    /// Zero while a future waits. Only waiting starts a new round, so an idle node runs no task for the queue.
    polls_left: usize,
    /// In order of arrival. Each call or connection has at most one entry, so the listener's limits bound it.
    waiting: BTreeMap<u64, (Waker, Instant)>,
    next_id: u64,
    has_dispatcher: bool,
}

impl LowPriorityQueue {
    /// The queue of devices' calls and connections, with rounds sized for the current runtime.
    pub fn new(config: &Config) -> Self {
        if config.enabled { Self::with_rounds(LOW_PRIORITY_POLLS_PER_THREAD) } else { Self::default() }
    }

    /// A queue for batches of validations, which must not wait behind pairings. It applies even without admission
    /// control, because a few hundred ready batches would delay a heartbeat past the election timeout.
    pub fn for_batches() -> Self {
        Self::with_rounds(BATCHES_PER_THREAD)
    }

    fn with_rounds(polls_per_thread: usize) -> Self {
        let threads = Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
        let polls = polls_per_thread * threads;
        let waiting = BTreeMap::new();
        let state = State { polls_per_round: polls, polls_left: polls, waiting, next_id: 0, has_dispatcher: false };
        Self(Some(Arc::new(Mutex::new(state))))
    }

    /// How long the first future in the queue has waited, which shows a shortage of processor time.
    pub fn delay(&self) -> Duration {
        let since = self.0.as_ref().and_then(|state| state.lock().waiting.values().next().map(|(_, since)| *since));
        since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Waits for one turn. Nothing is held afterwards, so a caller that then waits for a lost region blocks no others.
    pub async fn wait_turn(&self) {
        self.run_unless(std::future::ready(()), || false).await;
    }

    /// Runs `future` at low priority: each of its polls waits for a turn.
    pub fn run<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        self.run_unless(Box::pin(future), || false)
    }

    /// Like [`Self::run`], but a poll does not wait if `is_urgent` returns true.
    pub fn run_unless<F, U>(&self, mut future: F, is_urgent: U) -> impl Future<Output = F::Output> + use<F, U>
    where
        F: Future + Unpin,
        U: Fn() -> bool,
    {
        let mut member = self.0.clone().map(|state| Member { state, id: None });
        poll_fn(move |cx| {
            if let Some(member) = member.as_mut().filter(|_| !is_urgent()) {
                ready!(member.poll_turn(cx));
            }
            Pin::new(&mut future).poll(cx)
        })
    }
}

/// One future's handle to the queue.
struct Member {
    state: Arc<Mutex<State>>,
    /// Its key in [`State::waiting`]. The dispatcher grants a turn by removing that entry.
    id: Option<u64>,
}

impl Member {
    fn poll_turn(&mut self, cx: &Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        if let Some(id) = self.id {
            let Some((waker, _)) = state.waiting.get_mut(&id) else {
                self.id = None;
                return Poll::Ready(());
            };
            waker.clone_from(cx.waker());
            return Poll::Pending;
        }
        if state.polls_left > 0 {
            state.polls_left -= 1;
            return Poll::Ready(());
        }
        let id = state.next_id;
        state.next_id += 1;
        state.waiting.insert(id, (cx.waker().clone(), Instant::now()));
        self.id = Some(id);
        if !std::mem::replace(&mut state.has_dispatcher, true) {
            drop(state);
            tokio::spawn(dispatch(self.state.clone()));
        }
        Poll::Pending
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // Dropping a waker can free its task, so that happens after the lock is released.
        let _waker = self.id.and_then(|id| self.state.lock().waiting.remove(&id));
    }
}

/// Grants the turns of each round, until no future waits.
async fn dispatch(state: Arc<Mutex<State>>) {
    let mut granted = Vec::new();
    loop {
        // Tokio resumes a task that yields only after it has polled its sockets and timers.
        tokio::task::yield_now().await;
        let has_more = state.lock().start_round(&mut granted);
        granted.drain(..).for_each(Waker::wake);
        if !has_more {
            return;
        }
    }
}

impl State {
    /// Moves the futures whose turn it is to `granted`. Returns whether others still wait.
    fn start_round(&mut self, granted: &mut Vec<Waker>) -> bool {
        let oldest = std::iter::from_fn(|| self.waiting.pop_first());
        granted.extend(oldest.take(self.polls_per_round).map(|(_, (waker, _))| waker));
        self.polls_left = self.polls_per_round - granted.len();
        self.has_dispatcher = !self.waiting.is_empty();
        self.has_dispatcher
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::sync::mpsc;
    use tokio::task::{JoinSet, yield_now};

    use super::*;

    const ROUND: usize = LOW_PRIORITY_POLLS_PER_THREAD;
    const BACKLOG: usize = 500;
    const HOPS: usize = 20;

    fn queue() -> LowPriorityQueue {
        LowPriorityQueue::new(&Config::default())
    }

    fn poll_once<F: Future + Unpin>(future: &mut F) -> Poll<F::Output> {
        Pin::new(future).poll(&mut Context::from_waker(Waker::noop()))
    }

    /// Counts the polls of tasks that are always ready, while a chain of urgent tasks runs.
    async fn polls_during_urgent_chain(queue: LowPriorityQueue) -> usize {
        let polls = Arc::new(AtomicUsize::new(0));
        let mut backlog = JoinSet::new();
        for _ in 0..BACKLOG {
            let polls = polls.clone();
            backlog.spawn(queue.run(poll_fn(move |cx| {
                polls.fetch_add(1, Ordering::Relaxed);
                cx.waker().wake_by_ref();
                Poll::<()>::Pending
            })));
        }
        let chain = tokio::spawn(async move {
            let before = polls.load(Ordering::Relaxed);
            for _ in 0..HOPS / 2 {
                tokio::spawn(async {}).await.unwrap();
            }
            polls.load(Ordering::Relaxed) - before
        });
        chain.await.unwrap()
    }

    #[tokio::test]
    async fn urgent_tasks_overtake_a_backlog() {
        let polls = polls_during_urgent_chain(queue()).await;
        assert!(polls <= 3 * ROUND, "{polls}");
        let disabled = LowPriorityQueue::new(&Config { enabled: false, ..Config::default() });
        assert_eq!(polls_during_urgent_chain(disabled).await, HOPS * BACKLOG);
    }

    #[tokio::test]
    async fn a_later_task_overtakes_waiting_batches() {
        let queue = LowPriorityQueue::for_batches();
        let passed = Arc::new(AtomicUsize::new(0));
        let mut tasks = JoinSet::new();
        for _ in 0..1_000 {
            let queue = queue.clone();
            let passed = passed.clone();
            tasks.spawn(async move {
                queue.wait_turn().await;
                passed.fetch_add(1, Ordering::Relaxed);
            });
        }
        tasks.join_next().await;
        let before = tokio::spawn(async move { passed.load(Ordering::Relaxed) }).await;
        assert!(matches!(before, Ok(1..20)), "{before:?}");
        assert_eq!(tasks.join_all().await.len(), 999);
    }

    #[tokio::test]
    async fn futures_run_in_order_although_urgent_tasks_never_rest() {
        let queue = queue();
        let mut tasks = JoinSet::new();
        let (done, mut order) = mpsc::unbounded_channel();
        for _ in 0..100 {
            tasks.spawn(poll_fn(|cx| {
                cx.waker().wake_by_ref();
                Poll::<()>::Pending
            }));
        }
        for number in 0..BACKLOG {
            let done = done.clone();
            tasks.spawn(queue.run(async move { done.send(number).unwrap() }));
        }
        for number in 0..BACKLOG {
            assert_eq!(order.recv().await, Some(number));
        }
    }

    #[tokio::test]
    async fn abandoned_futures_block_no_others_and_dropped_ones_leave_the_queue() {
        let queue = queue();
        let waiting = || queue.0.as_ref().unwrap().lock().waiting.len();
        let mut abandoned: Vec<_> = (0..BACKLOG).map(|_| queue.run(pending::<()>())).collect();
        assert!(abandoned.iter_mut().all(|future| poll_once(future).is_pending()));
        assert_eq!(waiting(), BACKLOG - ROUND);
        abandoned.truncate(BACKLOG / 2);
        assert_eq!(waiting(), BACKLOG / 2 - ROUND);
        queue.run(async {}).await;
        assert_eq!(waiting(), 0);
    }

    #[tokio::test]
    async fn only_a_spent_round_delays_a_future_and_never_an_urgent_one() {
        let queue = queue();
        let is_ready =
            |is_urgent| poll_once(&mut queue.run_unless(std::future::ready(()), move || is_urgent)).is_ready();
        assert!((0..ROUND).all(|_| is_ready(false)));
        assert_eq!([is_ready(false), is_ready(true)], [false, true]);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 3)]
    async fn no_turn_is_lost_between_threads() {
        let queue = queue();
        let mut tasks = JoinSet::new();
        for _ in 0..BACKLOG {
            tasks.spawn(queue.run(async {
                for _ in 0..HOPS {
                    yield_now().await;
                }
            }));
        }
        let finished = tokio::time::timeout(std::time::Duration::from_secs(60), tasks.join_all()).await;
        assert_eq!(finished.unwrap().len(), BACKLOG);
    }
}
