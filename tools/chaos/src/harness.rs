//! What the demo and the chaos runs share: flags, the files of a run, and a cluster with its driver.

use std::ops::Deref;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use kindred_check::checkers::pairing::held_tickets::IN_MEMORY;
use kindred_check::{Note, Recorder};
use kindred_client::Client;
use kindred_core::cluster::settings::Settings;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::id::{AccountId, RegionIndex, ShardId};
use kindred_launcher::cluster::{Cluster, Layout, Options, Topology};
use kindred_launcher::failpoints::FailpointClients;
use kindred_process::output::{Exit, Output, exit, json};
use kindred_process::{interrupted, server_binary};
use kindred_recorder::driver::{Connections, Driver, NodeSelector, Timing};
use serde::Serialize;
use tokio::time::{Instant, timeout};

#[derive(Debug, clap::Args)]
pub(crate) struct RunArgs {
    /// Write every call and reply to this file, as JSON lines.
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
    /// Keep the nodes' data and logs in this directory, which must be empty. By default they are deleted after a
    /// successful run.
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Log filter for the nodes, in RUST_LOG syntax.
    #[arg(long, default_value = "warn,openraft=error", value_parser = kindred_process::log_filter::flag)]
    log: String,
    /// Disable TLS between the nodes and for clients.
    #[arg(long)]
    plaintext: bool,
    /// Output format; with json, the result is the last line.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) output: Output,
}

/// One run and its files. A temporary directory is deleted on drop, unless [`Self::conclude`] keeps it.
pub(crate) struct Run<'a> {
    args: &'a RunArgs,
    root: PathBuf,
    temporary: Option<tempfile::TempDir>,
    /// The binary that the nodes start with, if it is not the server beside this program.
    pub(crate) binary: Option<PathBuf>,
    pub(crate) history: PathBuf,
    pub(crate) recorder: Arc<Recorder>,
    pub(crate) started: Instant,
}

