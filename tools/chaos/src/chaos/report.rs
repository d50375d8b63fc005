//! The part of the result that `chaos` and `chaos regions` have in common.

use std::time::Duration;

use kindred_check::Violation;
use kindred_launcher::cluster::Cluster;
use serde::Serialize;

use super::world::World;
use crate::harness::{Run, millis};

const VIOLATIONS_SHOWN: usize = 12;
const PANICS_MAX: usize = 20;

#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Report {
    pub(super) links_attempted: u64,
    pub(super) links_completed: u64,
    pub(super) siblings_lost: u64,
    pub(super) signed_out_without_tombstone: u64,
    pub(super) durability_lost: u64,
    pub(super) violations: Vec<Violation>,
    /// The longest stall of the client process itself. It is a lower bound for any measured delay.
    pub(super) stood_still_ms: u64,
    /// Lines of the node logs that report a panic or a broken invariant.
    pub(super) panics: Vec<String>,
    pub(super) duration_ms: u64,
    /// The history's path, if the file is kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) history: Option<String>,
}

impl Report {
    pub(super) fn close(&mut self, run: &Run<'_>, has_error: bool) {
        self.duration_ms = millis(run.started.elapsed());
        self.history = run.kept_history(has_error).map(|path| path.display().to_string());
    }

    pub(super) fn with_checks(self, checks: kindred_check::Report) -> Self {
        Self {
            links_attempted: checks.links_attempted,
            links_completed: checks.links_completed,
            siblings_lost: checks.siblings_lost,
            signed_out_without_tombstone: checks.signed_out_without_tombstone,
            durability_lost: checks.durability_lost,
            violations: checks.violations,
            ..self
        }
    }

    pub(super) fn violation_lines(&self) -> String {
        let line = |found: &Violation| format!("{}: {} (events {:?})\n", found.checker, found.text, found.events);
        self.violations.iter().take(VIOLATIONS_SHOWN).map(line).collect()
    }
}

/// Describes the first finding that is not zero, or else the coverage requirements that were not met.
pub(super) fn first_failure(findings: &[(&str, u64)], vacuous: &[String]) -> Option<String> {
    match findings.iter().find(|(_, count)| *count > 0) {
        Some((name, count)) => Some(format!("{name}: {count}")),
        None => (!vacuous.is_empty()).then(|| format!("insufficient coverage: {}", vacuous.join(", "))),
    }
}

/// Measures the longest stall of this process, as caused by a busy machine or a slow disk under the history file.
pub(super) async fn longest_stall_ms(world: &World) -> u64 {
    let interval = Duration::from_millis(50);
    let mut longest = Duration::ZERO;
    while !world.is_over() {
        let slept = tokio::time::Instant::now();
        tokio::time::sleep(interval).await;
        longest = longest.max(slept.elapsed().saturating_sub(interval));
    }
    millis(longest)
}

pub(super) fn panics(cluster: &Cluster) -> Vec<String> {
    let texts = cluster.nodes.iter().filter_map(|node| std::fs::read(node.dir.join("node.log")).ok());
    let lines = texts.flat_map(|text| {
        let text = String::from_utf8_lossy(&text);
        let found = text.lines().filter(|line| line.contains("panicked at") || line.contains("invariant was broken"));
        found.map(str::to_owned).collect::<Vec<_>>()
    });
    lines.take(PANICS_MAX).collect()
}
