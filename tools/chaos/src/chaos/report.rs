//! The part of the result that `chaos` and `chaos regions` have in common.

use kindred_check::Violation;
use serde::Serialize;

/// How many violations the table prints in full.
const VIOLATIONS_SHOWN: usize = 12;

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
    /// Records the duration and the history's path at the end of a run.
    pub(super) fn close(&mut self, run: &crate::harness::Run<'_>, has_error: bool) {
        self.duration_ms = u64::try_from(run.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.history = run.kept_history(has_error).map(|path| path.display().to_string());
    }

    /// Adds the results of the history checkers.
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

    /// The first violations, one per line.
    pub(super) fn violation_lines(&self) -> String {
        let line = |found: &Violation| format!("{}: {} (events {:?})\n", found.checker, found.text, found.events);
        self.violations.iter().take(VIOLATIONS_SHOWN).map(line).collect()
    }
}
