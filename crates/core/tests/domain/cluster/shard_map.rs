//! The slots of commands, queries and keys, and their routing through the shard map.

use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::cluster::shard_map::Stage;
use kindred_core::cluster::slots::Slots;
use kindred_core::disaster_recovery::repair::{LostSession, Repair};
use kindred_core::limits::SHARDS_PER_REGION_MAX;
use kindred_core::migration::account::MoveStep;

use crate::support::samples::Samples;
use crate::support::*;

fn map(regions: usize, shards_per_region: u32) -> ShardMap {
    ShardMap::initial(&(0..regions).map(|n| format!("region-{n}")).collect::<Vec<_>>(), shards_per_region)
}

#[test]
fn slots_form_maximal_ranges() {
    let slots = Slots::range(3..70).with(&Slots::range(60..80)).with(&Slots::range(1_023..2_000));
    assert_eq!(slots.ranges(), [3..80, 1_023..1_024]);
    assert_eq!(format!("{slots:?}"), "[3..80, 1023..1024]");
    assert!(Slots::from_iter([Slot(Slot::COUNT)]).is_empty(), "out-of-range slots are ignored");
}

/// A command without a slot would be accepted even by a shard that no longer owns the data.
#[test]
fn single_account_and_ticket_operations_have_a_slot() {
    let samples = Samples::new();
    let ann = || samples.account.id.clone();
    let ticket = ticket_id(2, 1);
    let session = unknown_session(1);
    let lost = LostSession {
        account: ann(),
        session,
        device_key: key(1),
        key_generation: 1,
        platform: String::new(),
        set_version: 1,
    };
    let of_account = [
        Command::MoveHome { account: ann(), to: OTHER_REGION },
        Command::Move(MoveStep::Stage(Box::new(samples.payload(Vec::new())))),
        Command::Move(MoveStep::Activate { account: ann(), home_epoch: 2 }),
        Command::Lift { account: ann(), session, request: request(1), has_ended: false },
        Command::Install { bundle: Box::new(samples.bundle()), claim: claim(1), home: REGION },
        Command::Repair(Repair::Readmit(Box::new(lost))),
    ];
    for command in of_account {
        assert_eq!(command.slot(), Some(ann().slot()), "{command:?}");
    }
    assert_eq!([Query::Suspensions(ann()).slot(), Key::Deleted(ann()).slot()], [Some(ann().slot()); 2]);
    let settle = Command::Settle { ticket, outcome: TicketOutcome::Expired };
    assert_eq!(
        [settle.slot(), Command::Cancel { ticket }.slot(), Query::Ticket(ticket).slot()],
        [Some(ticket.slot()); 3]
    );
}

#[test]
fn split_id_is_above_all_initial_ids() {
    let first = map(101, 1);
    let last = ShardId(10_100);
    let created = ShardId(10_101);
    assert_eq!(
        first.split(last).unwrap().transfer.unwrap().to,
        created,
        "shards of other regions do not count against its limit"
    );
    assert!(first.shards().len() > SHARDS_PER_REGION_MAX as usize);
    assert!(first.is_initial(last) && !first.is_initial(created));
}

#[test]
fn migration_records_its_start_epoch() {
    let first = map(1, 2);
    for next in [first.split(ShardId(100)).unwrap(), first.merge(ShardId(101), ShardId(100)).unwrap()] {
        assert_eq!(next.with_stage(Stage::Moving).transfer.unwrap().start_epoch, next.epoch);
    }
}

#[test]
fn all_shards_overlap_because_a_reshard_may_have_been_lost() {
    let first = map(2, 2);
    assert_eq!(first.overlapping(ShardId(101)), [100, 101, 200, 201].map(ShardId));
    assert_eq!(first.home(ShardId(201)), Some(RegionIndex(1)));
    let later = first.merge(ShardId(201), ShardId(200)).unwrap();
    assert_eq!(later.overlapping(ShardId(101)), [100, 101, 200, 201].map(ShardId));
    assert_eq!(later.overlapping(ShardId(1)), []);
}
