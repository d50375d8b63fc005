//! A cluster in one region whose nodes are named and configured like the pods of a StatefulSet.

use std::process::{Command, Output};
use std::sync::Arc;
use std::time::Duration;

use kindred_client::Client;
use kindred_config::{Listen, OFF};
use kindred_core::limits::NODES_PER_DIRECTORY_SHARD;
use kindred_launcher::{NodeProcess, free_ports};
use kindred_tests::{TestUsers, kindred};
use kindred_wire::net::Tcp;
use serde_json::Value;

use crate::support::{json_output, temp_dir};

pub const REGION: &str = "eu";
/// The node that [`StatefulSet::with_remote_region`] puts in the region `us`.
pub const REMOTE_NODE: usize = 5;
/// The last two only resemble the others.
const NAMES: [&str; 7] = ["kindred-0", "kindred-1", "kindred-2", "kindred-3", "kindred-4", "kindred-b-7", "kindred-08"];
const SPLIT_POLLS_MAX: u32 = 120;

pub struct StatefulSet {
    pub nodes: Vec<NodeProcess>,
    regions: &'static [&'static str],
    pub root: tempfile::TempDir,
}

impl StatefulSet {
    /// Bootstraps a cluster of the first three nodes, and waits until it is healthy.
    pub fn start() -> Self {
        let mut set = Self::new();
        set.start_nodes(0..3);
        set.wait_healthy(3);
        set
    }

    pub fn new() -> Self {
        Self::with_regions(&[REGION])
    }

    pub fn with_remote_region() -> Self {
        Self::with_regions(&[REGION, "us"])
    }

    fn with_regions(regions: &'static [&'static str]) -> Self {
        let root = temp_dir();
        let mut keys = kindred().unwrap();
        let made =
            keys.args(["keys", "new", "--regions", &regions.join(","), "--out"]).arg(root.path().join("keys")).output();
        assert!(made.unwrap().status.success());
        let ports = free_ports(3 * NAMES.len()).unwrap();
        let nodes = NAMES.iter().zip(ports.chunks(3)).map(|(name, ports)| {
            let [gateway, node, operations] = [0, 1, 2].map(|index| format!("127.0.0.1:{}", ports[index]));
            let listen = Listen { gateway, node, operations, web: OFF.into(), ..Listen::default() };
            let region = if *name == NAMES[REMOTE_NODE] { regions[regions.len() - 1] } else { REGION };
            NodeProcess::new(name, region, listen, root.path().join(name), kindred().unwrap())
        });
        Self { nodes: nodes.collect(), regions, root }
    }

    pub fn start_nodes(&mut self, ordinals: impl IntoIterator<Item = usize>) {
        for ordinal in ordinals {
            self.start_with(ordinal, "");
        }
    }

    /// Starts a node with `sections` added to its configuration. It lists all lower ordinals as peers.
    pub fn start_with(&mut self, ordinal: usize, sections: &str) {
        let peers = self.nodes[..=ordinal.clamp(2, 4)].iter().map(|peer| format!("{} = {:?}\n", peer.name, peer.peer));
        let peers: String = peers.collect();
        let NodeProcess { name, region, gateway, peer, operations, dir, .. } = &self.nodes[ordinal];
        let regions = self.regions;
        let data = dir.join("data");
        let keys = self.root.path().join("keys");
        let zone = ordinal % 3;
        let config = format!(
            "[node]\nname = {name:?}\naddress = {peer:?}\nregion = {region:?}\nzone = \"z{zone}\"\n\
             data_dir = {data:?}\nworker_threads = 1\n\
             [listen]\ngateway = {gateway:?}\nnode = {peer:?}\noperations = {operations:?}\n\
             [tls]\nmode = \"plaintext\"\nplaintext_role = \"operator\"\n\
             [raft]\nheartbeat_ms = 300\nelection_min_ms = 1500\nelection_max_ms = 2500\n\
             [cluster]\nregions = {regions:?}\nshards_per_region = 3\nkey_encryption_key = {keys:?}\n\
             bootstrap = \"auto\"\n[cluster.peers]\n{peers}{sections}"
        );
        std::fs::create_dir_all(dir).unwrap();
        std::fs::write(self.nodes[ordinal].config(), config).unwrap();
        self.nodes[ordinal].spawn().unwrap();
    }

    /// A `kindred ctl` command for the given nodes. `line` is split at spaces.
    pub fn command(&self, ordinals: &[usize], line: &str) -> Command {
        let addresses: Vec<_> = ordinals.iter().map(|ordinal| &*self.nodes[*ordinal].gateway).collect();
        let mut command = kindred().unwrap();
        command.args(["ctl", "--plaintext", "--address", &addresses.join(",")]).args(line.split(' '));
        if !line.contains("--timeout") {
            command.args(["--timeout", "90s"]);
        }
        command
    }

    /// Runs `kindred ctl` against the first three nodes, with JSON output.
    pub fn ctl(&self, line: &str) -> Output {
        self.command(&[0, 1, 2], line).args(["--output", "json"]).output().unwrap()
    }

    #[track_caller]
    pub fn json(&self, line: &str) -> Value {
        json_output(&self.ctl(line))
    }

    #[track_caller]
    pub fn shards(&self) -> Vec<Value> {
        self.json("shard list")["shards"].as_array().unwrap().clone()
    }

    /// Also waits for the splits of the account directory that follow when a cluster grows.
    #[track_caller]
    #[expect(clippy::disallowed_methods, reason = "the commands block too")]
    pub fn wait_healthy(&self, nodes: usize) -> Value {
        let needed = if nodes > NODES_PER_DIRECTORY_SHARD { nodes.div_ceil(NODES_PER_DIRECTORY_SHARD) } else { 0 };
        for _ in 0..SPLIT_POLLS_MAX {
            let is_split = needed == 0 || self.shards().iter().filter(|it| it["kind"] == "directory").count() >= needed;
            let report = self.json(&format!("status --wait --nodes {nodes}"));
            if is_split {
                return report;
            }
            std::thread::sleep(Duration::from_millis(500));
        }
        panic!("the account directory was not split into {needed} shards");
    }

    pub fn client(&self, ordinals: &[usize]) -> Client {
        let addresses: Vec<_> = ordinals.iter().map(|ordinal| self.nodes[*ordinal].gateway.clone()).collect();
        Client::connect(Arc::new(Tcp), &addresses).unwrap()
    }

    pub async fn users(&self) -> (Client, TestUsers) {
        let client = self.client(&[0, 1, 2]);
        let users = TestUsers::new(&client).await.unwrap();
        (client, users)
    }
}

impl Drop for StatefulSet {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            node.kill();
            if let (true, Ok(log)) = (std::thread::panicking(), std::fs::read_to_string(node.log())) {
                let lines: Vec<_> = log.lines().collect();
                eprintln!(
                    "--- tail of {}'s log ---\n{}",
                    node.name,
                    lines[lines.len().saturating_sub(20)..].join("\n")
                );
            }
        }
    }
}
