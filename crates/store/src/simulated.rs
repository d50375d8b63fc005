//! A deterministic in-memory engine with fault injection.
//!
//! ```text
//!   durable ──► batch, batch, batch ──► visible
//!               └── unsynced; a power loss drops a suffix of these
//! ```
//!
//! To simulate a crash, drop the node but keep its `Arc<SimEngine>`, call [`SimEngine::crash`], and restart the node on
//! the same engine. It uses no threads or clocks.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::engine::{Batch, Column, Durability, Engine, Error, Pair, Read, Write};

/// One column, shared copy-on-write with snapshots.
type Map = Arc<BTreeMap<Vec<u8>, Bytes>>;

/// Receives every commit that becomes visible, in order.
pub trait Observer: Send + Sync {
    /// Called before `batch` is applied. Cutting the power here discards it.
    fn committing(&self, batch: &[Write]) {
        let _ = batch;
    }
    /// Called after `batch` is applied to `visible`. It runs under the engine's lock and must not call the engine.
    fn committed(&self, batch: &[Write], visible: &dyn Read);
}

#[derive(Default)]
pub struct SimEngine {
    disk: Mutex<Disk>,
    /// Set while the power is off. Outside the lock, so that an observer can set it.
    power_off: AtomicBool,
}

/// How often each fault has occurred, so that simulations can check their coverage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    /// Power losses.
    pub crashes: u64,
    /// Unsynced batches dropped by power losses.
    pub batches_lost: u64,
    pub syncs_failed: u64,
    /// Commits refused for lack of space.
    pub commits_refused: u64,
    pub values_damaged: u64,
    /// Syncs interrupted by a power loss.
    pub writes_torn: u64,
}

#[derive(Default)]
struct Disk {
    visible: Columns,
    durable: Columns,
    unsynced: Vec<Batch>,
    fail_next_sync: bool,
    /// Set by a failed sync, after which the kernel has dropped its dirty pages. Later syncs report success but persist
    /// nothing, so a caller that retries loses data at the next crash.
    syncs_are_ignored: bool,
    free_bytes: Option<u64>,
    refused_write: Option<Write>,
    tear_next_sync: bool,
    torn: bool,
    observer: Option<Arc<dyn Observer>>,
    faults: Faults,
}

#[derive(Clone, Default)]
struct Columns([Map; Column::ALL.len()]);

impl SimEngine {
    /// An empty disk of unlimited size.
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    pub fn unsynced(&self) -> usize {
        self.disk.lock().unsynced.len()
    }

    /// Simulates a power loss: drops up to `lose` of the newest unsynced batches and makes the rest durable. Returns
    /// the number dropped. All users of the engine must have stopped.
    pub fn crash(&self, lose: usize) -> usize {
        let mut disk = self.disk.lock();
        let unsynced = std::mem::take(&mut disk.unsynced);
        let lost = lose.min(unsynced.len());
        for batch in &unsynced[..unsynced.len() - lost] {
            disk.durable.apply(batch);
        }
        disk.visible = disk.durable.clone();
        disk.fail_next_sync = false;
        disk.tear_next_sync = false;
        disk.torn = false;
        disk.syncs_are_ignored = false;
        self.power_off.store(false, Ordering::SeqCst);
        disk.faults.crashes += 1;
        disk.faults.batches_lost += lost as u64;
        lost
    }

    /// Reads the state that would survive if all unsynced batches were lost now.
    pub fn durable<T>(&self, read: impl FnOnce(&dyn Read) -> T) -> T {
        read(&self.disk.lock().durable)
    }

    /// Simulates a process restart without a power loss. Unsynced batches stay visible and unsynced.
    pub fn reopen(&self) {
        let mut disk = self.disk.lock();
        disk.fail_next_sync = false;
        disk.tear_next_sync = false;
        self.power_off.store(false, Ordering::SeqCst);
    }

    /// Makes the next synced commit fail with [`Error::SyncFailed`]. Its batch is visible, but nothing becomes durable
    /// until the next crash, whatever later syncs report.
    pub fn fail_next_sync(&self) {
        self.disk.lock().fail_next_sync = true;
    }

    /// Cuts the power: all commits fail until [`Self::crash`].
    pub fn power_off(&self) {
        self.power_off.store(true, Ordering::SeqCst);
    }

    /// Cuts the power during the next synced commit, whose batch becomes the last unsynced one. A write-ahead log keeps
    /// batches atomic, so the following crash must drop this batch and may drop any number before it.
    pub fn tear_next_sync(&self) {
        self.disk.lock().tear_next_sync = true;
    }

    /// Whether the power loss armed by [`Self::tear_next_sync`] has happened.
    pub fn is_torn(&self) -> bool {
        self.disk.lock().torn
    }

    /// Sets the observer of commits, replacing any previous one.
    pub fn observe(&self, observer: Arc<dyn Observer>) {
        self.disk.lock().observer = Some(observer);
    }

    /// Sets the free space; `None` is unlimited. Puts consume their key and value size; deletes free nothing.
    pub fn set_free_bytes(&self, free: Option<u64>) {
        self.disk.lock().free_bytes = free;
    }

    /// Makes every commit that contains `write` fail with [`Error::Full`]; `None` ends that. A real disk that is full
    /// also refuses deletions, which [`Self::set_free_bytes`] lets through.
    pub fn refuse(&self, write: Option<Write>) {
        self.disk.lock().refused_write = write;
    }

