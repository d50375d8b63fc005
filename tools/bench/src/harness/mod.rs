//! The cluster under test, its clients and its test data.

pub(crate) mod bulk_import;
pub(crate) mod devices;
pub(crate) mod fixtures;
pub(crate) mod numbered;
pub(crate) mod raw_rpc;
mod replica_check;
pub(crate) mod shard_client;
pub(crate) mod turn;
pub(crate) mod webhook;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use std::io::IsTerminal as _;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use kindred_client::{Client, RetryPolicy};
use kindred_config::Admission;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::env::Env;
use kindred_launcher::NodeProcess;
use kindred_launcher::cluster::{Cluster, Layout, Options, Topology};
use kindred_launcher::failpoints::{FailpointClients, Replicas};
use kindred_wire::net::{Net, channel};
use tokio::time::Instant;
use tonic::transport::Channel;

use self::fixtures::{Fixtures, LiveSession};
use self::turn::Turn;
use self::webhook::WebhookEndpoint;
use crate::loadgen::cpu::{CpuTimer, CpuUsage, ProcessTimers};
use crate::loadgen::stats::CallStats;

const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

/// Time allowed for leaders to move to their home regions.
const LEADER_PLACEMENT_TIMEOUT: Duration = Duration::from_secs(30);
const RESTART_TIMEOUT: Duration = Duration::from_secs(60);
const BATCH_SIZE_DEFAULT: u32 = 3_000;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Options of the local cluster, shared by all commands that start one.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct ClusterArgs {
    /// Links to prepare and then measure per batch; a ticket expires after 160 s [default: 3000; compare: 5000].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    pub(super) round: Option<u32>,
    /// Connections per node.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=64))]
    pub(super) connections: u32,
    /// Keep the servers' data and logs in this directory.
    #[arg(long, value_name = "DIR")]
    pub(super) data: Option<PathBuf>,
    /// Log filter for the nodes, in RUST_LOG syntax.
    #[arg(long, default_value = "warn,openraft=error", value_parser = kindred_process::log_filter::flag)]
    pub(super) log: String,
    /// Worker threads per node [default: 1; compare: the best in a trial; fleet: one per core].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=64))]
    pub(super) threads: Option<u32>,
    /// Disable TLS, both between nodes and for clients. `compare` uses TLS only in its `tls` section.
    #[arg(long)]
    pub(super) plaintext: bool,
    /// The `kindred` binary that runs the nodes [default: this one].
    #[arg(long, value_name = "PATH", value_parser = server_path)]
    pub(super) server: Option<PathBuf>,
    /// The nodes' events.retention. Compare `off` with a duration to measure the cost of the event log.
    #[arg(long, value_name = "DURATION|off")]
    pub(super) event_retention: Option<String>,
    /// Set by `--webhook`, which the subcommands lack.
    #[arg(skip)]
    pub(super) has_webhook: bool,
    /// Set for a cluster that must start on the ports of an earlier run.
    #[arg(skip)]
    pub(super) topology: Option<Topology>,
}

impl ClusterArgs {
    pub(super) fn batch_size(&self) -> usize {
        self.round.unwrap_or(BATCH_SIZE_DEFAULT) as usize
    }

    pub(super) fn binary(&self) -> anyhow::Result<PathBuf> {
        self.server.clone().map_or_else(kindred_process::server_binary, Ok)
    }
}

pub(super) fn server_path(text: &str) -> Result<PathBuf, String> {
    let path = std::path::absolute(text).ok().filter(|path| path.is_file());
    path.ok_or_else(|| "no such file; give the path of a `kindred` binary".to_owned())
}

pub(super) struct Harness<'a> {
    pub(super) cluster: Cluster,
    pub(super) failpoints: FailpointClients,
    pub(super) fixtures: Fixtures<'a>,
    /// Raw channels to the gateway port, indexed by connection number, then node.
    pub(super) channels: Vec<Vec<Channel>>,
    pub(super) live_sessions: RefCell<Vec<LiveSession>>,
    /// Links prepared per batch.
    pub(super) batch_size: usize,
    pub(super) shards_per_region: u32,
    /// Network transport with a gateway's credentials.
    pub(super) net: Arc<dyn Net>,
    /// Set while this cluster takes turns with other systems.
    pub(super) turn: Option<Turn>,
    pub(super) webhook: Option<WebhookEndpoint>,
}

