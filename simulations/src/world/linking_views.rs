//! Reports each node's copy of the linking state, from which its frontend assigns policies, whenever it changes.

use kindred_check::{IncidentStatus, LinkingState, RolloutState, RolloutStatus};
use kindred_core::linking::{self, Linking};
use kindred_wire::shards::ClusterView;

use crate::world::{EventKind, World};

/// The copy last reported for a node's current process.
#[derive(Default)]
pub(super) struct LinkingView {
    revision: u64,
    state: LinkingState,
    holds_tickets: bool,
}

impl World {
    /// Whether any running node's settings let it hold unscanned tickets in memory.
    pub fn holds_tickets(&self) -> bool {
        self.linking_views.values().any(|view| view.holds_tickets)
    }

    /// Runs after each step, so that a report is at most one step late.
    pub(super) fn observe_linking(&mut self) {
        for node in 0..self.nodes.len() {
            let Some(replicas) = self.replicas(node) else { continue };
            let registry = ClusterView::registry(replicas.as_ref());
            let view = self.linking_views.entry(node).or_default();
            if std::mem::replace(&mut view.revision, registry.version) == registry.version {
                continue;
            }
            view.holds_tickets = registry.settings.holds_tickets();
            let state = linking_state(&registry.linking);
            if view.state != state {
                view.state = state.clone();
                self.emit(EventKind::Linking { node, revision: registry.version, state });
            }
        }
    }
}

fn linking_state(linking: &Linking) -> LinkingState {
    let rollouts = linking.rollouts.iter().map(|rollout| RolloutStatus {
        policy_version: rollout.version(),
        state: match rollout.state {
            linking::RolloutState::Running => RolloutState::Running,
            linking::RolloutState::Halted => RolloutState::Halted,
            linking::RolloutState::Completed => RolloutState::Completed,
            linking::RolloutState::RolledBack => RolloutState::RolledBack,
        },
        stage: rollout.stage.into(),
    });
    let incidents = linking.incidents.iter().map(|it| IncidentStatus {
        id: it.id,
        is_open: it.is_open(),
        updates: it.updates.len(),
    });
    LinkingState { active: linking.active.version, rollouts: rollouts.collect(), incidents: incidents.collect() }
}
