//! Slot migration: each slot has at most one owner and no record is lost, even if steps are delayed or repeated.

use kindred_core::account::event_log::EventPosition;
use kindred_core::cluster::shard_map::{ReshardError, ShardMap, SlotMigration, Stage};
use kindred_core::cluster::slot_abort::Leftovers;
use kindred_core::cluster::slots::Slots;
use kindred_core::limits::{QR_TICKET_TTL_MS, SHARDS_PER_REGION_MAX};
use kindred_core::migration::slots::{SlotBatch, SlotMigrationStep};
use kindred_core::outcome::Effect;
use kindred_core::state_machine::query::SessionStatusSummary;

use crate::support::*;

const SOURCE: ShardId = ShardId(100);
const DESTINATION: ShardId = ShardId(10_000);
const DONE: Reply = Ok(Outcome::Done);
const WRONG_SHARD: Reply = Err(Rejection::WrongShard);

fn initial_map() -> ShardMap {
    ShardMap::initial(&["north".to_owned(), "east".to_owned()], 1)
}

fn all_slots() -> Slots {
    Slots::range(0..Slot::COUNT)
}

fn run_step(shard: &mut Shard, step: SlotMigrationStep) -> Reply {
    shard.by_cluster(Command::Transfer(step))
}

/// A migration of all slots to a new shard, from an hour-old shard that has ann, her primary and her laptop.
struct World {
    source: Shard,
    destination: Shard,
    epoch: u64,
    ann: AccountId,
    primary: Session,
    laptop: Session,
}

impl World {
    fn new() -> Self {
        let mut source = Shard::default();
        let mut destination = Shard::default();
        let (ann, primary) = source.registered(1);
        let laptop = source.linked(&ann, &primary, 2);
        source.sleep(HOUR_MS);
        let map = Box::new(initial_map().with_new_shard(SOURCE, all_slots()).with_stage(Stage::Moving));
        for (shard, id) in [(&mut source, SOURCE), (&mut destination, DESTINATION)] {
            // The invariant checker assumes that accounts never leave a shard.
            shard.skip_checks();
            assert_eq!(run_step(shard, SlotMigrationStep::Learn { shard: id, map: map.clone() }), DONE);
        }
        Self { source, destination, epoch: map.epoch, ann, primary, laptop }
    }

    /// Freezes and copies all slots that have not moved. Returns the Stage step.
    fn copy(&mut self) -> SlotMigrationStep {
        let slots = map_of(&self.source).remaining_slots();
        assert_eq!(run_step(&mut self.source, SlotMigrationStep::Freeze { epoch: self.epoch, slots }), DONE);
        let records = self.source.memory.records.clone().into_iter().filter(|(key, _)| key.slot().is_some()).collect();
        let time_ms = self.source.now();
        let idle_ms = self.source.clock().idle_ms;
        let stage_step = SlotMigrationStep::Stage(Box::new(SlotBatch { epoch: self.epoch, time_ms, idle_ms, records }));
        assert_eq!(run_step(&mut self.destination, stage_step.clone()), DONE);
        stage_step
    }

    fn fence(&mut self) {
        assert_eq!(run_step(&mut self.source, SlotMigrationStep::Fence { epoch: self.epoch }), DONE);
    }

    fn send_map(&mut self) {
        let map = Box::new(ShardMap::of(&self.source.memory).unwrap().unwrap());
        assert_eq!(run_step(&mut self.destination, SlotMigrationStep::Learn { shard: DESTINATION, map }), DONE);
    }

    fn migrate(&mut self) -> SlotMigrationStep {
        let stage_step = self.copy();
        self.fence();
        self.send_map();
        stage_step
    }

    /// Submits the unlink to shard `at`, always under the same request id.
    fn unlink(&mut self, at: ShardId) -> Reply {
        let by = self.source.principal(&self.ann, &self.primary);
        let command = unlink(&self.ann, self.laptop.id);
        if at == SOURCE { &mut self.source } else { &mut self.destination }.run(invocation(request(7), by, command))
    }

