//! Retries of a request get the same reply (I6, I17).
//!
//! A command runs once per request id, and its reply is stored for longer than any history lasts. So a request is never
//! both refused and either acknowledged or cited by a tombstone. Only stored refusals count; one that concerns a single
//! attempt, such as a stale nonce, implies nothing about the others.

use std::collections::BTreeMap;

use crate::Violation;
use crate::history::Outcome;
use crate::timeline::Timeline;

pub const NAME: &str = "answered_twice";

/// Refusals that are stored as the reply to their request id.
const STORED_REFUSALS: [&str; 9] = [
    "EPOCH_CHANGED",
    "SET_VERSION_CONFLICT",
    "QUARANTINED_ACTOR",
    "SESSION_PINNED",
    "SESSION_UNKNOWN",
    "ACCOUNT_LOCKED",
    "ACCOUNT_EXISTS",
    "DEVICE_KEY_ALREADY_LINKED",
    "COMPANION_LIMIT_REACHED",
];

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let mut refused: BTreeMap<&str, (u64, &str)> = BTreeMap::new();
    for op in &timeline.operations {
        if let (Some(request), Outcome::Refused(refusal)) = (op.op.request(), op.outcome)
            && STORED_REFUSALS.contains(&refusal.reason.as_str())
        {
            refused.entry(request).or_insert((op.id, &refusal.reason));
        }
    }
    let mut found = Vec::new();
    for op in timeline.operations.iter().filter(|op| op.answer().is_some()) {
        if let Some((request, (refusal, reason))) = op.op.request().and_then(|r| Some((r, refused.get(r)?))) {
            let text = format!("request {request} succeeded and was also refused with {reason}");
            found.push(Violation::new(NAME, request, text, [*refusal, op.id]));
        }
    }
    for (op, _, tombstone) in timeline.tombstones() {
        if let Some((refusal, reason)) = refused.get(tombstone.command.as_str()) {
            let text = format!(
                "the tombstone of {} cites request {}, which was refused with {reason}",
                tombstone.session, tombstone.command
            );
            found.push(Violation::new(NAME, &tombstone.command, text, [*refusal, op.id]));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;
    use crate::history::Verdict;

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn retry_of_successful_request_is_not_refused() {
        let mut history = HistoryBuilder::base();
        history.end_others();
        history.refuse("phone", HistoryBuilder::unlink_others("s1", "r9", None), "NONCE_STALE");
        assert_passes(check, &history);
        history.refuse("phone", HistoryBuilder::unlink_others("s1", "r9", None), "EPOCH_CHANGED");
        assert_eq!(findings(check, &history), ["answered_twice r9"]);
    }

    #[test]
    fn tombstone_cannot_cite_a_request_refused_on_retry() {
        let mut history = HistoryBuilder::base();
        history.call("phone", HistoryBuilder::unlink_others("s1", "r9", None));
        history.refuse("phone", HistoryBuilder::unlink_others("s1", "r9", None), "EPOCH_CHANGED");
        assert_passes(check, &history);
        history.validate("s2", Verdict::SignedOut, 4, Some("r9"));
        assert_eq!(findings(check, &history), ["answered_twice r9"]);
    }

    #[test]
    fn retry_of_successful_link_is_not_refused() {
        let mut history = HistoryBuilder::base();
        history.refuse("phone", HistoryBuilder::approve("t3", "k3"), "DEVICE_KEY_ALREADY_LINKED");
        assert_eq!(findings(check, &history), ["answered_twice approve-t3"]);
    }
}
