//! The record of who changed a rollout or an incident.

use crate::id::RequestId;

/// A change to a rollout or, for `Opened`, `Updated` and `Closed`, to an incident.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    Started,
    Advanced,
    Halted,
    Resumed,
    Completed,
    RolledBack,
    Opened,
    Closed,
    Updated,
}

impl EventKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Started => "started",
            Self::Advanced => "advanced",
            Self::Halted => "halted",
            Self::Resumed => "resumed",
            Self::Completed => "completed",
            Self::RolledBack => "rolled back",
            Self::Opened => "opened",
            Self::Closed => "closed",
            Self::Updated => "updated",
        }
    }
}

/// One entry in the history of a rollout or an incident.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub kind: EventKind,
    /// `None` if the cluster made the change. The name is empty on a plaintext listener.
    pub operator: Option<String>,
    /// The operator's request id, by which a retry is recognized.
    pub request: Option<RequestId>,
    pub wall_ms: u64,
    /// The operator's note, or the guardrail's figures.
    pub note: String,
}
