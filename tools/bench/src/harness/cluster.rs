//! The Kindred cluster under test. All its nodes are in one region.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use kindred_client::{Client, RetryPolicy};
use kindred_config::Admission;
use kindred_connect::RpcContext as _;
use kindred_core::env::Env;
use kindred_core::id::ClusterId;
use kindred_launcher::NodeProcess;
use kindred_launcher::cluster::convergence::BalanceWatch;
use kindred_launcher::cluster::{Cluster, Layout, Options, REGIONS, Topology};
use kindred_launcher::failpoints::{FailpointClients, Replicas};
use kindred_wire::pb::admin::v1::ShardKind;
use tonic::transport::Channel;

use super::meter::Meter;
use super::procfs::resident_bytes;
use super::replica_check::check_applied_entries;
use super::report::{Figure, Round, Unit};
use super::rounds::Turn;

pub(crate) const REGION: &str = REGIONS[0];
/// The nodes of a cluster, except where their number is what is measured.
pub(crate) const NODES: usize = 3;
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
const BALANCE_TIMEOUT: Duration = Duration::from_secs(180);
/// After a restore, the empty nodes first receive all data.
const READY_TIMEOUT: Duration = Duration::from_secs(600);
/// For the work that an import leaves behind.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(300);
/// After the last write, nodes flush and free their log's disk space within this time.
const LOG_RECLAIM_WAIT: Duration = Duration::from_secs(6);
pub(crate) const MIB: f64 = 1024.0 * 1024.0;

const DISK: Figure = Figure::new("node_disk_mib", "Disk of the largest node", Unit::Mib);
const MEMORY: Figure = Figure::new("node_memory_mib", "Memory of the largest node", Unit::Mib);
const ELECTIONS: Figure = Figure::new("elections", "Elections without a fault", Unit::Disturbances);

#[derive(Clone, Copy)]
pub(crate) struct Setup {
    pub(crate) nodes: usize,
    pub(crate) shards: u32,
    pub(crate) has_tls: bool,
}

impl Setup {
    pub(crate) fn with_shards(shards: u32) -> Self {
        Self { nodes: NODES, shards, has_tls: true }
    }
}

pub(crate) struct TestCluster {
    pub(crate) env: Env,
    pub(crate) id: ClusterId,
    pub(crate) local: Cluster,
    failpoints: FailpointClients,
}

/// The highest Raft term of each shard on any node.
pub(crate) struct Terms(BTreeMap<u32, u64>);

impl TestCluster {
    /// Returns when the cluster is balanced. Admission control is off, because it would slow an import down. `name` is
    /// the cluster's directory within the turn's.
    pub(crate) async fn start(turn: &Turn<'_>, name: &str, setup: Setup) -> anyhow::Result<Self> {
        let options = Options {
            binary: turn.program.to_owned(),
            data: Some(turn.dir.join(name)),
            failpoints: true,
            log: turn.args.log.clone(),
            shards_per_region: setup.shards,
            snapshot_every_entries: None,
            is_plaintext: !setup.has_tls,
            // 0 means one per core.
            worker_threads: turn.args.threads.unwrap_or(0).into(),
            topology: Topology::Loopback,
            account_recovery_wait: None,
            reuses_deleted_ids: false,
            backend: None,
            admission: Admission { enabled: false, ..Admission::default() },
        };
        let layout = Layout::OneRegion { nodes: setup.nodes, started: setup.nodes };
        let local = Cluster::start_with_layout(options, layout, turn.env).await?;
        let nodes = local.nodes.iter().map(|node| (node.name.as_str(), node.gateway.as_str()));
        let failpoints = FailpointClients::new(&local.net, nodes)?;
        let (id, _) =
            Client::connect(local.net.clone(), &local.gateways())?.cluster().await.rpc_context("get the id")?;
        let cluster = Self { env: turn.env.clone(), id, local, failpoints };
        cluster.wait_balanced().await?;
        Ok(cluster)
    }

    /// Restarts the nodes with admission control. Their allocator gets its background thread, without which an idle
    /// process keeps freed pages.
    pub(crate) async fn restart_with_admission(&mut self) -> anyhow::Result<()> {
        for node in &mut self.local.nodes {
            node.set_env("KINDRED_ADMISSION__ENABLED", "true");
            node.set_env("MALLOC_CONF", "background_thread:true");
        }
        self.restart().await?;
        self.settle().await
    }

