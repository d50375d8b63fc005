//! Injects read errors between a node and its disk. The simulator's own reads bypass this layer.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use bytes::Bytes;
use kindred_store::engine::{Batch, Column, Durability, Engine, Error, Pair, Read};
use kindred_store::simulated::SimEngine;

const UNLIMITED_FREE_BYTES: u64 = 1 << 40;

/// Counts a node's pending and past injected read errors. It outlives the node's processes.
#[derive(Default)]
pub(super) struct ReadFaults {
    to_fail: AtomicU32,
    failed: AtomicU64,
}

impl ReadFaults {
    /// Makes the next `reads` reads fail.
    pub(super) fn fail_next(&self, reads: u32) {
        self.to_fail.store(reads, Ordering::Relaxed);
    }

    pub(super) fn failed(&self) -> u64 {
        self.failed.load(Ordering::Relaxed)
    }

    fn check(&self) -> Result<(), Error> {
        let decrement = |left: u32| left.checked_sub(1);
        if self.to_fail.fetch_update(Ordering::Relaxed, Ordering::Relaxed, decrement).is_err() {
            return Ok(());
        }
        self.failed.fetch_add(1, Ordering::Relaxed);
        Err(Error::Io("injected: input/output error".into()))
    }
}

/// A storage engine that wraps the simulated disk and fails reads on demand.
pub(super) struct FaultyEngine {
    disk: Arc<SimEngine>,
    faults: Arc<ReadFaults>,
}

impl FaultyEngine {
    pub(super) fn new(disk: Arc<SimEngine>, faults: Arc<ReadFaults>) -> Self {
        Self { disk, faults }
    }
}

impl Read for FaultyEngine {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.faults.check()?;
        self.disk.get(column, key)
    }

    fn scan(&self, column: Column, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Pair>, Error> {
        self.faults.check()?;
        self.disk.scan(column, from, to, limit)
    }

    fn last(&self, column: Column, from: &[u8], to: &[u8]) -> Result<Option<Pair>, Error> {
        self.faults.check()?;
        self.disk.last(column, from, to)
    }
}

impl Engine for FaultyEngine {
    fn commit(&self, batch: Batch, durability: Durability) -> Result<(), Error> {
        self.disk.commit(batch, durability)
    }

    fn snapshot(&self) -> Result<Box<dyn Read>, Error> {
        self.faults.check()?;
        self.disk.snapshot()
    }

    fn free_bytes(&self) -> Result<Option<u64>, Error> {
        // A node takes `None` as "unknown" and would keep its last measurement after the disk has room again.
        Ok(self.disk.free_bytes()?.or(Some(UNLIMITED_FREE_BYTES)))
    }
}
