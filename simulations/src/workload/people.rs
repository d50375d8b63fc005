//! The clients of a simulated run: the shared workload driver, the accounts and the gateways.

use std::ops::Deref;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use kindred_client::Error;
use kindred_core::env::Env;
use kindred_recorder::driver::{Connections, Driver, NodeSelector, Timing};
use kindred_recorder::refusal;

use super::Doors;
use super::gateways::AtTheEdge;
use super::household::Household;
use super::revocations::Heard;
use super::stage::Stage;
use crate::faults::Fault;
use crate::world::Entrance;

/// The clients of a run.
pub struct People {
    pub driver: Arc<Driver>,
    pub stage: Arc<Stage>,
    /// Number of revocation subscribers and of validators: one per initial node.
    pub gateways: usize,
    households: Mutex<Vec<Arc<Household>>>,
    pub heard: Heard,
    /// The gateway that verifies tokens locally.
    pub edge: AtTheEdge,
}

impl Deref for People {
    type Target = Driver;

    fn deref(&self) -> &Driver {
        &self.driver
    }
}

impl NodeSelector for Stage {
    /// Maps a node that is not part of the cluster to one that is.
    fn select(&self, node: usize) -> usize {
        let serving = self.serving();
        if serving.contains(&node) { node } else { serving.get(node % serving.len().max(1)).copied().unwrap_or(0) }
    }

    fn on_abandoned(&self) {
        self.fired(Fault::ReplyLost);
    }
}

impl People {
    /// Connects to the nodes, retrying until the cluster has bootstrapped and returns its id.
    pub async fn meet(stage: Arc<Stage>, env: Env, doors: Doors) -> Result<Arc<Self>, Error> {
        let any_node = doors.anybody.connect()?;
        let nodes = doors.nodes.iter().map(Entrance::connect).collect::<Result<Vec<_>, _>>()?;
        let (cluster, reply) = loop {
            match any_node.cluster().await {
                Ok(told) => break told,
                Err(error) if refusal(&error).is_some() => return Err(error),
                Err(_) => tokio::time::sleep(Timing::DEFAULT.backoff).await,
            }
        };
        let connections = Connections { cluster, regions: reply.regions, nodes, any_node };
        Ok(Arc::new(Self {
            driver: Driver::new(stage.recorder.clone(), env, connections, stage.clone(), Timing::DEFAULT),
            gateways: stage.serving().len(),
            stage,
            households: Mutex::default(),
            heard: Heard::default(),
            edge: AtTheEdge::default(),
        }))
    }

    /// Number of nodes currently in the cluster.
    pub fn node_count(&self) -> usize {
        self.stage.serving().len()
    }

    pub fn moves_in(&self, household: &Arc<Household>) {
        self.households.lock().push(household.clone());
    }

    pub fn households(&self) -> Vec<Arc<Household>> {
        self.households.lock().clone()
    }
}
