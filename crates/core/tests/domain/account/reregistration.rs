//! A deleted id is registered again, as an account to which nothing of the deleted one applies (I43).

use kindred_core::account::account_recovery::AccountRecoveryStep;
use kindred_core::account::reregistration::first_epoch;
use kindred_core::account::set_digest;
use kindred_core::code::CodeLookup;
use kindred_core::disaster_recovery::incarnation;
use kindred_core::limits::{COMPANION_LIMIT_DEFAULT, INCARNATION_NUMBERS, TICK_ERASES_MAX};
use kindred_core::model::{DirectoryEntry, DirectoryState};
use kindred_core::reconcile::{ClientView, Set, Verdict};
use kindred_core::state_machine::query::SessionStatus;

use crate::support::*;

fn try_register(shard: &mut Shard, claim: ClaimId, n: u8) -> Reply {
    shard.submit(Principal::Key(key(n)), register_under(&account(1), claim, key(n)))
}

/// The reason in the session's stub; `None` if a query does not answer with a stub.
fn stub_reason(shard: &Shard, session: &Session) -> Option<EndReason> {
    match shard.query(&Query::Session(account(1), session.id)) {
        Answer::Session { status: SessionStatus::Stub(stub), .. } => Some(stub.reason),
        _ => None,
    }
}

#[test]
fn only_the_claim_that_names_the_deletion_registers_and_only_once() {
    let (mut shard, id, _) = Shard::with_account();
    assert_eq!(try_register(&mut shard, ClaimId::after_deletion(1), 2), Err(Rejection::AccountExists));
    let deleted = shard.delete(&id);
    for wrong in [claim(1), claim(2), ClaimId::after_deletion(deleted - 1), ClaimId::after_deletion(deleted + 1)] {
        assert_eq!(try_register(&mut shard, wrong, 2), Err(Rejection::AccountExists), "{wrong:?}");
    }
    let next = ClaimId::after_deletion(deleted);
    assert!(try_register(&mut Shard::default(), next, 2).is_err(), "a region that does not have the deletion");
    assert!(matches!(try_register(&mut shard, next, 2), Ok(Outcome::Registered { set_version: 3, .. })));
    assert_eq!(try_register(&mut shard, next, 3), Err(Rejection::AccountExists));
    shard.delete(&id);
    assert_eq!(try_register(&mut shard, next, 3), Err(Rejection::AccountExists), "a delayed Register");
}

#[test]
fn each_account_starts_afresh_above_the_counters_of_the_last() {
    let (mut shard, id, mut primary) = Shard::with_account();
    for is_emptied in [false, true, false] {
        let laptop = shard.linked(&id, &primary, 2);
        shard.by_operator(Command::SetLimit { account: id.clone(), limit: 9 }).unwrap();
        shard.by_operator(Command::Lock { account: id.clone(), locked: true }).unwrap();
        // A deletion that ends no session keeps the version.
        if is_emptied {
            shard.by_operator(shard.sign_out(&id, true)).unwrap();
        }
        let old = shard.account(&id);
        let old_primary = primary.id;
        primary = shard.reregistered(&id, 1);
        let new = shard.account(&id);
        assert!(primary.id != old_primary && primary.seq == laptop.seq + 1);
        let counters = |it: &Account| [it.set_version, it.auth_epoch, it.home_epoch, it.record_version];
        assert!(counters(&new).iter().zip(counters(&old)).all(|(new, old)| *new > old), "{new:?}");
        assert_eq!((new.sessions.len(), new.companion_limit, new.locked_at_ms), (1, COMPANION_LIMIT_DEFAULT, None));
        assert!(new.audit_trail.is_empty() && !new.awaits_primary && !incarnation::allows_readmission(&new));
    }
}