    /// Whether the source and the destination serve ann. A shard that does not must answer WrongShard.
    fn serves_ann(&self) -> [bool; 2] {
        [&self.source, &self.destination].map(|shard| {
            let many = shard.query(&Query::Sessions(vec![(self.ann.clone(), self.primary.id)]));
            let is_unknown = many == Answer::Sessions(vec![(SessionStatusSummary::Unknown, None)]);
            match shard.query(&Query::Account(self.ann.clone())) {
                Answer::Account(Some(_)) if !is_unknown => true,
                Answer::WrongShard if is_unknown => false,
                other => panic!("{other:?}, {many:?}"),
            }
        })
    }
}

#[test]
fn source_reads_until_fence_and_writes_wait() {
    let mut world = World::new();
    world.copy();
    assert_eq!(world.serves_ann(), [true, false]);
    assert_eq!([world.unlink(SOURCE), world.unlink(DESTINATION)], [WRONG_SHARD, WRONG_SHARD]);
    world.fence();
    assert_eq!(world.serves_ann(), [false, false]);
    world.send_map();
    assert_eq!(world.serves_ann(), [false, true]);
    assert_eq!(world.unlink(SOURCE), WRONG_SHARD);
    assert_eq!(ended(&world.unlink(DESTINATION)).session.id, world.laptop.id, "WrongShard replies must not be stored");
}

#[test]
fn tombstones_and_replies_migrate_with_their_age() {
    let mut world = World::new();
    let reply = world.unlink(SOURCE);
    world.source.sleep(HOUR_MS);
    world.migrate();
    assert_eq!(world.unlink(DESTINATION), reply);
    let stored = world.destination.memory.get(&Key::AccountReply(world.ann.clone(), request(7))).unwrap();
    assert!(
        matches!(stored, Some(Record::Reply(stored)) if stored.shard == Some(SOURCE)),
        "the log index refers to the source shard"
    );
    assert_eq!(
        world.destination.tombstone(&world.ann, &world.laptop.id).unwrap().at_ms + HOUR_MS,
        world.destination.now()
    );
}

#[test]
fn late_steps_change_nothing() {
    let mut world = World::new();
    let stage_step = world.migrate();
    let epoch = world.epoch;
    world.unlink(DESTINATION).unwrap();
    let keys = vec![Key::Account(world.ann.clone())];
    let late = [
        stage_step,
        SlotMigrationStep::Freeze { epoch, slots: all_slots() },
        SlotMigrationStep::Fence { epoch },
        SlotMigrationStep::Finish { epoch },
    ];
    for shard in [&mut world.source, &mut world.destination] {
        let before = shard.memory.records.clone();
        late.iter().for_each(|step| assert_eq!(run_step(shard, step.clone()), WRONG_SHARD));
        assert_eq!(run_step(shard, SlotMigrationStep::Clear { epoch, keys: keys.clone() }), WRONG_SHARD);
        assert_eq!(run_step(shard, SlotMigrationStep::Learn { shard: SOURCE, map: Box::new(initial_map()) }), DONE);
        assert_eq!(shard.memory.records, before);
    }
    run_step(&mut world.destination, SlotMigrationStep::Clear { epoch: epoch + 1, keys }).unwrap();
    assert_eq!(world.serves_ann(), [false, true], "Clear must not delete owned records");
}

#[test]
fn migrated_ticket_has_one_deadline_and_expires_at_its_owner() {
    let mut world = World::new();
    world.source.is_compact = false;
    world.source.run(open(3, 9)).unwrap();
    let id = ticket_id(3, 9);
    let stage_step = world.copy();
    world.destination.sleep(1_000);
    run_step(&mut world.destination, stage_step).unwrap();
    world.fence();
    world.send_map();
    let deadlines = |shard: &Shard| shard.count(|key| matches!(key, Key::Timer(_, Timer::TicketDeadline(_))));
    for (shard, state) in [(&mut world.source, TicketState::Open), (&mut world.destination, TicketState::Expired)] {
        assert_eq!(deadlines(shard), 1);
        shard.sleep(QR_TICKET_TTL_MS);
        shard.by_cluster(Command::Expire { tickets: vec![id] }).unwrap();
        assert_eq!(shard.ticket(&id).state, state);
    }
    let epoch = world.epoch + 1;
    let keys = world.source.memory.records.keys().cloned().collect();
    run_step(&mut world.source, SlotMigrationStep::Clear { epoch, keys }).unwrap();
    assert_eq!((deadlines(&world.source), world.source.count(|key| key.slot().is_some())), (0, 0));
    assert_eq!(run_step(&mut world.source, SlotMigrationStep::Finish { epoch }), DONE);
}

