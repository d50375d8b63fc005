//! Every gateway rejects an ended session within a bounded time (P4).
//!
//! The bound applies in fault-free periods only: no gateway accepts a session 30 s after any client saw its tombstone.

use crate::Violation;
use crate::history::{Operation, Verdict};
use crate::timeline::Timeline;
use crate::timeline::healthy_periods::{HealthyPeriod, healthy_periods};

pub const NAME: &str = "still_let_in";

const REFUSED_WITHIN_US: u64 = 30_000_000;

/// Reports gateways that still accept a session long after it ended, in a fault-free period.
pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let healthy = healthy_periods(timeline);
    let ends = timeline.ends();
    let mut found = Vec::new();
    for op in &timeline.operations {
        let (Operation::Check { session, .. }, Some(answer)) = (op.op, op.answer()) else { continue };
        let Some((reported_by, at_us)) = ends.get(session.as_str()).filter(|(_, at_us)| *at_us <= op.called_us) else {
            continue;
        };
        let is_healthy = healthy.iter().any(|healthy| healthy.contains(op.call));
        if !timeline.judges(NAME, !is_healthy) || answer.verdict != Some(Verdict::Valid) {
            continue;
        }
        let is_late = |healthy: &HealthyPeriod| {
            healthy.contains(op.call) && op.called_us >= healthy.from_us.max(*at_us) + REFUSED_WITHIN_US
        };
        if healthy.iter().any(is_late) {
            let text = format!("{} accepted session {session} long after it ended", op.client);
            found.push(Violation::new(NAME, session, text, [*reported_by, op.id]));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;

    fn ended() -> HistoryBuilder {
        let mut history = HistoryBuilder::base();
        history.end("s2", "r2", 4);
        history
    }

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn late_revocation_is_detected() {
        let mut history = ended();
        history.advance(REFUSED_WITHIN_US);
        history.check("s2", Verdict::Valid, "");
        assert_eq!(findings(check, &history), NONE, "there is no fault-free period");
        history.serve();
        history.check("s2", Verdict::Valid, "");
        assert_eq!(findings(check, &history), NONE, "the fault-free period has just begun");
        history.advance(REFUSED_WITHIN_US);
        history.check("s3", Verdict::Valid, "");
        assert_passes(check, &history);
        history.check("s2", Verdict::Valid, "");
        assert_eq!(findings(check, &history), ["still_let_in s2"]);
    }

    #[test]
    fn revocation_may_be_late_during_a_fault() {
        let mut history = ended();
        history.serve();
        history.fault("partition");
        history.advance(REFUSED_WITHIN_US);
        history.check("s2", Verdict::Valid, "");
        assert_passes(check, &history);
    }
}