#[test]
fn old_sessions_are_stubs_whether_or_not_the_erasure_has_run() {
    for ticks in [0, 1] {
        let (mut shard, id, old_primary) = Shard::with_account();
        let unlinked = shard.linked(&id, &old_primary, 2);
        shard.by_operator(unlink(&id, unlinked.id)).unwrap();
        let deleted = shard.delete(&id);
        shard.tick(ticks);
        try_register(&mut shard, ClaimId::after_deletion(deleted), 3).unwrap();
        let reasons = [&old_primary, &unlinked].map(|session| stub_reason(&shard, session));
        assert_eq!(reasons, [Some(EndReason::AccountDeleted), Some(EndReason::AdminRevoked)]);

        let primary = shard.account(&id).sessions[0].to_session();
        let laptop = shard.linked(&id, &primary, 2);
        let tombstone = ended(&shard.by_operator(unlink(&id, laptop.id)));
        shard.tick(1);
        assert_eq!((primary.seq, shard.tombstone(&id, &laptop.id)), (3, Some(tombstone)), "the erasure spares it");
        assert!(shard.due(&Timer::Erasure(id)).is_empty());
    }
}

#[test]
fn registration_completes_an_erasure_that_takes_several_ticks() {
    let (mut shard, id, primary) = Shard::with_account();
    shard.skip_checks();
    for _ in 0..2 * TICK_ERASES_MAX + 1 {
        let laptop = shard.linked(&id, &primary, 2);
        shard.by_operator(unlink(&id, laptop.id)).unwrap();
    }
    let next_seq = shard.account(&id).next_session_seq;
    let claim = ClaimId::after_deletion(shard.delete(&id));
    let register = invocation(request(2), Principal::Key(key(3)), register_under(&id, claim, key(3)));
    shard.entry(0, vec![invocation(request(1), Principal::Cluster, Command::Tick), register]);
    assert_eq!(shard.account(&id).sessions[0].seq, next_seq);
    assert_eq!(shard.count(|key| matches!(key, Key::Tombstone(..))), 0);
    assert_eq!(shard.count(|key| matches!(key, Key::Stub(..))), 2 * TICK_ERASES_MAX + 2);
}

#[test]
fn old_proofs_and_commands_do_not_apply_even_with_the_same_device_key() {
    let (mut shard, id, old_primary) = Shard::with_account();
    let device_key = key(7);
    let device = Device::default();
    let recovery = |step| Command::AccountRecovery { account: account(1), step };
    let start = AccountRecoveryStep::Start { device_key, device, end_companions: true, wait_ms: 0 };
    shard.submit(Principal::Key(device_key), recovery(start)).unwrap();
    let old = shard.account(&id);
    let versioned = [shard.sign_out(&id, true), Command::Delete { account: id.clone(), set_version: old.set_version }];
    let primary = shard.reregistered(&id, 1);
    let new = shard.account(&id);

    for epoch_of in [&old, &new] {
        let by = session_principal(epoch_of, &old_primary);
        assert_eq!(shard.submit(by, shard.sign_out(&id, true)), Err(Rejection::ProofInvalid));
        let ticket = ticket_id(2, epoch_of.auth_epoch);
        let linked = shard.by_cluster(link(ticket, 2, approval(epoch_of, &old_primary, &ticket, 2)));
        assert!(matches!(linked, Ok(Outcome::Decided(TicketOutcome::Refused(_)))), "{linked:?}");
    }
    for command in versioned {
        assert_eq!(shard.by_operator(command), Err(Rejection::SetVersionConflict { current: new.set_version }));
    }
    assert!(matches!(shard.by_operator(unlink(&id, old_primary.id)), Ok(Outcome::EndedBefore(_))));
    let complete = recovery(AccountRecoveryStep::Complete { device_key, ends: vec![primary.id] });
    assert_eq!(shard.submit(Principal::Key(device_key), complete), Ok(Outcome::AccountRecovery(None)));
    assert_eq!(shard.account(&id), new);
}

