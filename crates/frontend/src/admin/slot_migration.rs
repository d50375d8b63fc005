//! Aborts a slot migration for an operator (see [`kindred_core::migration::abort`]).

use kindred_core::cluster::shard_map::{FIRST_EPOCH, ShardMap};
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::id::{RequestId, ShardId};
use kindred_core::migration::slots::SlotMigrationStep;
use kindred_core::state_machine::command::{Command, Principal};
use kindred_wire::reason::Reason;
use kindred_wire::status::{Failure, WHY};

use crate::context::{ServiceContext, invalid, trusted_submission};

/// A bootstrap changes the map twice, and an abort that loses to such a change starts over.
const ATTEMPTS_MAX: usize = 4;

impl ServiceContext {
    /// Aborts the migration that was in progress in the map of `map_epoch`. It needs a quorum of the source and of the
    /// metadata shard, but not of the destination. Succeeds if the migration has already ended, so a retry is safe.
    pub(crate) async fn abort_slot_migration(&self, map_epoch: u64) -> Result<(), Failure> {
        self.require_version(ClusterVersion::SLOT_MIGRATION_ABORT, "aborting a slot migration").await?;
        let metadata = self.directory_shard()?;
        let refused = |why: &str| invalid("map_epoch").with(WHY, why);
        for _ in 0..ATTEMPTS_MAX {
            // While slots move, the metadata shard learns each map after the nodes do.
            let map = std::cmp::max_by_key(self.shards().map(), self.authoritative_map().await?, |map| map.epoch);
            let Some((transfer, aborted)) = map.transfer.zip(map.aborted()) else {
                if !(FIRST_EPOCH + 1..map.epoch).contains(&map_epoch) {
                    return Err(refused("no slot migration is in progress"));
                }
                return self.send_map(metadata, &map).await;
            };
            if map_epoch < transfer.start_epoch {
                return Err(refused("the shard map has changed; read the topology again"));
            }
            if map_epoch > map.epoch && map_epoch > self.epoch_at(transfer.from).await? {
                return Err(refused("the shard map has not reached this epoch; read the topology again"));
            }
            if map.moving().is_none() {
                if self.submit_transfer_step(metadata, SlotMigrationStep::Decide(Box::new(aborted))).await? {
                    return Ok(());
                }
                continue;
            }
            // The source writes the map now, but may not know it yet.
            self.send_map(transfer.from, &map).await?;
            self.submit_transfer_step(transfer.from, SlotMigrationStep::Abort { start_epoch: transfer.start_epoch })
                .await?;
            // The step is rejected only if the migration has ended. Either way, the source has the map that ended it.
            if let Some(ended) = self.map_at(transfer.from).await? {
                return self.send_map(metadata, &ended).await;
            }
        }
        Err(Failure::new(Reason::ShardUnavailable))
    }

    async fn epoch_at(&self, shard: ShardId) -> Result<u64, Failure> {
        Ok(self.map_at(shard).await?.map_or(FIRST_EPOCH, |map| map.epoch))
    }

    async fn send_map(&self, shard: ShardId, map: &ShardMap) -> Result<(), Failure> {
        self.submit_transfer_step(shard, SlotMigrationStep::Learn { shard, map: Box::new(map.clone()) }).await.map(drop)
    }

    /// Returns whether the shard accepted the step.
    async fn submit_transfer_step(&self, shard: ShardId, step: SlotMigrationStep) -> Result<bool, Failure> {
        let submission = trusted_submission(RequestId([0; 16]), Principal::Cluster, Command::Transfer(step));
        Ok(self.submit(shard, submission).await?.reply.is_ok())
    }
}
