//! Orders the watches that have lost their node, which they all do at once. They resume as fast as the next node
//! answers, but few at a time, so that other calls do not queue behind all of them.
//!
//! **Invariant:** a watch that waits for a slow shard holds back the others for at most [`TURN_MAX`] (P5).

use std::sync::OnceLock;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

const TURNS_MAX: usize = 128;
const TURN_MAX: Duration = Duration::from_millis(10);
/// How often a waiting watch checks whether its session has ended.
const SIGN_OUT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

type SignOutHint = Box<dyn Fn(&str) -> bool + Send + Sync>;

pub(crate) struct Resumptions {
    turns: Semaphore,
    /// Whether a token's session seems to have ended.
    pub(crate) sign_out_hint: OnceLock<SignOutHint>,
}

impl Default for Resumptions {
    fn default() -> Self {
        Self { turns: Semaphore::new(TURNS_MAX), sign_out_hint: OnceLock::new() }
    }
}

impl Resumptions {
    /// Resumes a watch in its turn, or at once if its device has a sign-out to receive.
    pub(crate) async fn run<F: Future>(&self, token: &str, resume: impl FnOnce() -> F) -> F::Output {
        let turn = tokio::select! {
            biased;
            turn = self.turns.acquire() => turn.ok(),
            () = self.signed_out(token) => None,
        };
        let mut resumed = Box::pin(resume());
        if let Ok(output) = timeout(TURN_MAX, &mut resumed).await {
            return output;
        }
        drop(turn);
        resumed.await
    }

    async fn signed_out(&self, token: &str) {
        while !self.sign_out_hint.get().is_some_and(|has_ended| has_ended(token)) {
            sleep(SIGN_OUT_CHECK_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_device_that_is_unlinked_while_it_waits_needs_no_turn() {
        let resumptions = Resumptions::default();
        let began = Instant::now();
        _ = resumptions.sign_out_hint.set(Box::new(move |token| token == "unlinked" && Instant::now() > began));
        resumptions.turns.forget_permits(TURNS_MAX);
        for (token, resumes) in [("unlinked", true), ("live", false)] {
            let resumed = timeout(2 * SIGN_OUT_CHECK_INTERVAL, resumptions.run(token, || async {})).await;
            assert_eq!(resumed.is_ok(), resumes, "{token}");
        }
    }
}
