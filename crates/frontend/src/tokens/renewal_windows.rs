//! Starts a busy node's renewals together, so that they share the ReadIndex rounds that are most of their cost.
//!
//! A renewal waits before it reads anything, so its read is as linearizable as any other.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// The longest that a renewal waits for others.
const WINDOW: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(crate) struct RenewalWindows {
    latest_end: Mutex<Option<Instant>>,
}

impl RenewalWindows {
    /// Waits for the end of the current window. A renewal that follows a pause opens a window and does not wait.
    pub(crate) async fn wait(&self) {
        if let Some(end) = self.join(Instant::now()) {
            sleep_until(end).await;
        }
    }

    fn join(&self, now: Instant) -> Option<Instant> {
        let mut latest = self.latest_end.lock();
        let joined = latest.and_then(|end| [end, end + WINDOW].into_iter().find(|end| now < *end));
        *latest = joined.or(Some(now + WINDOW));
        joined
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewals_start_together_except_after_a_pause() {
        let windows = RenewalWindows::default();
        let origin = Instant::now();
        let start_ms = |ms| windows.join(origin + Duration::from_millis(ms)).map(|end| (end - origin).as_millis());
        assert_eq!(
            [0, 1, 99, 100, 150, 299, 400, 420, 900].map(start_ms),
            [None, Some(100), Some(100), Some(200), Some(200), Some(300), None, Some(500), None]
        );
    }
}
