//! The sidecar's readiness, and its health and metrics port.

use std::sync::Arc;

use futures::FutureExt as _;
use kindred_client::dpop::Verifier;
use kindred_client::gateway::{Gateway, Status};
use kindred_core::env::Env;
use kindred_node::operations::Render;
use kindred_node::readiness::Answer;
use kindred_process::signals;
use kindred_telemetry::metrics_port;
use kindred_wire::net::{Listener, Net};

use super::metrics;

/// The sidecar can answer while it can distinguish live sessions from ended ones. It is degraded while its certificate
/// keeps it from connecting to nodes.
#[derive(Clone)]
pub(super) struct Readiness {
    pub(super) gateway: Gateway,
    pub(super) net: Arc<dyn Net>,
}

impl Readiness {
    pub(super) fn answer(&self) -> Answer {
        if signals::interrupted().now_or_never().is_some() {
            return Answer { why: vec!["shutting down".to_owned()], degraded: Vec::new() };
        }
        let stale = "keys and revocations are not loaded yet, or no node has been reachable for longer than \
                     --failstatic, or the nodes refuse this sidecar, as its log would show";
        let stale = (!self.gateway.status().is_ready).then(|| stale.to_owned());
        Answer { why: stale.into_iter().collect(), degraded: self.net.unready_reason().into_iter().collect() }
    }

    pub(super) async fn log_changes(self) {
        metrics_port::log_changes(move || self.answer()).await;
    }
}

pub(super) async fn serve(
    listener: Box<dyn Listener>,
    readiness: Readiness,
    verifier: Arc<Verifier>,
    render: Render,
    env: Env,
) {
    let sampled = readiness.clone();
    let sample_and_render = Arc::new(move || {
        let status = Status { is_ready: sampled.answer().into_strict().is_empty(), ..sampled.gateway.status() };
        metrics::sample(&status, verifier.remembered());
        render()
    });
    metrics_port::serve(listener, move || readiness.answer(), sample_and_render, env).await;
}
