//! Frees disk space after a burst of writes. RocksDB deletes a write-ahead log, and drops purged log entries, only when
//! further writes fill its memtables. After an import there may be none for a long time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

use kindred_store::engine::{Column, Error};
use rocksdb::{ColumnFamily, CompactOptions, DB, FlushOptions, Range};

use crate::{error, read};

const INTERVAL: Duration = Duration::from_secs(1);
/// The store is quiet if an interval wrote less.
const QUIET_BYTES: u64 = 64 << 10;
/// The least that is worth a flush and a compaction of the log.
const RECLAIM_BYTES_MIN: u64 = 4 << 20;

/// What has happened since space was last reclaimed.
#[derive(Default)]
struct Backlog {
    written_bytes: AtomicU64,
    /// The most bytes in SST files that one deletion of log entries has covered. Consecutive purges overlap.
    purged_bytes: AtomicU64,
    /// Without a deletion, as while a member is down, a compaction would rewrite the whole log and free nothing.
    has_deletions: AtomicBool,
}

/// A background thread that ends when this is dropped.
pub(crate) struct Reclaimer {
    backlog: Arc<Backlog>,
    thread: Option<(Sender<()>, JoinHandle<()>)>,
}

impl Reclaimer {
    pub(crate) fn start(db: Arc<DB>) -> Result<Self, Error> {
        let backlog = Arc::<Backlog>::default();
        let (stop, stopped) = mpsc::channel();
        let shared = backlog.clone();
        let run = move || {
            let mut before = 0;
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let written = shared.written_bytes.load(Ordering::Relaxed);
                let is_quiet = written - std::mem::replace(&mut before, written) < QUIET_BYTES;
                if is_quiet && written.max(shared.purged_bytes.load(Ordering::Relaxed)) >= RECLAIM_BYTES_MIN {
                    shared.written_bytes.store(0, Ordering::Relaxed);
                    shared.purged_bytes.store(0, Ordering::Relaxed);
                    before = 0;
                    if let Err(error) = reclaim(&db, shared.has_deletions.swap(false, Ordering::Relaxed)) {
                        tracing::warn!(%error, "cannot flush the store to free disk space");
                    }
                }
            }
        };
        let thread = std::thread::Builder::new().name("store-reclaim".into()).spawn(run).map_err(error::from_io)?;
        Ok(Self { backlog, thread: Some((stop, thread)) })
    }

    pub(crate) fn on_write(&self, bytes: usize) {
        self.backlog.written_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn on_log_deletion(&self, db: &DB, log: &ColumnFamily, from: &[u8], to: &[u8]) {
        let bytes = db.get_approximate_sizes_cf(log, &[Range::new(from, to)]).into_iter().sum();
        self.backlog.purged_bytes.fetch_max(bytes, Ordering::Relaxed);
        self.backlog.has_deletions.store(true, Ordering::Relaxed);
    }
}

impl Drop for Reclaimer {
    /// Waits for the thread, which keeps the data directory locked.
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.thread.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}

pub(crate) fn flush(db: &DB) -> Result<(), Error> {
    db.flush_cfs_opt(&read::handles(db)?, &FlushOptions::default()).map_err(error::from_rocksdb)
}

fn reclaim(db: &DB, has_deletions: bool) -> Result<(), Error> {
    flush(db)?;
    if !has_deletions {
        return Ok(());
    }
    let mut options = CompactOptions::default();
    options.set_exclusive_manual_compaction(false);
    db.compact_range_cf_opt(read::handle(db, Column::Log)?, None::<&[u8]>, None::<&[u8]>, &options);
    Ok(())
}
