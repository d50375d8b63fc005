//! Account management: lock, pin, key rotation, primary replacement and deletion.

use crate::support::*;
use kindred_core::limits::{CHANGES_KEPT, TICK_ERASES_MAX, TOMBSTONE_TTL_MS};
use kindred_core::model::{DirectoryState, Role};
use kindred_core::outcome::Effect;
use kindred_core::state_machine::apply::link_command;
use kindred_core::state_machine::query::SessionStatus;

struct Fixture {
    shard: Shard,
    id: AccountId,
    primary: Session,
    laptop: Session,
    tablet: Session,
}

impl Fixture {
    fn new() -> Self {
        let (mut shard, id, primary) = Shard::with_account();
        shard.by_cluster(Command::Claim { account: id.clone(), claim: claim(1), home: REGION }).unwrap();
        let [laptop, tablet] = [10, 11].map(|n| shard.linked(&id, &primary, n));
        shard.pass_quarantine();
        Self { shard, id, primary, laptop, tablet }
    }

    fn account(&self) -> Account {
        self.shard.account(&self.id)
    }

    fn principal(&self, session: &Session) -> Principal {
        let now = self.account();
        let session = now.session(&session.id).unwrap_or(session).clone();
        session_principal(&now, &session)
    }

    fn lock(&mut self, locked: bool) -> Reply {
        self.shard.by_operator(Command::Lock { account: self.id.clone(), locked })
    }

    fn status(&self, session: &SessionId) -> SessionStatus {
        match self.shard.query(&Query::Session(self.id.clone(), *session)) {
            Answer::Session { status, set_version: Some(_) } => status,
            other => panic!("{other:?}"),
        }
    }

    fn replace(&mut self, by: Principal, n: u8, keep_companions: bool) -> Reply {
        let ends = self.account().sessions;
        let ends = ends.iter().filter(|s| s.role == Role::Primary || !keep_companions).map(|s| s.id).collect();
        let account = self.id.clone();
        let device = Device { platform: "phone".into(), ..Device::default() };
        self.shard.submit(by, Command::ReplacePrimary { account, device_key: key(n), device, keep_companions, ends })
    }

    fn delete(&mut self, by: Principal) -> Reply {
        let set_version = self.account().set_version;
        self.shard.submit(by, Command::Delete { account: self.id.clone(), set_version })
    }

    fn rotate(&mut self, by: Principal, session: &Session, device_key: PublicKey) -> Reply {
        let command = Command::RotateDeviceKey { account: self.id.clone(), session: session.id, device_key };
        self.shard.submit(by, command)
    }
}

#[test]
fn lock_suspends_sessions_and_voids_approvals() {
    let mut fixture = Fixture::new();
    let before = fixture.account();
    let ticket = ticket_id(50, 1);
    let approved = link(ticket, 50, approval(&before, &fixture.primary, &ticket, 50));
    assert_eq!(
        fixture.lock(true),
        Ok(Outcome::Locked { locked: true, auth_epoch: 2, set_version: before.set_version })
    );
    let since_ms = fixture.shard.now();
    assert_eq!(
        fixture.lock(true),
        Ok(Outcome::Locked { locked: true, auth_epoch: 2, set_version: before.set_version }),
        "a second lock changes nothing"
    );

    let locked = fixture.account();
    assert_eq!((&locked.sessions, locked.set_version), (&before.sessions, before.set_version));
    assert_eq!((locked.locked_at_ms, locked.record_version), (Some(since_ms), before.record_version + 1));
    let session = fixture.laptop.clone().into();
    assert_eq!(fixture.status(&fixture.laptop.id), SessionStatus::Suspended { session, since_ms });

    // An approval from before the lock is void, and one under the new epoch is refused too.
    assert_eq!(fixture.shard.by_cluster(approved), refused(Rejection::EpochChanged { auth_epoch: 2 }));
    let id = fixture.id.clone();
    let primary = fixture.primary.clone();
    let reply = fixture.shard.link(&id, &primary, 51, ApprovalKind::Link);
    assert_eq!(reply, refused(Rejection::AccountLocked));
    let by = fixture.principal(&fixture.primary);
    let session = fixture.laptop.id;
    let unlink = unlink(&fixture.id, session);
    assert_eq!(fixture.shard.submit(by, unlink.clone()), Err(Rejection::AccountLocked));
    // A session may still end itself, and an operator may still act.
    let by = fixture.principal(&fixture.laptop);
    assert_eq!(reason(&fixture.shard.submit(by, unlink)), EndReason::SelfLogout);
    let revoke = Command::Revoke { account: fixture.id.clone(), session: fixture.tablet.id };
    assert_eq!(reason(&fixture.shard.by_operator(revoke)), EndReason::CredentialCompromised);

    let version = fixture.account().set_version;
    assert_eq!(fixture.lock(false), Ok(Outcome::Locked { locked: false, auth_epoch: 3, set_version: version }));
    assert_eq!(fixture.status(&fixture.primary.id), SessionStatus::Active(fixture.primary.clone().into()));
    fixture.shard.linked(&id, &primary, 52);
}

