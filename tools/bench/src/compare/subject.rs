//! A running system, with one interface for Kindred and the others.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use kindred_core::env::Env;
use kindred_core::limits::COMPANION_LIMIT_MAX;
use kindred_wire::pb::session::v1::Level;

use super::failover;
use super::peers::etcd::{Etcd, MEMBERS};
use super::peers::postgres::{self, Postgres};
use super::peers::process;
use super::peers::redis::Redis;
use super::peers::store::{AnyStore, Peer};
use super::plan::Plan;
use super::results::{Sample, System, Workload};
use crate::harness::fixtures::TicketOrigin;
use crate::harness::turn::Turn;
use crate::harness::{ClusterArgs, Harness, Measurement, count_new_terms};
use crate::loadgen::driver::Pace;
use crate::workloads::link::batch_sizes;
use crate::workloads::validate::KeyDistribution;

const FEW_SESSIONS: usize = 4;
/// The most sessions with which an account can still link a companion.
const MANY_SESSIONS: usize = COMPANION_LIMIT_MAX as usize;
const UNIFORM: KeyDistribution = KeyDistribution { zipf: 0.0, seed: 1 };

/// One measurement. Writes make `count` calls, and reads last for `time`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Job {
    pub(super) workload: Workload,
    pub(super) in_flight: usize,
    pub(super) count: usize,
    pub(super) time: Duration,
}

pub(super) enum Servers<'a> {
    Kindred(Box<Harness<'a>>),
    Peer(Box<Peer>),
}

pub(super) struct Subject<'a> {
    pub(super) system: System,
    pub(super) servers: Servers<'a>,
    /// The thread setting in effect.
    pub(super) setting: u32,
    /// Raft terms that Kindred started during measurements, which have no faults.
    pub(super) elections: u64,
}

/// The program of each selected system other than Kindred.
pub(super) type Programs = BTreeMap<System, PathBuf>;

/// Locates the programs. The error names the packages to install.
pub(super) fn find_programs(systems: &[System]) -> anyhow::Result<Programs> {
    let mut programs = Programs::new();
    let mut missing = Vec::new();
    for system in systems {
        let (name, package, extra_dirs) = match system {
            System::Kindred | System::Baseline => continue,
            System::Etcd => ("etcd", "etcd-server", Vec::new()),
            System::Postgres => ("initdb", "postgresql", postgres::bin_directories()),
            System::Redis => ("redis-server", "redis-server", Vec::new()),
        };
        match process::find(name, &extra_dirs) {
            Some(program) => drop(programs.insert(*system, program)),
            None => missing.push((name, package)),
        }
    }
    if missing.is_empty() { Ok(programs) } else { Err(process::missing_programs_error(&missing)) }
}

impl<'a> Subject<'a> {
    /// Starts Kindred or the baseline with one shard for all accounts, in the subdirectory `name` of `--data`.
    pub(super) async fn kindred(env: &'a Env, system: System, local: &ClusterArgs, name: &str) -> anyhow::Result<Self> {
        let name = format!("{}-{name}", system.name().to_lowercase());
        let servers = Servers::Kindred(Box::new(Harness::start(env, local, &name, 1, 1).await?));
        Ok(Self { system, servers, setting: local.threads.unwrap_or(1), elections: 0 })
    }

    pub(super) async fn peer(system: System, program: &Path, dir: &Path, plan: &Plan) -> anyhow::Result<Self> {
        let dir = dir.join(system.name().to_lowercase());
        let (store, setting) = match system {
            System::Etcd => {
                let connections = MEMBERS * plan.local.connections as usize;
                (AnyStore::Etcd(Etcd::start(program, &dir, connections).await?), cores())
            }
            System::Postgres => {
                // The other PostgreSQL programs are beside the real `initdb`, which may be behind a symlink.
                let initdb = std::fs::canonicalize(program)?;
                let bin = initdb.parent().context("find the PostgreSQL programs")?;
                (AnyStore::Postgres(Postgres::start(bin, &dir, postgres::user()?).await?), 1)
            }
            _ => (AnyStore::Redis(Box::new(Redis::start(program, &dir).await?)), 1),
        };
        Ok(Self { system, servers: Servers::Peer(Box::new(Peer::new(store))), setting, elections: 0 })
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        match &self.servers {
            Servers::Kindred(harness) => harness.pids(),
            Servers::Peer(peer) => peer.pids(),
        }
    }

