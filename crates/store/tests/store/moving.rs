//! Round-trip and golden tests for account migration.

use std::fmt::Write as _;

use kindred_core::command::{Answer, Command, Committed, Effect, Entry, OutboxItem, Proven};
use kindred_core::id::{AccountId, RegionIndex, SessionId, hex};
use kindred_core::memory::Memory;
use kindred_core::model::{Account, Rejection, Revoked};
use kindred_core::moving::{Came, Leaving, Listed, Luggage, MoveStep, Moved, Moves, Whereabouts};
use kindred_core::state::{Change, Key, Record, View as _};
use kindred_store::engine::{Durability, Engine as _};
use kindred_store::simulated::SimEngine;
use kindred_store::state::{StateView, writes};
use kindred_store::{codec, keys};

use crate::samples;

const GOLDEN: &str = include_str!("golden_moving.txt");
const SHARD: kindred_core::id::ShardId = kindred_core::id::ShardId(300);

fn leaving() -> Account {
    let leaving = Leaving { to: RegionIndex(1), home_epoch: 4, since_ms: 5, is_fenced: true, by: "ops".into() };
    let came = Came { from: RegionIndex(6), set_version: 7, wall_ms: 8, by: "root".into() };
    let listed =
        Listed { shard: None, home: RegionIndex(5), session: SessionId([1; 16]), status_index: 300, until_ms: 9 };
    Account { moves: Moves { leaving: Some(leaving), came: Some(came), listed: vec![listed] }, ..samples::account() }
}

/// One record of each kind that migrates with an account.
fn luggage() -> Luggage {
    let mut records: Vec<(Key, Record)> = Vec::new();
    for (key, record) in
        samples::records().into_iter().chain([(Key::Account(samples::account_id()), Record::Account(leaving()))])
    {
        let is_new = records.iter().all(|(known, _)| *known != key);
        if is_new && key.belongs_to() == Some(&samples::account_id()) {
            records.push((key, record));
        }
    }
    let account = samples::account_id();
    Luggage { shard: None, account, from: RegionIndex(2), home_epoch: 4, time_ms: 9, idle_ms: 10, records }
}

fn records() -> Vec<(Key, Record)> {
    let (account, home_epoch) = (samples::account_id(), 4);
    let effect = Effect::MoveHome { account: account.clone(), home_epoch };
    let ended = Effect::EndPlaces { shard: None, account: account.clone(), home: RegionIndex(5), places: vec![300, 7] };
    vec![
        (Key::Account(account.clone()), Record::Account(leaving())),
        (Key::Moved(account.clone()), Record::Moved(Moved { home: RegionIndex(1), home_epoch })),
        (Key::Outbox(7), Record::Outbox(OutboxItem { id: 7, due_ms: 8, effect })),
        (Key::Outbox(8), Record::Outbox(OutboxItem { id: 8, due_ms: 8, effect: ended })),
        (Key::Revoked(9), Record::Revoked(Revoked { places: vec![300, 7], ..samples::revoked() })),
        (Key::Luggage(account), Record::Luggage(Box::new(luggage()))),
    ]
}

fn entries() -> Vec<Entry> {
    let (account, home_epoch) = (samples::account_id(), 4);
    let of = || account.clone();
    let steps = [
        MoveStep::Bring(Box::new(Luggage { records: luggage().records.into_iter().take(2).collect(), ..luggage() })),
        MoveStep::Fence { account: of(), home_epoch },
        MoveStep::GiveUp { account: of(), home_epoch },
        MoveStep::Commit { account: of(), from: RegionIndex(2), to: RegionIndex(1), home_epoch },
        MoveStep::Enter { account: of(), home_epoch },
        MoveStep::Leave { account: of(), home_epoch },
        MoveStep::Forget { account: of(), home_epoch },
        MoveStep::EndPlaces { account: of(), places: vec![300, 7] },
    ];
    let begin = Command::MoveHome { account: of(), to: RegionIndex(1) };
    let commands = [begin].into_iter().chain(steps.into_iter().map(Command::Move));
    commands.map(|command| samples::entry(vec![samples::envelope(Proven::Operator("ops".into()), command)])).collect()
}

fn whereabouts() -> [Whereabouts; 2] {
    [Whereabouts::Moving, Whereabouts::Moved(Moved { home: RegionIndex(1), home_epoch: 4 })]
}