#[test]
fn pin_protects_from_siblings_but_not_from_primary() {
    let mut fixture = Fixture::new();
    let pin = Command::Pin { account: fixture.id.clone(), session: fixture.laptop.id, pinned: true };
    let by = fixture.principal(&fixture.primary);
    let pinned = match fixture.shard.submit(by, pin.clone()) {
        Ok(Outcome::Changed { session, set_version }) => {
            assert_eq!(set_version, fixture.account().set_version);
            *session
        }
        other => panic!("{other:?}"),
    };
    assert_eq!(pinned, Session { pinned: true, record_version: 2, ..fixture.laptop.clone() });
    let account = fixture.account();
    assert_eq!(account.sessions, [fixture.primary.clone(), pinned.clone(), fixture.tablet.clone()]);

    let by = fixture.principal(&fixture.tablet);
    let keep = fixture.tablet.id;
    let others = Command::UnlinkOthers { account: fixture.id.clone(), keep, set_version: account.set_version };
    let Ok(Outcome::EndedOthers { tombstones, .. }) = fixture.shard.submit(by, others) else { panic!("refused") };
    assert!(tombstones.is_empty(), "the primary and the pinned session are skipped");
    let by = fixture.principal(&fixture.primary);
    let again = fixture.shard.submit(by, pin);
    assert!(matches!(again, Ok(Outcome::Changed { session, .. }) if session.record_version == 2));
    let keep = fixture.primary.id;
    let set_version = fixture.account().set_version;
    let others = Command::UnlinkOthers { account: fixture.id.clone(), keep, set_version };
    let by = fixture.principal(&fixture.primary);
    let Ok(Outcome::EndedOthers { tombstones, .. }) = fixture.shard.submit(by, others) else { panic!("refused") };
    assert_eq!(tombstones.iter().map(|t| t.session.id).collect::<Vec<_>>(), [pinned.id, fixture.tablet.id]);
}

#[test]
fn rotation_only_invalidates_the_old_key() {
    let mut fixture = Fixture::new();
    let before = fixture.account();
    let old = fixture.principal(&fixture.laptop);
    let session = fixture.laptop.clone();
    let ticket = ticket_id(50, 1);
    // An approval by the old key is in flight during the rotation.
    let approved = approval(&before, &session, &ticket, 50);
    let approver_key = Some(session.device_key);
    let in_flight = Command::Link {
        ticket,
        device_key: key(50),
        device: Device::default(),
        approval: approved,
        approver_key,
        companions_max: None,
        session_lifetime_ms: 0,
    };

    let taken = fixture.tablet.device_key;
    let reply = fixture.rotate(old.clone(), &session, taken);
    assert_eq!(reply, Err(Rejection::DeviceKeyAlreadyLinked { session: fixture.tablet.id }));
    let Ok(Outcome::Changed { session: rotated, .. }) = fixture.rotate(old.clone(), &session, key(70)) else {
        panic!("refused")
    };
    let expected = Session { device_key: key(70), key_generation: 2, record_version: 2, ..session.clone() };
    assert_eq!(*rotated, expected);
    let after = fixture.account();
    assert_eq!(after.sessions, [fixture.primary.clone(), expected, fixture.tablet.clone()]);
    assert_eq!(
        (after.set_version, after.set_digest, after.auth_epoch, after.next_session_seq),
        (before.set_version, before.set_digest, before.auth_epoch, before.next_session_seq)
    );

    assert_eq!(fixture.rotate(old, &session, key(71)), Err(Rejection::ProofInvalid));
    assert_eq!(fixture.shard.by_cluster(in_flight), refused(Rejection::ApprovalInvalid));
    // The new key authenticates the same session.
    let by = fixture.principal(&session);
    let gone = fixture.shard.submit(by, unlink(&fixture.id, session.id));
    assert_eq!((reason(&gone), ended(&gone).session.device_key), (EndReason::SelfLogout, key(70)));
    let by_key = |fixture: &Fixture, n| fixture.shard.memory.ended_by_key(&fixture.id, &key(n)).unwrap();
    assert_eq!((by_key(&fixture, 70), by_key(&fixture, 10)), (Some(session.id), None));
}

