//! Rollouts and incidents never go backwards, whichever node leads (I31).
//!
//! Ordered by revision, the states that all nodes held form one sequence. In it a stage never falls, a completed
//! rollout can only be rolled back, a rollback and the closing of an incident are final, and the active policy is that
//! of the latest completed rollout. No rollout advances during an incident, and a process never returns to an
//! earlier revision.

use std::collections::BTreeMap;

use crate::Violation;
use crate::history::{LinkingState, Note, RolloutState, RolloutStatus};
use crate::timeline::Timeline;
use crate::timeline::linking_views::{LinkingView, linking_views};

pub const NAME: &str = "rollout_regressed";

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let mut views = linking_views(timeline);
    // A disaster recovery may set the state back, so each incarnation has a sequence of its own.
    let recoveries = timeline.notes.iter().filter(|(.., note)| matches!(note, Note::Recovered { .. }));
    let recoveries: Vec<_> = recoveries.map(|(_, at, _)| *at).collect();
    let incarnation = |view: &LinkingView<'_>| recoveries.partition_point(|at| *at < view.from);
    let mut found = Vec::new();
    let mut report = |node: &str, text: String| found.push(Violation::new(NAME, node, text, []));
    let mut latest = BTreeMap::new();
    for view in &views {
        let before = latest.insert((view.node, view.process_end), view.revision);
        if let Some(before) = before.filter(|before| *before > view.revision) {
            report(view.node, format!("{} went from revision {before} back to {}", view.node, view.revision));
        }
        if let Some(problem) = wrong_active_policy(view.state) {
            report(view.node, format!("at revision {} on {}, {problem}", view.revision, view.node));
        }
    }
    views.sort_by_key(|view| (incarnation(view), view.revision));
    for (before, after) in views.iter().zip(views.iter().skip(1)) {
        if !timeline.judges(NAME, incarnation(before) != incarnation(after)) {
            continue;
        }
        let problem = match before.revision == after.revision {
            true => (before.state != after.state).then(|| format!("the state differs from that on {}", before.node)),
            false => regression(before.state, after.state),
        };
        if let Some(problem) = problem {
            report(after.node, format!("at revision {} on {}, {problem}", after.revision, after.node));
        }
    }
    found
}

fn wrong_active_policy(state: &LinkingState) -> Option<String> {
    let completed = state.rollouts.iter().rfind(|rollout| rollout.state == RolloutState::Completed);
    let is_right = match completed {
        Some(completed) => completed.policy_version == state.active,
        // The rollout of the active policy may be too old to be listed.
        None => state.rollouts.first().map_or(state.active == 0, |oldest| state.active < oldest.policy_version),
    };
    (!is_right).then(|| format!("policy {} is active, but the rollouts are {:?}", state.active, state.rollouts))
}

fn regression(before: &LinkingState, after: &LinkingState) -> Option<String> {
    let is_paused = before.incidents.iter().any(|old| old.is_open && after.incident(old.id) == Some(old));
    for old in &before.rollouts {
        match after.rollout(old.policy_version) {
            Some(new) if is_paused && has_advanced(old, new) => {
                return Some(format!("{old:?} became {new:?} during an incident"));
            }
            Some(new) if !may_follow(old, new) => return Some(format!("{old:?} became {new:?}")),
            None if after.lacks_rollout(old.policy_version) => return Some(format!("{old:?} is missing")),
            _ => {}
        }
    }
    for old in &before.incidents {
        match after.incident(old.id) {
            Some(new) if new.is_open && !old.is_open => return Some(format!("incident {} is open again", old.id)),
            None if old.is_open || after.lacks_incident(old.id) => {
                return Some(format!("incident {} is missing", old.id));
            }
            _ => {}
        }
    }
    None
}

fn has_advanced(old: &RolloutStatus, new: &RolloutStatus) -> bool {
    new.stage > old.stage || (new.state == RolloutState::Completed && old.state != RolloutState::Completed)
}

