//! What a proxy between a device and a node may do to a write: deliver it after the device has given up, or twice.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http::request::Parts;
use kindred_wire::calls::DirectServer;
use tower::ServiceExt as _;

use crate::net::calls::complete_body;
use crate::net::fabric::{Fabric, is_mutation};

#[derive(Clone, Copy)]
pub enum RequestFault {
    /// The client's connection breaks, and the node gets the request after this time.
    Late(Duration),
    /// If the request succeeds, the node gets it again after this time.
    Replayed(Duration),
}

/// Whether this is a write with a request id. An operator's commands have none, and a heartbeat counts each time.
pub(super) fn is_idempotent_write(path: &str) -> bool {
    let is_for_devices = ["account", "pairing", "session"].contains(&path.split('.').nth(1).unwrap_or_default());
    is_for_devices && is_mutation(path) && !path.ends_with("Stream")
}

/// Serves a copy of a request after `delay`, unless all faults have been healed by then, and drops the response.
pub(super) fn serve_later(
    fabric: Arc<Fabric>,
    service: DirectServer,
    (head, body): (Parts, Vec<Bytes>),
    delay: Duration,
) {
    let healings = fabric.rules(|rules| rules.healings);
    tokio::spawn(async move {
        tokio::time::sleep(delay).await;
        if fabric.rules(|rules| rules.healings) == healings {
            _ = service.oneshot(Request::from_parts(head, complete_body(body))).await;
        }
    });
}
