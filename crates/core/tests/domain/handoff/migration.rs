//! A handoff follows its account and its slot, and the time that this takes stalls no one.

use kindred_core::cluster::shard_map::{ShardMap, Stage};
use kindred_core::cluster::slots::Slots;
use kindred_core::handoff::State;
use kindred_core::limits::{HANDOFF_STALL_MS, HANDOFF_TOTAL_MS, TICK_INTERVAL_MS};
use kindred_core::migration::account::MoveStep;
use kindred_core::migration::slots::{SlotBatch, SlotMigrationStep};
use kindred_core::model::Redirect;
use kindred_core::state::AccountPayload;

use super::*;

const MOVING: Reply = Err(Rejection::AccountElsewhere(Redirect::Moving));
const SILENT_MS: u64 = 50_000;

/// A handoff with 3 chunks acknowledged, whose sides were last seen [`SILENT_MS`] ago.
fn in_progress() -> World {
    let mut world = World::begun();
    assert_eq!([world.report(Side::Source, 5), world.report(Side::Companion, 3)], [DONE; 2]);
    world.shard.sleep(SILENT_MS);
    // The invariant checker assumes that accounts never leave a shard.
    world.shard.skip_checks();
    world
}

fn moving() -> World {
    let mut world = in_progress();
    assert_eq!(world.shard.by_operator(Command::MoveHome { account: world.ann.clone(), to: OTHER_REGION }), DONE);
    world
}

fn shard_aged(ms: u64) -> Shard {
    let mut shard = Shard::default();
    shard.skip_checks();
    shard.sleep(ms);
    shard
}

#[test]
fn moved_handoff_keeps_its_progress_silence_and_deadline() {
    // A destination that is younger than the silence can only understate it.
    for (age_ms, silent_ms) in [(1_000 * HOUR_MS, SILENT_MS), (0, 0)] {
        let mut world = moving();
        let account = world.ann.clone();
        let home_epoch = 2;
        let payload = AccountPayload::collect(&world.shard.memory, &account).unwrap().unwrap();
        let mut source = std::mem::replace(&mut world.shard, shard_aged(age_ms));
        assert_eq!(world.shard.by_cluster(Command::Move(MoveStep::Stage(Box::new(payload)))), DONE);
        world.shard.sleep(2 * HANDOFF_STALL_MS);
        assert_eq!(
            world.shard.by_cluster(Command::Move(MoveStep::Activate { account: account.clone(), home_epoch })),
            DONE
        );

        let handoff = world.handoff();
        let due_ms = age_ms + HANDOFF_TOTAL_MS - SILENT_MS;
        assert_eq!((handoff.chunks_sent, handoff.chunks_acked, world.timers()), (5, 3, vec![due_ms]));
        assert_eq!((world.shard.now() - handoff.source_liveness.seen_ms, world.stall_owner()), (silent_ms, None));

        for step in
            [MoveStep::Fence { account: account.clone(), home_epoch }, MoveStep::Release { account, home_epoch }]
        {
            assert_eq!(source.by_cluster(Command::Move(step)), DONE);
        }
        assert_eq!(
            source
                .by_cluster(Command::ReportHandoffs(vec![world.report_of(Side::Source, 6)]))
                .map_err(|r| rejection_name(&r)),
            Err("AccountElsewhere".into())
        );
        for shard in [&mut source, &mut world.shard] {
            shard.sleep(HANDOFF_TOTAL_MS);
            shard.tick(1);
        }
        assert!(matches!(world.handoff().state, State::Expired(_)), "I13");
        assert_eq!(source.count(|key| matches!(key, Key::Handoff(..) | Key::Timer(_, Timer::Handoff(..)))), 0);
    }
}

#[test]
fn aborted_move_stalls_no_one() {
    let mut world = moving();
    world.shard.sleep(2 * HANDOFF_STALL_MS);
    assert_eq!(world.report(Side::Source, 6), MOVING);
    assert_eq!(
        world.shard.by_cluster(Command::Move(MoveStep::Abort { account: world.ann.clone(), home_epoch: 2 })),
        DONE
    );
    assert_eq!((world.shard.now() - world.handoff().source_liveness.seen_ms, world.stall_owner()), (SILENT_MS, None));
}

#[test]
fn deadline_waits_until_the_account_is_writable() {
    let mut world = moving();
    let before = world.handoff();
    world.sleep_and_tick(HANDOFF_TOTAL_MS);
    assert_eq!(world.handoff(), before);
    assert_eq!(
        world.shard.by_cluster(Command::Move(MoveStep::Abort { account: world.ann.clone(), home_epoch: 2 })),
        DONE
    );
    world.sleep_and_tick(TICK_INTERVAL_MS);
    assert!(matches!(world.handoff().state, State::Expired(_)), "I13");
    assert_eq!(world.timers(), [world.handoff().due_ms]);
}

#[test]
fn batch_with_a_moving_account_records_nothing() {
    let mut world = in_progress();
    let (bob, _) = world.shard.registered(9);
    assert_eq!(world.shard.by_operator(Command::MoveHome { account: bob.clone(), to: OTHER_REGION }), DONE);
    let before = world.handoff();
    let report = world.report_of(Side::Source, 6);
    let reports = vec![report.clone(), Report { account: bob, ..report }];
    assert_eq!((world.shard.by_cluster(Command::ReportHandoffs(reports)), world.handoff()), (MOVING, before));
}

#[test]
fn handoff_follows_its_slot() {
    let from = ShardId(100);
    let to = ShardId(10_000);
    let slots = Slots::range(0..Slot::COUNT);
    let map = ShardMap::initial(&["north".to_owned()], 1).with_new_shard(from, slots).with_stage(Stage::Moving);
    let epoch = map.epoch;
    let run = |shard: &mut Shard, step| assert_eq!(shard.by_cluster(Command::Transfer(step)), DONE);
    let mut world = in_progress();
    let mut destination = shard_aged(1_000 * HOUR_MS);
    run(&mut world.shard, SlotMigrationStep::Learn { shard: from, map: Box::new(map.clone()) });
    run(&mut destination, SlotMigrationStep::Learn { shard: to, map: Box::new(map) });
    run(&mut world.shard, SlotMigrationStep::Freeze { epoch, slots });
    assert_eq!(world.report(Side::Source, 6), Err(Rejection::WrongShard));
    world.shard.sleep(HANDOFF_STALL_MS);
    let records = world.shard.memory.records.clone().into_iter().filter(|(key, _)| key.slot().is_some()).collect();
    let batch = SlotBatch { epoch, time_ms: world.shard.now(), idle_ms: 0, records };
    run(&mut destination, SlotMigrationStep::Stage(Box::new(batch)));
    run(&mut world.shard, SlotMigrationStep::Fence { epoch });
    let map = Box::new(ShardMap::of(&world.shard.memory).unwrap().unwrap());
    let keys = vec![Key::Handoff(world.ann.clone(), world.laptop.id)];
    run(&mut world.shard, SlotMigrationStep::Clear { epoch: map.epoch, keys });
    assert_eq!((world.stored(), world.timers()), (None, vec![]));

    run(&mut destination, SlotMigrationStep::Learn { shard: to, map });
    world.shard = destination;
    let due_ms = world.shard.now() + HANDOFF_TOTAL_MS - SILENT_MS - HANDOFF_STALL_MS;
    assert_eq!((world.handoff().chunks_acked, world.stall_owner(), world.timers()), (3, None, vec![due_ms]));
    assert_eq!((world.report(Side::Companion, CHUNKS), world.handoff().state), (DONE, State::Completed));
}
