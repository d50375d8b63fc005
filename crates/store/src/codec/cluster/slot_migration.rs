//! The shard map and slot migration steps.

use kindred_core::cluster::shard_map::{RegionShards, ShardMap, SlotMigration, Stage};
use kindred_core::cluster::slots::Slots;
use kindred_core::id::{ShardId, Slot};
use kindred_core::migration::abort::Leftovers;
use kindred_core::migration::slots::{SlotBatch, SlotMigrationStep};
use kindred_core::state_machine::state::SlotOwnership;

use super::account_migration::{records_from_proto, records_to_proto};
use crate::codec::Malformed;
use crate::codec::convert::{UNIT, decode_all, decode_required, encode_all, required};
use crate::keys;
use crate::proto::storage::v1 as pb;

impl From<&Slots> for pb::Slots {
    fn from(slots: &Slots) -> Self {
        Self { bounds: slots.ranges().into_iter().flat_map(|range| [range.start, range.end]).map(u32::from).collect() }
    }
}

impl TryFrom<pb::Slots> for Slots {
    type Error = Malformed;
    fn try_from(pb::Slots { bounds }: pb::Slots) -> Result<Self, Malformed> {
        let (ranges, odd) = bounds.as_chunks::<2>();
        if !odd.is_empty() || !bounds.is_sorted_by(|a, b| a < b) || bounds.last() > Some(&Slot::COUNT.into()) {
            return Err(Malformed("bounds of slots"));
        }
        Ok(ranges.iter().flat_map(|[from, to]| *from..*to).flat_map(u16::try_from).map(Slot).collect())
    }
}

impl From<&SlotOwnership> for pb::Holding {
    fn from(SlotOwnership { shard, owned, frozen, since_ms }: &SlotOwnership) -> Self {
        Self { shard: shard.0, owned: Some(owned.into()), frozen: Some(frozen.into()), since_ms: *since_ms }
    }
}

impl TryFrom<pb::Holding> for SlotOwnership {
    type Error = Malformed;
    fn try_from(pb::Holding { shard, owned, frozen, since_ms }: pb::Holding) -> Result<Self, Malformed> {
        Ok(Self {
            shard: ShardId(shard),
            owned: decode_required(owned, "slots")?,
            frozen: decode_required(frozen, "slots")?,
            since_ms,
        })
    }
}

impl From<&ShardMap> for pb::ShardMap {
    fn from(map: &ShardMap) -> Self {
        Self {
            epoch: map.epoch,
            directory: map.directory.iter().map(|shard| shard.0).collect(),
            directory_slots: if map.directory.len() > 1 { encode_all(&map.directory_slots) } else { Vec::new() },
            regions: encode_all(&map.regions),
            first_per_region: map.initial_per_region,
            next_shard: map.next_shard.0,
            transfer: map.transfer.as_ref().map(Into::into),
            leftovers: encode_all(&map.leftovers),
        }
    }
}

impl TryFrom<pb::ShardMap> for Box<ShardMap> {
    type Error = Malformed;
    fn try_from(map: pb::ShardMap) -> Result<Self, Malformed> {
        let directory_slots = match (map.directory.len(), map.directory_slots.len()) {
            (1, 0) => vec![Slots::range(0..Slot::COUNT)],
            (shards @ 2.., sets) if shards == sets => decode_all(map.directory_slots)?,
            _ => return Err(Malformed("slots of the directory shards")),
        };
        Ok(Self::new(ShardMap {
            epoch: map.epoch,
            directory_slots,
            directory: map.directory.into_iter().map(ShardId).collect(),
            regions: decode_all(map.regions)?,
            initial_per_region: map.first_per_region,
            next_shard: ShardId(map.next_shard),
            transfer: map.transfer.map(TryInto::try_into).transpose()?,
            leftovers: decode_all(map.leftovers)?,
        }))
    }
}

impl From<&Leftovers> for pb::Leftovers {
    fn from(Leftovers { shard, slots, start_epoch, kept_for }: &Leftovers) -> Self {
        let kept_for = kept_for.map(|shard| shard.0);
        Self { shard: shard.0, slots: Some(slots.into()), start_epoch: *start_epoch, kept_for }
    }
}

impl TryFrom<pb::Leftovers> for Leftovers {
    type Error = Malformed;
    fn try_from(pb::Leftovers { shard, slots, start_epoch, kept_for }: pb::Leftovers) -> Result<Self, Malformed> {
        let slots = decode_required(slots, "slots")?;
        Ok(Self { shard: ShardId(shard), slots, start_epoch, kept_for: kept_for.map(ShardId) })
    }
}

