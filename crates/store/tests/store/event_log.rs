//! The formats of cluster version 3: the event log, the progress of webhooks and the lifecycle of an account.

use kindred_core::account::account_recovery::AccountRecoveryStep;
use kindred_core::account::event_log::{
    AccountEvent, EventBatch, EventKind, EventPage, EventPosition, EventsFrom, SessionSummary, WebhookProgress,
    Webhooks,
};
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::handoff::Side;
use kindred_core::id::{AccountId, AccountRecoveryId, ClaimId, RegionIndex, SessionId, ShardId};
use kindred_core::model::{Account, Actor, EndReason, Requester, Session};
use kindred_core::state::{Change, Key, Record, Shard, Timer, View as _};
use kindred_core::state_machine::command::{Command, Entry};
use kindred_core::state_machine::memory::Memory;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_store::codec::{self, Kind};
use kindred_store::engine::{Column, Durability, Engine as _};
use kindred_store::keys;
use kindred_store::simulated::SimEngine;
use kindred_store::state::{StateView, writes};

use crate::samples::{self, Random, account_id};
use crate::support::{Golden, check_answer, check_entry, check_key, check_query, check_record, entry_of};

const SHARD: ShardId = ShardId(7);
const SESSION: SessionId = SessionId([6; 16]);
const RECOVERY: AccountRecoveryId = AccountRecoveryId([7; 16]);
const LAST: EventPosition = EventPosition { number: 258, wall_ms: 9 };

/// One event of each kind.
fn batch(number: u64) -> EventBatch {
    let primary = SessionSummary::from(&samples::primary());
    let session = SessionSummary::from(&samples::session(2));
    let device = || samples::session(3).device;
    let operator = || Actor::Operator("backend:app:left".into());
    let kinds = [
        EventKind::AccountRegistered(primary.clone()),
        EventKind::AccountDeleted(operator()),
        EventKind::SessionLinked { session: session.clone(), approver: Some(SESSION) },
        EventKind::SessionLinked { session: session.clone(), approver: None },
        EventKind::SessionEnded { session, reason: EndReason::SelfLogout, actor: Actor::Session(SESSION) },
        EventKind::PrimaryReplaced(primary),
        EventKind::RecoveryStarted { recovery: RECOVERY, device: device(), end_companions: true, wait_ms: 8 },
        EventKind::RecoveryCancelled { recovery: RECOVERY, actor: operator() },
        EventKind::LinkRequested(Requester { device: device(), location: "Ghent".into() }),
        EventKind::HandoffStalled { companion: SESSION, owner: Side::Companion },
    ];
    let event =
        |(sequence, kind)| AccountEvent { account: account_id(), sequence, set_version: 20, kind, generation: None };
    let position = EventPosition { number, ..LAST };
    let previous = EventPosition { number: 1, wall_ms: 2 };
    EventBatch { position, previous, events: (1..).zip(kinds).map(event).collect() }
}

fn progress() -> WebhookProgress {
    WebhookProgress {
        version: 1,
        cursor: vec![2],
        saved_wall_ms: 3,
        oldest_wall_ms: 4,
        error: "503".into(),
        ..Default::default()
    }
}

fn webhooks() -> Webhooks {
    Webhooks::from([("audit".into(), WebhookProgress::default()), ("push".into(), progress())])
}

fn records() -> [(Key, Record); 10] {
    let account = Account { awaits_primary: true, sessions: vec![samples::session(2).into()], ..samples::account() };
    [
        (Key::Shard, Record::Shard(Shard { last_events: Some(LAST), ..Shard::default() })),
        (Key::Account(account_id()), Record::Account(account.into())),
        (Key::EventSequence(account_id()), Record::EventSequence(259)),
        (Key::Events(258), Record::Events(batch(258))),
        (Key::Webhooks, Record::Webhooks(webhooks())),
        (Key::Timer(1, Timer::HandoffStall(account_id(), SESSION)), Record::Timer),
        (Key::Timer(1, Timer::EventsRemoval(258)), Record::Timer),
        (Key::Timer(1, Timer::Removals(2)), Record::Removals([3, 4].map(Timer::EventsRemoval).into())),
        (
            Key::Account(account_id()),
            Record::Account(Account { logins_revoked_wall_ms: 9, ..samples::account() }.into()),
        ),
        (Key::Map, Record::Map(ShardMap::initial(&["eu".into()], 1).with_removed_log(SHARD, Some(LAST)).into())),
    ]
}