#[test]
fn approval_by_rotated_key_does_not_link() {
    let mut fixture = Fixture::new();
    let account = fixture.account();
    let ticket = ticket_id(50, 9);
    fixture.shard.run(open(50, 9)).unwrap();
    let by = fixture.principal(&fixture.laptop);
    let scan = scan(&account, &fixture.laptop);
    fixture.shard.submit(by.clone(), Command::Scan { ticket, scan }).unwrap();
    let approval = approval(&account, &fixture.laptop, &ticket, 50);
    fixture.rotate(by.clone(), &fixture.laptop.clone(), key(70)).unwrap();
    fixture.shard.submit(by, approve(ticket, approval)).unwrap();
    let found = fixture.shard.ticket(&ticket);
    assert!(matches!(found.state, TicketState::Approved { .. }), "the ticket's shard does not know of the rotation");
    let link = link_command(&found).unwrap();
    assert_eq!(fixture.shard.run(link), refused(Rejection::ApprovalInvalid));
}

#[test]
fn replace_primary_can_keep_companions() {
    let mut fixture = Fixture::new();
    let before = fixture.account();
    let by = fixture.principal(&fixture.primary);
    let Ok(Outcome::Replaced { session, tombstones, set_version, auth_epoch }) = fixture.replace(by.clone(), 80, true)
    else {
        panic!("refused")
    };
    assert_eq!((set_version, auth_epoch), (before.set_version + 1, before.auth_epoch + 1));
    assert_eq!(tombstones.len(), 1);
    assert_eq!((tombstones[0].session.id, tombstones[0].reason), (fixture.primary.id, EndReason::PrimaryReplaced));
    let after = fixture.account();
    assert_eq!(after.sessions[..2], [fixture.laptop.clone(), fixture.tablet.clone()], "unchanged, byte for byte");
    let new = &after.sessions[2];
    assert_eq!((new.id, new.role, new.device_key, new.quarantine_until_ms), (session, Role::Primary, key(80), 0));
    // The old primary is rejected with its tombstone.
    let rejected = fixture.replace(by, 81, true);
    assert!(matches!(rejected, Err(Rejection::SessionEnded(t)) if t.reason == EndReason::PrimaryReplaced));
    let by = fixture.principal(new);
    assert!(fixture.shard.submit(by, Command::SetLimit { account: fixture.id.clone(), limit: 5 }).is_ok());
}

#[test]
fn replace_primary_can_end_companions() {
    let mut fixture = Fixture::new();
    let before = fixture.account();
    let Ok(Outcome::Replaced { tombstones, set_version, .. }) = fixture.replace(operator(), 80, false) else {
        panic!("refused")
    };
    assert_eq!(set_version, before.set_version + 1, "one change");
    let named: Vec<_> = tombstones.iter().map(|t| (t.session.clone(), t.reason)).collect();
    let expected: Vec<_> = before.sessions.iter().map(|s| (s.to_session(), EndReason::PrimaryReplaced)).collect();
    assert_eq!(named, expected);
    for tombstone in tombstones {
        assert_eq!(fixture.status(&tombstone.session.id), SessionStatus::Ended(Box::new(tombstone)));
    }
}

