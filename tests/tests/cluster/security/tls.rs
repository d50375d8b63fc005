//! Mutual TLS: authorization by role, and certificate rotation without a restart.

use std::sync::Arc;

use kindred_launcher::Signal;
use kindred_tests::cluster::make_certificates;
use kindred_tests::http::{get, metric};
use kindred_tests::{Cluster, Options, REGIONS, TestUsers, WAIT_TIMEOUT, run_test};
use kindred_wire::net::{Net, Tcp, channel};
use kindred_wire::pb::account::v1::GetClusterRequest;
use kindred_wire::pb::account::v1::account_client::AccountClient;
use kindred_wire::pb::session::v1::WatchAccountRequest;
use kindred_wire::pb::session::v1::session_client::SessionClient;
use kindred_wire::pb::session::v1::watch_account_reply::Event;
use kindred_wire::reason::Reason;
use tonic::Status;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use crate::support::{net, start, wait_for};

/// Calls GetCluster on a new connection.
async fn cluster_id(net: &Arc<dyn Net>, address: &str) -> Result<(), Status> {
    let mut client = AccountClient::new(channel(net.clone(), address).unwrap());
    client.get_cluster(GetClusterRequest::default()).await.map(drop)
}

async fn health(net: &Arc<dyn Net>, address: &str) -> Result<(), Status> {
    let channel = channel(net.clone(), address).unwrap();
    HealthClient::new(channel).check(HealthCheckRequest::default()).await.map(drop)
}

#[tokio::test]
async fn certificate_grants_only_its_role() {
    run_test(async {
        let cluster = start().await;
        let dir = cluster.tls_dir();
        let gateway = &cluster.nodes[0].gateway;
        for holder in ["gateway", "operator"] {
            cluster_id(&net(&dir, holder), gateway).await.unwrap();
        }
        let node = net(&dir, &cluster.nodes[1].name);
        let status = cluster_id(&node, gateway).await.unwrap_err();
        assert_eq!(Reason::of(&status), Some(Reason::CallerNotAllowed), "{status:?}");
        health(&node, gateway).await.unwrap();

        // Plaintext and a certificate from another CA both fail before any RPC is handled.
        let plain: Arc<dyn Net> = Arc::new(Tcp);
        assert_eq!(Reason::of(&cluster_id(&plain, gateway).await.unwrap_err()), None);
        let other_ca = cluster.root().join("elsewhere");
        make_certificates(&other_ca).unwrap();
        // Make the client trust the cluster's CA, so that the server is the one that rejects.
        std::fs::copy(other_ca.join("ca.pem"), other_ca.join("own.pem")).unwrap();
        let both = [other_ca.join("own.pem"), dir.join("ca.pem")].map(|file| std::fs::read_to_string(file).unwrap());
        std::fs::write(other_ca.join("ca.pem"), both.concat()).unwrap();
        assert_eq!(Reason::of(&cluster_id(&net(&other_ca, "gateway"), gateway).await.unwrap_err()), None);
    })
    .await;
}

