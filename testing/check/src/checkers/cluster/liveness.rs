//! The cluster serves requests once all faults are healed (L1, L2).
//!
//! From a `serve` step until the next fault, every request that a client retries must get a reply or a refusal on at
//! least one attempt. UNDETERMINED does not count. A single failed attempt is allowed, because the leader can change at
//! any time. A client may retry under a new name; the part after `~` is ignored.

use std::collections::BTreeMap;

use crate::Violation;
use crate::history::{Operation, Outcome, Verdict};
use crate::timeline::healthy_periods::healthy_periods;
use crate::timeline::{Position, Timeline};

pub use crate::timeline::healthy_periods::SERVE;

pub const NAME: &str = "not_served";

/// Groups the retries of a request: start of the fault-free period, client, operation name and full operation.
type RequestKey<'t> = (Position, &'t str, &'t str, String);

#[derive(Default)]
struct Attempts {
    count: u64,
    is_answered: bool,
    first: u64,
}

/// Reports retried requests that got no answer in a fault-free period.
pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let healthy = healthy_periods(timeline);
    let mut requests: BTreeMap<RequestKey<'_>, Attempts> = BTreeMap::new();
    for op in &timeline.operations {
        // Watches may wait indefinitely, and a gateway's local operations do not involve nodes.
        if matches!(op.op, Operation::Watch { .. } | Operation::WatchLinked { .. } | Operation::WatchHandoff { .. })
            || Operation::GATEWAY_LOCAL.contains(&op.op.name())
        {
            continue;
        }
        let healthy = healthy.iter().find(|healthy| healthy.contains(op.call));
        timeline.judges(NAME, healthy.is_none());
        let Some(healthy) = healthy else { continue };
        let is_answered = match op.outcome {
            Outcome::Ok(answer) => answer.verdict != Some(Verdict::Undetermined),
            Outcome::Refused(_) => true,
            // The next fault may have dropped it.
            Outcome::Throttled(_) | Outcome::Unknown => {
                healthy.until < Position::MAX && op.done.is_none_or(|done| done > healthy.until)
            }
        };
        let client = op.client.split('~').next().unwrap_or_default();
        let key = (healthy.from, client, op.op.name(), format!("{:?}", op.op));
        let attempts = requests.entry(key).or_insert_with(|| Attempts { first: op.id, ..Attempts::default() });
        attempts.count += 1;
        attempts.is_answered |= is_answered;
    }
    let unanswered = requests.into_iter().filter(|(_, attempts)| attempts.count > 1 && !attempts.is_answered);
    unanswered
        .map(|((_, client, name, _), Attempts { first: id, .. })| {
            let text = format!("{name} by {client} was never answered, although all faults were healed");
            Violation::new(NAME, client, text, [id])
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;
    use crate::history::Note;

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn retries_must_be_answered_after_healing() {
        let mut history = HistoryBuilder::base();
        history.call("reader", HistoryBuilder::list_op());
        history.serve();
        history.unanswered("reader", HistoryBuilder::list_op());
        assert_eq!(findings(check, &history), NONE, "one failed attempt is allowed");
        history.unanswered("reader~1", HistoryBuilder::list_op());
        assert_eq!(findings(check, &history), ["not_served reader"]);
        history.ok("reader~2", HistoryBuilder::list_op(), HistoryBuilder::linked("s3", 3, &["s1", "s2", "s3"]));
        assert_passes(check, &history);
    }

    #[test]
    fn undetermined_is_not_an_answer() {
        let mut history = HistoryBuilder::base();
        history.serve();
        history.validate("s2", Verdict::Undetermined, 3, None);
        history.validate("s2", Verdict::Undetermined, 3, None);
        assert_eq!(findings(check, &history), ["not_served gateway"]);
    }

    #[test]
    fn next_fault_ends_the_requirement() {
        let mut history = HistoryBuilder::base();
        history.serve();
        history.call("reader", HistoryBuilder::list_op());
        history.note(Note::Kill { node: "n1".into(), shard: None, point: "leader".into(), log_index: None });
        history.call("reader", HistoryBuilder::list_op());
        assert_passes(check, &history);
    }
}
