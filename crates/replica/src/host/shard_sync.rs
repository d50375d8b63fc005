//! Creates and deletes local replicas to match the shard map and the assignments.
//!
//! **Invariant:** a node deletes its replica of an existing shard only after the leader has confirmed that the replica
//! is no member, or in order to rebuild it (I37).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kindred_core::cluster::shard_map::{FIRST_EPOCH, Stage};
use kindred_core::disaster_recovery::incarnation;
use kindred_core::id::ShardId;
use kindred_store::engine::{Batch, Column, Engine, Write};
use kindred_store::keys::{self, MetaKey};
use openraft::async_runtime::WatchReceiver as _;
use tokio::task::JoinSet;

use super::Replicas;
use super::supervisor::SUPERVISE_INTERVAL;
use crate::error::Error;
use crate::raft::codec::Compact as _;
use crate::raft::meta::{put_meta, read_meta};
use crate::raft::types::{LogId, Member, Membership, StoredMembership, Vote, log_id};
use crate::state::{AppliedMeta, FIRST_GENERATION};
use crate::transport::frames::{Failure, Frame, Kind, PeerError};

const MAY_DELETE_TIMEOUT: Duration = Duration::from_secs(3);

impl Replicas {
    /// Whether the shard needs no assignment: the metadata shard, and every shard of a small cluster.
    pub(crate) fn is_on_every_node(&self, shard: ShardId) -> bool {
        !self.registry.read().is_partial() || self.shard_map.latest().directory.first() == Some(&shard)
    }

    /// Whether this node should have a replica of the shard. Until a shard is assigned, its replicas stay as they are.
    pub(crate) fn should_host(&self, shard: ShardId) -> bool {
        match self.registry().assignments.get(&shard) {
            Some(assignment) => assignment.has(&self.identity.name),
            None => self.is_on_every_node(shard) || self.is_running_or_failed(shard),
        }
    }

    pub(super) fn is_running_or_failed(&self, shard: ShardId) -> bool {
        self.replica(shard).is_some() || self.is_failed(shard)
    }

    /// Deletes the replica of a shard that is assigned to other nodes. Returns false if it must stay for now.
    pub(crate) async fn try_delete(&self, shard: ShardId) -> Result<bool, Error> {
        if !self.shard_map.latest().hosted().iter().any(|(id, _)| *id == shard) {
            return Err(Error::ShardRemoved);
        }
        if !self.is_running_or_failed(shard) {
            return Ok(true);
        }
        let Some(id) = self.stored_id(shard)? else { return Ok(true) };
        let frame = Frame::request(shard.0, 0, Kind::MayDelete, id.encode());
        let is_confirmed = self.send_to_leader(shard, None, frame, MAY_DELETE_TIMEOUT).await.1.is_ok();
        #[cfg(kindred_mutants)]
        let is_confirmed = is_confirmed || kindred_core::mutants::is("replica-dropped-early");
        let _guard = self.open_lock.lock().await;
        if !is_confirmed || self.should_host(shard) || self.stored_id(shard)? != Some(id) {
            return Ok(false);
        }
        self.discard(shard).await?;
        self.failed_shards.lock().remove(&shard);
        tracing::info!(shard = shard.0, replica = id, "deleted a replica that is assigned to other nodes");
        Ok(true)
    }

    /// Handles MAY_DELETE on the leader: succeeds if neither the committed nor the latest membership has the replica.
    pub(crate) async fn serve_may_delete(&self, shard: ShardId, payload: Bytes) -> Result<Bytes, PeerError> {
        let (id, replica) = (u64::decode(payload)?, self.replica(shard).ok_or(Failure::NoReplica)?);
        let is_member = || {
            let metrics = replica.raft.metrics();
            let metrics = metrics.borrow_watched();
            let memberships = [&metrics.membership_config, &metrics.committed_membership_config];
            memberships.iter().any(|stored| stored.membership().get_node(&id).is_some())
        };
        if !replica.is_leader() || !is_member() {
            replica.read_index().await?;
            if !is_member() {
                return Ok(Bytes::new());
            }
        }
        Err(Failure::Unavailable.into())
    }

