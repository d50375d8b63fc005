//! A node's storage: the engine interface, key layout, record encoding, log writer and a simulated disk.
//!
//! ```text
//!    replica: log store, state machine     readers, queries
//!        │ entries, votes   │ changes           │ View
//!        ▼                  ▼                   ▼
//!    log_writer         state::writes     state::StateView
//!    one synced write        │                  │
//!    for all shards          │  keys, codec     │
//!        └──────────┬────────┴──────────────────┘
//!                   ▼
//!            engine::Engine ──► RocksDB (kindred-rocks)  or  simulated::SimEngine
//! ```
//!
//! This crate owns the on-disk format and decides when writes are durable. It must not know Raft's rules, sockets,
//! clocks or RocksDB.
//!
//! **Invariant:** every stored value has a format version, kind and checksum. An unreadable value is an error, never a
//! default.
//!
//! Start reading at [`engine`], then [`keys`], [`codec`], [`state`], [`log_writer`] and [`simulated`].

pub mod codec;
#[doc(hidden)]
pub mod conformance;
pub mod engine;
pub mod keys;
mod legacy;
pub mod log_writer;
#[cfg(kindred_mutants)]
mod mutants;
mod proto;
pub mod simulated;
pub mod state;
