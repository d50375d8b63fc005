//! A ticket does not expire early (I13, I18).
//!
//! Deadlines are in shard time, which never runs faster than real time except for one clock's drift. So no client may
//! get TICKET_EXPIRED sooner than [`TICKET_TTL_MIN_US`] after the reply that opened the ticket. Late expiry cannot be
//! detected from outside, because shard time stops while there is no leader.

use std::collections::BTreeMap;

use crate::Violation;
use crate::history::{Operation, Outcome};
use crate::timeline::Timeline;

pub const NAME: &str = "expired_early";

/// The earliest that a ticket may appear to expire. Tickets last at least 160 s; the margin covers a late Open reply
/// and the few seconds that shard time can gain when a clock jumps.
pub const TICKET_TTL_MIN_US: u64 = 100_000_000;

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let mut opened: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    let mut found = Vec::new();
    for op in &timeline.operations {
        match (op.op, op.outcome) {
            (Operation::Open { .. } | Operation::OpenCode { .. }, Outcome::Ok(answer)) => {
                if let Some(ticket) = answer.ticket.as_deref() {
                    opened.entry(ticket).or_insert((op.id, op.done_us));
                }
            }
            (
                Operation::Scan { ticket, .. }
                | Operation::Approve { ticket, .. }
                | Operation::Deny { ticket, .. }
                | Operation::WatchLinked { ticket, .. },
                _,
            ) => {
                let Some((reported_by, at_us)) = opened.get(ticket.as_str()) else { continue };
                let after_us = op.done_us.saturating_sub(*at_us);
                if after_us < TICKET_TTL_MIN_US && timeline.judges(NAME, false) && op.reason() == Some("TICKET_EXPIRED")
                {
                    let text = format!("ticket {ticket} expired {} s after it was opened", after_us / 1_000_000);
                    found.push(Violation::new(NAME, ticket, text, [*reported_by, op.id]));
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

    fn expires_after(after_us: u64) -> Vec<String> {
        let mut history = HistoryBuilder::base();
        history.open("web4", "t4", "k4");
        let opened_us = history.events.last().map_or(0, |event| event.at_us);
        let watch = Operation::WatchLinked { ticket: "t4".into(), device_key: "k4".into() };
        history.refuse("web4", watch, "TICKET_EXPIRED");
        if let Some(last) = history.events.last_mut() {
            last.at_us = opened_us + after_us;
        }
        findings(check, &history)
    }

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn early_expiry_is_detected() {
        assert_eq!(expires_after(TICKET_TTL_MIN_US), NONE);
        assert_eq!(expires_after(TICKET_TTL_MIN_US - 1), ["expired_early t4"]);
    }
}
