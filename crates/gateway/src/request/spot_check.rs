//! Keeps forged tokens out of the pacer's long queue, whose memory the budget does not cover. Checking the signature of
//! every returning device would double the cost of its arrival, which nothing can pace. So a random sample is checked,
//! and after a failure every token is. A flood of forgeries gains about [`SAMPLE_ONE_IN`] places.

use std::sync::OnceLock;
use std::time::Duration;

use kindred_core::env::Env;
use parking_lot::Mutex;
use tokio::time::Instant;

const SAMPLE_ONE_IN: u8 = 16;
/// Longer than a watch waits, so the places of one flood are free before the next gains any.
const DISTRUST: Duration = Duration::from_secs(30);

type Check = Box<dyn Fn(&str) -> bool + Send + Sync>;

#[derive(Default)]
pub(crate) struct SpotCheck {
    /// Without it, no token passes.
    pub(crate) is_genuine: OnceLock<Check>,
    last_failure: Mutex<Option<Instant>>,
}

impl SpotCheck {
    pub(super) fn passes(&self, token: &str, env: &Env) -> bool {
        let Some(is_genuine) = self.is_genuine.get() else { return false };
        let is_trusting = self.last_failure.lock().is_none_or(|at| at.elapsed() > DISTRUST);
        let is_sampled = u8::from_be_bytes(env.random()).is_multiple_of(SAMPLE_ONE_IN);
        let has_passed = (is_trusting && !is_sampled) || is_genuine(token);
        if !has_passed {
            *self.last_failure.lock() = Some(Instant::now());
        }
        has_passed
    }
}