#[test]
fn replace_primary_must_name_the_sessions_it_ends() {
    let mut fixture = Fixture::new();
    let before = fixture.account();
    let current = before.set_version;
    let command = |keep_companions, ends: &[SessionId], n| Command::ReplacePrimary {
        account: account(1),
        device_key: key(n),
        device: Device::default(),
        keep_companions,
        ends: ends.to_vec(),
    };
    let [primary, laptop, tablet] = [&fixture.primary, &fixture.laptop, &fixture.tablet].map(|s| s.id);
    for (keep, ends) in [
        (true, vec![]),
        (true, vec![primary, laptop]),
        (true, vec![laptop]),
        (false, vec![primary]),
        (false, vec![primary, laptop]),
        (false, vec![laptop, primary, tablet]),
        (false, vec![primary, laptop, tablet, unknown_session(1)]),
    ] {
        let reply = fixture.shard.by_operator(command(keep, &ends, 80));
        assert_eq!(reply, Err(Rejection::SetVersionConflict { current }), "{keep} {ends:?}");
    }
    let reply = fixture.shard.by_operator(command(true, &[primary], 10));
    assert_eq!(reply, Err(Rejection::DeviceKeyAlreadyLinked { session: laptop }));
    assert_eq!(fixture.account(), before);
    // A new primary can be added even if the old one has already ended.
    fixture.shard.by_operator(unlink(&fixture.id, primary)).unwrap();
    assert!(fixture.shard.by_operator(command(true, &[], 80)).is_ok());
}

#[test]
fn deletion_leaves_stubs_and_no_personal_data() {
    let mut fixture = Fixture::new();
    let id = fixture.id.clone();
    let before = fixture.account();
    let by = fixture.principal(&fixture.primary);
    let unlink = unlink(&id, fixture.tablet.id);
    fixture.shard.submit(by.clone(), unlink).unwrap();
    let Ok(Outcome::Deleted { stubs, set_version }) = fixture.delete(by) else { panic!("refused") };
    assert_eq!(set_version, before.set_version + 2);
    let live = [&fixture.primary, &fixture.laptop];
    let expected = live.map(|s| (s.id, s.seq, EndReason::AccountDeleted));
    assert_eq!(stubs.iter().map(|s| (s.session, s.seq, s.reason)).collect::<Vec<_>>(), expected);

    // Immediately after deletion, every session reads as ended.
    for stub in &stubs {
        assert_eq!(fixture.status(&stub.session), SessionStatus::Stub(*stub));
    }
    let tablet = fixture.status(&fixture.tablet.id);
    assert!(matches!(tablet, SessionStatus::Ended(t) if t.reason == EndReason::UserUnlinkedFromPrimary));
    assert_eq!(fixture.status(&unknown_session(1)), SessionStatus::Unknown);
    assert!(
        matches!(fixture.shard.query(&Query::Account(id.clone())), Answer::Deleted(d) if d.set_version == set_version)
    );
    assert!(matches!(fixture.shard.query(&Query::Changes(id.clone(), 1)), Answer::Deleted(_)));

    // After erasure no key or name remains, but a key's holder can still look up its session.
    fixture.shard.tick(64);
    let tablet = fixture.status(&fixture.tablet.id);
    assert!(matches!(tablet, SessionStatus::Stub(s) if s.reason == EndReason::UserUnlinkedFromPrimary));
    for session in [&fixture.primary, &fixture.laptop, &fixture.tablet] {
        let Answer::Session { status, .. } = fixture.shard.query(&Query::SessionByKey(id.clone(), session.device_key))
        else {
            panic!("no answer")
        };
        assert_eq!(status, fixture.status(&session.id), "lookups by key and by id agree");
    }
    let stranger = fixture.shard.query(&Query::SessionByKey(id.clone(), key(99)));
    assert!(matches!(stranger, Answer::Session { status: SessionStatus::Unknown, set_version: Some(_) }));
    let left = fixture.shard.count(|key| matches!(key, Key::Account(_) | Key::Tombstone(..) | Key::Change(..)));
    assert_eq!(left, 0);
    // Stored replies contain full session records, but expire after a day.
    fixture.shard.sleep(25 * HOUR_MS);
    fixture.shard.tick(64);
    for (key, record) in &fixture.shard.memory.records {
        let text = format!("{record:?}");
        assert!(!text.contains("DeviceKey(") || matches!(key, Key::Ticket(_)), "{key:?}: {text}");
    }
}

