//! `/readyz?allow=degraded`: which nodes stay in a Service, and what they still answer.

use std::io;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kindred_client::Client;
use kindred_launcher::{Signal, free_ports};
use kindred_tests::cluster::EXTRA_NODE;
use kindred_tests::http::{get, metric};
use kindred_tests::users::{Level, validate};
use kindred_tests::{Cluster, REGIONS, ValidationResult, WAIT_TIMEOUT, eventually, kindred, run_long_test, run_test};
use kindred_wire::net::{Listener, Net, Stream, channel};
use kindred_wire::shards::BoxFuture;
use parking_lot::Mutex;
use rustix::process::{Pid, kill_process};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::support::{KillOnDrop, TestAccount, ctl, start, start_with_users, wait_for, wait_ready, wait_unready};

const ALLOW_DEGRADED: &str = "/readyz?allow=degraded";

/// Waits until the probe returns `expected` with `text` in its body.
pub async fn wait_probe(operations: &str, expected: u16, text: &str) -> String {
    wait_for(&format!("{ALLOW_DEGRADED} to return {expected} {text}"), async || {
        match get(operations, ALLOW_DEGRADED).await? {
            (code, body) if code == expected && body.contains(text) => Ok(body),
            (code, body) => Err(format!("{code} {body}")),
        }
    })
    .await
}

/// Starts `kindred gateway` or `kindred edge` for the first node. Returns it with its address and operations address.
fn spawn_client(cluster: &Cluster, args: &[&str]) -> (KillOnDrop, String, String) {
    let ports = free_ports(2).unwrap();
    let [listen, operations] = [0, 1].map(|index| format!("127.0.0.1:{}", ports[index]));
    let mut command = kindred().unwrap();
    command.args(args).args(["--lifeline", "--listen", &listen, "--listen-operations", &operations]);
    command.args(["--address", &cluster.nodes[0].gateway, "--tls"]).arg(cluster.tls_dir());
    (KillOnDrop(command.stdin(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap()), listen, operations)
}

/// Like a Kubernetes Service: new connections go to the current endpoint, and open ones stay where they are.
struct Service {
    net: Arc<dyn Net>,
    endpoint: Mutex<String>,
    connections: AtomicUsize,
}

impl Service {
    fn new(cluster: &Cluster, node: usize) -> (Arc<Self>, Client) {
        let endpoint = Mutex::new(cluster.nodes[node].gateway.clone());
        let service = Arc::new(Self { net: cluster.net.clone(), endpoint, connections: AtomicUsize::new(0) });
        (service.clone(), Client::connect(service, &["kindred:7400".to_owned()]).unwrap())
    }

    /// Waits until a client that keeps calling has opened a connection to `endpoint`.
    async fn wait_moved(&self, client: &Client, endpoint: &str) {
        *self.endpoint.lock() = endpoint.to_owned();
        let before = self.connections.load(Ordering::Relaxed);
        wait_for("the client to reconnect", async || {
            client.cluster().await.map_err(|error| error.to_string())?;
            (self.connections.load(Ordering::Relaxed) > before).then_some(()).ok_or_else(String::new)
        })
        .await;
    }
}

impl Net for Service {
    fn dial(&self, _: String) -> BoxFuture<'static, io::Result<Stream>> {
        self.connections.fetch_add(1, Ordering::Relaxed);
        self.net.dial(self.endpoint.lock().clone())
    }

    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        self.net.listen(address)
    }
}

async fn assert_degraded_service(cluster: &Cluster, node: usize, account: &TestAccount) {
    let process = &cluster.nodes[node];
    wait_unready(&process.operations, "shard 1: ").await;
    wait_probe(&process.operations, 200, "\"degraded\":[\"shard 1: ").await;
    let (code, keys) = get(&process.web, "/.well-known/jwks.json").await.unwrap();
    assert!(code == 200 && keys.contains("\"kid\""), "{code} {keys}");
    let client = cluster.client(&[node]).unwrap();
    let phone = &account.phone;
    assert_eq!(validate(&client, &phone.account, &phone.session, Level::Local).await, ValidationResult::Valid);
    account.assert_valid(cluster, &[node]).await;
    let health = HealthClient::new(channel(cluster.net.clone(), &process.gateway).unwrap());
    for (service, expected) in [("", ServingStatus::NotServing), ("allow-degraded", ServingStatus::Serving)] {
        wait_for("the health status", async || {
            let reply = health.clone().check(HealthCheckRequest { service: service.into() }).await;
            let status = reply.map_err(|error| error.to_string())?.get_ref().status();
            if status == expected { Ok(()) } else { Err(format!("`{service}` is {status:?}")) }
        })
        .await;
    }
    let (_, text) = get(&process.operations, "/metrics").await.unwrap();
    let gauges = ["kindred_node_ready", "kindred_node_available"].map(|name| metric(&text, name, ""));
    assert_eq!(gauges, [Some(0.0), Some(1.0)]);
}

