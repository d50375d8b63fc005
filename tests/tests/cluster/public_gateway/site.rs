//! A one-node cluster and its gateways.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

use kindred_client::{Client, LinkedDevice};
use kindred_config::Listen;
use kindred_launcher::{NodeProcess, Signal, free_ports};
use kindred_tests::http::{get, metric};
use kindred_tests::{TestUsers, kindred};
use kindred_wire::net::Tcp;
use kindred_wire::token::Audience;
use rustix::process::{Pid, kill_process};

use super::browser::Browser;
use crate::support::{KillOnDrop, json_output, net, temp_dir, wait_for, wait_ready};

pub struct Site {
    pub node: NodeProcess,
    /// Calls the node directly, as an operator.
    pub operator: Client,
    pub users: TestUsers,
    is_plaintext: bool,
    dir: tempfile::TempDir,
}

impl Site {
    pub async fn start() -> Self {
        Self::start_with(false, "").await
    }

    /// A node with these further lines in its configuration.
    pub async fn start_configured(settings: &str) -> Self {
        Self::start_with(false, settings).await
    }

    /// A node that takes every caller for an operator, so that only the gateway can refuse anything.
    pub async fn start_unprotected() -> Self {
        Self::start_with(true, "").await
    }

    async fn start_with(is_plaintext: bool, settings: &str) -> Self {
        let dir = temp_dir();
        let [gateway, node, operations, web] = addresses();
        for line in ["keys new --regions eu --out keys", "certificates --nodes a --out tls"] {
            let output = kindred().unwrap().args(line.split(' ')).current_dir(dir.path()).output().unwrap();
            assert!(output.status.success(), "{output:?}");
        }
        let tls = match is_plaintext {
            true => "mode = 'plaintext', plaintext_role = 'operator'",
            false => "mode = 'mutual', certificate = 'tls/a.pem', key = 'tls/a.key', trust = 'tls/ca.pem'",
        };
        let config = format!(
            "node = {{ name = 'a', region = 'eu', data_dir = 'data', worker_threads = 1 }}\ntls = {{ {tls} }}\n\
             listen = {{ gateway = '{gateway}', node = '{node}', operations = '{operations}', hosts_file = 'hosts' }}\n\
             cluster = {{ regions = ['eu'], key_encryption_key = 'keys', bootstrap = 'auto', \
             peers = {{ a = '{node}' }} }}\n{settings}\n"
        );
        std::fs::write(dir.path().join("kindred.toml"), config).unwrap();
        let mut command = kindred().unwrap();
        command.current_dir(dir.path());
        let mut node = NodeProcess::new(
            "a",
            "eu",
            Listen { gateway, node, operations, web, ..Listen::default() },
            dir.path().into(),
            command,
        );
        node.spawn().unwrap();
        wait_ready(&node.operations).await.unwrap();
        let transport = if is_plaintext { Arc::new(Tcp) } else { net(&dir.path().join("tls"), "operator") };
        let operator = Client::connect(transport, std::slice::from_ref(&node.gateway)).unwrap();
        Self { users: TestUsers::new(&operator).await.unwrap(), node, operator, is_plaintext, dir }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// `kindred gateway` for this cluster, with space-separated `flags`. It runs in the site's directory.
    pub fn command(&self, flags: &str) -> Command {
        let mut command = kindred().unwrap();
        command.current_dir(self.dir.path()).env("KINDRED_ADDRESS", &self.node.gateway).env("KINDRED_TLS", "tls");
        command.args(["gateway", "--lifeline"]).args(self.is_plaintext.then_some("--plaintext"));
        command.args(flags.split_whitespace());
        command
    }

    /// Runs `kindred ctl` in the site's directory.
    pub fn ctl(&self, line: &str) -> serde_json::Value {
        let mut command = kindred().unwrap();
        command.current_dir(self.dir.path()).env("KINDRED_ADDRESS", &self.node.gateway).env("KINDRED_TLS", "tls");
        json_output(&command.args(["ctl", "--output", "json"]).args(line.split(' ')).output().unwrap())
    }

    /// Starts a gateway and waits until it is ready.
    pub async fn gateway(&self, flags: &str) -> Gateway {
        self.spawn_gateway(self.command(flags)).await
    }

    pub async fn spawn_gateway(&self, command: Command) -> Gateway {
        Gateway::spawn(command, self.dir.path()).await
    }

    /// The message with which a gateway with these `flags` refuses to start.
    pub async fn usage_error(&self, flags: &str) -> String {
        let mut child = self.command(flags).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let _lifeline = child.stdin.take();
        let output = tokio::task::spawn_blocking(|| child.wait_with_output()).await.unwrap().unwrap();
        assert_eq!(output.status.code(), Some(2), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    }

    pub async fn register(&self, account: &str) -> LinkedDevice {
        self.users.register(&self.operator, account, "").await.unwrap()
    }

    pub async fn link(&self, phone: &mut LinkedDevice) -> LinkedDevice {
        self.users.link(phone, &self.operator, &self.operator).await.unwrap().companion
    }

    pub async fn token(&self, device: &LinkedDevice) -> String {
        let renewed = self.operator.renew_token(device, Audience::Edge, || 0, self.users.request_id()).await;
        renewed.unwrap().token.unwrap().jwt
    }
}

pub struct Gateway {
    pub address: String,
    pub operations: String,
    pub process: KillOnDrop,
    log: PathBuf,
}

impl Gateway {
    /// Starts a gateway that logs into `dir`, and waits until it is ready.
    pub async fn spawn(mut command: Command, dir: &Path) -> Self {
        let [address, operations] = addresses();
        let log = dir.join(format!("{}.log", address.replace(':', "-")));
        command.args(["--listen", &address]).env("KINDRED_GATEWAY_LISTEN_OPERATIONS", &operations);
        command.args(["--log", "info,kindred_gateway=trace"]).stderr(std::fs::File::create(&log).unwrap());
        let process = KillOnDrop(command.stdin(Stdio::piped()).spawn().unwrap());
        let gateway = Self { address, operations, process, log };
        wait_ready(&gateway.operations).await.unwrap();
        gateway
    }

    pub fn browser(&self) -> Browser {
        Browser::new(&self.address)
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }

    pub async fn wait_logged(&self, text: &str) {
        wait_for(text, async || self.log().contains(text).then_some(()).ok_or_else(String::new)).await;
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process.0), signal).unwrap();
    }

    pub async fn wait_metric(&self, name: &str, labels: &str, expected: f64) {
        wait_for(&format!("{name} to be {expected}"), async || {
            let found = metric(&get(&self.operations, "/metrics").await?.1, name, labels);
            if found == Some(expected) { Ok(()) } else { Err(format!("{found:?}")) }
        })
        .await;
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", std::fs::read_to_string(&self.log).unwrap_or_default());
        }
    }
}

pub fn addresses<const N: usize>() -> [String; N] {
    let ports = free_ports(N).unwrap();
    std::array::from_fn(|index| format!("127.0.0.1:{}", ports[index]))
}
