//! A local cluster of `kindred serve` processes for `dev`, `demo`, `chaos` and `bench`: three nodes in three regions,
//! or any number in one.

mod backend;
pub mod convergence;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use kindred_client::{Client, RetryPolicy};
use kindred_config::certificates;
use kindred_connect::registration::check_registered;
use kindred_core::env::Env;
use kindred_process::output::Exit;
use kindred_wire::caller::Role;
use kindred_wire::net::Net;
use kindred_wire::pb::admin::v1::BootstrapState;
use tokio::time::{Instant, sleep, timeout_at};

pub use self::backend::{BackendOptions, WebhookOptions};
use crate::{NodeProcess, Signal, free_ports};

/// Region names of a local cluster, in index order. Each region has one node.
pub const REGIONS: [&str; 3] = ["amsterdam", "boston", "chennai"];

/// The gateway, node, operations and web ports of a node in its own network namespace.
const PORTS: [u16; 4] = [7400, 7401, 7402, 7403];

const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const INIT_INTERVAL: Duration = Duration::from_millis(200);

/// Where the nodes run.
#[derive(Debug, Clone)]
pub enum Topology {
    /// On free loopback ports.
    Loopback,
    /// On the given addresses, in region order.
    Addresses(Vec<kindred_config::Listen>),
    /// In separate network namespaces, in region order, with cross-region Raft timings.
    Namespaces(Vec<NodeNetwork>),
}

/// The network namespace and addresses of one node.
#[derive(Debug, Clone)]
pub struct NodeNetwork {
    pub namespace: String,
    /// The node's address for clients.
    pub client_host: String,
    /// The node's address for other nodes.
    pub peer_host: String,
}

impl Topology {
    fn listen_addresses(&self, count: usize) -> anyhow::Result<Vec<kindred_config::Listen>> {
        let (hosts, ports) = match self {
            Self::Loopback => (vec![("127.0.0.1", "127.0.0.1"); count], free_ports(PORTS.len() * count)?),
            Self::Addresses(addresses) => return Ok(addresses.clone()),
            Self::Namespaces(networks) => (
                networks.iter().map(|network| (&*network.client_host, &*network.peer_host)).collect(),
                PORTS.repeat(networks.len()),
            ),
        };
        let mut ports = ports.into_iter();
        let mut next_address = |host: &str| format!("{host}:{}", ports.next().unwrap_or_default());
        let listen = |(client_host, peer_host)| kindred_config::Listen {
            gateway: next_address(client_host),
            node: next_address(peer_host),
            operations: next_address(client_host),
            web: next_address(client_host),
            backend: kindred_config::OFF.into(),
            hosts_file: None,
        };
        Ok(hosts.into_iter().map(listen).collect())
    }

    fn namespace(&self, node: usize) -> Option<&str> {
        match self {
            Self::Loopback | Self::Addresses(_) => None,
            Self::Namespaces(networks) => networks.get(node).map(|network| &*network.namespace),
        }
    }
}

pub struct Options {
    pub binary: PathBuf,
    /// Root directory for all nodes' files. `None` uses a temporary directory.
    pub data: Option<PathBuf>,
    pub failpoints: bool,
    /// The nodes' log filter. Each node logs to `node.log` in its directory.
    pub log: String,
    pub shards_per_region: u32,
    /// Overrides the default number of log entries between snapshots.
    pub snapshot_every_entries: Option<u64>,
    /// Disables TLS, so any client that reaches a port is accepted.
    pub is_plaintext: bool,
    pub worker_threads: usize,
    pub topology: Topology,
    /// Overrides the setting `account_recovery.wait`.
    pub account_recovery_wait: Option<String>,
    pub reuses_deleted_ids: bool,
    pub admission: kindred_config::Admission,
    pub backend: Option<BackendOptions>,
}

/// What an earlier start left in a cluster's root directory.
pub struct StoredLayout {
    /// In region order.
    pub addresses: Vec<kindred_config::Listen>,
    pub shards_per_region: u32,
}