pub(super) struct Measurement {
    pub(super) stats: CallStats,
    pub(super) cpu: CpuUsage,
}

impl Measurement {
    pub(super) fn new() -> anyhow::Result<Self> {
        Ok(Self { stats: CallStats::new()?, cpu: CpuUsage::default() })
    }

    /// Operations that the CPU time was spent on, including the warm-up.
    pub(super) fn operations(&self) -> u64 {
        self.stats.completed * self.stats.operations_per_call
    }

    /// CPU time of the servers per operation, in µs.
    pub(super) fn server_us(&self) -> f64 {
        (self.cpu.servers_s + self.cpu.deferred_s) * 1e6 / self.operations().max(1) as f64
    }

    pub(super) fn generator_us(&self) -> f64 {
        self.cpu.generator_s * 1e6 / self.operations().max(1) as f64
    }

    pub(super) fn add(&mut self, other: &Self) -> anyhow::Result<()> {
        self.cpu.add(other.cpu);
        self.stats.add(&other.stats)
    }
}

impl<'a> Harness<'a> {
    /// Starts the cluster without admission control, which would refuse a closed loop's calls. `name` is the cluster's
    /// subdirectory of `--data`.
    pub(super) async fn start(
        env: &'a Env,
        local: &ClusterArgs,
        name: &str,
        homes: u32,
        shards_per_region: u32,
    ) -> anyhow::Result<Self> {
        let admission = Admission { enabled: false, ..Admission::default() };
        Self::start_with(env, local, name, homes, shards_per_region, admission).await
    }

    pub(super) async fn start_with(
        env: &'a Env,
        local: &ClusterArgs,
        name: &str,
        homes: u32,
        shards_per_region: u32,
        admission: Admission,
    ) -> anyhow::Result<Self> {
        let harness = Self::launch(env, local, name, Layout::ThreeRegions, homes, shards_per_region, admission).await?;
        harness.wait_for_home_leaders().await?;
        Ok(harness)
    }

    /// Starts `nodes` nodes in one region, without admission control. Every `home` of the test data is then only the
    /// index of the node to call.
    pub(super) async fn start_in_one_region(
        env: &'a Env,
        local: &ClusterArgs,
        name: &str,
        nodes: usize,
        shards: u32,
    ) -> anyhow::Result<Self> {
        let admission = Admission { enabled: false, ..Admission::default() };
        Self::launch(env, local, name, Layout::OneRegion { nodes, started: nodes }, 1, shards, admission).await
    }

    /// Starts the nodes, without waiting for the leaders to move.
    pub(super) async fn launch(
        env: &'a Env,
        local: &ClusterArgs,
        name: &str,
        layout: Layout,
        homes: u32,
        shards_per_region: u32,
        admission: Admission,
    ) -> anyhow::Result<Self> {
        let data = local.data.as_ref().map(|dir| dir.join(name));
        let started = if local.has_webhook { Some(WebhookEndpoint::start(env).await?) } else { None };
        let (webhook, backend) = started.unzip();
        let options = Options {
            binary: local.binary()?,
            data,
            failpoints: true,
            log: local.log.clone(),
            shards_per_region,
            snapshot_every_entries: None,
            is_plaintext: local.plaintext,
            worker_threads: local.threads.unwrap_or(1) as usize,
            topology: local.topology.clone().unwrap_or(Topology::Loopback),
            account_recovery_wait: None,
            reuses_deleted_ids: false,
            backend,
            admission,
        };
        let mut cluster = Cluster::start_with_layout(options, layout, env).await?;
        if let Some(retention) = &local.event_retention {
            let restarted = restart_with(&mut cluster, "KINDRED_EVENTS__RETENTION", retention).await;
            restarted.context("restart the nodes with --event-retention")?;
        }
        let net = cluster.net.clone();
        let gateways = cluster.gateways();
        let failpoints =
            FailpointClients::new(&net, cluster.nodes.iter().map(|n| (n.name.as_str(), n.gateway.as_str())))?;
        let fixtures =
            Fixtures::new(env, pinned_clients(&net, &gateways, RetryPolicy::default())?, homes as usize).await?;
        let channels = open_channels(&net, &gateways, local.connections as usize)?;
        let live_sessions = RefCell::default();
        let batch_size = local.batch_size();
        Ok(Self {
            cluster,
            failpoints,
            fixtures,
            channels,
            live_sessions,
            batch_size,
            shards_per_region,
            net,
            turn: None,
            webhook,
        })
    }

