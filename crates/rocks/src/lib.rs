//! The RocksDB storage engine. This is the only crate that links C++.
//!
//! ```text
//!   RocksEngine ── commit ──► one write-ahead log ──► memtables ──► SST files
//!        │                     (fdatasync if Synced)   log, state, meta
//!        └─ snapshot ──► a RocksDB snapshot that keeps the database open
//! ```
//!
//! This crate owns RocksDB's options, crash recovery and error mapping. It must not know keys, records, shards or Raft.
//!
//! **Invariant:** every write goes through the write-ahead log, and corruption or a gap there, or corruption in the
//! MANIFEST, makes `open` fail. Only a torn end of the newest log is tolerated, because it was never acknowledged.
//!
//! Known limitations:
//! - A flipped bit in the length of the last record looks like a torn write.
//! - A power loss during a sync can persist later sectors, or a later log file, without earlier ones. That looks like
//!   corruption, so the node refuses to start and its replicas must be rebuilt from their peers.
//!
//! Start reading at [`RocksEngine`], then `options`, `wal`, `reclaim`, `error` and `snapshot`.

mod engine;
mod error;
mod options;
mod read;
mod reclaim;
mod snapshot;
mod statistics;
mod wal;

pub use engine::RocksEngine;
pub use options::OPEN_FILES_MAX;
pub use statistics::Statistics;
