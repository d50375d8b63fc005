//! Export and import preserve an account's invariants and never overwrite an existing account.

use crate::support::*;
use kindred_core::id::Digest;
use kindred_core::limits;
use kindred_core::migration::bundle::Bundle;
use kindred_core::migration::export::ExportFilter;
use kindred_core::model::{Actor, AuditKind, Role};
use kindred_core::outcome::Effect;
use kindred_core::state_machine::query::{SessionStatus, answer};
use proptest::prelude::*;

fn export_all(shard: &Shard) -> Vec<Bundle> {
    let mut all = Vec::new();
    let mut after = None;
    loop {
        let Answer::Export(page) = shard.query(&Query::Export(after, None)) else {
            panic!("expected an export page");
        };
        assert!(page.too_large.is_empty() && page.bundles.len() <= limits::EXPORT_ACCOUNTS_MAX);
        if page.last.is_none() {
            return all;
        }
        after = page.last;
        all.extend(page.bundles);
    }
}

fn export(shard: &Shard, id: &AccountId) -> Bundle {
    export_all(shard).into_iter().find(|bundle| bundle.account.id == *id).unwrap()
}

fn install(bundle: &Bundle, n: u64) -> Command {
    let claim = bundle.claim(&request(n), REGION);
    Command::Install { bundle: Box::new(bundle.clone()), claim, home: REGION }
}

fn run_install(shard: &mut Shard, bundle: &Bundle) -> Reply {
    shard.by_operator(install(bundle, 1))
}

fn records(memory: &Memory) -> Memory {
    let mut memory = memory.clone();
    memory.records.remove(&Key::Shard);
    memory
}

/// The parts of a bundle that an import must preserve, with times relative to the export.
fn normalized(bundle: &Bundle) -> Bundle {
    let mut bundle = bundle.clone();
    let now_ms = bundle.time_ms;
    let session = |s: &mut Session| {
        s.linked_at_ms = now_ms - s.linked_at_ms;
        // An import resets these.
        (s.activity, s.status_index, s.connection) = Default::default();
        // The offset keeps remaining time distinct from time since expiry.
        s.quarantine_until_ms = match s.quarantine_until_ms {
            0 => 0,
            until_ms => (1 << 50) + until_ms - now_ms,
        };
    };
    bundle.account.sessions.iter_mut().for_each(|shared| session(shared));
    for tombstone in &mut bundle.tombstones {
        session(&mut tombstone.session);
        tombstone.at_ms = now_ms - tombstone.at_ms;
    }
    bundle.stubs.iter_mut().for_each(|stub| stub.status_index = 0);
    bundle.account.registered_at_ms = now_ms - bundle.account.registered_at_ms;
    (bundle.time_ms, bundle.idle_ms) = (0, 0);
    bundle
}

fn without_epochs(mut bundle: Bundle) -> Bundle {
    (bundle.account.home_epoch, bundle.account.auth_epoch, bundle.account.claim) = (0, 0, ClaimId([0; 16]));
    bundle
}

/// A primary, one companion past its quarantine, one within it, and three ended sessions.
fn sample_account(shard: &mut Shard, n: u8) -> (AccountId, Session) {
    let (id, primary) = shard.registered(n);
    let old = shard.linked(&id, &primary, n + 1);
    let gone = shard.linked(&id, &primary, n + 2);
    shard.pass_quarantine();
    let quarantined = shard.linked(&id, &primary, n + 3);
    let by = shard.principal(&id, &primary);
    shard.submit(by, unlink(&id, gone.id)).unwrap();
    let by = shard.principal(&id, &quarantined);
    shard.submit(by, unlink(&id, quarantined.id)).unwrap();
    let replaced = shard.linked(&id, &primary, n + 4);
    receipt(&shard.link(&id, &primary, n + 5, ApprovalKind::LinkReplacing(replaced.id)));
    shard.sleep(1_234);
    assert_eq!(shard.account(&id).sessions[1], old);
    (id, primary)
}

fn sample_shard() -> (Shard, AccountId, Session) {
    let mut shard = Shard::default();
    let (id, primary) = sample_account(&mut shard, 10);
    (shard, id, primary)
}

fn shard_at(hours: u64) -> Shard {
    let mut shard = Shard::default();
    shard.sleep(hours * HOUR_MS);
    shard
}

