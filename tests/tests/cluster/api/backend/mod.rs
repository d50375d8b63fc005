//! The backend API and webhooks, as an app's backend uses them.

mod accounts;
mod dev;
pub mod receiver;
mod strangers;
mod tls;
mod webhooks;

use kindred_client::{Client, LinkedDevice};
use kindred_core::id::SessionId;
use kindred_launcher::free_ports;
use kindred_tests::{Cluster, Options, TestUsers};
use serde_json::Value;

use crate::support::{client_as, slow_elections, temp_dir, wait_for};

const KEY: &str = "key-of-the-app-0123456789abcdef0";
const OTHER_KEY: &str = "key-of-the-job-0123456789abcdef0";
const SECRETS: [&str; 2] = ["whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw", "whsec_C2FVsBQIhrscChlQIMV+b5sSYspob7oD"];
const CHANGES_PER_DAY: usize = 30;
/// The other nodes serve the backend API with their own certificates.
const PLAINTEXT_NODE: usize = 2;

/// A client that sends what `curl -d` would.
#[derive(Clone)]
pub struct Backend {
    http: reqwest::Client,
    url: String,
    key: String,
}

impl Backend {
    pub fn new(url: &str, key: &str, ca: &[u8]) -> Self {
        let _ = rustls::crypto::ring::default_provider().install_default();
        let trusted = reqwest::Certificate::from_pem_bundle(ca).unwrap();
        let http = reqwest::Client::builder().no_proxy().tls_certs_only(trusted).build().unwrap();
        Self { http, url: url.to_owned(), key: key.to_owned() }
    }

    async fn send(&self, call: &str, body: &Value) -> reqwest::Response {
        let request = self.http.post(format!("{}/v1/{call}", self.url)).bearer_auth(&self.key);
        request.header("content-type", "application/x-www-form-urlencoded").body(body.to_string()).send().await.unwrap()
    }

    /// Repeats a call that had no effect because a leader was missing.
    async fn call(&self, call: &str, body: Value) -> (u16, Value) {
        wait_for(call, async || {
            let response = self.send(call, &body).await;
            let status = response.status().as_u16();
            let reply: Value = serde_json::from_slice(&response.bytes().await.unwrap()).unwrap();
            if reply["reason"] == "SHARD_UNAVAILABLE" { Err(reply.to_string()) } else { Ok((status, reply)) }
        })
        .await
    }

    async fn ok(&self, call: &str, body: Value) -> Value {
        let (status, reply) = self.call(call, body).await;
        assert_eq!(status, 200, "{call}: {reply}");
        reply
    }

    async fn refused(&self, call: &str, body: Value, expected: (u16, &str)) -> Value {
        let (status, reply) = self.call(call, body).await;
        assert_eq!((status, reply["reason"].as_str().unwrap_or_default()), expected, "{call}: {reply}");
        reply
    }

    pub async fn stream(&self, call: &str, body: Value) -> Lines {
        let response = self.send(call, &body).await;
        assert_eq!(response.headers()["content-type"], "application/x-ndjson", "{response:?}");
        Lines(response, Vec::new())
    }
}

pub struct Lines(reqwest::Response, Vec<u8>);

impl Lines {
    pub async fn next(&mut self) -> Option<Value> {
        loop {
            if let Some(end) = self.1.iter().position(|byte| *byte == b'\n') {
                return Some(serde_json::from_slice(&self.1.drain(..=end).collect::<Vec<_>>()).unwrap());
            }
            self.1.extend(self.0.chunk().await.unwrap()?);
        }
    }

    /// The lines up to and including the first that matches.
    async fn until(&mut self, is_last: impl Fn(&Value) -> bool) -> Vec<Value> {
        let mut lines = Vec::new();
        while !lines.last().is_some_and(&is_last) {
            lines.push(self.next().await.unwrap_or_else(|| panic!("the stream ended after {lines:?}")));
        }
        lines
    }
}

struct App {
    cluster: Cluster,
    backends: Vec<Backend>,
    client: Client,
    operator: Client,
    users: TestUsers,
    _files: tempfile::TempDir,
}

impl App {
    /// `webhooks` has each endpoint's name and URL.
    async fn start(retention: &str, webhooks: &[(&str, String)]) -> Self {
        Self::start_with(retention, webhooks, &[]).await
    }

    /// Like [`Self::start`], with more environment variables for each node.
    async fn start_with(retention: &str, webhooks: &[(&str, String)], variables: &[(&str, String)]) -> Self {
        let files = temp_dir();
        let ports = free_ports(3).unwrap();
        let [keys, secrets] = ["keys", "secrets"].map(|name| files.path().join(name).display().to_string());
        std::fs::write(&keys, format!("\u{feff}# saved on Windows\r\napp {KEY}\r\njob {OTHER_KEY}\r\n")).unwrap();
        std::fs::write(&secrets, SECRETS.join("\n")).unwrap();
        let mut nodes = ports.iter().enumerate();
        let cluster = Cluster::start_with(Options::default(), |node| {
            let (index, port) = nodes.next().unwrap();
            slow_elections(node);
            node.set_env("KINDRED_LISTEN__BACKEND", &format!("127.0.0.1:{port}"));
            node.set_env("KINDRED_BACKEND__KEYS", &keys);
            node.set_env("KINDRED_BACKEND__PLAINTEXT", &(index == PLAINTEXT_NODE).to_string());
            node.set_env("KINDRED_BACKEND__CHANGES_PER_DAY", &CHANGES_PER_DAY.to_string());
            node.set_env("KINDRED_EVENTS__RETENTION", retention);
            for (name, url) in webhooks {
                node.set_env(&format!("KINDRED_WEBHOOKS__{name}__URL"), url);
                node.set_env(&format!("KINDRED_WEBHOOKS__{name}__SECRET"), &secrets);
            }
            for (name, value) in variables {
                node.set_env(name, value);
            }
        });
        let cluster = cluster.await.unwrap();
        let ca = std::fs::read(cluster.tls_dir().join("ca.pem")).unwrap();
        let scheme = |index| if index == PLAINTEXT_NODE { "http" } else { "https" };
        let backends = (0..3).map(|at| Backend::new(&format!("{}://127.0.0.1:{}", scheme(at), ports[at]), KEY, &ca));
        let client = cluster.client(&[0, 1, 2]).unwrap();
        let operator = client_as(&cluster, "operator");
        let users = TestUsers::new(&client).await.unwrap();
        Self { backends: backends.collect(), cluster, client, operator, users, _files: files }
    }

    /// Registers an account, and returns its primary and the ids of its companions.
    async fn account<const N: usize>(&self, name: &str) -> (LinkedDevice, [SessionId; N]) {
        let mut phone = self.users.register(&self.client, name, "amsterdam").await.unwrap();
        let mut companions = [phone.session; N];
        for companion in &mut companions {
            *companion = self.users.link(&mut phone, &self.client, &self.client).await.unwrap().receipt.session;
        }
        (phone, companions)
    }

    fn logs(&self) -> String {
        self.cluster.nodes.iter().map(|node| std::fs::read_to_string(node.log()).unwrap()).collect()
    }
}
