//! A link uses the device key that was approved (I7).
//!
//! The primary approves the key that it read from the companion's screen. If the ticket was opened with a different
//! key, there is a man in the middle and the approval must not link.

use std::collections::BTreeMap;

use crate::Violation;
use crate::history::Operation;
use crate::timeline::Timeline;

pub const NAME: &str = "wrong_key_linked";

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let mut keys: BTreeMap<&str, (&str, u64)> = BTreeMap::new();
    for op in &timeline.operations {
        if let Operation::Open { device_key } | Operation::OpenCode { device_key, .. } = op.op
            && let Some(ticket) = op.answer().and_then(|answer| answer.ticket.as_deref())
        {
            keys.entry(ticket).or_insert((device_key, op.id));
        }
    }
    let mut found = Vec::new();
    for op in &timeline.operations {
        let Operation::Approve { ticket, device_key, .. } = op.op else { continue };
        let Some(session) = op.answer().and_then(|answer| answer.session.as_deref()) else { continue };
        if let Some((key, opened)) = keys.get(ticket.as_str()).filter(|(key, _)| key != device_key) {
            let text = format!(
                "ticket {ticket} was opened with key {key} and approved for key {device_key}, but linked session \
                 {session}"
            );
            found.push(Violation::new(NAME, session, text, [*opened, op.id]));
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
    fn approval_links_only_the_approved_key() {
        let mut history = HistoryBuilder::base();
        history.open("web4", "t4", "k4");
        history.link_s4("k4");
        assert_passes(check, &history);
        history.link_s4("k9");
        assert_eq!(findings(check, &history), ["wrong_key_linked s4"]);
    }
}
