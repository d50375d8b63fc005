//! Probes and metrics on the operations port while a node serves, loses its quorum and shuts down.

use std::time::Duration;

use kindred_launcher::Signal;
use kindred_tests::http::{get, metric};
use kindred_tests::{REGIONS, TestUsers, run_test};

use crate::public_gateway::site::Site;
use crate::support::{start, start_with_stable_leaders, wait_ready, wait_unready};

/// Upper bound on shutdown when no peer can take over leadership.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

#[tokio::test]
async fn serving_node_passes_probes_and_exports_metrics() {
    run_test(async {
        let cluster = start_with_stable_leaders().await;
        let client = cluster.client(&[0]).unwrap();
        let users = TestUsers::new(&client).await.unwrap();
        let mut phone = users.register(&client, "annika", REGIONS[0]).await.unwrap();
        users.link(&mut phone, &client, &client).await.unwrap();
        let port = &cluster.nodes[0].operations;
        for (path, probe) in [("/livez", "live"), ("/readyz", "ready"), ("/startupz", "started")] {
            let (code, body) = get(port, path).await.unwrap();
            let body: serde_json::Value = serde_json::from_str(&body).unwrap();
            assert_eq!((code, body), (200, serde_json::json!({ probe: true, "why": [] })), "{path}");
        }
        for (path, code) in [("/", 404), ("/metrics/", 404), ("/debug", 404)] {
            assert_eq!(get(port, path).await.unwrap().0, code, "{path}");
        }
        let links = "kindred_frontend_link_seconds_count";
        let approve = "method=\"kindred.pairing.v1.Pairing/ApproveTicket\",role=\"gateway\"";
        let (_, text) = get(port, "/metrics").await.unwrap();
        assert_eq!(metric(&text, links, ""), Some(1.0), "{text}");
        assert_eq!(metric(&text, "kindred_frontend_call_seconds_count", approve), Some(1.0), "{text}");
        // One connection per peer, plus a short-lived one when a peer probes this node.
        assert!(matches!(metric(&text, "kindred_node_connections", "listener=\"node\""), Some(2.0..=4.0)), "{text}");
        assert_eq!(metric(&text, "kindred_replica_hosted_shards", ""), Some(4.0), "{text}");
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            assert!(line.starts_with("kindred_"), "{line}");
            assert!(!line.contains("annika"), "{line}");
        }
    })
    .await;
}

/// A leader under load is often between committing an entry and applying it. A single node has no elections.
#[tokio::test]
async fn busy_leader_stays_ready() {
    run_test(async {
        let site = &Site::start().await;
        let write = |writer| async move {
            for number in 0..25 {
                site.register(&format!("user-{writer}-{number}")).await;
            }
        };
        let probe = async {
            loop {
                let (code, body) = get(&site.node.operations, "/readyz").await.unwrap();
                assert_eq!(code, 200, "{body}");
            }
        };
        tokio::select! {
            biased;
            _ = futures::future::join_all((0..8).map(write)) => {}
            () = probe => {}
        }
    })
    .await;
}

#[tokio::test]
async fn node_without_quorum_is_live_but_not_ready() {
    run_test(async {
        let mut cluster = start().await;
        cluster.nodes[1].kill();
        cluster.nodes[2].kill();
        let port = cluster.nodes[0].operations.clone();
        let readiness = wait_unready(&port, "").await;
        assert!(readiness.contains("\"ready\":false") && readiness.contains("shard "), "{readiness}");
        // Liveness must hold, because a restart would not restore the quorum.
        assert_eq!(get(&port, "/livez").await.unwrap().0, 200);
        assert_eq!(get(&port, "/startupz").await.unwrap().0, 200);
        cluster.nodes[1].spawn().unwrap();
        wait_ready(&port).await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn stopping_node_is_unready_before_leadership_transfer() {
    run_test(async {
        let mut cluster = start().await;
        cluster.wait_home_leader(0).await.unwrap();
        // With both peers frozen, the node stays leader until the transfer times out.
        cluster.nodes[1].signal(Signal::STOP).unwrap();
        cluster.nodes[2].signal(Signal::STOP).unwrap();
        let port = cluster.nodes[0].operations.clone();
        cluster.nodes[0].signal(Signal::TERM).unwrap();
        wait_unready(&port, "this node is stopping").await;
        let now = cluster.nodes[0].status().await.unwrap();
        assert!(now.values().any(|shard| shard.leader == cluster.nodes[0].name), "{now:?}");
        let status = cluster.nodes[0].wait_exit(STOP_TIMEOUT).await.unwrap();
        assert_eq!(status.code(), Some(0), "{status}");
        for node in [1, 2] {
            cluster.nodes[node].signal(Signal::CONT).unwrap();
        }
    })
    .await;
}
