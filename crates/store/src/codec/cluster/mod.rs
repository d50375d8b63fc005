//! Protobuf conversions for cluster metadata, migrations and recovery.

pub(crate) mod account_migration;
pub(crate) mod recovery;
mod region_keys;
mod registry;
mod rollouts;
mod slot_migration;
