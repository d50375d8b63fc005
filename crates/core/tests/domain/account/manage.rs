//! Account management: lock, pin, key rotation, primary replacement and deletion.

use crate::support::*;
use kindred_core::id::{AccountId, DeviceKey, SessionId};
use kindred_core::limits::{CHANGES_KEPT, TICK_ERASES_MAX, TOMBSTONE_TTL_MS};
use kindred_core::model::{
    Device, DirectoryState, EndReason, Rejection, Role, Session, Stub, TicketOutcome, TicketState,
};
use kindred_core::state_machine::command::{Answer, Command, Effect, Outcome, Principal, Query, Reply, SessionStatus};
use kindred_core::state_machine::query::answer;
use kindred_core::state_machine::state::{Key, Record, View as _};

fn ops() -> Principal {
    Principal::Operator("ops".into())
}

struct Fixture {
    shard: Shard,
    id: AccountId,
    primary: Session,
    laptop: Session,
    tablet: Session,
}

fn fixture() -> Fixture {
    let mut shard = Shard::default();
    let (id, primary) = shard.registered(1);
    shard.by_cluster(Command::Claim { account: id.clone(), claim: claim(1), home: REGION }).unwrap();
    let [laptop, tablet] = [10, 11].map(|n| shard.linked(&id, &primary, n));
    shard.pass_quarantine();
    Fixture { shard, id, primary, laptop, tablet }
}

impl Fixture {
    fn principal(&self, session: &Session) -> Principal {
        let now = self.shard.account(&self.id);
        let session = now.sessions.iter().find(|s| s.id == session.id).unwrap_or(session).clone();
        session_principal(&now, &session)
    }

    fn lock(&mut self, locked: bool) -> Reply {
        self.shard.submit(ops(), Command::Lock { account: self.id.clone(), locked })
    }

    fn status(&self, session: &SessionId) -> SessionStatus {
        match self.read(&Query::Session(self.id.clone(), *session)) {
            Answer::Session { status, set_version: Some(_) } => status,
            other => panic!("{other:?}"),
        }
    }

    fn read(&self, query: &Query) -> Answer {
        answer(&self.shard.memory, &crate::support::TICKET_KEYS, self.shard.now(), query).unwrap()
    }

    fn replace(&mut self, by: Principal, n: u8, keep_companions: bool) -> Reply {
        let ends = self.shard.account(&self.id).sessions;
        let ends = ends.iter().filter(|s| s.role == Role::Primary || !keep_companions).map(|s| s.id).collect();
        let (account, device) = (self.id.clone(), Device { platform: "phone".into(), ..Device::default() });
        self.shard.submit(by, Command::ReplacePrimary { account, device_key: key(n), device, keep_companions, ends })
    }

    fn delete(&mut self, by: Principal) -> Reply {
        let set_version = self.shard.account(&self.id).set_version;
        self.shard.submit(by, Command::Delete { account: self.id.clone(), set_version })
    }

    fn rotate(&mut self, by: Principal, session: &Session, device_key: DeviceKey) -> Reply {
        let command = Command::RotateDeviceKey { account: self.id.clone(), session: session.id, device_key };
        self.shard.submit(by, command)
    }

    fn tick_until_idle(&mut self) {
        for _ in 0..64 {
            self.shard.by_cluster(Command::Tick).unwrap();
        }
    }
}