impl StoredLayout {
    /// Reads the nodes' configuration files. Returns `None` unless every node has one.
    pub fn read(root: &Path) -> anyhow::Result<Option<Self>> {
        let mut layout = Self { addresses: Vec::new(), shards_per_region: 0 };
        for file in REGIONS.map(|region| root.join(format!("{region}-0/kindred.toml"))) {
            if !file.exists() {
                return Ok(None);
            }
            // Not `Config::load`, which applies environment variables that the nodes never see.
            let source = ::config::File::from(&*file).format(::config::FileFormat::Toml);
            let read = ::config::Config::builder().add_source(source).build();
            let read = read.and_then(|stored| Ok((stored.get("listen")?, stored.get("cluster.shards_per_region")?)));
            let (listen, shards) = read.with_context(|| format!("read {}", file.display()))?;
            layout.addresses.push(listen);
            layout.shards_per_region = shards;
        }
        Ok(Some(layout))
    }
}

/// Which nodes a cluster has.
#[derive(Clone, Copy, Debug)]
pub enum Layout {
    /// One node in each of [`REGIONS`].
    ThreeRegions,
    /// All nodes are in the first of [`REGIONS`]. The first `started` form the cluster, and the others join it when
    /// they are spawned.
    OneRegion { nodes: usize, started: usize },
}

impl Layout {
    pub fn regions(self) -> Vec<String> {
        let count = if matches!(self, Self::ThreeRegions) { REGIONS.len() } else { 1 };
        REGIONS[..count].iter().map(|region| (*region).to_owned()).collect()
    }

    /// Each node's name and region.
    fn nodes(self) -> Vec<(String, &'static str)> {
        match self {
            Self::ThreeRegions => REGIONS.map(|region| (format!("{region}-0"), region)).to_vec(),
            Self::OneRegion { nodes, .. } => {
                (0..nodes).map(|at| (format!("{}-{at}", REGIONS[0]), REGIONS[0])).collect()
            }
        }
    }

    fn started(self) -> usize {
        match self {
            Self::ThreeRegions => REGIONS.len(),
            Self::OneRegion { started, .. } => started,
        }
    }
}

pub struct Cluster {
    /// The node processes, in the order of [`REGIONS`], or of their numbers in one region.
    pub nodes: Vec<NodeProcess>,
    /// The directory that holds all of the cluster's files.
    pub root: PathBuf,
    /// Directory of the certificates; `None` in plaintext mode.
    pub tls: Option<PathBuf>,
    /// Connects to the nodes as a gateway.
    pub net: Arc<dyn Net>,
    // Removed on drop. Declared after `nodes`, so that the processes are killed first.
    _temporary: Option<tempfile::TempDir>,
}

impl Cluster {
    /// Starts a cluster of three regions.
    pub async fn start(options: Options, env: &Env) -> anyhow::Result<Self> {
        Self::start_with_layout(options, Layout::ThreeRegions, env).await
    }

