//! The sidecar's readiness, and its health and metrics port.

use std::sync::Arc;

use kindred_client::dpop::Verifier;
use kindred_client::gateway::{Gateway, Status};
use kindred_core::env::Env;
use kindred_node::operations::Render;
use kindred_wire::net::{Listener, Net};

use super::metrics;
use crate::probes;

/// The sidecar is ready when it can distinguish live sessions from ended ones, and can connect to nodes.
#[derive(Clone)]
pub(super) struct Readiness {
    pub(super) gateway: Gateway,
    pub(super) net: Arc<dyn Net>,
}

impl Readiness {
    pub(super) fn unready_reasons(&self) -> Vec<String> {
        let stale =
            "keys and revocations are not loaded yet, or no node has been reachable for longer than --failstatic";
        let stale = (!self.gateway.status().is_ready).then(|| stale.to_owned());
        self.net.unready_reason().into_iter().chain(stale).collect()
    }

    pub(super) async fn log_changes(self) {
        probes::log_changes(move || self.unready_reasons()).await;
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
        let status = Status { is_ready: sampled.unready_reasons().is_empty(), ..sampled.gateway.status() };
        metrics::sample(&status, verifier.remembered());
        render()
    });
    probes::serve(listener, move || readiness.unready_reasons(), sample_and_render, env).await;
}