#[test]
fn lock_suspends_sessions_and_voids_approvals() {
    let mut family = fixture();
    let before = family.shard.account(&family.id);
    let ticket = ticket_id(50, 1);
    let approved = link(ticket, 50, approval(&before, &family.primary, &ticket, 50));
    assert_eq!(family.lock(true), Ok(Outcome::Locked { locked: true, auth_epoch: 2, set_version: before.set_version }));
    let since_ms = family.shard.now();
    assert_eq!(
        family.lock(true),
        Ok(Outcome::Locked { locked: true, auth_epoch: 2, set_version: before.set_version }),
        "a second lock changes nothing"
    );

    let locked = family.shard.account(&family.id);
    assert_eq!((&locked.sessions, locked.set_version), (&before.sessions, before.set_version));
    assert_eq!((locked.locked_at_ms, locked.record_version), (Some(since_ms), before.record_version + 1));
    let session = Box::new(family.laptop.clone());
    assert_eq!(family.status(&family.laptop.id), SessionStatus::Suspended { session, since_ms });

    // An approval from before the lock is void, and one under the new epoch is refused too.
    assert_eq!(family.shard.by_cluster(approved), refused(Rejection::EpochChanged { auth_epoch: 2 }));
    let (id, primary) = (family.id.clone(), family.primary.clone());
    let reply = family.shard.link(&id, &primary, 51, kindred_core::model::ApprovalKind::Link);
    assert_eq!(reply, refused(Rejection::AccountLocked));
    let by = family.principal(&family.primary.clone());
    let session = family.laptop.id;
    let unlink = Command::Unlink { account: family.id.clone(), session };
    assert_eq!(family.shard.submit(by, unlink.clone()), Err(Rejection::AccountLocked));
    // A session may still end itself, and an operator may still act.
    let by = family.principal(&family.laptop.clone());
    assert_eq!(reason(&family.shard.submit(by, unlink)), EndReason::SelfLogout);
    let revoke = Command::Revoke { account: family.id.clone(), session: family.tablet.id };
    assert_eq!(reason(&family.shard.submit(ops(), revoke)), EndReason::CredentialCompromised);

    let version = family.shard.account(&family.id).set_version;
    assert_eq!(family.lock(false), Ok(Outcome::Locked { locked: false, auth_epoch: 3, set_version: version }));
    assert_eq!(family.status(&family.primary.id), SessionStatus::Active(Box::new(family.primary.clone())));
    family.shard.linked(&id, &primary, 52);
}

#[test]
fn pin_protects_from_siblings_but_not_from_primary() {
    let mut family = fixture();
    let pin = |pinned| Command::Pin { account: account(1), session: SessionId([0; 16]), pinned };
    let pin = |family: &Fixture, pinned| match pin(pinned) {
        Command::Pin { pinned, .. } => Command::Pin { account: family.id.clone(), session: family.laptop.id, pinned },
        other => other,
    };
    let by = family.principal(&family.primary.clone());
    let pinned = match family.shard.submit(by, pin(&family, true)) {
        Ok(Outcome::Changed { session, set_version }) => {
            assert_eq!(set_version, family.shard.account(&family.id).set_version);
            *session
        }
        other => panic!("{other:?}"),
    };
    assert_eq!(pinned, Session { pinned: true, record_version: 2, ..family.laptop.clone() });
    let account = family.shard.account(&family.id);
    assert_eq!(account.sessions, [family.primary.clone(), pinned.clone(), family.tablet.clone()]);

    let (by, keep) = (family.principal(&family.tablet.clone()), family.tablet.id);
    let others = Command::UnlinkOthers { account: family.id.clone(), keep, set_version: account.set_version };
    let Ok(Outcome::EndedOthers { tombstones, .. }) = family.shard.submit(by, others) else { panic!("refused") };
    assert!(tombstones.is_empty(), "the primary and the pinned session are skipped");
    let by = family.principal(&family.primary.clone());
    assert!(
        matches!(family.shard.submit(by, pin(&family, true)), Ok(Outcome::Changed { session, .. }) if session.record_version == 2)
    );
    let keep = family.primary.id;
    let set_version = family.shard.account(&family.id).set_version;
    let others = Command::UnlinkOthers { account: family.id.clone(), keep, set_version };
    let by = family.principal(&family.primary.clone());
    let Ok(Outcome::EndedOthers { tombstones, .. }) = family.shard.submit(by, others) else { panic!("refused") };
    assert_eq!(tombstones.iter().map(|t| t.session.id).collect::<Vec<_>>(), [pinned.id, family.tablet.id]);
}

#[test]
fn rotation_only_invalidates_the_old_key() {
    let mut family = fixture();
    let before = family.shard.account(&family.id);
    let old = family.principal(&family.laptop.clone());
    let (session, ticket) = (family.laptop.clone(), ticket_id(50, 1));
    // An approval by the old key is in flight during the rotation.
    let approved = approval(&before, &session, &ticket, 50);
    let approver_key = Some(session.device_key);
    let in_flight =
        Command::Link { ticket, device_key: key(50), device: Device::default(), approval: approved, approver_key };

    let taken = family.tablet.device_key;
    let reply = family.rotate(old.clone(), &session, taken);
    assert_eq!(reply, Err(Rejection::DeviceKeyAlreadyLinked { session: family.tablet.id }));
    let Ok(Outcome::Changed { session: rotated, .. }) = family.rotate(old.clone(), &session, key(70)) else {
        panic!("refused")
    };
    let expected = Session { device_key: key(70), key_generation: 2, record_version: 2, ..session.clone() };
    assert_eq!(*rotated, expected);
    let after = family.shard.account(&family.id);
    assert_eq!(after.sessions, [family.primary.clone(), expected, family.tablet.clone()]);
    assert_eq!(
        (after.set_version, after.set_digest, after.auth_epoch, after.next_session_seq),
        (before.set_version, before.set_digest, before.auth_epoch, before.next_session_seq)
    );

    assert_eq!(family.rotate(old, &session, key(71)), Err(Rejection::ProofInvalid));
    assert_eq!(family.shard.by_cluster(in_flight), refused(Rejection::ApprovalInvalid));
    // The new key authenticates the same session.
    let by = family.principal(&session);
    let gone = family.shard.submit(by, Command::Unlink { account: family.id.clone(), session: session.id });
    assert_eq!((reason(&gone), ended(&gone).session.device_key), (EndReason::SelfLogout, key(70)));
    let by_key = |family: &Fixture, n| family.shard.memory.ended_by_key(&family.id, &key(n)).unwrap();
    assert_eq!((by_key(&family, 70), by_key(&family, 10)), (Some(session.id), None));
}

