//! Gateways' reports, as several nodes receive them.

use std::time::Duration;

use kindred_gateway::{Config, Ownership, PublicGateway};
use kindred_wire::gateways::MISSING_AFTER_MS;
use kindred_wire::pb::status::v1 as pb;
use kindred_wire::pb::status::v1::gateways_client::GatewaysClient;

use super::snapshot;
use crate::support::{Cluster, OPS};

async fn states(cluster: &Cluster) -> Vec<pb::GatewayState> {
    cluster.client(&[OPS]).list_gateways().await.unwrap().gateways.iter().map(pb::GatewayStanding::state).collect()
}

#[tokio::test]
async fn a_batch_that_is_sent_to_several_nodes_counts_once_and_only_as_a_gateways_refusal() {
    let cluster = Cluster::start().await;
    let loss = |reason: &str| pb::Loss { reason: reason.into(), count: 3, other_users: 3, ..Default::default() };
    let losses = vec![loss("GATEWAY_ORIGIN"), loss("OVERLOADED")];
    let steps = vec![pb::StepCount { step: pb::Step::Open.into(), losses, ..Default::default() }];
    let groups = vec![pb::UserGroup { labels: "platform=w\u{1b}b\npolicy_version=1\nlabel.<=x\n".into(), steps }];
    for (sequence, node) in [(1, "north"), (2, "north"), (3, "west")] {
        let report = Some(pb::GatewayReport { name: "edge".into(), sequence, batch: 1, ..Default::default() });
        let request = pb::ReportGatewayRequest { report, groups: groups.clone(), is_resent: sequence > 1, facts: None };
        GatewaysClient::new(cluster.channel(node)).report_gateway(request).await.unwrap();
    }
    let snapshot = snapshot(&cluster).await;
    assert_eq!(Vec::from_iter(snapshot.groups.iter().map(|it| it.labels.as_str())), ["platform=w?b\n"]);
    let losses = snapshot.groups[0].steps[0].losses.iter().map(|loss| (loss.reason.as_str(), loss.count));
    assert_eq!(Vec::from_iter(losses), [("GATEWAY_ORIGIN", 3)]);
    assert_eq!(snapshot.markers.iter().filter(|marker| marker.subject == "gateway edge").count(), 1);
}

#[tokio::test]
async fn another_node_finds_that_a_gateway_has_crashed() {
    let cluster = Cluster::start().await;
    let config = Config::new(Ownership::OpenRegistration);
    let gateway = PublicGateway::new(config, cluster.net.clone(), &["north".to_owned()], &cluster.env).unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let serving = tokio::spawn(gateway.serve(listener, Default::default(), std::future::pending()));
    let reported = async {
        while states(&cluster).await.is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), reported).await.unwrap();
    serving.abort();
    for expected in [pb::GatewayState::Live; 3].into_iter().chain([pb::GatewayState::Missing]) {
        cluster.advance(MISSING_AFTER_MS / 4);
        assert_eq!(states(&cluster).await, [expected]);
    }
    let clocks = cluster.client(&[OPS]).list_gateways().await.unwrap().node_clock_offsets_ms;
    assert_eq!(Vec::from_iter(clocks.into_values()), [0; 4]);
}
