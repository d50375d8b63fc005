//! A companion ends only what it may: nothing but itself in its quarantine (I20), and never a pinned session or the
//! primary. A session that is not pinned is not protected either.
//!
//! No history outlasts a quarantine, so only the companions of an `import` are past it.

use std::collections::BTreeSet;

use crate::Violation;
use crate::history::Operation;
use crate::timeline::{Op, Position, Timeline};

/// The counter for pins that protect too little or too much.
pub const PINS: &str = "pin_broken";
/// The counter for sessions that a quarantined companion ended.
pub const QUARANTINE: &str = "quarantine_broken";

/// The quarantine lasts a day of shard time, which can gain seconds when a clock jumps.
const QUARANTINE_MIN_US: u64 = 23 * 3_600_000_000;

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let (mut primaries, mut companions) = (BTreeSet::new(), BTreeSet::new());
    for op in &timeline.operations {
        if let Operation::Import { primary, companions: imported, .. } = op.op {
            primaries.insert(primary.as_str());
            companions.extend(imported.iter().map(String::as_str));
        }
    }
    let mut found = Vec::new();
    for op in &timeline.operations {
        if let Operation::Unlink { session, .. } = op.op
            && op.reason() == Some("SESSION_PINNED")
            && companions.contains(session.as_str())
            && is_surely(timeline, false, session, op)
        {
            let text = format!("session {session} is not pinned, but its unlink was refused with SESSION_PINNED");
            found.push(Violation::new(PINS, session, text, [op.id]));
        }
        let Some(by) = op.answer().and_then(|answer| answer.by.as_deref()) else { continue };
        let linked = timeline.origins.get(by).filter(|origin| !origin.is_primary);
        if linked.is_none() && !companions.contains(by) {
            continue;
        }
        for target in ended(op).into_iter().filter(|target| *target != by) {
            if linked.is_some_and(|origin| op.done_us < origin.requested_us + QUARANTINE_MIN_US) {
                let text = format!("companion {by} ended session {target} during its quarantine");
                found.push(Violation::new(QUARANTINE, target, text, [op.id]));
            } else if primaries.contains(target) || is_surely(timeline, true, target, op) {
                let text = format!("companion {by} ended session {target}, which is pinned or the primary");
                found.push(Violation::new(PINS, target, text, [op.id]));
            }
        }
    }
    found
}

/// The sessions that this acknowledged request ended, without those that had already ended.
fn ended<'a>(op: &Op<'a>) -> Vec<&'a str> {
    if let Operation::Approve { replaces, .. } = op.op {
        return replaces.as_deref().into_iter().collect();
    }
    let tombstones = op.answer().into_iter().flat_map(|answer| &answer.tombstones);
    tombstones.filter(|ended| op.op.request() == Some(ended.command.as_str())).map(|t| t.session.as_str()).collect()
}

/// Whether the session's pin was `pinned` from the first attempt of `op` until its reply.
fn is_surely(timeline: &Timeline<'_>, pinned: bool, session: &str, op: &Op<'_>) -> bool {
    let all = || timeline.of_account(op.account.unwrap_or_default()).filter(|other| !other.is_refused());
    let attempts = |of: &Op<'_>| all().filter(|other| other.op == of.op).collect::<Vec<_>>();
    let first_call = |of: &Op<'_>| attempts(of).first().map_or(of.call, |first| first.call.min(of.call));
    let is_acknowledged = |of: &Op<'_>, before: Position| {
        attempts(of).iter().any(|attempt| attempt.answer().is_some() && attempt.is_done_before(before))
    };
    let changes = |to: bool| {
        all().filter(
            move |pin| matches!(pin.op, Operation::Pin { session: of, pinned, .. } if of == session && *pinned == to),
        )
    };
    let (from, until) = (first_call(op), op.done.unwrap_or(Position::MAX));
    let set = changes(pinned).filter(|pin| is_acknowledged(pin, from)).map(first_call).max();
    // Sessions start unpinned.
    let Some(since) = set.or((!pinned).then_some(0)) else { return false };
    changes(!pinned).all(|pin| pin.call > until || is_acknowledged(pin, since)) && !timeline.has_recovery(since, until)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;
    use crate::history::Answer;

    /// An imported account with primary `s1`, companion `s2` and pinned companion `s3`.
    fn imported() -> HistoryBuilder {
        let mut history = HistoryBuilder::default();
        let companions = vec!["s2".into(), "s3".into()];
        let import = Operation::Import { account: "a".into(), primary: "s1".into(), companions };
        history.ok("operator", import, Answer::default());
        history.ok("phone", pin(true), Answer::default());
        history
    }

    fn pin(pinned: bool) -> Operation {
        Operation::Pin { account: "a".into(), session: "s3".into(), pinned, request: format!("pin-{pinned}") }
    }

    /// The findings after `by` ends `target` with `op`, whose request id is `r9`.
    fn after(mut history: HistoryBuilder, by: &str, op: Operation, target: &str) -> Vec<String> {
        history.ok(by, op, Answer { by: Some(by.into()), ..HistoryBuilder::ended(&[(target, "r9", 4)]) });
        findings(check, &history)
    }

    fn unlink(history: HistoryBuilder, by: &str, target: &str) -> Vec<String> {
        after(history, by, HistoryBuilder::unlink(target, "r9"), target)
    }

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn quarantined_companion_ends_only_itself() {
        assert_eq!(unlink(HistoryBuilder::base(), "s1", "s3"), NONE);
        assert_eq!(unlink(HistoryBuilder::base(), "s3", "s3"), NONE);
        assert_eq!(unlink(HistoryBuilder::base(), "s2", "s3"), ["quarantine_broken s3"]);
        let again = HistoryBuilder::unlink("s3", "r8");
        assert_eq!(after(HistoryBuilder::base(), "s2", again, "s3"), NONE, "another request ended it");
    }

    #[test]
    fn companion_ends_no_pinned_session_by_any_command() {
        assert_eq!(unlink(imported(), "s1", "s3"), NONE);
        assert_eq!(unlink(imported(), "s3", "s2"), NONE);
        assert_eq!(unlink(imported(), "s2", "s1"), ["pin_broken s1"]);
        assert_eq!(unlink(imported(), "s2", "s3"), ["pin_broken s3"]);
        for op in [HistoryBuilder::replace("t4", "k4", "s3"), HistoryBuilder::unlink_others("s2", "r9", None)] {
            assert_eq!(after(imported(), "s2", op, "s3"), ["pin_broken s3"]);
        }
    }

    #[test]
    fn unanswered_unpin_allows_either_result() {
        let mut history = imported();
        history.unanswered("phone", pin(false));
        history.refuse("s2", HistoryBuilder::unlink("s3", "r8"), "SESSION_PINNED");
        assert_eq!(unlink(history, "s2", "s3"), NONE);
    }

    #[test]
    fn unpinned_session_is_not_protected() {
        let mut history = imported();
        history.ok("phone", pin(false), Answer::default());
        history.refuse("s2", HistoryBuilder::unlink("s3", "r8"), "SESSION_PINNED");
        assert_eq!(findings(check, &history), ["pin_broken s3"]);
    }
}