fn entries() -> Vec<Entry> {
    let commands = [
        Command::SignOutPrimary { account: account_id(), end_companions: true, set_version: 3, keeps_wait: false },
        Command::AccountRecovery { account: account_id(), step: AccountRecoveryStep::Approve { recovery: RECOVERY } },
        Command::Claim { account: account_id(), claim: ClaimId::after_deletion(258), home: RegionIndex(1) },
        Command::SaveWebhook { name: "push".into(), progress: progress() },
    ];
    let Session { device_key, device, .. } = samples::session(3);
    let step = AccountRecoveryStep::StartAfterLogin {
        device_key,
        device,
        end_companions: true,
        wait_ms: 8,
        login_age_ms: 9,
        is_undated: false,
    };
    let tick = entry_of(Command::Tick);
    let start = entry_of(Command::AccountRecovery { account: account_id(), step });
    commands.into_iter().map(entry_of).chain([Entry { event_retention_ms: 5, ..tick }, start]).collect()
}

fn queries() -> Vec<Query> {
    let starts = [EventsFrom::After(0), EventsFrom::After(3), EventsFrom::Since(0), EventsFrom::Since(4)];
    starts.into_iter().map(Query::Events).chain([Query::Webhooks]).collect()
}

fn answers() -> [Answer; 4] {
    let mut short = batch(258);
    short.events.truncate(1);
    [
        Answer::Events(EventPage { last: LAST, batches: vec![short] }),
        Answer::Events(EventPage { last: EventPosition::default(), batches: Vec::new() }),
        Answer::Webhooks(webhooks()),
        Answer::Webhooks(Webhooks::new()),
    ]
}

#[test]
fn round_trips() {
    for (key, record) in records() {
        check_record(&key, record);
        check_key(SHARD, key);
    }
    entries().into_iter().for_each(check_entry);
    queries().into_iter().for_each(check_query);
    answers().into_iter().for_each(check_answer);
}

#[test]
fn matches_golden_file() {
    let mut golden = Golden::default();
    golden.add_all("key", records(), |(key, _)| keys::state(SHARD, 1, key).into());
    golden.add_all("record", records(), |(_, record)| codec::encode_record(record));
    golden.add_all("entry", entries(), codec::encode_entry);
    golden.add_all("query", queries(), codec::encode_query);
    golden.add_all("answer", answers(), codec::encode_answer);
    golden.check(include_str!("golden_event_log.txt"));
}

#[test]
fn batches_are_paged_in_order_and_only_the_sequence_migrates_with_an_account() {
    let engine = SimEngine::new();
    let mut memory = Memory::default();
    let batches = [1, 255, 256, u64::MAX].map(|number| (Key::Events(number), Record::Events(batch(number))));
    let other = (Key::EventSequence(AccountId::new(b"anna\0").unwrap()), Record::EventSequence(1));
    let all = records().into_iter().take(8).chain(batches).chain([other]);
    let changes: Vec<Change> = all.map(|(key, record)| (key, Some(record))).collect();
    // The neighbours, which no range may reach into.
    for (shard, generation) in [(6, 0), (7, 0), (7, 1), (8, 0)] {
        engine.commit(writes(ShardId(shard), generation, &changes), Durability::Buffered).unwrap();
    }
    memory.write(&changes);
    let view = StateView::new(&*engine, SHARD, 0);
    for after in [0, 1, 254, 255, 258, u64::MAX - 1, u64::MAX] {
        for limit in [0, 1, 100] {
            assert_eq!(view.events(after, limit).unwrap(), memory.events(after, limit).unwrap(), "{after} {limit}");
        }
    }
    let numbers: Vec<_> = view.events(1, 9).unwrap().iter().map(|batch| batch.position.number).collect();
    assert_eq!(numbers, [255, 256, 258, u64::MAX]);
    let migrating = view.account_records(&account_id(), 9).unwrap();
    assert_eq!((&migrating[..], &migrating), (&records()[1..3], &memory.account_records(&account_id(), 9).unwrap()));

    assert!(engine.corrupt(Column::State, &keys::state(SHARD, 0, &Key::Events(256)), 77));
    assert!(StateView::new(&*engine, SHARD, 0).events(1, 9).is_err(), "a damaged batch must not be skipped");
}

#[test]
fn mutated_record_is_refused_or_round_trips() {
    let mut random = Random(1);
    for (kind, (key, record)) in [Kind::EventSequence, Kind::Events, Kind::Webhooks].into_iter().zip(&records()[2..]) {
        let payload = codec::unwrap_record(kind, &codec::encode_record(record)).unwrap();
        let mut refused = 0;
        for _ in 0..500 {
            let mut bytes = payload.to_vec();
            let at = random.below(payload.len());
            bytes[at] = u8::try_from(random.below(256)).unwrap();
            match codec::decode_record(key, &codec::wrap_record(kind, &bytes)) {
                Ok(decoded) => check_record(key, decoded),
                Err(_) => refused += 1,
            }
        }
        assert!((1..500).contains(&refused), "{kind:?}: {refused}");
    }
}
