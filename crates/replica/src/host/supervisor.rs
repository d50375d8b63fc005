//! Watches free disk space and the health of each replica. Reopens a replica that stopped, and rebuilds one whose data
//! is corrupt or has diverged.

use std::sync::Arc;
use std::time::Duration;

use kindred_core::cluster::version::ClusterVersion;
use kindred_core::id::ShardId;
use kindred_store::keys::MetaKey;

use super::divergence::Comparisons;
use super::events::ShardEvents;
use super::{HostedReplica, Replicas};
use crate::error::Error;
use crate::raft::codec::{Compact as _, compact_struct};
use crate::raft::meta::{put_meta, read_meta};
use crate::transport::frames::{Frame, Kind};

pub(super) const SUPERVISE_INTERVAL: Duration = Duration::from_millis(500);
const MAY_LEAVE_TIMEOUT: Duration = Duration::from_secs(3);

/// Why a shard's replica is down.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Fault {
    pub(super) cause: String,
    /// Whether its data must be replaced, so that reopening is not enough.
    pub(super) needs_rebuild: bool,
    /// Whether only a comparison with peers shows the fault, so that a restart would forget it.
    is_diverged: bool,
}

/// The stored verdict on a diverged replica. It names the replica, since a recovery keeps the shard's other records.
pub(crate) struct Verdict {
    pub(crate) replica: u64,
    pub(crate) cause: String,
}

compact_struct!(Verdict: replica, cause);

pub(super) async fn run(replicas: Arc<Replicas>) {
    let (mut comparisons, mut events) = (Comparisons::default(), ShardEvents::default());
    loop {
        if let Ok(Some(bytes)) = replicas.engine.free_bytes() {
            replicas.disk_space.update(bytes);
        }
        for replica in replicas.all() {
            comparisons.check(&replicas, &replica);
            events.log_changes(&replica);
        }
        let faults: Vec<_> =
            replicas.hosted.read().iter().filter_map(|(shard, hosted)| Some((*shard, hosted.fault()?))).collect();
        for (shard, fault) in faults {
            replicas.record_fault(shard, fault);
            replicas.close(shard).await;
        }
        let failed = replicas.failed_shards.lock().clone();
        for (shard, fault) in failed.iter().filter(|(_, fault)| fault.is_diverged) {
            if let Err(error) = replicas.store_verdict(*shard, &fault.cause).await {
                tracing::debug!(shard = shard.0, %error, "cannot record that the replica has diverged; will retry");
            }
        }
        for (shard, fault) in failed {
            match reopen_or_rebuild(&replicas, shard, &fault).await {
                Ok(true) | Err(Error::ShardRemoved) => _ = replicas.failed_shards.lock().remove(&shard),
                Ok(false) => {}
                // A failed rebuild, as on a full disk, must not turn into a plain reopening.
                Err(error) if fault.needs_rebuild => tracing::debug!(shard = shard.0, %error, "rebuild failed"),
                Err(error) => replicas.record_error(shard, &error),
            }
        }
        tokio::time::sleep(SUPERVISE_INTERVAL).await;
    }
}

impl HostedReplica {
    fn fault(&self) -> Option<Fault> {
        let health = self.replica.state.health();
        if let Some(cause) = health.corruption() {
            return Some(Fault { cause: cause.to_owned(), needs_rebuild: true, is_diverged: health.is_diverged() });
        }
        let has_panicked = self.tasks.is_finished() || self.replica.has_proposer_stopped();
        #[cfg(kindred_mutants)]
        let has_panicked = has_panicked
            || (kindred_core::mutants::is("cut-off-replica-reopened")
                && self.replica.state.entries_applied() > 100
                && !self.replica.has_recent_leader_contact());
        let cause = self.replica.fatal_error().or(has_panicked.then(|| "a background task stopped".to_owned()))?;
        Some(Fault { cause, needs_rebuild: false, is_diverged: false })
    }
}

impl Replicas {
    pub(crate) fn is_failed(&self, shard: ShardId) -> bool {
        self.failed_shards.lock().contains_key(&shard)
    }

    pub(super) fn record_error(&self, shard: ShardId, error: &Error) {
        let (needs_rebuild, is_diverged) = (error.is_corruption(), matches!(error, Error::Diverged(_)));
        self.record_fault(shard, Fault { cause: error.to_string(), needs_rebuild, is_diverged });
    }

    /// Fails if the replica was found to have diverged before the node restarted.
    pub(super) fn check_verdict(&self, shard: ShardId, replica: u64) -> Result<(), Error> {
        let verdict = read_meta::<Verdict>(self.engine.as_ref(), shard, MetaKey::Diverged)?;
        verdict.filter(|verdict| verdict.replica == replica).map_or(Ok(()), |found| Err(Error::Diverged(found.cause)))
    }

    async fn store_verdict(&self, shard: ShardId, cause: &str) -> Result<(), Error> {
        let Some(replica) = self.stored_id(shard)? else { return Ok(()) };
        let may_write = self.identity.cluster_version() >= ClusterVersion::RECORDED_SETTINGS;
        if may_write && self.check_verdict(shard, replica).is_ok() {
            let verdict = Verdict { replica, cause: cause.to_owned() };
            self.log_writer.write(vec![put_meta(shard, MetaKey::Diverged, &verdict)]).await?;
        }
        Ok(())
    }

    /// Takes the shard's replica out of service. A fault that repeats is logged once.
    fn record_fault(&self, shard: ShardId, fault: Fault) {
        if self.failed_shards.lock().insert(shard, fault.clone()).as_ref() != Some(&fault) {
            let Fault { cause, needs_rebuild, .. } = fault;
            tracing::error!(shard = shard.0, cause, needs_rebuild, "replica failed");
        }
    }
}

/// Reopens a replica, after discarding its data if the fault requires that. Returns false if the data must be kept for
/// now, because no leader confirms a quorum without it.
async fn reopen_or_rebuild(replicas: &Arc<Replicas>, shard: ShardId, fault: &Fault) -> Result<bool, Error> {
    if fault.needs_rebuild && replicas.shard_map.latest().hosted().iter().any(|(id, _)| *id == shard) {
        if let Some(id) = replicas.stored_id(shard)? {
            let frame = || Frame::request(shard.0, 0, Kind::MayLeave, id.encode());
            let peers = replicas.peer_pool.all();
            let responses = peers.iter().map(|peer| peer.call(frame(), MAY_LEAVE_TIMEOUT));
            if !futures::future::join_all(responses).await.iter().any(Result::is_ok) {
                return Ok(false);
            }
        }
        replicas.discard(shard).await?;
        let cause = &fault.cause;
        tracing::warn!(shard = shard.0, cause, "discarded the replica; rebuilding it from its peers under a new id");
        metrics::counter!(crate::metrics::REPLICAS_REBUILT).increment(1);
    }
    replicas.open(shard).await.map(|_| true)
}
