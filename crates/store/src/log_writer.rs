//! Group commit. A node's single log writer merges the appends and votes of all shards into one synced write, then runs
//! their callbacks in order. The queue fills during each sync, so groups grow with load.
//!
//! The queue is unbounded, so that [`LogWriter::submit`] never blocks an async caller. In practice it holds a few items
//! per replica: one vote, and one entry on a leader or up to openraft's `max_payload_entries` on a follower.
//!
//! **Invariant:** after a failed sync, nothing more is acknowledged or synced. The kernel may have dropped the dirty
//! pages, so a later fsync could succeed and leave a gap.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::engine::{Batch, Durability, Engine, Error, Write};

/// Batches per synced write.
const GROUP_BATCHES_MAX: usize = 1024;
/// A write takes no more batches once it reaches this size.
const GROUP_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Called once the batch is durable or has failed.
pub type Callback = Box<dyn FnOnce(Result<(), Error>) + Send>;

/// Called once, when the writer fails permanently.
pub type OnFailure = Box<dyn Fn(Error) + Send>;

/// A handle to the node's group-commit writer, which stops once all clones are dropped and its queue is empty.
#[derive(Clone)]
pub struct LogWriter {
    queue: UnboundedSender<Item>,
    counters: Arc<Counters>,
    chain: Chain,
}

/// A flag shared by the batches of a [`LogWriter::chained`] handle, set once one fails with a full disk.
type Chain = Option<Arc<AtomicBool>>;

/// Cumulative counts of successful synced writes and their contents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    pub syncs: u64,
    pub batches: u64,
    /// Key and value bytes.
    pub bytes: u64,
}

impl LogWriter {
    /// Starts the writer on its own thread, for production. `on_failure` runs before any callback sees the fatal error
    /// and should exit the process.
    pub fn run_thread(engine: Arc<dyn Engine>, on_failure: OnFailure) -> io::Result<Self> {
        let (writer, mut queue, mut worker) = Self::new(engine, Some(on_failure));
        std::thread::Builder::new().name("log-writer".into()).spawn(move || {
            while let Some(first) = queue.blocking_recv() {
                worker.commit_group(first, &mut queue);
            }
        })?;
        Ok(writer)
    }

    /// Starts the writer as a task, for simulations, where commits do not block. After a fatal error, every batch fails
    /// with that error.
    pub fn run_task(engine: Arc<dyn Engine>) -> Self {
        Self::run_paced_task(engine, None, Arc::new(|| Duration::ZERO))
    }

    /// Like [`Self::run_task`], with `on_failure` and simulated latency. The writer sleeps for `pace()` before each
    /// sync, and batches that arrive meanwhile join that write.
    pub fn run_paced_task(
        engine: Arc<dyn Engine>,
        on_failure: Option<OnFailure>,
        pace: Arc<dyn Fn() -> Duration + Send + Sync>,
    ) -> Self {
        let (writer, mut queue, mut worker) = Self::new(engine, on_failure);
        tokio::spawn(async move {
            while let Some(first) = queue.recv().await {
                let wait = pace();
                if wait > Duration::ZERO {
                    tokio::time::sleep(wait).await;
                }
                worker.commit_group(first, &mut queue);
            }
        });
        writer
    }

    fn new(engine: Arc<dyn Engine>, on_failure: Option<OnFailure>) -> (Self, UnboundedReceiver<Item>, Worker) {
        let (sender, queue) = unbounded_channel();
        let counters = Arc::new(Counters::default());
        let worker = Worker { engine, on_failure, counters: counters.clone(), failed: None };
        (Self { queue: sender, counters, chain: None }, queue, worker)
    }

    /// A handle for dependent batches, such as those of one log. Once one fails with [`Error::Full`], so do all later
    /// ones, even if already queued. Otherwise a smaller batch could succeed and leave a gap.
    #[must_use]
    pub fn chained(&self) -> Self {
        Self { chain: Some(Arc::default()), ..self.clone() }
    }

    /// Queues `batch`. Batches become durable in order. `done` runs on the writer and must not block or panic.
    pub fn submit(&self, batch: Batch, done: Callback) {
        let bytes = batch.iter().map(Write::size).sum();
        if let Err(refused) = self.queue.send(Item { batch, bytes, done, chain: self.chain.clone() }) {
            (refused.0.done)(Err(stopped()));
        }
    }

