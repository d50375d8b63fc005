//! An acknowledged change of a rollout or incident survives leader changes and crashes, and reaches every node (I31).
//!
//! If the history ends in a fault-free period, every running node that reported a state must by then show each change
//! that has had [`SPREAD_US`] of that period to arrive. So must it show each rollback that another node reported.

use std::collections::{BTreeMap, BTreeSet};

use crate::Violation;
use crate::history::{LinkingState, Operation, RolloutAction, RolloutState};
use crate::timeline::healthy_periods::healthy_periods;
use crate::timeline::linking_views::linking_views;
use crate::timeline::{Op, Position, Timeline};

pub const NAME: &str = "rollout_change_lost";

/// The fault-free time in which a change reaches every node.
pub const SPREAD_US: u64 = 2_000_000;

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let last_period = healthy_periods(timeline).pop().filter(|period| period.until == Position::MAX);
    let Some(period) = last_period else { return Vec::new() };
    let is_due = |at_us: u64| at_us.max(period.from_us) + SPREAD_US <= timeline.end_us;
    // A disaster recovery may undo a change.
    let is_lasting = |since: Position| timeline.judges(NAME, timeline.has_recovery(since, Position::MAX));
    let views = linking_views(timeline);
    let forgotten = LinkingState::default();
    // A process without a note holds the initial state.
    let latest: BTreeMap<&str, &LinkingState> = views
        .iter()
        .map(|view| (view.node, if view.process_end == Position::MAX { view.state } else { &forgotten }))
        .collect();
    let mut found = Vec::new();
    for (node, state) in latest.into_iter().filter(|(node, _)| !timeline.is_down_at_end(node)) {
        for op in
            timeline.operations.iter().filter(|op| is_change(op.op) && op.answer().is_some() && is_due(op.done_us))
        {
            if !is_lasting(op.call) || !is_missing(timeline, op, state) {
                continue;
            }
            let text = format!("{node} does not show the acknowledged {}; it has {state:?}", op.op.name());
            found.push(Violation::new(NAME, node, text, [op.id]));
        }
        let reported = views.iter().filter(|view| is_due(view.from_us) && is_lasting(view.from));
        let reported = reported.flat_map(|view| &view.state.rollouts);
        let mut rollbacks = reported.filter(|rollout| rollout.state == RolloutState::RolledBack);
        if let Some(rollout) = rollbacks.find(|rollout| lacks_rollback(state, rollout.policy_version)) {
            let text = format!("the rollback of policy {} has not reached {node}", rollout.policy_version);
            found.push(Violation::new(NAME, node, text, []));
        }
    }
    found
}

fn is_change(op: &Operation) -> bool {
    use Operation as O;
    matches!(
        op,
        O::StartRollout { .. }
            | O::ChangeRollout { .. }
            | O::OpenIncident { .. }
            | O::UpdateIncident { .. }
            | O::CloseIncident { .. }
    )
}

fn lacks_rollback(state: &LinkingState, version: u64) -> bool {
    state.lacks_rollout(version) || (state.rollout(version).is_some() && !state.is_rolled_back(version))
}

/// Whether `op` is an acknowledged change that `state` does not show.
fn is_missing(timeline: &Timeline<'_>, op: &Op<'_>, state: &LinkingState) -> bool {
    let Some(answer) = op.answer() else { return false };
    match op.op {
        Operation::StartRollout { .. } => answer.policy_version.is_some_and(|version| state.lacks_rollout(version)),
        Operation::ChangeRollout { policy_version, action: RolloutAction::RollBack, .. } => {
            lacks_rollback(state, *policy_version)
        }
        Operation::ChangeRollout { policy_version, action: RolloutAction::Halt, .. } => {
            let may_resume = |other: &Op<'_>| {
                matches!(other.op, Operation::ChangeRollout { policy_version: of, action: RolloutAction::Resume, .. }
                    if of == policy_version && !other.is_refused())
            };
            let has_moved_on = state
                .rollout(*policy_version)
                .is_some_and(|rollout| matches!(rollout.state, RolloutState::Running | RolloutState::Completed));
            has_moved_on && !timeline.operations.iter().any(may_resume)
        }
        Operation::OpenIncident { .. } => answer.incident.is_some_and(|id| state.lacks_incident(id)),
        // Each request adds one update, however often it was sent.
        Operation::UpdateIncident { incident, .. } => state.incident(*incident).is_some_and(|known| {
            let acknowledged = count_updates(timeline, *incident, |op| op.answer().is_some());
            !(acknowledged..=count_updates(timeline, *incident, |op| !op.is_refused())).contains(&known.updates)
        }),
        Operation::CloseIncident { incident, .. } => state.incident(*incident).is_some_and(|known| known.is_open),
        _ => false,
    }
}

