//! A refusal has no effect (I17), and a ticket is decided once (I6).
//!
//! No tombstone cites a command whose attempts were all refused. A ticket creates no session if all its approvals were
//! refused, or if a client saw it fail terminally.

use std::collections::{BTreeMap, BTreeSet};

use crate::Violation;
use crate::history::{Operation, Outcome};
use crate::timeline::Timeline;

pub const NAME: &str = "refused_with_effect";

/// Reasons that report a ticket's terminal state rather than the failure of one call. TICKET_EXPIRED is terminal only
/// from a watch, because it can also mean that one approval expired.
pub(crate) const TERMINAL_REASONS: [&str; 5] =
    ["TICKET_CANCELLED", "TICKET_LOCKED", "TICKET_DENIED", "COMPANION_LIMIT_REACHED", "DEVICE_KEY_ALREADY_LINKED"];

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let mut found = Vec::new();
    refused_commands_are_not_cited(timeline, &mut found);
    refused_tickets_make_no_session(timeline, &mut found);
    wrong_codes_are_refused(timeline, &mut found);
    found
}

fn refused_commands_are_not_cited(timeline: &Timeline<'_>, found: &mut Vec<Violation>) {
    let mut refused: BTreeMap<&str, u64> = BTreeMap::new();
    let mut others: BTreeSet<&str> = BTreeSet::new();
    for op in &timeline.operations {
        let Some(request) = op.op.request() else { continue };
        if op.is_refused() {
            timeline.judge(NAME);
            refused.entry(request).or_insert(op.id);
        } else {
            others.insert(request);
        }
    }
    for (op, _, tombstone) in timeline.tombstones() {
        let command = tombstone.command.as_str();
        if let Some(refusal) = refused.get(command).filter(|_| !others.contains(command)) {
            let text = format!("the tombstone of {} cites command {command}, which was refused", tombstone.session);
            found.push(Violation::new(NAME, &tombstone.session, text, [*refusal, op.id]));
        }
    }
}

fn refused_tickets_make_no_session(timeline: &Timeline<'_>, found: &mut Vec<Violation>) {
    // Per ticket: a terminal refusal, a refused approval, and whether another attempt may have linked it.
    let mut terminal: BTreeMap<&str, u64> = BTreeMap::new();
    let mut refused: BTreeMap<&str, u64> = BTreeMap::new();
    let mut may_link: BTreeSet<&str> = BTreeSet::new();
    for op in &timeline.operations {
        let Some(ticket) = op.op.link_ticket() else { continue };
        let is_approval = matches!(op.op, Operation::Approve { .. });
        match op.outcome {
            Outcome::Refused(refusal) => {
                let is_expired = !is_approval && refusal.reason == "TICKET_EXPIRED";
                if is_expired || TERMINAL_REASONS.contains(&refusal.reason.as_str()) {
                    terminal.entry(ticket).or_insert(op.id);
                }
                if is_approval {
                    refused.entry(ticket).or_insert(op.id);
                }
            }
            _ if is_approval => drop(may_link.insert(ticket)),
            _ => {}
        }
    }
    for op in &timeline.operations {
        let Some(ticket) = op.op.link_ticket() else { continue };
        let Some(session) = op.answer().and_then(|answer| answer.session.as_deref()) else { continue };
        let refusal = terminal.get(ticket);
        let refusal = refusal.or_else(|| refused.get(ticket).filter(|_| !may_link.contains(ticket)));
        if let Some(refusal) = refusal {
            let text = format!("ticket {ticket} was refused, but created session {session}");
            found.push(Violation::new(NAME, session, text, [*refusal, op.id]));
        }
    }
}

fn wrong_codes_are_refused(timeline: &Timeline<'_>, found: &mut Vec<Violation>) {
    for op in &timeline.operations {
        if let Operation::ScanCode { account, wrong: true, .. } = op.op
            && op.answer().is_some()
        {
            let text = format!("a wrong pairing code was accepted for account {account}");
            found.push(Violation::new(NAME, account, text, [op.id]));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;
    use crate::history::{Answer, Verdict};

    fn watch(ticket: &str, key: &str) -> Operation {
        Operation::WatchLinked { ticket: ticket.into(), device_key: key.into() }
    }

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn refused_unlink_ends_no_session() {
        let mut history = HistoryBuilder::base();
        history.refuse("web2", HistoryBuilder::unlink("s3", "r3"), "QUARANTINED_ACTOR");
        history.validate("s3", Verdict::SignedOut, 4, Some("r3"));
        assert_eq!(findings(check, &history), ["refused_with_effect s3"]);
    }

    #[test]
    fn refused_retry_of_answered_command_passes() {
        let mut history = HistoryBuilder::base();
        history.end("s3", "r3", 4);
        history.refuse("phone", HistoryBuilder::unlink("s3", "r3"), "REQUEST_ID_REUSED");
        assert_passes(check, &history);
    }

    #[test]
    fn failed_ticket_cannot_link() {
        for reason in ["TICKET_CANCELLED", "TICKET_EXPIRED"] {
            let mut history = HistoryBuilder::base();
            history.refuse("web4", watch("t4", "k4"), reason);
            history.link_s4("k4");
            assert_eq!(findings(check, &history), ["refused_with_effect s4"]);
        }
    }

    #[test]
    fn refused_approvals_create_no_session() {
        let mut history = HistoryBuilder::base();
        history.refuse("phone", HistoryBuilder::approve("t4", "k4"), "APPROVAL_INVALID");
        history.ok("web4", watch("t4", "k4"), HistoryBuilder::linked("s4", 4, &["s1", "s2", "s3", "s4"]));
        assert_eq!(findings(check, &history), ["refused_with_effect s4"]);
    }

    #[test]
    fn unanswered_approval_may_have_linked() {
        let mut history = HistoryBuilder::base();
        history.call("phone", HistoryBuilder::approve("t4", "k4"));
        history.refuse("phone", HistoryBuilder::approve("t4", "k4"), "NONCE_STALE");
        history.ok("web4", watch("t4", "k4"), HistoryBuilder::linked("s4", 4, &["s1", "s2", "s3", "s4"]));
        assert_passes(check, &history);
    }

    #[test]
    fn accepted_wrong_code_is_detected() {
        let mut history = HistoryBuilder::base();
        let wrong_code = || Operation::ScanCode { account: "a".into(), wrong: true, request: None, ticket: None };
        history.refuse("phone", wrong_code(), "CODE_MISMATCH");
        assert_passes(check, &history);
        history.ok("phone", wrong_code(), Answer::default());
        assert_eq!(findings(check, &history), ["refused_with_effect a"]);
    }
}
