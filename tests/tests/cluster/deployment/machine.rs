//! A machine that setup writes into a temporary directory. The test is its supervisor.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::routing::get;
use kindred_client::{Client, RetryPolicy};
use kindred_config::certificates::managed;
use kindred_tests::namespace::Namespace;
use kindred_tests::{WAIT_TIMEOUT, kindred};
use kindred_wire::caller::Role;
use kindred_wire::net::{Net as _, Tcp};
use kindred_wire::tls::Tls;
use serde_json::{Value, json};

use crate::support::{KillOnDrop, exit_and_json, temp_dir, wait_for};

pub const ISSUER: &str = "http://127.0.0.1:9000";
/// How old a node's report of its archive can be.
const REPORT_AGE: Duration = Duration::from_secs(3);

/// Moves the test into a network of its own, and serves the discovery documents of several providers there.
pub async fn enter_network() {
    Namespace::create().unwrap().enter().unwrap();
    let serve = |value: Value| get(async move || value.to_string());
    let provider = |issuer, keys| serve(json!({ "issuer": issuer, "jwks_uri": format!("{ISSUER}/{keys}") }));
    let key = json!({ "kty": "OKP", "crv": "Ed25519", "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo" });
    let routes = Router::new()
        .route("/.well-known/openid-configuration", provider(format!("{ISSUER}/"), "keys"))
        .route("/other/.well-known/openid-configuration", provider(ISSUER.to_owned(), "keys"))
        .route("/hmac/.well-known/openid-configuration", provider(format!("{ISSUER}/hmac"), "no-keys"))
        .route("/keys", serve(json!({ "keys": [key] })))
        .route("/no-keys", serve(json!({})));
    let listener = Tcp.listen(ISSUER.replace("http://", "")).await.unwrap();
    let env = kindred_client::env::real();
    tokio::spawn(async move { kindred_node::listeners::plaintext::serve(listener, routes, 64, &env).await });
}

pub struct Machine {
    name: &'static str,
    number: u16,
    services: Vec<(&'static str, KillOnDrop)>,
    root: tempfile::TempDir,
}

impl Machine {
    pub fn new(name: &'static str, number: u16) -> Self {
        Self { name, number, services: Vec::new(), root: temp_dir() }
    }

    pub fn path(&self, below_root: &str) -> PathBuf {
        self.root.path().join(below_root)
    }

    pub fn read(&self, below_root: &str) -> String {
        std::fs::read_to_string(self.path(below_root)).unwrap()
    }

    pub fn port(&self, offset: u16) -> u16 {
        10_000 + 200 * self.number + offset
    }

    pub fn private_ip(&self) -> String {
        format!("127.0.1.{}", self.number)
    }

    fn command(&self, line: &str) -> Command {
        let mut command = kindred().unwrap();
        command.args(line.split_whitespace()).stdin(Stdio::null()).env(managed::ROOT_VARIABLE, self.root.path());
        command.env("KINDRED_ADDRESS", format!("127.0.0.1:{}", self.port(0)));
        command
    }

    /// Returns the exit code, and the JSON output or else standard error.
    pub async fn try_run(&self, line: &str) -> (i32, Value) {
        let mut command = tokio::process::Command::from(self.command(line));
        exit_and_json(&command.args(["--output", "json"]).kill_on_drop(true).output().await.unwrap())
    }

    pub async fn run(&self, line: &str) -> Value {
        let (code, output) = self.try_run(line).await;
        assert_eq!(code, 0, "{line}: {output}");
        output
    }

    pub async fn assert_fails(&self, line: &str, code: i32, cause: &str) {
        let (found, output) = self.try_run(line).await;
        assert!(found == code && output.to_string().contains(cause), "{line}: {found} {output}");
    }

    /// The command line of `kindred setup` with these arguments, for this machine.
    pub fn setup(&self, arguments: &str) -> String {
        let own = format!("--name {} --private-address {} --port {}", self.name, self.private_ip(), self.port(0));
        format!("setup {arguments} {own} --supervisor compose --no-start")
    }

    /// Sets up a first machine, with elections that a stall of the host does not cause.
    pub async fn create(&self, arguments: &str) {
        self.run(&self.setup(&format!("--domain link.localhost --issuer {ISSUER} {arguments}"))).await;
        let timings = "KINDRED_RAFT__ELECTION_MIN=1500ms\nKINDRED_RAFT__ELECTION_MAX=2500ms\n";
        std::fs::write(self.path("etc/kindred/node.local.env"), timings).unwrap();
        // There is no proxy for TLS.
        let probe = format!("KINDRED_PROBE_URL=http://127.0.0.1:{}\n", self.port(80));
        std::fs::write(self.path("etc/kindred/probe.local.env"), probe).unwrap();
        self.run("setup --no-start").await;
    }

