//! The slots of commands, queries and keys, and their routing through the shard map.

use std::collections::BTreeSet;

use kindred_core::command::{Command, Query};
use kindred_core::id::{RegionIndex, ShardId, Slot};
use kindred_core::limits::SHARDS_PER_REGION_MAX;
use kindred_core::map::ShardMap;
use kindred_core::model::TicketOutcome;
use kindred_core::moving::MoveStep;
use kindred_core::recall::{Forgotten, Recall};
use kindred_core::slots::Slots;
use kindred_core::state::Key;
use kindred_core::transfer::Stage;

use crate::support::samples::Samples;
use crate::support::*;

fn map(regions: usize, shards_per_region: u32) -> ShardMap {
    ShardMap::fixed(&(0..regions).map(|n| format!("region-{n}")).collect::<Vec<_>>(), shards_per_region)
}

#[test]
fn slots_are_told_in_as_few_ranges_as_it_takes() {
    let slots = Slots::range(3..70).with(&Slots::range(60..80)).with(&Slots::range(1_023..2_000));
    assert_eq!(slots.ranges(), [3..80, 1_023..1_024]);
    assert_eq!(format!("{slots:?}"), "[3..80, 1023..1024]");
    assert!(Slots::from_iter([Slot(Slot::COUNT)]).is_empty(), "out-of-range slots are ignored");
}

/// A command without a slot would be accepted even by a shard that no longer owns the data.
#[test]
fn whatever_is_about_one_account_or_ticket_has_its_slot() {
    let samples = Samples::new();
    let (ann, ticket, session) = (|| samples.account.id.clone(), ticket_id(2, 1), nobody(1));
    let forgotten = Forgotten {
        account: ann(),
        session,
        device_key: key(1),
        key_generation: 1,
        platform: String::new(),
        set_version: 1,
    };
    let of_account = [
        Command::MoveHome { account: ann(), to: ABROAD },
        Command::Move(MoveStep::Bring(Box::new(samples.luggage(Vec::new())))),
        Command::Move(MoveStep::Enter { account: ann(), home_epoch: 2 }),
        Command::Lift { account: ann(), session, request: request(1), has_ended: false },
        Command::Install { bundle: Box::new(samples.bundle()), claim: claim(1), home: REGION },
        Command::Recall(Recall::Readmit(Box::new(forgotten))),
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
fn a_split_makes_a_shard_behind_all_first_ones_however_many_those_are() {
    let first = map(101, 1);
    let (last, made) = (ShardId(10_100), ShardId(10_101));
    assert_eq!(
        first.split(last).unwrap().transfer.unwrap().to,
        made,
        "shards of other regions do not count against its limit"
    );
    assert!(first.shards().len() > SHARDS_PER_REGION_MAX as usize);
    assert!(first.is_first(last) && !first.is_first(made));
}

#[test]
fn a_transfer_is_known_by_the_epoch_in_which_it_began() {
    let first = map(1, 2);
    for next in [first.split(ShardId(100)).unwrap(), first.merge(ShardId(101), ShardId(100)).unwrap()] {
        assert_eq!(next.at(Stage::Moving).transfer.unwrap().since, next.epoch);
    }
}

#[test]
fn shards_of_the_directory_share_the_slots_evenly() {
    let map = ShardMap { directory: (1..=4).map(ShardId).collect(), ..map(1, 1) };
    let mut seen = BTreeSet::new();
    for id in (0..40).map(account) {
        assert_eq!(map.directory(&id), Some(ShardId(1 + u32::from(id.slot().0) / 256)));
        seen.extend(map.directory(&id));
    }
    assert_eq!(seen.len(), 4);
}

#[test]
fn an_account_may_have_lived_in_the_same_slots_of_any_region_and_anywhere_once_slots_have_moved() {
    let first = map(2, 2);
    assert_eq!(first.alike(ShardId(101)), [101, 201].map(ShardId));
    assert_eq!(first.home(ShardId(201)), Some(RegionIndex(1)));
    let later = first.merge(ShardId(201), ShardId(200)).unwrap();
    assert_eq!(later.alike(ShardId(101)), [100, 101, 200, 201].map(ShardId));
    assert_eq!(later.alike(ShardId(1)), []);
}
