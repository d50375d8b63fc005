//! A cluster of three `kindred serve` processes in three regions, from generated TOML, on free loopback ports, under a
//! directory of its own.

use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
pub use kindred_cli::certificates::files;
pub use kindred_cli::cluster::REGIONS;
use kindred_cli::config::Listen;
use kindred_cli::launcher::{self, NodeProcess, free_ports};
use kindred_client::{Client, Patience};
use kindred_core::map::ShardMap;
use kindred_wire::net::{Net, Tcp};
use kindred_wire::tls::{Files, Tls};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::points::{self, Replicas};
use crate::{SOON, eventually, trace};

/// The node that [`Cluster::add`] starts; there is a certificate for it.
pub const NEWCOMER: &str = "amsterdam-1";

/// Clusters of one test process at a time: three nodes want a core, and a starved one only slows what is tested.
static TURNS: Semaphore = Semaphore::const_new(2);

/// For calls that must be answered in the end, whoever is down just now.
const PATIENT: Patience = Patience {
    attempts: 150,
    attempt: Duration::from_secs(10),
    pause: Duration::from_millis(50),
    pause_max: Duration::from_millis(300),
};

/// How it is started.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// `raft.snapshot_every_entries`.
    pub snapshot_every: u64,
    /// Runs every node under strace.
    pub is_traced: bool,
    /// No TLS.
    pub is_plaintext: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self { snapshot_every: 20_000, is_traced: false, is_plaintext: false }
    }
}

/// A running cluster. Dropping it kills its processes and removes its files; while a test panics it first prints the ends
/// of the nodes' logs.
pub struct Cluster {
    /// By index of their region.
    pub nodes: Vec<Node>,
    /// Sockets of a gateway.
    pub net: Arc<dyn Net>,
    options: Options,
    root: tempfile::TempDir,
    _turn: SemaphorePermit<'static>,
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
    /// Three nodes that serve, each the leader of its region: no hand-over is still to come.
    pub async fn start(options: Options) -> anyhow::Result<Self> {
        let turn = TURNS.acquire().await?;
        let root = tempfile::Builder::new().prefix("kindred-test-").tempdir()?;
        make_secrets(root.path())?;
        let net = gateway_net(root.path(), options)?;
        let names = REGIONS.map(|region| format!("{region}-0"));
        let mut ports = free_ports(4 * REGIONS.len())?;
        let peers = ports.split_off(3 * REGIONS.len());
        let book: Vec<_> =
            names.iter().zip(&peers).map(|(name, port)| (&**name, format!("127.0.0.1:{port}"))).collect();
        let mut cluster = Self { nodes: Vec::new(), net, options, root, _turn: turn };
        for ((region, mine), (name, peer)) in REGIONS.iter().zip(ports.chunks_exact(3)).zip(&book) {
            let node = cluster.make(Place { name, home: name, region, peer, book: &book }, mine)?;
            cluster.nodes.push(node);
        }
        for node in &mut cluster.nodes {
            node.spawn()?;
        }
        cluster.rests().await?;
        Ok(cluster)
    }

    /// Starts one more node, [`NEWCOMER`], which knows of one other. Returns before it serves.
    pub fn add(&mut self, region: &str, known: usize) -> anyhow::Result<()> {
        let ports = free_ports(4)?;
        let (peer, known) = (format!("127.0.0.1:{}", ports[3]), &self.nodes[known]);
        let book = [(&*known.name, known.peer.clone())];
        let place = Place { name: NEWCOMER, home: NEWCOMER, region, peer: &peer, book: &book };
        let mut node = self.make(place, &ports[..3])?;
        node.spawn()?;
        self.nodes.push(node);
        Ok(())
    }

    /// Starts another process under the name of `node`, with a directory and ports of its own, which knows of one other.
    pub fn imitate(&mut self, node: usize, known: usize) -> anyhow::Result<()> {
        let ports = free_ports(4)?;
        let (peer, known, name) = (format!("127.0.0.1:{}", ports[3]), &self.nodes[known], &self.nodes[node].name);
        let book = [(&*known.name, known.peer.clone())];
        let place = Place { name, home: "imitation", region: REGIONS[node], peer: &peer, book: &book };
        let mut imitation = self.make(place, &ports[..3])?;
        imitation.spawn()?;
        self.nodes.push(imitation);
        Ok(())
    }

