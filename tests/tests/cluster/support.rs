//! Setup and assertions that several tests share.

use std::path::Path;
use std::process::{Child, Command, Output};
use std::sync::Arc;

use kindred_client::{Client, LinkedDevice};
use kindred_core::id::SessionId;
use kindred_launcher::NodeProcess;
use kindred_tests::cluster::files;
use kindred_tests::http::get;
use kindred_tests::users::{Level, validate};
use kindred_tests::{Cluster, Options, TestUsers, ValidationResult, WAIT_TIMEOUT, eventually, kindred};
use kindred_wire::net::{Net, Tcp};
use kindred_wire::tls::Tls;
use serde_json::Value;
use tokio::task::{JoinHandle, spawn_blocking};

pub async fn start() -> Cluster {
    Cluster::start(Options::default()).await.unwrap()
}

/// Keeps a stall of the machine from causing an election. A leader that is killed is still replaced at once.
pub fn slow_elections(node: &mut NodeProcess) {
    node.set_env("KINDRED_RAFT__ELECTION_MIN_MS", "1500");
    node.set_env("KINDRED_RAFT__ELECTION_MAX_MS", "2500");
}

/// Starts a cluster for a test that depends on which node leads.
pub async fn start_with_stable_leaders() -> Cluster {
    Cluster::start_with(Options::default(), |node| slow_elections(node)).await.unwrap()
}

/// Starts a cluster. Returns it with a client of all three nodes and a factory for test devices.
pub async fn start_with_users() -> (Cluster, Client, TestUsers) {
    let cluster = start().await;
    let client = cluster.client(&[0, 1, 2]).unwrap();
    let users = TestUsers::new(&client).await.unwrap();
    (cluster, client, users)
}

pub async fn restart_all(cluster: &mut Cluster) {
    cluster.nodes.iter_mut().for_each(|node| node.spawn().unwrap());
    cluster.wait_serving().await.unwrap();
}

pub fn temp_dir() -> tempfile::TempDir {
    tempfile::Builder::new().prefix("kindred-test-").tempdir().unwrap()
}

/// [`eventually`] with the default timeout, panicking if it expires.
pub async fn wait_for<T>(what: &str, check: impl AsyncFnMut() -> Result<T, String>) -> T {
    eventually(what, WAIT_TIMEOUT, check).await.unwrap()
}

pub async fn wait_ready(operations: &str) -> anyhow::Result<String> {
    wait_readyz(operations, 200, "").await
}

/// Waits until `/readyz` fails with this reason, and returns the body.
pub async fn wait_unready(operations: &str, reason: &str) -> String {
    wait_readyz(operations, 503, reason).await.unwrap()
}

async fn wait_readyz(operations: &str, expected: u16, text: &str) -> anyhow::Result<String> {
    let probe = async || match get(operations, "/readyz").await? {
        (code, body) if code == expected && body.contains(text) => Ok(body),
        (code, body) => Err(format!("{code} {body}")),
    };
    eventually(&format!("/readyz to return {expected} {text}"), WAIT_TIMEOUT, probe).await
}

/// Waits until the node has logged a line that contains `text`, and returns the line.
pub async fn wait_logged(node: &NodeProcess, text: &str) -> String {
    wait_for(&format!("{} to log `{text}`", node.name), async || {
        let log = std::fs::read_to_string(node.log()).map_err(|error| error.to_string())?;
        log.lines().find(|line| line.contains(text)).map(str::to_owned).ok_or_else(String::new)
    })
    .await
}

pub fn addresses(cluster: &Cluster) -> String {
    cluster.nodes.iter().map(|node| node.gateway.clone()).collect::<Vec<_>>().join(",")
}

/// Returns a connector that presents this holder's certificate.
pub fn net(dir: &Path, holder: &str) -> Arc<dyn Net> {
    Arc::new(Tls::new(Arc::new(Tcp), files(dir, holder)).unwrap())
}

pub fn ctl_command(cluster: &Cluster, args: &[&str]) -> Command {
    let mut command = kindred().unwrap();
    command.arg("ctl").args(args).arg("--tls").arg(cluster.tls_dir());
    command.args(["--output", "json", "--address", &cluster.nodes[0].gateway]);
    command
}

#[track_caller]
pub fn json_output(output: &Output) -> Value {
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// A client of the second node that presents this holder's certificate.
pub fn client_as(cluster: &Cluster, holder: &str) -> Client {
    Client::connect(net(&cluster.tls_dir(), holder), &[cluster.nodes[1].gateway.clone()]).unwrap()
}

/// Copies the gateway's certificate to `dir` under the operator's file names.
pub fn disguise_gateway(cluster: &Cluster, dir: &Path) {
    for (from, to) in [("gateway.pem", "operator.pem"), ("gateway.key", "operator.key"), ("ca.pem", "ca.pem")] {
        std::fs::copy(cluster.tls_dir().join(from), dir.join(to)).unwrap();
    }
}

/// Starts `kindred ctl` in the background. Yields its JSON output, or standard error if it fails.
pub fn ctl(cluster: &Cluster, args: &[&str]) -> JoinHandle<Result<Value, String>> {
    let mut command = ctl_command(cluster, args);
    spawn_blocking(move || match command.output().unwrap() {
        output if output.status.success() => Ok(json_output(&output)),
        output => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
    })
}

/// Returns the exit code and the JSON output, or standard error if there is none.
pub fn exit_and_json(output: &Output) -> (i32, Value) {
    let stderr = |_| String::from_utf8_lossy(&output.stderr).into();
    (output.status.code().unwrap(), serde_json::from_slice(&output.stdout).unwrap_or_else(stderr))
}

pub struct KillOnDrop(pub Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// An account and the sessions that it must have.
pub struct TestAccount {
    pub phone: LinkedDevice,
    pub sessions: Vec<SessionId>,
}

impl TestAccount {
    pub fn new(phone: LinkedDevice) -> Self {
        Self { sessions: vec![phone.session], phone }
    }

    /// Links a companion, with each device on its own nodes, and asserts that all siblings survive.
    pub async fn link(&mut self, users: &TestUsers, cluster: &Cluster, companion: &[usize], phone: &[usize]) {
        let companion = cluster.client(companion).unwrap();
        let approver = cluster.client(phone).unwrap();
        let receipt = users.link(&mut self.phone, &companion, &approver).await.unwrap().receipt;
        assert_eq!(receipt.sessions_before, self.sessions, "a sibling is lost");
        self.sessions.push(receipt.session);
    }

    /// Asserts that each of these nodes validates every session linearizably.
    pub async fn assert_valid(&self, cluster: &Cluster, nodes: &[usize]) {
        for node in nodes {
            let client = cluster.single_attempt_client(*node).unwrap();
            for session in &self.sessions {
                wait_for(&format!("a verdict through {}", cluster.nodes[*node].name), async || {
                    match validate(&client, &self.phone.account, session, Level::Linearizable).await {
                        ValidationResult::Valid => Ok(()),
                        ValidationResult::SignedOut => panic!("{session} was reported as signed out"),
                        other => Err(format!("{other:?}")),
                    }
                })
                .await;
            }
        }
    }
}
