//! Counts the failures of a stream that reconnects.

use std::time::Duration;

use tokio::time::Instant;

/// How long a stream must work before its backoff starts over. One message proves nothing, because every stream
/// begins with the current state.
const STABLE_AFTER: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct StreamFailures {
    /// Decides when a watch gives up.
    pub(crate) since_message: u32,
    /// Decides the backoff.
    pub(crate) since_stable: u32,
    first_message_at: Option<Instant>,
}

impl StreamFailures {
    pub(crate) fn record_message(&mut self) {
        self.since_message = 0;
        self.first_message_at.get_or_insert_with(Instant::now);
    }

    pub(crate) fn record_failure(&mut self) {
        if self.first_message_at.take().is_some_and(|at| at.elapsed() >= STABLE_AFTER) {
            self.since_stable = 0;
        }
        self.since_message = self.since_message.saturating_add(1);
        self.since_stable = self.since_stable.saturating_add(1);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{Client, RetryPolicy};

    #[tokio::test(start_paused = true)]
    async fn streams_that_break_at_once_back_off_until_one_lasts() {
        let client = Client::connect(Arc::new(kindred_wire::net::Tcp), &["127.0.0.1:1".into()]).unwrap();
        let policy = RetryPolicy::default();
        let mut failures = StreamFailures::default();
        let mut pause_after = async |lifetime: Duration| {
            failures.record_message();
            tokio::time::sleep(lifetime).await;
            let broke_at = Instant::now();
            client.resume(0, &mut failures, tonic::Status::unavailable("broken")).await.unwrap();
            broke_at.elapsed()
        };
        for _ in 0..policy.attempts {
            pause_after(Duration::ZERO).await;
        }
        assert!(pause_after(Duration::ZERO).await >= policy.pause_max);
        assert!(pause_after(STABLE_AFTER).await < 2 * policy.pause);
    }
}
