//! The cluster under test, its clients and its test data.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::Future;
use std::io::IsTerminal as _;
use std::sync::Arc;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use kindred_cli::cluster::{Cluster, Ground, Options};
use kindred_cli::launcher::NodeProcess;
use kindred_cli::points::{Doors, Replicas};
use kindred_client::{Client, Patience};
use kindred_core::env::Env;
use kindred_core::map::ShardMap;
use kindred_wire::net::{Net, channel};
use tokio::time::Instant;
use tonic::transport::Channel;

use super::args::Local;
use super::cpu::{Cpu, Stopwatch};
use super::load::Load;
use super::prepare::{Live, Workshop};
use super::replicas;

const LEVEL_WITHIN: Duration = Duration::from_secs(30);

/// Time allowed for leaders to move to their home regions.
const SETTLED_WITHIN: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(50);

/// A running cluster and the connections to it.
pub(super) struct Lab<'a> {
    pub(super) cluster: Cluster,
    pub(super) doors: Doors,
    pub(super) workshop: Workshop<'a>,
    /// Raw channels to the gateway port, indexed by connection number, then node.
    pub(super) channels: Vec<Vec<Channel>>,
    /// Sessions available for validation.
    pub(super) live: RefCell<Vec<Live>>,
    /// Links prepared per batch.
    pub(super) round: usize,
    pub(super) shards_per_region: u32,
    /// Network transport with a gateway's credentials.
    pub(super) net: Arc<dyn Net>,
}

/// Call statistics and CPU use of one run.
pub(super) struct Measured {
    pub(super) load: Load,
    pub(super) cpu: Cpu,
}

impl Measured {
    pub(super) fn new() -> anyhow::Result<Self> {
        Ok(Self { load: Load::new()?, cpu: Cpu::default() })
    }

    /// Merges another run of the same workload.
    pub(super) fn add(&mut self, other: &Self) -> anyhow::Result<()> {
        self.cpu.add(other.cpu);
        self.load.add(&other.load)
    }
}

impl<'a> Lab<'a> {
    /// Starts the cluster. `name` is its subdirectory of `--data`.
    pub(super) async fn start(
        env: &'a Env,
        local: &Local,
        name: &str,
        homes: u32,
        shards_per_region: u32,
    ) -> anyhow::Result<Self> {
        let data = local.data.as_ref().map(|dir| dir.join(name));
        let options = Options {
            binary: kindred_cli::process::server_binary()?,
            data,
            points: true,
            log: local.log.clone(),
            shards_per_region,
            snapshot_every_entries: None,
            is_plaintext: local.plaintext,
            worker_threads: local.threads as usize,
            ground: Ground::Here,
        };
        let cluster = Cluster::start(options, env).await?;
        let net = cluster.net.clone();
        let gateways = cluster.gateways();
        let doors = Doors::new(&net, cluster.nodes.iter().map(|n| (n.name.as_str(), n.gateway.as_str())))?;
        let workshop = Workshop::new(env, clients(&net, &gateways, Patience::default())?, homes as usize).await?;
        let to_all = || gateways.iter().map(|gateway| to(&net, gateway)).collect::<anyhow::Result<Vec<_>>>();
        let channels = (0..local.connections).map(|_| to_all()).collect::<anyhow::Result<_>>()?;
        let (live, round) = (RefCell::default(), local.round as usize);
        let lab = Self { cluster, doors, workshop, channels, live, round, shards_per_region, net };
        lab.settle().await?;
        Ok(lab)
    }

    pub(super) fn map(&self) -> ShardMap {
        ShardMap::fixed(&self.workshop.regions, self.shards_per_region)
    }

    /// Waits until every shard's leader is in its home region. Leadership moves there after startup, and a transfer
    /// during a measurement would cause errors.
    pub(super) async fn settle(&self) -> anyhow::Result<()> {
        let deadline = Instant::now() + SETTLED_WITHIN;
        for (shard, home) in self.map().shards() {
            while let Some(home) = home.map(|home| usize::from(home.0))
                && self.doors.leader(shard, SETTLED_WITHIN).await? != home
            {
                anyhow::ensure!(Instant::now() < deadline, "the leader of shard {shard} did not move to its home region in time");
                tokio::time::sleep(PAUSE).await;
            }
        }
        Ok(())
    }