    /// Waits until `kindred setup status` has this check, with this outcome and text.
    pub async fn wait_for_check(&self, name: &str, ok: bool, detail: &str) {
        wait_for(&format!("the check {name}"), async || {
            let (_, status) = self.try_run("setup status").await;
            let mut checks = status["checks"].as_array().into_iter().flatten();
            let is_found = checks.any(|it| it["name"] == name && it["ok"] == ok && it.to_string().contains(detail));
            is_found.then_some(()).ok_or_else(|| status.to_string())
        })
        .await;
    }

    /// Waits until the archive has every write that was acknowledged before this call.
    pub async fn wait_until_archived(&self) {
        let started = tokio::time::Instant::now();
        wait_for("the archive", async || {
            let waited = started.elapsed();
            let archive = self.try_run("ctl status").await.1["archive"].take();
            let is_past =
                archive["lag_ms"].as_u64().is_some_and(|lag_ms| Duration::from_millis(lag_ms) + REPORT_AGE < waited);
            is_past.then_some(()).ok_or_else(|| archive.to_string())
        })
        .await;
    }

    pub async fn invite(&self, arguments: &str) -> String {
        self.run(&format!("setup invite {arguments}")).await["invitation"].as_str().unwrap().to_owned()
    }

    pub fn spawn(&mut self, service: &'static str) {
        let mut command = self.command(if service == "node" { "serve" } else { service });
        command.arg("--lifeline").env("KINDRED_CONFIG", self.path("etc/kindred/kindred.toml"));
        for extension in ["env", "local.env"] {
            let text = std::fs::read_to_string(self.path(&format!("etc/kindred/{service}.{extension}")));
            let text = text.unwrap_or_default();
            command.envs(text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once('=')));
        }
        // There is no proxy for TLS.
        command.env_remove("KINDRED_GATEWAY_PUBLIC_URL");
        let log = std::fs::File::create(self.path(&format!("{service}.log"))).unwrap();
        self.services.push((service, KillOnDrop(command.stdin(Stdio::piped()).stderr(log).spawn().unwrap())));
    }

    /// A service that reads its certificate during the agent's first renewal may exit, and nothing restarts it here.
    pub async fn spawn_all(&mut self) {
        self.spawn("agent");
        wait_for("the renewal", async || {
            let log = self.read("agent.log");
            if log.contains("renewed the certificates") { Ok(()) } else { Err(log) }
        })
        .await;
        ["node", "gateway"].into_iter().for_each(|service| self.spawn(service));
    }

    /// Starts the services, and waits until the machine is a member.
    pub async fn start(&mut self) {
        self.spawn_all().await;
        wait_for("the agent to finish", async || match self.path("var/lib/kindred-agent/pending.json").exists() {
            true => Err(std::fs::read_to_string(self.path("var/lib/kindred-agent/status.json")).unwrap_or_default()),
            false => Ok(()),
        })
        .await;
        self.run("ctl status --wait --timeout 90s").await;
    }

    pub fn kill(&mut self, services: &[&str]) {
        self.services.retain(|(name, _)| !services.contains(name));
    }

    /// Links and unlinks a browser through this machine's gateway.
    pub async fn probe(&self) {
        let key = self.path("etc/kindred/secrets/probe.key");
        let flags = format!("--url http://127.0.0.1:{} --key-file {}", self.port(80), key.display());
        self.run(&format!("probe --registered --origin https://link.localhost --timeout 60s {flags}")).await;
    }

    /// Makes clients of `node` with this machine's certificate of the moment. They repeat no call.
    pub fn connector(&self, node: &Self) -> impl Fn() -> Client + Send + use<> {
        let files = managed::files(self.root.path(), Role::Gateway);
        let address = [format!("127.0.0.1:{}", node.port(0))];
        move || {
            let net = Arc::new(Tls::new(Arc::new(Tcp), files.clone()).unwrap());
            let once = RetryPolicy { attempts: 1, attempt: WAIT_TIMEOUT, ..RetryPolicy::default() };
            Client::connect(net, &address).unwrap().with_retry_policy(once)
        }
    }

    pub fn client(&self) -> Client {
        self.connector(self)().with_retry_policy(RetryPolicy::default())
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        for (service, _) in self.services.iter().filter(|_| std::thread::panicking()) {
            let log = self.read(&format!("{service}.log"));
            let lines: Vec<_> = log.lines().collect();
            eprintln!("--- {service} of {}\n{}", self.name, lines[lines.len().saturating_sub(30)..].join("\n"));
        }
    }
}
