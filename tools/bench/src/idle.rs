//! `kindred bench idle`: measures CPU and memory use of an idle cluster for different numbers of Raft groups.

use std::time::Duration;

use kindred_core::env::Env;
use kindred_launcher::cluster::REGIONS;
use kindred_process::output::{self, Output, table};
use kindred_reports::records::json_list;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::harness::{ClusterArgs, Harness, count_new_terms, print_status, spinner};
use crate::loadgen::cpu::resident_bytes;

/// Delay before measuring, so that leaders move to their home regions and startup writes are cleaned up.
const SETTLE_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Shards in each of the three regions, comma separated. Each value gets its own cluster. The metadata shard adds
    /// one Raft group.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 21, 85],
          value_parser = clap::value_parser!(u32).range(1..=100))]
    shards: Vec<u32>,
    /// Measurement duration per cluster.
    #[arg(long, default_value_t = 20, value_parser = kindred_process::duration::seconds_in::<u32>(5..=3600))]
    seconds: u32,
    #[command(flatten)]
    local: ClusterArgs,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: Output,
}

struct IdleUsage {
    groups: usize,
    /// Average cores used by each node.
    cores: Vec<f64>,
    /// Resident memory of each node, in bytes.
    memory: Vec<u64>,
    /// Log entries applied per node. An idle group still writes one occasionally.
    entries: u64,
    new_terms: u64,
}

pub(super) async fn run(args: &Args) -> anyhow::Result<()> {
    let env = kindred_client::env::real();
    let mut usages = Vec::new();
    for shards in &args.shards {
        let usage = measure_idle(args, &env, *shards).await?;
        print_status(&format!(
            "{} groups: the busiest node uses {:.1} % of a core",
            usage.groups,
            100.0 * usage.busiest()
        ));
        usages.push(usage);
    }
    match args.output {
        Output::Json => output::json(&to_json(args, &usages))?,
        Output::Table => print(args, &usages),
    }
    Ok(())
}

async fn measure_idle(args: &Args, env: &Env, shards: u32) -> anyhow::Result<IdleUsage> {
    let mut harness = Harness::start(env, &args.local, &format!("idle-{shards}"), 3, shards).await?;
    let groups = harness.shard_map().shards().len();
    let bar = spinner(&format!("measuring {groups} idle groups"));
    sleep(SETTLE_TIME).await;
    let before = harness.wait_caught_up().await?;
    let terms = harness.terms().await;
    let cores = harness.idle_cores(Duration::from_secs(args.seconds.into())).await;
    let memory = harness.memory(resident_bytes)?;
    let new_terms = count_new_terms(&terms, &harness.terms().await);
    let entries = harness.check_all_applied(&before).await?;
    bar.finish_and_clear();
    harness.cluster.kill_all();
    Ok(IdleUsage { groups, cores, memory, entries, new_terms })
}

impl IdleUsage {
    fn busiest(&self) -> f64 {
        self.cores.iter().copied().fold(0.0, f64::max)
    }

    fn memory(&self) -> u64 {
        self.memory.iter().sum::<u64>() / self.memory.len().max(1) as u64
    }

    /// Extra memory per node for each group beyond those of `baseline`, or `None` if there are no extra groups.
    fn memory_per_group(&self, baseline: &Self) -> Option<u64> {
        let extra_groups = self.groups.checked_sub(baseline.groups).filter(|extra_groups| *extra_groups > 0)?;
        Some(self.memory().saturating_sub(baseline.memory()) / extra_groups as u64)
    }
}

fn smallest_cluster(usages: &[IdleUsage]) -> Option<&IdleUsage> {
    usages.iter().min_by_key(|usage| usage.groups)
}

fn print(args: &Args, usages: &[IdleUsage]) {
    let mut grid = table(&["groups", "% of a core, per node", "memory, MiB", "per group, KiB", "entries", "elections"]);
    for usage in usages {
        let cores: Vec<_> = usage.cores.iter().map(|cores| format!("{:.1}", 100.0 * cores)).collect();
        let per_group = smallest_cluster(usages).and_then(|baseline| usage.memory_per_group(baseline));
        grid.add_row([
            usage.groups.to_string(),
            cores.join(" "),
            (usage.memory() >> 20).to_string(),
            per_group.map_or_else(|| "-".to_owned(), |bytes| (bytes >> 10).to_string()),
            usage.entries.to_string(),
            usage.new_terms.to_string(),
        ]);
    }
    println!("{grid}");
    println!(
        "{} idle nodes, {} s per cluster; memory is per node, and memory per group is relative to the smallest cluster",
        REGIONS.len(),
        args.seconds
    );
}

fn to_json(args: &Args, usages: &[IdleUsage]) -> Value {
    let usage = |usage: &IdleUsage| {
        json!({
            "groups": usage.groups,
            "cores": usage.cores,
            "memory_bytes": usage.memory,
            "memory_bytes_per_group": smallest_cluster(usages).and_then(|baseline| usage.memory_per_group(baseline)),
            "entries_applied_by_every_replica": usage.entries,
            "terms_begun": usage.new_terms,
        })
    };
    json!({ "nodes": REGIONS.len(), "seconds": args.seconds, "clusters": json_list(usages, usage) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_per_group_is_relative_to_smallest_cluster() {
        let usage = |groups, memory| IdleUsage { groups, cores: vec![0.5], memory, entries: 0, new_terms: 0 };
        let usages = [usage(64, vec![700, 900]), usage(4, vec![100, 300])];
        assert_eq!(smallest_cluster(&usages).map(|baseline| baseline.groups), Some(4));
        assert_eq!(usages[0].memory_per_group(&usages[1]), Some(10));
        assert_eq!(usages[1].memory_per_group(&usages[1]), None);
    }
}
