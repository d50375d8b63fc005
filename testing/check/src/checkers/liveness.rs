//! The cluster serves requests once all faults are healed (L1, L2).
//!
//! From a `serve` step until the next fault, every request that a client retries must get a reply or a refusal on at
//! least one attempt. UNDETERMINED does not count. A single failed attempt is allowed, because the leader can change at
//! any time. A client may retry under a new name; the part after `~` is ignored.

use std::collections::BTreeMap;

use crate::calm::calm;
use crate::history::{Operation, Outcome, Verdict};
use crate::report::Violation;
use crate::timeline::{Position, Timeline};

pub use crate::calm::SERVE;

pub const NAME: &str = "not_served";

/// Start of the fault-free period, client, operation name and the full operation.
type Question<'t> = (Position, &'t str, &'t str, String);

/// The attempts of one request.
#[derive(Default)]
struct Attempts {
    made: u64,
    is_answered: bool,
    first: u64,
}

/// Finds nothing in a history without a `serve` step.
pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let calm = calm(timeline);
    let mut asked: BTreeMap<Question<'_>, Attempts> = BTreeMap::new();
    for op in &timeline.operations {
        // Watches may wait indefinitely, and a gateway's local operations do not involve nodes.
        if matches!(op.op, Operation::Watch { .. } | Operation::WatchLinked { .. })
            || Operation::AT_GATEWAYS.contains(&op.op.name())
        {
            continue;
        }
        let Some(calm) = calm.iter().find(|calm| calm.has(op.call)) else { continue };
        let is_answered = match op.outcome {
            Outcome::Ok(answer) => answer.verdict != Some(Verdict::Undetermined),
            Outcome::Refused(_) => true,
            // The next fault may have dropped it.
            Outcome::Unknown => calm.until < Position::MAX && op.done.is_none_or(|done| done > calm.until),
        };
        let client = op.client.split('~').next().unwrap_or_default();
        let question = (calm.from, client, op.op.name(), format!("{:?}", op.op));
        let attempts = asked.entry(question).or_insert_with(|| Attempts { first: op.id, ..Attempts::default() });
        attempts.made += 1;
        attempts.is_answered |= is_answered;
    }
    let unanswered = asked.into_iter().filter(|(_, attempts)| attempts.made > 1 && !attempts.is_answered);
    unanswered
        .map(|((_, client, name, _), Attempts { first: id, .. })| {
            let text = format!("{name} by {client} was never answered, although all faults were healed");
            Violation::new(NAME, client, text, [id])
        })
        .collect()
}

/// Whether the history has a fault-free period.
pub fn is_judged(timeline: &Timeline<'_>) -> bool {
    !calm(timeline).is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::{found, passes_good};
    use crate::history::{Level, Note};
    use crate::story::Story;

    fn list() -> Operation {
        Operation::List { account: "a".into(), level: Level::Linearizable }
    }

    #[test]
    fn a_good_history_passes() {
        passes_good(check);
    }

    #[test]
    fn after_the_storm_whoever_asks_again_is_answered() {
        let mut story = Story::family();
        story.call("reader", list());
        story.serve();
        let lost = story.call("reader", list());
        story.ret(lost, Outcome::Unknown);
        assert_eq!(found(check, &story), Vec::<String>::new(), "one failed attempt is allowed");
        let lost = story.call("reader~1", list());
        story.ret(lost, Outcome::Unknown);
        assert_eq!(found(check, &story), ["not_served reader"]);
        story.ok("reader~2", list(), Story::linked("s3", 3, &["s1", "s2", "s3"]));
        assert_eq!(found(check, &story), Vec::<String>::new());
    }

    #[test]
    fn undetermined_is_no_answer() {
        let mut story = Story::family();
        story.serve();
        story.validate("s2", Verdict::Undetermined, 3, None);
        story.validate("s2", Verdict::Undetermined, 3, None);
        assert_eq!(found(check, &story), ["not_served gateway"]);
    }

    #[test]
    fn the_next_storm_ends_the_calm() {
        let mut story = Story::family();
        story.serve();
        story.call("reader", list());
        story.note(Note::Kill { node: "n1".into(), shard: None, point: "leader".into(), log_index: None });
        story.call("reader", list());
        assert_eq!(found(check, &story), Vec::<String>::new());
    }
}