#[test]
fn import_preserves_all_but_epochs_claim_and_audit_trail() {
    let (source, id, _) = sample_shard();
    let bundle = export(&source, &id);
    assert_eq!((bundle.account.sessions.len(), bundle.tombstones.len(), bundle.linked.len()), (3, 3, 5));
    let mut target = shard_at(50);
    let reply = run_install(&mut target, &bundle);
    let set_version = bundle.account.set_version;
    let auth_epoch = bundle.account.auth_epoch + 1;
    assert_eq!(reply, Ok(Outcome::Installed { set_version, auth_epoch, again: false }));
    let original = normalized(&bundle);
    let imported = normalized(&export(&target, &id));
    assert_eq!(imported.account.home_epoch, original.account.home_epoch + 1);
    assert_eq!(imported.account.auth_epoch, original.account.auth_epoch + 1);
    assert_eq!(imported.account.claim, bundle.claim(&request(1), REGION));
    let trail: Vec<_> = target.account(&id).audit_trail.into_iter().map(|change| (change.kind, change.actor)).collect();
    assert_eq!(trail, [(AuditKind::Imported, Actor::Operator("ops".into()))]);
    assert_eq!(without_epochs(imported), without_epochs(original));
}

#[test]
fn import_confirms_its_claim() {
    let (source, id, _) = sample_shard();
    let mut target = Shard::default();
    run_install(&mut target, &export(&source, &id)).unwrap();

    let claim = export(&source, &id).claim(&request(1), REGION);
    assert_eq!(target.effects(), [Effect::ConfirmClaim { account: id, claim, home_epoch: 2 }]);
}

#[test]
fn import_is_idempotent_and_never_overwrites() {
    let (mut source, id, primary) = sample_shard();
    let early = export(&source, &id);
    source.linked(&id, &primary, 30);
    let late = export(&source, &id);
    let mut target = Shard::default();
    run_install(&mut target, &early).unwrap();
    target.linked(&id, &primary, 40);
    let before = records(&target.memory);
    // A retry succeeds even after later changes.
    let set_version = target.account(&id).set_version;
    let again = Ok(Outcome::Installed { set_version, auth_epoch: early.account.auth_epoch + 1, again: true });
    assert_eq!(run_install(&mut target, &early), again);
    assert_eq!(run_install(&mut target, &late), Err(Rejection::AccountExists), "same request id, different bundle");
    assert_eq!(target.by_operator(install(&early, 2)), Err(Rejection::AccountExists), "different request id");
    assert_eq!(records(&target.memory), before);
    // A registered account is not overwritten either, nor reported as imported.
    let mut registered = Shard::default();
    registered.submit(Principal::Key(key(10)), register(&id, key(10))).unwrap();
    let before = records(&registered.memory).records.remove(&Key::Account(id.clone()));
    assert_eq!(run_install(&mut registered, &early), Err(Rejection::AccountExists));
    assert_eq!(records(&registered.memory).records.remove(&Key::Account(id)), before);
}

#[test]
fn import_needs_an_operator_and_the_home_region() {
    let (source, id, primary) = sample_shard();
    let bundle = export(&source, &id);
    let mut target = Shard::default();
    for by in [Principal::Cluster, Principal::Key(key(10)), session_principal(&bundle.account, &primary)] {
        assert_eq!(target.submit(by, install(&bundle, 1)), Err(Rejection::CallerNotAllowed));
    }
    let wrong_region = Command::Install { bundle: Box::new(bundle), claim: claim(1), home: OTHER_REGION };
    assert_eq!(target.by_operator(wrong_region), Err(Rejection::InvalidRequest("home")));
    assert_eq!(records(&target.memory), Memory::default());
}

