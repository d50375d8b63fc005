//! Runs blocking work on several threads.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};

use super::messages::Progress;

pub(super) const THREADS_MAX: u32 = 64;

/// At least two, so that one can wait for the network.
pub(super) fn default_threads() -> usize {
    std::thread::available_parallelism().map_or(2, usize::from).clamp(2, 16)
}

/// The common progress and the first failure of the threads.
pub(super) struct Workers {
    progress: Mutex<(Progress, u64)>,
    failure: OnceLock<anyhow::Error>,
}

impl Workers {
    /// Runs `work` for the jobs in order, until one fails. The results are in no order.
    pub(super) fn run<J: Sync, T: Send>(
        jobs: &[J],
        threads: usize,
        unit: &'static str,
        work: impl Fn(&J, &Self) -> anyhow::Result<T> + Sync,
    ) -> anyhow::Result<Vec<T>> {
        let workers = Self { progress: Mutex::new((Progress::new(unit), 0)), failure: OnceLock::new() };
        let next = AtomicUsize::new(0);
        let results = Mutex::new(Vec::new());
        let take_jobs = || {
            while let Some(job) = jobs.get(next.fetch_add(1, Ordering::Relaxed)) {
                match workers.advance(0).and_then(|()| work(job, &workers)) {
                    Ok(result) => results.lock().unwrap_or_else(PoisonError::into_inner).push(result),
                    Err(error) => return drop(workers.failure.set(error)),
                }
            }
        };
        std::thread::scope(|scope| (0..threads.min(jobs.len())).for_each(|_| drop(scope.spawn(take_jobs))));
        let results = results.into_inner().unwrap_or_else(PoisonError::into_inner);
        workers.failure.into_inner().map_or(Ok(results), Err)
    }

    /// Counts progress. Fails once another job has failed, so that this one stops too.
    pub(super) fn advance(&self, count: usize) -> anyhow::Result<()> {
        anyhow::ensure!(self.failure.get().is_none(), "another shard has failed");
        let (progress, total) = &mut *self.progress.lock().unwrap_or_else(PoisonError::into_inner);
        *total += count as u64;
        progress.set(*total);
        Ok(())
    }
}