#[test]
fn approval_by_rotated_key_does_not_link() {
    let mut family = fixture();
    let account = family.shard.account(&family.id);
    let ticket = ticket_id(50, 9);
    family.shard.run(open(50, 9)).unwrap();
    let (by, scan) = (family.principal(&family.laptop.clone()), scan(&account, &family.laptop));
    family.shard.submit(by.clone(), Command::Scan { ticket, scan }).unwrap();
    let approval = approval(&account, &family.laptop, &ticket, 50);
    family.rotate(by.clone(), &family.laptop.clone(), key(70)).unwrap();
    family.shard.submit(by, approve(ticket, approval)).unwrap();
    let found = family.shard.ticket(&ticket);
    assert!(matches!(found.state, TicketState::Approved { .. }), "the ticket's shard does not know of the rotation");
    let link = kindred_core::state_machine::apply::link_command(&found).unwrap();
    assert_eq!(family.shard.run(link), refused(Rejection::ApprovalInvalid));
}

#[test]
fn replace_primary_can_keep_companions() {
    let mut family = fixture();
    let before = family.shard.account(&family.id);
    let by = family.principal(&family.primary.clone());
    let Ok(Outcome::Replaced { session, tombstones, set_version, auth_epoch }) = family.replace(by.clone(), 80, true)
    else {
        panic!("refused")
    };
    assert_eq!((set_version, auth_epoch), (before.set_version + 1, before.auth_epoch + 1));
    assert_eq!(tombstones.len(), 1);
    assert_eq!((tombstones[0].session.id, tombstones[0].reason), (family.primary.id, EndReason::PrimaryReplaced));
    let after = family.shard.account(&family.id);
    assert_eq!(after.sessions[..2], [family.laptop.clone(), family.tablet.clone()], "unchanged, byte for byte");
    let new = &after.sessions[2];
    assert_eq!((new.id, new.role, new.device_key, new.quarantine_until_ms), (session, Role::Primary, key(80), 0));
    // The old primary is rejected with its tombstone.
    assert!(
        matches!(family.replace(by, 81, true), Err(Rejection::SessionEnded(t)) if t.reason == EndReason::PrimaryReplaced)
    );
    let by = family.principal(&new.clone());
    assert!(family.shard.submit(by, Command::SetLimit { account: family.id.clone(), limit: 5 }).is_ok());
}

#[test]
fn replace_primary_can_end_companions() {
    let mut family = fixture();
    let before = family.shard.account(&family.id);
    let Ok(Outcome::Replaced { tombstones, set_version, .. }) = family.replace(ops(), 80, false) else {
        panic!("refused")
    };
    assert_eq!(set_version, before.set_version + 1, "one change");
    let named: Vec<_> = tombstones.iter().map(|t| (t.session.clone(), t.reason)).collect();
    let expected: Vec<_> = before.sessions.iter().map(|s| (s.clone(), EndReason::PrimaryReplaced)).collect();
    assert_eq!(named, expected);
    for tombstone in tombstones {
        assert_eq!(family.status(&tombstone.session.id), SessionStatus::Ended(Box::new(tombstone)));
    }
}

