//! A test cluster: three `kindred serve` processes in three regions, on free loopback ports, in a temporary directory.

use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use kindred_client::{Client, RetryPolicy};
use kindred_config::Listen;
pub use kindred_config::certificates::files;
use kindred_connect::registration::check_registered;
use kindred_core::cluster::shard_map::ShardMap;
pub use kindred_launcher::cluster::REGIONS;
use kindred_launcher::{NodeProcess, free_ports};
use kindred_wire::net::{Net, Tcp};
use kindred_wire::tls::{Files, Tls};

use crate::failpoints::{self, Replicas};
use crate::{WAIT_TIMEOUT, eventually, trace};

/// Name of the node that [`Cluster::add`] starts. Every test cluster has a certificate for it.
pub const EXTRA_NODE: &str = "amsterdam-1";

/// Retries long enough to outlast restarts and elections.
const RETRY_POLICY: RetryPolicy = RetryPolicy {
    attempts: 150,
    attempt: Duration::from_secs(10),
    pause: Duration::from_millis(50),
    pause_max: Duration::from_millis(300),
};

#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The nodes' `raft.snapshot_every_entries` setting.
    pub snapshot_every: u64,
    /// Runs every node under strace.
    pub is_traced: bool,
    pub is_plaintext: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self { snapshot_every: 20_000, is_traced: false, is_plaintext: false }
    }
}

/// A running cluster. Dropping it kills its processes, removes its files and, on a panic, prints the logs' tails.
pub struct Cluster {
    /// The cluster's nodes, in region order.
    pub nodes: Vec<Node>,
    /// Connects to the nodes as a gateway.
    pub net: Arc<dyn Net>,
    options: Options,
    root: tempfile::TempDir,
}

/// A [`NodeProcess`] with the probes that tests need.
pub struct Node {
    process: NodeProcess,
    net: Arc<dyn Net>,
}

impl Deref for Node {
    type Target = NodeProcess;

    fn deref(&self) -> &NodeProcess {
        &self.process
    }
}

impl DerefMut for Node {
    fn deref_mut(&mut self) -> &mut NodeProcess {
        &mut self.process
    }
}

impl Cluster {
    /// Starts three nodes and waits until each leads its region's shard, so no leadership transfer is pending.
    pub async fn start(options: Options) -> anyhow::Result<Self> {
        Self::start_with(options, |_| {}).await
    }

    /// Like [`Self::start`], and passes each node to `adjust` before it runs.
    pub async fn start_with(options: Options, mut adjust: impl FnMut(&mut Node)) -> anyhow::Result<Self> {
        let root = tempfile::Builder::new().prefix("kindred-test-").tempdir()?;
        make_secrets(root.path())?;
        let net = net_as(root.path(), options, "gateway")?;
        let names = REGIONS.map(|region| format!("{region}-0"));
        let mut ports = free_ports(4 * REGIONS.len())?;
        let peers = ports.split_off(3 * REGIONS.len());
        let peer_addresses: Vec<_> =
            names.iter().zip(&peers).map(|(name, port)| (&**name, format!("127.0.0.1:{port}"))).collect();
        let mut cluster = Self { nodes: Vec::new(), net, options, root };
        for ((region, node_ports), (name, peer)) in REGIONS.iter().zip(ports.chunks_exact(3)).zip(&peer_addresses) {
            let node = cluster
                .prepare_node(NodeSpec { name, dir_name: name, region, peer, peers: &peer_addresses }, node_ports)?;
            cluster.nodes.push(node);
        }
        for node in &mut cluster.nodes {
            adjust(node);
            node.spawn()?;
        }
        cluster.wait_stable().await?;
        Ok(cluster)
    }

    /// Starts the extra node, with one existing node as its only peer. Does not wait until it serves.
    pub fn add(&mut self, region: &str, seed: usize) -> anyhow::Result<()> {
        let ports = free_ports(4)?;
        let peer = format!("127.0.0.1:{}", ports[3]);
        let seed = &self.nodes[seed];
        let peer_addresses = [(&*seed.name, seed.peer.clone())];
        let spec = NodeSpec { name: EXTRA_NODE, dir_name: EXTRA_NODE, region, peer: &peer, peers: &peer_addresses };
        let mut node = self.prepare_node(spec, &ports[..3])?;
        node.spawn()?;
        self.nodes.push(node);
        Ok(())
    }

    /// Starts a second process under the name of `node`, with its own directory and ports and one configured peer.
    pub fn add_duplicate(&mut self, node: usize, seed: usize) -> anyhow::Result<()> {
        let ports = free_ports(4)?;
        let peer = format!("127.0.0.1:{}", ports[3]);
        let seed = &self.nodes[seed];
        let name = &self.nodes[node].name;
        let peer_addresses = [(&*seed.name, seed.peer.clone())];
        let spec = NodeSpec { name, dir_name: "duplicate", region: REGIONS[node], peer: &peer, peers: &peer_addresses };
        let mut duplicate = self.prepare_node(spec, &ports[..3])?;
        duplicate.spawn()?;
        self.nodes.push(duplicate);
        Ok(())
    }

