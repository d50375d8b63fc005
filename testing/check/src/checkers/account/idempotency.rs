//! Retries of a request get the same reply (I6, I17).
//!
//! A command runs once per request id, and its reply is stored for longer than any history lasts. So a request is never
//! both refused and either acknowledged or cited by a tombstone. Only stored refusals count; one that concerns a single
//! attempt, such as a stale nonce, implies nothing about the others.

use std::collections::BTreeMap;

use crate::Violation;
use crate::history::{Operation, Outcome};
use crate::timeline::{Op, Position, Timeline};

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
            timeline.judge(NAME);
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
    found.extend(retries_refused_as_late(timeline));
    found
}

/// Only another approval can have used a ticket. If there is none, the shard has forgotten the first attempt (I36).
fn retries_refused_as_late(timeline: &Timeline<'_>) -> Vec<Violation> {
    let mut approvals: BTreeMap<&str, Vec<&Op<'_>>> = BTreeMap::new();
    for op in &timeline.operations {
        if let Operation::Approve { ticket, .. } = op.op {
            approvals.entry(ticket).or_default().push(op);
        }
    }
    let violation = |(ticket, attempts): (&str, Vec<&Op<'_>>)| {
        let first = attempts.first()?;
        let late = attempts.iter().skip(1).find(|op| op.reason() == Some("TICKET_ALREADY_USED"))?;
        let is_only_request = attempts.iter().all(|op| op.op == first.op);
        let text = format!("a retry of the only approval of ticket {ticket} was refused with TICKET_ALREADY_USED");
        (is_only_request && !timeline.has_recovery(first.call, Position::MAX))
            .then(|| Violation::new(NAME, ticket, text, [first.id, late.id]))
    };
    approvals.into_iter().filter_map(violation).collect()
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
    fn only_another_approval_can_have_used_the_ticket() {
        let mut history = HistoryBuilder::base();
        history.refuse("phone", HistoryBuilder::approve("t3", "k3"), "TICKET_ALREADY_USED");
        assert_eq!(findings(check, &history), ["answered_twice t3"]);
        history.call("phone", HistoryBuilder::replace("t3", "k3", "s2"));
        assert_passes(check, &history);
    }

    #[test]
    fn retry_of_successful_link_is_not_refused() {
        let mut history = HistoryBuilder::base();
        history.refuse("phone", HistoryBuilder::approve("t3", "k3"), "DEVICE_KEY_ALREADY_LINKED");
        assert_eq!(findings(check, &history), ["answered_twice approve-t3"]);
    }
}
