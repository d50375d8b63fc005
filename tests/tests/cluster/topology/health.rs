//! Low disk space, slow links and lost quorums, as an operator sees them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kindred_config::Listen;
use kindred_launcher::{NodeProcess, free_ports};
use kindred_tests::cluster::Node;
use kindred_tests::{Cluster, REGIONS, binary, run_test};
use kindred_wire::reason::Reason;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::support::{TestAccount, ctl, restart_all, start, start_with_users, wait_for, wait_logged};

/// Waits until every element of the list that `kindred ctl WHAT list` prints satisfies `is_expected`.
async fn wait_listed(cluster: &Cluster, what: &str, is_expected: impl Fn(&Value) -> bool) {
    wait_for(&format!("the expected {what} list"), async || {
        let listed = ctl(cluster, &[what, "list"]).await.unwrap()?;
        let all = listed[format!("{what}s")].as_array().unwrap();
        if !all.is_empty() && all.iter().all(&is_expected) { Ok(()) } else { Err(listed.to_string()) }
    })
    .await;
}

#[tokio::test]
async fn listings_and_logs_follow_the_quorum() {
    run_test(async {
        let mut cluster = start().await;
        let tolerates = |quorum, nodes| {
            let expected = json!({ "quorum": quorum, "nodes": nodes, "zone": nodes > 0, "region": nodes > 0 });
            move |row: &Value| row["tolerance"] == expected
        };
        wait_listed(&cluster, "region", tolerates(true, 1)).await;
        cluster.nodes[2].kill();
        wait_listed(&cluster, "region", tolerates(true, 0)).await;
        wait_listed(&cluster, "shard", |shard| shard["quorum"] == true && shard["lag"].is_u64()).await;
        cluster.nodes[1].kill();
        wait_listed(&cluster, "region", tolerates(false, 0)).await;
        wait_listed(&cluster, "shard", |shard| {
            let reachable = shard["members"].as_array().unwrap().iter().filter(|member| member["heard"] == true);
            shard["leader"].is_null() && shard["quorum"] == false && reachable.count() == 1
        })
        .await;
        for line in ["leader changed", "membership changed", "lost the connection to a peer", "quorum lost"] {
            wait_logged(&cluster.nodes[0], line).await;
        }
        std::fs::write(cluster.nodes[0].log(), "").unwrap();
        cluster.nodes[1].spawn().unwrap();
        for line in ["connected to a peer", "quorum restored"] {
            wait_logged(&cluster.nodes[0], line).await;
        }
    })
    .await;
}

/// Restarts the node with its data on a tmpfs, in a mount namespace of its own. Returns the path of that file system.
fn restart_on_small_disk(node: &mut Node, mebibytes: u32) -> PathBuf {
    node.kill();
    let data = node.dir.join("data");
    let saved = node.dir.join("saved");
    std::fs::rename(&data, &saved).unwrap();
    std::fs::create_dir(&data).unwrap();
    let script = r#"mount -t tmpfs -o "size=$1m" tmpfs "$2" && cp -r "$3"/. "$2" && shift 3 && exec "$@""#;
    let mut command = kindred_launcher::command(Path::new("unshare"), None);
    command.args(["-rm", "sh", "-c", script, "sh", &mebibytes.to_string()]).args([&data, &saved, &binary().unwrap()]);
    let [gateway, peer, operations, web] = [&node.gateway, &node.peer, &node.operations, &node.web].map(String::clone);
    let listen = Listen { gateway, node: peer, operations, web, ..Listen::default() };
    **node = NodeProcess::new(&node.name, &node.region, listen, node.dir.clone(), command);
    node.spawn().unwrap();
    format!("/proc/{}/root{}", node.pid().unwrap(), data.display()).into()
}