    /// Writes each node's configuration, starts the initial nodes and waits until they serve and are registered.
    pub async fn start_with_layout(options: Options, layout: Layout, env: &Env) -> anyhow::Result<Self> {
        let (root, temporary) = match &options.data {
            Some(dir) => (dir.clone(), None),
            None => {
                let dir = tempfile::Builder::new().prefix("kindred-").tempdir()?;
                (dir.path().to_owned(), Some(dir))
            }
        };
        std::fs::create_dir_all(&root).with_context(|| format!("create {}", root.display()))?;
        let secrets = Secrets::create(&root, layout, &options, env)?;
        let net = kindred_connect::net(secrets.tls.as_deref(), Role::Gateway.name())?;
        let app = options.backend.as_ref().map(|backend| backend.write(&root)).transpose()?;
        let members = layout.nodes();
        let (backend, webhooks) = app.unwrap_or_default();
        let listens = options.topology.listen_addresses(members.len())?;
        let initial = members.iter().zip(&listens).take(layout.started());
        let peers: BTreeMap<_, _> = initial.map(|((name, _), listen)| (name.clone(), listen.node.clone())).collect();
        let mut nodes = Vec::new();
        for (index, ((name, region), listen)) in members.into_iter().zip(listens).enumerate() {
            let dir = root.join(&name);
            std::fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
            let data_dir = dir.join("data");
            let mut config = kindred_config::Config::new(
                &name,
                region,
                data_dir,
                layout.regions(),
                peers.clone(),
                secrets.keks.clone(),
            )?;
            config.node.address = (index >= layout.started()).then(|| listen.node.clone());
            config.node.worker_threads = options.worker_threads;
            config.listen = listen;
            config.cluster.shards_per_region = options.shards_per_region;
            config.tls = Some(secrets.tls_config(&name));
            config.accounts.reuse_deleted_ids = options.reuses_deleted_ids;
            config.account_recovery = account_recovery_config(&options);
            config.backend = backend.clone();
            config.webhooks = webhooks.clone();
            config.admission = options.admission;
            config.raft = raft_config(&options);
            config.telemetry.log.clone_from(&options.log);
            config.testing.points = options.failpoints;
            config.check().map_err(Exit::usage)?;
            let path = dir.join("kindred.toml");
            std::fs::write(&path, config.to_toml()?).with_context(|| format!("write {}", path.display()))?;
            let command = crate::command(&options.binary, options.topology.namespace(index));
            nodes.push(NodeProcess::new(&name, region, config.listen, dir, command));
        }
        let mut cluster = Self { nodes, root: root.clone(), tls: secrets.tls, net, _temporary: temporary };
        cluster.nodes.iter_mut().take(layout.started()).try_for_each(NodeProcess::spawn)?;
        let deadline = Instant::now() + START_TIMEOUT;
        let operator = kindred_connect::net(cluster.tls.as_deref(), Role::Operator.name())?;
        let first = cluster.nodes.first().context("a cluster needs a node")?.gateway.clone();
        tokio::select! {
            ready = cluster.wait_ready(START_TIMEOUT) => ready?,
            Err(error) = request_bootstrap(operator, first) => return Err(error),
        }
        cluster.wait_registered(deadline).await?;
        Ok(cluster)
    }

    async fn wait_registered(&self, deadline: Instant) -> anyhow::Result<()> {
        let net = kindred_connect::net(self.tls.as_deref(), Role::Operator.name())?;
        for node in self.nodes.iter().filter(|node| node.pid().is_some()) {
            let operator = Client::connect(net.clone(), std::slice::from_ref(&node.gateway))?;
            let mut cause = format!("node {} does not answer", node.name);
            let poll = async {
                while let Err(latest) = check_registered(&operator, &node.name).await {
                    cause = latest;
                    sleep(POLL_INTERVAL).await;
                }
            };
            if timeout_at(deadline, poll).await.is_err() {
                bail!("waited {} s for the cluster: {cause}; see {}", START_TIMEOUT.as_secs(), node.log().display());
            }
        }
        Ok(())
    }

    pub fn gateways(&self) -> Vec<String> {
        self.nodes.iter().map(|n| n.gateway.clone()).collect()
    }

    /// A client of all started nodes with the operator's role.
    pub fn operator(&self) -> anyhow::Result<Client> {
        let started = self.nodes.iter().filter(|node| node.pid().is_some());
        let gateways: Vec<_> = started.map(|node| node.gateway.clone()).collect();
        Ok(Client::connect(kindred_connect::net(self.tls.as_deref(), Role::Operator.name())?, &gateways)?)
    }

    /// Waits until every started node reports `SERVING` over gRPC health.
    pub async fn wait_ready(&mut self, timeout: Duration) -> anyhow::Result<()> {
        let deadline = Instant::now() + timeout;
        for node in self.nodes.iter_mut().filter(|node| node.pid().is_some()) {
            let Ok(serving) = timeout_at(deadline, wait_serving(node, &self.net)).await else {
                bail!("waited {} s for node {} to serve; see {}", timeout.as_secs(), node.name, node.log().display())
            };
            serving?;
        }
        Ok(())
    }

