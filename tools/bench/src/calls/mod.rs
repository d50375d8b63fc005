//! `kindred bench` and `kindred bench compare`: calls to the servers themselves, as fast as they answer.
//!
//! ```text
//!   one turn:  start ─► load the accounts ─► pairings ─► revocations ─► links ─► validations ─► kill the leader
//! ```
//!
//! # Fairness of the comparison
//!
//! - Every system holds the same number of accounts, and gets the same writes and reads, which [`crate::stores`]
//!   defines. Preparing a link's ticket is not measured.
//! - Every system has its default number of threads, and none uses TLS. Kindred has one shard, Ed25519 keys and no
//!   admission control.
//! - Kindred and etcd sync a write on a majority. PostgreSQL and Redis have no consensus, so their guarantees are
//!   weaker. Their modules give their settings.
//! - CPU time is that of all servers and their child processes until they are idle again, so it includes the compaction
//!   that a measurement caused. It leaves out work that a timer starts later, such as autovacuum and ticket expiry.
//!
//! # Profiling
//!
//! Run `kindred bench compare --only links --systems kindred --links 20000` with a release build. When a measurement
//! starts, attach `perf record --call-graph dwarf` to the process ids that it prints.

mod failover;
mod revocation;
pub(crate) mod workloads;

use std::time::Duration;

use clap::{ValueEnum as _, value_parser};
use kindred_client::KeyType;
use kindred_process::duration::seconds_in;

use self::workloads::Workloads;
use crate::harness::accounts::{Accounts, Shape};
use crate::harness::cluster::{Setup, TestCluster};
use crate::harness::report::Round;
use crate::harness::rounds::{Benchmark, System, Turn};
use crate::stores::Store;
use crate::stores::etcd::Etcd;
use crate::stores::kindred::Kindred;
use crate::stores::postgres::Postgres;
use crate::stores::redis::Redis;

#[derive(Debug, clap::Args)]
#[group(skip)]
pub(crate) struct Args {
    /// Operations to measure, comma separated.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Operation::value_variants().to_vec())]
    operations: Vec<Operation>,
    /// Shards for the accounts.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..=64))]
    shards: u32,
    /// Run the nodes with admission control, as they are deployed. A call that it refuses fails the round.
    #[arg(long)]
    node_defaults: bool,
    /// Verifiers that are subscribed to the revocations.
    #[arg(long, default_value_t = 1_000, value_parser = value_parser!(u32).range(1..=10_000))]
    gateways: u32,
    #[command(flatten)]
    sizes: Sizes,
}

#[derive(Debug, clap::Args)]
pub(crate) struct CompareArgs {
    /// Sections to run, comma separated.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "SECTIONS",
          default_values_t = Section::value_variants().to_vec())]
    only: Vec<Section>,
    #[command(flatten)]
    sizes: Sizes,
}

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct Sizes {
    /// Accounts in the store.
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(2_000..=100_000_000))]
    pub(crate) accounts: u32,
    /// Links to measure, of which at most 20,000 are made, because their tickets expire. Half as many pairings run.
    #[arg(long, default_value_t = 6_000, value_parser = value_parser!(u32).range(10..=1_000_000))]
    links: u32,
    /// Duration of the validations.
    #[arg(long, default_value_t = 3, value_parser = seconds_in::<u32>(1..=600))]
    seconds: u32,
    /// Calls to keep in flight.
    #[arg(long, default_value_t = 64, value_parser = value_parser!(u32).range(1..=1_024))]
    in_flight: u32,
}

