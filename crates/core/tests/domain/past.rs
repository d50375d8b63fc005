//! The audit trail records each non-membership change with its actor and command.

use crate::support::*;
use kindred_core::command::{Command, Proven};
use kindred_core::id::SessionId;
use kindred_core::invariants::check_records;
use kindred_core::limits::RECORD_CHANGES_KEPT;
use kindred_core::model::{Account, Actor};
use kindred_core::past::Changed;

fn ops() -> Proven {
    Proven::Operator("ops".into())
}

#[test]
fn every_change_is_there_with_its_cause_and_repeats_and_links_are_not() {
    let mut shard = Shard::default();
    let (id, phone) = shard.registered(1);
    let laptop = shard.linked(&id, &phone, 10);
    shard.grow_up();
    assert!(shard.account(&id).past.is_empty());
    let pin = |pinned| Command::Pin { account: id.clone(), session: laptop.id, pinned };
    let limit = |limit| Command::SetLimit { account: id.clone(), limit };
    let lock = |locked| Command::Lock { account: id.clone(), locked };
    // The second of each pair changes nothing and must not be recorded.
    for command in [pin(true), pin(false), limit(7), lock(true), lock(false)] {
        shard.ask(ops(), command.clone()).unwrap();
        shard.ask(ops(), command).unwrap();
    }
    let by = proven(&shard.account(&id), &laptop);
    let rotate = Command::RotateDeviceKey { account: id.clone(), session: laptop.id, device_key: key(70) };
    shard.ask(by, rotate).unwrap();

    let account = shard.account(&id);
    let told: Vec<_> = account.past.iter().map(|change| (change.what, change.value, change.session)).collect();
    let expected = [
        (Changed::Pinned, 0, Some(laptop.id)),
        (Changed::Unpinned, 0, Some(laptop.id)),
        (Changed::Limit, 7, None),
        (Changed::Locked, 0, None),
        (Changed::Unlocked, 0, None),
        (Changed::KeyRotated, 2, Some(laptop.id)),
    ];
    assert_eq!(told, expected);
    assert_eq!(account.past.last().unwrap().version, account.record_version);
    assert!(account.past.windows(2).all(|two| two[0].log_index < two[1].log_index));
    let (last, others) = account.past.split_last().unwrap();
    assert_eq!(last.actor, Actor::Session(laptop.id));
    assert!(others.iter().all(|change| change.actor == Actor::Operator("ops".into())));
    // A link adds no audit event.
    shard.linked(&id, &phone, 11);
    assert_eq!(shard.account(&id).past, account.past);
}

#[test]
fn only_the_latest_are_kept() {
    let mut shard = Shard::default();
    let (id, _) = shard.registered(1);
    for n in 0..RECORD_CHANGES_KEPT + 10 {
        shard.ask(ops(), Command::Lock { account: id.clone(), locked: n % 2 == 0 }).unwrap();
    }
    let account = shard.account(&id);
    assert_eq!((account.past.len(), account.past[0].version), (RECORD_CHANGES_KEPT, 11));
}

#[test]
fn nobody_writes_the_past_anew() {
    let mut shard = Shard::default();
    let (id, _) = shard.registered(1);
    for locked in [true, false, true] {
        shard.ask(ops(), Command::Lock { account: id.clone(), locked }).unwrap();
    }
    let before = shard.account(&id);
    let after = Account { record_version: before.record_version + 1, ..before.clone() };
    assert_eq!(check_records(&before, &after, None), Ok(()));
    type Spoil = fn(&mut Account);
    let spoils: [Spoil; 5] = [
        |a| a.past.clear(),
        |a| drop(a.past.remove(0)),
        |a| drop(a.past.pop()),
        |a| a.past[1].session = Some(SessionId([1; 16])),
        |a| a.past.push(a.past[0].clone()),
    ];
    for (n, spoil) in spoils.into_iter().enumerate() {
        let mut after = after.clone();
        spoil(&mut after);
        assert!(check_records(&before, &after, None).is_err(), "{n}");
    }
}
