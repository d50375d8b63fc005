//! Every gateway rejects an ended session within a bounded time (P4).
//!
//! The bound applies in fault-free periods only: no gateway accepts a session 30 s after any client saw its tombstone.

use crate::calm::{Calm, calm};
use crate::history::{Operation, Verdict};
use crate::report::Violation;
use crate::timeline::Timeline;

pub const NAME: &str = "still_let_in";

const REFUSED_WITHIN_US: u64 = 30_000_000;

/// Finds nothing in a history without a `serve` step.
pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let (calm, ends) = (calm(timeline), timeline.ends());
    let mut found = Vec::new();
    for op in &timeline.operations {
        let (Operation::Check { session, .. }, Some(answer)) = (op.op, op.answer()) else { continue };
        let Some((told_by, at_us)) = ends.get(session.as_str()).filter(|_| answer.verdict == Some(Verdict::Valid))
        else {
            continue;
        };
        let is_late = |calm: &Calm| calm.has(op.call) && op.called_us >= calm.from_us.max(*at_us) + REFUSED_WITHIN_US;
        if calm.iter().any(is_late) {
            let text = format!("{} accepted session {session} long after it ended", op.client);
            found.push(Violation::new(NAME, session, text, [*told_by, op.id]));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::{found, passes_good};
    use crate::history::Note;
    use crate::story::Story;

    fn ended() -> Story {
        let mut story = Story::family();
        story.ok("phone", Story::unlink("s2", "r2"), Story::ended(&[("s2", "r2", 4)]));
        story
    }

    #[test]
    fn a_good_history_passes() {
        passes_good(check);
    }

    #[test]
    fn an_end_reaches_every_gateway_within_its_time() {
        let mut story = ended();
        story.pass(REFUSED_WITHIN_US);
        story.check("s2", Verdict::Valid, "");
        assert_eq!(found(check, &story), Vec::<String>::new(), "there is no fault-free period");
        story.serve();
        story.check("s2", Verdict::Valid, "");
        assert_eq!(found(check, &story), Vec::<String>::new(), "the fault-free period has just begun");
        story.pass(REFUSED_WITHIN_US);
        story.check("s3", Verdict::Valid, "");
        assert_eq!(found(check, &story), Vec::<String>::new());
        story.check("s2", Verdict::Valid, "");
        assert_eq!(found(check, &story), ["still_let_in s2"]);
    }

    #[test]
    fn a_gateway_that_is_cut_off_may_hear_of_it_later() {
        let mut story = ended();
        story.serve();
        story.note(Note::Fault { fault: "partition".into(), node: None, peer: None, detail: None });
        story.pass(REFUSED_WITHIN_US);
        story.check("s2", Verdict::Valid, "");
        assert_eq!(found(check, &story), Vec::<String>::new());
    }
}
