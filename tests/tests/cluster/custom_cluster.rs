//! Nodes in one region whose certificates, peers and start-up order a test chooses.

use std::path::{Path, PathBuf};
use std::process::Output;

use kindred_config::{Listen, OFF};
use kindred_launcher::{NodeProcess, free_ports};
use kindred_tests::kindred;

use crate::support::{temp_dir, wait_for, wait_ready};

pub struct CustomCluster {
    pub nodes: Vec<NodeProcess>,
    root: tempfile::TempDir,
}

impl CustomCluster {
    /// Prepares the nodes and a key file. Nothing is configured or started.
    pub fn new(names: &[&str]) -> Self {
        let mut cluster = Self { nodes: Vec::new(), root: temp_dir() };
        cluster.succeed("keys new --regions eu --out keys");
        for (name, ports) in names.iter().zip(free_ports(3 * names.len()).unwrap().chunks_exact(3)) {
            let [gateway, node, operations] = [0, 1, 2].map(|index| format!("127.0.0.1:{}", ports[index]));
            let listen = Listen { gateway, node, operations, web: OFF.into(), ..Listen::default() };
            let mut command = kindred().unwrap();
            std::fs::create_dir(cluster.path(name)).unwrap();
            command.current_dir(cluster.root());
            let process = NodeProcess::new(name, "eu", listen, cluster.path(name), command);
            cluster.nodes.push(process);
        }
        cluster
    }

    /// The working directory of every node and command.
    pub fn root(&self) -> &Path {
        self.root.path()
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.root().join(name)
    }

    /// Writes a node's configuration. The first `peers` nodes are its peers, and `tls` ends the `[tls]` section.
    /// An empty `bootstrap` leaves that key at its default.
    pub fn configure(&self, node: usize, peers: usize, bootstrap: &str, tls: &str) {
        let NodeProcess { name, gateway, peer, operations, .. } = &self.nodes[node];
        let peers = Vec::from_iter(self.nodes[..peers].iter().map(|node| format!("{} = '{}'", node.name, node.peer)));
        let bootstrap = if bootstrap.is_empty() { String::new() } else { format!("bootstrap = '{bootstrap}'\n") };
        let config = format!(
            "node = {{ name = '{name}', address = '{peer}', region = 'eu', data_dir = '{name}/data', \
             worker_threads = 1 }}\n\
             listen = {{ gateway = '{gateway}', node = '{peer}', operations = '{operations}' }}\n\
             [cluster]\nregions = ['eu']\nkey_encryption_key = 'keys'\n{bootstrap}peers = {{ {} }}\n\
             [tls]\nmode = 'mutual'\nreload_interval = '100ms'\n{tls}\n",
            peers.join(", ")
        );
        std::fs::write(self.nodes[node].config(), config).unwrap();
    }

    /// Runs `kindred` with arguments that are separated by spaces.
    pub fn run(&self, arguments: &str) -> Output {
        kindred().unwrap().current_dir(self.root()).args(arguments.split_whitespace()).output().unwrap()
    }

    /// Returns standard output.
    #[track_caller]
    pub fn succeed(&self, arguments: &str) -> String {
        let output = self.run(arguments);
        assert!(output.status.success(), "{arguments}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Asserts the exit code, and that the last line of standard error has all of `parts`.
    #[track_caller]
    pub fn fail(&self, arguments: &str, code: i32, parts: &[&str]) {
        let output = self.run(arguments);
        let stderr = String::from_utf8_lossy(&output.stderr);
        let last = stderr.lines().last().unwrap_or_default();
        assert_eq!(output.status.code(), Some(code), "{arguments}: {output:?}");
        assert!(parts.iter().all(|part| last.contains(part)), "{arguments}: {stderr}");
    }

    /// Runs a command that must reach its `--timeout`, until its error has all of `parts`. On a busy machine, it can
    /// time out before it learns the cause.
    pub async fn time_out(&self, arguments: &str, parts: &[&str]) {
        wait_for(&format!("`{arguments}` to report {parts:?}"), async || {
            let output = self.run(arguments);
            assert_eq!(output.status.code(), Some(4), "{arguments}: {output:?}");
            let last = String::from_utf8_lossy(&output.stderr).lines().last().unwrap_or_default().to_owned();
            if parts.iter().all(|part| last.contains(part)) { Ok(()) } else { Err(last) }
        })
        .await;
    }

    pub async fn wait_ready(&self) {
        for node in self.nodes.iter().filter(|node| node.pid().is_some()) {
            wait_ready(&node.operations).await.unwrap();
        }
    }

    pub fn log(&self, node: usize) -> String {
        std::fs::read_to_string(self.nodes[node].log()).unwrap_or_default()
    }
}

impl Drop for CustomCluster {
    fn drop(&mut self) {
        for node in 0..self.nodes.len() {
            self.nodes[node].kill();
            if std::thread::panicking() {
                eprintln!("--- log of {} ---\n{}", self.nodes[node].name, self.log(node));
            }
        }
    }
}
