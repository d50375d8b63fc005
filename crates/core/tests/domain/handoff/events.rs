//! Each stall of a handoff has one event, and a migration causes none.

use kindred_core::account::event_log::EventKind;
use kindred_core::limits::{HANDOFF_FIRST_HEARTBEAT_MS, HANDOFF_STALL_MS, TICK_INTERVAL_MS};
use kindred_core::migration::account::MoveStep;
use kindred_core::state::AccountPayload;

use super::*;

const HALF_MS: u64 = HANDOFF_STALL_MS / 2;

impl World {
    fn recording() -> Self {
        let mut world = Self::new();
        world.shard.event_retention_ms = 100 * HOUR_MS;
        assert_eq!(world.begin(&world.phone.clone()), DONE);
        world
    }

    fn both_report(&mut self) {
        assert_eq!([self.report(Side::Source, 5), self.report(Side::Companion, 3)], [DONE; 2]);
    }

    /// Lets time pass, and returns the owner of each stall that has had an event so far.
    fn stalls_after(&mut self, ms: u64) -> Vec<Side> {
        self.sleep_and_tick(ms);
        let owners = logged_events(&self.shard.memory).into_iter().filter_map(|event| match event.kind {
            EventKind::HandoffStalled { companion, owner } if companion == self.laptop.id => Some(owner),
            _ => None,
        });
        owners.collect()
    }

    fn start_moving(&mut self) {
        // The invariant checker assumes that accounts never leave a shard.
        self.shard.skip_checks();
        assert_eq!(self.shard.by_operator(Command::MoveHome { account: self.ann.clone(), to: OTHER_REGION }), DONE);
    }

    /// Ends the migration after `ms`. Unless it is aborted, the world continues in the destination.
    fn finish_moving(&mut self, ms: u64, is_aborted: bool) {
        let account = self.ann.clone();
        let home_epoch = 2;
        let payload = AccountPayload::collect(&self.shard.memory, &account).unwrap().unwrap();
        let before = logged_events(&self.shard.memory);
        self.sleep_and_tick(ms);
        assert_eq!(logged_events(&self.shard.memory), before, "no heartbeat could be recorded");
        if is_aborted {
            assert_eq!(self.shard.by_cluster(Command::Move(MoveStep::Abort { account, home_epoch })), DONE);
            return;
        }
        let source = std::mem::take(&mut self.shard);
        self.shard.event_retention_ms = source.event_retention_ms;
        self.shard.skip_checks();
        self.shard.sleep(HOUR_MS);
        assert_eq!(self.shard.by_cluster(Command::Move(MoveStep::Stage(Box::new(payload)))), DONE);
        self.shard.sleep(ms);
        assert_eq!(self.shard.by_cluster(Command::Move(MoveStep::Activate { account, home_epoch })), DONE);
    }
}

#[test]
fn stall_has_one_event_and_the_next_stall_another() {
    let mut world = World::recording();
    world.both_report();
    assert_eq!(world.stalls_after(HANDOFF_STALL_MS - 1), []);
    assert_eq!(world.stalls_after(1), [Side::Source]);
    for _ in 0..3 {
        assert_eq!(world.report(Side::Companion, 3), DONE);
        assert_eq!(world.stalls_after(HALF_MS), [Side::Source]);
    }
    world.both_report();
    assert_eq!(world.stalls_after(HALF_MS), [Side::Source]);
    assert_eq!(world.report(Side::Source, 6), DONE);
    assert_eq!(world.stalls_after(HALF_MS), [Side::Source, Side::Companion]);
    assert_eq!(world.stalls_after(2 * HOUR_MS).len(), 2, "the expiry is no further stall");
}

#[test]
fn companion_that_never_responds_stalls_early() {
    let mut world = World::recording();
    assert_eq!(world.report(Side::Source, 1), DONE);
    assert_eq!(world.stalls_after(HANDOFF_FIRST_HEARTBEAT_MS - 1), []);
    assert_eq!(world.stalls_after(1), [Side::Companion]);
}

#[test]
fn ended_handoff_has_no_stall_timer() {
    let ends: [fn(&mut World); 4] = [
        |world| assert_eq!([Side::Source, Side::Companion].map(|side| world.report(side, CHUNKS)), [DONE; 2]),
        |world| assert_eq!(world.step(&world.laptop.clone(), HandoffStep::Skip), DONE),
        |world| _ = world.shard.by_operator(world.shard.sign_out(&world.ann, false)).unwrap(),
        |world| _ = world.shard.delete(&world.ann),
    ];
    for end in ends {
        let mut world = World::recording();
        let timer = Timer::HandoffStall(world.ann.clone(), world.laptop.id);
        assert_eq!(world.shard.due(&timer).len(), 1);
        end(&mut world);
        assert_eq!((world.shard.due(&timer), world.stalls_after(HANDOFF_STALL_MS)), (vec![], vec![]));
    }
}

#[test]
fn migration_postpones_the_event_by_its_duration() {
    for (is_aborted, ms) in [(false, 0), (false, 2 * HANDOFF_STALL_MS), (true, 2 * HANDOFF_STALL_MS)] {
        let mut world = World::recording();
        world.both_report();
        world.shard.sleep(HALF_MS);
        world.start_moving();
        world.finish_moving(ms, is_aborted);
        assert_eq!(world.stalls_after(TICK_INTERVAL_MS), []);
        assert_eq!(world.stalls_after(HALF_MS - TICK_INTERVAL_MS - 1), []);
        assert_eq!([world.stalls_after(1), world.stalls_after(HALF_MS)], [[Side::Source]; 2], "{is_aborted} {ms}");
    }
}
