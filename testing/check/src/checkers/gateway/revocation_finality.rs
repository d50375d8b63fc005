//! A gateway never accepts a session that it has reported as signed out (I3).

use std::collections::BTreeMap;

use crate::Violation;
use crate::history::{Operation, Verdict};
use crate::timeline::Timeline;

pub const NAME: &str = "let_in_again";

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let mut refused: BTreeMap<(&str, &str), (u64, usize)> = BTreeMap::new();
    let mut found = Vec::new();
    for op in &timeline.operations {
        let (Operation::Check { session, .. }, Some(answer), Some(done)) = (op.op, op.answer(), op.done) else {
            continue;
        };
        let key = (op.client, session.as_str());
        if refused.contains_key(&key) {
            timeline.judge(NAME);
        }
        match answer.verdict {
            Some(Verdict::SignedOut) => _ = refused.entry(key).or_insert((op.id, done)),
            Some(Verdict::Valid) => {
                if let Some((before, _)) = refused.get(&key).filter(|(_, done)| *done < op.call) {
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
    use crate::checkers::testing::*;
    use crate::history::Answer;

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn signed_out_session_is_never_accepted_again() {
        let mut history = HistoryBuilder::base();
        history.check("s2", Verdict::Valid, "");
        history.check("s2", Verdict::SignedOut, "");
        history.check("s2", Verdict::Undetermined, "");
        history.check("s3", Verdict::Valid, "");
        assert_passes(check, &history);
        let another = Operation::Check { account: "a".into(), session: "s2".into(), token: "t".into() };
        history.ok("edge~1", another, Answer { verdict: Some(Verdict::Valid), ..Answer::default() });
        assert_eq!(findings(check, &history), NONE, "another gateway may not have the revocation yet");
        history.check("s2", Verdict::Valid, "");
        assert_eq!(findings(check, &history), ["let_in_again s2"]);
    }
}
