//! By default, `kindred ctl init` or the permit of new keys forms one cluster, and nothing forms a second.

use kindred_client::Client;
use kindred_tests::run_test;
use kindred_wire::pb::admin::v1::BootstrapState;

use crate::custom_cluster::CustomCluster;
use crate::support::{wait_for, wait_logged, wait_unready};

const AWAITING_INIT: &str = "run `kindred ctl init`";
const BOOTSTRAPPED: &str = "bootstrapping a new cluster";

/// Stopped nodes with a new key file and a shared certificate. The first `peers` are listed.
fn prepare_with_permit(names: &[&str], peers: usize) -> CustomCluster {
    let cluster = CustomCluster::new(names);
    cluster.succeed("certificates --layout kubernetes --out tls");
    (0..names.len()).for_each(|node| cluster.configure(node, peers, "", "directory = 'tls/node'"));
    cluster
}

/// The key file alone reaches the nodes, as it does from a Kubernetes secret.
fn prepare(names: &[&str], peers: usize) -> CustomCluster {
    let cluster = prepare_with_permit(names, peers);
    std::fs::remove_file(cluster.path("keys.bootstrap")).unwrap();
    cluster
}

fn init(cluster: &CustomCluster, nodes: &[usize], timeout: &str) -> String {
    let addresses = Vec::from_iter(nodes.iter().map(|node| cluster.nodes[*node].gateway.as_str()));
    format!("ctl init --tls tls --address {} --timeout {timeout}", addresses.join(","))
}

fn operator(cluster: &CustomCluster, node: usize) -> Client {
    let files = kindred_wire::tls::Files::in_directory(&cluster.path("tls/operator"));
    let net = kindred_wire::tls::Tls::new(std::sync::Arc::new(kindred_wire::net::Tcp), files).unwrap();
    Client::connect(std::sync::Arc::new(net), &[cluster.nodes[node].gateway.clone()]).unwrap()
}

fn wipe(cluster: &mut CustomCluster, node: usize) {
    cluster.nodes[node].kill();
    std::fs::remove_dir_all(cluster.nodes[node].dir.join("data")).unwrap();
}

