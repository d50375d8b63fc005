//! Cluster metadata: the node registry, the shard map, and replica placement and membership.

pub mod membership;
pub mod placement;
pub mod registry;
pub mod shard_map;
pub mod slots;
