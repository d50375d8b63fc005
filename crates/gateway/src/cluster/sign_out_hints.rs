//! Tells a watch that waits for its turn that its session seems to have ended, so that an unlink does not wait for all
//! other devices. Only the cluster signs a device out, so a wrong hint changes nothing but the order.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kindred_core::id::SessionId;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::sleep;

/// One task checks all waiting watches, because a timer for each would cost a large share of a core.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The watches that are checked before other tasks run.
const CHECKS_PER_TURN: usize = 1_024;

type Source = Box<dyn Fn(&SessionId) -> bool + Send + Sync>;

#[derive(Default)]
pub(crate) struct SignOutHints {
    /// Whether a session seems to have ended.
    pub(crate) source: OnceLock<Source>,
    last_id: AtomicU64,
    /// Dropping a sender wakes its watch.
    waiting: Mutex<BTreeMap<u64, (SessionId, oneshot::Sender<()>)>>,
}

struct Registration<'a>(&'a SignOutHints, u64);

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.0.waiting.lock().remove(&self.1);
    }
}

impl SignOutHints {
    /// Completes once the session seems to have ended, provided that [`Self::run`] is running.
    pub(crate) async fn ended(&self, session: SessionId) {
        if self.has_ended(&session) {
            return;
        }
        let (sender, dropped) = oneshot::channel();
        let id = self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        let _registration = Registration(self, id);
        self.waiting.lock().insert(id, (session, sender));
        _ = dropped.await;
    }

    /// Runs until dropped.
    pub(crate) async fn run(&self) {
        loop {
            sleep(CHECK_INTERVAL).await;
            let newest = self.last_id.load(Ordering::Relaxed);
            let mut checked = 0;
            while let Some(id) = self.check_after(checked).filter(|id| *id < newest) {
                checked = id;
                yield_now().await;
            }
        }
    }

    /// Returns the last id that it has checked.
    fn check_after(&self, id: u64) -> Option<u64> {
        let mut waiting = self.waiting.lock();
        let last = *waiting.range((Excluded(id), Unbounded)).take(CHECKS_PER_TURN).last()?.0;
        waiting.extract_if(id + 1..=last, |_, (session, _)| self.has_ended(session)).for_each(drop);
        Some(last)
    }

    fn has_ended(&self, session: &SessionId) -> bool {
        self.source.get().is_some_and(|has_ended| has_ended(session))
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::time::{Instant, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_check_wakes_exactly_the_ended_sessions_and_the_others_leave_nothing() {
        let hints = SignOutHints::default();
        let began = Instant::now();
        _ = hints.source.set(Box::new(move |session| session.0[0] == 0 && Instant::now() > began));
        let sessions: Vec<_> = [0, 1, 2].repeat(CHECKS_PER_TURN);
        let is_woken =
            async |byte: &u8| timeout(CHECK_INTERVAL * 3 / 2, hints.ended(SessionId([*byte; 16]))).await.is_ok();
        let (woken, _) =
            tokio::join!(join_all(sessions.iter().map(is_woken)), timeout(2 * CHECK_INTERVAL, hints.run()));
        assert_eq!(woken, [true, false, false].repeat(CHECKS_PER_TURN));
        assert!(hints.waiting.lock().is_empty());
    }
}
