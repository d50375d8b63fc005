//! An incident never blocks unlinking one named device (I30).

use crate::Violation;
use crate::history::Operation;
use crate::timeline::{Op, Position, Timeline};

pub const NAME: &str = "unlink_frozen";

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let is_opened = |op: &&Op<'_>| matches!(op.op, Operation::OpenIncident { .. });
    let opened = timeline.operations.iter().find(is_opened).map_or(Position::MAX, |op| op.call);
    let mut found = Vec::new();
    for op in &timeline.operations {
        let Operation::Unlink { session, .. } = op.op else { continue };
        if op.call > opened {
            timeline.judge(NAME);
        }
        if op.reason() == Some("INCIDENT_FROZEN") || op.throttle_scope() == Some("incident") {
            let text = format!("the unlink of session {session} was refused because of an incident");
            found.push(Violation::new(NAME, session, text, [op.id]));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;

    #[test]
    fn incident_may_freeze_only_bulk_removals() {
        let mut history = HistoryBuilder::valid();
        history.refuse("phone", HistoryBuilder::unlink_others("s1", "r9", None), "INCIDENT_FROZEN");
        history.throttle("phone", HistoryBuilder::unlink("s3", "r3"), "OVERLOADED", "shard");
        assert_passes(check, &history);
        history.refuse("phone", HistoryBuilder::unlink("s3", "r3"), "INCIDENT_FROZEN");
        history.throttle("phone", HistoryBuilder::unlink("s4", "r4"), "RATE_LIMITED", "incident");
        assert_eq!(findings(check, &history), ["unlink_frozen s3", "unlink_frozen s4"]);
    }
}
