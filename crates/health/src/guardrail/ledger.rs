//! The outcomes of the two arms of a rollout stage, counted from the start of the stage.

use std::collections::BTreeMap;

use crate::merge::add_counts;
use crate::recorder::{Observation, common_platform};
use crate::snapshot::Segment;
use crate::sources::Sources;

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
        add_counts(&mut self.counts, &other.counts);
        self.link_sources.add(&other.link_sources);
        for (platform, counts) in &other.platforms {
            add_counts(self.platforms.entry(platform.clone()).or_default(), counts);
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
    /// Counts that are not due yet, by their second.
    future: BTreeMap<(u64, ArmId), ArmCounts>,
}

impl TrialLedger {
    /// Counts what `sources` caused, as if it happened `delay_ms` from now.
    pub fn record(
        &mut self,
        now_ms: u64,
        delay_ms: u64,
        (arm, platform): (ArmId, &str),
        observations: &[Observation],
        sources: &[u32],
    ) {
        self.advance(now_ms);
        let counts = match delay_ms {
            0 => self.arms.entry(arm).or_default(),
            _ => self.future.entry((now_ms.saturating_add(delay_ms).div_ceil(1_000), arm)).or_default(),
        };
        for observation in observations.iter().filter(|it| !matches!(it, Observation::Latency { .. })) {
            observation.add_to(&mut counts.counts, sources);
            observation.add_to(counts.platforms.entry(common_platform(platform).to_owned()).or_default(), sources);
        }
        if observations.contains(&Observation::Linked) {
            counts.link_sources.add(&Sources::of(sources));
        }
    }

    pub fn counts(&mut self, now_ms: u64, arm: ArmId) -> ArmCounts {
        self.advance(now_ms);
        self.arms.get(&arm).cloned().unwrap_or_default()
    }

    fn advance(&mut self, now_ms: u64) {
        while let Some(due) = self.future.first_entry().filter(|due| due.key().0 <= now_ms / 1_000) {
            let ((_, arm), counts) = due.remove_entry();
            self.arms.entry(arm).or_default().add(&counts);
        }
        while self.arms.len() > 2 * STAGES_KEPT {
            self.arms.pop_first();
        }
    }
}
