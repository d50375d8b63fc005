//! Multi-Raft for one node: runs one openraft group per shard, over a shared log writer and shared peer connections.
//!
//! ```text
//!   Shards::submit ─► Replica ─admit─► Proposer ─► openraft ─┬─► LogStore ─► LogWriter (one fsync for all shards)
//!        │ forward (once)                                    ├─► PeerConnection ─► PeerService (other nodes)
//!        └─► leader's node                                   └─► StateMachine ─core::apply─► State
//! ```
//!
//! This crate owns everything that depends on openraft. It must not depend on RocksDB, sockets, the system clock or the
//! public RPCs. Start reading at `host`, then `replica`.
//!
//! | To find | Read |
//! |---|---|
//! | where leaders are elected | `raft::election` (openraft runs the protocol) |
//! | submissions, reads, leadership transfer | `replica` |
//! | batching, the log, applying entries, snapshots | `raft` |
//! | a replica's applied state and the record cache | `state` |
//! | starting, supervising and routing to replicas | `host` |
//! | the node-to-node protocol | `transport` |
//! | bootstrap, the node registry, membership changes | `cluster` |
//! | timers, the outbox, account and slot migration | `leader` |
//! | disaster recovery after a lost quorum | `recovery`, `cluster::incarnation` |
//!
//! Invariants:
//! - A replica id is random, generated once per data directory and shard, and never reused after data loss.
//! - Only a leader delivers effects, and only those in its outbox.
//! - A shard has one replica on each node, and only its leader changes the membership.

pub mod cache;
pub mod codec;
mod duties;
mod error;
mod forming;
mod frames;
mod freshness;
#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod golden;
pub mod health;
mod homing;
mod host;
pub mod identity;
mod lineage;
mod link;
pub mod log_store;
pub mod machine;
pub mod maps;
mod members;
pub mod metrics;
mod moves;
mod network;
mod peer;
pub mod points;
mod proposer;
mod pulse;
mod ready;
pub mod recovery;
mod region_keys;
mod registry;
mod replica;
pub mod runtime;
mod snapshot;
pub mod state;
mod survey;
mod suspensions;
mod transfers;
pub mod types;
mod verifier;

pub use error::Error;
pub use frames::FORMAT;
pub use host::{Options, Replicas, ReplicaStatus, Timings};
pub use ready::ShardCounts;
pub use replica::Replica;
