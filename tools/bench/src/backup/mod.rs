//! `kindred bench backup`: saves and restores a single-file backup with the real commands, and compares every account.
//! Another cluster measures what the log archive adds to the nodes' CPU time for a pairing.

mod accounts;
mod commands;

use std::time::Duration;

use anyhow::ensure;
use kindred_client::KeyType;
use kindred_core::limits::COMPANION_LIMIT_DEFAULT;
use tokio::time::Instant;

use self::commands::Commands;
use crate::calls::workloads::Workloads;
use crate::harness::accounts::{Accounts, Shape};
use crate::harness::cluster::{MIB, Setup, TestCluster};
use crate::harness::report::{Figure, Round, Unit};
use crate::harness::rounds::{Benchmark, Turn};
use crate::stores::kindred::Kindred;

/// Pairings in one measurement of the archive's cost.
const PAIRINGS_MAX: usize = 3_000;

const FILE_SIZE: Figure = Figure::new("backup_mib", "Backup file", Unit::Mib);
const SAVE_TIME: Figure = Figure::new("save_s", "Time to save", Unit::Seconds);
const RESTORE_TIME: Figure = Figure::new("restore_s", "Time to restore", Unit::Seconds);
const EXPORT_TIME: Figure = Figure::new("export_s", "Time to export all accounts", Unit::Seconds);
const ARCHIVE_COST: Figure =
    Figure::new("archive_cpu_ratio", "CPU of a pairing with the log archive ÷ without", Unit::Plain);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Accounts to load, each with a primary and four companions.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(100..=10_000_000))]
    accounts: u32,
}

#[tonic::async_trait(?Send)]
impl Benchmark for Args {
    async fn measure(&self, turn: &Turn<'_>, round: &mut Round) -> anyhow::Result<()> {
        save_and_restore(turn, self.accounts as usize, round).await?;
        round.record(ARCHIVE_COST, archive_cpu_ratio(turn, PAIRINGS_MAX.min(self.accounts as usize)).await?);
        Ok(())
    }
}

async fn start(turn: &Turn<'_>, name: &str, count: usize) -> anyhow::Result<(TestCluster, Accounts)> {
    let cluster = TestCluster::start(turn, name, Setup::with_shards(1)).await?;
    let sessions = 1 + COMPANION_LIMIT_DEFAULT as usize;
    let shape = Shape { name: "stored", count, sessions, key_type: KeyType::Ed25519, shares_keys: true };
    let accounts = Accounts::import(&cluster, shape).await?;
    cluster.settle().await?;
    Ok((cluster, accounts))
}

async fn save_and_restore(turn: &Turn<'_>, count: usize, round: &mut Round) -> anyhow::Result<()> {
    let (mut cluster, _) = start(turn, "backup", count).await?;
    cluster.record_size(round).await?;
    let commands = Commands::new(turn.program, &cluster).await?;
    let started = Instant::now();
    let saved = commands.save().await?;
    round.record(SAVE_TIME, started.elapsed().as_secs_f64());
    round.record(FILE_SIZE, saved.bytes as f64 / MIB);
    commands.stop_archive().await?;

    let started = Instant::now();
    let expected = accounts::before_restore(&cluster).await?;
    round.record(EXPORT_TIME, started.elapsed().as_secs_f64());
    ensure!(expected.len() == count, "the cluster has {} accounts, but {count} were loaded", expected.len());

    cluster.local.kill_all();
    for node in &cluster.local.nodes {
        std::fs::remove_dir_all(node.dir.join("data"))?;
    }
    let started = Instant::now();
    let restored = commands.restore(&saved, &cluster.local.nodes[0].config()).await?;
    round.record(RESTORE_TIME, started.elapsed().as_secs_f64());
    cluster.restart().await?;
    accounts::check_restored(&cluster, restored.new_incarnation, expected).await
}

async fn archive_cpu_ratio(turn: &Turn<'_>, pairings: usize) -> anyhow::Result<f64> {
    let (cluster, accounts) = start(turn, "archive", pairings).await?;
    let commands = Commands::new(turn.program, &cluster).await?;
    let kindred = Kindred::connect(cluster, accounts).await?;
    let workloads = Workloads { accounts: pairings, in_flight: 64, links: 0, pairings, read_time: Duration::ZERO };
    let cpu_us = async || workloads.pairings(&kindred, &mut Round::default()).await;

    // The order is symmetric, because a pairing costs more as the store grows.
    let before = cpu_us().await?;
    let saved = commands.save().await?;
    ensure!(saved.archive.as_deref() == Some("working"), "the nodes do not archive: {:?}", saved.archive_problem);
    let with_archive = cpu_us().await? + cpu_us().await?;
    commands.stop_archive().await?;
    Ok(with_archive / (before + cpu_us().await?))
}