fn refusals() -> Vec<Committed> {
    let refused = |place| Err(Rejection::AccountElsewhere(place));
    whereabouts()
        .map(|place| Committed {
            reply: refused(place),
            log_index: 1,
            shard_time_ms: 2,
            nonce: Vec::new(),
            shard: None,
        })
        .into()
}

#[test]
fn moves_come_back() {
    for (key, record) in records() {
        assert_eq!(codec::decode_record(&key, &codec::encode_record(&record)), Ok(record));
        assert_eq!(keys::parse_state(&keys::state(SHARD, 3, &key)), Ok((SHARD, 3, key)));
    }
    for entry in entries() {
        assert_eq!(codec::decode_entry(&codec::encode_entry(&entry)), Ok(entry));
    }
    for refused in refusals() {
        assert_eq!(codec::decode_committed(&codec::encode_committed(&refused)), Ok(refused));
    }
    for place in whereabouts() {
        let answer = Answer::Elsewhere(place);
        assert_eq!(codec::decode_answer(&codec::encode_answer(&answer)), Ok(answer));
    }
}

#[test]
fn luggage_brings_nothing_that_is_not_its_accounts() {
    let bert = AccountId::new(b"bert").unwrap();
    let strangers = [
        (Key::Account(bert.clone()), Record::Account(samples::account())),
        (Key::Stub(bert, SessionId([1; 16])), Record::Stub(samples::stub())),
        (Key::Deleted(samples::account_id()), Record::Deleted(samples::deletion())),
        (Key::Luggage(samples::account_id()), Record::Luggage(Box::new(luggage()))),
        (Key::Shard, Record::Shard(Default::default())),
    ];
    for stranger in strangers {
        let key = Key::Luggage(samples::account_id());
        let mixed = Luggage { records: vec![stranger], ..luggage() };
        let bytes = codec::encode_record(&Record::Luggage(Box::new(mixed)));
        assert!(codec::decode_record(&key, &bytes).is_err());
    }
}

#[test]
fn belongings_are_all_that_belongs_to_an_account_and_nothing_of_its_neighbours() {
    let (engine, mut memory) = (SimEngine::new(), Memory::default());
    let changes: Vec<Change> = samples::records().into_iter().chain(records()).map(|(k, r)| (k, Some(r))).collect();
    engine.commit(writes(SHARD, 0, &changes), Durability::Buffered).unwrap();
    for neighbour in [299, 301] {
        engine.commit(writes(kindred_core::id::ShardId(neighbour), 0, &changes), Durability::Buffered).unwrap();
    }
    memory.absorb(&changes);
    let view = StateView::new(&*engine, SHARD, 0);
    for name in ["anna", "ann", "anna\0", "bert"] {
        let account = AccountId::new(name.as_bytes()).unwrap();
        let mut stored = view.belongings(&account, usize::MAX).unwrap();
        stored.sort_by(|a, b| a.0.cmp(&b.0));
        assert_eq!(stored, memory.belongings(&account, usize::MAX).unwrap(), "{name}");
        assert_eq!(stored.is_empty(), name != "anna");
        assert_eq!(view.belongings(&account, 3).unwrap().len(), stored.len().min(3));
        // A record kind missing from the scan would be left behind by a migration.
        let expected = memory.records.keys().filter(|key| key.belongs_to() == Some(&account));
        let of_sessions = stored.iter().map(|(key, _)| key).filter(|key| !matches!(key, Key::KeyIndex(..)));
        assert!(of_sessions.eq(expected), "{name}");
    }
}

#[test]
fn bytes_of_moves_are_what_they_always_were() {
    let mut now = String::new();
    for (n, (key, record)) in records().into_iter().enumerate() {
        writeln!(now, "key.{n} {}", hex(&keys::state(SHARD, 1, &key))).unwrap();
        // The payload's records are already covered by golden.txt.
        if n < 5 {
            writeln!(now, "record.{n} {}", hex(&codec::encode_record(&record))).unwrap();
        }
    }
    for (n, entry) in entries().into_iter().enumerate() {
        writeln!(now, "entry.{n} {}", hex(&codec::encode_entry(&entry))).unwrap();
    }
    for (n, refused) in refusals().into_iter().enumerate() {
        writeln!(now, "committed.{n} {}", hex(&codec::encode_committed(&refused))).unwrap();
    }
    for (n, place) in whereabouts().into_iter().enumerate() {
        writeln!(now, "answer.{n} {}", hex(&codec::encode_answer(&Answer::Elsewhere(place)))).unwrap();
    }
    assert_eq!(now, GOLDEN, "the format has changed:\n{now}");
}