impl<'a> Run<'a> {
    /// Creates the run's directory and history. `prefix` starts the name of a temporary directory.
    pub(crate) fn new(args: &'a RunArgs, prefix: &str) -> anyhow::Result<Self> {
        let (root, temporary) = match &args.data {
            Some(data) if data.read_dir().is_ok_and(|mut entries| entries.next().is_some()) => {
                let text = format!("--data {}: the directory is not empty; choose an empty or new one", data.display());
                return Err(Exit::error(exit::USAGE, text));
            }
            Some(data) => {
                std::fs::create_dir_all(data).with_context(|| format!("create {}", data.display()))?;
                (data.clone(), None)
            }
            None => tempfile::Builder::new().prefix(prefix).tempdir().map(|dir| (dir.path().to_owned(), Some(dir)))?,
        };
        let history = args.history.clone().unwrap_or_else(|| root.join("history.jsonl"));
        let started = Instant::now();
        let now_us = move || u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX);
        let recorder = Arc::new(Recorder::to_file(&history, now_us)?);
        Ok(Self { args, root, temporary, binary: None, history, recorder, started })
    }

    /// Starts three regions with one node and one shard each.
    pub(crate) async fn start(
        &self,
        topology: Topology,
        snapshot_every_entries: Option<u64>,
        timing: Timing,
    ) -> anyhow::Result<(Cluster, FailpointClients, Harness)> {
        self.start_with_layout(Layout::ThreeRegions, 1, topology, snapshot_every_entries, timing).await
    }

    /// Nodes that the layout does not start count as down.
    pub(crate) async fn start_with_layout(
        &self,
        layout: Layout,
        shards_per_region: u32,
        topology: Topology,
        snapshot_every_entries: Option<u64>,
        timing: Timing,
    ) -> anyhow::Result<(Cluster, FailpointClients, Harness)> {
        let cluster = self.start_cluster(layout, shards_per_region, topology, snapshot_every_entries).await?;
        let (failpoints, harness) = self.connect(&cluster, layout, shards_per_region, timing).await?;
        Ok((cluster, failpoints, harness))
    }

    pub(crate) async fn start_cluster(
        &self,
        layout: Layout,
        shards_per_region: u32,
        topology: Topology,
        snapshot_every_entries: Option<u64>,
    ) -> anyhow::Result<Cluster> {
        let options = Options {
            binary: self.binary.clone().map_or_else(server_binary, Ok)?,
            data: Some(self.root.clone()),
            failpoints: true,
            log: self.args.log.clone(),
            shards_per_region,
            snapshot_every_entries,
            is_plaintext: self.args.plaintext,
            worker_threads: 1,
            topology,
            account_recovery_wait: None,
            reuses_deleted_ids: false,
            backend: None,
            admission: kindred_config::Admission::default(),
        };
        Cluster::start_with_layout(options, layout, &kindred_client::env::real()).await
    }

    pub(crate) async fn connect(
        &self,
        cluster: &Cluster,
        layout: Layout,
        shards_per_region: u32,
        timing: Timing,
    ) -> anyhow::Result<(FailpointClients, Harness)> {
        let env = kindred_client::env::real();
        let failpoints =
            FailpointClients::new(&cluster.net, cluster.nodes.iter().map(|node| (&*node.name, &*node.gateway)))?;
        let connect = |addresses: &[String]| Client::connect(cluster.net.clone(), addresses);
        let addresses: Vec<_> = cluster.nodes.iter().map(|node| node.gateway.clone()).collect();
        let any_node = connect(&addresses)?;
        let nodes = addresses.chunks(1).map(connect).collect::<Result<_, _>>()?;
        let (id, _) = any_node.cluster().await.context("request the cluster id")?;
        if Settings(cluster.operator()?.cluster_status().await?.settings).holds_tickets() {
            self.recorder.note("cluster", Note::Step { name: IN_MEMORY.into(), ms: 0 });
        }
        let regions = layout.regions();
        let map = ShardMap::initial(&regions, shards_per_region);
        let states = cluster.nodes.iter().map(|node| (node.name.clone(), node.pid().is_some().into()));
        let states = Arc::new(NodeStates(states.collect()));
        let connections = Connections { cluster: id, regions, nodes, any_node };
        let driver = Driver::new(self.recorder.clone(), env, connections, states.clone(), timing);
        Ok((failpoints, Harness { driver, map, states, is_over: false.into() }))
    }

    /// The history's path, if the file outlives the run.
    pub(crate) fn kept_history(&self, has_error: bool) -> Option<&std::path::Path> {
        (self.args.history.is_some() || self.args.data.is_some() || has_error).then_some(&self.history)
    }

    /// Prints the result. After a `failure` it keeps the files, and returns an error that says where they are.
    pub(crate) fn conclude<T: Serialize>(
        self,
        outcome: &T,
        table: fn(&T) -> String,
        failure: Option<String>,
    ) -> anyhow::Result<()> {
        match self.args.output {
            Output::Json => json(outcome)?,
            Output::Table => print!("{}", table(outcome)),
        }
        let Some(reason) = failure else { return Ok(()) };
        let root = self.temporary.map_or(self.root, tempfile::TempDir::keep);
        let history = self.history.display();
        let root = root.display();
        Err(Exit::error(exit::FAILED, format!("{reason}\n  history: {history}\n  node logs: {root}/*/node.log")))
    }
}

