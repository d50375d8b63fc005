//! Multi-Raft for one node: runs one openraft group per shard, over a shared log writer and shared peer connections.
//!
//! ```text
//!   submit ─► Router ─► Replica ─► Proposer ─► openraft ─┬─► LogStore ─► LogWriter (one fsync for all shards)
//!               │ forward                                ├─► PeerConnection ─► PeerService (other nodes)
//!               └─► leader's node                        └─► StateMachine ─core::apply─► State
//! ```
//!
//! This crate owns everything that depends on openraft. It must not depend on RocksDB, sockets, the system clock or the
//! public RPCs. Start reading at `replicas`, then `routing` and `replica`.
//!
//! # Layers
//!
//! A module imports only from the rows below its own, which `tests/tests/tidy/layers.rs` enforces. A type's fields are
//! the parts that it uses, and `replicas::assembly` connects them.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `replicas` | [`Replicas`]: startup, shutdown and the public interface |
//! | `peer_service` | Answering other nodes: handshakes, appends and requests |
//! | `readiness`, `backup` | Probes and gauges; taking a backup |
//! | `restore` | Verifying and restoring a backup, offline |
//! | `lifecycle`, `disaster_recovery` | Bootstrap; opening, rebuilding and deleting replicas; repairing a lost quorum |
//! | `leader`, `archive` | A leader's timers, outbox and migrations; uploading and reading the archived log |
//! | `cluster` | Registration, membership changes, the balancer, splits, region keys and shared settings |
//! | `routing`, `legacy` | Finding the replica that answers a command or a read; migrating older data |
//! | `host` | The running replicas, the node's copy of the registry, early elections |
//! | `replica` | [`Replica`]: submissions, reads and leadership of one shard |
//! | `raft` | Elections, batching, the log, applying entries and snapshots |
//! | `state`, `transport` | A replica's applied state and the record cache; connections to peers |
//! | `identity` | The ids and the incarnation of the data directory |
//! | `error`, `failpoints` | Errors; the points at which a test can pause a replica |
//! | `base`, `metrics` | openraft's types, the binary encoding and the timings; metric names |
//!
//! Two calls go upwards, each through a trait: the transport gets its reports from a `ReportSource`, and the keyring
//! reloads keys through a weak `ShardData`.
//!
//! # Invariants
//!
//! - A replica id is random, generated once per data directory and shard, and never reused after data loss.
//! - Only a leader delivers effects, and only those in its outbox.
//! - A node has at most one replica of a shard, and only the shard's leader changes the membership.

pub mod archive;
mod backup;
mod base;
mod cluster;
pub mod disaster_recovery;
mod error;
pub mod failpoints;
#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod golden;
mod host;
mod identity;
mod leader;
pub mod legacy;
mod lifecycle;
pub mod metrics;
#[cfg(kindred_mutants)]
mod mutants;
mod peer_service;
pub mod raft;
mod readiness;
mod replica;
mod replicas;
pub mod restore;
mod routing;
pub mod state;
mod transport;

pub use base::timings::Timings;
pub use cluster::shared_settings::{check_data_dir, stored_differences};
pub use error::Error;
pub use host::failover::EarlyElection;
pub use identity::hello::FORMAT;
pub use lifecycle::store_rebuild::RebuildRequest;
#[doc(hidden)]
pub use peer_service::payloads;
pub use readiness::ShardCounts;
pub use readiness::availability::{Availability, PeerCache};
pub use replica::{Replica, audit};
pub use replicas::options::{BootstrapOptions, NodeOptions, Options};
pub use replicas::{ReplicaStatus, Replicas};
pub use state::shard_map::SharedShardMap;