#[test]
fn deleted_id_cannot_be_registered_again() {
    let mut fixture = Fixture::new();
    let id = fixture.id.clone();
    fixture.delete(operator()).unwrap();
    let again = register(&id, key(90));
    assert_eq!(fixture.shard.submit(Principal::Key(key(90)), again.clone()), Err(Rejection::AccountExists));
    let effect = fixture.shard.effects().into_iter().find(|effect| matches!(effect, Effect::MarkDeleted { .. }));
    assert_eq!(effect, Some(Effect::MarkDeleted { account: id.clone(), claim: claim(1) }));
    let mark = Command::MarkDeleted { account: id.clone(), claim: claim(1) };
    assert_eq!(
        fixture.shard.by_cluster(Command::MarkDeleted { account: id.clone(), claim: claim(2) }),
        Err(Rejection::AccountExists)
    );
    for _ in 0..2 {
        assert_eq!(fixture.shard.by_cluster(mark.clone()), Ok(Outcome::Done));
    }
    // A late ConfirmClaim does not revive the entry.
    fixture.shard.by_cluster(Command::ConfirmClaim { account: id.clone(), claim: claim(1), home_epoch: 1 }).unwrap();
    let Some(Record::Directory(entry)) = fixture.shard.memory.get(&Key::Directory(id.clone())).unwrap() else {
        panic!("the directory entry is missing")
    };
    assert_eq!((entry.state, entry.home), (DirectoryState::Deleted, REGION));
    for n in [1, 2] {
        let reply = fixture.shard.by_cluster(Command::Claim { account: id.clone(), claim: claim(n), home: REGION });
        assert_eq!(reply, Err(Rejection::AccountExists), "claim {n}");
    }
    let unknown = Command::MarkDeleted { account: account(7), claim: claim(1) };
    assert_eq!(fixture.shard.by_cluster(unknown), Err(Rejection::AccountNotFound));
}

#[test]
fn large_account_is_erased_in_batches() {
    let mut fixture = Fixture::new();
    fixture.shard.skip_checks();
    let id = fixture.id.clone();
    let primary = fixture.primary.clone();
    let many = TICK_ERASES_MAX + 9;
    for n in 0..many {
        let session = fixture.shard.linked(&id, &primary, 100 + u8::try_from(n % 5).unwrap()).id;
        fixture.shard.by_operator(unlink(&id, session)).unwrap();
    }
    fixture.delete(operator()).unwrap();
    let tombstones = |fixture: &Fixture| fixture.shard.count(|key| matches!(key, Key::Tombstone(..)));
    let stubs = |fixture: &Fixture| fixture.shard.count(|key| matches!(key, Key::Stub(..)));
    assert_eq!((tombstones(&fixture), stubs(&fixture)), (many, 3));
    // Two Ticks in one entry read the same view, so they erase only one batch.
    fixture.shard.entry(0, [1, 2].map(|n| invocation(request(n), Principal::Cluster, Command::Tick)).into());
    assert_eq!((tombstones(&fixture), stubs(&fixture)), (9, many + 3 - 9));
    fixture.shard.tick(1);
    assert_eq!((tombstones(&fixture), stubs(&fixture)), (0, many + 3));
    assert!((many as u64) < CHANGES_KEPT && fixture.shard.count(|key| matches!(key, Key::Change(..))) == 0);
}

#[test]
fn tombstone_becomes_a_stub_after_its_ttl() {
    let mut fixture = Fixture::new();
    let by = fixture.principal(&fixture.primary);
    let session = fixture.laptop.id;
    let unlink = unlink(&fixture.id, session);
    let tombstone = ended(&fixture.shard.submit(by.clone(), unlink.clone()));
    fixture.shard.sleep(TOMBSTONE_TTL_MS - 1);
    fixture.shard.tick(64);
    assert_eq!(fixture.status(&session), SessionStatus::Ended(Box::new(tombstone.clone())));
    fixture.shard.sleep(1);
    fixture.shard.tick(64);
    let stub = Stub::from(&tombstone);
    assert_eq!(fixture.status(&session), SessionStatus::Stub(stub));
    // Lookup by key and a repeated Unlink also return the stub.
    let by_key = Query::SessionByKey(fixture.id.clone(), fixture.laptop.device_key);
    assert!(
        matches!(fixture.shard.query(&by_key), Answer::Session { status: SessionStatus::Stub(s), .. } if s == stub)
    );
    assert_eq!(fixture.shard.submit(by, unlink), Ok(Outcome::EndedBefore(stub)));
}

#[test]
fn link_to_deleted_account_is_refused() {
    let mut fixture = Fixture::new();
    let account = fixture.account();
    let ticket = ticket_id(50, 1);
    let command = link(ticket, 50, approval(&account, &fixture.primary, &ticket, 50));
    fixture.delete(operator()).unwrap();
    assert_eq!(
        fixture.shard.by_cluster(command),
        Ok(Outcome::Decided(TicketOutcome::Refused(Rejection::AccountNotFound)))
    );
}
