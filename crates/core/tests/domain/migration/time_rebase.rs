//! Records that migrate to a shard with a different clock keep their age and remaining retention.

use kindred_core::account::suspension::Suspension;
use kindred_core::cluster::shard_map::{ShardMap, Stage};
use kindred_core::cluster::slots::Slots;
use kindred_core::code::{AttachedCode, CodeState, Codes};
use kindred_core::limits::{MOVE_TAKEOVER_MS, OUTCOME_TTL_MS, RESULT_TTL_MS, TOKEN_TTL_MS, TOMBSTONE_TTL_MS};
use kindred_core::migration::account::MoveStep;
use kindred_core::migration::slots::{SlotBatch, SlotMigrationStep};
use kindred_core::model::{Deletion, OutboundMove};
use kindred_core::outcome::Effect;

use crate::support::samples::{Samples, stored_reply};
use crate::support::*;

/// Shard time at the source and the destination. Both idle clocks stopped long ago.
const SOURCE_MS: u64 = 10 * HOUR_MS;
const DESTINATION_MS: u64 = 77 * HOUR_MS;
const EPOCH: u64 = 3;

/// One record of every kind that has a timestamp, created at `now_ms`.
fn records(now_ms: u64) -> Vec<(Key, Record)> {
    let samples = Samples::at(now_ms);
    let ann = || account(1);
    let tablet = || samples.tablet.clone();
    let until_ms = now_ms + 500;
    let ticket = samples.ticket.id;
    let code = AttachedCode {
        ticket,
        requester: Default::default(),
        attached_at_ms: now_ms,
        standing: CodeState::Held,
        ttl_ms: None,
    };
    let suspension = Suspension { session: unknown_session(1), since_ms: now_ms, due_ms: until_ms, unlink: None };
    let scanned = Ticket {
        id: ticket_id(5, 1),
        state: TicketState::Scanned(samples.scan()),
        replies: None,
        ..samples.ticket.clone()
    };
    let tombstone = (Key::Tombstone(ann(), tablet().session.id), Record::Tombstone(tablet()));
    let reply = |n, reply| (Key::AccountReply(ann(), request(n)), stored_reply(reply));
    vec![
        (Key::StagedPayload(ann()), Record::StagedPayload(Box::new(samples.payload(vec![tombstone.clone()])))),
        tombstone,
        (Key::Change(ann(), 3), Record::Change(samples.change(3))),
        (Key::Change(ann(), 4), Record::Change(samples.change(4))),
        (Key::Codes(ann()), Record::Codes(Codes { attached: Some(code), over: Vec::new(), until_ms })),
        (Key::Ticket(scanned.id), Record::Ticket(scanned.into())),
        (Key::Ticket(ticket), Record::Ticket(Ticket { replies: None, ..samples.approved(Vec::new()) }.into())),
        (Key::TicketReply(ticket, request(1)), stored_reply(Ok(Outcome::Done))),
        (Key::Outcome(ann(), ticket), Record::Outcome(TicketOutcome::Expired)),
        (Key::Deleted(account(2)), Record::Deleted(Deletion { set_version: 2, log_index: 1, at_ms: now_ms })),
        (Key::Suspensions(ann()), Record::Suspensions(vec![suspension])),
        reply(1, Ok(Outcome::Ended(Box::new(tablet())))),
        reply(2, Ok(Outcome::EndedOthers { tombstones: vec![tablet()], set_version: 4, auth_epoch: 2 })),
        reply(3, Ok(Outcome::Session(Box::new(samples.laptop.clone())))),
        reply(4, Err(Rejection::QuarantinedActor { until_ms })),
    ]
}

fn destination() -> Shard {
    let mut shard = Shard::default();
    shard.skip_checks();
    shard.sleep(DESTINATION_MS);
    shard
}

/// A destination shard that has received these records in a slot migration.
fn destination_with(records: Vec<(Key, Record)>) -> Shard {
    let mut shard = destination();
    let map = ShardMap::initial(&["north".into()], 1).with_new_shard(ShardId(100), Slots::range(0..Slot::COUNT));
    let learn = SlotMigrationStep::Learn { shard: ShardId(10_000), map: Box::new(map.with_stage(Stage::Moving)) };
    let batch = SlotBatch { epoch: EPOCH, time_ms: SOURCE_MS, idle_ms: shard.clock().idle_ms, records };
    for step in [learn, SlotMigrationStep::Stage(Box::new(batch))] {
        shard.by_cluster(Command::Transfer(step)).unwrap();
    }
    shard
}

