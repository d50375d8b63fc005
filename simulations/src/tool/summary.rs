//! Reads the files in a run's output directory.

use std::path::Path;

use super::format;
pub use crate::summary::{OutcomeCounts, PlannedFaultSummary, Summary, Violation};

pub const FILE: &str = "summary.json";
pub const HISTORY: &str = "history.jsonl";
/// The command that replays the run, including its fault filters.
pub const REPLAY: &str = "replay.txt";

impl Summary {
    pub fn read(dir: &Path) -> anyhow::Result<Self> {
        let path = dir.join(FILE);
        let text = std::fs::read(&path).map_err(|error| anyhow::anyhow!("{}: {error}", path.display()))?;
        let mut summary: Self =
            serde_json::from_slice(&text).map_err(|error| anyhow::anyhow!("{}: {error}", path.display()))?;
        for planned in &mut summary.plan {
            planned.detail = planned.detail.as_deref().map(|detail| format::detail(detail, &["fault"]));
        }
        Ok(summary)
    }
}
