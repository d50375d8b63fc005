//! The workload of the compared systems. As in Kindred, a link replaces its account's record and adds a record of its
//! own in one transaction, and a batch makes four links to each of its new accounts.

use std::cell::Cell;
use std::ops::Range;
use std::sync::LazyLock;
use std::time::Duration;

use kindred_core::limits::COMPANION_LIMIT_DEFAULT;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::Mutex;

use super::etcd::Etcd;
use super::postgres::Postgres;
use super::redis::Redis;
use crate::harness::Measurement;
use crate::harness::fixtures::ENVELOPE_BYTES;
use crate::harness::turn::Turn;
use crate::loadgen::driver::{Pace, RunLength, drive};
use crate::loadgen::schedule::{KeyPicker, shuffle_across_accounts};

/// About the size of a session set with a few companions.
const ACCOUNT_BYTES: usize = 700;
/// About the size of a linked ticket with its envelope.
const LINK_BYTES: usize = 384 + ENVELOPE_BYTES;
const LINKS_PER_ACCOUNT: usize = COMPANION_LIMIT_DEFAULT as usize;
/// Records per call in a bulk load. etcd accepts 128 operations in a transaction.
const BULK_RECORDS: usize = 100;
const BULK_IN_FLIGHT: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Table {
    Account,
    Link,
}