#[test]
fn invalid_bundle_is_rejected_with_the_field_name() {
    type Corruption = fn(&mut Bundle);
    let corruptions: [(&str, Corruption); 34] = [
        ("companion_limit", |b| b.account.companion_limit = 0),
        ("companion_limit", |b| b.account.companion_limit = 65),
        ("epoch", |b| b.account.auth_epoch = 0),
        ("epoch", |b| b.account.home_epoch = 0),
        ("epoch", |b| b.account.auth_epoch = u64::MAX),
        ("epoch", |b| b.account.home_epoch = u64::MAX - 1),
        ("record_version", |b| b.account.record_version = u64::MAX),
        ("record_version", |b| b.account.sessions[0].record_version = u64::MAX),
        ("record_version", |b| b.account.sessions[0].key_generation = u64::MAX),
        ("sessions", |b| b.account.sessions[1].role = Role::Primary),
        ("sessions", |b| b.account.sessions.swap(0, 1)),
        ("sessions", |b| b.account.sessions[1].device_key = b.account.sessions[0].device_key),
        ("sessions.device", |b| b.account.sessions[1].device.platform = "x".repeat(65)),
        ("tombstones.device", |b| b.tombstones[0].session.device.display_name = vec![0; 129]),
        ("sessions", |b| b.account.next_session_seq = 3),
        ("session.seq", |b| b.account.sessions[0].seq = 0),
        ("session.seq", |b| b.tombstones[0].session.seq = b.account.sessions[0].seq),
        ("session.seq", |b| b.tombstones[0].session.id = b.account.sessions[0].id),
        ("session.seq", |b| b.tombstones[1] = b.tombstones[0].clone()),
        ("next_session_seq", |b| _ = b.tombstones.pop()),
        ("next_session_seq", |b| _ = b.account.sessions.pop()),
        ("next_session_seq", |b| b.account.next_session_seq += 1),
        ("next_session_seq", |b| b.account.next_session_seq += 1 << 63),
        ("set_version", |b| b.account.set_version = 5),
        ("set_version", |b| b.account.set_version = 10),
        ("set_version", |b| b.account.set_version += 1 << 63),
        ("tombstones.set_version", |b| b.tombstones[0].set_version = b.account.set_version + 1),
        ("tombstones", |b| b.tombstones.swap(0, 1)),
        ("time_ms", |b| b.account.sessions[0].linked_at_ms = b.time_ms + 1),
        ("time_ms", |b| b.tombstones[0].at_ms = b.time_ms + 1),
        ("time_ms", |b| b.account.sessions[1].quarantine_until_ms = b.time_ms + limits::QUARANTINE_MS + 1),
        ("linked", |b| b.linked[0].1.session = SessionId([9; 16])),
        ("linked", |b| b.linked[0].1.version_after = b.account.set_version + 1),
        ("size", |b| b.linked = vec![b.linked[0].clone(); limits::BUNDLE_RECORDS_MAX + 1]),
    ];
    let (source, id, _) = sample_shard();
    let good = export(&source, &id);
    for (at, (what, corrupt)) in corruptions.into_iter().enumerate() {
        let mut target = Shard::default();
        let mut bad = good.clone();
        corrupt(&mut bad);
        assert_eq!(run_install(&mut target, &bad), Err(Rejection::InvalidRequest(what)), "corruption {at}");
        assert_eq!(records(&target.memory), Memory::default());
    }
    assert_eq!(good.check(), Ok(()));
}

#[test]
fn import_voids_earlier_approvals_and_proofs() {
    let (source, id, primary) = sample_shard();
    let bundle = export(&source, &id);
    let ticket = ticket_id(50, 50);
    let approved = approval(&source.account(&id), &primary, &ticket, 50);
    let by = source.principal(&id, &primary);
    let mut target = Shard::default();
    run_install(&mut target, &bundle).unwrap();
    let auth_epoch = bundle.account.auth_epoch + 1;
    let epoch = Rejection::EpochChanged { auth_epoch };
    assert_eq!(target.by_cluster(link(ticket, 50, approved)), refused(epoch.clone()));
    assert_eq!(target.submit(by, Command::SetLimit { account: id, limit: 5 }), Err(epoch));
}

#[test]
fn linked_ticket_does_not_link_again_after_import() {
    let mut source = Shard::default();
    let (id, primary) = source.registered(10);
    let ticket = ticket_id(11, 11);
    let wanted = link(ticket, 11, approval(&source.account(&id), &primary, &ticket, 11));
    let linked = receipt(&source.by_cluster(wanted.clone()));
    let mut target = Shard::default();
    run_install(&mut target, &export(&source, &id)).unwrap();
    assert_eq!(target.by_cluster(wanted), Ok(Outcome::Decided(TicketOutcome::Linked(linked))));
    assert_eq!(target.account(&id).sessions.len(), 2);
}

