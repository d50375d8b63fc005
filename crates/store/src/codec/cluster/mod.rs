//! Protobuf conversions for cluster metadata, migrations and recovery.

pub(crate) mod account_migration;
pub(crate) mod recovery;
pub(crate) mod region_keys;
pub(crate) mod registry;
pub(crate) mod slot_migration;
