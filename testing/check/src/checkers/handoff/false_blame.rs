//! A device is blamed for a stall only after it was silent for its limit.
//!
//! Silence is the time between two of its successful heartbeats. A node may lose the heartbeats that it has buffered,
//! which cover up to half of the stall limit. Time in which no shard had a quorum does not count.
//! A first heartbeat whose reply was lost may have taken effect, and then the shorter stall limit applies.
//! Shard time runs no faster than real time, except after a `clock_jump`, which excuses the open handoffs.

use super::{DELAY_MAX_US, Handoff, handoffs, heartbeat_of, outages, session_of};
use crate::Violation;
use crate::history::{HandoffState, HandoffStatus, Note, Operation, Outcome};
use crate::timeline::{Op, Timeline};

pub const NAME: &str = "stall_misattributed";

/// Covers the drift of the nodes' clocks and the error of their estimates of shard time.
const SLACK_US: u64 = 1_000_000;
/// The most that shard time advances during an outage, if the leader keeps its term.
const OUTAGE_STEP_US: u64 = 5_000_000;

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let mut found = Vec::new();
    let outages = outages::periods(timeline);
    for (companion, handoff) in handoffs(timeline) {
        let Some((begin, _)) = handoff.begins.first() else { continue };
        let blames = handoff.statuses.iter().filter(|(_, status)| status.state == HandoffState::Transferring);
        for (op, status) in blames {
            let Some(owner) = status.stalled_by else { continue };
            let Some(session) = session_of(status, owner) else { continue };
            let lost_us = first_unanswered_heartbeat_us(timeline, op, status, session);
            let is_silent = |lost_us| was_silent(&handoff, op, status, session, lost_us, &outages);
            if !timeline.judges(NAME, has_clock_jump(timeline, begin, op)) || is_silent(None) || is_silent(lost_us) {
                continue;
            }
            let text = format!("the handoff to {companion} names its {owner:?} as stalled, which was not silent");
            found.push(Violation::new(NAME, companion, text, [begin.id, op.id]));
            break;
        }
    }
    found
}

fn first_unanswered_heartbeat_us(
    timeline: &Timeline<'_>,
    shown: &Op<'_>,
    status: &HandoffStatus,
    by: &str,
) -> Option<u64> {
    let is_for_attempt = |op: &Op<'_>| match op.op {
        Operation::HandoffHeartbeat { companion, attempt, .. } => {
            *companion == status.companion && *attempt == status.attempt
        }
        Operation::AckChunks { attempt, .. } => *attempt == status.attempt,
        _ => true,
    };
    let unanswered = timeline.operations.iter().filter(|op| matches!(op.outcome, Outcome::Unknown));
    let heartbeats = unanswered.filter(|op| heartbeat_of(op) == Some(by) && is_for_attempt(op));
    heartbeats.map(|op| op.called_us).filter(|called_us| *called_us < shown.done_us).min()
}

/// Whether `session` had a silence of its limit, recently enough for `shown` to report it. `lost_us` is the call time
/// of an unanswered heartbeat that is taken to be its first.
fn was_silent(
    handoff: &Handoff<'_>,
    shown: &Op<'_>,
    status: &HandoffStatus,
    session: &str,
    lost_us: Option<u64>,
    outages: &[(u64, u64)],
) -> bool {
    let heartbeats = handoff.statuses.iter().filter(|(op, other)| {
        other.attempt == status.attempt && heartbeat_of(op) == Some(session) && op.done_us < shown.done_us
    });
    let limits = || handoff.begins.iter().map(|(_, limits)| limits);
    let mut limit_ms = limits().map(|limits| limits.first_heartbeat_ms).min().unwrap_or_default();
    let mut since_us = handoff.begins.first().map_or(0, |(begin, _)| begin.called_us);
    let stall_ms = limits().map(|limits| limits.stall_ms).min().unwrap_or_default();
    if let Some(lost_us) = lost_us {
        // A first heartbeat is never buffered.
        (since_us, limit_ms) = (lost_us, stall_ms);
    }
    // A heartbeat takes effect at some time between its call and its return.
    for (called_us, done_us) in heartbeats.map(|(op, _)| (op.called_us, op.done_us)).chain([(0, shown.done_us)]) {
        let overlap = |(from_us, until_us): &(u64, u64)| done_us.min(*until_us).saturating_sub(since_us.max(*from_us));
        let excused_us: u64 = outages.iter().map(|outage| overlap(outage).saturating_sub(OUTAGE_STEP_US)).sum();
        let silence_us = done_us.saturating_sub(since_us + excused_us);
        if silence_us + SLACK_US >= limit_ms.saturating_mul(1_000) && done_us + DELAY_MAX_US >= shown.called_us {
            return true;
        }
        (since_us, limit_ms) = (called_us, stall_ms / 2);
    }
    false
}