    /// Writes the node's configuration. Of `mine`, the first port is for gateways, then come operations and keys.
    fn make(&self, place: Place<'_>, mine: &[u16]) -> anyhow::Result<Node> {
        let dir = self.root.path().join(place.home);
        std::fs::create_dir_all(&dir)?;
        std::fs::write(dir.join("kindred.toml"), configuration(self.root.path(), &place, mine, self.options))?;
        let [gateway, operations, web] = [0, 1, 2].map(|at| format!("127.0.0.1:{}", mine[at]));
        let listen = Listen { gateway, node: place.peer.to_owned(), operations, web };
        let mut command = crate::kindred()?;
        if self.options.is_traced {
            command = trace::under_strace(&command, &dir);
        }
        let mut process = NodeProcess::new(place.name, place.region, listen, dir, command);
        process.is_wrapped = self.options.is_traced;
        Ok(Node { process, net: self.net.clone() })
    }

    /// Waits until every process that was started serves.
    pub async fn serves(&mut self) -> anyhow::Result<()> {
        for node in self.nodes.iter_mut().filter(|node| node.pid().is_some()) {
            eventually(&format!("{} to serve", node.name), SOON, async || node.check_health().await).await?;
        }
        Ok(())
    }

    /// Waits until all three serve, and every leader has gone home.
    async fn rests(&mut self) -> anyhow::Result<()> {
        self.serves().await?;
        for node in 0..REGIONS.len() {
            self.leads_at_home(node).await?;
        }
        self.serves().await
    }

    /// A client that asks these nodes, in this order, until somebody answers.
    pub fn client(&self, nodes: &[usize]) -> anyhow::Result<Client> {
        Ok(self.connect(nodes)?.with_patience(PATIENT))
    }

    /// A client that asks this node once.
    pub fn once(&self, node: usize) -> anyhow::Result<Client> {
        let patience = Patience { attempts: 1, attempt: Duration::from_secs(30), ..PATIENT };
        Ok(self.connect(&[node])?.with_patience(patience))
    }

    fn connect(&self, nodes: &[usize]) -> anyhow::Result<Client> {
        let gateways: Vec<_> = nodes.iter().map(|node| self.nodes[*node].gateway.clone()).collect();
        Ok(Client::connect(self.net.clone(), &gateways)?)
    }

    /// Which shard owns what.
    pub fn map(&self) -> ShardMap {
        ShardMap::fixed(&REGIONS.map(String::from), 1)
    }

    /// SIGKILL to all before any of them is waited for, as when the power fails.
    pub fn kill_all(&mut self) {
        launcher::kill_all(self.nodes.iter_mut().map(|node| &mut node.process));
    }

    /// Waits until these nodes agree, for every shard, on its leader, on all nodes of the cluster, which are three, as its
    /// voters, and on the last entry applied.
    pub async fn level(&self, nodes: &[usize]) -> anyhow::Result<Vec<Replicas>> {
        let shards = self.map().shards().len();
        let mut names: Vec<_> = self.nodes.iter().map(|node| &node.name).collect();
        names.sort();
        eventually("the replicas to be level", SOON, async || {
            let asked = nodes.iter().map(|node| self.nodes[*node].status());
            let seen: Vec<Replicas> = futures::future::try_join_all(asked).await?;
            let is_level = seen.iter().all(|replicas| {
                replicas.len() == shards
                    && replicas.iter().all(|(shard, replica)| {
                        let first = &seen[0][shard];
                        let mut voters = replica.voters.clone();
                        voters.sort();
                        !replica.leader.is_empty()
                            && (&replica.leader, replica.term) == (&first.leader, first.term)
                            && replica.applied_index == first.applied_index
                            && voters.iter().eq(names.iter().copied())
                    })
            });
            if is_level { Ok(seen) } else { Err(format!("{seen:?}")) }
        })
        .await
    }

    /// Waits until the node leads its own region's shard.
    pub async fn leads_at_home(&self, node: usize) -> anyhow::Result<()> {
        let home = self.map().regions[node].shards[0].0;
        eventually("the leader to go home", SOON, async || {
            let seen = self.level(&[0, 1, 2]).await.map_err(|error| error.to_string())?;
            let leader = &seen[node][&home.0].leader;
            if *leader == self.nodes[node].name { Ok(()) } else { Err(format!("{leader} leads shard {home}")) }
        })
        .await
    }

    /// From now on everything here is called with these sockets.
    pub fn set_net(&mut self, net: &Arc<dyn Net>) {
        self.net = net.clone();
        for node in &mut self.nodes {
            node.net = net.clone();
        }
    }