impl From<&RegionShards> for pb::RegionShards {
    fn from(region: &RegionShards) -> Self {
        let shards = region.shards.iter().map(|(id, slots)| pb::ShardSlots { shard: id.0, slots: Some(slots.into()) });
        Self { name: region.name.clone(), shards: shards.collect() }
    }
}

impl TryFrom<pb::RegionShards> for RegionShards {
    type Error = Malformed;
    fn try_from(region: pb::RegionShards) -> Result<Self, Malformed> {
        let shards = region.shards.into_iter().map(|of| Ok((ShardId(of.shard), decode_required(of.slots, "slots")?)));
        Ok(Self { name: region.name, shards: shards.collect::<Result<_, Malformed>>()? })
    }
}

impl From<&SlotMigration> for pb::Transfer {
    fn from(SlotMigration { from, to, slots, start_epoch, stage }: &SlotMigration) -> Self {
        let stage = match stage {
            Stage::Requested => pb::transfer::Stage::Wanted(UNIT),
            Stage::Bootstrapping(replica) => pb::transfer::Stage::Founding(*replica),
            Stage::Moving => pb::transfer::Stage::Moving(UNIT),
        };
        Self { from: from.0, to: to.0, slots: Some(slots.into()), since: *start_epoch, stage: Some(stage) }
    }
}

impl TryFrom<pb::Transfer> for SlotMigration {
    type Error = Malformed;
    fn try_from(pb::Transfer { from, to, slots, since: start_epoch, stage }: pb::Transfer) -> Result<Self, Malformed> {
        let stage = match required(stage, "stage of a slot migration")? {
            pb::transfer::Stage::Wanted(_) => Stage::Requested,
            pb::transfer::Stage::Founding(replica) => Stage::Bootstrapping(replica),
            pb::transfer::Stage::Moving(_) => Stage::Moving,
        };
        Ok(Self { from: ShardId(from), to: ShardId(to), slots: decode_required(slots, "slots")?, start_epoch, stage })
    }
}

impl From<&SlotMigrationStep> for pb::TransferStep {
    fn from(step: &SlotMigrationStep) -> Self {
        use pb::transfer_step::Step;
        let (epoch, step) = match step {
            SlotMigrationStep::Decide(map) => (0, Step::Decide(map.as_ref().into())),
            SlotMigrationStep::Learn { shard, map } => {
                (0, Step::Learn(pb::LearnMap { shard: shard.0, map: Some(map.as_ref().into()) }))
            }
            SlotMigrationStep::Freeze { epoch, slots } => (*epoch, Step::Freeze(slots.into())),
            SlotMigrationStep::Stage(batch) => {
                let SlotBatch { epoch, time_ms, idle_ms, ref records } = **batch;
                (epoch, Step::Bring(pb::Parcel { time_ms, idle_ms, records: records_to_proto(records) }))
            }
            SlotMigrationStep::Fence { epoch } => (*epoch, Step::Fence(UNIT)),
            SlotMigrationStep::Clear { epoch, keys } => {
                (*epoch, Step::Clear(pb::Strays { keys: keys.iter().map(|key| keys::record(key).into()).collect() }))
            }
            SlotMigrationStep::Finish { epoch } => (*epoch, Step::Finish(UNIT)),
            SlotMigrationStep::Abort { start_epoch } => (*start_epoch, Step::Abort(UNIT)),
        };
        Self { epoch, step: Some(step) }
    }
}

impl TryFrom<pb::TransferStep> for SlotMigrationStep {
    type Error = Malformed;
    fn try_from(pb::TransferStep { epoch, step }: pb::TransferStep) -> Result<Self, Malformed> {
        use pb::transfer_step::Step;
        Ok(match required(step, "step of a slot migration")? {
            Step::Decide(map) => Self::Decide(map.try_into()?),
            Step::Learn(learn) => {
                Self::Learn { shard: ShardId(learn.shard), map: decode_required(learn.map, "shard map")? }
            }
            Step::Freeze(slots) => Self::Freeze { epoch, slots: slots.try_into()? },
            Step::Bring(pb::Parcel { time_ms, idle_ms, records }) => {
                let records = records_from_proto(&records, |key| key.slot().is_some())?;
                Self::Stage(Box::new(SlotBatch { epoch, time_ms, idle_ms, records }))
            }
            Step::Fence(_) => Self::Fence { epoch },
            Step::Clear(clear) => Self::Clear {
                epoch,
                keys: clear.keys.iter().map(|key| keys::parse_record(key)).collect::<Result<_, _>>()?,
            },
            Step::Finish(_) => Self::Finish { epoch },
            Step::Abort(_) => Self::Abort { start_epoch: epoch },
        })
    }
}
