//! The linking policy, its rollouts and incidents, as a node knows them.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LinkingState {
    /// The version of the policy outside any rollout's cohort. The built-in policy has version 0.
    pub active: u64,
    /// Recent rollouts, oldest first.
    pub rollouts: Vec<RolloutStatus>,
    /// Open and recent incidents, oldest first.
    pub incidents: Vec<IncidentStatus>,
}

impl LinkingState {
    pub fn rollout(&self, policy_version: u64) -> Option<&RolloutStatus> {
        self.rollouts.iter().find(|rollout| rollout.policy_version == policy_version)
    }

    pub fn incident(&self, id: u64) -> Option<&IncidentStatus> {
        self.incidents.iter().find(|incident| incident.id == id)
    }

    pub fn is_rolled_back(&self, policy_version: u64) -> bool {
        self.rollout(policy_version).is_some_and(|rollout| rollout.state == RolloutState::RolledBack)
    }

    /// Whether the rollout is missing although no later one can have displaced it.
    pub fn lacks_rollout(&self, policy_version: u64) -> bool {
        let is_displaced = self.rollouts.first().is_some_and(|oldest| oldest.policy_version > policy_version);
        self.rollout(policy_version).is_none() && !is_displaced
    }

    /// Whether the incident is missing although no later one can have displaced it.
    pub fn lacks_incident(&self, id: u64) -> bool {
        self.incident(id).is_none() && self.incidents.iter().all(|other| other.id < id)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutStatus {
    pub policy_version: u64,
    pub state: RolloutState,
    /// Index of the current or last stage.
    pub stage: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RolloutState {
    Running,
    Halted,
    Completed,
    RolledBack,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RolloutAction {
    Halt,
    Resume,
    RollBack,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncidentStatus {
    pub id: u64,
    pub is_open: bool,
    /// The number of its updates. A workload must post no more than an incident keeps.
    #[serde(default)]
    pub updates: usize,
}