#[tokio::test]
async fn plaintext_mode_works_when_configured() {
    run_test(async {
        let cluster = Cluster::start(Options { is_plaintext: true, ..Options::default() }).await.unwrap();
        let client = cluster.client(&[0, 1, 2]).unwrap();
        let users = TestUsers::new(&client).await.unwrap();
        let mut phone = users.register(&client, "ann", REGIONS[0]).await.unwrap();
        users.link(&mut phone, &client, &client).await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn ca_rotation_does_not_interrupt_a_watch() {
    run_test(async {
        let mut cluster = start().await;
        let dir = cluster.tls_dir();
        let old = net(&dir, "gateway");
        let client = cluster.client(&[0, 1, 2]).unwrap();
        let users = TestUsers::new(&client).await.unwrap();
        let mut phone = users.register(&client, "ann", REGIONS[0]).await.unwrap();
        // A raw watch, which does not reconnect.
        let mut watcher = SessionClient::new(channel(old.clone(), &cluster.nodes[0].gateway).unwrap());
        let request = WatchAccountRequest { account: phone.account.as_bytes().to_vec().into(), ..Default::default() };
        let mut watch = watcher.watch_account(request).await.unwrap().into_inner();
        watch.message().await.unwrap().unwrap();

        // First, trust both CAs.
        let next = cluster.root().join("next");
        make_certificates(&next).unwrap();
        let [first, second] = [&dir, &next].map(|dir| std::fs::read_to_string(dir.join("ca.pem")).unwrap());
        std::fs::write(dir.join("ca.pem"), format!("{first}{second}")).unwrap();
        wait_reloaded(&cluster, 1).await;
        // Then switch to certificates from the new CA.
        for holder in cluster.nodes.iter().map(|node| node.name.as_str()).chain(["gateway", "operator"]) {
            for extension in ["pem", "key"] {
                let name = format!("{holder}.{extension}");
                std::fs::copy(next.join(&name), dir.join(&name)).unwrap();
            }
        }
        let new = net(&next, "gateway");
        for node in &cluster.nodes {
            let what = format!("{} to present its new certificate", node.name);
            wait_for(&what, async || health(&new, &node.gateway).await.map_err(|s| s.to_string())).await;
        }
        // Finally, trust only the new CA. The old client still presents the certificate that it loaded at the start.
        std::fs::write(dir.join("ca.pem"), &second).unwrap();
        for node in &cluster.nodes {
            let what = format!("{} to reject the old CA", node.name);
            wait_for(&what, async || match cluster_id(&old, &node.gateway).await {
                Err(status) if Reason::of(&status).is_none() => Ok(()),
                result => Err(format!("{result:?}")),
            })
            .await;
        }

        // A restarted node reconnects to its peers, and the original watch has missed nothing.
        cluster.set_net(&new);
        cluster.nodes[1].kill();
        cluster.nodes[1].spawn().unwrap();
        cluster.wait_serving().await.unwrap();
        cluster.wait_converged(&[0, 1, 2]).await.unwrap();
        let client = cluster.client(&[0, 1, 2]).unwrap();
        users.link(&mut phone, &client, &client).await.unwrap();
        loop {
            let message =
                tokio::time::timeout(WAIT_TIMEOUT, watch.message()).await.expect("the watch timed out").unwrap();
            if let Some(Event::Change(change)) = message.expect("the watch has ended").event
                && change.version == 2
            {
                break;
            }
        }
    })
    .await;
}

#[tokio::test]
async fn sighup_reload_rejects_a_mismatched_key() {
    run_test(async {
        let cluster = start().await;
        let dir = cluster.tls_dir();
        let node = &cluster.nodes[0];
        let key = dir.join(format!("{}.key", node.name));
        let good = std::fs::read(&key).unwrap();
        std::fs::copy(dir.join("gateway.key"), &key).unwrap();
        node.signal(Signal::HUP).unwrap();
        let refused = || reload_count(&node.operations, "refused");
        wait_for("the refusal", async || match refused().await? {
            Some(count) if count >= 1.0 => Ok(()),
            count => Err(format!("{count:?}")),
        })
        .await;
        cluster_id(&cluster.net, &node.gateway).await.unwrap();
        assert_eq!(reload_count(&node.operations, "taken").await.unwrap(), None);
        std::fs::write(&key, good).unwrap();
        cluster_id(&cluster.net, &node.gateway).await.unwrap();
    })
    .await;
}

async fn reload_count(operations: &str, outcome: &str) -> Result<Option<f64>, String> {
    let (_, text) = get(operations, "/metrics").await?;
    Ok(metric(&text, "kindred_wire_tls_reloads_total", &format!("outcome=\"{outcome}\"")))
}

async fn wait_reloaded(cluster: &Cluster, times: u32) {
    for node in &cluster.nodes {
        wait_for(&format!("{} to reload its TLS files", node.name), async || {
            match reload_count(&node.operations, "taken").await? {
                Some(count) if count >= f64::from(times) => Ok(()),
                count => Err(format!("{count:?}")),
            }
        })
        .await;
    }
}