    /// Restarts all nodes on their data with another number of worker threads.
    pub(super) async fn restart(&mut self, threads: u32) -> anyhow::Result<()> {
        restart_with(&mut self.cluster, "KINDRED_NODE__WORKER_THREADS", &threads.to_string()).await?;
        self.wait_recovered().await
    }

    /// Waits until restarted nodes have caught up and the leaders are back in their home regions.
    pub(super) async fn wait_recovered(&mut self) -> anyhow::Result<()> {
        self.cluster.wait_ready(RESTART_TIMEOUT).await?;
        self.wait_caught_up().await?;
        self.wait_for_home_leaders().await
    }

    pub(super) fn shard_map(&self) -> ShardMap {
        ShardMap::initial(&self.fixtures.regions, self.shards_per_region)
    }

    /// Waits until every shard's leader is in its home region. Leadership moves there after startup, and a transfer
    /// during a measurement would cause errors.
    pub(super) async fn wait_for_home_leaders(&self) -> anyhow::Result<()> {
        let deadline = Instant::now() + LEADER_PLACEMENT_TIMEOUT;
        for (shard, home) in self.shard_map().shards() {
            while let Some(home) = home.map(|home| usize::from(home.0))
                && self.failpoints.leader(shard, LEADER_PLACEMENT_TIMEOUT).await? != home
            {
                anyhow::ensure!(
                    Instant::now() < deadline,
                    "the leader of shard {shard} did not move to its home region in time"
                );
                tokio::time::sleep(POLL_INTERVAL).await;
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

    /// Waits for `time`, and returns the cores that each node used meanwhile.
    pub(super) async fn idle_cores(&self, time: Duration) -> Vec<f64> {
        let timers = ProcessTimers::start(self.pids());
        tokio::time::sleep(time).await;
        timers.stop().into_iter().map(|seconds| seconds / time.as_secs_f64()).collect()
    }

    pub(super) fn memory(&self, read: fn(u32) -> Option<u64>) -> anyhow::Result<Vec<u64>> {
        self.pids().into_iter().map(read).collect::<Option<_>>().context("a node has exited")
    }

    pub(super) async fn wait_caught_up(&self) -> anyhow::Result<Replicas> {
        self.failpoints.wait_converged(CATCH_UP_TIMEOUT).await
    }

    /// Returns the entries that all shards applied since `before`. Fails unless every replica applied all of them.
    pub(super) async fn check_all_applied(&self, before: &Replicas) -> anyhow::Result<u64> {
        let after = self.wait_caught_up().await?;
        Ok(replica_check::check_applied_entries(before, &after)?.values().sum())
    }

    /// The highest term of each shard on any node.
    pub(super) async fn terms(&self) -> BTreeMap<u32, u64> {
        let mut terms = BTreeMap::new();
        for status in self.failpoints.status().await.into_iter().flatten().flatten() {
            let term = terms.entry(status.shard).or_default();
            *term = status.term.max(*term);
        }
        terms
    }

    /// Runs `run` while measuring the nodes' CPU use, then clears `bar`.
    pub(super) async fn measure(
        &self,
        bar: &ProgressBar,
        run: impl Future<Output = anyhow::Result<CallStats>>,
    ) -> anyhow::Result<Measurement> {
        let measurement = match (&self.turn, &self.webhook) {
            (Some(turn), _) => turn.measure(self.pids(), run).await,
            (None, Some(webhook)) => Box::pin(webhook.measure(&self.cluster.operator()?, self.pids(), run)).await,
            (None, None) => measure(self.pids(), run).await,
        };
        measurement.inspect(|_| bar.finish_and_clear())
    }

    /// One client per node that never retries, so that every failure shows up in the results.
    pub(super) fn single_attempt_clients(&self) -> anyhow::Result<Vec<Client>> {
        let policy = RetryPolicy { attempts: 1, attempt: raw_rpc::CALL_TIMEOUT, ..RetryPolicy::default() };
        pinned_clients(&self.net, &self.cluster.gateways(), policy)
    }
}

/// Restarts all nodes on their data with one more environment variable, and waits until they serve.
pub(super) async fn restart_with(cluster: &mut Cluster, variable: &str, value: &str) -> anyhow::Result<()> {
    cluster.kill_all();
    for node in &mut cluster.nodes {
        node.set_env(variable, value);
        node.spawn()?;
    }
    cluster.wait_ready(RESTART_TIMEOUT).await
}

/// Counts the Raft terms started between two readings: elections, including failed ones, and leadership transfers.
pub(super) fn count_new_terms(before: &BTreeMap<u32, u64>, after: &BTreeMap<u32, u64>) -> u64 {
    after.iter().map(|(shard, term)| term.saturating_sub(before.get(shard).copied().unwrap_or(*term))).sum()
}

pub(super) async fn measure(
    pids: Vec<u32>,
    run: impl Future<Output = anyhow::Result<CallStats>>,
) -> anyhow::Result<Measurement> {
    let timer = CpuTimer::start(pids);
    let stats = run.await?;
    Ok(Measurement { stats, cpu: timer.stop() })
}

/// The total length of the files under a data directory. Compaction may delete some meanwhile.
pub(super) fn disk_bytes(directory: &Path) -> anyhow::Result<u64> {
    let entries = std::fs::read_dir(directory).with_context(|| format!("read {}", directory.display()))?;
    let length = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => disk_bytes(&entry.path()),
        metadata => Ok(metadata.map_or(0, |metadata| metadata.len())),
    };
    entries.flatten().map(length).sum()
}

/// Returns channels indexed by connection number, then address.
pub(super) fn open_channels(
    net: &Arc<dyn Net>,
    addresses: &[String],
    connections: usize,
) -> anyhow::Result<Vec<Vec<Channel>>> {
    (0..connections).map(|_| addresses.iter().map(|address| Ok(channel(net.clone(), address)?)).collect()).collect()
}

/// Returns one client per node, each pinned to its node.
fn pinned_clients(net: &Arc<dyn Net>, gateways: &[String], retry_policy: RetryPolicy) -> anyhow::Result<Vec<Client>> {
    let client = |gateway: &String| {
        let client = Client::connect(net.clone(), std::slice::from_ref(gateway))?;
        Ok(client.with_retry_policy(retry_policy))
    };
    gateways.iter().map(client).collect()
}

/// A progress bar on stderr, drawn only on a terminal. Stdout is reserved for results.
pub(super) fn progress(length: usize, message: &str) -> ProgressBar {
    start_bar(Some(length as u64), "{spinner:.cyan} {bar:32.cyan/white.dim} {pos}/{len} {msg}", message)
}

pub(super) fn spinner(message: &str) -> ProgressBar {
    start_bar(None, "{spinner:.cyan} {elapsed} {msg}", message)
}

fn start_bar(length: Option<u64>, template: &str, message: &str) -> ProgressBar {
    let bar = ProgressBar::with_draw_target(length, ProgressDrawTarget::stderr());
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style.progress_chars("━━─"));
    }
    bar.set_message(message.to_owned());
    bar.enable_steady_tick(Duration::from_millis(120));
    bar
}

