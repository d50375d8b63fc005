//! Runs all checkers on a history and summarizes the result.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::checkers::ALL;
use crate::checkers::session_set::{duplicates, durability, siblings, tombstones, versions};
use crate::history::reader::read_file;
use crate::history::{Event, Note, Operation, Verdict};
use crate::timeline::{Op, Position, Timeline};
use crate::{CheckerCounts, Error, Violation};

/// The result of checking a history. Violation counters count distinct subjects, not occurrences.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub operations: u64,
    pub answered: u64,
    pub refused: u64,
    /// Operations that may or may not have taken effect.
    pub unknown: u64,
    /// Tickets with at least one approval call.
    pub links_attempted: u64,
    /// Tickets with an approval call for which a reply reported a session.
    pub links_completed: u64,
    pub duplicate_sessions: u64,
    /// Sessions that ended although no command named them.
    pub siblings_lost: u64,
    /// Sessions reported as signed out without a valid tombstone.
    pub signed_out_without_tombstone: u64,
    /// Acknowledged links, unlinks and accounts that were lost.
    pub durability_lost: u64,
    /// Versions that have two sets or were read after a later version.
    pub version_conflicts: u64,
    /// Longest time from a node kill, other than a power loss, to the next acknowledged mutation. `None` if there was
    /// no such kill, or if one was never followed by a mutation.
    pub failover_ms: Option<u64>,
    /// Whether every acknowledged link and sign-out survived the last power loss, as shown by linearizable reads.
    /// `None` without a power loss.
    pub durable_after_power_loss: Option<bool>,
    /// Checkers that judged no case of this history. A clean report does not cover them.
    #[serde(default)]
    pub not_judged: Vec<String>,
    #[serde(default)]
    pub checkers: CheckerCounts,
    /// All violations found, in checker order.
    pub violations: Vec<Violation>,
}

impl Report {
    pub fn is_clean(&self) -> bool {
        self.violations.is_empty()
    }

    fn count(&self, checker: &str) -> u64 {
        let subjects: BTreeSet<_> =
            self.violations.iter().filter(|v| v.checker == checker).map(|v| &v.subject).collect();
        subjects.len() as u64
    }
}

/// Runs every checker. An inconsistent history yields a `history` violation, never a clean report.
pub fn check_history(events: &[Event]) -> Report {
    let timeline = match Timeline::new(events) {
        Ok(timeline) => timeline,
        Err(error) => {
            let violation = Violation::new("history", "", error.to_string(), []);
            return Report { violations: vec![violation], ..Report::default() };
        }
    };
    let mut violations: Vec<Violation> = ALL.iter().flat_map(|(_, check)| check(&timeline)).collect();
    let mut checkers = CheckerCounts::of(ALL.iter().map(|(name, _)| *name));
    checkers.merge(&timeline.counts.borrow());
    let times: BTreeMap<u64, u64> = events.iter().map(|event| (event.id, event.at_us)).collect();
    for violation in &mut violations {
        violation.at_us = violation.events.iter().filter_map(|id| times.get(id)).copied().max();
    }
    let mut report = Report {
        violations,
        not_judged: checkers.never_judged().map(str::to_owned).collect(),
        checkers,
        failover_ms: failover_ms(&timeline),
        ..Report::default()
    };
    let mut attempted = BTreeSet::new();
    let mut completed = BTreeSet::new();
    for op in &timeline.operations {
        report.operations += 1;
        match (op.answer().is_some(), op.is_refused()) {
            (true, _) => report.answered += 1,
            (_, true) => report.refused += 1,
            _ => report.unknown += 1,
        }
        if let Operation::Approve { ticket, .. } = op.op {
            attempted.insert(ticket.as_str());
        }
        if let Some(ticket) = op.op.link_ticket()
            && op.answer().is_some_and(|answer| answer.session.is_some())
        {
            completed.insert(ticket);
        }
    }
    report.links_attempted = attempted.len() as u64;
    report.links_completed = attempted.intersection(&completed).count() as u64;
    report.duplicate_sessions = report.count(duplicates::NAME);
    report.siblings_lost = report.count(siblings::NAME);
    report.signed_out_without_tombstone = report.count(tombstones::NAME);
    report.durability_lost = report.count(durability::NAME);
    report.version_conflicts = report.count(versions::NAME);
    report.durable_after_power_loss =
        after_power_loss(&timeline).map(|confirmed| confirmed && report.durability_lost == 0);
    report
}

pub fn check_history_file(path: &Path) -> Result<Report, Error> {
    Ok(check_history(&read_file(path)?))
}

/// Whether validations after the last power loss confirmed every earlier link and unlink. `None` without a power loss.
fn after_power_loss(timeline: &Timeline<'_>) -> Option<bool> {
    let power_loss = timeline.notes.iter().filter_map(|(_, position, note)| match note {
        Note::Kill { point, .. } if point == "power_loss" => Some(*position),
        _ => None,
    });
    let power_loss = power_loss.max()?;
    let unlinked = |account: &str, session: &str| {
        let before = |op: &&Op<'_>| op.done.is_some_and(|done| done < power_loss);
        timeline.of_account(account).filter(before).any(|op| timeline.ended_by(op).contains(&session))
    };
    let confirmed = |account: &str, session: &str, verdict: Verdict| {
        timeline.of_account(account).any(|op| {
            matches!(op.op, Operation::Validate { session: of, .. } if of == session)
                && op.op.is_linearizable_read()
                && op.call > power_loss
                && op.answer().is_some_and(|answer| answer.verdict == Some(verdict))
        })
    };
    Some(timeline.origins.iter().filter(|(_, origin)| origin.acknowledged < power_loss).all(|(session, origin)| {
        if unlinked(origin.account, session) {
            confirmed(origin.account, session, Verdict::SignedOut)
        } else if timeline.named_from(origin.account, session) == Position::MAX {
            confirmed(origin.account, session, Verdict::Valid)
        } else {
            // A command with an unknown outcome named it, so either verdict is correct.
            true
        }
    }))
}

