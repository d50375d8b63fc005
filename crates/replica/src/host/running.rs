//! The replicas that run on this node, and why the others are down. [`crate::lifecycle`] starts and stops them.

use std::collections::BTreeMap;
use std::sync::Arc;

use kindred_core::id::ShardId;
use kindred_core::mutant;
use parking_lot::{Mutex, RwLock};
use tokio::task::JoinHandle;

use crate::error::Error;
use crate::replica::Replica;
use crate::state::shard_map::SharedShardMap;

pub(crate) struct RunningReplicas {
    shard_map: SharedShardMap,
    hosted: RwLock<BTreeMap<ShardId, HostedReplica>>,
    /// Shards whose replica is down.
    failed: Mutex<BTreeMap<ShardId, Fault>>,
}

pub(crate) struct HostedReplica {
    pub(crate) replica: Arc<Replica>,
    /// The replica's background tasks. They end only by a panic.
    pub(crate) tasks: JoinHandle<()>,
}

/// Why a shard's replica is down.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) cause: String,
    /// Whether its data must be replaced, so that reopening is not enough.
    pub(crate) needs_rebuild: bool,
    /// Whether only a comparison with peers shows the fault, so that a restart would forget it.
    pub(crate) is_diverged: bool,
}

impl RunningReplicas {
    pub(crate) fn new(shard_map: SharedShardMap) -> Self {
        Self { shard_map, hosted: RwLock::default(), failed: Mutex::default() }
    }

    pub(crate) fn get(&self, shard: ShardId) -> Option<Arc<Replica>> {
        self.hosted.read().get(&shard).map(|hosted| hosted.replica.clone())
    }

    /// The local replica of the metadata shard.
    pub(crate) fn metadata(&self) -> Option<Arc<Replica>> {
        self.get(self.shard_map.latest().metadata_shard()?)
    }

    /// All replicas running on this node, ordered by shard id.
    pub(crate) fn all(&self) -> Vec<Arc<Replica>> {
        self.hosted.read().values().map(|hosted| hosted.replica.clone()).collect()
    }

    pub(crate) fn leads(&self, shard: ShardId) -> bool {
        self.get(shard).is_some_and(|replica| replica.is_leader())
    }

    /// The shards whose local replica has suspensions.
    pub(crate) fn with_suspensions(&self) -> Vec<ShardId> {
        self.hosted
            .read()
            .iter()
            .filter(|(_, hosted)| hosted.replica.state.has_suspensions())
            .map(|(id, _)| *id)
            .collect()
    }

    pub(crate) fn insert(&self, shard: ShardId, hosted: HostedReplica) {
        self.hosted.write().insert(shard, hosted);
    }

    pub(crate) fn remove(&self, shard: ShardId) -> Option<HostedReplica> {
        self.hosted.write().remove(&shard)
    }

    pub(crate) fn remove_all(&self) -> BTreeMap<ShardId, HostedReplica> {
        std::mem::take(&mut *self.hosted.write())
    }

    /// The running replicas that must be taken out of service.
    pub(crate) fn new_faults(&self) -> Vec<(ShardId, Fault)> {
        self.hosted.read().iter().filter_map(|(shard, hosted)| Some((*shard, hosted.fault()?))).collect()
    }

    pub(crate) fn faults(&self) -> BTreeMap<ShardId, Fault> {
        self.failed.lock().clone()
    }

    pub(crate) fn fault(&self, shard: ShardId) -> Option<Fault> {
        self.failed.lock().get(&shard).cloned()
    }

    pub(crate) fn is_failed(&self, shard: ShardId) -> bool {
        self.failed.lock().contains_key(&shard)
    }

    pub(crate) fn is_running_or_failed(&self, shard: ShardId) -> bool {
        self.get(shard).is_some() || self.is_failed(shard)
    }

    pub(crate) fn record_error(&self, shard: ShardId, error: &Error) {
        let needs_rebuild = error.is_corruption();
        let is_diverged = matches!(error, Error::Diverged(_));
        self.record_fault(shard, Fault { cause: error.to_string(), needs_rebuild, is_diverged });
    }

    /// Takes the shard's replica out of service. A fault that repeats is logged once.
    pub(crate) fn record_fault(&self, shard: ShardId, fault: Fault) {
        if self.failed.lock().insert(shard, fault.clone()).as_ref() != Some(&fault) {
            let Fault { cause, needs_rebuild, .. } = fault;
            tracing::error!(shard = shard.0, cause, needs_rebuild, "replica failed");
        }
    }

    pub(crate) fn clear_fault(&self, shard: ShardId) {
        self.failed.lock().remove(&shard);
    }
}

impl HostedReplica {
    fn fault(&self) -> Option<Fault> {
        let health = self.replica.state.health();
        if let Some(cause) = health.corruption() {
            return Some(Fault { cause: cause.to_owned(), needs_rebuild: true, is_diverged: health.is_diverged() });
        }
        let has_panicked = self.tasks.is_finished() || self.replica.has_proposer_stopped();
        mutant!(let has_panicked = has_panicked || crate::mutants::reopens_cut_off_replica(&self.replica));
        let cause = self.replica.fatal_error().or(has_panicked.then(|| "a background task stopped".to_owned()))?;
        Some(Fault { cause, needs_rebuild: false, is_diverged: false })
    }
}
