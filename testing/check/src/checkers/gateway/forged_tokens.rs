//! Neither a node nor a gateway accepts a token that was never issued.

use std::collections::BTreeSet;

use crate::Violation;
use crate::history::{Operation, Verdict};
use crate::timeline::Timeline;

pub const NAME: &str = "forged_token_taken";

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let renewals = timeline.operations.iter().filter(|op| matches!(op.op, Operation::Renew { .. }));
    let issued: BTreeSet<&str> = renewals.filter_map(|op| op.answer()?.token.as_deref()).collect();
    let mut found = Vec::new();
    for op in &timeline.operations {
        let (Operation::Validate { session, token: Some(token), .. } | Operation::Check { session, token, .. }) = op.op
        else {
            continue;
        };
        let is_accepted = op.answer().is_some_and(|answer| answer.verdict == Some(Verdict::Valid));
        if !issued.contains(token.as_str()) && timeline.judges(NAME, false) && is_accepted {
            let text = format!("{} accepted a token for session {session} that was never issued", op.client);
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
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn accepted_forgery_is_detected() {
        let mut history = HistoryBuilder::base();
        history.renew("s2");
        history.check("s2", Verdict::Valid, "");
        history.check("s3", Verdict::Malformed, "TOKEN_SIGNATURE");
        assert_passes(check, &history);
        history.check("s3", Verdict::Valid, "");
        assert_eq!(findings(check, &history), ["forged_token_taken s3"]);
    }
}