#[test]
fn compact_ticket_migrates_with_its_replies_and_deadline() {
    let mut world = World::new();
    world.source.is_compact = true;
    world.source.run(open(3, 9)).unwrap();
    let id = ticket_id(3, 9);
    let opened_at = world.source.index;
    world.copy();
    for shard in [&mut world.source, &mut world.destination] {
        shard.sleep(QR_TICKET_TTL_MS);
        shard.tick(1);
        assert_eq!(shard.ticket(&id).state, TicketState::Open, "no shard may write the slot");
        assert_eq!(shard.clock().waiting_tickets, 1);
    }
    world.fence();
    world.send_map();
    let epoch = world.epoch + 1;
    let keys = world.source.memory.records.keys().cloned().collect();
    run_step(&mut world.source, SlotMigrationStep::Clear { epoch, keys }).unwrap();
    for shard in [&mut world.source, &mut world.destination] {
        shard.sleep(kindred_core::limits::TICK_INTERVAL_MS);
        shard.tick(1);
        assert_eq!((shard.due(&Timer::TicketExpiry(id)), shard.clock().waiting_tickets), (Vec::new(), 0));
    }
    let (reply, log_index) = world.destination.entry(0, vec![open(3, 9)]).remove(0);
    assert_eq!((reply_name(&reply).as_str(), log_index), ("expired", opened_at));
    assert_eq!(world.destination.ticket(&id).replies.unwrap().inline[0].shard, Some(SOURCE));
}

#[test]
fn source_status_list_is_updated() {
    let mut world = World::new();
    world.migrate();
    world.unlink(DESTINATION).unwrap();
    let account = world.ann.clone();
    let indexes = vec![world.laptop.status_index];
    assert_eq!(
        world.destination.effects(),
        [Effect::RevokeStatusIndexes { account, home: REGION, shard: Some(SOURCE), status_indexes: indexes }]
    );
}

#[test]
fn destination_resumes_account_migration() {
    let mut world = World::new();
    let account = world.ann.clone();
    world.source.by_operator(Command::MoveHome { account: account.clone(), to: RegionIndex(1) }).unwrap();
    world.migrate();
    let home_epoch = world.destination.account(&account).migration.outbound.unwrap().home_epoch;
    assert_eq!(world.destination.effects(), [Effect::MoveHome { account, home_epoch }]);
}

#[test]
fn directory_commits_one_map_per_epoch() {
    let mut directory = Shard::default();
    let mut decide = |map: &ShardMap| run_step(&mut directory, SlotMigrationStep::Decide(Box::new(map.clone())));
    let split = initial_map().split(SOURCE).unwrap();
    let rival = initial_map().split(ShardId(200)).unwrap();
    let moving = split.with_stage(Stage::Moving);
    assert_eq!(
        [&moving, &split, &split, &rival, &moving].map(&mut decide),
        [WRONG_SHARD, DONE, DONE, WRONG_SHARD, DONE]
    );
    assert_eq!(decide(&moving.with_new_shard(SOURCE, all_slots())), WRONG_SHARD);
}

#[test]
fn new_shard_serves_after_bootstrap_with_a_fresh_id() {
    let split = initial_map().split(SOURCE).unwrap();
    assert_eq!(split.remaining_slots(), Slots::range(512..1_024));
    assert_eq!((split.shards().len(), split.hosted().last()), (3, Some(&(DESTINATION, Some(REGION)))));
    assert_eq!(split.with_stage(Stage::Moving).shards(), split.hosted());
    assert_eq!([SOURCE, ShardId(200), DESTINATION].map(|shard| split.is_initial(shard)), [true, true, false]);
    let again = split.merge(DESTINATION, SOURCE).unwrap().split(SOURCE).unwrap();
    assert_eq!(again.transfer.unwrap().to, ShardId(10_001));
}