fn has_clock_jump(timeline: &Timeline<'_>, begin: &Op<'_>, shown: &Op<'_>) -> bool {
    timeline.notes.iter().any(|(at_us, _, note)| {
        let is_jump = matches!(note, Note::Fault { fault, .. } if fault == "clock_jump");
        // Shard time follows the jump with the leader's next entry.
        is_jump && (begin.called_us.saturating_sub(OUTAGE_STEP_US)..=shown.done_us).contains(at_us)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::handoff::testing::SECOND_US;
    use crate::checkers::testing::*;
    use crate::history::{HandoffLimits, Party};

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn only_the_silent_side_may_be_blamed() {
        let mut history = HistoryBuilder::with_handoff();
        history.heartbeats(&["s2"], 30);
        history.watch_handoff(Some(Party::Source));
        assert_passes(check, &history);
        history.watch_handoff(Some(Party::Companion));
        assert_eq!(findings(check, &history), ["stall_misattributed s2"]);
    }

    #[test]
    fn stall_limit_applies_after_the_first_heartbeat() {
        for (seconds, is_stalled) in [(40, false), (120, true)] {
            let mut history = HistoryBuilder::with_handoff();
            history.heartbeats(&["s1", "s2"], 10);
            history.heartbeats(&["s2"], seconds);
            history.watch_handoff(Some(Party::Source));
            assert_eq!(check(&Timeline::new(&history.events).unwrap()).is_empty(), is_stalled, "{seconds}");
        }
    }

    #[test]
    fn unanswered_first_heartbeat_may_start_the_stall_limit() {
        for (silent_s, attempt, is_excused) in [(1, 1, false), (3, 1, false), (8, 2, false), (8, 1, true)] {
            let mut history = HistoryBuilder::with_handoff();
            let limits = HandoffLimits { stall_ms: 6_000, ..HandoffLimits::default() };
            let account = "a".to_owned();
            let session = "s2".to_owned();
            let companion = "s2".to_owned();
            let begin = Operation::BeginHandoff {
                account: account.clone(),
                session: "s1".into(),
                companion: "s2".into(),
                limits,
            };
            history.unanswered("s1", begin);
            history.unanswered("s2", Operation::HandoffHeartbeat { account, session, companion, attempt });
            history.advance(silent_s * SECOND_US);
            history.watch_handoff(Some(Party::Companion));
            assert_eq!(findings(check, &history).is_empty(), is_excused, "{silent_s} s, attempt {attempt}");
        }
    }

    #[test]
    fn outage_is_not_silence() {
        let mut history = HistoryBuilder::with_handoff();
        history.heartbeats(&["s1", "s2"], 10);
        history.note(Note::Step { name: outages::QUORUM_LOST.into(), ms: 0 });
        history.advance(200 * SECOND_US);
        history.note(Note::Step { name: outages::QUORUM_POSSIBLE.into(), ms: 0 });
        history.watch_handoff(Some(Party::Source));
        assert_eq!(findings(check, &history), ["stall_misattributed s2"]);
    }
}
