//! Everything that the scale benchmark has measured. Its JSON form is enough to generate the page again.

use std::collections::BTreeMap;

use kindred_core::env::Env;
use kindred_launcher::cluster::convergence::Spread;
use kindred_process::output::thousands;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Args, capacity, targets};
use crate::loadgen::stats::CallStats;
use crate::page::{machine_facts, number};

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Report {
    /// False in a file that was saved during the run.
    pub(super) complete: bool,
    /// Describe the machine, the build and the load.
    pub(super) facts: BTreeMap<String, String>,
    pub(super) sessions_per_account: u32,
    pub(super) stages: Vec<Stage>,
    /// Clusters that were given up.
    pub(super) failures: Vec<String>,
}

/// One cluster at one number of accounts. Lists have one value per node.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Stage {
    pub(super) nodes: usize,
    pub(super) accounts: u64,
    pub(super) spread: Spread,
    pub(super) import_per_second: f64,
    pub(super) disk_bytes: Vec<u64>,
    pub(super) resident_bytes: Vec<u64>,
    pub(super) anonymous_bytes: Vec<u64>,
    /// Before the first import.
    pub(super) empty_resident_bytes: Vec<u64>,
    pub(super) idle_cores: Vec<f64>,
    /// With a fixed number of calls in flight, which saturates the machine.
    pub(super) link: Cost,
    /// At a rate that is the same for every stage.
    pub(super) link_at_rate: Cost,
    /// The share of links whose ticket and account are in different shards.
    pub(super) saga_share: f64,
    /// CPU time of all nodes for the calls of a pairing that precede its link.
    pub(super) open_and_scan_us: f64,
    pub(super) validation: Cost,
    pub(super) local_validation: Cost,
    /// Raft terms that began under load.
    pub(super) elections: u64,
    /// One value per restart; empty if the stage had none.
    pub(super) restart_ms: Vec<f64>,
    /// Why the replicas cannot be trusted to have done all the work.
    pub(super) rejected: Option<String>,
}

/// The cost of one kind of call.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Cost {
    /// Successful calls, including the warm-up.
    pub(super) calls: u64,
    pub(super) errors: BTreeMap<String, u64>,
    pub(super) per_second: f64,
    pub(super) p99_ms: f64,
    pub(super) node_cpu_s: Vec<f64>,
}

impl Cost {
    pub(super) fn new(stats: &CallStats, node_cpu_s: Vec<f64>) -> Self {
        let per_second = stats.per_second();
        let p99_ms = stats.quantile_ms(0.99);
        Self { calls: stats.completed, errors: stats.errors.clone(), per_second, p99_ms, node_cpu_s }
    }

    /// CPU time of all nodes per call.
    pub(super) fn us(&self) -> f64 {
        self.node_cpu_s.iter().sum::<f64>() * 1e6 / self.calls as f64
    }

    /// The busiest node's CPU time ÷ the mean.
    pub(super) fn imbalance(&self) -> f64 {
        self.node_cpu_s.iter().copied().fold(0.0, f64::max) / mean(&self.node_cpu_s)
    }

    /// Whether so few calls failed, at most 1%, that the cost is that of successful ones.
    pub(super) fn is_valid(&self) -> bool {
        self.calls > 0 && 100 * self.errors.values().sum::<u64>() <= self.calls
    }
}

impl std::fmt::Display for Cost {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let rate = number(self.per_second);
        let failed = self.errors.values().sum::<u64>();
        write!(f, "{rate}/s, {} µs each, busiest ÷ mean {:.2}, {failed} failed", number(self.us()), self.imbalance())
    }
}

pub(super) fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}

pub(super) fn largest(bytes: &[u64]) -> f64 {
    bytes.iter().max().map_or(f64::NAN, |bytes| *bytes as f64)
}

pub(super) fn total(bytes: &[u64]) -> f64 {
    bytes.iter().sum::<u64>() as f64
}

impl Stage {
    pub(super) fn name(&self) -> String {
        format!("{} nodes, {} accounts", self.nodes, thousands(self.accounts))
    }

    /// The median; not a number if there was no restart.
    pub(super) fn restart_median_ms(&self) -> f64 {
        let mut times = self.restart_ms.clone();
        times.sort_by(f64::total_cmp);
        times.get(times.len() / 2).copied().unwrap_or(f64::NAN)
    }

