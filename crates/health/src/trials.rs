//! The trial counts of release 0.2.0, for programs written against it. Nodes use [`crate::guardrail::TrialLedger`].

use std::collections::BTreeMap;

/// The outcomes of the pairings in one arm.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArmCounts {
    pub linked: u64,
    /// Failed attempts to link, by reason.
    pub failures: BTreeMap<String, u64>,
}

impl ArmCounts {
    pub fn failed(&self) -> u64 {
        self.failures.values().fold(0, |sum, count| sum.saturating_add(*count))
    }

    pub fn attempts(&self) -> u64 {
        self.linked.saturating_add(self.failed())
    }

    pub fn add(&mut self, other: &Self) {
        self.linked = self.linked.saturating_add(other.linked);
        for (reason, count) in &other.failures {
            let sum = self.failures.entry(reason.clone()).or_default();
            *sum = sum.saturating_add(*count);
        }
    }
}

/// The outcomes of one stage of a rollout.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrialCounts {
    pub candidate: ArmCounts,
    pub control: ArmCounts,
    /// The nodes that did not answer. Their counts are missing from both arms.
    pub nodes_missing: Vec<String>,
}

/// Stages whose counts a node keeps. Only one runs at a time, but tickets of earlier ones may still finish.
pub const STAGES_KEPT: usize = 16;

/// One node's counts for the latest stages.
#[derive(Debug, Default)]
pub struct TrialLedger(BTreeMap<(u64, u8), TrialCounts>);

impl TrialLedger {
    /// Counts an attempt that linked, or that failed for the given reason.
    pub fn record(&mut self, rollout: u64, stage: u8, is_candidate: bool, outcome: Result<(), &'static str>) {
        let counts = self.0.entry((rollout, stage)).or_default();
        let arm = if is_candidate { &mut counts.candidate } else { &mut counts.control };
        match outcome {
            Ok(()) => arm.linked += 1,
            Err(reason) => *arm.failures.entry(reason.to_owned()).or_default() += 1,
        }
        if self.0.len() > STAGES_KEPT {
            self.0.pop_first();
        }
    }

    pub fn counts(&self, rollout: u64, stage: u8) -> TrialCounts {
        self.0.get(&(rollout, stage)).cloned().unwrap_or_default()
    }
}
