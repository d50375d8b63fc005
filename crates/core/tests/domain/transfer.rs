//! Slot migration: each slot has at most one owner and no record is lost, even if steps are delayed or repeated.

use kindred_core::command::{Answer, Brief, Command, Effect, Outcome, Proven, Query, Reply};
use kindred_core::id::{AccountId, RegionIndex, ShardId, Slot};
use kindred_core::limits::{QR_TICKET_TTL_MS, SHARDS_PER_REGION_MAX};
use kindred_core::map::{ShardMap, Unchanged};
use kindred_core::model::{Rejection, Session, TicketState};
use kindred_core::slots::Slots;
use kindred_core::state::{Key, Record, Timer, View as _};
use kindred_core::transfer::{Parcel, Stage, TransferStep};

use crate::support::{HOUR_MS, REGION, Shard, ended, envelope, open, proven, request, ticket_id};

const GIVER: ShardId = ShardId(100);
const TAKER: ShardId = ShardId(10_000);
const DONE: Reply = Ok(Outcome::Done);
const WRONG: Reply = Err(Rejection::WrongShard);

fn first() -> ShardMap {
    ShardMap::fixed(&["north".to_owned(), "east".to_owned()], 1)
}

fn all() -> Slots {
    Slots::range(0..Slot::COUNT)
}

fn does(shard: &mut Shard, step: TransferStep) -> Reply {
    shard.by_cluster(Command::Transfer(step))
}

/// A migration of all slots to a new shard, from an hour-old shard that has ann, her primary and her laptop.
struct World {
    giver: Shard,
    taker: Shard,
    epoch: u64,
    ann: AccountId,
    phone: Session,
    laptop: Session,
}

impl World {
    fn new() -> Self {
        let (mut giver, mut taker) = (Shard::default(), Shard::default());
        let (ann, phone) = giver.registered(1);
        let laptop = giver.linked(&ann, &phone, 2);
        giver.sleep(HOUR_MS);
        let map = Box::new(first().wanting(GIVER, all()).at(Stage::Moving));
        for (shard, id) in [(&mut giver, GIVER), (&mut taker, TAKER)] {
            // The invariant checker assumes that accounts never leave a shard.
            shard.unwatched();
            assert_eq!(does(shard, TransferStep::Learn { shard: id, map: map.clone() }), DONE);
        }
        Self { giver, taker, epoch: map.epoch, ann, phone, laptop }
    }

    /// Freezes and copies all slots. Returns the Stage step.
    fn copy(&mut self) -> TransferStep {
        assert_eq!(does(&mut self.giver, TransferStep::Freeze { epoch: self.epoch, slots: all() }), DONE);
        let records = self.giver.memory.records.clone().into_iter().filter(|(key, _)| key.slot().is_some()).collect();
        let (time_ms, idle_ms) = (self.giver.now(), self.giver.clock().idle_ms);
        let bring = TransferStep::Bring(Box::new(Parcel { epoch: self.epoch, time_ms, idle_ms, records }));
        assert_eq!(does(&mut self.taker, bring.clone()), DONE);
        bring
    }

    fn fence(&mut self) {
        assert_eq!(does(&mut self.giver, TransferStep::Fence { epoch: self.epoch }), DONE);
    }

    fn tell(&mut self) {
        let map = Box::new(ShardMap::of(&self.giver.memory).unwrap().unwrap());
        assert_eq!(does(&mut self.taker, TransferStep::Learn { shard: TAKER, map }), DONE);
    }

    fn moves(&mut self) -> TransferStep {
        let bring = self.copy();
        self.fence();
        self.tell();
        bring
    }

    /// Always uses the same request id.
    fn unlink(&mut self, at: ShardId) -> Reply {
        let by = proven(&self.giver.account(&self.ann), &self.phone);
        let command = Command::Unlink { account: self.ann.clone(), session: self.laptop.id };
        if at == GIVER { &mut self.giver } else { &mut self.taker }.run(envelope(request(7), by, command))
    }

