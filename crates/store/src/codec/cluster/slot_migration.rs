//! The shard record, the shard map and slot migration steps.

use kindred_core::account::event_log::EventPosition;
use kindred_core::cluster::new_region::NewRegion;
use kindred_core::cluster::shard_map::{RegionShards, ShardMap, SlotMigration, Stage};
use kindred_core::cluster::slot_abort::Leftovers;
use kindred_core::cluster::slots::Slots;
use kindred_core::id::{ShardId, Slot};
use kindred_core::migration::slots::{SlotBatch, SlotMigrationStep};
use kindred_core::state::{Shard, SlotOwnership};

use super::account_migration::{records_from_proto, records_to_proto};
use crate::codec::{Codec, Decoded, Malformed};
use crate::proto as pb;

struct_codec! {
    Shard = Shard {
        time_ms, next_effect, last_revoked, idle_ms, last_activity_ms, last_status_index, recovered_ms,
        suspended_accounts, waiting_tickets, ownership, last_events
    }
    SlotOwnership = SlotOwnership { shard, owned, frozen, since_ms }
    RegionShards = RegionShards { name, shards }
    NewRegion = NewRegion { name, first_shard, bootstrap_replicas, is_announced }
    (ShardId, Slots) = ShardSlots(shard, slots)
    (ShardId, EventPosition) = RemovedLog(shard, last)
    SlotMigration = SlotMigration { from, to, slots, start_epoch, stage }
    Leftovers = Leftovers { shard, slots, start_epoch, kept_for }
}

oneof_codec! {
    Stage = slot_migration::Stage, "stage of a slot migration" {
        Requested,
        Bootstrapping(replica),
        Moving,
    }
}

impl Codec<pb::Slots> for Slots {
    fn to_proto(&self) -> pb::Slots {
        let bounds = self.ranges().into_iter().flat_map(|range| [range.start, range.end]);
        pb::Slots { bounds: bounds.map(u32::from).collect() }
    }

    fn from_proto(pb::Slots { bounds }: pb::Slots, _: &'static str) -> Decoded<Self> {
        let (ranges, odd) = bounds.as_chunks::<2>();
        if !odd.is_empty() || !bounds.is_sorted_by(|a, b| a < b) || bounds.last() > Some(&Slot::COUNT.into()) {
            return Err(Malformed("bounds of slots"));
        }
        Ok(ranges.iter().flat_map(|[from, to]| *from..*to).flat_map(u16::try_from).map(Slot).collect())
    }
}

required!(Slots = pb::Slots);

// The slots of the account directory are not stored while the metadata shard has all of them.
impl Codec<pb::ShardMap> for ShardMap {
    fn to_proto(&self) -> pb::ShardMap {
        let Self {
            epoch,
            directory,
            directory_slots,
            regions,
            initial_per_region,
            next_shard,
            transfer,
            leftovers,
            removed_logs,
            added_regions,
            new_region,
        } = self;
        let directory_slots = if directory.len() > 1 { directory_slots.to_proto() } else { Vec::new() };
        to_message!(
            ShardMap { directory_slots },
            epoch,
            directory,
            regions,
            initial_per_region,
            next_shard,
            transfer,
            leftovers,
            removed_logs,
            added_regions,
            new_region
        )
    }

    fn from_proto(map: pb::ShardMap, what: &'static str) -> Decoded<Self> {
        let directory_slots = match (map.directory.len(), map.directory_slots.len()) {
            (1, 0) => vec![Slots::range(0..Slot::COUNT)],
            (shards @ 2.., sets) if shards == sets => Codec::from_proto(map.directory_slots, what)?,
            _ => return Err(Malformed("slots of the directory shards")),
        };
        Ok(Self {
            epoch: map.epoch,
            directory: Codec::from_proto(map.directory, what)?,
            directory_slots,
            regions: Codec::from_proto(map.regions, what)?,
            initial_per_region: map.initial_per_region,
            next_shard: ShardId(map.next_shard),
            transfer: Codec::from_proto(map.transfer, what)?,
            leftovers: Codec::from_proto(map.leftovers, what)?,
            removed_logs: Codec::from_proto(map.removed_logs, what)?,
            added_regions: map.added_regions,
            new_region: Codec::from_proto(map.new_region, what)?,
        })
    }
}

required!(ShardMap = pb::ShardMap);

// The epoch is stored beside the oneof.
impl Codec<pb::SlotMigrationStep> for SlotMigrationStep {
    fn to_proto(&self) -> pb::SlotMigrationStep {
        use pb::slot_migration_step::Step;
        let (epoch, step) = match self {
            Self::Decide(map) => (0, Step::Decide(map.to_proto())),
            Self::Learn { shard, map } => (0, Step::Learn(to_message!(LearnMap, shard, map))),
            Self::Freeze { epoch, slots } => (*epoch, Step::Freeze(slots.to_proto())),
            Self::Stage(batch) => {
                let SlotBatch { epoch, time_ms, idle_ms, ref records } = **batch;
                (epoch, Step::Stage(pb::SlotBatch { time_ms, idle_ms, records: records_to_proto(records) }))
            }
            Self::Fence { epoch } => (*epoch, Step::Fence(pb::Unit {})),
            Self::Clear { epoch, keys } => (*epoch, Step::Clear(to_message!(LeftoverKeys, keys))),
            Self::Finish { epoch } => (*epoch, Step::Finish(pb::Unit {})),
            Self::Abort { start_epoch } => (*start_epoch, Step::Abort(pb::Unit {})),
            Self::InheritClock { time_ms, recovered_ms } => {
                (0, Step::InheritClock(to_message!(InheritClock, time_ms, recovered_ms)))
            }
        };
        pb::SlotMigrationStep { epoch, step: Some(step) }
    }

    fn from_proto(pb::SlotMigrationStep { epoch, step }: pb::SlotMigrationStep, what: &'static str) -> Decoded<Self> {
        use pb::slot_migration_step::Step;
        Ok(match step.ok_or(Malformed("step of a slot migration"))? {
            Step::Decide(map) => Self::Decide(Codec::from_proto(map, what)?),
            Step::Learn(learn) => from_message!(LearnMap, learn, Self::Learn { shard, map }),
            Step::Freeze(slots) => Self::Freeze { epoch, slots: Codec::from_proto(slots, what)? },
            Step::Stage(pb::SlotBatch { time_ms, idle_ms, records }) => {
                let records = records_from_proto(&records, |key| key.slot().is_some())?;
                Self::Stage(Box::new(SlotBatch { epoch, time_ms, idle_ms, records }))
            }
            Step::Fence(_) => Self::Fence { epoch },
            Step::Clear(clear) => Self::Clear { epoch, keys: Codec::from_proto(clear.keys, what)? },
            Step::Finish(_) => Self::Finish { epoch },
            Step::Abort(_) => Self::Abort { start_epoch: epoch },
            Step::InheritClock(pb::InheritClock { time_ms, recovered_ms }) => {
                Self::InheritClock { time_ms, recovered_ms }
            }
        })
    }
}
