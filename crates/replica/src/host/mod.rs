//! What a node knows without asking another: its running replicas, its copy of the registry and the shards that it
//! should store.

pub(crate) mod failover;
pub(crate) mod node;
pub(crate) mod placement;
pub(crate) mod registry;
pub(crate) mod reports;
pub(crate) mod running;
