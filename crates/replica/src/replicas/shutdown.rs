//! The order in which a node stops.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::host::running::RunningReplicas;
use crate::lifecycle::Lifecycle;
use crate::transport::client::PeerPool;

const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Shutdown {
    pub(super) peers: Arc<PeerPool>,
    pub(super) running: Arc<RunningReplicas>,
    pub(super) lifecycle: Arc<Lifecycle>,
    pub(super) stopping: watch::Sender<bool>,
    pub(super) tasks: Mutex<Vec<JoinHandle<()>>>,
}

impl Shutdown {
    pub(super) async fn transfer_leadership(&self) {
        let replicas = self.running.all();
        join_all(replicas.iter().map(|replica| replica.step_down(&self.peers, LEADER_TRANSFER_TIMEOUT))).await;
        self.stopping.send_replace(true);
    }

    /// Aborts the node-wide tasks first, so that none of them reopens a replica.
    pub(super) async fn stop(&self) {
        self.stopping.send_replace(true);
        for task in self.tasks.lock().drain(..) {
            task.abort();
        }
        self.lifecycle.shutdown().await;
        self.peers.stop();
    }
}