#[tokio::test]
async fn shard_without_quorum_leaves_nodes_and_gateways_in_service_across_restarts() {
    run_long_test(2, async {
        let (mut cluster, all, users) = start_with_users().await;
        let account = TestAccount::new(users.register(&all, "ann", REGIONS[0]).await.unwrap());
        cluster.add(REGIONS[0], 1).unwrap();
        cluster.wait_serving().await.unwrap();
        let shards = eventually("the account directory to be split twice", 3 * WAIT_TIMEOUT, async || {
            let list = ctl(&cluster, &["shard", "list"]).await.unwrap()?;
            let shards = list["shards"].as_array().unwrap().clone();
            let is_split = shards.iter().filter(|shard| shard["kind"] == "directory").count() == 2;
            if is_split && list["transfer"].is_null() { Ok(shards) } else { Err(list.to_string()) }
        })
        .await
        .unwrap();
        for shard in shards {
            let voters = match shard["kind"].as_str().unwrap() {
                "metadata" => format!("amsterdam-0,{EXTRA_NODE},chennai-0"),
                "directory" => format!("boston-0,{EXTRA_NODE},chennai-0"),
                _ => "amsterdam-0,boston-0,chennai-0".to_owned(),
            };
            ctl(&cluster, &["shard", "move", &shard["shard"].to_string(), "--to", &voters]).await.unwrap().unwrap();
        }
        let (_sidecar, _, sidecar) = spawn_client(&cluster, &["edge"]);
        wait_ready(&sidecar).await.unwrap();

        // Only the metadata shard and the directory shards lose their quorum. The first node has no directory shard.
        cluster.nodes[2].kill();
        cluster.nodes[3].kill();
        for node in [0, 1] {
            assert_degraded_service(&cluster, node, &account).await;
        }
        for node in [1, 0] {
            cluster.nodes[node].kill();
            cluster.nodes[node].spawn().unwrap();
            assert_degraded_service(&cluster, node, &account).await;
        }
        ctl(&cluster, &["shard", "list"]).await.unwrap().unwrap();
        let (_gateway, _, gateway) = spawn_client(&cluster, &["gateway", "--open-registration"]);
        wait_probe(&gateway, 200, "\"degraded\":[\"no node").await;
        wait_unready(&gateway, "no node").await;
        wait_probe(&sidecar, 200, "").await;
        assert_eq!(get(&gateway, "/readyz?allow=anything").await.unwrap().0, 400);

        cluster.nodes[2].spawn().unwrap();
        wait_ready(&gateway).await.unwrap();
        wait_probe(&cluster.nodes[0].operations, 200, "\"degraded\":[]").await;
    })
    .await;
}

#[tokio::test]
async fn restarted_node_needs_evidence_that_a_quorum_is_lost() {
    run_test(async {
        let mut cluster = start().await;
        let port = cluster.nodes[0].operations.clone();
        // Silent peers may be a healthy majority, so a rolling update must not go on.
        cluster.nodes[0].kill();
        cluster.nodes[1..].iter().for_each(|node| node.freeze());
        cluster.nodes[0].spawn().unwrap();
        wait_probe(&port, 503, "no response within").await;
        wait_probe(&port, 503, "the voters that do not answer may have a quorum").await;

        cluster.nodes[1].kill();
        cluster.nodes[2].kill();
        wait_probe(&port, 200, "\"degraded\":[\"shard").await;

        // A node without data has nothing to answer from.
        cluster.nodes[1].wipe().unwrap();
        cluster.nodes[1].spawn().unwrap();
        wait_probe(&cluster.nodes[1].operations, 503, "this node has no data yet").await;
    })
    .await;
}

