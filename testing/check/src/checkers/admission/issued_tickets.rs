//! A ticket that was issued is served (I17): no link budget refuses a later step of its pairing.
//!
//! The one exception is the account's own budget at the scan, because no account is known before it.

use crate::Violation;
use crate::history::Operation;
use crate::timeline::Timeline;

pub const NAME: &str = "issued_ticket_refused";

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let mut found = Vec::new();
    for op in &timeline.operations {
        let subject = match op.op {
            Operation::Scan { .. } | Operation::ScanCode { .. } if op.throttle_scope() == Some("account") => continue,
            Operation::ScanCode { account, .. } => account,
            Operation::Scan { ticket, .. }
            | Operation::Approve { ticket, .. }
            | Operation::Deny { ticket, .. }
            | Operation::Cancel { ticket }
            | Operation::WatchLinked { ticket, .. } => ticket,
            _ => continue,
        };
        timeline.judge(NAME);
        let Some(throttle) = op.throttle.filter(|throttle| throttle.is_budget()) else { continue };
        let text = format!("{} for {subject} was refused after the ticket had been issued: {throttle}", op.op.name());
        found.push(Violation::new(NAME, subject, text, [op.id]));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;

    #[test]
    fn only_the_account_budget_applies_and_only_to_the_scan() {
        let scan = |ticket: &str| Operation::Scan { account: "a".into(), ticket: ticket.into() };
        let mut history = HistoryBuilder::valid();
        history.throttle("phone", scan("t6"), "RATE_LIMITED", "account");
        history.throttle("phone", HistoryBuilder::approve("t6", "k6"), "OVERLOADED", "shard");
        assert_passes(check, &history);
        history.throttle("phone", HistoryBuilder::approve("t6", "k6"), "RATE_LIMITED", "account");
        history.throttle("phone", scan("t7"), "RATE_LIMITED", "gateway");
        assert_eq!(findings(check, &history), ["issued_ticket_refused t6", "issued_ticket_refused t7"]);
    }
}
