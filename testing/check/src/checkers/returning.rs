//! A gateway never accepts a session that it has reported as signed out (I3).

use std::collections::BTreeMap;

use crate::history::{Operation, Verdict};
use crate::report::Violation;
use crate::timeline::Timeline;

pub const NAME: &str = "let_in_again";

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let mut refused: BTreeMap<(&str, &str), (u64, usize)> = BTreeMap::new();
    let mut found = Vec::new();
    for op in &timeline.operations {
        let (Operation::Check { session, .. }, Some(answer), Some(done)) = (op.op, op.answer(), op.done) else {
            continue;
        };
        let place = (op.client, session.as_str());
        match answer.verdict {
            Some(Verdict::SignedOut) => _ = refused.entry(place).or_insert((op.id, done)),
            Some(Verdict::Valid) => {
                if let Some((before, _)) = refused.get(&place).filter(|(_, done)| *done < op.call) {
                    let text = format!("{} accepted session {session} after reporting it as signed out", op.client);
                    found.push(Violation::new(NAME, session, text, [*before, op.id]));
                }
            }
            _ => {}
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::{found, passes_good};
    use crate::history::Answer;
    use crate::story::Story;

    #[test]
    fn a_good_history_passes() {
        passes_good(check);
    }

    #[test]
    fn whoever_was_called_signed_out_is_never_let_in_again() {
        let mut story = Story::family();
        story.check("s2", Verdict::Valid, "");
        story.check("s2", Verdict::SignedOut, "");
        story.check("s2", Verdict::Undetermined, "");
        story.check("s3", Verdict::Valid, "");
        assert_eq!(found(check, &story), Vec::<String>::new());
        let another = Operation::Check { account: "a".into(), session: "s2".into(), token: "t".into() };
        story.ok("edge~1", another, Answer { verdict: Some(Verdict::Valid), ..Answer::default() });
        assert_eq!(found(check, &story), Vec::<String>::new(), "another gateway may not have the revocation yet");
        story.check("s2", Verdict::Valid, "");
        assert_eq!(found(check, &story), ["let_in_again s2"]);
    }
}