    /// Where the certificates are.
    pub fn tls(&self) -> PathBuf {
        self.root.path().join("tls")
    }

    /// The system calls of a node so far, if it is traced.
    pub fn trace(&self, node: usize) -> anyhow::Result<Vec<trace::Call>> {
        trace::read(&self.nodes[node].dir)
    }

    /// Its directory.
    pub fn root(&self) -> &Path {
        self.root.path()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            node.kill();
            if std::thread::panicking() {
                eprintln!("--- the end of {}'s log ---\n{}", node.name, node.log_end(40));
            }
        }
    }
}

impl Node {
    /// Waits for the process to exit by itself.
    pub async fn ended(&mut self, within: Duration) -> anyhow::Result<ExitStatus> {
        eventually(&format!("{} to exit", self.name), within, async || {
            self.try_wait().map_err(|error| error.to_string())?.ok_or_else(|| "it is still running".to_owned())
        })
        .await
    }

    /// Removes everything that the node has on its disk.
    pub fn wipe(&mut self) -> anyhow::Result<()> {
        anyhow::ensure!(!self.running(), "{} still runs", self.name);
        std::fs::remove_dir_all(self.dir.join("data")).with_context(|| format!("wipe {}", self.name))
    }

    /// Who leads, as this node sees it, and how far its replicas are.
    pub async fn status(&self) -> Result<Replicas, String> {
        points::status(self.net.clone(), &self.gateway).await
    }

    /// Ok once it says SERVING.
    pub async fn check_health(&mut self) -> Result<(), String> {
        if !self.running() {
            return Err(format!("the process has ended\n{}", self.log_end(20)));
        }
        self.health(self.net.clone()).await.map_err(|error| format!("{error:#}"))
    }

    fn log_end(&self, lines: usize) -> String {
        let text = std::fs::read_to_string(self.log()).unwrap_or_default();
        let all: Vec<_> = text.lines().collect();
        all[all.len().saturating_sub(lines)..].join("\n")
    }
}

/// An authority of its own in `dir`, with certificates for everybody.
pub fn make_certificates(dir: &Path) -> anyhow::Result<()> {
    let nodes = format!("{},{NEWCOMER}", REGIONS.map(|region| format!("{region}-0")).join(","));
    let ran = crate::kindred()?.args(["certificates", "--nodes", &nodes, "--out"]).arg(dir).output()?;
    anyhow::ensure!(ran.status.success(), "{ran:?}");
    Ok(())
}

/// Keys of all regions and certificates for everybody, by the commands that everybody has.
fn make_secrets(root: &Path) -> anyhow::Result<()> {
    let mut command = crate::kindred()?;
    let ran =
        command.args(["keys", "new", "--regions", &REGIONS.join(","), "--out"]).arg(root.join("keys")).output()?;
    anyhow::ensure!(ran.status.success(), "{ran:?}");
    make_certificates(&root.join("tls"))
}

/// Sockets of a gateway.
fn gateway_net(root: &Path, options: Options) -> anyhow::Result<Arc<dyn Net>> {
    if options.is_plaintext {
        return Ok(Arc::new(Tcp));
    }
    Ok(Arc::new(Tls::new(Arc::new(Tcp), files(&root.join("tls"), "gateway"))?))
}

/// Who a node is, and which nodes its configuration names.
struct Place<'a> {
    name: &'a str,
    /// Its directory.
    home: &'a str,
    region: &'a str,
    peer: &'a str,
    book: &'a [(&'a str, String)],
}

/// The configuration of a node, which listens on three ports beside that for its peers.
fn configuration(root: &Path, place: &Place<'_>, mine: &[u16], options: Options) -> String {
    let Place { name, home, region, peer, book } = place;
    let book = book.iter().map(|(name, address)| format!("{name} = {address:?}\n"));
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
         [cluster]\nregions = {REGIONS:?}\nkey_encryption_key = {keys:?}\n\n\
         [cluster.peers]\n{book}\n[tls]\n{tls}\n\
         [raft]\nsnapshot_every_entries = {snapshots}\n\n\
         [telemetry]\nlog = \"info,openraft=error\"\n\n[testing]\npoints = true\n",
        data = root.join(home).join("data"),
        gateway = mine[0],
        operations = mine[1],
        web = mine[2],
        keys = root.join("keys"),
        book = book.collect::<String>(),
        snapshots = options.snapshot_every,
    )
}