#[tokio::test]
async fn leader_short_of_disk_hands_over_and_unlinks_have_a_reserve() {
    run_test(async {
        let (mut cluster, all, users) = start_with_users().await;
        let mut account = TestAccount::new(users.register(&all, "ann", REGIONS[0]).await.unwrap());
        let disk = restart_on_small_disk(&mut cluster.nodes[0], 400);
        cluster.wait_home_leader(0).await.unwrap();
        std::fs::write(disk.join("filler"), vec![0; 160 << 20]).unwrap();
        let name = cluster.nodes[0].name.clone();
        wait_listed(&cluster, "shard", |shard| shard["leader"].is_string() && shard["leader"] != name).await;
        wait_listed(&cluster, "node", |node| node["short_of_disk"] == (node["name"] == name)).await;
        account.link(&users, &cluster, &[0, 1, 2], &[0, 1, 2]).await;

        for node in [1, 2] {
            restart_on_small_disk(&mut cluster.nodes[node], 240);
        }
        cluster.wait_serving().await.unwrap();
        let once = cluster.single_attempt_client(0).unwrap();
        wait_for("DISK_FULL", async || match once.set_limit(&account.phone, 9, users.request_id()).await {
            Err(error) if error.reason() == Some(Reason::DiskFull) => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await;
        all.unlink(&account.phone, &account.sessions[1], users.request_id()).await.unwrap();

        std::fs::remove_file(disk.join("filler")).unwrap();
        wait_listed(&cluster, "shard", |shard| shard["leader"] == name).await;
        all.set_limit(&account.phone, 9, users.request_id()).await.unwrap();
    })
    .await;
}

/// Forwards connections to `target`, delaying the bytes in each direction by half of `round_trip_ms`.
async fn delay_proxy(listener: TcpListener, target: String, round_trip_ms: Arc<AtomicU64>) {
    let mut connections = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        let Ok(server) = TcpStream::connect(&target).await else { continue };
        [&client, &server].iter().for_each(|stream| stream.set_nodelay(true).unwrap());
        let (from_client, to_client) = client.into_split();
        let (from_server, to_server) = server.into_split();
        connections.spawn(delay(from_client, to_server, round_trip_ms.clone()));
        connections.spawn(delay(from_server, to_client, round_trip_ms.clone()));
    }
}

async fn delay(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin, round_trip_ms: Arc<AtomicU64>) {
    let (sender, mut in_flight) = tokio::sync::mpsc::unbounded_channel();
    let read = async move {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            let due = Instant::now() + Duration::from_millis(round_trip_ms.load(Ordering::Relaxed) / 2);
            let _ = sender.send((due, buffer[..length].to_vec()));
        }
    };
    let write = async move {
        while let Some((due, bytes)) = in_flight.recv().await {
            sleep_until(due).await;
            let _ = to.write_all(&bytes).await;
        }
    };
    tokio::join!(read, write);
}

#[tokio::test]
async fn shortest_default_timings_work_across_regions_and_a_longer_round_trip_is_reported() {
    run_test(async {
        let (mut cluster, all, users) = start_with_users().await;
        cluster.kill_all();
        let round_trip_ms = Arc::new(AtomicU64::new(100));
        let mut proxies = JoinSet::new();
        for (node, port) in cluster.nodes.iter().zip(free_ports(3).unwrap()) {
            let target = format!("127.0.0.1:{port}");
            let text = std::fs::read_to_string(node.config()).unwrap();
            let text = text.replace(&format!("\nnode = {:?}", node.peer), &format!("\nnode = {target:?}"));
            let timings = "[raft]\nheartbeat_ms = 75\nelection_min_ms = 250\nelection_max_ms = 500\n";
            std::fs::write(node.config(), text.replace("[raft]\n", timings)).unwrap();
            proxies.spawn(delay_proxy(TcpListener::bind(&node.peer).await.unwrap(), target, round_trip_ms.clone()));
        }
        restart_all(&mut cluster).await;
        let mut account = TestAccount::new(users.register(&all, "ann", REGIONS[0]).await.unwrap());
        account.link(&users, &cluster, &[1], &[2]).await;
        account.assert_valid(&cluster, &[0, 1, 2]).await;

        round_trip_ms.store(300, Ordering::Relaxed);
        let line = wait_logged(&cluster.nodes[0], "is near or above the limit of the Raft timings").await;
        assert!(line.contains("round_trip_ms=") && line.contains("limit_ms=200"), "{line}");
    })
    .await;
}