#[test]
fn replace_primary_must_name_the_sessions_it_ends() {
    let mut family = fixture();
    let before = family.shard.account(&family.id);
    let current = before.set_version;
    let command = |keep_companions, ends: &[SessionId], n| Command::ReplacePrimary {
        account: account(1),
        device_key: key(n),
        device: Device::default(),
        keep_companions,
        ends: ends.to_vec(),
    };
    let [primary, laptop, tablet] = [&family.primary, &family.laptop, &family.tablet].map(|s| s.id);
    for (keep, ends) in [
        (true, vec![]),
        (true, vec![primary, laptop]),
        (true, vec![laptop]),
        (false, vec![primary]),
        (false, vec![primary, laptop]),
        (false, vec![laptop, primary, tablet]),
        (false, vec![primary, laptop, tablet, unknown_session(1)]),
    ] {
        let reply = family.shard.submit(ops(), command(keep, &ends, 80));
        assert_eq!(reply, Err(Rejection::SetVersionConflict { current }), "{keep} {ends:?}");
    }
    let reply = family.shard.submit(ops(), command(true, &[primary], 10));
    assert_eq!(reply, Err(Rejection::DeviceKeyAlreadyLinked { session: laptop }));
    assert_eq!(family.shard.account(&family.id), before);
    // A new primary can be added even if the old one has already ended.
    family.shard.submit(ops(), Command::Unlink { account: family.id.clone(), session: primary }).unwrap();
    assert!(family.shard.submit(ops(), command(true, &[], 80)).is_ok());
}

#[test]
fn deletion_leaves_stubs_and_no_personal_data() {
    let mut family = fixture();
    let (id, before) = (family.id.clone(), family.shard.account(&family.id));
    let by = family.principal(&family.primary.clone());
    let unlink = Command::Unlink { account: id.clone(), session: family.tablet.id };
    family.shard.submit(by.clone(), unlink).unwrap();
    let Ok(Outcome::Deleted { stubs, set_version }) = family.delete(by) else { panic!("refused") };
    assert_eq!(set_version, before.set_version + 2);
    let live = [&family.primary, &family.laptop];
    let expected = live.map(|s| (s.id, s.seq, EndReason::AccountDeleted));
    assert_eq!(stubs.iter().map(|s| (s.session, s.seq, s.reason)).collect::<Vec<_>>(), expected);

    // Immediately after deletion, every session reads as ended.
    for stub in &stubs {
        assert_eq!(family.status(&stub.session), SessionStatus::Stub(*stub));
    }
    assert!(
        matches!(family.status(&family.tablet.id), SessionStatus::Ended(t) if t.reason == EndReason::UserUnlinkedFromPrimary)
    );
    assert_eq!(family.status(&unknown_session(1)), SessionStatus::Unknown);
    assert!(matches!(family.read(&Query::Account(id.clone())), Answer::Deleted(d) if d.set_version == set_version));
    assert!(matches!(family.read(&Query::Changes(id.clone(), 1)), Answer::Deleted(_)));

    // After erasure no key or name remains, but a key's holder can still look up its session.
    family.tick_until_idle();
    assert!(
        matches!(family.status(&family.tablet.id), SessionStatus::Stub(s) if s.reason == EndReason::UserUnlinkedFromPrimary)
    );
    for session in [&family.primary, &family.laptop, &family.tablet] {
        let Answer::Session { status, .. } = family.read(&Query::SessionByKey(id.clone(), session.device_key)) else {
            panic!("no answer")
        };
        assert_eq!(status, family.status(&session.id), "lookups by key and by id agree");
    }
    let stranger = family.read(&Query::SessionByKey(id.clone(), key(99)));
    assert!(matches!(stranger, Answer::Session { status: SessionStatus::Unknown, set_version: Some(_) }));
    let left = family.shard.count(|key| matches!(key, Key::Account(_) | Key::Tombstone(..) | Key::Change(..)));
    assert_eq!(left, 0);
    // Stored replies contain full session records, but expire after a day.
    family.shard.sleep(25 * HOUR_MS);
    family.tick_until_idle();
    for (key, record) in &family.shard.memory.records {
        let text = format!("{record:?}");
        assert!(!text.contains("DeviceKey(") || matches!(key, Key::Ticket(_)), "{key:?}: {text}");
    }
}