    pub(super) fn channel(&self, worker: usize, node: usize) -> &Channel {
        &self.channels[worker % self.channels.len()][node]
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.cluster.nodes.iter().filter_map(NodeProcess::pid).collect()
    }

    /// Waits for all replicas to catch up and returns their applied positions.
    pub(super) async fn level(&self) -> anyhow::Result<Replicas> {
        self.doors.level(LEVEL_WITHIN).await
    }

    /// Returns the entries applied per node since `before`. Fails unless every replica applied all of them.
    pub(super) async fn all_applied(&self, before: &Replicas) -> anyhow::Result<u64> {
        let after = self.level().await?;
        Ok(replicas::same_work(before, &after)?.values().sum())
    }

    /// The highest term of each shard on any node.
    pub(super) async fn terms(&self) -> BTreeMap<u32, u64> {
        let mut terms = BTreeMap::new();
        for status in self.doors.status().await.into_iter().flatten().flatten() {
            let term = terms.entry(status.shard).or_default();
            *term = status.term.max(*term);
        }
        terms
    }

    /// Runs `run` and records the CPU use of the nodes.
    pub(super) async fn measure(&self, run: impl Future<Output = anyhow::Result<Load>>) -> anyhow::Result<Measured> {
        measure(self.pids(), run).await
    }
}

/// Counts the Raft terms started between two readings: elections, including failed ones, and leadership transfers.
pub(super) fn terms_begun(before: &BTreeMap<u32, u64>, after: &BTreeMap<u32, u64>) -> u64 {
    after.iter().map(|(shard, term)| term.saturating_sub(before.get(shard).copied().unwrap_or(*term))).sum()
}

/// Runs `run` and records the CPU use of the processes `pids`.
pub(super) async fn measure(
    pids: Vec<u32>,
    run: impl Future<Output = anyhow::Result<Load>>,
) -> anyhow::Result<Measured> {
    let watch = Stopwatch::start(pids);
    let load = run.await?;
    Ok(Measured { load, cpu: watch.stop() })
}

pub(super) fn to(net: &Arc<dyn Net>, address: &str) -> anyhow::Result<Channel> {
    Ok(channel(net.clone(), address)?)
}

/// Returns one client per node, each pinned to its node.
pub(super) fn clients(net: &Arc<dyn Net>, gateways: &[String], patience: Patience) -> anyhow::Result<Vec<Client>> {
    let client = |gateway: &String| {
        let client = Client::connect(net.clone(), std::slice::from_ref(gateway))?;
        Ok(client.with_patience(patience))
    };
    gateways.iter().map(client).collect()
}

/// A progress bar on stderr, drawn only on a terminal. Stdout is reserved for results.
pub(super) fn progress(length: usize, what: &str) -> ProgressBar {
    let bar = ProgressBar::with_draw_target(Some(length as u64), ProgressDrawTarget::stderr());
    if let Ok(style) = ProgressStyle::with_template("{spinner:.cyan} {bar:32.cyan/white.dim} {pos}/{len} {msg}") {
        bar.set_style(style.progress_chars("━━─"));
    }
    bar.set_message(what.to_owned());
    bar.enable_steady_tick(Duration::from_millis(120));
    bar
}

/// A spinner for work of unknown length.
pub(super) fn busy(what: &str) -> ProgressBar {
    let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
    if let Ok(style) = ProgressStyle::with_template("{spinner:.cyan} {elapsed} {msg}") {
        bar.set_style(style);
    }
    bar.set_message(what.to_owned());
    bar.enable_steady_tick(Duration::from_millis(120));
    bar
}

/// Prints a status line to stderr.
pub(super) fn tell(line: &str) {
    let dim = if std::io::stderr().is_terminal() { ("\x1b[2m", "\x1b[0m") } else { ("", "") };
    eprintln!("{}{line}{}", dim.0, dim.1);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_are_counted_for_the_shards_that_were_there() {
        let before = BTreeMap::from([(100, 3), (200, 7)]);
        assert_eq!(terms_begun(&before, &BTreeMap::from([(100, 5), (200, 7), (300, 9)])), 2);
        assert_eq!(terms_begun(&before, &before), 0);
    }
}