#[test]
fn import_preserves_remaining_quarantine() {
    for hours in [0, 1, 500] {
        let mut source = shard_at(100);
        let (id, primary) = source.registered(10);
        let old = source.linked(&id, &primary, 11);
        source.sleep(20 * HOUR_MS);
        let quarantined = source.linked(&id, &primary, 12);
        source.sleep(10 * HOUR_MS);
        let mut target = shard_at(hours);
        run_install(&mut target, &export(&source, &id)).unwrap();
        let end = |target: &mut Shard, actor: &Session, victim: &Session| {
            let by = target.principal(&id, actor);
            target.submit(by, unlink(&id, victim.id))
        };
        let early = end(&mut target, &quarantined, &old);
        assert!(matches!(early, Err(Rejection::QuarantinedActor { .. })), "{hours}: {early:?}");
        target.sleep(14 * HOUR_MS - 1);
        assert!(matches!(end(&mut target, &quarantined, &old), Err(Rejection::QuarantinedActor { .. })), "{hours}");
        target.sleep(1);
        assert_eq!(reason(&end(&mut target, &quarantined, &old)), EndReason::UserUnlinkedFromSibling, "{hours}");
    }
}

#[test]
fn import_preserves_tombstones() {
    let (source, id, _) = sample_shard();
    let bundle = export(&source, &id);
    let mut target = shard_at(50);
    run_install(&mut target, &bundle).unwrap();
    for original in &bundle.tombstones {
        let imported = target.tombstone(&id, &original.session.id).unwrap();
        let fields = |t: &Tombstone| {
            (t.session.id, t.session.seq, t.reason, t.actor.clone(), t.command, t.log_index, t.set_version, t.wall_ms)
        };
        assert_eq!(fields(&imported), fields(original));
        let by_key = Query::SessionByKey(id.clone(), original.session.device_key);
        assert!(matches!(answer(&target.memory, &TICKET_KEYS, 0, &by_key).unwrap(), Answer::Session { status, .. }
            if format!("{status:?}").starts_with("Ended")));
    }
    assert!(bundle.tombstones.iter().all(|t| matches!(t.actor, Actor::Session(_))));
}

#[test]
fn oversized_account_does_not_block_the_export() {
    let mut source = Shard::default();
    source.skip_checks();
    let (first, _) = source.registered(1);
    let (big, primary) = source.registered(2);
    let (last, _) = source.registered(3);
    let one = source.linked(&big, &primary, 10);
    for n in 0..=limits::BUNDLE_RECORDS_MAX as u64 {
        let ticket = TicketId(request(n).0);
        let receipt = Receipt {
            session: one.id,
            seq: one.seq,
            version_before: 1,
            version_after: 2,
            digest_after: Digest([0; 32]),
            sessions_before: vec![],
            sessions_after: vec![],
            log_index: 1,
        };
        source
            .memory
            .records
            .insert(Key::Outcome(big.clone(), ticket), Record::Outcome(TicketOutcome::Linked(receipt)));
    }
    let Answer::Export(page) = answer(&source.memory, &TICKET_KEYS, 0, &Query::Export(None, None)).unwrap() else {
        panic!()
    };
    let ids: Vec<_> = page.bundles.iter().map(|b| b.account.id.clone()).collect();
    assert_eq!((ids, page.too_large, page.last), (vec![first, last.clone()], vec![big], Some(last)));
}

/// A random operation. Its targets are resolved when it runs.
#[derive(Clone, Debug)]
enum Op {
    Link { a: u8, approver: u8, replacing: Option<u8> },
    Unlink { a: u8, target: u8, operator: bool },
    UnlinkOthers { a: u8 },
    SetLimit { a: u8, limit: u32 },
    Sleep { ms: u64 },
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        5 => (0..3u8, any::<u8>(), proptest::option::weighted(0.2, any::<u8>()))
            .prop_map(|(a, approver, replacing)| Op::Link { a, approver, replacing }),
        3 => (0..3u8, any::<u8>(), any::<bool>()).prop_map(|(a, target, operator)| Op::Unlink { a, target, operator }),
        1 => (0..3u8).prop_map(|a| Op::UnlinkOthers { a }),
        1 => (0..3u8, 1..=8u32).prop_map(|(a, limit)| Op::SetLimit { a, limit }),
        2 => (1..30 * HOUR_MS).prop_map(|ms| Op::Sleep { ms }),
    ]
}