/// Due time and `home_epoch` of each MoveHome effect in the outbox.
fn move_effects(shard: &Shard) -> Vec<(u64, u64)> {
    let items = shard.memory.outbox(0, 10).unwrap().into_iter();
    let moves = items.filter_map(|item| match item.effect {
        Effect::MoveHome { home_epoch, .. } => Some((item.due_ms, home_epoch)),
        _ => None,
    });
    moves.collect()
}

#[test]
fn migrated_timestamps_are_rebased() {
    let shard = destination_with(records(SOURCE_MS));
    for (key, record) in records(DESTINATION_MS) {
        assert_eq!(shard.memory.records.get(&key), Some(&record));
    }
}

#[test]
fn migrated_records_get_their_timers() {
    let shard = destination_with(records(SOURCE_MS));
    let ann = || account(1);
    let ticket = ticket_id(4, 1);
    let timers = [
        (Timer::TombstoneAgeing(ann(), Samples::new().tablet.session.id), TOMBSTONE_TTL_MS),
        (Timer::OutcomeRemoval(ann(), ticket), OUTCOME_TTL_MS),
        (Timer::AccountReplyRemoval(ann(), request(1)), RESULT_TTL_MS),
        (Timer::TicketReplyRemoval(ticket, request(1)), RESULT_TTL_MS),
        (Timer::CodesRemoval(ann()), 500),
        (Timer::Suspension(ann(), unknown_session(1)), 500),
        (Timer::Erasure(account(2)), 0),
    ];
    for (timer, after_ms) in timers {
        assert_eq!(shard.due(&timer), [DESTINATION_MS + after_ms], "{timer:?}");
    }
    assert_eq!(
        move_effects(&shard),
        [(DESTINATION_MS + MOVE_TAKEOVER_MS, 2)],
        "a takeover is scheduled for the staged payload"
    );
}

#[test]
fn migrated_suspensions_are_listed_and_cleared() {
    let mut shard = destination_with(records(SOURCE_MS));
    let count_after = |shard: &Shard, n| shard.memory.suspensions(Some(&account(n)), 10).unwrap().len();
    assert_eq!([0, 1, 2].map(|n| count_after(&shard, n)), [1, 0, 0]);
    let clear = SlotMigrationStep::Clear { epoch: EPOCH, keys: vec![Key::Suspensions(account(1))] };
    shard.by_cluster(Command::Transfer(clear)).unwrap();
    assert_eq!((count_after(&shard, 0), shard.due(&Timer::Suspension(account(1), unknown_session(1)))), (0, vec![]));
}

#[test]
fn account_migration_restarts_unless_fenced() {
    for (is_fenced, expected_epoch) in [(false, 6), (true, 5)] {
        let mut ann = Samples::at(SOURCE_MS).account;
        ann.migration.outbound = Some(OutboundMove {
            to: OTHER_REGION,
            home_epoch: 5,
            since_ms: SOURCE_MS,
            is_fenced,
            operator: "ops".into(),
        });
        let shard = destination_with(vec![(Key::Account(account(1)), Record::Account(ann.into()))]);
        assert_eq!(move_effects(&shard), [(DESTINATION_MS, expected_epoch)]);
    }
}

#[test]
fn staged_payload_is_resolved_only_by_its_own_epoch() {
    let samples = Samples::at(SOURCE_MS);
    let mut shard = destination();
    let ann = || account(1);
    let before = Account { home: OTHER_REGION, ..samples.account.clone() };
    let payload = samples.payload(vec![(Key::Account(ann()), Record::Account(before.clone().into()))]);
    shard.by_cluster(Command::Move(MoveStep::Stage(Box::new(payload)))).unwrap();
    let Record::StagedPayload(staged) = &shard.memory.records[&Key::StagedPayload(ann())] else {
        panic!("no staged payload")
    };
    assert_eq!((staged.time_ms, staged.idle_ms), (DESTINATION_MS, shard.clock().idle_ms));
    shard.by_cluster(Command::Move(MoveStep::DiscardStaged { account: ann(), home_epoch: 3 })).unwrap();
    let mut activate = |home_epoch| shard.by_cluster(Command::Move(MoveStep::Activate { account: ann(), home_epoch }));
    assert_eq!([activate(3), activate(2)], [Err(Rejection::AccountNotFound), Ok(Outcome::Done)]);
    let after = shard.account(&ann());
    assert_eq!((after.home, after.record_version), (REGION, before.record_version + 1));
    assert_eq!(
        after.migration.former_indexes[0].until_ms,
        DESTINATION_MS + TOKEN_TTL_MS,
        "former indexes are kept for one token lifetime"
    );
}
