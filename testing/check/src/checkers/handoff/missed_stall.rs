//! A handoff is reported as stalled once a side with work left has been silent for its limit.
//!
//! The silence is measured in shard time, by the `expires_in_ms` of two statuses, so the check also holds under faults.
//! It skips handoffs during which a migration or a disaster recovery took place, which pause them.

use super::{DELAY_MAX_US, Handoff, handoffs, heartbeat_of, session_of};
use crate::Violation;
use crate::history::{HandoffState, HandoffStatus, Note, Operation, Party};
use crate::timeline::{Op, Timeline};

pub const NAME: &str = "stall_not_reported";

/// A node that could not reach the shard excuses 10 s of silence, and its estimate of shard time may be 5 s off.
const SLACK_MS: u64 = 16_000;

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let mut found = Vec::new();
    for (companion, handoff) in handoffs(timeline) {
        let Some((begin, _)) = handoff.begins.first() else { continue };
        let last_us = handoff.statuses.iter().map(|(op, _)| op.done_us).max().unwrap_or(0);
        if !timeline.judges(NAME, may_have_paused(timeline, begin, last_us)) {
            continue;
        }
        let of_account: Vec<_> = timeline.of_account(begin.account.unwrap_or_default()).collect();
        let missed = handoff.statuses.iter().find_map(|(op, status)| {
            let is_flowing = status.state == HandoffState::Transferring && status.stalled_by.is_none();
            let sides = [(Party::Source, status.chunks_sent < status.chunks), (Party::Companion, true)];
            let mut busy = sides.into_iter().filter(|(_, has_work)| is_flowing && *has_work);
            busy.find_map(|(side, _)| Some((op, side, overdue_silence_ms(&handoff, &of_account, op, status, side)?)))
        });
        if let Some((op, side, silent_ms)) = missed {
            let text = format!("the handoff to {companion} has no stall after {silent_ms} ms without its {side:?}");
            found.push(Violation::new(NAME, companion, text, [begin.id, op.id]));
        }
    }
    found
}

/// The shard time for which `side` had certainly been silent when `shown` was computed, if that exceeds its limit.
fn overdue_silence_ms(
    handoff: &Handoff<'_>,
    of_account: &[&Op<'_>],
    shown: &Op<'_>,
    status: &HandoffStatus,
    side: Party,
) -> Option<u64> {
    let session = session_of(status, side)?;
    let sent = of_account.iter().filter(|op| heartbeat_of(op) == Some(session) && op.called_us <= shown.done_us);
    // A heartbeat without a reply may still be on its way.
    let last_us = sent.map(|op| if op.answer().is_some() { op.done_us } else { op.called_us + DELAY_MAX_US }).max();
    let limits = handoff.begins.iter().map(|(_, limits)| match last_us {
        Some(_) => limits.stall_ms.max(limits.first_heartbeat_ms),
        None => limits.first_heartbeat_ms,
    });
    // A watch may deliver a status that is older than the wait for it.
    let (_, earlier) = handoff.statuses.iter().find(|(op, earlier)| {
        (earlier.attempt, earlier.state) == (status.attempt, HandoffState::Transferring)
            && !matches!(op.op, Operation::WatchHandoff { .. })
            && Some(op.called_us) > last_us
    })?;
    let silent_ms = earlier.expires_in_ms.saturating_sub(status.expires_in_ms);
    (silent_ms > limits.max()?.saturating_add(SLACK_MS)).then_some(silent_ms)
}

fn may_have_paused(timeline: &Timeline<'_>, begin: &Op<'_>, last_us: u64) -> bool {
    let is_move = |op: &Op<'_>| matches!(op.op, Operation::MoveHome { .. }) && !op.is_refused();
    timeline.of_account(begin.account.unwrap_or_default()).any(is_move)
        || timeline.notes.iter().filter(|(at_us, ..)| *at_us >= begin.called_us).any(|(at_us, _, note)| match note {
            // A step is recorded when it ends.
            Note::Step { name, ms } if ["split", "merged", "aborted"].contains(&name.as_str()) => {
                at_us.saturating_sub(ms.saturating_mul(1_000)) <= last_us
            }
            other => matches!(other, Note::Recovered { .. }) && *at_us <= last_us,
        })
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
    fn missing_first_heartbeat_must_be_reported() {
        let mut history = HistoryBuilder::with_handoff();
        history.heartbeats(&["s2"], 40);
        history.watch_handoff(Some(Party::Source));
        assert_passes(check, &history);
        history.watch_handoff(None);
        assert_eq!(findings(check, &history), ["stall_not_reported s2"]);
    }

    #[test]
    fn later_silence_must_be_reported_after_the_stall_limit() {
        let mut history = HistoryBuilder::with_handoff();
        history.heartbeats(&["s1", "s2"], 200);
        history.heartbeats(&["s1"], 120);
        assert_passes(check, &history);
        history.heartbeats(&["s1"], 40);
        assert_eq!(findings(check, &history), ["stall_not_reported s2"]);
    }
}