#[test]
fn invalid_reshard_reports_its_reason() {
    let mut map = ShardMap::initial(&["north".to_owned(), "east".to_owned()], SHARDS_PER_REGION_MAX);
    let second = ShardId(101);
    let third = ShardId(102);
    assert_eq!(map.split(SOURCE), Err(ReshardError::TooMany));
    assert_eq!(map.split(ShardId(2)), Err(ReshardError::Empty(ShardId(2))));
    assert_eq!(map.merge(SOURCE, second), Err(ReshardError::FirstShard));
    assert_eq!(
        [map.merge(second, second), map.merge(second, ShardId(200))],
        [Err(ReshardError::InvalidTarget), Err(ReshardError::InvalidTarget)]
    );
    assert_eq!(map.merge(second, SOURCE).unwrap().merge(third, SOURCE), Err(ReshardError::Busy(second, SOURCE)));
    assert_eq!(map.without(second), None);
    (map.regions[0].shards[1].1, map.regions[0].shards[2].1) = (Slots::default(), Slots::range(21..22));
    assert_eq!(map.split(third), Err(ReshardError::OneSlot));
    assert_eq!(map.without(second).unwrap().home(second), None);
    assert_eq!(map.merge(third, SOURCE).unwrap().without(second), None);
}

#[test]
fn map_keeps_the_latest_logs_of_removed_shards() {
    let map = ShardMap::initial(&["north".to_owned()], 1);
    assert_eq!(map.clone().with_removed_log(ShardId(101), None), map);
    let remove = |map: ShardMap, id: u32| {
        map.with_removed_log(ShardId(id), Some(EventPosition { number: 1, wall_ms: id.into() }))
    };
    let kept = (1..=20).rev().fold(map, remove).removed_logs;
    assert_eq!(kept.iter().map(|(shard, _)| shard.0).collect::<Vec<_>>(), Vec::from_iter(5..=20));
}

fn map_of(shard: &Shard) -> ShardMap {
    ShardMap::of(&shard.memory).unwrap().unwrap()
}

impl World {
    /// Moves one slot that ann is not in, and returns it.
    fn move_other_slot(&mut self) -> Slots {
        let slots = [Slot((self.ann.slot().0 + 1) % Slot::COUNT)].into_iter().collect();
        assert_eq!(run_step(&mut self.source, SlotMigrationStep::Freeze { epoch: self.epoch, slots }), DONE);
        self.fence();
        self.send_map();
        self.epoch += 1;
        slots
    }

    fn abort(&mut self) -> ShardMap {
        let before = map_of(&self.source);
        let start_epoch = before.transfer.unwrap().start_epoch;
        assert_eq!(run_step(&mut self.source, SlotMigrationStep::Abort { start_epoch }), DONE);
        let after = map_of(&self.source);
        assert!(after.has_aborted_since(&before));
        assert_eq!((after.epoch, after.transfer), (before.epoch + 1, None));
        after
    }
}

#[test]
fn abort_unfreezes_the_source_and_removes_a_destination_without_slots() {
    let mut world = World::new();
    world.copy();
    let map = world.abort();
    assert_eq!((map.shards(), map.slots(SOURCE), &map.leftovers[..]), (initial_map().shards(), all_slots(), &[][..]));
    assert_eq!(run_step(&mut world.source, SlotMigrationStep::Fence { epoch: world.epoch }), WRONG_SHARD);
    assert_eq!(ended(&world.unlink(SOURCE)).session.id, world.laptop.id);
    assert_eq!(world.serves_ann(), [true, false]);
    assert_eq!(map.split(SOURCE).unwrap().transfer.unwrap().to, ShardId(10_001));
}