fn may_follow(old: &RolloutStatus, new: &RolloutStatus) -> bool {
    match old.state {
        RolloutState::Running | RolloutState::Halted => new.stage >= old.stage,
        RolloutState::Completed => {
            new.stage == old.stage && matches!(new.state, RolloutState::Completed | RolloutState::RolledBack)
        }
        RolloutState::RolledBack => new == old,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;
    use crate::history::RolloutState::{Completed, Halted, RolledBack, Running};
    use crate::history::{IncidentStatus, Note};

    type State<'a> = (u64, &'a [(u64, RolloutState, u32)]);

    /// Whether n2 may hold `after` at a later revision than n1 held `before`.
    fn is_allowed(before: State<'_>, after: State<'_>) -> bool {
        let mut history = HistoryBuilder::base();
        history.linking("n2", 6, after.0, after.1);
        history.linking("n1", 5, before.0, before.1);
        findings(check, &history).is_empty()
    }

    #[test]
    fn rollout_only_moves_forward() {
        assert!(is_allowed((0, &[(1, Halted, 0)]), (0, &[(1, Running, 1)])));
        assert!(is_allowed((0, &[(1, Running, 0)]), (1, &[(1, Completed, 1), (2, Running, 0)])));
        assert!(is_allowed((1, &[(1, Completed, 1)]), (0, &[(1, RolledBack, 1)])));
        assert!(is_allowed((1, &[(1, Completed, 1)]), (1, &[(2, Running, 0)])), "old rollouts are dropped");
        assert!(!is_allowed((0, &[(1, Running, 1)]), (0, &[(1, Running, 0)])));
        assert!(!is_allowed((0, &[(1, RolledBack, 0)]), (0, &[(1, Running, 0)])));
        assert!(!is_allowed((1, &[(1, Completed, 0)]), (0, &[(1, Halted, 0)])));
        assert!(!is_allowed((0, &[(1, Running, 0)]), (0, &[])));
        assert!(!is_allowed((1, &[(1, Completed, 0)]), (1, &[(1, RolledBack, 0)])), "the policy stayed active");
    }

    #[test]
    fn one_revision_has_one_state() {
        let mut history = HistoryBuilder::base();
        history.linking("n1", 5, 0, &[(1, Running, 0)]);
        history.linking("n2", 5, 0, &[(1, Halted, 0)]);
        assert_eq!(findings(check, &history), ["rollout_regressed n2"]);
    }

    #[test]
    fn only_a_new_process_may_replay_earlier_revisions() {
        let mut history = HistoryBuilder::base();
        history.linking("n1", 6, 0, &[(1, RolledBack, 0)]);
        history.note(Note::Restart { node: "n1".into() });
        history.linking("n1", 5, 0, &[(1, Running, 0)]);
        history.linking("n1", 6, 0, &[(1, RolledBack, 0)]);
        assert_passes(check, &history);
        history.linking("n1", 5, 0, &[(1, Running, 0)]);
        assert_eq!(findings(check, &history), ["rollout_regressed n1"]);
    }

    #[test]
    fn incident_pauses_a_rollout_but_not_its_rollback() {
        let state = |state, stage| LinkingState {
            active: 0,
            rollouts: vec![RolloutStatus { policy_version: 1, state, stage }],
            incidents: vec![IncidentStatus { id: 1, is_open: true, updates: 0 }],
        };
        assert_eq!(regression(&state(Running, 0), &state(RolledBack, 0)), None);
        assert!(regression(&state(Running, 0), &state(Running, 1)).is_some());
        assert!(regression(&state(Running, 0), &state(Completed, 0)).is_some());
    }

    #[test]
    fn closed_incident_stays_closed() {
        let mut history = HistoryBuilder::base();
        history.incident("n1", 5, true);
        history.incident("n1", 6, false);
        assert_passes(check, &history);
        history.incident("n2", 7, true);
        assert_eq!(findings(check, &history), ["rollout_regressed n2"]);
    }
}
