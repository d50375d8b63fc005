//! Tests of cluster metadata.

mod balance;
mod directory;
mod region_keys;
mod registry;
mod shard_map;
mod trust;
