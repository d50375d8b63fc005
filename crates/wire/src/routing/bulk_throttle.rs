//! Keeps bulk work from starving Raft. The runtime polls every ready task before it handles newer events, so a few
//! hundred ready batches of 512 validations would delay a heartbeat past the election timeout.

use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::{JoinSet, yield_now};

/// Callers admitted per scheduler round, per worker thread. A value of 1 leaves all but one thread idle.
const PERMITS_PER_THREAD: usize = 4;

/// Admits callers a few at a time in FIFO order. In between, the runtime serves sockets, timers and other tasks.
#[derive(Debug)]
pub struct BulkThrottle(Arc<Semaphore>);

impl Default for BulkThrottle {
    fn default() -> Self {
        let threads = Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
        Self(Arc::new(Semaphore::new(PERMITS_PER_THREAD * threads)))
    }
}

impl BulkThrottle {
    /// Waits for a turn. No permit is held afterwards, so a caller that then waits on an unreachable region blocks no
    /// others.
    pub async fn wait_turn(&self) {
        // Queue in a separate task, because the caller is not polled while its client is not reading.
        let queue = self.0.clone();
        let mut turn = JoinSet::new();
        turn.spawn(async move {
            let _turn = queue.acquire().await;
            yield_now().await;
        });
        turn.join_next().await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn later_task_overtakes_throttled_tasks() {
        let throttle = Arc::new(BulkThrottle::default());
        let passed = Arc::new(AtomicUsize::new(0));
        let mut tasks = JoinSet::new();
        for _ in 0..1_000 {
            let throttle = throttle.clone();
            let passed = passed.clone();
            tasks.spawn(async move {
                throttle.wait_turn().await;
                passed.fetch_add(1, Ordering::Relaxed);
            });
        }
        tasks.join_next().await;
        let before = tokio::spawn(async move { passed.load(Ordering::Relaxed) }).await;
        assert!(matches!(before, Ok(1..20)), "{before:?}");
        assert_eq!(tasks.join_all().await.len(), 999);
    }

    #[tokio::test(start_paused = true)]
    async fn unpolled_caller_blocks_no_others() {
        let throttle = BulkThrottle::default();
        let mut unpolled = futures::future::join_all((0..PERMITS_PER_THREAD).map(|_| throttle.wait_turn()));
        assert_eq!((&mut unpolled).now_or_never(), None);
        assert!(tokio::time::timeout(std::time::Duration::from_secs(1), throttle.wait_turn()).await.is_ok());
    }
}