/// The number of different requests among the selected updates to an incident.
fn count_updates(timeline: &Timeline<'_>, id: u64, selects: impl Fn(&Op<'_>) -> bool) -> usize {
    let requests = timeline.operations.iter().filter_map(|op| match op.op {
        Operation::UpdateIncident { incident, request } if *incident == id && selects(op) => Some(request),
        _ => None,
    });
    requests.collect::<BTreeSet<_>>().len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;
    use crate::history::RolloutState::{Halted, RolledBack, Running};
    use crate::history::{Answer, IncidentStatus, Note};

    fn findings_after_healing(mut history: HistoryBuilder) -> Vec<String> {
        history.serve();
        assert_passes(check, &history);
        history.advance(SPREAD_US);
        findings(check, &history)
    }

    #[test]
    fn acknowledged_change_reaches_every_node() {
        for (action, state) in [(RolloutAction::Halt, Halted), (RolloutAction::RollBack, RolledBack)] {
            let mut history = HistoryBuilder::base();
            history.start_rollout(1);
            history.linking("n2", 5, 0, &[(1, Running, 0)]);
            let change = Operation::ChangeRollout { policy_version: 1, action, request: "r7".into() };
            history.ok("operator", change, Answer::default());
            history.linking("n1", 6, 0, &[(1, state, 0)]);
            assert_eq!(findings_after_healing(history), ["rollout_change_lost n2"]);
        }
    }

    #[test]
    fn automatic_rollback_reaches_every_node() {
        let mut history = HistoryBuilder::base();
        history.linking("n2", 5, 0, &[(1, Running, 0)]);
        history.linking("n1", 6, 0, &[(1, RolledBack, 0)]);
        assert_eq!(findings_after_healing(history), ["rollout_change_lost n2"]);
    }

    #[test]
    fn restarted_node_must_learn_the_state_again() {
        let mut history = HistoryBuilder::base();
        history.start_rollout(1);
        for node in ["n1", "n2", "n3"] {
            history.linking(node, 5, 0, &[(1, Running, 0)]);
        }
        history.note(Note::Restart { node: "n2".into() });
        history.note(Note::Kill { node: "n3".into(), shard: None, point: "crash".into(), log_index: None });
        assert_eq!(findings_after_healing(history), ["rollout_change_lost n2"]);
    }

    #[test]
    fn update_is_neither_lost_nor_repeated() {
        let mut history = HistoryBuilder::base();
        history.ok("operator", Operation::UpdateIncident { incident: 1, request: "r7".into() }, Answer::default());
        for (updates, node) in ["n1", "n2", "n3"].into_iter().enumerate() {
            let incidents = vec![IncidentStatus { id: 1, is_open: true, updates }];
            let state = LinkingState { incidents, ..LinkingState::default() };
            history.note(Note::Linking { node: node.into(), revision: 5, state });
        }
        assert_eq!(findings_after_healing(history), ["rollout_change_lost n1", "rollout_change_lost n3"]);
    }

    #[test]
    fn closed_incident_is_closed_everywhere() {
        let mut history = HistoryBuilder::base();
        history.incident("n2", 5, true);
        history.ok("operator", Operation::CloseIncident { incident: 1, request: "r7".into() }, Answer::default());
        history.incident("n1", 6, false);
        assert_eq!(findings_after_healing(history), ["rollout_change_lost n2"]);
    }
}
