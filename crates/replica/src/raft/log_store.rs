//! A replica's Raft log, vote and log pointers. Entries are readable from memory as soon as `append` returns, and are
//! acknowledged once the log writer has synced them.
//!
//! Votes, appends and truncations share one ordered writer, so no write becomes durable before an earlier one.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use bytes::Bytes;
use kindred_core::id::ShardId;
use kindred_core::mutant;
use kindred_store::codec;
use kindred_store::engine::{self, Batch, Column, Engine, Write};
use kindred_store::keys::{self, MetaKey};
use kindred_store::log_writer::LogWriter;
use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::base::codec::{Compact, entry_bytes};
use crate::base::types::{LogEntry, LogId, Types, Vote};
use crate::error::{Error, to_io_error};
use crate::failpoints::{APPENDED, LinkFailpoints, SYNCED};
use crate::raft::purge::EntrySizes;
use crate::state::StorageContext;
use crate::state::health::Health;
use crate::state::meta::{put_meta, read_meta};

/// Size of the in-memory tail that serves slightly lagging followers. Entries not yet durable may exceed it.
const TAIL_ENTRIES_MAX: usize = 4_096;
const TAIL_BYTES_MAX: usize = 16 << 20;
/// Limit for one replication read. At least one entry is always returned.
const READ_BYTES_MAX: usize = 2 << 20;

/// A replica's Raft log storage. Clones share the same log.
#[derive(Clone)]
pub struct LogStore(Arc<Inner>);

struct Inner {
    shard: ShardId,
    engine: Arc<dyn Engine>,
    writer: LogWriter,
    health: Arc<Health>,
    failpoints: LinkFailpoints,
    state: Mutex<State>,
    /// Signalled when the log reaches [`State::awaited`].
    grown: Notify,
}

#[derive(Default)]
struct State {
    /// The newest entries, contiguous and ending at `last`.
    tail: VecDeque<LogEntry>,
    tail_bytes: usize,
    /// Highest index on disk. Entries above it must not be evicted.
    durable: u64,
    /// Like `durable`, but not raised by a purge, which does not wait for the disk.
    synced: u64,
    last: Option<LogId>,
    purged: Option<LogId>,
    vote: Option<Vote>,
    committed: Option<LogId>,
    sizes: EntrySizes,
    /// The index that [`LogStore::wait_for_index`] waits for.
    awaited: Option<u64>,
}

impl State {
    fn first_cached(&self) -> Option<u64> {
        self.tail.front().map(|entry| entry.log_id.index)
    }

    fn push(&mut self, entry: LogEntry) {
        self.tail_bytes += entry_bytes(&entry);
        self.sizes.push(entry.log_id.index, entry_bytes(&entry) as u64);
        self.last = Some(entry.log_id);
        self.tail.push_back(entry);
    }

    fn evict(&mut self) {
        while self.tail.len() > TAIL_ENTRIES_MAX || self.tail_bytes > TAIL_BYTES_MAX {
            match self.tail.front() {
                Some(oldest) if oldest.log_id.index <= self.durable && self.tail.len() > 1 => {
                    self.tail_bytes -= entry_bytes(oldest);
                    self.tail.pop_front();
                }
                _ => return,
            }
        }
    }

    fn drop_cached_while(&mut self, mut drop: impl FnMut(&LogEntry) -> bool) {
        while self.tail.front().is_some_and(&mut drop) {
            if let Some(entry) = self.tail.pop_front() {
                self.tail_bytes -= entry_bytes(&entry);
            }
        }
    }
}

impl LogStore {
    pub fn open(context: StorageContext, shard: ShardId) -> Result<Self, Error> {
        let StorageContext { engine, log_writer, health, failpoints, .. } = context;
        let writer = log_writer.chained();
        mutant!(let writer = crate::mutants::unchain_log_writer(writer, log_writer));
        let purged: Option<LogId> = read_meta(engine.as_ref(), shard, MetaKey::Purged)?;
        let last = last_log_id(engine.as_ref(), shard)?;
        let state = State {
            durable: last.map_or(0, |id| id.index),
            synced: last.map_or(0, |id| id.index),
            last: last.max(purged),
            purged,
            vote: read_meta(engine.as_ref(), shard, MetaKey::Vote)?,
            committed: read_meta(engine.as_ref(), shard, MetaKey::Committed)?,
            ..State::default()
        };
        let state = Mutex::new(state);
        let grown = Notify::new();
        Ok(Self(Arc::new(Inner { shard, engine, writer, health, failpoints, state, grown })))
    }

