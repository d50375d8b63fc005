//! Pairing health: what this node counts, and the counts of the whole cluster.

use kindred_health::trials::{TrialCounts, TrialLedger};
use parking_lot::Mutex;

use crate::context::ServiceContext;

/// This node's counts.
#[derive(Default)]
pub(crate) struct Monitor {
    trials: Mutex<TrialLedger>,
}

impl ServiceContext {
    /// Returns the outcomes of a rollout stage since it began.
    pub(crate) async fn trial_counts(&self, rollout: u64, stage: u8) -> TrialCounts {
        self.monitor().trials.lock().counts(rollout, stage)
    }
}
