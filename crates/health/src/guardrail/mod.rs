//! Decides whether a rollout's candidate fails more often than its control (docs/design/overload-and-rollouts.md).
//!
//! Devices are assigned to the candidate at random, so under a harmless policy each failure is the candidate's with a
//! known probability, whatever the failure rate is at the time. The likelihood ratio against that is a
//! supermartingale, and Ville's inequality bounds the chance that it ever reaches the threshold.

mod ledger;
mod stage;
#[cfg(test)]
mod tests;

pub use ledger::{ArmCounts, ArmId, STAGES_KEPT, TrialCounts, TrialLedger};
pub use stage::{Assessment, Breach, REFUSED_SHARE_MAX, StagePlan, assess};

/// Highest probability that a healthy rollout is rolled back. Its stages share this equally.
pub const FALSE_ROLLBACK_RATE_MAX: f64 = 0.01;
/// Fewest candidate failures that can cause a rollback.
pub const CANDIDATE_FAILURES_MIN: u64 = 10;
/// A device keeps its arm when it retries. The error bound holds for up to this many failures per device.
const FAILURES_PER_DEVICE: f64 = 2.0;
/// The alternatives: how many times as often the candidate fails.
const RISK_RATIOS: [f64; 6] = [1.25, 1.75, 3.0, 6.0, 20.0, 200.0];
/// Keeps the e-value finite, which JSON needs, and short enough to print.
const E_VALUE_MAX: f64 = 1e12;

/// Totals since the stage began. Attempts include failures.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub candidate_attempts: u64,
    pub candidate_failures: u64,
    pub control_attempts: u64,
    pub control_failures: u64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Verdict {
    /// Evidence that the candidate fails more often. It starts at 1.
    pub e_value: f64,
    pub threshold: f64,
    /// The e-value has reached the threshold, with at least [`CANDIDATE_FAILURES_MIN`] candidate failures. This judges
    /// one outcome alone, whereas [`assess`] decides a rollback.
    pub is_breached: bool,
}

/// Tests a stage that gives the candidate `percent` of its devices, in a rollout of `stages` stages. It may be called
/// any number of times as the counts grow.
pub fn evaluate(counts: Counts, percent: u32, stages: u32) -> Verdict {
    let candidate = counts.candidate_failures as f64;
    let control = counts.control_failures as f64;
    let candidate_attempts = candidate.max(counts.candidate_attempts as f64);
    let attempts = candidate_attempts + control.max(counts.control_attempts as f64);
    // An arm that makes more attempts than its share also has more failures. Assuming a larger share only lowers the
    // e-value, so the bound still holds.
    let share = (f64::from(percent) / 100.0).max(candidate_attempts / attempts.max(1.0)).min(1.0);
    let likelihood_ratio = |risk: f64| {
        let scale = 1.0 - share + share * risk;
        let log = candidate * libm::log(risk / scale) - control * libm::log(scale);
        libm::exp(log / FAILURES_PER_DEVICE)
    };
    let mixture = RISK_RATIOS.into_iter().map(likelihood_ratio).sum::<f64>() / RISK_RATIOS.len() as f64;
    let e_value = mixture.min(E_VALUE_MAX);
    let threshold = f64::from(stages.max(1)) / FALSE_ROLLBACK_RATE_MAX;
    let is_breached = e_value >= threshold && counts.candidate_failures >= CANDIDATE_FAILURES_MIN;
    Verdict { e_value, threshold, is_breached }
}