#[test]
fn deleted_id_cannot_be_registered_again() {
    let mut family = fixture();
    let (id, claim_of) = (family.id.clone(), claim(1));
    family.delete(ops()).unwrap();
    let again = register(&id, key(90));
    assert_eq!(family.shard.submit(Principal::Key(key(90)), again.clone()), Err(Rejection::AccountExists));
    let effect = family.shard.memory.records.values().find_map(|record| match record {
        Record::Outbox(item) => Some(item.effect.clone()).filter(|e| matches!(e, Effect::MarkDeleted { .. })),
        _ => None,
    });
    assert_eq!(effect, Some(Effect::MarkDeleted { account: id.clone(), claim: claim_of }));
    let mark = Command::MarkDeleted { account: id.clone(), claim: claim_of };
    assert_eq!(
        family.shard.by_cluster(Command::MarkDeleted { account: id.clone(), claim: claim(2) }),
        Err(Rejection::AccountExists)
    );
    for _ in 0..2 {
        assert_eq!(family.shard.by_cluster(mark.clone()), Ok(Outcome::Done));
    }
    // A late ConfirmClaim does not revive the entry.
    family.shard.by_cluster(Command::ConfirmClaim { account: id.clone(), claim: claim_of, home_epoch: 1 }).unwrap();
    let Some(Record::Directory(entry)) = family.shard.memory.get(&Key::Directory(id.clone())).unwrap() else {
        panic!("the directory entry is missing")
    };
    assert_eq!((entry.state, entry.home), (DirectoryState::Deleted, REGION));
    for n in [1, 2] {
        let reply = family.shard.by_cluster(Command::Claim { account: id.clone(), claim: claim(n), home: REGION });
        assert_eq!(reply, Err(Rejection::AccountExists), "claim {n}");
    }
    let unknown = Command::MarkDeleted { account: account(7), claim: claim(1) };
    assert_eq!(family.shard.by_cluster(unknown), Err(Rejection::AccountNotFound));
}

#[test]
fn large_account_is_erased_in_batches() {
    let mut family = fixture();
    family.shard.skip_checks();
    let (id, primary) = (family.id.clone(), family.primary.clone());
    let many = TICK_ERASES_MAX + 9;
    for n in 0..many {
        let session = family.shard.linked(&id, &primary, 100 + u8::try_from(n % 5).unwrap()).id;
        family.shard.submit(ops(), Command::Unlink { account: id.clone(), session }).unwrap();
    }
    family.delete(ops()).unwrap();
    let tombstones = |family: &Fixture| family.shard.count(|key| matches!(key, Key::Tombstone(..)));
    let stubs = |family: &Fixture| family.shard.count(|key| matches!(key, Key::Stub(..)));
    assert_eq!((tombstones(&family), stubs(&family)), (many, 3));
    // Two Ticks in one entry read the same view, so they erase only one batch.
    family.shard.entry(
        0,
        vec![
            envelope(request(1), Principal::Cluster, Command::Tick),
            envelope(request(2), Principal::Cluster, Command::Tick),
        ],
    );
    assert_eq!((tombstones(&family), stubs(&family)), (9, many + 3 - 9));
    family.shard.by_cluster(Command::Tick).unwrap();
    assert_eq!((tombstones(&family), stubs(&family)), (0, many + 3));
    assert!((many as u64) < CHANGES_KEPT && family.shard.count(|key| matches!(key, Key::Change(..))) == 0);
}

#[test]
fn tombstone_becomes_a_stub_after_its_ttl() {
    let mut family = fixture();
    let (by, session) = (family.principal(&family.primary.clone()), family.laptop.id);
    let unlink = Command::Unlink { account: family.id.clone(), session };
    let tombstone = ended(&family.shard.submit(by.clone(), unlink.clone()));
    family.shard.sleep(TOMBSTONE_TTL_MS - 1);
    family.tick_until_idle();
    assert_eq!(family.status(&session), SessionStatus::Ended(Box::new(tombstone.clone())));
    family.shard.sleep(1);
    family.tick_until_idle();
    let stub = Stub::from(&tombstone);
    assert_eq!(family.status(&session), SessionStatus::Stub(stub));
    // Lookup by key and a repeated Unlink also return the stub.
    let by_key = Query::SessionByKey(family.id.clone(), family.laptop.device_key);
    assert!(matches!(family.read(&by_key), Answer::Session { status: SessionStatus::Stub(s), .. } if s == stub));
    assert_eq!(family.shard.submit(by, unlink), Ok(Outcome::EndedBefore(stub)));
}

#[test]
fn link_to_deleted_account_is_refused() {
    let mut family = fixture();
    let (account, ticket) = (family.shard.account(&family.id), ticket_id(50, 1));
    let command = link(ticket, 50, approval(&account, &family.primary, &ticket, 50));
    family.delete(ops()).unwrap();
    assert_eq!(
        family.shard.by_cluster(command),
        Ok(Outcome::Decided(TicketOutcome::Refused(Rejection::AccountNotFound)))
    );
}