#[test]
fn fenced_slots_stay_with_the_destination_even_if_it_has_not_learned_of_them() {
    let mut world = World::new();
    world.copy();
    world.fence();
    let map = world.abort();
    assert_eq!(world.serves_ann(), [false, false]);
    let kept = Leftovers { shard: SOURCE, slots: all_slots(), start_epoch: 2, kept_for: Some(DESTINATION) };
    let staged = Leftovers { shard: DESTINATION, slots: Slots::default(), kept_for: None, ..kept };
    assert_eq!(map.leftovers, [kept, staged]);
    world.send_map();
    assert_eq!(world.serves_ann(), [false, true]);
}

#[test]
fn copies_staged_before_an_abort_are_deleted_before_the_next_migration() {
    let mut world = World::new();
    let moved = world.move_other_slot();
    let late = world.copy();
    let map = world.abort();
    assert_eq!(map.slots(DESTINATION), moved);
    world.unlink(SOURCE).unwrap();
    world.send_map();
    assert_eq!(world.serves_ann(), [true, false]);

    let kept = map.leftovers_of(SOURCE).unwrap();
    let staged = map.leftovers_of(DESTINATION).unwrap();
    assert_eq!((kept.slots, staged.slots), (moved, all_slots().without(&moved)));
    assert_eq!(map.without_leftovers(&kept).split(DESTINATION), Err(ReshardError::Leftovers(DESTINATION)));
    assert_eq!(map.without_leftovers(&staged).merge(DESTINATION, SOURCE), Err(ReshardError::Leftovers(DESTINATION)));
    assert_eq!(map.split(SOURCE), Err(ReshardError::Leftovers(SOURCE)));
    assert_eq!(map.split(ShardId(200)).unwrap().leftovers, map.leftovers, "other shards need not wait");

    let keys = world.destination.memory.records.keys().cloned().collect();
    assert_eq!(run_step(&mut world.destination, SlotMigrationStep::Clear { epoch: map.epoch, keys }), DONE);
    assert_eq!(run_step(&mut world.destination, late), WRONG_SHARD);
    assert_eq!(world.destination.count(|key| key.slot().is_some()), 0);

    let clean = map.without_leftovers(&kept).without_leftovers(&staged);
    assert!(clean.merge(DESTINATION, SOURCE).is_ok());
    let transfer = map_with_transfer(&clean, staged.slots);
    for (shard, id) in [(&mut world.source, SOURCE), (&mut world.destination, DESTINATION)] {
        assert_eq!(run_step(shard, SlotMigrationStep::Learn { shard: id, map: transfer.clone() }), DONE);
    }
    world.epoch = transfer.epoch;
    world.copy();
    world.fence();
    world.send_map();
    assert_eq!(world.destination.account(&world.ann).sessions.len(), 1, "the unlinked laptop is back");
}

fn map_with_transfer(map: &ShardMap, slots: Slots) -> Box<ShardMap> {
    let epoch = map.epoch + 1;
    let transfer = SlotMigration { from: SOURCE, to: DESTINATION, slots, start_epoch: epoch, stage: Stage::Moving };
    Box::new(ShardMap { epoch, transfer: Some(transfer), ..map.clone() })
}

#[test]
fn only_the_source_aborts_and_only_the_named_migration() {
    let mut world = World::new();
    let abort = |start_epoch| SlotMigrationStep::Abort { start_epoch };
    assert_eq!(run_step(&mut world.destination, abort(2)), WRONG_SHARD);
    assert_eq!([1, 3].map(|epoch| run_step(&mut world.source, abort(epoch))), [WRONG_SHARD, WRONG_SHARD]);
    let map = world.abort();
    assert_eq!(run_step(&mut world.source, abort(2)), WRONG_SHARD);
    assert_eq!(map_of(&world.source), map);
}

