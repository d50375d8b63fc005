//! A login adds a companion and ends nothing (I49), unless its access was taken away (I50).

use kindred_core::account::access::Login;
use kindred_core::account::account_recovery::AccountRecoveryStep;
use kindred_core::account::event_log::EventKind;
use kindred_core::model::Role;
use kindred_core::state::recovered;

use crate::support::*;

const OLD_LOGIN: Reply = Err(Rejection::InvalidRequest("login"));

/// The tests' wall clock advances by 1 ms per entry, so this login precedes them all.
fn with_old_login(id: &AccountId, n: u8) -> Join {
    Join { login: Login::new(HOUR_MS, 0), ..join_request(id, n) }
}

#[test]
fn join_adds_one_quarantined_companion() {
    let (mut shard, id, primary) = Shard::at_version_4();
    let laptop = shard.linked(&id, &primary, 2);
    let tablet = shard.joined(&id, 3, 0);
    assert_eq!((tablet.role, tablet.joined, tablet.linked_by), (Role::Companion, true, None));
    assert_eq!(shard.joined(&id, 3, HOUR_MS), tablet, "a repeat changes nothing");
    assert_eq!(shard.live(&id), [primary.id, laptop.id, tablet.id]);
    let linked = EventKind::SessionLinked { session: (&tablet).into(), approver: None };
    assert_eq!(logged_events(&shard.memory).pop().unwrap().kind, linked);
    assert_eq!(reply_name(&shard.submit(shard.principal(&id, &tablet), unlink(&id, laptop.id))), "QuarantinedActor");
}

#[test]
fn refused_join_changes_nothing() {
    let (mut shard, id, _) = Shard::at_version_4();
    shard.joined(&id, 2, 0);
    let live = shard.live(&id);
    let join = || join_request(&id, 3);
    let create = || join_request(&account(2), 3);
    for (join, expected) in [
        (join_request(&id, 1), "DeviceKeyAlreadyLinked"),
        (Join { needs_approval: true, ..join() }, "StepUpRequired"),
        (Join { companions_max: Some(1), ..join() }, "PolicyLimitReached"),
        (Join { session_lifetime_ms: 999, ..join() }, "InvalidRequest"),
        (Join { claim: None, ..create() }, "AccountNotFound"),
        (Join { home: OTHER_REGION, ..create() }, "AccountNotFound"),
        (Join { needs_primary: true, ..create() }, "AccountNotFound"),
        (Join { companions_max: Some(0), ..create() }, "PolicyLimitReached"),
    ] {
        assert_eq!(reply_name(&shard.join(join)), expected);
    }
    assert_eq!(shard.submit(Principal::Key(key(4)), Command::Join(Box::new(join()))), Err(Rejection::ProofInvalid));
    shard.by_operator(Command::SetLimit { account: id.clone(), limit: 1 }).unwrap();
    assert_eq!(shard.join(join()), Err(Rejection::CompanionLimitReached { now: 1, max: 1 }));
    shard.by_operator(Command::Lock { account: id.clone(), locked: true }).unwrap();
    assert_eq!(shard.join(join()), Err(Rejection::AccountLocked));
    assert_eq!((shard.live(&id), shard.count(|key| matches!(key, Key::Account(_)))), (live, 1));
}

#[test]
fn account_begins_without_a_phone_and_gets_one_without_a_wait() {
    let (mut shard, ..) = Shard::at_version_4();
    let id = account(2);
    let join = |n| Join { needs_approval: true, ..join_request(&id, n) };
    shard.join(join(2)).unwrap();
    shard.join(join(3)).unwrap();
    assert!(shard.effects().contains(&Effect::ConfirmClaim { account: id.clone(), claim: claim(1), home_epoch: 1 }));
    assert_eq!(shard.join(Join { needs_primary: true, ..join(4) }), Err(Rejection::AccountNotFound));
    let device_key = key(4);
    for step in [
        AccountRecoveryStep::Start { device_key, device: Device::default(), end_companions: false, wait_ms: HOUR_MS },
        AccountRecoveryStep::Complete { device_key, ends: Vec::new() },
    ] {
        shard.submit(Principal::Key(device_key), Command::AccountRecovery { account: id.clone(), step }).unwrap();
    }
    assert_eq!((shard.live(&id).len(), shard.account(&id).primary().unwrap().device_key), (3, device_key));
    assert_eq!(shard.join(join(5)), Err(Rejection::StepUpRequired));
}

