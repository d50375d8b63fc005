//! The systems that take the same writes and reads. Each has three processes on loopback, and syncs a write before it
//! acknowledges it.
//!
//! In Kindred, a write is a link: `ApproveTicket` with two signatures and an envelope. In the other systems, one
//! transaction replaces the account's record if its version matches, and adds a record for the link.

pub(crate) mod etcd;
pub(crate) mod kindred;
pub(crate) mod postgres;
pub(crate) mod redis;

use std::sync::LazyLock;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::harness::accounts::ENVELOPE_BYTES;

/// About the size of a session set with a few companions.
const ACCOUNT_BYTES: usize = 700;
/// About the size of a linked ticket with its envelope.
const LINK_BYTES: usize = 384 + ENVELOPE_BYTES;
/// Accounts per call in a bulk load. etcd accepts 128 operations in a transaction.
const BULK_ACCOUNTS: usize = 100;
const READY_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Write {
    /// Counts all writes to the store.
    number: usize,
    account: usize,
    /// The version that the account's record must have. It starts at 1.
    version: i64,
}

impl Write {
    /// Writes go to the accounts in turn, so those of one account share neither a log entry nor a row lock.
    pub(crate) fn new(number: usize, accounts: usize) -> Self {
        Self { number, account: number % accounts, version: 1 + (number / accounts) as i64 }
    }
}

/// A running system that holds numbered accounts. `worker` is unique among the calls in flight.
#[tonic::async_trait(?Send)]
pub(crate) trait Store {
    fn pids(&self) -> Vec<u32>;

    /// The process of the leader, in a system that elects a new one by itself.
    fn leader_pid(&self) -> Option<u32> {
        None
    }

    /// Does the work that precedes these writes and is not measured.
    async fn prepare(&mut self, _writes: &[Write]) -> anyhow::Result<()> {
        Ok(())
    }

    /// Returns once the write is durable on a majority, or the system's nearest equivalent. It goes to the leader, and
    /// with each of the worker's `failures` to the next node.
    async fn write(&self, worker: usize, failures: usize, write: Write) -> anyhow::Result<()>;

    /// Reads an account with the strongest consistency that the system offers.
    async fn read(&self, worker: usize, account: usize) -> anyhow::Result<()>;

    /// Fails unless all servers are running and have replicated every write.
    async fn check(&mut self) -> anyhow::Result<()>;
}

/// The two kinds of record in the systems other than Kindred.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Table {
    Account,
    Link,
}

impl Table {
    /// Keys are scattered, like Kindred's random ids. An odd factor keeps them distinct.
    fn key(self, number: usize) -> String {
        let prefix = if self == Self::Account { "account" } else { "link" };
        format!("{prefix}/{:016x}", (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    fn record(self) -> &'static [u8] {
        static BYTES: LazyLock<Vec<u8>> = LazyLock::new(|| {
            let mut rng = StdRng::seed_from_u64(1);
            (0..ACCOUNT_BYTES + LINK_BYTES).map(|_| rng.random()).collect()
        });
        if self == Self::Account { &BYTES[..ACCOUNT_BYTES] } else { &BYTES[ACCOUNT_BYTES..] }
    }
}

/// The keys of all accounts, in one list for each call of a bulk load.
fn bulk_keys(accounts: usize) -> impl Iterator<Item = Vec<String>> {
    let batch = move |first| (first..accounts.min(first + BULK_ACCOUNTS)).map(|it| Table::Account.key(it)).collect();
    (0..accounts).step_by(BULK_ACCOUNTS).map(batch)
}