impl Table {
    /// Keys are scattered, like Kindred's random ids. An odd factor keeps them distinct.
    pub(crate) fn key(self, number: usize) -> String {
        let prefix = if self == Self::Account { "account" } else { "link" };
        format!("{prefix}/{:016x}", (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    pub(crate) fn record(self) -> &'static [u8] {
        static BYTES: LazyLock<Vec<u8>> = LazyLock::new(|| {
            let mut rng = StdRng::seed_from_u64(1);
            (0..ACCOUNT_BYTES + LINK_BYTES).map(|_| rng.random()).collect()
        });
        if self == Self::Account { &BYTES[..ACCOUNT_BYTES] } else { &BYTES[ACCOUNT_BYTES..] }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Write {
    pub(crate) account: usize,
    /// The version that the account's record must have.
    pub(crate) version: u64,
    pub(crate) link: usize,
}

pub(crate) trait Store {
    /// Opens connections for `in_flight` concurrent calls. Not measured.
    async fn prepare(&mut self, in_flight: usize) -> anyhow::Result<()>;
    /// Applies the system's thread setting.
    async fn configure(&mut self, setting: u32) -> anyhow::Result<()>;
    /// Creates records. An account starts at version 1.
    async fn load(&self, worker: usize, table: Table, keys: Vec<String>) -> Result<(), String>;
    /// If the account has the expected version: replaces its record, increments the version and adds the link's record.
    /// Returns once the write is durable on a majority, or the system's nearest equivalent.
    async fn link(&self, worker: usize, write: Write) -> Result<(), String>;
    /// Reads an account with the strongest consistency that the system offers.
    async fn read(&self, worker: usize, account: usize) -> Result<(), String>;
    /// Fails unless all servers are running and have replicated every write.
    async fn check(&mut self) -> anyhow::Result<()>;
    fn pids(&self) -> Vec<u32>;
}

pub(crate) enum AnyStore {
    Etcd(Etcd),
    Postgres(Postgres),
    Redis(Box<Redis>),
}

/// Evaluates `$call` with `$store` bound to the [`Store`] in an [`AnyStore`].
macro_rules! with_store {
    ($any:expr, $store:ident => $call:expr) => {
        match $any {
            AnyStore::Etcd($store) => $call,
            AnyStore::Postgres($store) => $call,
            AnyStore::Redis($store) => $call,
        }
    };
}

/// The writes of one measurement, in order.
pub(crate) struct Batch {
    accounts: Range<usize>,
    first_link: usize,
    /// For each write, the index of its account in `versions`.
    order: Vec<usize>,
    /// The lock makes a write wait in the rare case that its account's previous write is still in flight.
    versions: Vec<Mutex<u64>>,
}

impl Batch {
    fn new(first_account: usize, first_link: usize, count: usize) -> Self {
        let groups = (0..count).step_by(LINKS_PER_ACCOUNT).enumerate();
        let groups: Vec<_> = groups.map(|(index, from)| vec![index; LINKS_PER_ACCOUNT.min(count - from)]).collect();
        let versions = groups.iter().map(|_| Mutex::new(1)).collect();
        let accounts = first_account..first_account + groups.len();
        Self { accounts, first_link, order: shuffle_across_accounts(groups, count as u64), versions }
    }

    /// Makes one attempt at the write with this number.
    pub(crate) async fn write(
        &self,
        number: usize,
        attempt: impl AsyncFnOnce(Write) -> Result<(), String>,
    ) -> Result<(), String> {
        let index = self.order[number];
        let mut version = self.versions[index].lock().await;
        let account = self.accounts.start + index;
        let link = self.first_link + number;
        attempt(Write { account, version: *version, link }).await?;
        *version += 1;
        Ok(())
    }
}

pub(crate) struct Peer {
    pub(crate) store: AnyStore,
    accounts: usize,
    links: usize,
}

impl Peer {
    pub(crate) fn new(store: AnyStore) -> Self {
        Self { store, accounts: 0, links: 0 }
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        with_store!(&self.store, store => store.pids())
    }

    pub(crate) async fn check(&mut self) -> anyhow::Result<()> {
        with_store!(&mut self.store, store => store.check().await)
    }

    pub(crate) async fn configure(&mut self, setting: u32) -> anyhow::Result<()> {
        with_store!(&mut self.store, store => store.configure(setting).await)
    }

    /// Loads records until the store has at least `links` links, and their accounts.
    pub(crate) async fn grow_to(&mut self, links: usize) -> anyhow::Result<()> {
        let accounts = self.accounts.max(links.div_ceil(LINKS_PER_ACCOUNT));
        let links = self.links.max(links);
        self.load(Table::Account, self.accounts..accounts, BULK_RECORDS, BULK_IN_FLIGHT).await?;
        self.load(Table::Link, self.links..links, BULK_RECORDS, BULK_IN_FLIGHT).await?;
        (self.accounts, self.links) = (accounts, links);
        self.check().await
    }

    async fn load(
        &mut self,
        table: Table,
        numbers: Range<usize>,
        per_call: usize,
        in_flight: usize,
    ) -> anyhow::Result<()> {
        with_store!(&mut self.store, store => store.prepare(in_flight).await)?;
        let cursor = Cell::new(numbers.start);
        let next = || Some(cursor.replace(cursor.get() + per_call)).filter(|from| *from < numbers.end);
        let call = async |worker: usize, from: usize| {
            let keys = (from..numbers.end.min(from + per_call)).map(|number| table.key(number)).collect();
            with_store!(&self.store, store => store.load(worker, table, keys).await).map(|()| None)
        };
        let stats = drive(&Pace::Closed(in_flight), RunLength::Calls(u64::MAX), next, call).await?;
        anyhow::ensure!(stats.failed() == 0, "loading records failed: {:?}", stats.errors);
        Ok(())
    }

    /// Creates the accounts for `count` links, one per call, which also opens and warms the connections.
    pub(crate) async fn batch(&mut self, count: usize, in_flight: usize) -> anyhow::Result<Batch> {
        let batch = Batch::new(self.accounts, self.links, count);
        (self.accounts, self.links) = (batch.accounts.end, self.links + count);
        self.load(Table::Account, batch.accounts.clone(), 1, in_flight).await?;
        Ok(batch)
    }

    pub(crate) async fn links(&mut self, turn: &Turn, in_flight: usize, count: usize) -> anyhow::Result<Measurement> {
        let batch = self.batch(count, in_flight).await?;
        let cursor = Cell::new(0);
        let next = || Some(cursor.replace(cursor.get() + 1));
        let call = async |worker: usize, number: usize| {
            let link = async |write| with_store!(&self.store, store => store.link(worker, write).await);
            batch.write(number, link).await.map(|()| None)
        };
        turn.measure(self.pids(), drive(&Pace::Closed(in_flight), RunLength::Calls(count as u64), next, call)).await
    }

    /// Measures reads of accounts that are picked uniformly from the whole store.
    pub(crate) async fn reads(&mut self, turn: &Turn, in_flight: usize, time: Duration) -> anyhow::Result<Measurement> {
        with_store!(&mut self.store, store => store.prepare(in_flight).await)?;
        let accounts = std::cell::RefCell::new(KeyPicker::new(self.accounts, 0.0, 1)?);
        let next = || Some(accounts.borrow_mut().pick());
        let call = async |worker: usize, account: usize| {
            with_store!(&self.store, store => store.read(worker, account).await).map(|()| None)
        };
        turn.measure(self.pids(), drive(&Pace::Closed(in_flight), RunLength::Time(time), next, call)).await
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    #[tokio::test]
    async fn batch_adds_each_link_once_and_tracks_versions() {
        let batch = Batch::new(10, 40, 30);
        let mut versions = BTreeMap::new();
        let mut links = BTreeSet::new();
        for number in 0..30 {
            assert!(batch.write(number, async |_| Err("lost".to_owned())).await.is_err());
            let apply = async |write: Write| {
                let version = versions.entry(write.account).or_insert(1);
                assert_eq!(write.version, *version, "a failed attempt leaves the version unchanged");
                *version += 1;
                links.insert(write.link);
                Ok(())
            };
            batch.write(number, apply).await.unwrap();
        }
        assert_eq!(links, (40..70).collect::<BTreeSet<_>>());
        assert_eq!(versions, (10..17).map(|account| (account, 5)).chain([(17, 3)]).collect::<BTreeMap<_, _>>());
    }
}