/// Runs `work` for at most `limit`. Returns its error message, if any, and fails only when a signal interrupts it.
pub(crate) async fn supervise(
    limit: Duration,
    work: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<Option<String>> {
    tokio::select! {
        biased;
        () = interrupted() => Err(Exit::error(exit::FAILED, "interrupted; the nodes are stopped")),
        result = timeout(limit, work) => Ok(match result {
            Ok(result) => result.err().map(|error| format!("{error:#}")),
            Err(_) => Some(format!("the run did not finish within {} s; the nodes are stopped", limit.as_secs())),
        }),
    }
}

/// Each node's name, and whether it is up.
struct NodeStates(Vec<(String, AtomicBool)>);

impl NodeSelector for NodeStates {
    fn is_up(&self, node: usize) -> bool {
        self.0[node].1.load(Ordering::Relaxed)
    }

    fn name(&self, node: usize) -> String {
        self.0[node].0.clone()
    }
}

/// The driver of a process cluster, and the state that the fault injector shares with the clients.
pub(crate) struct Harness {
    pub(crate) driver: Arc<Driver>,
    pub(crate) map: ShardMap,
    states: Arc<NodeStates>,
    is_over: AtomicBool,
}

impl Deref for Harness {
    type Target = Driver;

    fn deref(&self) -> &Driver {
        &self.driver
    }
}

impl Harness {
    /// A harness for a cluster that this process did not start. Every connection counts as a node that is always up,
    /// and the shard map is only a guess.
    pub(crate) fn external(recorder: Arc<Recorder>, connections: Connections) -> Self {
        let names = (1..=connections.nodes.len()).map(|number| (format!("connection {number}"), true.into()));
        let states = Arc::new(NodeStates(names.collect()));
        let map = ShardMap::initial(&connections.regions, 1);
        let driver = Driver::new(recorder, kindred_client::env::real(), connections, states.clone(), Timing::DEFAULT);
        Self { driver, map, states, is_over: false.into() }
    }

    pub(crate) fn node_count(&self) -> usize {
        self.states.0.len()
    }

    /// Whether a node is usable. False from the moment it is killed or cut off until it is ready again.
    pub(crate) fn is_up(&self, node: usize) -> bool {
        self.states.is_up(node)
    }

    /// The first node from `node` on that is up, wrapping around. If none is, `node` itself.
    pub(crate) fn next_up(&self, node: usize) -> usize {
        let count = self.node_count();
        (node..node + count).find(|next| self.is_up(next % count)).unwrap_or(node) % count
    }

    pub(crate) fn set_up(&self, node: usize, is_up: bool) {
        self.states.0[node].1.store(is_up, Ordering::Relaxed);
    }

    pub(crate) fn account_shard(&self, home: usize, account: &AccountId) -> Option<ShardId> {
        self.map.account(RegionIndex(u16::try_from(home).ok()?), account)
    }

    /// Records that `actor` is about to kill a node, and makes the clients avoid it.
    pub(crate) fn note_kill(
        &self,
        actor: &str,
        node: usize,
        point: &str,
        shard: Option<ShardId>,
        log_index: Option<u64>,
    ) {
        let shard = shard.map(|shard| shard.0);
        self.recorder
            .note(actor, Note::Kill { node: self.states.name(node), shard, point: point.to_owned(), log_index });
        self.set_up(node, false);
    }

    /// Starts a killed node and records that. The node counts as down until [`Self::set_up`].
    pub(crate) fn respawn(&self, actor: &str, cluster: &mut Cluster, node: usize) -> anyhow::Result<()> {
        cluster.nodes[node].spawn()?;
        self.recorder.note(actor, Note::Restart { node: self.states.name(node) });
        Ok(())
    }

    /// Waits until every node is ready, and lets the clients use them all.
    pub(crate) async fn await_all_up(&self, cluster: &mut Cluster, limit: Duration) -> anyhow::Result<()> {
        cluster.wait_ready(limit).await?;
        (0..self.node_count()).for_each(|node| self.set_up(node, true));
        Ok(())
    }

    /// Kills the nodes and completes the history. No graceful shutdown is needed: everything acknowledged is on disk.
    pub(crate) fn shut_down(&self, cluster: &mut Cluster) -> anyhow::Result<()> {
        cluster.kill_all();
        Ok(self.recorder.finish()?)
    }

    /// Asks the clients to finish their current operation and stop.
    pub(crate) fn end(&self) {
        self.is_over.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }
}

/// A shell that runs a script once its stdin closes: on drop, or when this process dies.
pub(crate) struct ExitHook(Child);

impl ExitHook {
    pub(crate) fn spawn(shell: &mut Command) -> std::io::Result<Self> {
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().map(Self)
    }
}

impl Drop for ExitHook {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        let _ = self.0.wait();
    }
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