    /// Whether the source and the destination serve ann. A shard that does not must answer WrongShard.
    fn answer_for_ann(&self) -> [bool; 2] {
        [&self.giver, &self.taker].map(|shard| {
            let many = shard.says(&Query::Sessions(vec![(self.ann.clone(), self.phone.id)]));
            let is_unknown = many == Answer::Sessions(vec![(Brief::Unknown, None)]);
            match shard.says(&Query::Account(self.ann.clone())) {
                Answer::Account(Some(_)) if !is_unknown => true,
                Answer::WrongShard if is_unknown => false,
                other => panic!("{other:?}, {many:?}"),
            }
        })
    }

    fn effects_of_taker(&self) -> Vec<Effect> {
        self.taker.memory.outbox(0, 10).unwrap().into_iter().map(|item| item.effect).collect()
    }
}

#[test]
fn reads_go_on_until_the_fence_and_changes_wait_for_the_taker() {
    let mut world = World::new();
    world.copy();
    assert_eq!(world.answer_for_ann(), [true, false]);
    assert_eq!([world.unlink(GIVER), world.unlink(TAKER)], [WRONG, WRONG]);
    world.fence();
    assert_eq!(world.answer_for_ann(), [false, false]);
    world.tell();
    assert_eq!(world.answer_for_ann(), [false, true]);
    assert_eq!(world.unlink(GIVER), WRONG);
    assert_eq!(ended(&world.unlink(TAKER)).session.id, world.laptop.id, "WrongShard replies must not be stored");
}

#[test]
fn tombstones_and_answers_come_along_as_old_as_they_were() {
    let mut world = World::new();
    let told = world.unlink(GIVER);
    world.giver.sleep(HOUR_MS);
    world.moves();
    assert_eq!(world.unlink(TAKER), told);
    let kept = world.taker.memory.get(&Key::AccountReply(world.ann.clone(), request(7))).unwrap();
    assert!(matches!(kept, Some(Record::Reply(kept)) if kept.shard == Some(GIVER)), "the log index refers to the source shard");
    assert_eq!(world.taker.tombstone(&world.ann, &world.laptop.id).unwrap().at_ms + HOUR_MS, world.taker.now());
}

#[test]
fn steps_that_come_late_change_nothing() {
    let mut world = World::new();
    let (bring, epoch) = (world.moves(), world.epoch);
    world.unlink(TAKER).unwrap();
    let keys = vec![Key::Account(world.ann.clone())];
    let late = [
        bring,
        TransferStep::Freeze { epoch, slots: all() },
        TransferStep::Fence { epoch },
        TransferStep::Finish { epoch },
    ];
    for shard in [&mut world.giver, &mut world.taker] {
        let before = shard.memory.records.clone();
        late.iter().for_each(|step| assert_eq!(does(shard, step.clone()), WRONG));
        assert_eq!(does(shard, TransferStep::Clear { epoch, keys: keys.clone() }), WRONG);
        assert_eq!(does(shard, TransferStep::Learn { shard: GIVER, map: Box::new(first()) }), DONE);
        assert_eq!(shard.memory.records, before);
    }
    does(&mut world.taker, TransferStep::Clear { epoch: epoch + 1, keys }).unwrap();
    assert_eq!(world.answer_for_ann(), [false, true], "Clear must not delete owned records");
}

#[test]
fn a_ticket_has_one_deadline_however_often_it_is_brought_and_ends_at_its_owner() {
    let mut world = World::new();
    world.giver.run(open(3, 9)).unwrap();
    let (id, bring) = (ticket_id(3, 9), world.copy());
    world.taker.sleep(1_000);
    does(&mut world.taker, bring).unwrap();
    world.fence();
    world.tell();
    let deadlines = |shard: &Shard| shard.count(|key| matches!(key, Key::Timer(_, Timer::TicketDeadline(_))));
    for (shard, state) in [(&mut world.giver, TicketState::Open), (&mut world.taker, TicketState::Expired)] {
        assert_eq!(deadlines(shard), 1);
        shard.sleep(QR_TICKET_TTL_MS);
        shard.by_cluster(Command::Expire { tickets: vec![id] }).unwrap();
        assert_eq!(shard.ticket(&id).state, state);
    }
    let (epoch, keys) = (world.epoch + 1, world.giver.memory.records.keys().cloned().collect());
    does(&mut world.giver, TransferStep::Clear { epoch, keys }).unwrap();
    assert_eq!((deadlines(&world.giver), world.giver.count(|key| key.slot().is_some())), (0, 0));
    assert_eq!(does(&mut world.giver, TransferStep::Finish { epoch }), DONE);
}

