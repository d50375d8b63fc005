//! Reads the files that a run leaves in its output directory.

use std::path::Path;

use super::explain::words;
pub use crate::summary::{Counts, Planned, Summary, Violation};

/// Name of the file in a run's directory.
pub const FILE: &str = "summary.json";
/// The history beside it.
pub const HISTORY: &str = "history.jsonl";

impl Summary {
    /// Reads `summary.json` of a run's directory.
    pub fn read(dir: &Path) -> anyhow::Result<Self> {
        let path = dir.join(FILE);
        let text = std::fs::read(&path).map_err(|error| anyhow::anyhow!("{}: {error}", path.display()))?;
        let mut summary: Self =
            serde_json::from_slice(&text).map_err(|error| anyhow::anyhow!("{}: {error}", path.display()))?;
        for planned in &mut summary.plan {
            planned.detail = planned.detail.as_deref().map(|detail| words::detail(detail, &["fault"]));
        }
        Ok(summary)
    }
}
