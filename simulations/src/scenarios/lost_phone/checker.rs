//! A primary is replaced without its key only after the full waiting period with no objection (I27).
//!
//! The check uses only what clients saw and true time, so it shares no code or clock with the cluster.

use std::time::Duration;

use kindred_core::limits::SHARD_TIME_STEP_MS_MAX;

use crate::world::ACCOUNT_RECOVERY_WAIT;

pub(super) const RULE: &str = "primary_taken_over";

/// One jump of a leader's monotonic clock advances shard time by at most this much (I18).
const CLOCK_JUMP_ALLOWANCE: Duration = Duration::from_millis(SHARD_TIME_STEP_MS_MAX);

/// One new key's attempt to recover an account.
#[derive(Debug)]
pub(super) struct Attempt {
    /// When StartRecovery was first sent.
    pub(super) requested_at: Duration,
    /// Whether CancelRecovery replied that it had ended the recovery.
    pub(super) has_objection: bool,
    /// When a reply first showed the key as the primary.
    pub(super) recovered_at: Option<Duration>,
}

pub(super) fn check(attempt: &Attempt) -> Result<(), String> {
    let Some(recovered_at) = attempt.recovered_at else { return Ok(()) };
    let waited = recovered_at.saturating_sub(attempt.requested_at);
    if attempt.has_objection {
        Err("the primary was replaced although an objection was acknowledged".into())
    } else if waited + CLOCK_JUMP_ALLOWANCE < ACCOUNT_RECOVERY_WAIT {
        Err(format!("the primary was replaced {waited:?} into a waiting period of {ACCOUNT_RECOVERY_WAIT:?}"))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_early_or_opposed_replacements_are_violations() {
        let requested_at = Duration::from_secs(7);
        let is_allowed = |has_objection, waited: Option<Duration>| {
            check(&Attempt { requested_at, has_objection, recovered_at: waited.map(|time| requested_at + time) })
                .is_ok()
        };
        let full = Some(ACCOUNT_RECOVERY_WAIT);
        let half = Some(ACCOUNT_RECOVERY_WAIT / 2);
        assert!(is_allowed(false, full) && is_allowed(false, None) && is_allowed(true, None));
        assert!(!is_allowed(false, half) && !is_allowed(true, full));
    }
}
