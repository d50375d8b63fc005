//! `kindred bench backup`: saves, verifies and restores a backup with the real commands, and compares every account.
//!
//! ```text
//!   load half ─► measure ─► load the rest ─► measure ─► destroy the cluster ─► restore ─► compare
//! ```
//!
//! The second measurement and the comparison are repeated with a per-shard backup. Another cluster measures the cost
//! of the log archive.

mod accounts;
mod archiving;
mod commands;
mod report;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use kindred_process::output::{self, Exit, Output, thousands};
use tokio::time::{Instant, sleep};

use self::commands::{Commands, Step};
use crate::harness::bulk_import::SESSIONS_PER_ACCOUNT;
use crate::harness::{ClusterArgs, Harness, disk_bytes, print_status};
use crate::loadgen::cpu::resident_bytes;

/// Nodes free the disk space of an import's log within this time.
const LOG_RECLAIM_WAIT: std::time::Duration = std::time::Duration::from_secs(5);
/// Accounts per import. The benchmark holds the device keys of only this many.
const BATCH_ACCOUNTS: usize = 10_000;
/// Pairings in one measurement of the archive's cost.
const PAIRINGS_MAX: usize = 5_000;
const REJOIN_TIMEOUT: Duration = Duration::from_secs(3_600);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Accounts to load, each with a primary and four companions.
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u32).range(100..=10_000_000))]
    accounts: u32,
    #[command(flatten)]
    local: ClusterArgs,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: Output,
}

/// Everything that is measured at one number of accounts.
struct Sample {
    cluster: String,
    accounts: u64,
    /// The largest data directory, and the largest resident set, of the three nodes before the backup.
    node_disk_bytes: u64,
    node_memory_bytes: u64,
    backup_bytes: u64,
    restored_disk_bytes: u64,
    restored_incarnation: u64,
    save: Step,
    verify: Step,
    restore: Step,
}

/// The same accounts, saved per shard and restored onto all nodes.
struct PerShard {
    backup_bytes: u64,
    save: Step,
    /// The slowest node. They run one after another, because in a real restore they share no machine.
    restore: Step,
    rejoin_seconds: f64,
    comparison: accounts::Comparison,
}

struct Results {
    /// The CPU time of a pairing with the log archive, divided by that without it.
    archive_cpu_ratio: f64,
    per_shard: PerShard,
    half: Sample,
    full: Sample,
    load_seconds: f64,
    /// From the start of the restored node until every shard has three voters.
    rejoin_seconds: f64,
    comparison: accounts::Comparison,
}

pub(super) async fn run(args: &Args) -> anyhow::Result<()> {
    let env = kindred_client::env::real();
    let archive_cpu_ratio = archiving::cpu_ratio(&env, &args.local, (args.accounts as usize).min(PAIRINGS_MAX)).await?;
    let mut harness = Harness::start(&env, &args.local, "backup", 3, 1).await?;
    // Beside the data directories, so that a restored one can be renamed into place.
    let scratch = tempfile::tempdir_in(&harness.cluster.nodes[0].dir)?;
    let total = args.accounts as usize;
    let half = args.accounts as usize / 2;
    let mut load_seconds = load(&harness, half).await?;
    let half_sample = measure(&harness, &scratch.path().join("half"), half).await?;
    std::fs::remove_dir_all(scratch.path().join("half"))?;
    load_seconds += load(&harness, total - half).await?;
    let full = measure(&harness, &scratch.path().join("full"), total).await?;
    let expected = accounts::expected_after_restore(&harness, full.restored_incarnation).await?;
    ensure!(expected.len() == total, "the cluster has {} accounts, but {total} were loaded", expected.len());
    let (mut per_shard, divided) = measure_per_shard(&mut harness, &scratch.path().join("per-shard")).await?;
    let restored = scratch.path().join("restored");
    Commands::open(&harness, &scratch.path().join("full"))
        .restore(0, &["--without-archive", "--accept-loss", &full.cluster], &restored)
        .await?;
    let rejoin_seconds = replace_cluster(&mut harness, &[restored]).await?;
    let comparison = accounts::compare(&harness, expected.clone()).await?;
    per_shard.rejoin_seconds = replace_cluster(&mut harness, &divided).await?;
    per_shard.comparison = accounts::compare(&harness, expected).await?;
    harness.cluster.kill_all();
    let results =
        Results { archive_cpu_ratio, per_shard, half: half_sample, full, load_seconds, rejoin_seconds, comparison };
    match args.output {
        Output::Json => output::json(&report::to_json(&results))?,
        Output::Table => report::print(&results),
    }
    match results.comparison.wrong() + results.per_shard.comparison.wrong() {
        0 => Ok(()),
        wrong => Err(Exit::failed(format!("{wrong} accounts differ after the restore"))),
    }
}

