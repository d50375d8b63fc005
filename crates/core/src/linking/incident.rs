//! Incident mode, for the cluster or one region.

use super::event::Event;
use crate::id::RegionIndex;

/// An open or closed incident. While it is open, it limits new tickets and shows users a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incident {
    /// From 1, and never reused.
    pub id: u64,
    /// `None` for the whole cluster.
    pub region: Option<RegionIndex>,
    /// The operator's message for users. It is public.
    pub message: String,
    /// New tickets that each affected node admits per second; at least 1.
    pub tickets_per_second: u32,
    pub opened: Event,
    /// The latest updates, oldest first. Their notes are public. Empty before cluster version 4.
    pub updates: Vec<Event>,
    pub closed: Option<Event>,
}

impl Incident {
    pub fn is_open(&self) -> bool {
        self.closed.is_none()
    }

    pub fn affects(&self, region: RegionIndex) -> bool {
        self.region.is_none_or(|affected| affected == region)
    }
}
