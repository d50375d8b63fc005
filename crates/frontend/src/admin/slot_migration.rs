//! Starts and aborts slot migrations for an operator (see [`kindred_core::migration`]).

use std::sync::Arc;

use kindred_core::cluster::shard_map::{FIRST_EPOCH, ShardMap, SlotMigration};
use kindred_core::id::ShardId;
use kindred_core::migration::slots::SlotMigrationStep;
use kindred_core::model::Rejection;
use kindred_core::state_machine::command::Command;
use kindred_wire::expected::one_of;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::status::{Failure, WHY};

use crate::request::reply::invalid;
use crate::request::submission::cluster_submission;
use crate::routing::ShardRouter;
use crate::routing::metadata::Metadata;
use crate::subsystems::Subsystems;

/// A bootstrap changes the map twice, and an abort that loses to such a change starts over.
const ATTEMPTS_MAX: usize = 4;

pub(super) struct SlotMigrations {
    router: Arc<ShardRouter>,
    metadata: Arc<Metadata>,
}

impl SlotMigrations {
    pub(super) fn new(shared: &Subsystems) -> Self {
        Self { router: shared.router.clone(), metadata: shared.metadata.clone() }
    }

    pub(super) async fn start(&self, request: pb::MoveSlotsRequest) -> Result<(), Failure> {
        let map = self.metadata.map().await?;
        let from = ShardId(request.shard);
        let into = ShardId(request.into);
        let changed = || invalid("map_epoch").with("why", "the shard map has changed; read the topology again");
        if request.map_epoch != map.epoch {
            let is_same_request = |transfer: SlotMigration| {
                let is_split = map.is_metadata(from) || transfer.slots != transfer.slots.with(&map.slots(from));
                transfer.start_epoch > request.map_epoch
                    && transfer.from == from
                    && if is_split { into.0 == 0 } else { into == transfer.to }
            };
            return if map.transfer.is_some_and(is_same_request) { Ok(()) } else { Err(changed()) };
        }
        let next = if into.0 == 0 { map.split(from) } else { map.merge(from, into) };
        let next = next.map_err(|error| {
            let shards = map.shards().into_iter().map(|(id, _)| id).filter(|id| !map.slots(*id).is_empty());
            invalid("shard").with("why", error.to_string()).expecting(one_of(shards))
        })?;
        let command = Command::Transfer(SlotMigrationStep::Decide(Box::new(next)));
        let submission = cluster_submission(command);
        match self.router.submit(self.metadata.shard()?, submission).await?.reply {
            Ok(_) => Ok(()),
            Err(Rejection::WrongShard) => Err(changed()),
            Err(rejection) => {
                Err(Failure::from(&rejection).with("why", "slots cannot migrate within 49 h of a recovery"))
            }
        }
    }

    /// Aborts the migration that was in progress in the map of `map_epoch`. It needs a quorum of the source and of the
    /// metadata shard, but not of the destination. Succeeds if the migration has already ended, so a retry is safe.
    pub(super) async fn abort(&self, map_epoch: u64) -> Result<(), Failure> {
        let metadata = self.metadata.shard()?;
        let refused = |why: &str| invalid("map_epoch").with(WHY, why);
        for _ in 0..ATTEMPTS_MAX {
            // While slots move, the metadata shard learns each map after the nodes do.
            let map = std::cmp::max_by_key(self.router.shards().map(), self.metadata.map().await?, |map| map.epoch);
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
            if let Some(ended) = self.router.map_at(transfer.from).await? {
                return self.send_map(metadata, &ended).await;
            }
        }
        Err(Failure::new(Reason::ShardUnavailable))
    }

    async fn epoch_at(&self, shard: ShardId) -> Result<u64, Failure> {
        Ok(self.router.map_at(shard).await?.map_or(FIRST_EPOCH, |map| map.epoch))
    }

    async fn send_map(&self, shard: ShardId, map: &ShardMap) -> Result<(), Failure> {
        self.submit_transfer_step(shard, SlotMigrationStep::Learn { shard, map: Box::new(map.clone()) }).await.map(drop)
    }

    /// Returns whether the shard accepted the step.
    async fn submit_transfer_step(&self, shard: ShardId, step: SlotMigrationStep) -> Result<bool, Failure> {
        let submission = cluster_submission(Command::Transfer(step));
        Ok(self.router.submit(shard, submission).await?.reply.is_ok())
    }
}
