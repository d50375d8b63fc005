//! `UnlinkOthers` and `ReplacePrimary` invalidate pending approvals (I22).
//!
//! An approval is bound to the `auth_epoch` that its scan read, and both commands raise the epoch. So a ticket whose
//! scan returned before such a command was first called must not link at a later version than the command's.

use std::collections::{BTreeMap, BTreeSet};

use crate::Violation;
use crate::history::Operation;
use crate::timeline::{Position, Timeline};

pub const NAME: &str = "door_left_open";

struct EpochChange<'a> {
    account: &'a str,
    /// Position of the command's first attempt.
    called: Position,
    /// `set_version` after the command.
    version: u64,
    reported_by: u64,
}

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let changes = epoch_changes(timeline);
    let scanned = last_scans(timeline);
    let mut found = Vec::new();
    for op in &timeline.operations {
        let Some(ticket) = op.op.link_ticket() else { continue };
        let (Some(answer), Some(scanned)) = (op.answer(), scanned.get(ticket)) else { continue };
        let (Some(session), Some(version)) = (answer.session.as_deref(), answer.set_version) else { continue };
        timeline.judge(NAME);
        let late = |change: &&EpochChange<'_>| {
            Some(change.account) == op.account && *scanned < change.called && change.version < version
        };
        if let Some(change) = changes.iter().find(late) {
            let text = format!(
                "ticket {ticket} was scanned before the command that created version {}, but linked session \
                 {session} after it",
                change.version
            );
            found.push(Violation::new(NAME, session, text, [change.reported_by, op.id]));
        }
    }
    found
}

fn epoch_changes<'a>(timeline: &'a Timeline<'_>) -> Vec<EpochChange<'a>> {
    let mut called: BTreeMap<&str, Position> = BTreeMap::new();
    let mut changes = Vec::new();
    for op in &timeline.operations {
        let (Operation::UnlinkOthers { account, request, .. } | Operation::ReplacePrimary { account, request, .. }) =
            op.op
        else {
            continue;
        };
        let called = *called.entry(request).or_insert(op.call);
        if let Some(version) = op.answer().and_then(|answer| answer.set_version) {
            changes.push(EpochChange { account, called, version, reported_by: op.id });
        }
    }
    changes
}

/// The position of each ticket's last scan reply. Omits tickets with a scan that may still be in flight.
fn last_scans<'a>(timeline: &'a Timeline<'_>) -> BTreeMap<&'a str, Position> {
    let mut answered: BTreeMap<&str, Position> = BTreeMap::new();
    let mut open: BTreeSet<&str> = BTreeSet::new();
    for op in timeline.operations.iter().filter(|op| !op.is_refused()) {
        let Operation::Scan { ticket, .. } = op.op else { continue };
        match op.answer().and(op.done) {
            Some(done) => {
                let last = answered.entry(ticket).or_insert(done);
                *last = done.max(*last);
            }
            None => drop(open.insert(ticket)),
        }
    }
    answered.retain(|ticket, _| !open.contains(ticket));
    answered
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;
    use crate::history::Answer;

    fn scan(ticket: &str) -> Operation {
        Operation::Scan { account: "a".into(), ticket: ticket.into() }
    }

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn scan_before_unlink_others_cannot_link_after_it() {
        let mut history = HistoryBuilder::base();
        history.ok("phone", scan("t4"), Answer::default());
        history.end_others();
        history.link("t4", "k4", "s4", 5, &["s1", "s4"]);
        assert_eq!(findings(check, &history), ["door_left_open s4"]);
    }

    #[test]
    fn later_scan_or_earlier_link_passes() {
        let mut history = HistoryBuilder::base();
        history.end_others();
        history.ok("phone", scan("t4"), Answer::default());
        history.link("t4", "k4", "s4", 5, &["s1", "s4"]);
        assert_passes(check, &history);

        let mut history = HistoryBuilder::base();
        history.ok("phone", scan("t4"), Answer::default());
        history.link_s4("k4");
        let ended = HistoryBuilder::ended(&[("s2", "r9", 5), ("s3", "r9", 5), ("s4", "r9", 5)]);
        history.ok("phone", HistoryBuilder::unlink_others("s1", "r9", None), ended);
        assert_passes(check, &history);
    }

    #[test]
    fn in_flight_scan_is_inconclusive() {
        let mut history = HistoryBuilder::base();
        history.ok("phone", scan("t4"), Answer::default());
        history.call("phone", scan("t4"));
        history.end_others();
        history.link("t4", "k4", "s4", 5, &["s1", "s4"]);
        assert_passes(check, &history);
    }
}
