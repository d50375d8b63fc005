//! The openraft integration: elections, log storage, state machine, network and snapshots.

mod append_stream;
pub(crate) mod candidates;
pub mod codec;
pub(crate) mod election;
pub(crate) mod failover;
pub(crate) mod freshness;
pub mod log_store;
pub(crate) mod meta;
pub(crate) mod network;
pub(crate) mod proposer;
pub mod purge;
pub mod read_index;
pub mod runtime;
pub(crate) mod snapshot;
pub(crate) mod snapshot_data;
pub(crate) mod snapshot_throttle;
pub mod state_machine;
pub mod types;