    /// Flips `bit` (modulo the length) of the value under `key`. Returns false if the value is missing or empty.
    pub fn corrupt(&self, column: Column, key: &[u8], bit: usize) -> bool {
        let mut disk = self.disk.lock();
        let hit = disk.visible.corrupt(column, key, bit);
        if hit {
            disk.durable.corrupt(column, key, bit);
            disk.faults.values_damaged += 1;
        }
        hit
    }

    pub fn faults(&self) -> Faults {
        self.disk.lock().faults
    }
}

impl Read for SimEngine {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.disk.lock().visible.get(column, key)
    }

    fn scan(&self, column: Column, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Pair>, Error> {
        self.disk.lock().visible.scan(column, from, to, limit)
    }

    fn last(&self, column: Column, from: &[u8], to: &[u8]) -> Result<Option<Pair>, Error> {
        self.disk.lock().visible.last(column, from, to)
    }
}

impl Engine for SimEngine {
    fn commit(&self, batch: Batch, durability: Durability) -> Result<(), Error> {
        if self.power_off.load(Ordering::SeqCst) {
            return Err(Error::Io("simulated power loss".into()));
        }
        let mut disk = self.disk.lock();
        if let Some(observer) = &disk.observer {
            observer.committing(&batch);
            if self.power_off.load(Ordering::SeqCst) {
                return Err(Error::Io("simulated power loss".into()));
            }
        }
        if durability == Durability::Synced && std::mem::take(&mut disk.tear_next_sync) {
            disk.torn = true;
            disk.faults.writes_torn += 1;
            disk.unsynced.push(batch);
            self.power_off();
            return Err(Error::Io("simulated power loss".into()));
        }
        disk.commit(batch, durability)
    }

    fn snapshot(&self) -> Result<Box<dyn Read>, Error> {
        Ok(Box::new(self.disk.lock().visible.clone()))
    }

    fn free_bytes(&self) -> Result<Option<u64>, Error> {
        Ok(self.disk.lock().free_bytes)
    }
}

impl Disk {
    fn commit(&mut self, batch: Batch, durability: Durability) -> Result<(), Error> {
        if self.refused_write.as_ref().is_some_and(|write| batch.contains(write)) {
            self.faults.commits_refused += 1;
            return Err(Error::Full);
        }
        if let Some(free) = self.free_bytes {
            let Some(left) = free.checked_sub(bytes_needed(&batch)) else {
                self.faults.commits_refused += 1;
                return Err(Error::Full);
            };
            self.free_bytes = Some(left);
        }
        self.visible.apply(&batch);
        if let Some(observer) = &self.observer {
            observer.committed(&batch, &self.visible);
        }
        self.unsynced.push(batch);
        if durability == Durability::Buffered {
            return Ok(());
        }
        if std::mem::take(&mut self.fail_next_sync) {
            self.syncs_are_ignored = true;
            self.faults.syncs_failed += 1;
            return Err(Error::SyncFailed("injected".into()));
        }
        if !self.syncs_are_ignored {
            for batch in std::mem::take(&mut self.unsynced) {
                self.durable.apply(&batch);
            }
        }
        Ok(())
    }
}

fn bytes_needed(batch: &Batch) -> u64 {
    let put = |write: &Write| match write {
        Write::Put(_, key, value) => (key.len() + value.len()) as u64,
        Write::Delete(..) | Write::DeleteRange(..) => 0,
    };
    batch.iter().map(put).sum()
}

impl Columns {
    fn map(&self, column: Column) -> &BTreeMap<Vec<u8>, Bytes> {
        &self.0[column as usize]
    }

    fn map_mut(&mut self, column: Column) -> &mut BTreeMap<Vec<u8>, Bytes> {
        Arc::make_mut(&mut self.0[column as usize])
    }

    fn apply(&mut self, batch: &Batch) {
        for write in batch {
            match write {
                Write::Put(column, key, value) => {
                    self.map_mut(*column).insert(key.clone(), value.clone());
                }
                Write::Delete(column, key) => {
                    self.map_mut(*column).remove(key);
                }
                Write::DeleteRange(column, from, to) => {
                    let deleted: Vec<_> = range(self.map(*column), from, to).map(|(key, _)| key.clone()).collect();
                    let map = self.map_mut(*column);
                    deleted.iter().for_each(|key| drop(map.remove(key)));
                }
            }
        }
    }

    fn corrupt(&mut self, column: Column, key: &[u8], bit: usize) -> bool {
        let Some(value) = self.map_mut(column).get_mut(key).filter(|value| !value.is_empty()) else { return false };
        let mut bytes = value.to_vec();
        let at = bit % (bytes.len() * 8);
        bytes[at / 8] ^= 1 << (at % 8);
        *value = bytes.into();
        true
    }
}

/// Iterates over `[from, to)`. Inverted bounds yield nothing, whereas `BTreeMap::range` would panic.
fn range<'a>(
    map: &'a BTreeMap<Vec<u8>, Bytes>,
    from: &'a [u8],
    to: &'a [u8],
) -> impl DoubleEndedIterator<Item = (&'a Vec<u8>, &'a Bytes)> {
    map.range::<[u8], _>((Bound::Included(from), Bound::Excluded(to.max(from))))
}

fn owned((key, value): (&Vec<u8>, &Bytes)) -> Pair {
    (key.clone(), value.clone())
}

impl Read for Columns {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(self.map(column).get(key).cloned())
    }

    fn scan(&self, column: Column, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Pair>, Error> {
        Ok(range(self.map(column), from, to).take(limit).map(owned).collect())
    }

    fn last(&self, column: Column, from: &[u8], to: &[u8]) -> Result<Option<Pair>, Error> {
        Ok(range(self.map(column), from, to).next_back().map(owned))
    }
}