#[test]
fn ticket_that_the_deleted_account_scanned_links_nothing() {
    let (mut shard, id, old_primary) = Shard::with_account();
    let old = shard.account(&id);
    let mut opening = open(2, 1);
    let Command::Open { ticket, .. } = &mut opening.command else { panic!("expected Open") };
    // In the account's own shard, the approval also decides the link.
    *ticket = TicketId::compose(REGION, Slot::of(key(2).as_bytes()), &key(2), &request(1));
    let ticket = *ticket;
    let by = session_principal(&old, &old_primary);
    shard.run(opening).unwrap();
    shard.submit(by.clone(), Command::Scan { ticket, scan: scan(&old, &old_primary) }).unwrap();
    let primary = shard.reregistered(&id, 1);

    let new = shard.account(&id);
    let by_new = approve(ticket, approval(&new, &primary, &ticket, 2));
    assert_eq!(reply_name(&shard.submit(session_principal(&new, &primary), by_new)), "EpochChanged");
    let _ = shard.submit(by, approve(ticket, approval(&old, &old_primary, &ticket, 2)));
    assert_eq!((state_name(&shard.ticket(&ticket).state), shard.account(&id)), ("refused", new));
}

#[test]
fn typed_code_finds_only_a_ticket_of_the_current_account() {
    let (mut shard, id, _) = Shard::with_account();
    let lookup = CodeLookup { digest: sha256(&[b"code"]), ttl_ms: HOUR_MS };
    let find = |shard: &Shard| {
        shard.query(&Query::CodeIndex(account(1), shard.account(&account(1)).code_index_digest(lookup.digest)))
    };
    assert_eq!(shard.account(&id).code_index_digest(lookup.digest), lookup.digest, "as at cluster version 2");
    for ticket in [1, 2, 3].map(|n| ticket_id(2, n)) {
        let account = id.clone();
        let requester = Requester::default();
        shard.by_cluster(Command::AttachCode { account, ticket, requester, lookup: Some(lookup) }).unwrap();
        assert_eq!(find(&shard), Answer::CodeIndex(Some(ticket)));
        shard.reregistered(&id, 1);
        assert_eq!(
            (find(&shard), shard.query(&Query::Code(id.clone()))),
            (Answer::CodeIndex(None), Answer::Code(None))
        );
    }
}

#[test]
fn directory_moves_only_to_later_claims() {
    let claim_command = |claim| Command::Claim { account: account(1), claim, home: OTHER_REGION };
    let steps = |claim| {
        let confirm = Command::ConfirmClaim { account: account(1), claim, home_epoch: 1 };
        [claim_command(claim), confirm, Command::MarkDeleted { account: account(1), claim }]
    };
    // The directory shard may not have learned of the deletion, or even of the registration.
    for delivered in 1..=3 {
        let mut shard = Shard::default();
        let mut earlier = vec![claim(1)];
        for command in steps(claim(1)).into_iter().take(delivered) {
            shard.by_cluster(command).unwrap();
        }
        for deleted in [2, 5] {
            let claim = ClaimId::after_deletion(deleted);
            let state = DirectoryState::Home { home_epoch: first_epoch(deleted) };
            let entry =
                DirectoryEntry { account: account(1), claim, home: OTHER_REGION, state, logins_revoked_wall_ms: 0 };
            let again = Command::Claim { account: account(1), claim, home: REGION };
            assert_eq!(shard.by_cluster(again), Ok(Outcome::Claimed(entry.clone())), "the home region stays");
            for delayed in earlier.iter().copied().flat_map(steps) {
                assert_eq!(shard.by_cluster(delayed), Err(Rejection::AccountExists));
            }
            assert_eq!(shard.by_cluster(claim_command(claim)), Ok(Outcome::Claimed(entry)));
            earlier.push(claim);
        }
        let [claim_again, _, mark_deleted] = steps(ClaimId::after_deletion(5));
        shard.by_cluster(mark_deleted).unwrap();
        assert_eq!(shard.by_cluster(claim_again), Err(Rejection::AccountExists));
    }
}