#[test]
fn the_status_list_that_older_tokens_name_hears_of_an_end_at_the_taker() {
    let mut world = World::new();
    world.moves();
    world.unlink(TAKER).unwrap();
    let (account, places) = (world.ann.clone(), vec![world.laptop.status_index]);
    assert_eq!(world.effects_of_taker(), [Effect::EndPlaces { account, home: REGION, shard: Some(GIVER), places }]);
}

#[test]
fn an_account_that_was_leaving_for_another_home_is_seen_off_by_the_taker() {
    let mut world = World::new();
    let account = world.ann.clone();
    world
        .giver
        .ask(Proven::Operator("ops".into()), Command::MoveHome { account: account.clone(), to: RegionIndex(1) })
        .unwrap();
    world.moves();
    let home_epoch = world.taker.account(&account).moves.leaving.unwrap().home_epoch;
    assert_eq!(world.effects_of_taker(), [Effect::MoveHome { account, home_epoch }]);
}

#[test]
fn the_directory_decides_one_map_for_each_epoch_and_none_while_slots_move() {
    let mut directory = Shard::default();
    let mut decides = |map: &ShardMap| does(&mut directory, TransferStep::Decide(Box::new(map.clone())));
    let (split, rival) = (first().split(GIVER).unwrap(), first().split(ShardId(200)).unwrap());
    let moving = split.at(Stage::Moving);
    assert_eq!([&moving, &split, &split, &rival, &moving].map(&mut decides), [WRONG, DONE, DONE, WRONG, DONE]);
    assert_eq!(decides(&moving.wanting(GIVER, all())), WRONG);
}

#[test]
fn a_new_shard_serves_once_it_is_founded_and_no_id_is_used_twice() {
    let split = first().split(GIVER).unwrap();
    assert_eq!(split.to_go(), Slots::range(512..1_024));
    assert_eq!((split.shards().len(), split.hosted().last()), (3, Some(&(TAKER, Some(REGION)))));
    assert_eq!(split.at(Stage::Moving).shards(), split.hosted());
    assert_eq!([GIVER, ShardId(200), TAKER].map(|shard| split.is_first(shard)), [true, true, false]);
    let again = split.merge(TAKER, GIVER).unwrap().split(GIVER).unwrap();
    assert_eq!(again.transfer.unwrap().to, ShardId(10_001));
}

#[test]
fn what_cannot_be_split_merged_or_removed_is_told_why() {
    let mut map = ShardMap::fixed(&["north".to_owned(), "east".to_owned()], SHARDS_PER_REGION_MAX);
    let (second, third) = (ShardId(101), ShardId(102));
    assert_eq!(map.split(GIVER), Err(Unchanged::TooMany));
    assert_eq!(map.split(ShardId(1)), Err(Unchanged::Empty(ShardId(1))));
    assert_eq!(map.merge(GIVER, second), Err(Unchanged::First));
    assert_eq!(
        [map.merge(second, second), map.merge(second, ShardId(200))],
        [Err(Unchanged::Apart), Err(Unchanged::Apart)]
    );
    assert_eq!(map.merge(second, GIVER).unwrap().merge(third, GIVER), Err(Unchanged::Busy(second, GIVER)));
    assert_eq!(map.without(second), None);
    (map.regions[0].shards[1].1, map.regions[0].shards[2].1) = (Slots::default(), Slots::range(21..22));
    assert_eq!(map.split(third), Err(Unchanged::OneSlot));
    assert_eq!(map.without(second).unwrap().home(second), None);
    assert_eq!(map.merge(third, GIVER).unwrap().without(second), None);
}
