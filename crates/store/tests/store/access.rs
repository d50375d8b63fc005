//! The formats of cluster version 4: revoked logins, token floors and held events.

use kindred_core::account::access::Login;
use kindred_core::account::event_log::{AccountEvent, EventBatch, EventKind, EventPosition, WebhookProgress};
use kindred_core::disaster_recovery::repair::Repair;
use kindred_core::id::{ClaimId, Digest, RegionIndex, ShardId};
use kindred_core::model::{Actor, DirectoryEntry, DirectoryState, RevocationBatch, Session, TokenFloor};
use kindred_core::state::{Key, Record, View as _};
use kindred_core::state_machine::command::{Command, Entry};
use kindred_core::state_machine::query::{Answer, Query};
use kindred_store::engine::{Durability, Engine as _};
use kindred_store::simulated::SimEngine;
use kindred_store::state::{StateView, writes};
use kindred_store::{codec, keys};

use crate::samples::{self, account_id};
use crate::support::{Golden, check_answer, check_entry, check_key, check_query, check_record, entry_of};

const SHARD: ShardId = ShardId(7);

pub fn commands() -> Vec<Command> {
    let Session { device_key, device, .. } = samples::session(1);
    let login = Login::new(5, 6);
    let mut progress = WebhookProgress::default();
    progress.held.last_number = 7;
    progress.held.set_aside = 8;
    progress.held.is_disabled = true;
    vec![
        Command::Register {
            account: account_id(),
            claim: ClaimId([4; 16]),
            home: RegionIndex(1),
            device_key,
            device,
            login,
        },
        Command::RevokeAccess { account: account_id(), end_companions: true, set_version: 3 },
        Command::RevokeUnclaimed { account: account_id() },
        Command::Repair(Repair::RequireRenewal(account_id())),
        Command::SaveWebhook { name: "push".into(), progress: progress.clone() },
        Command::HoldEvents { name: "push".into(), progress, events: vec![(1, vec![2]), (3, Vec::new())] },
    ]
}

fn records() -> [(Key, Record); 5] {
    let entry = DirectoryEntry { logins_revoked_wall_ms: 9, ..samples::directory_entry(DirectoryState::Unclaimed) };
    let token_floors = vec![TokenFloor::new(account_id(), 4, true)];
    let revoked = RevocationBatch {
        previous: 1,
        at_ms: 2,
        sessions: vec![],
        status_indexes: vec![],
        notices: vec![],
        token_floors,
        key_floors: vec![],
    };
    let kinds = [EventKind::AccountLocked, EventKind::AccountUnlocked].map(|kind| kind(Actor::Operator("ops".into())));
    let event = |kind| AccountEvent { account: account_id(), sequence: 1, set_version: 0, generation: Some(2), kind };
    let position = EventPosition::default();
    [
        (Key::Directory(account_id()), Record::Directory(entry)),
        (Key::LoginsRevoked(account_id()), Record::LoginsRevoked(9)),
        (Key::Revoked(3), Record::Revoked(revoked)),
        (Key::Events(0), Record::Events(EventBatch { position, previous: position, events: kinds.map(event).into() })),
        (Key::HeldEvent(Digest([1; 32]), 258), Record::HeldEvent(vec![2, 3])),
    ]
}

#[test]
fn round_trips_and_matches_golden_file() {
    let tick = Entry { has_revocation_rules: true, has_lock_events: true, ..entry_of(Command::Tick) };
    let entries: Vec<_> = commands().into_iter().map(entry_of).chain([tick]).collect();
    let query = Query::HeldEvents("push".into(), 4);
    let answer = Answer::HeldEvents(vec![(5, vec![6])]);
    let mut golden = Golden::default();
    golden.add_all("key", records(), |(key, _)| keys::state(SHARD, 1, key).into());
    golden.add_all("record", records(), |(_, record)| codec::encode_record(record));
    golden.add_all("entry", entries.clone(), codec::encode_entry);
    golden.add("query", &codec::encode_query(&query));
    golden.add("answer", &codec::encode_answer(&answer));
    golden.check(include_str!("golden_access.txt"));
    for (key, record) in records() {
        check_record(&key, record);
        check_key(SHARD, key);
    }
    entries.into_iter().for_each(check_entry);
    check_query(query);
    check_answer(answer);
}

#[test]
fn held_events_are_paged_by_endpoint() {
    let engine = SimEngine::new();
    let held = |of: u8, number| (Key::HeldEvent(Digest([of; 32]), number), Some(Record::HeldEvent(vec![of])));
    let changes = [held(1, 9), held(2, 1), held(2, 255), held(2, 256), held(3, 1)];
    engine.commit(writes(SHARD, 0, &changes), Durability::Buffered).unwrap();
    let page = |after, limit| StateView::new(&*engine, SHARD, 0).held_events(Digest([2; 32]), after, limit).unwrap();
    assert_eq!(page(0, 2), [(1, vec![2]), (255, vec![2])]);
    assert_eq!(page(255, 2), [(256, vec![2])]);
    assert_eq!(page(u64::MAX, 2), []);
}