/// Runs the operation, ignoring rejections. The test shard checks the invariants at every step.
fn run_op(shard: &mut Shard, operation: &Op, n: u8) {
    let (a, operation) = match operation {
        Op::Sleep { ms } => return shard.sleep(*ms),
        Op::Link { a, .. } | Op::Unlink { a, .. } | Op::UnlinkOthers { a } | Op::SetLimit { a, .. } => (*a, operation),
    };
    let id = account(a);
    let set = shard.account(&id);
    let pick = |n: u8| set.sessions.get(usize::from(n) % set.sessions.len().max(1)).cloned();
    let Some(first) = pick(0) else { return };
    let command = match operation {
        Op::Link { approver, replacing, .. } => {
            let victim = replacing.and_then(pick).map(|s| s.id);
            let kind = victim.map_or(ApprovalKind::Link, ApprovalKind::LinkReplacing);
            let _ = shard.link(&id, &pick(*approver).unwrap(), n, kind);
            return;
        }
        Op::Unlink { target, .. } => Command::Unlink { account: id, session: pick(*target).unwrap().id },
        Op::UnlinkOthers { .. } => Command::UnlinkOthers { account: id, keep: first.id, set_version: set.set_version },
        Op::SetLimit { limit, .. } => Command::SetLimit { account: id, limit: *limit },
        Op::Sleep { .. } => return,
    };
    let by = if matches!(operation, Op::Unlink { operator: true, .. }) {
        operator()
    } else {
        session_principal(&set, &first)
    };
    let _ = shard.submit(by, command);
}

proptest! {
    #![proptest_config(seeded(64, 0x696e_7374))]

    #[test]
    fn random_history_survives_export_and_import(
        before in proptest::collection::vec(op(), 0..40),
        after in proptest::collection::vec(op(), 0..20),
        hours in 0..2_000u64,
    ) {
        let mut source = shard_at(1);
        (0..3).for_each(|a| _ = source.registered(a));
        for (n, operation) in (100..).zip(&before) {
            run_op(&mut source, operation, n);
        }
        let bundles = export_all(&source);
        prop_assert_eq!(bundles.len(), 3);
        let mut target = Shard::default();
        // The target's clock is not behind the source's, so ages are preserved exactly.
        target.sleep(source.now() + hours * HOUR_MS);
        for bundle in &bundles {
            prop_assert_eq!(bundle.check(), Ok(()));
            prop_assert!(run_install(&mut target, bundle).is_ok());
            let again = run_install(&mut target, bundle);
            prop_assert!(matches!(again, Ok(Outcome::Installed { again: true, .. })), "{again:?}");
        }
        for (original, imported) in bundles.iter().zip(export_all(&target)) {
            prop_assert_eq!(without_epochs(normalized(&imported)), without_epochs(normalized(original)));
        }
        for (n, operation) in (150..).zip(&after) {
            run_op(&mut target, operation, n);
        }
        // The imported accounts can be exported and imported again.
        let mut third = Shard::default();
        for bundle in export_all(&target) {
            prop_assert!(run_install(&mut third, &bundle).is_ok());
        }
    }
}

#[test]
fn younger_clock_never_increases_an_age() {
    let mut source = shard_at(100);
    let (id, _) = sample_account(&mut source, 10);
    source.sleep(50 * HOUR_MS);
    let bundle = export(&source, &id);
    let mut target = Shard::default();
    run_install(&mut target, &bundle).unwrap();
    for (original, imported) in bundle.tombstones.iter().zip(&export(&target, &id).tombstones) {
        assert!(target.now() - imported.at_ms <= bundle.time_ms - original.at_ms);
    }
}

