//! openraft's type configuration and aliases.

use std::fmt;

use bytes::Bytes;
use kindred_core::outcome::Reply;
use openraft::type_config::alias;

/// An encoded [`kindred_core::state_machine::command::Entry`], shared by the log, replication and apply.
#[derive(Clone, PartialEq, Eq)]
pub struct Data(pub Bytes);

impl fmt::Debug for Data {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Data({} bytes)", self.0.len())
    }
}

impl fmt::Display for Data {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The result of applying one entry. Empty for entries without commands.
#[derive(Clone, Debug, Default)]
pub struct Replies {
    /// One per command, in order, with the log index at which it was decided.
    pub replies: Vec<(Reply, u64)>,
    /// Shard time after the entry.
    pub time_ms: u64,
}

/// The node that hosts a replica.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Member {
    /// The node's random id, generated once per data directory.
    pub node_id: u64,
    pub region: u16,
    /// The node's name, which the peer pool resolves to an address.
    pub name: String,
}

openraft::declare_raft_types!(
    pub Types:
        D = Data,
        R = Replies,
        NodeId = u64,
        Node = Member,
        Term = u64,
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = crate::base::runtime::Runtime,
);

pub type LogId = alias::LogIdOf<Types>;
pub type Vote = alias::VoteOf<Types>;
pub type LogEntry = alias::EntryOf<Types>;
pub type Membership = openraft::Membership<u64, Member>;
pub type StoredMembership = alias::StoredMembershipOf<Types>;
pub type SnapshotMeta = alias::SnapshotMetaOf<Types>;

pub fn log_id(term: u64, index: u64) -> LogId {
    use openraft::vote::RaftLeaderIdExt as _;
    LogId::new(openraft::impls::leader_id_std::LeaderId::<u64, u64>::new_committed(term, 0), index)
}