impl Sizes {
    pub(crate) fn workloads(self) -> Workloads {
        Workloads {
            accounts: self.accounts as usize,
            in_flight: self.in_flight as usize,
            links: self.links.min(20_000) as usize,
            pairings: self.links as usize / 2,
            read_time: Duration::from_secs(self.seconds.into()),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Operation {
    /// Approvals of tickets that were opened and scanned before.
    Link,
    /// Whole pairings: open, scan and approve, until the companion learns its session.
    Pairing,
    /// Linearizable validations.
    Validate,
    /// The time from an unlink's reply until a verifier has the revocation.
    Revocation,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Section {
    /// Links, and the other systems' compare-and-set.
    Links,
    /// Whole pairings, which only Kindred has.
    Pairings,
    /// Linearizable validations, and the other systems' reads.
    Validate,
    /// The pause in writes after SIGKILL of the leader, in Kindred and etcd.
    Failover,
}

/// Both commands are presets of this.
pub(crate) struct Plan {
    sections: Vec<Section>,
    /// Set if revocations are measured.
    verifiers: Option<usize>,
    other_systems: Vec<System>,
    setup: Setup,
    key_type: KeyType,
    has_admission_control: bool,
    workloads: Workloads,
}

impl Args {
    pub(crate) fn plan(self) -> Plan {
        let section = |operation: &Operation| match operation {
            Operation::Link => Some(Section::Links),
            Operation::Pairing => Some(Section::Pairings),
            Operation::Validate => Some(Section::Validate),
            Operation::Revocation => None,
        };
        Plan {
            sections: self.operations.iter().filter_map(section).collect(),
            verifiers: self.operations.contains(&Operation::Revocation).then_some(self.gateways as usize),
            other_systems: Vec::new(),
            setup: Setup::with_shards(self.shards),
            key_type: KeyType::P256,
            has_admission_control: self.node_defaults,
            workloads: self.sizes.workloads(),
        }
    }
}

impl CompareArgs {
    pub(crate) fn plan(self) -> Plan {
        let has = |section| self.only.contains(&section);
        let other_systems = if has(Section::Links) || has(Section::Validate) {
            vec![System::Etcd, System::Postgres, System::Redis]
        } else {
            Vec::from_iter(has(Section::Failover).then_some(System::Etcd))
        };
        Plan {
            sections: self.only,
            verifiers: None,
            other_systems,
            setup: Setup { has_tls: false, ..Setup::with_shards(1) },
            key_type: KeyType::Ed25519,
            has_admission_control: false,
            workloads: self.sizes.workloads(),
        }
    }
}

#[tonic::async_trait(?Send)]
impl Benchmark for Plan {
    fn other_systems(&self) -> Vec<System> {
        self.other_systems.clone()
    }

    async fn measure(&self, turn: &Turn<'_>, round: &mut Round) -> anyhow::Result<()> {
        let Workloads { accounts, in_flight, .. } = self.workloads;
        let mut store: Box<dyn Store> = match turn.system {
            System::Kindred | System::Baseline => Box::new(self.measure_kindred(turn, round).await?),
            System::Etcd => Box::new(Etcd::start(turn.program, turn.dir, accounts).await?),
            System::Postgres => Box::new(Postgres::start(turn.program, turn.dir, accounts, in_flight).await?),
            System::Redis => Box::new(Redis::start(turn.program, turn.dir, accounts, in_flight).await?),
        };
        let mut writes = 0;
        if self.sections.contains(&Section::Links) {
            writes = self.workloads.links(&mut *store, round).await?;
        }
        if self.sections.contains(&Section::Validate) {
            self.workloads.validations(&mut *store, round).await?;
        }
        if self.sections.contains(&Section::Failover) {
            failover::measure(&mut *store, writes, accounts, round).await?;
        }
        Ok(())
    }
}

impl Plan {
    /// Starts Kindred, and measures what the other systems lack.
    async fn measure_kindred(&self, turn: &Turn<'_>, round: &mut Round) -> anyhow::Result<Kindred> {
        let mut cluster = TestCluster::start(turn, "cluster", self.setup).await?;
        let count = self.workloads.accounts;
        let shape = Shape { name: "stored", count, sessions: 2, key_type: self.key_type, shares_keys: true };
        let accounts = Accounts::import(&cluster, shape).await?;
        cluster.settle().await?;
        if self.has_admission_control {
            cluster.restart_with_admission().await?;
        }
        let kindred = Kindred::connect(cluster, accounts).await?;
        if self.sections.contains(&Section::Pairings) {
            self.workloads.pairings(&kindred, round).await?;
        }
        if let Some(verifiers) = self.verifiers {
            revocation::measure(&kindred, verifiers, round).await?;
        }
        Ok(kindred)
    }
}
