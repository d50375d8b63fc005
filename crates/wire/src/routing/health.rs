//! How a node's pairing health reaches its replicas and its peers: the observer, and the payloads of KIND_HEALTH.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use kindred_core::id::ShardId;
use kindred_core::state_machine::events::Event;

use crate::app::App;
use crate::pb::session::v1::Device;
use crate::pb::status::v1::{Baseline, FactLogs, Fault, GatewayStanding, Segment, Snapshot, TicketRefusal};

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

/// Asks a peer for its pairing health, or gives it attempts to count.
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
    /// For the receiver to keep while it counts the events of these calls.
    #[prost(message, repeated, tag = "5")]
    pub callers: Vec<CallerNote>,
    /// Asks for the baseline of the receiver's own counts.
    #[prost(bool, tag = "6")]
    pub wants_baseline: bool,
    /// Records of the sender's health history, for the receiver to keep copies of.
    #[prost(bytes = "vec", repeated, tag = "7")]
    pub records: Vec<Vec<u8>>,
    /// Asks for the history that the receiver has of this period, including its copies.
    #[prost(message, optional, tag = "8")]
    pub period: Option<Period>,
    /// Asks what the receiver remembers of this ticket; empty for none.
    #[prost(bytes = "vec", tag = "9")]
    pub ticket: Vec<u8>,
    /// Asks the same of this account's latest tickets; empty for none.
    #[prost(bytes = "vec", tag = "10")]
    pub account: Vec<u8>,
    /// Asks for the receiver's fault records, and for its fact logs beyond `known_facts`.
    #[prost(bool, tag = "11")]
    pub wants_faults: bool,
    /// Like `callers`, for the devices that opened these tickets.
    #[prost(message, repeated, tag = "12")]
    pub openers: Vec<CallerNote>,
    /// The sequence number of each fact log that the sender has, by its instance.
    #[prost(btree_map = "fixed64, uint64", tag = "13")]
    pub known_facts: BTreeMap<u64, u64>,
    /// Asks for the notes of the typed code with this digest; empty for none.
    #[prost(bytes = "vec", tag = "14")]
    pub code: Vec<u8>,
    /// Asks for the refusals that are nearest to this time in ms since the Unix epoch; 0 for none.
    #[prost(uint64, tag = "15")]
    pub around_ms: u64,
    /// The logs of a sender that is about to stop, so that the receiver knows why.
    #[prost(message, optional, tag = "16")]
    pub facts: Option<FactLogs>,
    /// The number of approvals that a gateway has just refused, by the hash of their account or address.
    #[prost(btree_map = "fixed32, uint64", tag = "17")]
    pub refused_approvals: BTreeMap<u32, u64>,
    /// What the sender knows of gateways. It asks for the same of the receiver.
    #[prost(message, optional, tag = "20")]
    pub gateways: Option<GatewayNotes>,
}

/// A peer's answer to a [`HealthRequest`]. Tag 8 is reserved.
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
    #[prost(message, optional, tag = "4")]
    pub baseline: Option<Baseline>,
    /// One for each node whose records the receiver has. Its `nodes_reporting` names that node.
    #[prost(message, repeated, tag = "5")]
    pub history: Vec<Snapshot>,
    #[prost(message, repeated, tag = "6")]
    pub tickets: Vec<TicketNote>,
    #[prost(message, repeated, tag = "7")]
    pub faults: Vec<Fault>,
    #[prost(message, optional, tag = "9")]
    pub facts: Option<FactLogs>,
    #[prost(message, optional, tag = "20")]
    pub gateways: Option<GatewayNotes>,
}

/// What one node knows of gateways.
#[derive(Clone, PartialEq, prost::Message)]
#[non_exhaustive]
pub struct GatewayNotes {
    /// Without states and differences.
    #[prost(message, repeated, tag = "1")]
    pub gateways: Vec<GatewayStanding>,
    /// How long the node has run without a pause.
    #[prost(uint64, tag = "2")]
    pub listening_ms: u64,
    /// The node's clock, in ms since the Unix epoch.
    #[prost(uint64, tag = "3")]
    pub wall_ms: u64,
}

