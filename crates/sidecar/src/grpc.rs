//! The sidecar's gRPC port: token checks, health and reflection.

use std::time::Duration;

use kindred_core::env::Env;
use kindred_node::listeners::{plaintext, trace};
use kindred_node::readiness::ALLOW_DEGRADED;
use kindred_wire::net::Listener;
use tonic::codec::CompressionEncoding::Gzip;
use tonic_health::ServingStatus;
use tonic_health::server::{HealthReporter, health_reporter};

use super::dpop::Checker;
use super::operations::Readiness;
use super::{check, envoy};

pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/served_descriptor.bin"));
const HEALTH_POLL_INTERVAL: Duration = Duration::from_millis(100);
const HEALTH_REQUEST_BYTES_MAX: usize = 1_024;
const TRACED_METHODS: [&str; 3] = [
    "envoy.service.auth.v3.Authorization/Check",
    "kindred.sidecar.v1.Checks/Check",
    "kindred.sidecar.v1.Checks/CheckHttp",
];

pub(super) async fn serve(
    listener: Box<dyn Listener>,
    readiness: Readiness,
    checker: Checker,
    connections_max: usize,
    env: Env,
    stop: impl Future<Output = ()>,
) {
    let (reporter, health) = health_reporter();
    // A new reporter says SERVING.
    set_health(&reporter, (false, false)).await;
    let routes = plaintext::reflection_routes(DESCRIPTORS)
        .add_service(health.accept_compressed(Gzip).max_decoding_message_size(HEALTH_REQUEST_BYTES_MAX))
        .add_service(envoy::service(checker.clone()))
        .add_service(check::service(checker));
    let routes = trace::grpc(routes, |method| TRACED_METHODS.into_iter().find(|traced| *traced == method));
    tokio::select! {
        () = report_health(&readiness, &reporter) => {}
        () = plaintext::serve_grpc(listener, routes, connections_max, &env, stop) => {}
    }
}

/// Reports SERVING exactly while `/readyz` succeeds, and for `allow-degraded` while `/readyz?allow=degraded` does.
async fn report_health(readiness: &Readiness, reporter: &HealthReporter) {
    let mut reported = (false, false);
    loop {
        let answer = readiness.answer();
        let current = (answer.why.is_empty() && answer.degraded.is_empty(), answer.why.is_empty());
        if std::mem::replace(&mut reported, current) != current {
            set_health(reporter, current).await;
        }
        tokio::time::sleep(HEALTH_POLL_INTERVAL).await;
    }
}

async fn set_health(reporter: &HealthReporter, (is_ready, can_answer): (bool, bool)) {
    let status = |is_serving| if is_serving { ServingStatus::Serving } else { ServingStatus::NotServing };
    for service in ["", envoy::SERVICE_NAME, check::SERVICE_NAME] {
        reporter.set_service_status(service, status(is_ready)).await;
    }
    reporter.set_service_status(ALLOW_DEGRADED, status(can_answer)).await;
}