#[test]
fn counters_pass_those_of_an_account_that_a_disaster_recovery_lost() {
    let (mut shard, id, _) = Shard::with_account();
    shard.skip_checks();
    let claim = ClaimId::after_deletion(shard.delete(&id));
    let mut recovered = shard.clone();
    recovered.index = incarnation::with_incarnation(shard.index, 1);
    let [lost, new] = [&mut shard, &mut recovered].map(|shard| {
        try_register(shard, claim, 2).unwrap();
        let it = shard.account(&id);
        [it.set_version, it.next_session_seq, it.auth_epoch, it.home_epoch, it.record_version]
    });
    assert_eq!(new, lost.map(|number| number + INCARNATION_NUMBERS));
    let Answer::Export(page) = recovered.query(&Query::Export(None, None)) else { panic!("expected an export page") };
    assert_eq!(page.bundles[0].check(), Ok(()));
}

#[test]
fn view_of_the_deleted_account_is_behind_and_gets_no_changes() {
    let (mut shard, id, old_primary) = Shard::with_account();
    let old = shard.account(&id);
    shard.reregistered(&id, 2);
    let stub = shard.stub(&id, &old_primary.id).unwrap();
    for (set, stubs) in [(Set::Digest(old.set_digest), vec![]), (Set::Sessions(vec![(old_primary.id, 1)]), vec![stub])]
    {
        let query = Query::Reconcile(id.clone(), ClientView { set_version: old.set_version, set });
        let Answer::Reconcile(Some(comparison)) = shard.query(&query) else { panic!("expected a comparison") };
        assert_eq!(comparison.verdict, Verdict::Behind { changes: Vec::new(), ended: Vec::new(), stubs });
    }
}

#[test]
fn view_at_the_version_of_the_deletion_gets_the_new_changes_only_if_it_begins_their_chain() {
    let (mut shard, id, _) = Shard::with_account();
    shard.by_operator(shard.sign_out(&id, true)).unwrap();
    let old = shard.account(&id);
    shard.reregistered(&id, 2);
    let empty = Set::Digest(set_digest::empty(&id));
    let listed = Set::Sessions(Vec::new());
    for (set, count) in [(Set::Digest(old.set_digest), 0), (listed, 0), (empty, 1)] {
        let query = Query::Reconcile(id.clone(), ClientView { set_version: old.set_version, set });
        let Answer::Reconcile(Some(comparison)) = shard.query(&query) else { panic!("expected a comparison") };
        assert!(matches!(&comparison.verdict, Verdict::Behind { changes, .. } if changes.len() == count), "{query:?}");
    }
}

#[test]
fn later_account_is_exported_with_the_old_stubs_and_can_be_succeeded_after_its_import() {
    let (mut source, id, old_primary) = Shard::with_account();
    let old_laptop = source.linked(&id, &old_primary, 2);
    let primary = source.reregistered(&id, 1);
    source.linked(&id, &primary, 2);
    let Answer::Export(mut page) = source.query(&Query::Export(None, None)) else { panic!("expected an export page") };
    assert_eq!((page.bundles.len(), page.deleted.take()), (1, Some(Vec::new())));

    let mut shard = Shard::default();
    let bundle = Box::new(page.bundles.remove(0));
    shard.by_operator(Command::Install { bundle, claim: claim(2), home: REGION }).unwrap();
    assert_eq!(shard.live(&id), source.live(&id));
    assert_eq!(stub_reason(&shard, &old_laptop), Some(EndReason::AccountDeleted));
    let imported = shard.account(&id);
    assert_eq!(shard.reregistered(&id, 3).seq, 5);
    let new = shard.account(&id);
    assert!(new.auth_epoch > imported.auth_epoch && new.home_epoch > imported.home_epoch);
}
