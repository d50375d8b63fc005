//! Watches free disk space and the health of each replica. Reopens a replica that stopped, and rebuilds one whose data
//! is corrupt or has diverged.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kindred_core::id::ShardId;
use kindred_store::engine::Engine;

use crate::base::codec::Compact as _;
use crate::error::Error;
use crate::host::running::{Fault, RunningReplicas};
use crate::lifecycle::Lifecycle;
use crate::lifecycle::divergence::Comparisons;
use crate::lifecycle::events::ShardEvents;
use crate::replica::disk_space::DiskSpace;
use crate::state::shard_map::SharedShardMap;
use crate::transport::client::PeerPool;
use crate::transport::frames::{Frame, Kind};

pub(super) const SUPERVISE_INTERVAL: Duration = Duration::from_millis(500);
const MAY_LEAVE_TIMEOUT: Duration = Duration::from_secs(3);

/// The task that takes faulty replicas out of service and brings them back.
pub(crate) struct Supervisor {
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) shard_map: SharedShardMap,
    pub(crate) disk_space: Arc<DiskSpace>,
    pub(crate) peers: Arc<PeerPool>,
    pub(crate) running: Arc<RunningReplicas>,
    pub(crate) lifecycle: Arc<Lifecycle>,
}

impl Supervisor {
    pub(crate) async fn run(self) {
        let mut comparisons = Comparisons::default();
        let mut events = ShardEvents::default();
        // An error that repeats is logged once.
        let mut rebuild_errors = BTreeMap::<ShardId, String>::new();
        loop {
            if let Ok(Some(bytes)) = self.engine.free_bytes() {
                self.disk_space.update(bytes);
            }
            for replica in self.running.all() {
                comparisons.check(&self.peers, &replica);
                events.log_changes(&replica);
            }
            for (shard, fault) in self.running.new_faults() {
                self.running.record_fault(shard, fault);
                self.lifecycle.close(shard).await;
            }
            let failed = self.running.faults();
            rebuild_errors.retain(|shard, _| failed.contains_key(shard));
            for (shard, fault) in failed.iter().filter(|(_, fault)| fault.is_diverged) {
                if let Err(error) = self.lifecycle.store_verdict(*shard, &fault.cause).await {
                    tracing::debug!(shard = shard.0, %error, "cannot record that the replica has diverged; will retry");
                }
            }
            for (shard, fault) in failed {
                match self.reopen_or_rebuild(shard, &fault).await {
                    Ok(true) | Err(Error::ShardRemoved) => self.running.clear_fault(shard),
                    Ok(false) => {}
                    // A failed rebuild, as on a full disk, must not turn into a plain reopening.
                    Err(error) if fault.needs_rebuild => {
                        if rebuild_errors.insert(shard, error.to_string()) != Some(error.to_string()) {
                            tracing::warn!(shard = shard.0, %error, "cannot rebuild the replica; will retry");
                        }
                    }
                    Err(error) => self.running.record_error(shard, &error),
                }
            }
            tokio::time::sleep(SUPERVISE_INTERVAL).await;
        }
    }

    /// Reopens a replica, after discarding its data if the fault requires that. Returns false if the data must be kept
    /// for now, because no leader confirms a quorum without it.
    async fn reopen_or_rebuild(&self, shard: ShardId, fault: &Fault) -> Result<bool, Error> {
        if fault.needs_rebuild && self.shard_map.latest().hosted().iter().any(|(id, _)| *id == shard) {
            if let Some(id) = self.lifecycle.stored_id(shard)? {
                let frame = || Frame::request(shard.0, 0, Kind::MayLeave, id.encode());
                let peers = self.peers.all();
                let responses = peers.iter().map(|peer| peer.call(frame(), MAY_LEAVE_TIMEOUT));
                if !futures::future::join_all(responses).await.iter().any(Result::is_ok) {
                    return Ok(false);
                }
            }
            self.lifecycle.discard(shard).await?;
            let cause = &fault.cause;
            tracing::warn!(
                shard = shard.0,
                cause,
                "discarded the replica; rebuilding it from its peers under a new id"
            );
            metrics::counter!(crate::metrics::REPLICAS_REBUILT).increment(1);
        }
        self.lifecycle.open(shard).await.map(|_| true)
    }
}
