//! `kindred bench idle`: measures CPU and memory use of an idle cluster for different numbers of Raft groups.

use std::time::Duration;

use anyhow::Context as _;
use kindred_cli::cluster::REGIONS;
use kindred_cli::output::{self, Output, table};
use kindred_core::env::Env;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::args::Local;
use super::cpu::{Stopwatch, resident_bytes};
use super::lab::{Lab, busy, tell, terms_begun};

/// Delay before measuring, so that leaders move to their home regions and startup writes are cleaned up.
const CALM_AFTER: Duration = Duration::from_secs(10);

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Shards in each of the three regions, comma separated. Each value gets its own cluster. The directory shard adds
    /// one Raft group.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 21, 85], value_parser = clap::value_parser!(u32).range(1..=100))]
    shards: Vec<u32>,
    /// Measurement duration per cluster.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(5..=3600))]
    seconds: u32,
    #[command(flatten)]
    local: Local,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: Output,
}

struct Rest {
    groups: usize,
    /// Average cores used by each node.
    cores: Vec<f64>,
    /// Resident memory of each node, in bytes.
    memory: Vec<u64>,
    /// Log entries applied per node. An idle group still writes one occasionally.
    entries: u64,
    terms_begun: u64,
}

pub(super) async fn run(args: &Args) -> anyhow::Result<()> {
    let env = kindred_client::env::real();
    let mut rests = Vec::new();
    for shards in &args.shards {
        let rest = rest(args, &env, *shards).await?;
        tell(&format!("{} groups: the busiest node uses {:.1} % of a core", rest.groups, 100.0 * rest.busiest()));
        rests.push(rest);
    }
    match args.output {
        Output::Json => output::json(&to_json(args, &rests)),
        Output::Table => {
            print(args, &rests);
            Ok(())
        }
    }
}

async fn rest(args: &Args, env: &Env, shards: u32) -> anyhow::Result<Rest> {
    let mut lab = Lab::start(env, &args.local, &format!("idle-{shards}"), 3, shards).await?;
    let groups = lab.map().shards().len();
    let bar = busy(&format!("measuring {groups} idle groups"));
    sleep(CALM_AFTER).await;
    let (before, terms) = (lab.level().await?, lab.terms().await);
    let watches: Vec<_> = lab.pids().into_iter().map(|pid| Stopwatch::start(vec![pid])).collect();
    sleep(Duration::from_secs(args.seconds.into())).await;
    let cores = watches.into_iter().map(|watch| watch.stop().server_cores()).collect();
    let memory = lab.pids().into_iter().map(resident_bytes).collect::<Option<_>>().context("a node has exited")?;
    let terms_begun = terms_begun(&terms, &lab.terms().await);
    let entries = lab.all_applied(&before).await?;
    bar.finish_and_clear();
    lab.cluster.kill_all();
    Ok(Rest { groups, cores, memory, entries, terms_begun })
}

impl Rest {
    fn busiest(&self) -> f64 {
        self.cores.iter().copied().fold(0.0, f64::max)
    }

    /// Mean resident memory per node.
    fn memory(&self) -> u64 {
        self.memory.iter().sum::<u64>() / self.memory.len().max(1) as u64
    }

    /// Extra memory per node for each group beyond those of `baseline`, or `None` if there are no extra groups.
    fn memory_of_a_group(&self, least: &Self) -> Option<u64> {
        let more = self.groups.checked_sub(least.groups).filter(|more| *more > 0)?;
        Some(self.memory().saturating_sub(least.memory()) / more as u64)
    }
}

fn least(rests: &[Rest]) -> Option<&Rest> {
    rests.iter().min_by_key(|rest| rest.groups)
}

fn print(args: &Args, rests: &[Rest]) {
    let mut shown =
        table(&["groups", "% of a core, per node", "memory, MiB", "per group, KiB", "entries", "elections"]);
    for rest in rests {
        let cores: Vec<_> = rest.cores.iter().map(|cores| format!("{:.1}", 100.0 * cores)).collect();
        let of_a_group = least(rests).and_then(|least| rest.memory_of_a_group(least));
        shown.add_row([
            rest.groups.to_string(),
            cores.join(" "),
            (rest.memory() >> 20).to_string(),
            of_a_group.map_or_else(|| "-".to_owned(), |bytes| (bytes >> 10).to_string()),
            rest.entries.to_string(),
            rest.terms_begun.to_string(),
        ]);
    }
    println!("{shown}");
    println!(
        "{} idle nodes, {} s per cluster; memory is per node, and memory per group is relative to the smallest cluster",
        REGIONS.len(),
        args.seconds
    );
}

fn to_json(args: &Args, rests: &[Rest]) -> Value {
    let rest = |rest: &Rest| {
        json!({
            "groups": rest.groups,
            "cores": rest.cores,
            "memory_bytes": rest.memory,
            "memory_bytes_per_group": least(rests).and_then(|least| rest.memory_of_a_group(least)),
            "entries_applied_by_every_replica": rest.entries,
            "terms_begun": rest.terms_begun,
        })
    };
    json!({ "nodes": REGIONS.len(), "seconds": args.seconds, "clusters": rests.iter().map(rest).collect::<Vec<_>>() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_costs_what_is_more_than_in_the_smallest_cluster() {
        let rest = |groups, memory| Rest { groups, cores: vec![0.5], memory, entries: 0, terms_begun: 0 };
        let rests = [rest(64, vec![700, 900]), rest(4, vec![100, 300])];
        assert_eq!(least(&rests).map(|least| least.groups), Some(4));
        assert_eq!(rests[0].memory_of_a_group(&rests[1]), Some(10));
        assert_eq!(rests[1].memory_of_a_group(&rests[1]), None);
    }
}
