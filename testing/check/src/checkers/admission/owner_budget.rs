//! Only an account's own devices spend its budget, so a stranger cannot lock the owner out (I17).
//!
//! A budget of `n` per minute allows a burst of `n` and refills within a minute. To be refused, the account must
//! therefore have outrun it: in some interval that ends with the refusal, its own scans, except those that the budget
//! refused, exceed `n` plus the interval's refill. Forged scans and requests for a code do not count. Needs a `limits`
//! note.
//!
//! The limit on wrong codes is judged in the same way. Only the account's own failed codes spend it, and it refuses no
//! QR code.

use crate::Violation;
use crate::history::{Note, Operation};
use crate::timeline::{Op, Timeline};

pub const NAME: &str = "owner_locked_out";

const WRONG_CODES_PER_MINUTE: u64 = 10;
const MINUTE_US: u64 = 60_000_000;
/// The longest that a scan may take to reach the budget of a node, such as one that is paused.
const DELAY_MAX_US: u64 = 20_000_000;

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let limit = timeline.notes.iter().find_map(|(.., note)| match note {
        Note::Limits { account_per_minute } => Some(u64::from(*account_per_minute)),
        _ => None,
    });
    let Some(limit) = limit else { return Vec::new() };
    let mut found = Vec::new();
    for account in timeline.accounts.keys() {
        let is_scan = |op: &&Op<'_>| matches!(op.op, Operation::Scan { .. } | Operation::ScanCode { .. });
        let is_refused_by = |op: &Op<'_>, wrong_codes: bool| {
            op.throttle_scope() == Some("account") && op.throttle.is_some_and(|it| it.wrong_codes == wrong_codes)
        };
        let (refused, spent): (Vec<&Op<'_>>, Vec<&Op<'_>>) =
            timeline.of_account(account).filter(is_scan).partition(|op| is_refused_by(op, false));
        refused.iter().for_each(|_| timeline.judge(NAME));
        if let Some(refusal) = refused.iter().find(|refusal| !has_outrun(&spent, limit, refusal)) {
            let text = format!("account {account} was refused although it had not used its {limit} scans per minute");
            found.push(Violation::new(NAME, account, text, [refusal.id]));
        }

        let is_code = |op: &Op<'_>| matches!(op.op, Operation::ScanCode { .. });
        let (refused, mut guesses): (Vec<_>, Vec<_>) = spent.into_iter().partition(|op| is_refused_by(op, true));
        guesses.retain(|op| is_code(op) && op.answer().is_none());
        refused.iter().for_each(|_| timeline.judge(NAME));
        if let Some(refusal) =
            refused.iter().find(|op| !is_code(op) || !has_outrun(&guesses, WRONG_CODES_PER_MINUTE, op))
        {
            let text = format!("account {account} was refused for wrong codes that it had not typed");
            found.push(Violation::new(NAME, account, text, [refusal.id]));
        }
    }
    found
}

/// Whether the calls before the refusal can have emptied a budget of `limit` per minute; 0 means that it is off.
fn has_outrun(spent: &[&Op<'_>], limit: u64, refusal: &Op<'_>) -> bool {
    let earlier = spent.iter().rev().filter(|op| !refusal.is_done_before(op.call));
    limit > 0
        && earlier.zip(1_u64..).any(|(oldest, calls)| {
            let refill_us = refusal.called_us.saturating_sub(oldest.called_us + DELAY_MAX_US);
            calls >= limit + refill_us * limit / MINUTE_US
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;
    use crate::history::{Answer, Outcome, Throttle};

    /// Refuses a scan `wait_us` after `own` scans and many calls by strangers, under a limit of three per minute.
    fn refuse_after(own: usize, wait_us: u64) -> Vec<String> {
        let scan = || Operation::Scan { account: "a".into(), ticket: "t4".into() };
        let mut history = HistoryBuilder::base();
        history.note(Note::Limits { account_per_minute: 3 });
        for _ in 0..own {
            history.ok("phone", scan(), Answer::default());
        }
        for _ in 0..5 {
            history.refuse("stranger", Operation::ForgedScan { account: "a".into() }, "PROOF_INVALID");
            history.ok(
                "stranger",
                Operation::OpenCode { device_key: "k".into(), account: "a".into() },
                Answer::default(),
            );
        }
        history.advance(wait_us);
        for _ in 0..4 {
            history.throttle("phone", scan(), "RATE_LIMITED", "account");
        }
        findings(check, &history)
    }

    #[test]
    fn only_the_owner_spends_the_budget() {
        assert_eq!(refuse_after(3, 0), NONE);
        assert_eq!(refuse_after(2, 0), ["owner_locked_out a"]);
    }

    #[test]
    fn wrong_codes_explain_only_a_refusal_by_their_own_limit() {
        let code = || Operation::ScanCode { account: "a".into(), wrong: true, request: None, ticket: None };
        for (typed, wrong_codes, violations) in [(10, true, 0), (9, true, 1), (10, false, 1)] {
            let mut history = HistoryBuilder::base();
            history.note(Note::Limits { account_per_minute: 100 });
            (0..typed).for_each(|_| history.refuse("phone", code(), "TICKET_NOT_FOUND"));
            let scope = Some("account".into());
            let throttle = Throttle { reason: "RATE_LIMITED".into(), scope, retry_after_ms: Some(1), wrong_codes };
            let id = history.call("phone", code());
            history.ret(id, Outcome::Throttled(throttle));
            assert_eq!(findings(check, &history).len(), violations, "{typed} codes");
        }
    }

    #[test]
    fn budget_refills() {
        assert_eq!(refuse_after(3, DELAY_MAX_US + MINUTE_US / 4), NONE);
        assert_eq!(refuse_after(3, DELAY_MAX_US + MINUTE_US / 2), ["owner_locked_out a"]);
    }
}