    /// Simulates a power failure: sends SIGKILL to all nodes at once.
    pub fn kill_all(&mut self) {
        crate::kill_all(&mut self.nodes);
    }

    /// Sends SIGTERM to all nodes, and kills those that are still running when the timeout expires.
    pub async fn stop(&mut self, timeout: Duration) {
        for node in &mut self.nodes {
            let _ = node.signal(Signal::TERM);
        }
        let deadline = Instant::now() + timeout;
        while self.nodes.iter_mut().any(NodeProcess::is_running) && Instant::now() < deadline {
            sleep(Duration::from_millis(20)).await;
        }
        self.kill_all();
    }
}

/// Does what `kindred ctl init` does whenever the node at `address` waits for it. No second cluster can result, because
/// the data of all nodes is in one directory.
async fn request_bootstrap(net: Arc<dyn Net>, address: String) -> anyhow::Result<Infallible> {
    loop {
        sleep(INIT_INTERVAL).await;
        let once = RetryPolicy { attempts: 1, ..RetryPolicy::default() };
        let client = Client::connect(net.clone(), std::slice::from_ref(&address))?.with_retry_policy(once);
        // The node may not listen yet. If the calls keep failing, the wait for its readiness times out.
        if client.init_cluster(true).await.is_ok_and(|reply| reply.state() == BootstrapState::AwaitingInit) {
            let _ = client.init_cluster(false).await;
        }
    }
}

/// Polls a node's health until it is serving. Fails if the process exits.
async fn wait_serving(node: &mut NodeProcess, net: &Arc<dyn Net>) -> anyhow::Result<()> {
    loop {
        if !node.is_running() {
            // A temporary log is deleted before anyone can read it.
            let log = std::fs::read_to_string(node.log()).unwrap_or_default();
            let cause = log.lines().last().unwrap_or_default();
            bail!("node {} exited during startup; the last line of {} is: {cause}", node.name, node.log().display());
        }
        if node.health(net.clone()).await.is_ok() {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
}

struct Secrets {
    keks: PathBuf,
    tls: Option<PathBuf>,
}

impl Secrets {
    /// Creates the key file if it is missing, and reissues the certificates.
    fn create(root: &Path, layout: Layout, options: &Options, env: &Env) -> anyhow::Result<Self> {
        let keks = root.join("key-encryption-key");
        if !keks.exists() {
            // The nodes' own program writes it, because that may be of another release.
            let mut command = crate::command(&options.binary, None);
            command.args(["keys", "new", "--regions", &layout.regions().join(","), "--out"]).arg(&keks);
            let output = command.output().with_context(|| format!("run {}", options.binary.display()))?;
            ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
        }
        let tls = (!options.is_plaintext).then(|| root.join("tls"));
        if let Some(dir) = &tls {
            let nodes: Vec<_> = layout.nodes().into_iter().map(|(name, _)| name).collect();
            certificates::generate(dir, certificates::TRUST_DOMAIN, &nodes, env)?;
        }
        Ok(Self { keks, tls })
    }

    fn tls_config(&self, node: &str) -> kindred_config::Tls {
        match &self.tls {
            Some(dir) => kindred_config::Tls::mutual(certificates::files(dir, node)),
            // Plaintext callers have no identity, and `ctl` needs the operator role.
            None => kindred_config::Tls::plaintext(Role::Operator),
        }
    }
}

fn account_recovery_config(options: &Options) -> kindred_config::AccountRecovery {
    options.account_recovery_wait.clone().map(|wait| kindred_config::AccountRecovery { wait }).unwrap_or_default()
}

fn raft_config(options: &Options) -> kindred_config::Raft {
    let defaults = match options.topology {
        Topology::Loopback | Topology::Addresses(_) => kindred_config::Raft::default(),
        Topology::Namespaces(_) => kindred_config::Raft::across_regions(),
    };
    kindred_config::Raft {
        snapshot_every_entries: options.snapshot_every_entries.unwrap_or(defaults.snapshot_every_entries),
        ..defaults
    }
}
