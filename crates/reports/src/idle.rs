//! What `kindred ctl idle` prints as JSON.

use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub struct Sweep {
    pub accounts: u64,
    /// Accounts that were not checked, because they are too large to export or could not be decoded.
    pub skipped: usize,
    pub idle: Vec<IdleSession>,
    /// Idle sessions beyond those that one run lists.
    pub omitted: usize,
    /// Sessions that are due to end, including omitted ones.
    pub ending: usize,
    /// `None` if nothing was changed.
    pub done: Option<SweepCounts>,
}

#[derive(Serialize, Deserialize)]
pub struct IdleSession {
    pub account: String,
    /// See [`crate::records::session_json`].
    pub session: serde_json::Value,
    pub due: Due,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Due {
    Warning,
    End,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SweepCounts {
    pub warned: usize,
    pub ended: usize,
    /// Sessions left alone because they were active since the scan or had already ended.
    pub spared: usize,
    pub refused: usize,
    /// Sessions left alone because an incident affects their account's home region.
    pub paused: usize,
    #[serde(skip)]
    pub paused_because: String,
}
