//! Operator control over new links: the versioned policy, its staged rollouts and incident mode.
//!
//! **Invariant:** nothing here changes a session set. A policy only restricts new tickets (I15).

mod app_version;
mod event;
mod incident;
pub mod limits;
mod policy;
mod rollout;
mod step;
mod validation;

pub use app_version::AppVersion;
pub use event::{Event, EventKind};
pub use incident::Incident;
pub use policy::{LinkingPolicy, PolicyRefusal, missed_minimum};
pub use rollout::{Plan, Rollout, RolloutState, Stage, bucket};
pub use step::{LinkingStep, RolloutAction, StepContext};
pub use validation::{LinkingError, duration};

use crate::id::{PublicKey, RegionIndex};
use crate::model::{Device, Trial};
use crate::mutant;

/// The replicated state, stored in the node registry and changed only by [`Linking::after`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Linking {
    /// The policy outside any rollout's cohort.
    pub active: LinkingPolicy,
    /// Recent rollouts, oldest first. Only the last can be in progress.
    pub rollouts: Vec<Rollout>,
    /// Open and recently closed incidents, ordered by id.
    pub incidents: Vec<Incident>,
    pub last_policy_version: u64,
    pub last_incident_id: u64,
}

impl Linking {
    /// The rollout that is running or halted.
    pub fn rollout(&self) -> Option<&Rollout> {
        self.rollouts.last().filter(|rollout| rollout.is_in_progress())
    }

    /// The policy for a ticket that `device` opens in `region`, and the ticket's part in the rollout, if it has one.
    pub fn assign(&self, region: RegionIndex, device: &Device, key: &PublicKey) -> (&LinkingPolicy, Option<Trial>) {
        let rollout = self.rollout();
        mutant!(let rollout = crate::mutants::rollback_keeps_candidate(self, rollout));
        let Some(rollout) = rollout else { return (&self.active, None) };
        let Some(stage) = rollout.current_stage().filter(|stage| stage.selects(region, device)) else {
            return (&self.active, None);
        };
        let is_candidate = bucket(rollout.version(), key) < stage.percent;
        let trial = Trial { rollout: rollout.version(), stage: rollout.stage, is_candidate };
        (if is_candidate { &rollout.plan.policy } else { &self.active }, Some(trial))
    }

    /// The open incident that affects `region`. The region's own takes precedence over the cluster's.
    pub fn incident(&self, region: RegionIndex) -> Option<&Incident> {
        self.open_incidents().filter(|incident| incident.affects(region)).max_by_key(|incident| incident.region)
    }

    /// Oldest first.
    pub fn open_incidents(&self) -> impl Iterator<Item = &Incident> {
        self.incidents.iter().filter(|incident| incident.is_open())
    }
}
