//! Closes the connections to a node that hangs, so that their calls and watches continue as after a crash.
//!
//! Idle connections carry HTTP/2 pings, so a working one is never silent for long. Each is judged alone, because an
//! address may be a load balancer. `silence` has the rule, and `net` applies it to sockets.
//!
//! **Invariant:** a connection is closed only if another address has kept answering during its silence. A sole node
//! keeps its connections, and so does a gateway that is itself paused or cut off.

mod net;
mod silence;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kindred_wire::net::channel;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

pub(super) use self::net::MonitoredNet;
pub(super) use self::silence::Priority;
use self::silence::{Finding, TICK};
use super::{Cluster, Node};

const CAUSE: &str = "the node is silent while another one answers; it may hang or be cut off";
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

impl Cluster {
    /// Runs until dropped.
    pub(super) async fn close_hung_connections(&self) {
        loop {
            sleep(TICK).await;
            let nodes = self.nodes.borrow().clone();
            let has_answered = |node: &&Arc<Node>| node.urgent_net.take_answered() | node.other_net.take_answered();
            let witnesses: Vec<_> = nodes.iter().filter(has_answered).filter(|node| node.can_answer()).collect();
            for node in &nodes {
                let has_witness = witnesses.iter().any(|other| !Arc::ptr_eq(other, node));
                node.other_net.tick(has_witness);
                match node.urgent_net.tick(has_witness) {
                    Finding::Nothing => {}
                    Finding::NeedsWitness => {
                        let others = nodes.iter().filter(|other| !Arc::ptr_eq(other, node) && other.can_answer());
                        others.take(1).for_each(|other| probe(other));
                    }
                    Finding::Hung => {
                        node.is_degraded.store(false, Ordering::Relaxed);
                        node.record_health(Err(&Status::unavailable(CAUSE)));
                    }
                }
            }
        }
    }
}

/// Calls an address on a new connection. Behind load balancers, all the open ones may lead to the same node.
fn probe(node: &Node) {
    if let Ok(connection) = channel(node.other_net.clone(), &node.address) {
        let check = async move { HealthClient::new(connection).check(HealthCheckRequest::default()).await };
        tokio::spawn(timeout(PROBE_TIMEOUT, check));
    }
}
