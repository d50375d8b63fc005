//! Tests of cluster metadata.

mod balance;
mod directory;
mod new_region;
mod region_keys;
mod registry;
mod shard_map;
mod trust;