impl GatewayNotes {
    pub fn new(gateways: Vec<GatewayStanding>, listening_ms: u64, wall_ms: u64) -> Self {
        Self { gateways, listening_ms, wall_ms }
    }
}

/// In ms since the Unix epoch. The end is excluded.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Period {
    #[prost(uint64, tag = "1")]
    pub from_ms: u64,
    #[prost(uint64, tag = "2")]
    pub to_ms: u64,
}

/// What only the node that served a scan or an unlink knows about its caller.
#[derive(Clone, PartialEq, prost::Message)]
pub struct CallerNote {
    /// The id of the scanned ticket, or of the unlink's request.
    #[prost(bytes = "vec", tag = "1")]
    pub subject: Vec<u8>,
    #[prost(message, optional, tag = "2")]
    pub app: Option<App>,
    /// A hash of the caller's address prefix.
    #[prost(fixed32, optional, tag = "3")]
    pub address: Option<u32>,
    /// The caller's labels, as in `kindred.status.v1.UserGroup`.
    #[prost(string, tag = "4")]
    pub labels: String,
}

/// What a node remembers of a ticket beyond its record. Every field may be empty. Those of refusals are also stored.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TicketNote {
    #[prost(bytes = "vec", tag = "1")]
    pub ticket: Vec<u8>,
    /// The account that scanned it, or tried to.
    #[prost(bytes = "vec", tag = "2")]
    pub account: Vec<u8>,
    /// The session that scanned it.
    #[prost(bytes = "vec", tag = "3")]
    pub approver: Vec<u8>,
    #[prost(message, optional, tag = "4")]
    pub app: Option<App>,
    #[prost(message, optional, tag = "5")]
    pub refusal: Option<TicketRefusal>,
    /// The chunks sent plus those acknowledged when its handoff was found to make no progress.
    #[prost(uint64, optional, tag = "6")]
    pub stuck_at: Option<u64>,
    /// Time of the latest change, in ms since the Unix epoch.
    #[prost(uint64, tag = "7")]
    pub wall_ms: u64,
    /// The digest of the code that the refused call had.
    #[prost(bytes = "vec", tag = "8")]
    pub code: Vec<u8>,
    /// The session that made the refused call, if it belongs to `account`.
    #[prost(bytes = "vec", tag = "9")]
    pub refused_session: Vec<u8>,
    /// The companion.
    #[prost(message, optional, tag = "10")]
    pub device: Option<Device>,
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

/// The outcomes of the link attempts in one arm of a rollout. Tags 1 and 2 are reserved.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ArmTotals {
    #[prost(message, optional, tag = "3")]
    pub counts: Option<Segment>,
    #[prost(btree_map = "fixed32, uint64", tag = "4")]
    pub link_sources: BTreeMap<u32, u64>,
    #[prost(btree_map = "string, message", tag = "5")]
    pub platforms: BTreeMap<String, Segment>,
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
    /// The index of the account's home region.
    #[prost(uint32, optional, tag = "6")]
    pub home: Option<u32>,
    #[prost(message, optional, tag = "7")]
    pub approver: Option<App>,
    /// Hashes of the account and the address prefix behind the attempt. They are not part of the segment.
    #[prost(fixed32, repeated, tag = "8")]
    pub sources: Vec<u32>,
    /// The labels of the device that acted, as in `kindred.status.v1.UserGroup`.
    #[prost(string, tag = "9")]
    pub labels: String,
    /// Empty if the attempt has no ticket.
    #[prost(bytes = "vec", tag = "10")]
    pub ticket: Vec<u8>,
    /// Whether the ticket was opened for a typed code. Only its opening says so.
    #[prost(bool, tag = "11")]
    pub is_code: bool,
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
