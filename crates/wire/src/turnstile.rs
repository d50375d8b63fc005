//! Keeps bulk work from crowding out Raft. A runtime does all that is ready before it looks at what came later, so a few hundred
//! messages of 512 questions that are ready together hold up a heartbeat for longer than followers wait for it (decision 0059).

use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::{JoinSet, yield_now};

/// Callers that pass in one turn, for each thread of the runtime. With one, all threads but one are idle.
const ABREAST: usize = 4;

/// Lets callers pass a few at a time, in the order in which they came; in between, the runtime sees to sockets, timers and other tasks.
#[derive(Debug)]
pub struct Turnstile(Arc<Semaphore>);

impl Default for Turnstile {
    fn default() -> Self {
        let threads = Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
        Self(Arc::new(Semaphore::new(ABREAST * threads)))
    }
}

impl Turnstile {
    /// Nothing is held afterwards: who then waits for a region that is lost holds up nobody.
    pub async fn pass(&self) {
        // A task stands in the queue for the caller, who is not polled while its client does not read.
        let (queue, mut turn) = (self.0.clone(), JoinSet::new());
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
    async fn a_task_that_comes_behind_a_crowd_does_not_wait_for_it() {
        let (turnstile, passed, mut crowd) =
            (Arc::new(Turnstile::default()), Arc::new(AtomicUsize::new(0)), JoinSet::new());
        for _ in 0..1_000 {
            let (turnstile, passed) = (turnstile.clone(), passed.clone());
            crowd.spawn(async move {
                turnstile.pass().await;
                passed.fetch_add(1, Ordering::Relaxed);
            });
        }
        crowd.join_next().await;
        let before = tokio::spawn(async move { passed.load(Ordering::Relaxed) }).await;
        assert!(matches!(before, Ok(1..20)), "{before:?}");
        assert_eq!(crowd.join_all().await.len(), 999);
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_that_is_not_polled_holds_up_nobody() {
        let turnstile = Turnstile::default();
        let mut forgotten = futures::future::join_all((0..ABREAST).map(|_| turnstile.pass()));
        assert_eq!((&mut forgotten).now_or_never(), None);
        assert!(tokio::time::timeout(std::time::Duration::from_secs(1), turnstile.pass()).await.is_ok());
    }
}