fn failover_ms(timeline: &Timeline<'_>) -> Option<u64> {
    let kills = timeline.notes.iter().filter_map(|(at_us, position, note)| match note {
        Note::Kill { point, .. } if point != "power_loss" => Some((*at_us, *position)),
        _ => None,
    });
    let gaps = kills.map(|(at_us, position)| {
        // Includes `watch_linked`, which acknowledges the link that it reports.
        let mutations = timeline.operations.iter().filter(|op| !op.op.is_read() && op.answer().is_some());
        let healed = mutations.filter(|op| op.done.is_some_and(|done| position < done)).map(|op| op.done_us).min()?;
        Some(healed.saturating_sub(at_us) / 1000)
    });
    gaps.collect::<Option<Vec<_>>>()?.into_iter().max()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Answer, Body, Outcome};
    use crate::tests::history_builder::HistoryBuilder;

    #[test]
    fn valid_history_is_clean() {
        let report = check_history(&HistoryBuilder::valid().events);
        assert_eq!(report.violations, []);
        assert!(report.is_clean());
        assert_eq!((report.links_attempted, report.links_completed), (4, 3));
        assert_eq!(report.operations, report.answered + report.refused + report.unknown);
        assert_eq!((report.refused, report.unknown), (1, 2));
        let is_judged = |name: &str| !report.not_judged.iter().any(|other| other == name);
        assert_eq!(["siblings_lost", "two_leaders", "turned_away"].map(is_judged), [true, false, false]);
    }

    #[test]
    fn calls_outside_a_fault_free_period_count_as_excused() {
        let mut history = HistoryBuilder::base();
        history.serve();
        history.list(3, &["s1", "s2", "s3"]);
        let counts = check_history(&history.events).checkers.0["not_served"];
        assert_eq!((counts.judged, counts.excused), (1, 3));
    }

    #[test]
    fn violation_has_a_timestamp() {
        let mut history = HistoryBuilder::base();
        history.list(4, &["s1", "s3"]);
        let last = history.events.last().unwrap().at_us;
        assert_eq!(check_history(&history.events).violations[0].at_us, Some(last));
    }

    #[test]
    fn violations_are_counted_per_session() {
        let mut history = HistoryBuilder::base();
        history.list(4, &["s1", "s3"]);
        history.list(4, &["s1", "s3"]);
        let report = check_history(&history.events);
        assert_eq!((report.siblings_lost, report.durability_lost, report.duplicate_sessions), (1, 1, 0));
        let again: Report = serde_json::from_str(&serde_json::to_string(&report).unwrap()).unwrap();
        assert_eq!(again, report);
    }

    #[test]
    fn inconsistent_history_is_not_clean() {
        let mut history = HistoryBuilder::base();
        let first = history.events[0].id;
        history.ret(first, Outcome::Unknown);
        assert_eq!(check_history(&history.events).violations[0].checker, "history");
    }

    #[test]
    fn long_history_is_checked_in_one_sweep() {
        // One hot account: a thousand devices are linked and unlinked. A quadratic checker would be visibly slow.
        let mut history = HistoryBuilder::base();
        let mut version = 3;
        for number in 4..1000 {
            let session = format!("s{number}");
            let ticket = format!("t{number}");
            let present = ["s1", "s2", "s3", session.as_str()];
            let linked = Answer { seq: Some(number), ..HistoryBuilder::linked(&session, version + 1, &present) };
            history.ok("phone", HistoryBuilder::approve(&ticket, &ticket), linked);
            history.list(version + 1, &present);
            history.end(&session, &ticket, version + 2);
            version += 2;
        }
        let report = check_history(&history.events);
        assert_eq!((report.violations.len(), report.links_completed), (0, 998));
    }

    #[test]
    fn power_loss_requires_confirming_every_session() {
        let mut history = HistoryBuilder::base();
        history.end("s2", "r2", 4);
        assert_eq!(check_history(&history.events).durable_after_power_loss, None);
        history.validate("s3", Verdict::Valid, 4, None);
        let kill = Note::Kill { node: "n1".into(), shard: None, point: "power_loss".into(), log_index: None };
        let at_us = history.events.last().unwrap().at_us;
        history.events.push(Event { id: 900, client: "demo".into(), at_us, body: Body::Note(kill) });
        history.validate("s1", Verdict::Valid, 4, None);
        history.validate("s2", Verdict::SignedOut, 4, Some("r2"));
        history.validate("s3", Verdict::Undetermined, 4, None);
        assert_eq!(check_history(&history.events).durable_after_power_loss, Some(false), "s3 is unconfirmed");
        history.validate("s3", Verdict::Valid, 4, None);
        assert_eq!(check_history(&history.events).durable_after_power_loss, Some(true));
    }

    #[test]
    fn failover_is_the_longest_gap_after_a_kill() {
        let mut history = HistoryBuilder::base();
        let kill = Note::Kill { node: "n1".into(), shard: None, point: "link.committed".into(), log_index: None };
        let at_us = history.events.last().unwrap().at_us;
        history.events.push(Event { id: 900, client: "demo".into(), at_us, body: Body::Note(kill) });
        assert_eq!(check_history(&history.events).failover_ms, None, "no mutation followed the kill");
        history.link_s4("k4");
        history.events.last_mut().unwrap().at_us = at_us + 700_000;
        assert_eq!(check_history(&history.events).failover_ms, Some(700));
    }
}
