//! Only an account's own devices spend its budget, so a stranger cannot lock the owner out (I17).
//!
//! A budget of `n` per minute allows a burst of `n` and refills within a minute. To be refused, the account must
//! therefore have outrun it: in some interval that ends with the refusal, its own scans, except those that the budget
//! refused, exceed `n` plus the interval's refill. Forged scans and requests for a code do not count. Needs a `limits`
//! note.

use crate::Violation;
use crate::history::{Note, Operation};
use crate::timeline::{Op, Timeline};

pub const NAME: &str = "owner_locked_out";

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
        let (refused, spent): (Vec<&Op<'_>>, Vec<&Op<'_>>) =
            timeline.of_account(account).filter(is_scan).partition(|op| op.throttle_scope() == Some("account"));
        refused.iter().for_each(|_| timeline.judge(NAME));
        let is_explained = |refusal: &Op<'_>| {
            let earlier = spent.iter().rev().filter(|op| !refusal.is_done_before(op.call));
            earlier.zip(1_u64..).any(|(oldest, scans)| {
                let refill_us = refusal.called_us.saturating_sub(oldest.called_us + DELAY_MAX_US);
                scans >= limit + refill_us * limit / MINUTE_US
            })
        };
        if let Some(refusal) = refused.iter().find(|refusal| limit == 0 || !is_explained(refusal)) {
            let text = format!("account {account} was refused although it had not used its {limit} scans per minute");
            found.push(Violation::new(NAME, account, text, [refusal.id]));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;
    use crate::history::Answer;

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
    fn budget_refills() {
        assert_eq!(refuse_after(3, DELAY_MAX_US + MINUTE_US / 4), NONE);
        assert_eq!(refuse_after(3, DELAY_MAX_US + MINUTE_US / 2), ["owner_locked_out a"]);
    }
}