#[test]
fn unlinked_device_does_not_return_through_a_recovery_that_it_had_started() {
    let (mut shard, ..) = Shard::at_version_4();
    let id = account(2);
    let thief = shard.joined(&id, 2, 0);
    let device_key = key(3);
    let recover = |step| Command::AccountRecovery { account: id.clone(), step };
    let start = AccountRecoveryStep::Start { device_key, device: Device::default(), end_companions: false, wait_ms: 0 };
    shard.submit(Principal::Key(device_key), recover(start)).unwrap();
    shard.by_operator(unlink(&id, thief.id)).unwrap();
    let complete = AccountRecoveryStep::Complete { device_key, ends: Vec::new() };
    shard.submit(Principal::Key(device_key), recover(complete)).unwrap();
    assert!(shard.live(&id).is_empty());
}

#[test]
fn user_without_a_phone_joins_after_a_restore() {
    let (mut shard, ..) = Shard::at_version_4();
    let id = account(2);
    shard.joined(&id, 2, 0);
    shard.skip_checks();
    let restored = recovered::account(shard.account(&id), false);
    shard.memory.records.insert(Key::Account(id.clone()), Record::Account(restored.into()));
    shard.join(Join { needs_approval: true, ..join_request(&id, 3) }).unwrap();
    assert_eq!(shard.live(&id).len(), 2);
}

#[test]
fn sign_out_voids_earlier_logins_and_expiry_does_not() {
    let (mut shard, id, _) = Shard::at_version_4();
    let kiosk = shard.joined(&id, 2, 1_000);
    shard.sleep(1_000);
    shard.tick(1);
    assert_eq!(ended(&shard.join(join_request(&id, 2))).session, kiosk);
    shard.join(with_old_login(&id, 3)).unwrap();
    let tablet = shard.joined(&id, 4, 0);
    shard.submit(shard.principal(&id, &tablet), unlink(&id, tablet.id)).unwrap();
    assert_eq!(shard.join(with_old_login(&id, 5)), OLD_LOGIN);
    shard.join(Join { login: Login::new(1, 0), ..join_request(&id, 5) }).unwrap();
}

#[test]
fn revoked_login_neither_joins_nor_creates() {
    let (mut shard, id, _) = Shard::at_version_4();
    for id in [id, account(2)] {
        shard
            .by_operator(Command::RevokeAccess { account: id.clone(), end_companions: false, set_version: 0 })
            .unwrap();
        assert_eq!(shard.join(with_old_login(&id, 2)), OLD_LOGIN);
        shard.joined(&id, 2, 0);
        assert_eq!(shard.join(with_old_login(&id, 3)), OLD_LOGIN);
    }
}

#[test]
fn ended_key_stays_out_in_the_same_entry_and_after_a_deletion() {
    let (mut shard, id, primary) = Shard::at_version_4();
    let tablet = shard.joined(&id, 2, 0);
    let replay = invocation(request(2), Principal::Key(key(2)), Command::Join(Box::new(join_request(&id, 2))));
    let replies = shard.entry(0, vec![invocation(request(1), operator(), unlink(&id, tablet.id)), replay]);
    assert_eq!(ended(&replies[1].0).session, tablet);

    let claim = Some(ClaimId::after_deletion(shard.delete(&id)));
    assert_eq!(shard.join(join_request(&id, 3)), Err(Rejection::AccountExists));
    let stub = shard.stub(&id, &primary.id).unwrap();
    assert_eq!(shard.join(Join { claim, ..join_request(&id, 1) }), Ok(Outcome::EndedBefore(stub)));
    shard.join(Join { claim, ..join_request(&id, 3) }).unwrap();
    assert!(shard.account(&id).generation() > 0);
}