    /// Writes a node's configuration and prepares its process. The ports are for gateway, operations and web.
    fn prepare_node(&self, spec: NodeSpec<'_>, node_ports: &[u16]) -> anyhow::Result<Node> {
        let dir = self.root.path().join(spec.dir_name);
        std::fs::create_dir_all(&dir)?;
        std::fs::write(dir.join("kindred.toml"), config_toml(self.root.path(), &spec, node_ports, self.options))?;
        let [gateway, operations, web] = [0, 1, 2].map(|index| format!("127.0.0.1:{}", node_ports[index]));
        let listen = Listen { gateway, node: spec.peer.to_owned(), operations, web, ..Listen::default() };
        let mut command = crate::kindred()?;
        if self.options.is_traced {
            command = trace::under_strace(&command, &dir);
        }
        let mut process = NodeProcess::new(spec.name, spec.region, listen, dir, command);
        process.is_wrapped = self.options.is_traced;
        Ok(Node { process, net: self.net.clone() })
    }

    pub async fn wait_serving(&mut self) -> anyhow::Result<()> {
        for node in self.nodes.iter_mut().filter(|node| node.pid().is_some()) {
            eventually(&format!("{} to serve", node.name), WAIT_TIMEOUT, async || node.check_health().await).await?;
        }
        Ok(())
    }

    async fn wait_stable(&mut self) -> anyhow::Result<()> {
        self.wait_serving().await?;
        for node in 0..REGIONS.len() {
            self.wait_home_leader(node).await?;
        }
        let net = net_as(self.root.path(), self.options, "operator")?;
        // A plaintext cluster accepts no operator.
        for node in self.nodes.iter().filter(|_| !self.options.is_plaintext) {
            let operator = Client::connect(net.clone(), std::slice::from_ref(&node.gateway))?;
            eventually("the nodes to register", WAIT_TIMEOUT, async || check_registered(&operator, &node.name).await)
                .await?;
        }
        self.wait_serving().await
    }

    /// Returns a client that tries these nodes in order and retries until one responds.
    pub fn client(&self, nodes: &[usize]) -> anyhow::Result<Client> {
        Ok(self.connect(nodes)?.with_retry_policy(RETRY_POLICY))
    }

    pub fn single_attempt_client(&self, node: usize) -> anyhow::Result<Client> {
        let policy = RetryPolicy { attempts: 1, attempt: Duration::from_secs(30), ..RETRY_POLICY };
        Ok(self.connect(&[node])?.with_retry_policy(policy))
    }

    fn connect(&self, nodes: &[usize]) -> anyhow::Result<Client> {
        let gateways: Vec<_> = nodes.iter().map(|node| self.nodes[*node].gateway.clone()).collect();
        Ok(Client::connect(self.net.clone(), &gateways)?)
    }

    pub fn shard_map(&self) -> ShardMap {
        ShardMap::initial(&REGIONS.map(String::from), 1)
    }

    /// Simulates a power failure: sends SIGKILL to all nodes at once.
    pub fn kill_all(&mut self) {
        kindred_launcher::kill_all(self.nodes.iter_mut().map(|node| &mut node.process));
    }

    /// Waits until these nodes agree on each shard's leader, term and applied index, and all cluster nodes are voters.
    pub async fn wait_converged(&self, nodes: &[usize]) -> anyhow::Result<Vec<Replicas>> {
        let shards = self.shard_map().shards().len();
        let mut names: Vec<_> = self.nodes.iter().map(|node| &node.name).collect();
        names.sort();
        eventually("the replicas to converge", WAIT_TIMEOUT, async || {
            let requests = nodes.iter().map(|node| self.nodes[*node].status());
            let statuses: Vec<Replicas> = futures::future::try_join_all(requests).await?;
            let is_converged = statuses.iter().all(|replicas| {
                // A cluster that has had more than three nodes also has directory shards.
                replicas.len() >= shards
                    && replicas.keys().eq(statuses[0].keys())
                    && replicas.iter().all(|(shard, replica)| {
                        let first = &statuses[0][shard];
                        let mut voters = replica.voters.clone();
                        voters.sort();
                        !replica.leader.is_empty()
                            && (&replica.leader, replica.term) == (&first.leader, first.term)
                            && replica.applied_index == first.applied_index
                            && voters.iter().eq(names.iter().copied())
                    })
            });
            if is_converged { Ok(statuses) } else { Err(format!("{statuses:?}")) }
        })
        .await
    }

    /// Waits until the node leads its own region's shard.
    pub async fn wait_home_leader(&self, node: usize) -> anyhow::Result<()> {
        let home = self.shard_map().regions[node].shards[0].0;
        eventually("the node to lead its region's shard", WAIT_TIMEOUT, async || {
            let statuses = self.wait_converged(&[0, 1, 2]).await.map_err(|error| error.to_string())?;
            let leader = &statuses[node][&home.0].leader;
            if *leader == self.nodes[node].name { Ok(()) } else { Err(format!("{leader} leads shard {home}")) }
        })
        .await
    }

