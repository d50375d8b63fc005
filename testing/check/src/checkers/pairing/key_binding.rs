//! A link uses the device key that was approved (I7).
//!
//! The primary approves the key that it read from the companion's screen. If the ticket was opened with a different
//! key, there is a man in the middle and the approval must not link.

use std::collections::BTreeMap;

use crate::history::Operation;
use crate::report::Violation;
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
    use crate::checkers::testing::{assert_valid_history_passes, findings};
    use crate::history::Answer;
    use crate::tests::history_builder::HistoryBuilder;

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn approval_links_only_the_approved_key() {
        let mut history = HistoryBuilder::base();
        let opened = Answer { ticket: Some("t4".into()), ..Answer::default() };
        history.ok("web4", Operation::Open { device_key: "k4".into() }, opened);
        history.ok(
            "phone",
            HistoryBuilder::approve("t4", "k4"),
            HistoryBuilder::linked("s4", 4, &["s1", "s2", "s3", "s4"]),
        );
        assert_eq!(findings(check, &history), Vec::<String>::new());
        history.ok(
            "phone",
            HistoryBuilder::approve("t4", "k9"),
            HistoryBuilder::linked("s4", 4, &["s1", "s2", "s3", "s4"]),
        );
        assert_eq!(findings(check, &history), ["wrong_key_linked s4"]);
    }
}
