//! Cluster metadata: the node registry, the shard map, replica placement and membership, the cluster version and
//! the settings that nodes must share.

pub mod archive;
pub mod assignment;
pub mod balance;
pub mod instance;
pub mod membership;
pub mod new_region;
pub mod placement;
pub mod registry;
pub mod renewal;
pub mod settings;
pub mod shard_map;
pub mod slot_abort;
pub mod slots;
pub mod trust;
pub mod version;
