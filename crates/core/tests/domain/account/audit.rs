//! The audit trail records each non-membership change with its actor and command.

use crate::support::*;
use kindred_core::invariants::check_records;
use kindred_core::limits::RECORD_CHANGES_KEPT;
use kindred_core::model::{Actor, AuditKind};

#[test]
fn changes_are_audited_but_repeats_and_links_are_not() {
    let (mut shard, id, primary) = Shard::with_account();
    let laptop = shard.linked(&id, &primary, 10);
    shard.pass_quarantine();
    assert!(shard.account(&id).audit_trail.is_empty());
    let pin = |pinned| Command::Pin { account: id.clone(), session: laptop.id, pinned };
    let limit = |limit| Command::SetLimit { account: id.clone(), limit };
    let lock = |locked| Command::Lock { account: id.clone(), locked };
    // The second of each pair changes nothing and must not be recorded.
    for command in [pin(true), pin(false), limit(7), lock(true), lock(false)] {
        shard.by_operator(command.clone()).unwrap();
        shard.by_operator(command).unwrap();
    }
    let by = shard.principal(&id, &laptop);
    let rotate = Command::RotateDeviceKey { account: id.clone(), session: laptop.id, device_key: key(70) };
    shard.submit(by, rotate).unwrap();

    let account = shard.account(&id);
    let events: Vec<_> = account.audit_trail.iter().map(|change| (change.kind, change.value, change.session)).collect();
    let expected = [
        (AuditKind::Pinned, 0, Some(laptop.id)),
        (AuditKind::Unpinned, 0, Some(laptop.id)),
        (AuditKind::Limit, 7, None),
        (AuditKind::Locked, 0, None),
        (AuditKind::Unlocked, 0, None),
        (AuditKind::KeyRotated, 2, Some(laptop.id)),
    ];
    assert_eq!(events, expected);
    assert_eq!(account.audit_trail.last().unwrap().version, account.record_version);
    assert!(account.audit_trail.windows(2).all(|two| two[0].log_index < two[1].log_index));
    let (last, others) = account.audit_trail.split_last().unwrap();
    assert_eq!(last.actor, Actor::Session(laptop.id));
    assert!(others.iter().all(|change| change.actor == Actor::Operator("ops".into())));
    // A link adds no audit event.
    shard.linked(&id, &primary, 11);
    assert_eq!(shard.account(&id).audit_trail, account.audit_trail);
}

#[test]
fn only_the_latest_events_are_kept() {
    let (mut shard, id, _) = Shard::with_account();
    for n in 0..RECORD_CHANGES_KEPT + 10 {
        shard.by_operator(Command::Lock { account: id.clone(), locked: n % 2 == 0 }).unwrap();
    }
    let account = shard.account(&id);
    assert_eq!((account.audit_trail.len(), account.audit_trail[0].version), (RECORD_CHANGES_KEPT, 11));
}

#[test]
fn rewritten_audit_trail_is_detected() {
    let (mut shard, id, _) = Shard::with_account();
    for locked in [true, false, true] {
        shard.by_operator(Command::Lock { account: id.clone(), locked }).unwrap();
    }
    let before = shard.account(&id);
    let after = Account { record_version: before.record_version + 1, ..before.clone() };
    assert_eq!(check_records(&before, &after, None), Ok(()));
    type Corruption = fn(&mut Account);
    let corruptions: [Corruption; 5] = [
        |a| a.audit_trail.clear(),
        |a| drop(a.audit_trail.remove(0)),
        |a| drop(a.audit_trail.pop()),
        |a| a.audit_trail[1].session = Some(SessionId([1; 16])),
        |a| a.audit_trail.push(a.audit_trail[0].clone()),
    ];
    for (n, corrupt) in corruptions.into_iter().enumerate() {
        let mut after = after.clone();
        corrupt(&mut after);
        assert!(check_records(&before, &after, None).is_err(), "{n}");
    }
}
