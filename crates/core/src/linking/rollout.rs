//! A rollout: its plan, the cohort of each stage, and its state.
//!
//! ```text
//!   Start ─► Running ─ last stage baked ─► Completed
//!             │   ▲                            │
//!             ▼   │                            ▼
//!             Halted ────────────────────► RolledBack   (also from Running)
//! ```

use super::app_version::is_ordered;
use super::event::{Event, EventKind};
use super::limits::{BAKE_MS_MAX, BAKE_MS_MIN, EVENTS_KEPT, MIN_ATTEMPTS_MAX, PERCENT_MAX, STAGES_MAX};
use super::policy::LinkingPolicy;
use super::validation::{self, LinkingError, duration_in_range, in_range, require};
use crate::crypto::canonical::sha256;
use crate::id::{PublicKey, RegionIndex};
use crate::model::Device;

/// Of the pairings that a stage selects, `percent` get the new policy and the rest are the control.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stage {
    /// Regions in which the ticket is opened; empty selects all.
    pub regions: Vec<RegionIndex>,
    /// Empty selects all. Platforms match regardless of ASCII case.
    pub platforms: Vec<String>,
    /// Inclusive. A stage with either bound selects no app whose version does not parse.
    pub min_app_version: Option<String>,
    /// Inclusive.
    pub max_app_version: Option<String>,
    pub percent: u32,
    /// Minimum duration, in the metadata shard's time.
    pub bake_ms: u64,
    /// Attempts that the new policy needs in this stage before the rollout advances.
    pub min_attempts: u64,
}

impl Stage {
    pub fn selects(&self, region: RegionIndex, device: &Device) -> bool {
        (self.regions.is_empty() || self.regions.contains(&region))
            && (self.platforms.is_empty() || self.platforms.iter().any(|p| p.eq_ignore_ascii_case(&device.platform)))
            && self.min_app_version.as_ref().is_none_or(|min| is_ordered(min, &device.app_version))
            && self.max_app_version.as_ref().is_none_or(|max| is_ordered(&device.app_version, max))
    }

    fn validate(&self) -> Result<(), LinkingError> {
        validation::short_list("regions", self.regions.len())?;
        validation::short_list("platforms", self.platforms.len())?;
        self.platforms.iter().try_for_each(|platform| validation::label("platforms", platform))?;
        self.min_app_version.iter().try_for_each(|version| validation::app_version("min_app_version", version))?;
        self.max_app_version.iter().try_for_each(|version| validation::app_version("max_app_version", version))?;
        if let (Some(min), Some(max)) = (&self.min_app_version, &self.max_app_version) {
            require(is_ordered(min, max), "max_app_version", format!("{max} is below min_app_version {min}"))?;
        }
        in_range("percent", self.percent, 1..=PERCENT_MAX)?;
        duration_in_range("bake_ms", self.bake_ms, BAKE_MS_MIN..=BAKE_MS_MAX)?;
        in_range("min_attempts", self.min_attempts, 0..=MIN_ATTEMPTS_MAX)
    }
}

/// A device key's bucket in a rollout, from 0 to 99. Buckets below a stage's `percent` get the new policy, so a key
/// keeps it as the percentage grows. The version is hashed too, so that the same devices do not always go first.
pub fn bucket(rollout: u64, key: &PublicKey) -> u32 {
    let [a, b, c, d, ..] = sha256(&[b"kindred rollout bucket", &rollout.to_be_bytes(), key.as_bytes()]).0;
    u32::from_be_bytes([a, b, c, d]) % 100
}

/// A new policy and the stages in which it reaches users. After the last stage it applies to everyone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The cluster assigns its version when the rollout starts.
    pub policy: LinkingPolicy,
    pub stages: Vec<Stage>,
    /// Names of the error reasons that the policy is meant to cause. The guardrail ignores them.
    pub expected_reasons: Vec<String>,
}

impl Plan {
    pub fn validate(&self) -> Result<(), LinkingError> {
        self.policy.validate().map_err(|error| error.within("policy"))?;
        let count = self.stages.len();
        require(
            (1..=STAGES_MAX).contains(&count),
            "stages",
            format!("must have 1 to {STAGES_MAX} entries, not {count}"),
        )?;
        for (index, stage) in self.stages.iter().enumerate() {
            stage.validate().map_err(|error| error.within(&format!("stages[{index}]")))?;
        }
        validation::short_list("expected_reasons", self.expected_reasons.len())?;
        self.expected_reasons.iter().try_for_each(|reason| validation::label("expected_reasons", reason))
    }

    pub(super) fn with_version(&self, version: u64) -> Self {
        Self { policy: LinkingPolicy { version, ..self.policy.clone() }, ..self.clone() }
    }
}

/// Whether a rollout is still in progress, or how it ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RolloutState {
    Running,
    /// Stays in its stage. The cohort keeps the new policy, and the guardrail still applies.
    Halted,
    Completed,
    RolledBack,
}

impl RolloutState {
    pub fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Halted => "halted",
            Self::Completed => "completed",
            Self::RolledBack => "rolled back",
        }
    }
}

/// The staged introduction of a linking policy, with its progress and history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rollout {
    pub plan: Plan,
    /// The policy that was active at the start, which a rollback restores.
    pub previous: LinkingPolicy,
    pub state: RolloutState,
    /// Index of the current or last stage.
    pub stage: u8,
    /// The metadata shard's time when the stage began.
    pub stage_started_ms: u64,
    /// Oldest first.
    pub events: Vec<Event>,
}

impl Rollout {
    /// The version of its policy, which identifies the rollout.
    pub fn version(&self) -> u64 {
        self.plan.policy.version
    }

    pub fn is_in_progress(&self) -> bool {
        matches!(self.state, RolloutState::Running | RolloutState::Halted)
    }

    pub fn current_stage(&self) -> Option<&Stage> {
        self.plan.stages.get(usize::from(self.stage))
    }

    /// The stage's remaining bake time at this time of the metadata shard.
    pub fn bake_left_ms(&self, now_ms: u64) -> u64 {
        let bake_ms = self.current_stage().map_or(0, |stage| stage.bake_ms);
        bake_ms.saturating_sub(now_ms.saturating_sub(self.stage_started_ms))
    }

    pub(super) fn record(&mut self, event: Event) {
        self.state = match event.kind {
            EventKind::Halted => RolloutState::Halted,
            EventKind::Completed => RolloutState::Completed,
            EventKind::RolledBack => RolloutState::RolledBack,
            _ => RolloutState::Running,
        };
        if self.events.len() >= EVENTS_KEPT {
            self.events.remove(1);
        }
        self.events.push(event);
    }
}