    /// Creates and deletes local replicas as the shard map changes, until aborted.
    pub(crate) async fn sync_shards(self: &Arc<Self>) {
        let (mut maps, mut joins) = (self.shard_map.watch(), JoinSet::new());
        let mut joining = BTreeSet::new();
        loop {
            let map = maps.borrow_and_update().clone();
            let wanted: BTreeSet<_> = map.hosted().into_iter().map(|(shard, _)| shard).collect();
            for shard in wanted.difference(&joining) {
                let join = crate::cluster::bootstrap::maintain_membership(self.clone(), *shard);
                joins.spawn(self.critical.guard("shard membership", join));
            }
            while joins.try_join_next().is_some() {}
            let synced = async {
                // Never delete based on the initial map, which may be misconfigured, or on a map older than the shard.
                let is_removed = |shard: &&ShardId| map.epoch > FIRST_EPOCH && **shard < map.next_shard;
                for shard in self.stored_shards().await?.difference(&wanted).filter(is_removed) {
                    self.remove(*shard).await?;
                }
                match map.bootstrapping().map(|split| (split.to, split.stage)) {
                    Some((shard, Stage::Bootstrapping(bootstrap_replica))) => {
                        self.bootstrap_shard(shard, bootstrap_replica).await
                    }
                    _ => Ok(()),
                }
            };
            match synced.await {
                Ok(()) => _ = maps.changed().await,
                Err(error) => {
                    tracing::error!(%error, "cannot sync local replicas with the shard map");
                    tokio::time::sleep(SUPERVISE_INTERVAL).await;
                }
            }
            joining = wanted;
        }
    }

    async fn stored_shards(&self) -> Result<BTreeSet<ShardId>, Error> {
        let _guard = self.open_lock.lock().await;
        stored_shards(self.engine.as_ref())
    }

    async fn remove(&self, shard: ShardId) -> Result<(), Error> {
        let _guard = self.open_lock.lock().await;
        self.discard(shard).await?;
        self.failed_shards.lock().remove(&shard);
        tracing::info!(shard = shard.0, "deleted the replica of a removed shard");
        Ok(())
    }

    /// If the local replica was chosen to bootstrap the shard and has not done so, makes it the only voter. Its log
    /// starts in the cluster's current incarnation, like those of the other shards.
    async fn bootstrap_shard(self: &Arc<Self>, shard: ShardId, bootstrap_replica: u64) -> Result<(), Error> {
        {
            let _guard = self.open_lock.lock().await;
            if self.stored_id(shard)? != Some(bootstrap_replica)
                || read_meta::<AppliedMeta>(self.engine.as_ref(), shard, MetaKey::Applied)?.is_some()
            {
                return Ok(());
            }
            self.close(shard).await;
            let first = incarnation::with_incarnation(1, self.identity.incarnations().own.number);
            let voter = (bootstrap_replica, self.member());
            self.log_writer.write(single_voter_batch(shard, voter, log_id(first, first), FIRST_GENERATION)?).await?;
        }
        self.open(shard).await.map(drop)
    }
}

/// The shards that have data on this node.
pub(crate) fn stored_shards(engine: &dyn Engine) -> Result<BTreeSet<ShardId>, Error> {
    let pairs = engine.scan(Column::Meta, &[], &keys::meta_range(keys::NODE).0, usize::MAX)?;
    Ok(pairs.iter().filter_map(|(key, _)| key.first_chunk()).map(|id| ShardId(u32::from_be_bytes(*id))).collect())
}

/// Writes that make a replica a shard's only voter, with this state generation and a log starting after `last`.
pub(crate) fn single_voter_batch(
    shard: ShardId,
    (replica, member): (u64, Member),
    last: LogId,
    generation: u32,
) -> Result<Batch, Error> {
    let single_voter = Membership::new(vec![BTreeSet::from([replica])], BTreeMap::from([(replica, member)]));
    let membership = StoredMembership::new(Some(last), single_voter.map_err(|error| Error::Raft(error.to_string()))?);
    Ok(vec![
        Write::DeleteRange(Column::Log, keys::log(shard, 0), keys::log_end(shard)),
        put_meta(shard, MetaKey::Replica, &replica),
        put_meta(shard, MetaKey::Vote, &Vote::new(last.leader_id.term, replica)),
        put_meta(shard, MetaKey::Purged, &last),
        put_meta(shard, MetaKey::Committed, &last),
        put_meta(shard, MetaKey::Applied, &AppliedMeta { generation, applied: Some(last), membership }),
    ])
}