#[test]
fn source_emptied_by_an_aborted_merge_is_removed_after_the_cleanup() {
    let mut source = Shard::default();
    source.skip_checks();
    let second = ShardId(101);
    let map = ShardMap::initial(&["north".to_owned()], 2).merge(second, SOURCE).unwrap();
    let epoch = map.epoch;
    let slots = map.remaining_slots();
    for step in [
        SlotMigrationStep::Learn { shard: second, map: Box::new(map) },
        SlotMigrationStep::Freeze { epoch, slots },
        SlotMigrationStep::Fence { epoch },
        SlotMigrationStep::Abort { start_epoch: epoch },
    ] {
        assert_eq!(run_step(&mut source, step), DONE);
    }
    let map = map_of(&source);
    assert_eq!(map.without(second), None);
    assert!(map.without_leftovers(&map.leftovers_of(second).unwrap()).without(second).is_some());
}

#[test]
fn abort_is_told_from_a_finished_or_restarted_split() {
    let split = initial_map().split(SOURCE).unwrap();
    assert_eq!(initial_map().aborted(), None);
    assert_eq!(split.aborted().unwrap().hosted(), initial_map().hosted());
    assert!(split.aborted().unwrap().has_aborted_since(&split));
    assert!(!split.with_new_shard(SOURCE, split.remaining_slots()).has_aborted_since(&split));
    assert!(!split.with_stage(Stage::Moving).has_aborted_since(&split));
    let mut world = World::new();
    let moving = map_of(&world.source);
    world.migrate();
    assert_eq!(run_step(&mut world.source, SlotMigrationStep::Finish { epoch: world.epoch + 1 }), DONE);
    assert!(!map_of(&world.source).has_aborted_since(&moving));
}

#[test]
fn largest_shard_above_the_limit_that_can_be_split_is_chosen() {
    let mut map = ShardMap::initial(&["north".to_owned()], 4);
    let bytes = |shard: ShardId| [(100, 11), (101, 30), (102, 20)].iter().find(|(id, _)| *id == shard.0).map(|it| it.1);
    assert_eq!([10, 30].map(|limit| map.largest_above(limit, bytes)), [Some(ShardId(101)), None]);
    map.regions[0].shards[1].1 = Slots::range(256..257);
    assert_eq!(map.largest_above(10, bytes), Some(ShardId(102)));
    assert_eq!(map.split(SOURCE).unwrap().largest_above(10, bytes), None);
}

#[test]
fn events_stay_with_the_source_and_the_sequence_migrates() {
    let mut world = World::new();
    (world.source.event_retention_ms, world.destination.event_retention_ms) = (HOUR_MS, HOUR_MS);
    world.source.linked(&world.ann, &world.primary, 3);
    world.migrate();
    world.unlink(DESTINATION).unwrap();
    let sequences = |shard: &Shard| Vec::from_iter(logged_events(&shard.memory).iter().map(|event| event.sequence));
    assert_eq!([&world.source, &world.destination].map(sequences), [[1], [2]]);
    assert_eq!(world.destination.clock().last_events.unwrap().number, 1, "each shard has a chain of its own");
}

#[test]
fn session_that_is_due_while_its_slot_moves_expires_at_the_new_owner() {
    let mut world = World::new();
    let kiosk = world.source.joined(&world.ann, 3, 1_000).id;
    let has_expired = |world: &mut World| {
        [&mut world.source, &mut world.destination].map(|shard| {
            shard.sleep(1_000);
            shard.tick(1);
            shard.tombstone(&account(1), &kiosk).is_some()
        })
    };
    world.copy();
    assert_eq!(has_expired(&mut world), [false, false]);
    world.fence();
    world.send_map();
    assert_eq!(has_expired(&mut world), [false, true]);
}

#[test]
fn unbound_code_moves_with_its_ticket() {
    let mut world = World::new();
    world.source.run(open_unbound(3, 9)).unwrap();
    world.migrate();
    let query = find_unbound(&ticket_id(3, 9));
    assert_eq!(world.source.query(&query), Answer::WrongShard);
    assert_eq!(world.destination.query(&query), Answer::CodeIndex(Some(ticket_id(3, 9))));
    world.destination.sleep(HOUR_MS);
    world.destination.tick(1);
    assert_eq!(world.destination.query(&query), Answer::CodeIndex(None));
}