#[tokio::test]
async fn init_forms_a_cluster_once_every_peer_is_empty_and_reachable() {
    run_test(async {
        let mut cluster = prepare(&["a", "b", "c"], 3);
        // With these files, the nodes of release 0.4.0 form a cluster by themselves.
        let keys = std::fs::read_to_string(cluster.path("keys")).unwrap();
        std::fs::write(cluster.path("keys"), keys + "founds until 8589934592\n").unwrap();
        (0..3).for_each(|node| cluster.configure(node, 3, "window", "directory = 'tls/node'"));

        cluster.time_out(&init(&cluster, &[0], "1s"), &["no cluster after 1 s", "no response"]).await;
        cluster.nodes[..2].iter_mut().for_each(|node| node.spawn().unwrap());
        wait_unready(&cluster.nodes[0].operations, "no connection to node c").await;
        wait_unready(&cluster.nodes[1].operations, "no connection to node c").await;
        cluster.time_out(&init(&cluster, &[0], "3s"), &["node a:", "no connection to node c"]).await;
        cluster.time_out(&init(&cluster, &[1], "3s"), &["pass the address of a"]).await;

        cluster.nodes[2].spawn().unwrap();
        wait_unready(&cluster.nodes[0].operations, AWAITING_INIT).await;
        let as_gateway = init(&cluster, &[0], "30s").replace("--tls tls", "--tls tls/gateway");
        cluster.fail(&as_gateway, 3, &["CALLER_NOT_ALLOWED"]);
        assert!(!cluster.log(0).contains(BOOTSTRAPPED));

        let as_json = format!("{} --output json", init(&cluster, &[2, 1, 0], "60s"));
        assert_eq!(cluster.succeed(&as_json).trim(), r#"{"created":true}"#);
        let status = operator(&cluster, 1).cluster_status().await.unwrap();
        assert_eq!((status.topology.unwrap().nodes.len(), status.cluster_version), (3, status.target_version));
        cluster.wait_ready().await;
        let line = wait_logged(&cluster.nodes[0], "operator action").await;
        assert!(line.contains(r#"operator="operator" method="kindred.admin.v1.Bootstrap/Init""#), "{line}");
        assert_eq!(cluster.succeed(&as_json).trim(), r#"{"created":false}"#);
        assert_eq!(cluster.log(0).matches(BOOTSTRAPPED).count(), 1);
    })
    .await;
}

#[tokio::test]
async fn the_permit_of_new_keys_forms_one_cluster() {
    run_test(async {
        let mut cluster = prepare_with_permit(&["a", "b"], 2);
        cluster.nodes.iter_mut().for_each(|node| node.spawn().unwrap());
        cluster.wait_ready().await;

        (0..2).for_each(|node| wipe(&mut cluster, node));
        cluster.nodes.iter_mut().for_each(|node| node.spawn().unwrap());
        wait_unready(&cluster.nodes[0].operations, AWAITING_INIT).await;
        assert_eq!(cluster.log(0).matches(BOOTSTRAPPED).count(), 1);

        cluster.succeed("keys extend --file keys");
        cluster.nodes[0].kill();
        cluster.nodes[0].spawn().unwrap();
        cluster.wait_ready().await;
    })
    .await;
}

#[tokio::test]
async fn a_request_lapses_and_does_not_survive_a_restart_or_a_wipe() {
    run_test(async {
        let mut cluster = prepare(&["a", "b"], 2);
        cluster.nodes[0].spawn().unwrap();
        wait_unready(&cluster.nodes[0].operations, "no connection to node b").await;
        let reply = operator(&cluster, 0).init_cluster(false).await.unwrap();
        assert_eq!((reply.state(), &*reply.bootstrap_node), (BootstrapState::Waiting, "a"));
        // Longer than a request is valid.
        tokio::time::sleep(std::time::Duration::from_secs(4)).await;
        cluster.nodes[1].spawn().unwrap();
        wait_unready(&cluster.nodes[0].operations, AWAITING_INIT).await;

        cluster.nodes[1].kill();
        wait_unready(&cluster.nodes[0].operations, "no connection to node b").await;
        operator(&cluster, 0).init_cluster(false).await.unwrap();
        cluster.nodes[0].kill();
        cluster.nodes.iter_mut().for_each(|node| node.spawn().unwrap());
        wait_unready(&cluster.nodes[0].operations, AWAITING_INIT).await;

        cluster.succeed(&init(&cluster, &[0], "60s"));
        (0..2).for_each(|node| wipe(&mut cluster, node));
        cluster.nodes.iter_mut().for_each(|node| node.spawn().unwrap());
        wait_unready(&cluster.nodes[0].operations, AWAITING_INIT).await;
        assert_eq!(cluster.log(0).matches(BOOTSTRAPPED).count(), 1);
    })
    .await;
}

#[tokio::test]
async fn first_nodes_that_lose_their_data_do_not_form_a_second_cluster() {
    run_test(async {
        let mut cluster = prepare(&["a", "b", "c"], 2);
        cluster.nodes.iter_mut().for_each(|node| node.spawn().unwrap());
        cluster.succeed(&init(&cluster, &[0], "60s"));
        cluster.wait_ready().await;
        let (id, _) = operator(&cluster, 2).cluster().await.unwrap();

        // The survivor is cut off, and is not among the peers: the empty nodes wait for an operator.
        cluster.nodes[2].freeze();
        (0..2).for_each(|node| wipe(&mut cluster, node));
        cluster.nodes[..2].iter_mut().for_each(|node| node.spawn().unwrap());
        wait_unready(&cluster.nodes[0].operations, AWAITING_INIT).await;
        // The operator names the survivor, and `init` waits for its answer.
        cluster.time_out(&init(&cluster, &[0, 2], "8s"), &[&cluster.nodes[2].gateway]).await;
        assert_eq!(cluster.log(0).matches(BOOTSTRAPPED).count(), 1);

        // Once it is among the peers, a request has no effect either.
        for node in 0..2 {
            cluster.nodes[node].kill();
            cluster.configure(node, 3, "", "directory = 'tls/node'");
            cluster.nodes[node].spawn().unwrap();
        }
        wait_unready(&cluster.nodes[0].operations, "node c").await;
        assert_eq!(operator(&cluster, 0).init_cluster(false).await.unwrap().state(), BootstrapState::Waiting);
        cluster.time_out(&init(&cluster, &[0], "4s"), &["node c"]).await;

        cluster.nodes[2].thaw();
        assert!(cluster.succeed(&init(&cluster, &[0], "60s")).contains("exists already"));
        assert_eq!(operator(&cluster, 0).cluster().await.unwrap().0, id);

        // A reachable survivor brings empty nodes back even if they do not list it.
        (0..2).for_each(|node| wipe(&mut cluster, node));
        for node in 0..2 {
            cluster.configure(node, 2, "", "directory = 'tls/node'");
            cluster.nodes[node].spawn().unwrap();
        }
        for node in 0..2 {
            let client = operator(&cluster, node);
            let joined = wait_for("the node to rejoin", async || client.cluster().await.map_err(|e| e.to_string()));
            assert_eq!(joined.await.0, id);
        }
        assert_eq!(cluster.log(0).matches(BOOTSTRAPPED).count(), 1);
    })
    .await;
}
