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
//! **Invariant:** every write goes through the write-ahead log, and `open` fails if a synced write, the MANIFEST or a
//! file that it lists is lost or corrupt. It drops only writes that a power cut has torn, which were never
//! acknowledged.
//!
//! Known limitation: after a power cut, the mark of the last sync is as old as the kernel's last writeback. If the disk
//! also loses sectors that were synced since then, they look like torn writes.
//!
//! Start reading at [`RocksEngine`], then `options`, `wal`, `damage`, `reclaim`, `error` and `snapshot`.

mod damage;
mod directory;
mod engine;
mod error;
mod options;
mod read;
mod reclaim;
mod snapshot;
mod statistics;
mod wal;

pub use damage::{DamagedStore, is_marked as is_marked_damaged};
pub use engine::RocksEngine;
pub use error::is_read_error;
pub use options::OPEN_FILES_MAX;
pub use statistics::Statistics;