    /// Writes `batch` and waits until it is durable. An empty batch only waits for earlier ones, which serves as a
    /// liveness check. Dropping the future does not cancel the write.
    pub async fn write(&self, batch: Batch) -> Result<(), Error> {
        self.start_write(batch).await
    }

    /// Like [`Self::write`], but queues `batch` at once, so that the caller can do so under a lock.
    pub fn start_write(&self, batch: Batch) -> impl Future<Output = Result<(), Error>> + use<> {
        let (sender, receiver) = oneshot::channel();
        self.submit(batch, Box::new(move |result| drop(sender.send(result))));
        async { receiver.await.unwrap_or_else(|_| Err(stopped())) }
    }

    /// How long the write in progress has taken so far; zero without one.
    pub fn write_time(&self) -> Duration {
        self.counters.writing_since.lock().map(|since| since.elapsed()).unwrap_or_default()
    }

    pub fn stats(&self) -> Stats {
        Stats {
            syncs: self.counters.syncs.load(Ordering::Relaxed),
            batches: self.counters.batches.load(Ordering::Relaxed),
            bytes: self.counters.bytes.load(Ordering::Relaxed),
        }
    }
}

struct Item {
    batch: Batch,
    bytes: usize,
    done: Callback,
    chain: Chain,
}

#[derive(Default)]
struct Counters {
    syncs: AtomicU64,
    batches: AtomicU64,
    bytes: AtomicU64,
    /// The start of the write in progress.
    writing_since: Mutex<Option<Instant>>,
}

struct Worker {
    engine: Arc<dyn Engine>,
    on_failure: Option<OnFailure>,
    counters: Arc<Counters>,
    /// The fatal error, if any. All later batches fail with it.
    failed: Option<Error>,
}

impl Worker {
    /// Commits `first` and everything else queued in one synced write.
    fn commit_group(&mut self, first: Item, queue: &mut UnboundedReceiver<Item>) {
        let mut batch = Batch::new();
        let mut bytes = 0;
        let mut waiting = Vec::new();
        let mut first = Some(first);
        while waiting.len() < GROUP_BATCHES_MAX && bytes < GROUP_BYTES_MAX {
            let Some(mut item) = first.take().or_else(|| queue.try_recv().ok()) else { break };
            if item.chain.as_ref().is_some_and(|is_broken| is_broken.load(Ordering::Relaxed)) {
                (item.done)(Err(Error::Full));
                continue;
            }
            if batch.is_empty() {
                batch = item.batch;
            } else {
                batch.append(&mut item.batch);
            }
            bytes += item.bytes;
            waiting.push((item.done, item.chain));
        }
        let result = self.commit(batch);
        if result.is_ok() && bytes > 0 {
            self.counters.syncs.fetch_add(1, Ordering::Relaxed);
            self.counters.batches.fetch_add(waiting.len() as u64, Ordering::Relaxed);
            self.counters.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        }
        for (done, chain) in waiting {
            if let (Err(Error::Full), Some(is_broken)) = (&result, chain) {
                is_broken.store(true, Ordering::Relaxed);
            }
            done(result.clone());
        }
    }

    fn commit(&mut self, batch: Batch) -> Result<(), Error> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        // A liveness check; nothing to sync.
        if batch.is_empty() {
            return Ok(());
        }
        let durability = Durability::Synced;
        kindred_core::mutant!(let durability = crate::mutants::skip_sync(durability));
        *self.counters.writing_since.lock() = Some(Instant::now());
        let result = self.engine.commit(batch, durability);
        *self.counters.writing_since.lock() = None;
        match &result {
            // A full disk is not fatal: nothing was applied, and a smaller write may fit.
            Ok(()) | Err(Error::Full) => {}
            Err(error) => {
                tracing::error!(%error, "log writer failed; refusing further writes");
                self.failed = Some(error.clone());
                if let Some(on_failure) = &self.on_failure {
                    on_failure(error.clone());
                }
            }
        }
        result
    }
}

impl Drop for Worker {
    /// Reports a panic in the engine or a callback as a failure. Otherwise the node would keep taking part in elections
    /// without being able to persist a vote.
    fn drop(&mut self) {
        if let (true, None, Some(on_failure)) = (std::thread::panicking(), &self.failed, &self.on_failure) {
            on_failure(Error::Io("the log writer has panicked".into()));
        }
    }
}

fn stopped() -> Error {
    Error::Io("the log writer has stopped".into())
}