#[tokio::test]
async fn isolated_node_stays_in_service_but_moves_its_clients() {
    run_test(async {
        let (mut cluster, all, users) = start_with_users().await;
        let phone = users.register(&all, "ann", REGIONS[0]).await.unwrap();
        let (service, client) = Service::new(&cluster, 0);
        client.cluster().await.unwrap();
        let port = cluster.nodes[0].operations.clone();
        cluster.nodes[1..].iter().for_each(|node| node.freeze());
        service.wait_moved(&client, &cluster.nodes[0].gateway).await;
        wait_probe(&port, 200, "\"degraded\":[\"shard").await;
        assert_eq!(validate(&client, &phone.account, &phone.session, Level::Local).await, ValidationResult::Valid);

        // The restart takes no working voter away, so the node returns to the Service.
        let cache = cluster.nodes[0].dir.join("data/peers.json");
        wait_for("the cache to be saved", async || {
            let text = std::fs::read_to_string(&cache).unwrap_or_default();
            let saved = serde_json::from_str::<serde_json::Value>(&text).unwrap_or_default();
            let count = saved["cut_off_shards"].as_array().map(Vec::len);
            if count == Some(cluster.shard_map().shards().len()) { Ok(()) } else { Err(text) }
        })
        .await;
        cluster.nodes[0].kill();
        cluster.nodes[0].spawn().unwrap();
        wait_probe(&port, 200, "\"degraded\":[\"shard").await;
        let verdict = validate(&client, &phone.account, &phone.session, Level::Local).await;
        assert_eq!(verdict, ValidationResult::Undetermined("SHARD_UNAVAILABLE".into()));

        // Having been cut off from one shard does not excuse losing the others, as in a bad rollout.
        cluster.nodes[0].kill();
        std::fs::write(&cache, r#"{"cut_off_shards":[1]}"#).unwrap();
        cluster.nodes[0].spawn().unwrap();
        let body = wait_probe(&port, 503, "no response within").await;
        assert!(body.contains("\"degraded\":[\"shard 1: ") && body.contains("may have a quorum"), "{body}");
    })
    .await;
}

#[tokio::test]
async fn decommissioned_node_turns_unready_keeps_answering_and_moves_its_clients() {
    run_test(async {
        let (mut cluster, all, users) = start_with_users().await;
        let mut account = TestAccount::new(users.register(&all, "ann", REGIONS[2]).await.unwrap());
        cluster.add(REGIONS[2], 1).unwrap();
        cluster.wait_serving().await.unwrap();
        let (service, client) = Service::new(&cluster, 2);
        client.cluster().await.unwrap();

        let done = ctl(&cluster, &["node", "decommission", "chennai-0"]).await.unwrap().unwrap();
        assert_eq!(done["state"], "gone");
        wait_probe(&cluster.nodes[2].operations, 503, "this node was decommissioned").await;
        account.link(&users, &cluster, &[2], &[2]).await;
        account.assert_valid(&cluster, &[2]).await;
        // Its own replicas never get the new session.
        let verdict = validate(&client, &account.phone.account, &account.sessions[1], Level::Local).await;
        assert_eq!(verdict, ValidationResult::Valid);
        service.wait_moved(&client, &cluster.nodes[0].gateway).await;
        assert_eq!(get(&cluster.nodes[2].operations, "/livez").await.unwrap().0, 200);
    })
    .await;
}

#[tokio::test]
async fn operations_port_answers_while_the_store_opens() {
    run_test(async {
        let mut cluster = start().await;
        cluster.kill_all();
        // RocksDB blocks on reading this file.
        let current = cluster.nodes[0].dir.join("data/CURRENT");
        std::fs::remove_file(&current).unwrap();
        assert!(Command::new("mkfifo").arg(&current).status().unwrap().success());
        cluster.nodes[0].spawn().unwrap();
        let port = &cluster.nodes[0].operations;
        wait_probe(port, 503, "opening its store").await;
        for (path, code) in [("/livez", 200), ("/metrics", 200), ("/readyz", 503), ("/startupz", 503)] {
            assert_eq!(get(port, path).await.unwrap().0, code, "{path}");
        }
    })
    .await;
}

#[tokio::test]
async fn stopping_sidecar_finishes_a_check_in_flight() {
    run_test(async {
        let cluster = start().await;
        let (mut sidecar, listen, operations) = spawn_client(&cluster, &["edge"]);
        wait_ready(&operations).await.unwrap();
        let mut stream = BufReader::new(tokio::net::TcpStream::connect(&listen).await.unwrap());
        // The response to a first request shows that the connection was accepted.
        stream.write_all(b"HEAD / HTTP/1.1\r\nhost: a\r\n\r\n").await.unwrap();
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert!(stream.read_line(&mut head).await.unwrap() > 0, "{head}");
        }
        stream.write_all(b"GET / HTTP/1.1\r\n").await.unwrap();

        kill_process(Pid::from_child(&sidecar.0), Signal::TERM).unwrap();
        wait_probe(&operations, 503, "shutting down").await;
        stream.write_all(b"host: a\r\n\r\n").await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 401") && response.contains("connection: close"), "{response}");
        drop(stream);
        let status = wait_for("the sidecar to exit", async || sidecar.0.try_wait().unwrap().ok_or_else(String::new));
        assert_eq!(status.await.code(), Some(0));
    })
    .await;
}