/// Returns the seconds that it took.
async fn load(harness: &Harness<'_>, accounts: usize) -> anyhow::Result<f64> {
    let started = Instant::now();
    for from in (0..accounts).step_by(BATCH_ACCOUNTS) {
        harness.import_accounts(BATCH_ACCOUNTS.min(accounts - from) * SESSIONS_PER_ACCOUNT).await?;
    }
    harness.wait_caught_up().await?;
    Ok(started.elapsed().as_secs_f64())
}

/// Saves a backup in `directory`, verifies it, and restores it as a drill, because the cluster keeps running.
async fn measure(harness: &Harness<'_>, directory: &Path, accounts: usize) -> anyhow::Result<Sample> {
    print_status(&format!("{} accounts are loaded; saving, verifying and restoring", thousands(accounts as u64)));
    tokio::time::sleep(LOG_RECLAIM_WAIT).await;
    let disks = harness.cluster.nodes.iter().map(|node| disk_bytes(&node.dir.join("data")));
    let node_disk_bytes = disks.collect::<anyhow::Result<Vec<_>>>()?.into_iter().max().unwrap_or_default();
    let node_memory_bytes = harness.pids().into_iter().filter_map(resident_bytes).max().context("no node runs")?;
    let commands = Commands::create(harness, directory).await?;
    let (save, saved) = commands.save(&[]).await?;
    commands.stop_archive().await?;
    let verify = commands.verify().await?;
    let cluster = saved["cluster"].as_str().context("save printed no cluster id")?;
    let (restore, restored) =
        commands.restore(0, &["--drill", "--accept-loss", cluster], &directory.join("data")).await?;
    Ok(Sample {
        cluster: cluster.to_owned(),
        accounts: accounts as u64,
        node_disk_bytes,
        node_memory_bytes,
        backup_bytes: saved["bytes"].as_u64().context("save printed no size")?,
        restored_disk_bytes: disk_bytes(&directory.join("data"))?,
        restored_incarnation: restored["new_incarnation"].as_u64().context("restore printed no incarnation")?,
        save,
        verify,
        restore,
    })
}

/// Stops the cluster. Also returns the restored data directory of each node.
async fn measure_per_shard(harness: &mut Harness<'_>, directory: &Path) -> anyhow::Result<(PerShard, Vec<PathBuf>)> {
    print_status("saving per shard, and restoring onto every node");
    let (save, saved) = Commands::create(harness, directory).await?.save(&["--per-shard"]).await?;
    harness.cluster.kill_all();
    let commands = Commands::open(harness, directory);
    let cluster = saved["cluster"].as_str().context("save printed no cluster id")?;
    let nodes: Vec<_> = harness.cluster.nodes.iter().map(|node| format!("{}={}", node.name, node.region)).collect();
    let data_dirs: Vec<_> = harness.cluster.nodes.iter().map(|node| directory.join(&node.name)).collect();
    let mut restore = Step::default();
    for (node, data_dir) in data_dirs.iter().enumerate() {
        let (step, _) =
            commands.restore(node, &["--accept-loss", cluster, "--nodes", &nodes.join(",")], data_dir).await?;
        if step.seconds > restore.seconds {
            restore = step;
        }
    }
    let backup_bytes = saved["bytes"].as_u64().context("save printed no size")?;
    let comparison = accounts::Comparison::default();
    Ok((PerShard { backup_bytes, save, restore, rejoin_seconds: 0.0, comparison }, data_dirs))
}

/// Destroys the cluster, and starts it again with the `restored` data directories on its first nodes. Returns the
/// seconds until it is fully replicated.
async fn replace_cluster(harness: &mut Harness<'_>, restored: &[PathBuf]) -> anyhow::Result<f64> {
    print_status("deleting the cluster and starting it from the restored data");
    harness.cluster.kill_all();
    for node in &harness.cluster.nodes {
        std::fs::remove_dir_all(node.dir.join("data"))?;
    }
    for (data_dir, node) in restored.iter().zip(&harness.cluster.nodes) {
        std::fs::rename(data_dir, node.dir.join("data"))?;
    }
    let started = Instant::now();
    for node in &mut harness.cluster.nodes {
        node.spawn()?;
    }
    harness.cluster.wait_ready(REJOIN_TIMEOUT).await?;
    let nodes = harness.cluster.nodes.len();
    let shards = harness.shard_map().shards().len();
    loop {
        let replicas = harness.failpoints.status().await.into_iter().flatten().flatten();
        if replicas.filter(|replica| replica.voters.len() == nodes).count() == nodes * shards {
            return Ok(started.elapsed().as_secs_f64());
        }
        ensure!(started.elapsed() < REJOIN_TIMEOUT, "the empty nodes did not become voters of every shard");
        sleep(POLL_INTERVAL).await;
    }
}