pub(super) fn print_status(line: &str) {
    let dim = if std::io::stderr().is_terminal() { ("\x1b[2m", "\x1b[0m") } else { ("", "") };
    eprintln!("{}{line}{}", dim.0, dim.1);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_use_includes_subdirectories() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("log")).unwrap();
        std::fs::write(dir.path().join("log/1"), [0; 30]).unwrap();
        std::fs::write(dir.path().join("state"), [0; 12]).unwrap();
        assert_eq!(disk_bytes(dir.path()).unwrap(), 42);
    }

    #[test]
    fn cpu_per_operation_includes_deferred_work_and_batch_size() {
        let mut measurement = Measurement::new().unwrap();
        (measurement.stats.completed, measurement.stats.operations_per_call) = (1_000, 2);
        measurement.cpu = CpuUsage { servers_s: 0.75, deferred_s: 0.25, generator_s: 0.5, ..CpuUsage::default() };
        assert_eq!((measurement.server_us(), measurement.generator_us()), (500.0, 250.0));
    }

    #[test]
    fn new_terms_ignore_new_shards() {
        let before = BTreeMap::from([(100, 3), (200, 7)]);
        assert_eq!(count_new_terms(&before, &BTreeMap::from([(100, 5), (200, 7), (300, 9)])), 2);
        assert_eq!(count_new_terms(&before, &before), 0);
    }
}