#[test]
fn import_preserves_stubs_and_key_index() {
    let (mut source, id, _) = sample_shard();
    source.sleep(limits::TOMBSTONE_TTL_MS);
    // One Tick is not enough: the first removes stored replies and outcomes.
    source.tick(4);
    let bundle = export(&source, &id);
    assert_eq!((bundle.tombstones.len(), bundle.stubs.len(), bundle.check()), (0, 3, Ok(())));
    let mut target = shard_at(50);
    run_install(&mut target, &bundle).unwrap();
    // Lookup by device key works too, although only key hashes remain.
    assert_eq!(bundle.key_hashes.len(), 3);
    for n in [12, 13, 14] {
        let by_key = Query::SessionByKey(id.clone(), key(n));
        let status = |shard: &Shard| match answer(&shard.memory, &TICKET_KEYS, 0, &by_key).unwrap() {
            Answer::Session { status: SessionStatus::Stub(stub), .. } => (stub.session, stub.reason),
            other => panic!("{other:?}"),
        };
        assert_eq!(status(&target), status(&source));
    }
    // If such a key links and ends again, the lookup finds the newer session.
    let primary = target.account(&id).sessions[0].clone();
    let again = target.linked(&id, &primary, 12);
    target.by_operator(unlink(&id, again.id)).unwrap();
    assert_eq!(target.memory.ended_by_key(&id, &key(12)).unwrap(), Some(again.id));
    let mut target = shard_at(50);
    run_install(&mut target, &bundle).unwrap();
    // Status-list indexes belong to the source shard and are reset.
    assert_eq!(export(&target, &id).stubs, normalized(&bundle).stubs);
    let dangling = Bundle { key_hashes: vec![(Digest([1; 32]), SessionId([1; 16]))], ..bundle.clone() };
    assert_eq!(dangling.check(), Err("key_marks"));
    // A missing stub leaves an issued seq unaccounted for.
    let lacking = Bundle { stubs: bundle.stubs[1..].to_vec(), ..bundle.clone() };
    assert_eq!(lacking.check(), Err("next_session_seq"));
}

#[test]
fn imported_tombstones_age_on_schedule() {
    let (mut source, id, _) = sample_shard();
    source.sleep(limits::TOMBSTONE_TTL_MS - 2 * HOUR_MS);
    let bundle = export(&source, &id);
    let mut target = shard_at(24 * 100);
    run_install(&mut target, &bundle).unwrap();
    target.tick(1);
    assert_eq!(export(&target, &id).stubs.len(), 0, "not yet");
    target.sleep(2 * HOUR_MS);
    target.tick(4);
    assert_eq!(export(&target, &id).stubs.len(), 3);
}

#[test]
fn deleted_account_cannot_be_imported() {
    let mut shard = Shard::default();
    let (id, _) = sample_account(&mut shard, 10);
    let bundle = export(&shard, &id);
    let set_version = bundle.account.set_version;
    shard.by_operator(Command::Delete { account: id, set_version }).unwrap();
    let before = records(&shard.memory);
    assert_eq!(run_install(&mut shard, &bundle), Err(Rejection::AccountExists));
    assert_eq!(records(&shard.memory), before);
}

fn delete(shard: &mut Shard, id: &AccountId) {
    let set_version = shard.account(id).set_version;
    shard.by_operator(Command::Delete { account: id.clone(), set_version }).unwrap();
}

fn export_deleted(shard: &Shard) -> Vec<Bundle> {
    let Answer::Export(page) = shard.query(&Query::Export(None, None)) else { panic!("expected an export page") };
    page.deleted.unwrap()
}

#[test]
fn deleted_account_keeps_its_stubs_and_id_across_an_import() {
    let (mut source, id, primary) = sample_shard();
    delete(&mut source, &id);
    let [bundle] = &export_deleted(&source)[..] else { panic!("expected one deleted account") };
    assert_eq!((bundle.stubs.len(), bundle.tombstones.len()), (6, 0), "tombstones that await erasure become stubs");
    source.tick(2);
    assert_eq!(export_deleted(&source)[0].stubs, bundle.stubs);

    let mut target = Shard::default();
    run_install(&mut target, bundle).unwrap();
    delete(&mut target, &id);
    let by_key = target.query(&Query::SessionByKey(id.clone(), primary.device_key));
    let Answer::Session { status: SessionStatus::Stub(stub), .. } = by_key else { panic!("{by_key:?}") };
    assert_eq!((stub.session, stub.reason), (primary.id, EndReason::AccountDeleted));
    assert_eq!(target.submit(Principal::Key(key(90)), register(&id, key(90))), Err(Rejection::AccountExists));
    assert_eq!(export_deleted(&target)[0].account.set_version, bundle.account.set_version);
    assert_eq!(normalized(&export_deleted(&target)[0]).stubs, normalized(bundle).stubs);
}

