//! Orders the watches that have lost their node, which they all do at once. They resume as fast as the next node
//! answers, but few at a time, so that other calls do not queue behind all of them.
//!
//! **Invariant:** a watch that waits for a slow shard holds back the others for at most [`TURN_MAX`] (P5).

use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::timeout;

const TURNS_MAX: usize = 128;
const TURN_MAX: Duration = Duration::from_millis(10);

pub(crate) struct Resumptions {
    turns: Semaphore,
}

impl Default for Resumptions {
    fn default() -> Self {
        Self { turns: Semaphore::new(TURNS_MAX) }
    }
}

impl Resumptions {
    /// Resumes a watch in its turn, or as soon as its device is `signed_out`.
    pub(crate) async fn run<F: Future>(
        &self,
        signed_out: impl Future<Output = ()>,
        resume: impl FnOnce() -> F,
    ) -> F::Output {
        let turn = tokio::select! {
            biased;
            turn = self.turns.acquire() => turn.ok(),
            () = signed_out => None,
        };
        let mut resumed = Box::pin(resume());
        if let Ok(output) = timeout(TURN_MAX, &mut resumed).await {
            return output;
        }
        drop(turn);
        resumed.await
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_device_that_is_unlinked_while_it_waits_needs_no_turn() {
        let resumptions = Resumptions::default();
        resumptions.turns.forget_permits(TURNS_MAX);
        for (unlinked_after_s, resumes) in [(1, true), (3, false)] {
            let resumed = resumptions.run(sleep(Duration::from_secs(unlinked_after_s)), || async {});
            assert_eq!(timeout(Duration::from_secs(2), resumed).await.is_ok(), resumes);
        }
    }
}
