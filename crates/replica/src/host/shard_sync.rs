//! Creates and deletes local replicas to match the shard map.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kindred_core::cluster::shard_map::{FIRST_EPOCH, Stage};
use kindred_core::id::ShardId;
use kindred_core::recovery::incarnation;
use kindred_store::engine::{Batch, Column, Engine, Write};
use kindred_store::keys::{self, MetaKey};
use tokio::task::JoinSet;

use super::Replicas;
use super::supervisor::SUPERVISE_INTERVAL;
use crate::error::Error;
use crate::raft::meta::{put_meta, read_meta};
use crate::raft::types::{LogId, Member, Membership, StoredMembership, Vote, log_id};
use crate::state::{AppliedMeta, FIRST_GENERATION};

impl Replicas {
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
