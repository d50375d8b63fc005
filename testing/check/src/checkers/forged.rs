//! Neither a node nor a gateway accepts a token that was never issued.

use std::collections::BTreeSet;

use crate::history::{Operation, Verdict};
use crate::report::Violation;
use crate::timeline::Timeline;

pub const NAME: &str = "forged_token_taken";

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let renewals = timeline.operations.iter().filter(|op| matches!(op.op, Operation::Renew { .. }));
    let given: BTreeSet<&str> = renewals.filter_map(|op| op.answer()?.token.as_deref()).collect();
    let mut found = Vec::new();
    for op in &timeline.operations {
        let (Operation::Validate { session, token: Some(token), .. } | Operation::Check { session, token, .. }) = op.op
        else {
            continue;
        };
        let is_taken = op.answer().is_some_and(|answer| answer.verdict == Some(Verdict::Valid));
        if is_taken && !given.contains(token.as_str()) {
            let text = format!("{} accepted a token for session {session} that was never issued", op.client);
            found.push(Violation::new(NAME, session, text, [op.id]));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::{found, passes_good};
    use crate::story::Story;

    #[test]
    fn a_good_history_passes() {
        passes_good(check);
    }

    #[test]
    fn a_token_that_nobody_was_given_lets_nobody_in() {
        let mut story = Story::family();
        story.renewed("s2");
        story.check("s2", Verdict::Valid, "");
        story.check("s3", Verdict::Malformed, "TOKEN_SIGNATURE");
        assert_eq!(found(check, &story), Vec::<String>::new());
        story.check("s3", Verdict::Valid, "");
        assert_eq!(found(check, &story), ["forged_token_taken s3"]);
    }
}