    fn costs(&self) -> [(&'static str, &Cost); 4] {
        [
            ("links", &self.link),
            ("links at a fixed rate", &self.link_at_rate),
            ("validations", &self.validation),
            ("local validations", &self.local_validation),
        ]
    }

    /// The busiest node's CPU time ÷ the mean, for the kind of call where that is highest.
    pub(super) fn imbalance(&self) -> f64 {
        self.costs().iter().map(|(_, cost)| cost.imbalance()).fold(f64::NAN, f64::max)
    }

    pub(super) fn is_valid(&self) -> bool {
        self.rejected.is_none() && self.costs().iter().all(|(_, cost)| cost.is_valid())
    }
}

impl Report {
    pub(super) fn new(args: &Args, env: &Env) -> anyhow::Result<Self> {
        let mut facts = machine_facts(&args.local.binary()?, env);
        let Args { in_flight, seconds, rate, .. } = args;
        let [links, links_at_rate] = [args.links, args.open_loop_links()].map(|count| thousands(count.into()));
        let load = format!(
            "{links} links and {seconds} s of each kind of validation with {in_flight} calls in flight; \
             {links_at_rate} links at {rate} per second"
        );
        facts.push(("load", load));
        let transport = if args.local.plaintext { "plaintext" } else { "mutual TLS" };
        let threads = args.local.threads.unwrap_or(1);
        facts.push(("nodes", format!("{transport}, worker_threads = {threads}, no admission control")));
        let facts = facts.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        Ok(Self { facts, sessions_per_account: args.sessions, ..Self::default() })
    }

    /// The stages by accounts, then nodes.
    pub(super) fn sorted(&self) -> Vec<&Stage> {
        let mut stages: Vec<_> = self.stages.iter().collect();
        stages.sort_by_key(|stage| (stage.accounts, stage.nodes));
        stages
    }

    /// The stages with the fewest accounts, by nodes.
    pub(super) fn by_nodes(&self) -> Vec<&Stage> {
        let mut stages = self.sorted();
        let accounts = stages.first().map(|stage| stage.accounts);
        stages.retain(|stage| Some(stage.accounts) == accounts);
        stages
    }

    /// One cluster with few accounts and with many.
    pub(super) fn by_accounts(&self) -> Option<(&Stage, &Stage)> {
        let many = *self.sorted().last()?;
        Some((self.stages.iter().find(|few| few.nodes == many.nodes && few.accounts < many.accounts)?, many))
    }

    pub(super) fn problems(&self) -> Vec<String> {
        let mut problems = self.failures.clone();
        for stage in &self.stages {
            problems.extend(stage.rejected.iter().map(|reason| format!("{}: {reason}", stage.name())));
            for (calls, cost) in stage.costs() {
                let text = |(label, count)| format!("{}: {count} {calls} failed with {label}", stage.name());
                problems.extend(cost.errors.iter().map(text));
            }
        }
        problems
    }

    /// What a reader must know before trusting the figures.
    pub(super) fn notes(&self) -> Vec<String> {
        let mut notes = self.problems();
        if !self.complete {
            notes.push("The run had not ended when these results were saved.".to_owned());
        }
        if self.stages.iter().any(|stage| stage.spread.account_shards != self.stages[0].spread.account_shards) {
            notes.push("A shard split during the run, so the stages differ in their share of sagas.".to_owned());
        }
        notes
    }

    pub(super) fn to_json(&self) -> Value {
        let mut value = json!(self);
        value["notes"] = json!(self.notes());
        value["targets"] = json!(targets::evaluate(self));
        value["capacity"] = json!(capacity::derive(self));
        value
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::scale) fn cost(us: f64, nodes: usize) -> Cost {
        Cost { calls: 1_000_000, node_cpu_s: vec![us / nodes as f64; nodes], ..Cost::default() }
    }

    /// An even cluster with 300 bytes of disk and 100 of memory per account and replica, and 50 MB per node.
    pub(in crate::scale) fn stage(nodes: usize, accounts: u64) -> Stage {
        let per_node = |bytes: u64| bytes * 3 * accounts / nodes as u64;
        Stage {
            nodes,
            accounts,
            disk_bytes: vec![per_node(300); nodes],
            resident_bytes: vec![50_000_000 + per_node(100); nodes],
            link: cost(1_000.0, nodes),
            link_at_rate: cost(3_000.0, nodes),
            open_and_scan_us: 1_000.0,
            validation: cost(100.0, nodes),
            local_validation: cost(50.0, nodes),
            ..Stage::default()
        }
    }

    pub(in crate::scale) fn report() -> Report {
        Report { stages: vec![stage(9, 100_000), stage(3, 100_000), stage(3, 1_000_000)], ..Report::default() }
    }
}
