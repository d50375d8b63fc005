//! Cluster bootstrap, node identity, the node registry and each shard's Raft membership.

pub(crate) mod balancer;
pub(crate) mod bootstrap;
pub(crate) mod fencing;
pub(crate) mod identity;
pub(crate) mod incarnation;
pub(crate) mod membership;
pub(crate) mod registry;
pub(crate) mod reports;
pub mod shared_settings;
pub(crate) mod splitter;
