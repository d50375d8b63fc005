//! While no shard has a quorum, an open handoff is stalled by the server, and never by a device.
//!
//! Only simulations know such periods, and mark them with the steps [`QUORUM_LOST`] and [`QUORUM_POSSIBLE`].

use std::collections::BTreeMap;

use super::{DELAY_MAX_US, handoffs};
use crate::Violation;
use crate::history::{Note, Party};
use crate::timeline::Timeline;

pub const NAME: &str = "outage_not_reported";

/// Name of the step from which too few nodes run for any shard to have a quorum.
pub const QUORUM_LOST: &str = "quorum_lost";
/// Name of the step that ends such a period.
pub const QUORUM_POSSIBLE: &str = "quorum_possible";

/// How long a status is in transit while no fault holds it back.
const TRANSIT_MAX_US: u64 = 3_000_000;
const DELAYING_FAULTS: [&str; 3] = ["partition", "one_way_partition", "message_delay"];

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let mut found = Vec::new();
    let periods = periods(timeline);
    // A status that arrives earlier may have been sent before the outage.
    let is_in_outage = |at_us: u64| {
        periods.iter().any(|&(from, until)| {
            (from + transit_max_us(timeline, from, at_us)..until).contains(&at_us)
                && !may_have_waited_in_a_pause(timeline, from, at_us)
        })
    };
    for (companion, handoff) in handoffs(timeline) {
        let wrong = handoff.statuses.iter().find(|(op, status)| {
            periods.iter().any(|(from, until)| (*from..*until).contains(&op.done_us))
                && !status.state.has_ended()
                && timeline.judges(NAME, !is_in_outage(op.done_us))
                && status.stalled_by != Some(Party::Server)
        });
        if let Some((op, status)) = wrong {
            let text = format!("without a quorum, the handoff to {companion} is stalled by {:?}", status.stalled_by);
            found.push(Violation::new(NAME, companion, text, [op.id]));
        }
    }
    found
}

/// The longest transit of a status that was sent before `outage_us` and arrived at `arrived_us`.
fn transit_max_us(timeline: &Timeline<'_>, outage_us: u64, arrived_us: u64) -> u64 {
    let is_delayed = timeline.notes.iter().any(|(at_us, _, note)| {
        matches!(note, Note::Fault { fault, .. } if DELAYING_FAULTS.contains(&fault.as_str()))
            && *at_us <= outage_us + TRANSIT_MAX_US
            && arrived_us <= at_us + DELAY_MAX_US
    });
    if is_delayed { DELAY_MAX_US } else { TRANSIT_MAX_US }
}

/// Whether a status that was sent before `outage_us` can have met a paused node, which passed it on when it resumed.
/// The history has the end of each pause, so this needs no bound on its length.
fn may_have_waited_in_a_pause(timeline: &Timeline<'_>, outage_us: u64, arrived_us: u64) -> bool {
    let mut paused_since = BTreeMap::new();
    timeline.notes.iter().any(|(at_us, _, note)| match note {
        Note::Freeze { node } => {
            paused_since.insert(node, *at_us);
            false
        }
        Note::Thaw { node } => {
            paused_since.remove(node).is_some_and(|since_us| since_us <= outage_us + TRANSIT_MAX_US)
                && (*at_us..=at_us + TRANSIT_MAX_US).contains(&arrived_us)
        }
        _ => false,
    })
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
            history.advance(TRANSIT_MAX_US);
            history.watch_handoff(Some(Party::Server));
            assert_passes(check, &history);
            history.watch_handoff(owner);
            assert_eq!(findings(check, &history), ["outage_not_reported s2"]);
        }
    }

    /// The node pauses `paused_after_us` into an outage, and a status arrives `arrives_after_us` after it resumes.
    fn paused_in_outage(paused_after_us: u64, arrives_after_us: u64) -> HistoryBuilder {
        let mut history = HistoryBuilder::with_handoff();
        history.note(Note::Step { name: QUORUM_LOST.into(), ms: 0 });
        history.advance(paused_after_us);
        history.note(Note::Freeze { node: "n1".into() });
        history.advance(2 * TRANSIT_MAX_US);
        history.note(Note::Thaw { node: "n1".into() });
        history.advance(arrives_after_us);
        history.watch_handoff(None);
        history
    }

    #[test]
    fn pause_may_hold_back_an_older_status() {
        assert_passes(check, &paused_in_outage(0, 0));
    }

    #[test]
    fn pause_excuses_no_other_status() {
        for history in [paused_in_outage(2 * TRANSIT_MAX_US, 0), paused_in_outage(0, 2 * TRANSIT_MAX_US)] {
            assert_eq!(findings(check, &history), ["outage_not_reported s2"]);
        }
    }
}
