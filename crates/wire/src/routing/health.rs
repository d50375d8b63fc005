//! How a node's pairing health reaches its replicas and its peers: the observer, and the payloads of KIND_HEALTH.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use kindred_core::id::ShardId;
use kindred_core::state_machine::events::Event;

use crate::pb::status::v1::Snapshot;

/// Maximum size of a [`HealthRequest`] or [`HealthReply`].
pub const HEALTH_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Keeps a node's pairing health.
pub trait HealthObserver: Send + Sync + 'static {
    /// Receives the events of every entry that a local replica applies. `is_proposer` is true on at most one node, and
    /// never when a log is replayed. It delays the next entry, so it must be quick.
    fn applied(&self, shard: ShardId, events: &[Event], is_proposer: bool);
    fn answer(&self, request: HealthRequest) -> HealthReply;
}

/// Holds the observer once the frontend has started.
pub type ObserverSlot = Arc<OnceLock<Arc<dyn HealthObserver>>>;

#[derive(Clone, PartialEq, prost::Message)]
pub struct HealthRequest {
    /// Asks for the receiver's own counts over this window; 0 for none.
    #[prost(uint32, tag = "1")]
    pub window_seconds: u32,
    /// Asks for the receiver's own counts of one arm each.
    #[prost(message, repeated, tag = "2")]
    pub arms: Vec<Arm>,
    /// For the receiver to count, unless it has already.
    #[prost(message, repeated, tag = "3")]
    pub endings: Vec<Ending>,
    /// Retryable errors at the end of their grace period. Asks which of these attempts have moved on.
    #[prost(message, repeated, tag = "4")]
    pub held: Vec<Ending>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct HealthReply {
    #[prost(message, optional, tag = "1")]
    pub snapshot: Option<Snapshot>,
    /// In the order of the request.
    #[prost(message, repeated, tag = "2")]
    pub arms: Vec<ArmTotals>,
    /// The attempts among `held` whose failed step, or a later one, the receiver has recently committed.
    #[prost(fixed64, repeated, tag = "3")]
    pub overcome: Vec<u64>,
}

/// The candidate or the control of one stage of a rollout.
#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct Arm {
    #[prost(uint64, tag = "1")]
    pub rollout: u64,
    #[prost(uint32, tag = "2")]
    pub stage: u32,
    #[prost(bool, tag = "3")]
    pub is_candidate: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ArmTotals {
    #[prost(uint64, tag = "1")]
    pub linked: u64,
    #[prost(btree_map = "string, uint64", tag = "2")]
    pub failures: BTreeMap<String, u64>,
}

/// What decides a pairing's segment.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Origin {
    /// The index of the ticket's region.
    #[prost(uint32, tag = "1")]
    pub region: u32,
    #[prost(string, tag = "2")]
    pub platform: String,
    #[prost(string, tag = "3")]
    pub app_version: String,
    #[prost(uint64, tag = "4")]
    pub policy_version: u64,
    #[prost(message, optional, tag = "5")]
    pub arm: Option<Arm>,
}

/// An attempt that failed or was declined.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Ending {
    /// A hash of the companion's key or, if the ticket is not known, of the account. Retries have the same.
    #[prost(fixed64, tag = "1")]
    pub attempt: u64,
    #[prost(message, required, tag = "2")]
    pub origin: Origin,
    /// A `kindred.status.v1.Stage`.
    #[prost(int32, tag = "3")]
    pub stage: i32,
    /// A `kindred.error.v1.Reason`.
    #[prost(int32, tag = "4")]
    pub reason: i32,
    #[prost(bool, tag = "5")]
    pub is_declined: bool,
}
