//! The workload of the compared systems: read and compare-and-set records of 700 bytes.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use crate::harness::{Measurement, measure};
use crate::loadgen::driver::{Pace, RunLength, drive};

/// The size of a record: about that of a session set with a few companions.
pub(super) const RECORD_BYTES: usize = 700;
pub(super) const ACCOUNTS: usize = 3_000;
const LOAD_CONCURRENCY: usize = 64;

pub(super) trait Store {
    /// Opens connections for `in_flight` concurrent calls. Not measured.
    async fn prepare(&mut self, in_flight: usize) -> anyhow::Result<()>;
    /// Creates an account's record with version 1.
    async fn create(&self, worker: usize, account: usize) -> Result<(), String>;
    /// Replaces the record and increments its version, if that is still `version`. Returns once the write is durable on
    /// a majority, or the system's nearest equivalent.
    async fn link(&self, worker: usize, account: usize, version: u64) -> Result<(), String>;
    /// Reads the record with the strongest consistency that the system offers.
    async fn read(&self, worker: usize, account: usize) -> Result<(), String>;
    /// Fails unless all servers are running and have replicated every write.
    async fn check(&mut self) -> anyhow::Result<()>;
    fn pids(&self) -> Vec<u32>;
}

pub(super) struct Peer<S> {
    pub(super) store: S,
    /// Current version of each account's record.
    pub(super) versions: Vec<Cell<u64>>,
}

impl<S: Store> Peer<S> {
    pub(super) async fn load(mut store: S) -> anyhow::Result<Self> {
        store.prepare(LOAD_CONCURRENCY).await?;
        let next = Cell::new(0);
        let accounts = || Some(next.replace(next.get() + 1)).filter(|account| *account < ACCOUNTS);
        let call = async |worker: usize, account: usize| store.create(worker, account).await.map(|()| None);
        let stats = drive(&Pace::Closed(LOAD_CONCURRENCY), RunLength::Calls(ACCOUNTS as u64), accounts, call).await?;
        anyhow::ensure!(stats.failed() == 0, "loading records failed: {:?}", stats.errors);
        store.check().await?;
        Ok(Self { store, versions: vec![Cell::new(1); ACCOUNTS] })
    }

    /// Measures compare-and-set writes. Workers use disjoint accounts, so writes never conflict.
    pub(super) async fn links(&mut self, in_flight: usize, duration: Duration) -> anyhow::Result<Measurement> {
        self.store.prepare(in_flight).await?;
        let (store, versions) = (&self.store, &self.versions);
        let cursors = RefCell::new(vec![0_usize; in_flight]);
        let call = async |worker: usize, (): ()| {
            let account = next_worker_account(worker, in_flight, &mut cursors.borrow_mut()[worker]);
            let version = versions[account].get();
            store.link(worker, account, version).await?;
            versions[account].set(version + 1);
            Ok(None)
        };
        measure(store.pids(), drive(&Pace::Closed(in_flight), RunLength::Time(duration), || Some(()), call)).await
    }

    pub(super) async fn reads(&mut self, in_flight: usize, duration: Duration) -> anyhow::Result<Measurement> {
        self.store.prepare(in_flight).await?;
        let store = &self.store;
        let next = Cell::new(0);
        let accounts = || Some(next.replace((next.get() + 1) % ACCOUNTS));
        let call = async |worker: usize, account: usize| store.read(worker, account).await.map(|()| None);
        measure(store.pids(), drive(&Pace::Closed(in_flight), RunLength::Time(duration), accounts, call)).await
    }
}

/// Cycles through the accounts assigned to `worker`.
pub(super) fn next_worker_account(worker: usize, workers: usize, cursor: &mut usize) -> usize {
    let account = worker + *cursor * workers;
    if account < ACCOUNTS {
        *cursor += 1;
        return account;
    }
    *cursor = 1;
    worker % ACCOUNTS
}

pub(super) fn key(account: usize) -> String {
    format!("account/{account:08}")
}

pub(super) fn record() -> Vec<u8> {
    vec![b'r'; RECORD_BYTES]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_partition_accounts() {
        let mut seen = vec![0; ACCOUNTS];
        for worker in 0..7 {
            let mut cursor = 0;
            for _ in 0..ACCOUNTS.div_ceil(7) - usize::from(worker >= ACCOUNTS % 7) {
                seen[next_worker_account(worker, 7, &mut cursor)] += 1;
            }
            assert_eq!(next_worker_account(worker, 7, &mut cursor), worker, "wraps around");
        }
        assert!(seen.iter().all(|count| *count == 1), "each account belongs to exactly one worker");
    }
}