    pub fn set_net(&mut self, net: &Arc<dyn Net>) {
        self.net = net.clone();
        for node in &mut self.nodes {
            node.net = net.clone();
        }
    }

    pub fn tls_dir(&self) -> PathBuf {
        self.root.path().join("tls")
    }

    pub fn trace(&self, node: usize) -> anyhow::Result<Vec<trace::Call>> {
        trace::read(&self.nodes[node].dir)
    }

    pub fn root(&self) -> &Path {
        self.root.path()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            node.kill();
            if std::thread::panicking() {
                eprintln!("--- tail of {}'s log ---\n{}", node.name, node.log_tail(40));
            }
        }
    }
}

impl Node {
    pub async fn wait_exit(&mut self, timeout: Duration) -> anyhow::Result<ExitStatus> {
        eventually(&format!("{} to exit", self.name), timeout, async || {
            self.try_wait().map_err(|error| error.to_string())?.ok_or_else(|| "it is still running".to_owned())
        })
        .await
    }

    pub fn wipe(&mut self) -> anyhow::Result<()> {
        anyhow::ensure!(!self.is_running(), "{} is still running", self.name);
        std::fs::remove_dir_all(self.dir.join("data")).with_context(|| format!("wipe {}", self.name))
    }

    pub async fn status(&self) -> Result<Replicas, String> {
        failpoints::status(self.net.clone(), &self.gateway).await
    }

    pub async fn check_health(&mut self) -> Result<(), String> {
        if !self.is_running() {
            return Err(format!("the process has exited\n{}", self.log_tail(20)));
        }
        self.health(self.net.clone()).await.map_err(|error| format!("{error:#}"))
    }

    fn log_tail(&self, lines: usize) -> String {
        let text = std::fs::read_to_string(self.log()).unwrap_or_default();
        let all: Vec<_> = text.lines().collect();
        all[all.len().saturating_sub(lines)..].join("\n")
    }
}

/// Creates a new CA in `dir`, with certificates for all nodes, a gateway and an operator.
pub fn make_certificates(dir: &Path) -> anyhow::Result<()> {
    let nodes = format!("{},{EXTRA_NODE}", REGIONS.map(|region| format!("{region}-0")).join(","));
    let output = crate::kindred()?.args(["certificates", "--nodes", &nodes, "--out"]).arg(dir).output()?;
    anyhow::ensure!(output.status.success(), "{output:?}");
    Ok(())
}

fn make_secrets(root: &Path) -> anyhow::Result<()> {
    let mut command = crate::kindred()?;
    let output =
        command.args(["keys", "new", "--regions", &REGIONS.join(","), "--out"]).arg(root.join("keys")).output()?;
    anyhow::ensure!(output.status.success(), "{output:?}");
    make_certificates(&root.join("tls"))
}

fn net_as(root: &Path, options: Options, holder: &str) -> anyhow::Result<Arc<dyn Net>> {
    if options.is_plaintext {
        return Ok(Arc::new(Tcp));
    }
    Ok(Arc::new(Tls::new(Arc::new(Tcp), files(&root.join("tls"), holder))?))
}

struct NodeSpec<'a> {
    name: &'a str,
    dir_name: &'a str,
    region: &'a str,
    peer: &'a str,
    peers: &'a [(&'a str, String)],
}

fn config_toml(root: &Path, spec: &NodeSpec<'_>, node_ports: &[u16], options: Options) -> String {
    let NodeSpec { name, dir_name, region, peer, peers: peer_addresses } = spec;
    let peer_addresses = peer_addresses.iter().map(|(name, address)| format!("{name} = {address:?}\n"));
    let Files { certificate, key, trust } = files(&root.join("tls"), name);
    let tls = match options.is_plaintext {
        true => "mode = \"plaintext\"\n".to_owned(),
        false => format!(
            "mode = \"mutual\"\ncertificate = {certificate:?}\nkey = {key:?}\ntrust = {trust:?}\n\
             reload_interval_ms = 200\n"
        ),
    };
    format!(
        "[node]\nname = {name:?}\naddress = {peer:?}\nregion = {region:?}\ndata_dir = {data:?}\nworker_threads = 1\n\n\
         [listen]\ngateway = \"127.0.0.1:{gateway}\"\nnode = {peer:?}\n\
         operations = \"127.0.0.1:{operations}\"\nweb = \"127.0.0.1:{web}\"\n\n\
         [tokens]\nissuer = \"https://tokens.example\"\nstatus_lists = true\n\n\
         [cluster]\nregions = {REGIONS:?}\nkey_encryption_key = {keys:?}\nbootstrap = \"auto\"\n\n\
         [cluster.peers]\n{book}\n[tls]\n{tls}\n\
         [raft]\nsnapshot_every_entries = {snapshots}\n\n\
         [telemetry]\nlog = \"info,openraft=error\"\n\n[testing]\npoints = true\n",
        data = root.join(dir_name).join("data"),
        gateway = node_ports[0],
        operations = node_ports[1],
        web = node_ports[2],
        keys = root.join("keys"),
        book = peer_addresses.collect::<String>(),
        snapshots = options.snapshot_every,
    )
}
