//! Other codes for an account do not displace the owner's (I32).
//!
//! A code reaches its account asynchronously and may be dropped on the way. A mismatch that was counted against its
//! ticket proves that it arrived. From then on, and for [`CODE_HOLDS_US`] after the ticket was requested, the right
//! code must find the ticket. A retired ticket key excuses a refusal. So does an account migration, because only the
//! latest former home region is searched, and only while the wall clocks say that the migration is recent.

use crate::Violation;
use crate::checkers::pairing::code_limit;
use crate::checkers::pairing::ticket_availability::first_retirement;
use crate::history::Operation;
use crate::timeline::{Op, Timeline};

pub const NAME: &str = "code_displaced";

/// A third of a code's lifetime, to allow for clock jumps.
pub const CODE_HOLDS_US: u64 = 60_000_000;

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let retired = first_retirement(timeline);
    let arrivals = code_limit::first_mismatches(timeline);
    let is_move = |op: &Op<'_>| matches!(op.op, Operation::MoveHome { .. }) && !op.is_refused();
    let mut found = Vec::new();
    for op in &timeline.operations {
        let Operation::ScanCode { account, ticket: Some(ticket), .. } = op.op else { continue };
        let Some(arrival) = arrivals.get(ticket.as_str()) else { continue };
        let first_open = timeline.of_account(account).find(|open| matches!(open.op, Operation::OpenCode { .. }));
        let is_in_time = first_open.is_some_and(|open| op.done_us < open.called_us + CODE_HOLDS_US);
        let is_excused = timeline.of_account(account).any(is_move)
            || (op.reason() == Some("TICKET_NOT_FOUND") && retired.is_some_and(|at| !op.is_done_before(at)));
        if is_in_time
            && arrival.is_done_before(op.call)
            && timeline.judges(NAME, is_excused)
            && let Some(reason @ ("CODE_MISMATCH" | "TICKET_NOT_FOUND")) = op.reason()
        {
            let text =
                format!("the code of ticket {ticket} had reached account {account}, but was refused with {reason}");
            found.push(Violation::new(NAME, ticket, text, [arrival.id, op.id]));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;
    use crate::history::Answer;

    fn open(history: &mut HistoryBuilder, ticket: &str) {
        let op = Operation::OpenCode { device_key: format!("k-{ticket}"), account: "a".into() };
        history.ok("web", op, Answer { ticket: Some(ticket.into()), ..Answer::default() });
    }

    fn typed(ticket: Option<&str>, request: &str) -> Operation {
        let wrong = ticket.is_none();
        let ticket = ticket.map(str::to_owned);
        let request = Some(request.into());
        Operation::ScanCode { account: "a".into(), wrong, request, ticket }
    }

    /// The owner opens t4, a stranger opens t5, and `after_us` later the code of t4 is refused with `reason`.
    fn refused(has_arrived: bool, after_us: u64, reason: &str) -> Vec<String> {
        let mut history = HistoryBuilder::base();
        open(&mut history, "t4");
        if has_arrived {
            history.refuse("phone", typed(None, "r1"), "CODE_MISMATCH");
        }
        open(&mut history, "t5");
        history.advance(after_us);
        history.refuse("phone", typed(Some("t4"), "r2"), reason);
        findings(check, &history)
    }

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn code_that_has_arrived_must_find_its_ticket() {
        assert_eq!(refused(true, 0, "CODE_MISMATCH"), ["code_displaced t4"]);
        assert_eq!(refused(true, 0, "TICKET_NOT_FOUND"), ["code_displaced t4"]);
        assert_eq!(refused(true, 0, "ACCOUNT_LOCKED"), NONE);
        assert_eq!(refused(false, 0, "CODE_MISMATCH"), NONE, "the code may still be on its way");
        assert_eq!(refused(true, CODE_HOLDS_US, "TICKET_NOT_FOUND"), NONE, "the ticket may have expired");
    }
}
