//! Multi-Raft for one node: runs one openraft group per shard, over a shared log writer and shared peer connections.
//!
//! ```text
//!   Shards::submit ─► Replica ─authenticate─► Proposer ─► openraft ─┬─► LogStore ─► LogWriter (shared fsync)
//!        │ forward (once)                                    ├─► PeerConnection ─► PeerService (other nodes)
//!        └─► leader's node                                   └─► StateMachine ─core::apply─► State
//! ```
//!
//! This crate owns everything that depends on openraft. It must not depend on RocksDB, sockets, the system clock or the
//! public RPCs. Start reading at `host`, then `replica`.
//!
//! | To find | Read |
//! |---|---|
//! | where leaders are elected | `raft::election` (openraft runs the protocol), `raft::failover` |
//! | submissions, reads, leadership transfer | `replica` |
//! | batching, the log, applying entries, snapshots | `raft` |
//! | a replica's applied state and the record cache | `state` |
//! | starting, supervising and routing to replicas | `host` |
//! | whether a node should get traffic | `host::readiness`, `host::availability` |
//! | the node-to-node protocol | `transport` |
//! | bootstrap, the node registry, membership changes | `cluster` |
//! | the cluster version and shared settings | `cluster::shared_settings`, `cluster::reports` |
//! | detecting a diverged or restored replica | `state::checksum`, `host::divergence`, `cluster::reports` |
//! | timers, the outbox, account and slot migration | `leader` |
//! | disaster recovery after a lost quorum | `recovery`, `cluster::fencing` |
//! | taking a backup; verifying and restoring one | `backup`; `recovery` |
//!
//! Invariants:
//! - A replica id is random, generated once per data directory and shard, and never reused after data loss.
//! - Only a leader delivers effects, and only those in its outbox.
//! - A shard has one replica on each node, and only its leader changes the membership.

mod backup;
pub mod cluster;
mod error;
pub mod failpoints;
#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod golden;
mod host;
mod internal;
mod leader;
pub mod metrics;
pub mod raft;
pub mod recovery;
mod replica;
pub mod state;
mod transport;

pub use cluster::shared_settings::{check_data_dir, stored_differences};
pub use error::Error;
pub use host::availability::{Availability, PeerCache};
pub use host::readiness::ShardCounts;
pub use host::{Options, ReplicaStatus, Replicas};
pub use raft::election::Timings;
pub use raft::failover::EarlyElection;
pub use replica::Replica;
pub use state::shard_map::SharedShardMap;
pub use transport::frames::FORMAT;
#[doc(hidden)]
pub use transport::payloads;
