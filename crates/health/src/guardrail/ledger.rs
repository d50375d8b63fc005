//! The outcomes of the two arms of a rollout stage, counted from the start of the stage.

use std::collections::BTreeMap;

use crate::funnel::Segment;
use crate::sources::Sources;
use crate::steps::labels::common_platform;
use crate::steps::{Attempt, Step, StepCount, StepResult};

/// The outcomes of the pairings in one arm.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ArmCounts {
    pub counts: Segment,
    pub link_sources: Sources,
    /// The same counts by [`common_platform`].
    pub platforms: BTreeMap<String, Segment>,
}

impl ArmCounts {
    pub fn add(&mut self, other: &Self) {
        self.counts.add(&other.counts);
        self.link_sources.add(&other.link_sources);
        for (platform, counts) in &other.platforms {
            self.platforms.entry(platform.clone()).or_default().add(counts);
        }
    }
}

/// The outcomes of one stage of a rollout.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TrialCounts {
    pub candidate: ArmCounts,
    pub control: ArmCounts,
    /// The nodes that did not answer. Their counts are missing from both arms.
    pub nodes_missing: Vec<String>,
}

/// Stages whose counts a node keeps. Only one runs at a time, but tickets of earlier ones may still finish.
pub const STAGES_KEPT: usize = 16;

/// A rollout, its stage, and whether the arm is the candidate.
pub type ArmId = (u64, u32, bool);

/// One node's counts for the latest stages.
#[derive(Debug, Default)]
pub struct TrialLedger {
    arms: BTreeMap<ArmId, ArmCounts>,
}

impl TrialLedger {
    pub fn record(&mut self, arm: ArmId, platform: &str, step: Step, result: StepResult, attempt: &Attempt) {
        let sources = Sources::of(&Vec::from_iter(attempt.sources()));
        let mut count = StepCount { step, ..StepCount::default() };
        count.record(0, result, attempt);
        count.durations.clear();
        // Unlike a group of users, the guardrail also sets one account aside.
        count.losses.iter_mut().for_each(|loss| loss.sources = sources.clone());
        let counts = self.arms.entry(arm).or_default();
        counts.counts.add_step(&count);
        counts.platforms.entry(common_platform(platform).to_owned()).or_default().add_step(&count);
        if step == Step::Link && count.succeeded > 0 {
            counts.link_sources.add(&sources);
        }
        if self.arms.len() > 2 * STAGES_KEPT {
            self.arms.pop_first();
        }
    }

    pub fn counts(&self, arm: ArmId) -> ArmCounts {
        self.arms.get(&arm).cloned().unwrap_or_default()
    }
}