    /// The highest index that is both committed and on this node's disk. No crash can lower it.
    pub(crate) fn durable_commit_index(&self) -> u64 {
        let state = self.lock();
        state.synced.min(state.committed.map_or(0, |id| id.index))
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.lock().last.map_or(0, |id| id.index)
    }

    /// The lowest index that is not purged.
    pub(crate) fn first_index(&self) -> u64 {
        self.lock().purged.map_or(0, |id| id.index + 1)
    }

    pub(crate) fn with_sizes<T>(&self, read: impl FnOnce(&EntrySizes) -> T) -> T {
        read(&self.lock().sizes)
    }

    /// Waits for an append that reaches `index`. Only one task may wait, and it may be woken early.
    pub(crate) async fn wait_for_index(&self, index: u64) {
        self.lock().awaited = Some(index);
        self.0.grown.notified().await;
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock()
    }

    fn put_meta(&self, key: MetaKey, value: &impl Compact) -> Write {
        put_meta(self.0.shard, key, value)
    }

    async fn write(&self, batch: Batch) -> io::Result<()> {
        self.0.health.check().map_err(to_io_error)?;
        self.0.writer.write(batch).await.map_err(to_io_error)
    }

    fn record_error(&self, error: Error) -> io::Error {
        self.0.health.record_error(&error);
        to_io_error(error)
    }

    /// Reads `[from, to)`, limited to `bytes_max` but at least one entry.
    fn read(&self, from: u64, to: u64, bytes_max: usize) -> Result<Vec<LogEntry>, Error> {
        if from >= to {
            return Ok(Vec::new());
        }
        let (cached_from, mut cached) = {
            let state = self.lock();
            let first = state.first_cached().unwrap_or(u64::MAX);
            let skip = usize::try_from(from.saturating_sub(first)).unwrap_or(usize::MAX);
            let wanted = state.tail.iter().skip(skip).take_while(|entry| entry.log_id.index < to);
            (first, wanted.cloned().collect::<Vec<_>>())
        };
        let mut entries = Vec::new();
        let mut bytes = 0;
        if from < cached_from {
            let mut next = from;
            let stop = to.min(cached_from);
            // Read in pages, to avoid holding a long range in memory twice.
            while next < stop && bytes < bytes_max {
                let pairs = self.0.engine.scan(
                    Column::Log,
                    &keys::log(self.0.shard, next),
                    &keys::log(self.0.shard, stop),
                    64,
                )?;
                for (_, record) in &pairs {
                    let entry = decode_entry(record)?;
                    next = entry.log_id.index + 1;
                    bytes += entry_bytes(&entry);
                    entries.push(entry);
                }
                if pairs.is_empty() {
                    // The range starts before the first stored entry.
                    next = stop;
                }
            }
            if next < stop {
                cached.clear();
            }
        }
        entries.append(&mut cached);
        check_consecutive(&entries)?;
        truncate_to(&mut entries, bytes_max);
        Ok(entries)
    }
}

/// Fails if the log indexes have a gap, which would make this replica skip entries that the others apply.
fn check_consecutive(entries: &[LogEntry]) -> Result<(), Error> {
    match entries.windows(2).find(|pair| pair[0].log_id.index + 1 != pair[1].log_id.index) {
        Some(pair) => Err(Error::Corrupt(format!("gap in the log after index {}", pair[0].log_id.index))),
        None => Ok(()),
    }
}

/// Keeps the leading entries that fit in `bytes_max`, and at least one.
fn truncate_to(entries: &mut Vec<LogEntry>, bytes_max: usize) {
    let mut bytes = 0;
    let fits = entries.iter().take_while(|entry| {
        bytes += entry_bytes(entry);
        bytes <= bytes_max
    });
    let keep = fits.count().max(1);
    entries.truncate(keep);
}

pub(crate) fn last_log_id(engine: &dyn Engine, shard: ShardId) -> Result<Option<LogId>, Error> {
    let last = engine.last(Column::Log, &keys::log(shard, 0), &keys::log_end(shard))?;
    last.map(|(_, record)| Ok(decode_entry(&record)?.log_id)).transpose()
}

pub(crate) fn encode_entry(entry: &LogEntry) -> Bytes {
    codec::wrap_record(codec::Kind::Entry, &entry.encode())
}

