//! Which side owns a stall, and when.

use kindred_core::handoff::{Stall, stall_before_begin};
use kindred_core::limits::{HANDOFF_FIRST_HEARTBEAT_MS, HANDOFF_STALL_MS, HANDOFF_TOTAL_MS};

use super::*;

#[test]
fn each_side_owes_a_first_heartbeat() {
    for (responds, owner) in [(Side::Source, Side::Companion), (Side::Companion, Side::Source)] {
        let mut world = World::begun();
        assert_eq!(world.report(responds, 0), DONE);
        assert_eq!(world.handoff().heartbeat_every_ms(), HANDOFF_FIRST_HEARTBEAT_MS / 2);
        world.shard.sleep(HANDOFF_FIRST_HEARTBEAT_MS - 1);
        assert_eq!(world.stall_owner(), None);
        world.shard.sleep(1);
        assert_eq!(world.stall_owner(), Some(owner));
        assert_eq!((world.report(owner, 0), world.stall_owner()), (DONE, None));
        assert_eq!(world.handoff().heartbeat_every_ms(), HANDOFF_STALL_MS / 8);
    }
}

#[test]
fn silent_side_with_work_left_owns_the_stall() {
    for (sent, stays, owner) in [
        (3, Some(Side::Companion), Some(Side::Source)),
        (3, Some(Side::Source), Some(Side::Companion)),
        (3, None, Some(Side::Source)),
        (CHUNKS, None, Some(Side::Companion)),
        (CHUNKS, Some(Side::Companion), None),
    ] {
        let mut world = World::begun();
        assert_eq!([world.report(Side::Source, sent), world.report(Side::Companion, 1)], [DONE; 2]);
        world.shard.sleep(HANDOFF_STALL_MS - 1);
        assert_eq!(world.stall_owner(), None);
        if let Some(side) = stays {
            assert_eq!(world.report(side, 0), DONE);
        }
        world.shard.sleep(1);
        let expected = owner.map(|owner| Stall { owner, silent_ms: HANDOFF_STALL_MS });
        assert_eq!(world.handoff().stall(world.shard.now()), expected, "{sent} {stays:?}");
    }
}

#[test]
fn buffered_heartbeat_counts_from_its_own_time() {
    let mut world = World::begun();
    world.shard.sleep(1_000);
    let early = world.report_of(Side::Source, 0);
    world.shard.sleep(5_000);
    for (seen_ms, expected) in [(1_000, 1_000), (u64::MAX, 6_000), (1_000, 6_000)] {
        let report = Report { source_seen_ms: Some(seen_ms), ..early.clone() };
        assert_eq!(world.shard.by_cluster(Command::ReportHandoffs(vec![report])), DONE);
        assert_eq!(world.handoff().source_liveness.seen_ms, expected);
    }
}

#[test]
fn approver_is_expected_to_begin_in_the_first_hour() {
    let world = World::new();
    let times = [HANDOFF_FIRST_HEARTBEAT_MS - 1, HANDOFF_FIRST_HEARTBEAT_MS, HANDOFF_TOTAL_MS - 1, HANDOFF_TOTAL_MS];
    let silences = |session| times.map(|now_ms| stall_before_begin(session, now_ms).map(|stall| stall.silent_ms));
    assert_eq!(silences(&world.laptop), [None, Some(times[1]), Some(times[2]), None]);
    assert_eq!(silences(&world.phone), [None; 4]);
}
