//! In its quarantine, a companion ends no session but its own (I20).

use crate::Violation;
use crate::history::Operation;
use crate::timeline::{Op, Timeline};

pub const NAME: &str = "quarantine_broken";

/// The quarantine lasts a day of shard time, which can gain seconds when a clock jumps.
const QUARANTINE_MIN_US: u64 = 23 * 3_600_000_000;

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let mut found = Vec::new();
    for op in &timeline.operations {
        let Some(by) = op.answer().and_then(|answer| answer.by.as_deref()) else { continue };
        let Some(linked) = timeline.origins.get(by).filter(|origin| !origin.is_primary) else { continue };
        if timeline.judges(NAME, op.done_us >= linked.requested_us + QUARANTINE_MIN_US) {
            for target in ended(op).into_iter().filter(|target| *target != by) {
                let text = format!("companion {by} ended session {target} during its quarantine");
                found.push(Violation::new(NAME, target, text, [op.id]));
            }
        }
    }
    found
}

/// The sessions that this acknowledged request ended, without those that had already ended.
fn ended<'a>(op: &Op<'a>) -> Vec<&'a str> {
    if let Operation::Approve { replaces, .. } = op.op {
        return replaces.as_deref().into_iter().collect();
    }
    let tombstones = op.answer().into_iter().flat_map(|answer| &answer.tombstones);
    tombstones.filter(|ended| op.op.request() == Some(ended.command.as_str())).map(|t| t.session.as_str()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;
    use crate::history::Answer;

    /// The findings after `by` unlinks `target`, which the request `r9` has ended.
    fn unlink(by: &str, target: &str, request: &str) -> Vec<String> {
        let mut history = HistoryBuilder::base();
        let answer = Answer { by: Some(by.into()), ..HistoryBuilder::ended(&[(target, "r9", 4)]) };
        history.ok(by, HistoryBuilder::unlink(target, request), answer);
        findings(check, &history)
    }

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn quarantined_companion_ends_only_itself() {
        assert_eq!(unlink("s1", "s3", "r9"), NONE);
        assert_eq!(unlink("s3", "s3", "r9"), NONE);
        assert_eq!(unlink("s2", "s3", "r9"), ["quarantine_broken s3"]);
        assert_eq!(unlink("s2", "s3", "r8"), NONE, "another request ended it");
    }
}
