//! While no shard has a quorum, an open handoff is stalled by the server, and never by a device.
//!
//! Only simulations know such periods, and mark them with the steps [`QUORUM_LOST`] and [`QUORUM_POSSIBLE`].

use super::{DELAY_MAX_US, handoffs};
use crate::Violation;
use crate::history::{Note, Party};
use crate::timeline::Timeline;

pub const NAME: &str = "outage_not_reported";

/// Name of the step from which too few nodes run for any shard to have a quorum.
pub const QUORUM_LOST: &str = "quorum_lost";
/// Name of the step that ends such a period.
pub const QUORUM_POSSIBLE: &str = "quorum_possible";

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let (mut found, periods) = (Vec::new(), periods(timeline));
    // A status that arrives earlier may have been sent before the outage.
    let is_in_outage = |at_us: u64| periods.iter().any(|(from, until)| (from + DELAY_MAX_US..*until).contains(&at_us));
    for (companion, handoff) in handoffs(timeline) {
        let wrong = handoff.statuses.iter().find(|(op, status)| {
            is_in_outage(op.done_us) && !status.state.has_ended() && status.stalled_by != Some(Party::Server)
        });
        if let Some((op, status)) = wrong {
            let text = format!("without a quorum, the handoff to {companion} is stalled by {:?}", status.stalled_by);
            found.push(Violation::new(NAME, companion, text, [op.id]));
        }
    }
    found
}

/// The start and end of each period without a quorum, in µs.
pub(super) fn periods(timeline: &Timeline<'_>) -> Vec<(u64, u64)> {
    let mut periods: Vec<(u64, u64)> = Vec::new();
    for (at_us, _, note) in &timeline.notes {
        match (note, periods.last_mut()) {
            (Note::Step { name, .. }, _) if name == QUORUM_LOST => periods.push((*at_us, u64::MAX)),
            (Note::Step { name, .. }, Some((_, until_us))) if name == QUORUM_POSSIBLE => *until_us = *at_us,
            _ => {}
        }
    }
    periods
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
    fn outage_must_be_attributed_to_the_server() {
        for owner in [None, Some(Party::Source), Some(Party::Companion)] {
            let mut history = HistoryBuilder::with_handoff();
            history.note(Note::Step { name: QUORUM_LOST.into(), ms: 0 });
            history.watch_handoff(None);
            history.advance(DELAY_MAX_US);
            history.watch_handoff(Some(Party::Server));
            assert_passes(check, &history);
            history.watch_handoff(owner);
            assert_eq!(findings(check, &history), ["outage_not_reported s2"]);
        }
    }
}
