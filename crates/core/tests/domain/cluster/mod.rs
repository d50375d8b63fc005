//! Tests of cluster metadata.

mod region_keys;
mod registry;
mod shard_map;
