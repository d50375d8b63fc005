//! Records that migrate to a shard with a different clock keep their age and remaining retention.

use kindred_core::code::{AttachedCode, Codes, Standing};
use kindred_core::command::{Command, Effect, Outcome};
use kindred_core::id::{ShardId, Slot};
use kindred_core::limits::{MOVE_TAKEOVER_MS, OUTCOME_TTL_MS, RESULT_TTL_MS, TOKEN_TTL_MS, TOMBSTONE_TTL_MS};
use kindred_core::map::ShardMap;
use kindred_core::model::{Account, Deletion, Rejection, Ticket, TicketOutcome, TicketState};
use kindred_core::moving::{Leaving, MoveStep};
use kindred_core::slots::Slots;
use kindred_core::state::{Key, Record, Timer, View as _};
use kindred_core::suspension::Suspension;
use kindred_core::transfer::{Parcel, Stage, TransferStep};

use crate::support::samples::{Samples, kept};
use crate::support::*;

/// Shard time at the source and the destination. Both idle clocks stopped long ago.
const THERE_MS: u64 = 10 * HOUR_MS;
const HERE_MS: u64 = 77 * HOUR_MS;
const EPOCH: u64 = 3;

/// One record of every kind that has a timestamp, created at `now_ms`.
fn records(now_ms: u64) -> Vec<(Key, Record)> {
    let samples = Samples::at(now_ms);
    let (ann, tablet, until_ms) = (|| account(1), || samples.tablet.clone(), now_ms + 500);
    let ticket = samples.ticket.id;
    let code = AttachedCode { ticket, requester: Default::default(), attached_at_ms: now_ms, standing: Standing::Held };
    let held = Suspension { session: nobody(1), since_ms: now_ms, due_ms: until_ms, unlink: None };
    let scanned = Ticket { id: ticket_id(5, 1), state: TicketState::Scanned(samples.scan()), ..samples.ticket.clone() };
    let tombstone = (Key::Tombstone(ann(), tablet().session.id), Record::Tombstone(tablet()));
    let reply = |n, reply| (Key::AccountReply(ann(), request(n)), kept(reply));
    vec![
        (Key::Luggage(ann()), Record::Luggage(Box::new(samples.luggage(vec![tombstone.clone()])))),
        tombstone,
        (Key::Change(ann(), 3), Record::Change(samples.change(3))),
        (Key::Change(ann(), 4), Record::Change(samples.change(4))),
        (Key::Codes(ann()), Record::Codes(Codes { attached: Some(code), over: Vec::new(), until_ms })),
        (Key::Ticket(scanned.id), Record::Ticket(scanned)),
        (Key::Ticket(ticket), Record::Ticket(samples.approved(Vec::new()))),
        (Key::TicketReply(ticket, request(1)), kept(Ok(Outcome::Done))),
        (Key::Outcome(ann(), ticket), Record::Outcome(TicketOutcome::Expired)),
        (Key::Deleted(account(2)), Record::Deleted(Deletion { set_version: 2, log_index: 1, at_ms: now_ms })),
        (Key::Suspensions(ann()), Record::Suspensions(vec![held])),
        reply(1, Ok(Outcome::Ended(Box::new(tablet())))),
        reply(2, Ok(Outcome::EndedOthers { tombstones: vec![tablet()], set_version: 4, auth_epoch: 2 })),
        reply(3, Ok(Outcome::Session(Box::new(samples.laptop.clone())))),
        reply(4, Err(Rejection::QuarantinedActor { until_ms })),
    ]
}

fn here() -> Shard {
    let mut shard = Shard::default();
    shard.unwatched();
    shard.sleep(HERE_MS);
    shard
}

/// A destination shard that has received these records in a slot migration.
fn taker(records: Vec<(Key, Record)>) -> Shard {
    let mut shard = here();
    let map = ShardMap::fixed(&["north".into()], 1).wanting(ShardId(100), Slots::range(0..Slot::COUNT));
    let learn = TransferStep::Learn { shard: ShardId(10_000), map: Box::new(map.at(Stage::Moving)) };
    let parcel = Parcel { epoch: EPOCH, time_ms: THERE_MS, idle_ms: shard.clock().idle_ms, records };
    for step in [learn, TransferStep::Bring(Box::new(parcel))] {
        shard.by_cluster(Command::Transfer(step)).unwrap();
    }
    shard
}

