//! Keeps the cluster's shared state in order: the node registry, each shard's membership and placement, the region keys
//! and the shared settings.

pub(crate) mod balancer;
pub(crate) mod joins;
pub(crate) mod membership;
pub(crate) mod region_keys;
pub(crate) mod registration;
pub(crate) mod shard_leaders;
pub(crate) mod shared_settings;
pub(crate) mod splitter;
pub(crate) mod view;