#[test]
fn pages_list_each_live_or_deleted_account_once() {
    let mut shard = Shard::default();
    shard.skip_checks();
    let mut expected = Vec::new();
    for n in 0..200 {
        let (id, _) = shard.registered(n);
        let is_deleted = n % 3 == 0 || n > 120;
        if is_deleted {
            delete(&mut shard, &id);
        }
        expected.push((id, is_deleted));
    }
    let mut listed = Vec::new();
    let mut after = None;
    while let Answer::Export(page) = shard.query(&Query::Export(after, None))
        && page.last.is_some()
    {
        listed.extend(page.bundles.into_iter().map(|bundle| (bundle.account.id, false)));
        listed.extend(page.deleted.unwrap().into_iter().map(|bundle| (bundle.account.id, true)));
        after = page.last;
    }
    listed.sort();
    expected.sort();
    assert_eq!(listed, expected);
}

/// The accounts that a filtered export has, and the number that it passes over.
fn export_filtered(shard: &Shard, filter: ExportFilter) -> (Vec<AccountId>, usize) {
    let mut selected = Vec::new();
    let mut passed = 0;
    let mut after = None;
    while let Answer::Export(page) = shard.query(&Query::Export(after, Some(filter)))
        && page.last.is_some()
    {
        selected.extend(page.bundles.into_iter().map(|bundle| bundle.account.id).chain(page.too_large));
        passed += page.passed.len();
        after = page.last;
    }
    (selected, passed)
}

#[test]
fn a_filter_selects_by_the_time_of_a_tombstone_and_passes_over_every_other_account_once() {
    let mut shard = Shard::default();
    shard.skip_checks();
    let accounts: Vec<_> = (1..=30).map(|n| shard.registered(n)).collect();
    let mut ended_ms = Vec::new();
    for (number, (id, primary)) in (100..).zip([&accounts[3], &accounts[20]]) {
        let tablet = shard.linked(id, primary, number);
        ended_ms.push(ended(&shard.by_operator(unlink(id, tablet.id))).wall_ms);
        shard.sleep(HOUR_MS);
    }
    let since = |wall_ms| export_filtered(&shard, ExportFilter::EndedSince(wall_ms));
    assert_eq!(since(ended_ms[0]).1, 28);
    assert_eq!(since(ended_ms[1]), (vec![accounts[20].0.clone()], 29));
    assert_eq!(since(ended_ms[1] + 1), (Vec::new(), 30));
    assert_eq!(export_filtered(&shard, ExportFilter::Idle), (Vec::new(), 30));
}

#[test]
fn only_an_import_follows_an_import_in_its_entry() {
    let bundle = Box::new(samples::Samples::new().bundle());
    let install = Command::Install { claim: bundle.account.claim, home: bundle.account.home, bundle };
    assert!(install.may_precede(&install) && Command::Tick.may_precede(&install));
    assert!(!install.may_precede(&Command::Tick));
}

#[test]
fn import_keeps_the_name_the_remaining_lifetime_and_the_latest_sign_out() {
    let (mut source, id, _) = Shard::at_version_4();
    let kiosk = source.joined(&id, 2, 3 * HOUR_MS).id;
    let tablet = source.joined(&id, 3, 0).id;
    let signed_out = ended(&source.by_operator(unlink(&id, tablet)));
    source.by_operator(Command::SetName { account: id.clone(), name: "Ann".into() }).unwrap();
    source.sleep(2 * HOUR_MS);
    let mut bundle = export(&source, &id);
    let mut target = Shard::default();
    target.has_revocation_rules = true;
    run_install(&mut target, &bundle).unwrap();
    let imported = target.account(&id);
    assert_eq!((imported.name.as_str(), imported.signed_out_wall_ms), ("Ann", signed_out.wall_ms));
    assert_eq!(target.due(&Timer::SessionExpiry(id, kiosk)), [HOUR_MS]);

    for expires_at_ms in [0, u64::MAX] {
        bundle.account.sessions[1].expires_at_ms = expires_at_ms;
        assert_eq!(bundle.check(), Err("expires_at_ms"));
    }
    bundle.account.name.push('\n');
    assert_eq!(bundle.check(), Err("account_name"));
}