    /// The pairings in the store of Kindred or the baseline.
    pub(super) fn pairings(&self) -> Option<usize> {
        match &self.servers {
            Servers::Kindred(harness) => Some(harness.fixtures.tickets.get()),
            Servers::Peer(_) => None,
        }
    }

    /// The name of the system's thread setting, and the values to try.
    pub(super) fn settings(&self) -> (&'static str, Vec<u32>) {
        let mut threads: Vec<_> = [1, 2, 4].into_iter().filter(|threads| *threads < cores()).collect();
        threads.push(cores().min(16));
        match self.system {
            System::Kindred | System::Baseline => ("worker_threads", threads),
            System::Etcd => ("GOMAXPROCS", threads),
            System::Postgres => ("calls per connection", vec![1, 4, 16]),
            System::Redis => ("io-threads", threads),
        }
    }

    pub(super) async fn configure(&mut self, setting: u32) -> anyhow::Result<()> {
        match &mut self.servers {
            Servers::Kindred(_) if setting == self.setting => {}
            Servers::Kindred(harness) => harness.restart(setting).await?,
            Servers::Peer(peer) => peer.configure(setting).await?,
        }
        self.setting = setting;
        Ok(())
    }

    /// Measures once. The sample is rejected if anything fails.
    pub(super) async fn sample(&mut self, job: Job, turn: Turn) -> Sample {
        match self.measure(job, turn).await {
            Ok((measurement, check)) => Sample::new(&measurement, &check),
            Err(error) => Sample { rejected: Some(format!("{error:#}")), ..Sample::default() },
        }
    }

    /// Also returns whether all servers are running and have replicated every write.
    async fn measure(&mut self, job: Job, turn: Turn) -> anyhow::Result<(Measurement, anyhow::Result<()>)> {
        match &mut self.servers {
            Servers::Kindred(harness) => {
                (harness.turn, harness.batch_size) = (Some(turn), job.count.max(1));
                let before = harness.wait_caught_up().await?;
                let terms = harness.terms().await;
                let measurement = run_on_kindred(harness, job).await?;
                self.elections += count_new_terms(&terms, &harness.terms().await);
                let check = match job.workload {
                    // Reads may write nothing, so the replicas need only converge.
                    Workload::Read | Workload::ReadStream => harness.wait_caught_up().await.map(drop),
                    _ => harness.check_all_applied(&before).await.map(drop),
                };
                Ok((measurement, check))
            }
            Servers::Peer(peer) => {
                let count = batch_sizes(job.count, job.count.max(1), &Pace::Closed(job.in_flight)).iter().sum();
                let measurement = match job.workload {
                    Workload::Link => peer.links(&turn, job.in_flight, count).await?,
                    Workload::Read => peer.reads(&turn, job.in_flight, job.time).await?,
                    other => bail!("{} has no workload {other:?}", self.system.name()),
                };
                Ok((measurement, peer.check().await))
            }
        }
    }

    /// Kills the leader under load, and returns the gap in writes in ms.
    pub(super) async fn kill_leader(&mut self, writes: usize) -> anyhow::Result<f64> {
        match &mut self.servers {
            Servers::Kindred(harness) => failover::kill_kindred(harness, writes).await,
            Servers::Peer(peer) => failover::kill_etcd(peer, writes).await,
        }
    }
}

async fn run_on_kindred(harness: &Harness<'_>, job: Job) -> anyhow::Result<Measurement> {
    let Job { count, time, .. } = job;
    let pace = &Pace::Closed(job.in_flight);
    match job.workload {
        Workload::Link | Workload::LinkTls => harness.links(TicketOrigin::HomeRegion, count, pace).await,
        Workload::LinkStream => harness.batched_links(count, pace).await,
        Workload::LinkFewSessions => harness.links_to_accounts_with(FEW_SESSIONS, count, pace).await,
        Workload::LinkManySessions => harness.links_to_accounts_with(MANY_SESSIONS, count, pace).await,
        Workload::Read => harness.validations(Level::Linearizable, time, pace, UNIFORM).await,
        Workload::ReadStream => harness.streamed_validations(time, pace, UNIFORM).await,
        Workload::Pairing | Workload::PairingSmallStore | Workload::PairingLargeStore | Workload::PairingTls => {
            harness.pairings(count, pace).await
        }
    }
}

pub(super) fn cores() -> u32 {
    std::thread::available_parallelism().ok().and_then(|cores| cores.get().try_into().ok()).unwrap_or(1)
}