/// Due time and `home_epoch` of each MoveHome effect in the outbox.
fn moves(shard: &Shard) -> Vec<(u64, u64)> {
    let items = shard.memory.outbox(0, 10).unwrap().into_iter();
    let moves = items.filter_map(|item| match item.effect {
        Effect::MoveHome { home_epoch, .. } => Some((item.due_ms, home_epoch)),
        _ => None,
    });
    moves.collect()
}

#[test]
fn a_record_that_has_come_is_as_if_it_had_been_made_here() {
    let shard = taker(records(THERE_MS));
    for (key, record) in records(HERE_MS) {
        assert_eq!(shard.memory.records.get(&key), Some(&record));
    }
}

#[test]
fn nothing_that_has_come_is_kept_for_ever_or_goes_early() {
    let (shard, ann, ticket) = (taker(records(THERE_MS)), || account(1), ticket_id(4, 1));
    let timers = [
        (Timer::TombstoneAgeing(ann(), Samples::new().tablet.session.id), TOMBSTONE_TTL_MS),
        (Timer::OutcomeRemoval(ann(), ticket), OUTCOME_TTL_MS),
        (Timer::AccountReplyRemoval(ann(), request(1)), RESULT_TTL_MS),
        (Timer::TicketReplyRemoval(ticket, request(1)), RESULT_TTL_MS),
        (Timer::CodesRemoval(ann()), 500),
        (Timer::Suspension(ann(), nobody(1)), 500),
        (Timer::Erasure(account(2)), 0),
    ];
    for (timer, after_ms) in timers {
        assert_eq!(shard.due(&timer), [HERE_MS + after_ms], "{timer:?}");
    }
    assert_eq!(moves(&shard), [(HERE_MS + MOVE_TAKEOVER_MS, 2)], "a takeover is scheduled for the staged payload");
}

#[test]
fn suspensions_are_listed_where_they_are_and_leave_nothing_behind() {
    let mut shard = taker(records(THERE_MS));
    let behind = |shard: &Shard, n| shard.memory.suspensions(Some(&account(n)), 10).unwrap().len();
    assert_eq!([0, 1, 2].map(|n| behind(&shard, n)), [1, 0, 0]);
    let clear = TransferStep::Clear { epoch: EPOCH, keys: vec![Key::Suspensions(account(1))] };
    shard.by_cluster(Command::Transfer(clear)).unwrap();
    assert_eq!((behind(&shard, 0), shard.due(&Timer::Suspension(account(1), nobody(1)))), (0, vec![]));
}

#[test]
fn a_move_that_comes_with_its_slot_begins_anew_unless_it_is_behind_the_fence() {
    for (is_fenced, goes_on_as) in [(false, 6), (true, 5)] {
        let mut ann = Samples::at(THERE_MS).account;
        ann.moves.leaving =
            Some(Leaving { to: ABROAD, home_epoch: 5, since_ms: THERE_MS, is_fenced, by: "ops".into() });
        let shard = taker(vec![(Key::Account(account(1)), Record::Account(ann))]);
        assert_eq!(moves(&shard), [(HERE_MS, goes_on_as)]);
    }
}

#[test]
fn luggage_is_unpacked_or_thrown_away_by_its_own_attempt_only() {
    let (samples, mut shard, ann) = (Samples::at(THERE_MS), here(), || account(1));
    let was = Account { home: ABROAD, ..samples.account.clone() };
    let luggage = samples.luggage(vec![(Key::Account(ann()), Record::Account(was.clone()))]);
    shard.by_cluster(Command::Move(MoveStep::Bring(Box::new(luggage)))).unwrap();
    let Record::Luggage(waits) = &shard.memory.records[&Key::Luggage(ann())] else { panic!("no staged payload") };
    assert_eq!((waits.time_ms, waits.idle_ms), (HERE_MS, shard.clock().idle_ms));
    shard.by_cluster(Command::Move(MoveStep::Forget { account: ann(), home_epoch: 3 })).unwrap();
    let mut enter = |home_epoch| shard.by_cluster(Command::Move(MoveStep::Enter { account: ann(), home_epoch }));
    assert_eq!([enter(3), enter(2)], [Err(Rejection::AccountNotFound), Ok(Outcome::Done)]);
    let is = shard.account(&ann());
    assert_eq!((is.home, is.record_version), (REGION, was.record_version + 1));
    assert_eq!(is.moves.listed[0].until_ms, HERE_MS + TOKEN_TTL_MS, "former indexes are kept for one token lifetime");
}
