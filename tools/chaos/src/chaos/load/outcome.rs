//! The result of a load run.

use std::collections::BTreeSet;

use kindred_check::{Body, Event, Operation, Outcome as CallOutcome};
use serde::Serialize;

use super::connections::ConnectionCounts;
use super::disaster::Recovery;
use crate::chaos::outcome::{OperationCounts, count_operations, unanswered_operations};
use crate::chaos::report::Report;
use crate::chaos::world::World;

#[derive(Debug, Default, Serialize)]
pub(super) struct Outcome {
    pub(super) ok: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) error: Option<String>,
    pub(super) rounds: Vec<RoundOutcome>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) recovery: Option<Recovery>,
}

impl Outcome {
    /// Failed connections are no failure here: only the caller knows whether its faults allow them.
    pub(super) fn failure(&self) -> Option<String> {
        self.error.clone().or_else(|| self.rounds.iter().find_map(RoundOutcome::failure))
    }
}

#[derive(Debug, Serialize)]
pub(super) struct RoundOutcome {
    sessions: usize,
    connections: ConnectionCounts,
    operations: Vec<OperationCounts>,
    watch_gaps: Vec<String>,
    /// Coverage requirements that the round did not meet.
    vacuous: Vec<String>,
    #[serde(flatten)]
    report: Report,
}

impl RoundOutcome {
    pub(super) fn new(world: &World, report: Report, connections: ConnectionCounts, mut events: Vec<Event>) -> Self {
        drop_foreign_revocations(&mut events);
        let report = report.with_checks(kindred_check::check_history(&events));
        let operations = count_operations(&events);
        let mut vacuous = unanswered_operations(&operations);
        if 2 * report.links_completed < report.links_attempted {
            vacuous.push("fewer than half of the links were completed".to_owned());
        }
        Self {
            sessions: world.session_count(),
            connections,
            operations,
            watch_gaps: world.gaps.take(),
            vacuous,
            report,
        }
    }

    fn failure(&self) -> Option<String> {
        if !self.report.violations.is_empty() {
            return Some(format!("the history has violations:\n{}", self.report.violation_lines()));
        }
        let gap = self.watch_gaps.first().map(|gap| format!("a watch skipped a change: {gap}"));
        gap.or_else(|| {
            (!self.vacuous.is_empty()).then(|| format!("insufficient coverage: {}", self.vacuous.join(", ")))
        })
    }
}

/// The feed also carries the revocations of the cluster's other users, whose commands are not in this history. Keeps
/// those of the sessions that some other reply mentions.
fn drop_foreign_revocations(events: &mut [Event]) {
    let feed = Operation::Revocations.name();
    let mut own = BTreeSet::new();
    for event in events.iter() {
        if let Body::Return { op, outcome: CallOutcome::Ok(answer) } = &event.body
            && op != feed
        {
            own.extend(answer.session.clone());
            own.extend(answer.sessions.iter().flatten().map(|member| member.id.clone()));
            own.extend(answer.tombstones.iter().map(|tombstone| tombstone.session.clone()));
            for told in &answer.told {
                if let kindred_check::WatchEvent::Change { ended, .. } = told {
                    own.extend(ended.iter().map(|tombstone| tombstone.session.clone()));
                }
            }
        }
    }
    for event in events {
        if let Body::Return { op, outcome: CallOutcome::Ok(answer) } = &mut event.body
            && op.as_str() == feed
        {
            answer.tombstones.retain(|tombstone| own.contains(&tombstone.session));
        }
    }
}
