//! The limits and statuses of history handoffs, as a history records them.

use serde::{Deserialize, Serialize};

/// The time limits that a `begin_handoff` requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HandoffLimits {
    pub first_heartbeat_ms: u64,
    pub stall_ms: u64,
    pub total_ms: u64,
}

impl Default for HandoffLimits {
    /// The documented defaults.
    fn default() -> Self {
        Self { first_heartbeat_ms: 20_000, stall_ms: 120_000, total_ms: 3_600_000 }
    }
}

/// A handoff's state, named as in the public API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum HandoffState {
    /// The node could not read the shard.
    #[default]
    Unknown,
    NotStarted,
    Transferring,
    Completed,
    Skipped,
    Failed,
    Expired,
}

impl HandoffState {
    pub fn has_ended(self) -> bool {
        matches!(self, Self::Completed | Self::Skipped | Self::Failed | Self::Expired)
    }
}

/// The owner of a stall, named as in the public API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Party {
    Source,
    Companion,
    Server,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HandoffStatus {
    /// The receiving session, which identifies the handoff.
    pub companion: String,
    pub source: String,
    /// 0 before the first `begin_handoff`.
    pub attempt: u64,
    pub state: HandoffState,
    pub chunks: u32,
    pub chunks_sent: u32,
    pub chunks_acked: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stalled_by: Option<Party>,
    /// Shard time until a transferring handoff expires.
    pub expires_in_ms: u64,
}