pub(crate) fn decode_entry(record: &Bytes) -> Result<LogEntry, Error> {
    Ok(LogEntry::decode(codec::unwrap_record(codec::Kind::Entry, record)?)?)
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<LogEntry>> {
        let from = match range.start_bound() {
            Bound::Included(from) => *from,
            Bound::Excluded(before) => before + 1,
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(last) => last + 1,
            Bound::Excluded(to) => *to,
            Bound::Unbounded => u64::MAX,
        };
        self.read(from, to, usize::MAX).map_err(|error| self.record_error(error))
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.lock().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<LogEntry>> {
        self.read(start, end, READ_BYTES_MAX).map_err(|error| self.record_error(error))
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let state = self.lock();
        Ok(LogState { last_purged_log_id: state.purged, last_log_id: state.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        mutant! { if crate::mutants::keep_vote_in_memory(|| self.lock().vote = Some(*vote)) { return Ok(()) } }
        self.write(vec![self.put_meta(MetaKey::Vote, vote)]).await?;
        self.lock().vote = Some(*vote);
        Ok(())
    }

    /// Records the committed log id, which the next append persists. A stale value is safe after a restart.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.lock().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.0.health.check().map_err(to_io_error)?;
        let mut batch = Batch::new();
        let mut linked_accounts = Vec::new();
        let last = {
            let mut state = self.lock();
            for entry in entries {
                linked_accounts.append(&mut self.0.failpoints.linked_accounts_in(&entry));
                batch.push(Write::Put(Column::Log, keys::log(self.0.shard, entry.log_id.index), encode_entry(&entry)));
                state.push(entry);
            }
            mutant!(batch.extend(crate::mutants::vote_with_append(self.0.shard, state.vote)));
            if let Some(committed) = &state.committed {
                batch.push(self.put_meta(MetaKey::Committed, committed));
            }
            let last = state.last.map_or(0, |id| id.index);
            if state.awaited.take_if(|awaited| *awaited <= last).is_some() {
                self.0.grown.notify_one();
            }
            last
        };
        self.0.failpoints.reach(APPENDED, &linked_accounts, last).await;
        let log = self.clone();
        let done = move |result: Result<(), engine::Error>| {
            if result.is_ok() {
                log.0.failpoints.reach_blocking(SYNCED, &linked_accounts, last);
                let mut state = log.lock();
                // Entries truncated in the meantime must not count as durable.
                let end = state.last.map_or(0, |id| id.index);
                state.durable = state.durable.max(last.min(end));
                state.synced = state.synced.max(last.min(end));
                state.evict();
            }
            callback.io_completed(result.map_err(to_io_error));
        };
        self.0.writer.submit(batch, Box::new(done));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let from = last.map_or(0, |id| id.index + 1);
        {
            let mut state = self.lock();
            while state.tail.back().is_some_and(|entry| entry.log_id.index >= from) {
                if let Some(entry) = state.tail.pop_back() {
                    state.tail_bytes -= entry_bytes(&entry);
                }
            }
            state.sizes.truncate_from(from);
            state.last = state.last.min(last);
            state.durable = state.durable.min(from.saturating_sub(1));
            state.synced = state.synced.min(state.durable);
        }
        let shard = self.0.shard;
        self.write(vec![Write::DeleteRange(Column::Log, keys::log(shard, from), keys::log_end(shard))]).await
    }

    /// Deletes entries through `upto` without waiting for the write. The state that covers them is earlier in the same
    /// write-ahead log, so the purge cannot become durable first.
    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.0.health.check().map_err(to_io_error)?;
        {
            let mut state = self.lock();
            if state.purged >= Some(upto) {
                return Ok(());
            }
            state.drop_cached_while(|entry| entry.log_id.index <= upto.index);
            state.sizes.purge_through(upto.index);
            state.purged = Some(upto);
            state.last = state.last.max(Some(upto));
            state.durable = state.durable.max(upto.index);
        }
        let shard = self.0.shard;
        let batch = vec![
            self.put_meta(MetaKey::Purged, &upto),
            Write::DeleteRange(Column::Log, keys::log(shard, 0), keys::log(shard, upto.index + 1)),
        ];
        let done = move |result: Result<(), engine::Error>| {
            if let Err(error) = result {
                tracing::error!(shard = shard.0, %error, "cannot purge the log");
            }
        };
        self.0.writer.submit(batch, Box::new(done));
        Ok(())
    }
}