    /// Kills all nodes, starts them again, and returns when they serve.
    pub(crate) async fn restart(&mut self) -> anyhow::Result<()> {
        self.local.kill_all();
        self.local.nodes.iter_mut().try_for_each(NodeProcess::spawn)?;
        self.local.wait_ready(READY_TIMEOUT).await
    }

    /// Waits until the cluster has finished the work that an import or a start left behind.
    pub(crate) async fn settle(&self) -> anyhow::Result<()> {
        self.meter().wait_idle(SETTLE_TIMEOUT).await;
        self.wait_balanced().await?;
        self.wait_caught_up().await.map(drop)
    }

    async fn wait_balanced(&self) -> anyhow::Result<()> {
        BalanceWatch::new(self.local.operator()?).wait(self.local.nodes.len(), BALANCE_TIMEOUT).await.map(drop)
    }

    pub(crate) async fn wait_caught_up(&self) -> anyhow::Result<Replicas> {
        self.failpoints.wait_converged(CATCH_UP_TIMEOUT).await
    }

    /// Fails unless every replica has applied all entries since `before`.
    pub(crate) async fn check_all_applied(&self, before: &Replicas) -> anyhow::Result<()> {
        check_applied_entries(before, &self.wait_caught_up().await?).map(drop)
    }

    pub(crate) fn check_running(&mut self) -> anyhow::Result<()> {
        for node in &mut self.local.nodes {
            ensure!(node.is_running(), "node {} has exited; run again with --data, and read its log", node.name);
        }
        Ok(())
    }

    /// The index of the node that leads each shard of accounts.
    pub(crate) async fn leaders(&self) -> anyhow::Result<Vec<usize>> {
        let topology = self.local.operator()?.topology().await.rpc_context("get the topology")?;
        let shards = topology.shards.iter().filter(|shard| shard.kind() == ShardKind::Accounts);
        let leaders = shards.map(|shard| self.local.nodes.iter().position(|node| node.name == shard.leader));
        leaders.collect::<Option<_>>().context("a shard has no leader")
    }

    /// A new connection to each node.
    pub(crate) fn channels(&self) -> anyhow::Result<Vec<Channel>> {
        let channel = |address: &String| Ok(kindred_wire::net::channel(self.local.net.clone(), address)?);
        self.local.gateways().iter().map(channel).collect()
    }

    /// A client for each node, which calls only that node.
    pub(crate) fn clients(&self, policy: RetryPolicy) -> anyhow::Result<Vec<Client>> {
        let client = |address| Ok(Client::connect(self.local.net.clone(), address)?.with_retry_policy(policy));
        self.local.gateways().chunks(1).map(client).collect()
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.local.nodes.iter().filter_map(NodeProcess::pid).collect()
    }

    pub(crate) fn meter(&self) -> Meter {
        Meter::new(self.pids())
    }

    pub(crate) async fn terms(&self) -> Terms {
        let mut terms = BTreeMap::new();
        for status in self.failpoints.status().await.into_iter().flatten().flatten() {
            let term = terms.entry(status.shard).or_default();
            *term = status.term.max(*term);
        }
        Terms(terms)
    }

    /// Records the terms that began since `before`: elections, including failed ones, and leadership transfers.
    pub(crate) async fn record_elections(&self, before: &Terms, round: &mut Round) {
        let Terms(after) = self.terms().await;
        let begun = before.0.iter().filter_map(|(shard, term)| after.get(shard)?.checked_sub(*term));
        round.record(ELECTIONS, begun.sum::<u64>() as f64);
    }

    pub(crate) async fn record_size(&self, round: &mut Round) -> anyhow::Result<()> {
        let memory = self.pids().into_iter().filter_map(resident_bytes).max().context("no node runs")?;
        tokio::time::sleep(LOG_RECLAIM_WAIT).await;
        let disk = self.local.nodes.iter().map(|node| disk_bytes(&node.dir.join("data"))).max().unwrap_or_default();
        round.record(DISK, disk as f64 / MIB);
        round.record(MEMORY, memory as f64 / MIB);
        Ok(())
    }
}

/// The total length of the files under a directory. Compaction may delete some meanwhile.
fn disk_bytes(directory: &Path) -> u64 {
    let length = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => disk_bytes(&entry.path()),
        metadata => metadata.map_or(0, |metadata| metadata.len()),
    };
    std::fs::read_dir(directory).into_iter().flatten().flatten().map(length).sum()
}
