//! A shard after a lossy recovery: counters are not reused, and lost sessions and revocations are repaired (I24).

use crate::support::samples::{Samples, stub};
use crate::support::*;
use kindred_core::crypto::region_keys::RegionKeys;
use kindred_core::disaster_recovery::incarnation::{self, of, with_incarnation};
use kindred_core::disaster_recovery::repair::{LostSession, Repair};
use kindred_core::limits::{INCARNATION_NUMBERS, LABEL_BYTES_MAX, QUARANTINE_MS, REVOCATION_TTL_MS};
use kindred_core::model::{Actor, MigrationState, OutboundMove, Role};
use kindred_core::state::recovered;
use kindred_core::state_machine::query::{SessionStatus, answer};

/// A recovered shard that has a primary and a tablet, and the writes that it lost.
struct Fixture {
    shard: Shard,
    id: AccountId,
    primary: Session,
    tablet: Session,
    /// Linked in the lost log tail.
    laptop: Session,
    /// Revocations in the lost tail: the tablet, and a session that was both linked and ended there.
    ended: [Stub; 2],
}

impl Fixture {
    fn new() -> Self {
        let (mut lost, id, primary) = Shard::with_account();
        let tablet = lost.linked(&id, &primary, 2);
        let before_loss = lost.clone();
        let laptop = lost.linked(&id, &primary, 3);
        let guest = lost.linked(&id, &primary, 4);
        let ended = [&tablet, &guest].map(|session| {
            let by = lost.principal(&id, &primary);
            let reply = lost.submit(by, unlink(&id, session.id));
            Stub::from(&ended(&reply))
        });
        Self { shard: recovered(before_loss), id, primary, tablet, laptop, ended }
    }

    fn repair(&mut self, step: Repair) -> Outcome {
        self.shard.by_cluster(Command::Repair(step)).unwrap()
    }

    /// The session as its token describes it.
    fn lost_session(&self, session: &Session) -> LostSession {
        LostSession {
            account: self.id.clone(),
            session: session.id,
            device_key: session.device_key,
            key_generation: session.key_generation,
            platform: "web".into(),
            set_version: 3,
        }
    }

    fn readmit(&mut self, lost_session: LostSession) -> Result<Outcome, Rejection> {
        self.shard.by_cluster(Command::Repair(Repair::Readmit(Box::new(lost_session))))
    }

    fn status(&self, session: SessionId) -> SessionStatus {
        let query = Query::Session(self.id.clone(), session);
        match self.shard.query(&query) {
            Answer::Session { status, .. } => status,
            other => panic!("{other:?}"),
        }
    }
}

/// The shard after `kindred recover`.
fn recovered(before_loss: Shard) -> Shard {
    let mut shard = before_loss;
    let is_again = recovered::is_in_repair_window(&shard.clock());
    // The invariant checker's history does not apply across a recovery.
    shard.skip_checks();
    shard.index = with_incarnation(shard.index, of(shard.index) + 1);
    for record in shard.memory.records.values_mut() {
        match record {
            Record::Account(account) => *account = recovered::account(account.as_ref().clone(), is_again).into(),
            Record::Shard(clock) => *clock = recovered::shard(clock.clone()),
            _ => {}
        }
    }
    shard
}

#[test]
fn lost_numbers_are_not_reissued() {
    let mut fixture = Fixture::new();
    let account = fixture.shard.account(&fixture.id);
    assert_eq!(account.sessions, [fixture.primary.clone(), fixture.tablet.clone()], "sessions are unchanged");
    let old_principal =
        Principal::Session { session: fixture.primary.id, key: fixture.primary.device_key, auth_epoch: 1 };
    assert!(account.auth_epoch >= INCARNATION_NUMBERS && account.set_version > INCARNATION_NUMBERS);
    let new = fixture.shard.linked(&fixture.id, &fixture.primary, 5);
    assert!(new.seq > fixture.laptop.seq + 1 && of(new.seq) == 1);
    let unlink = unlink(&fixture.id, new.id);
    assert!(fixture.shard.submit(old_principal, unlink.clone()).is_err(), "a proof from before the recovery is void");
    ended(&fixture.shard.submit(session_principal(&account, &fixture.primary), unlink));
    assert_eq!(fixture.shard.live(&fixture.id), [fixture.primary.id, fixture.tablet.id]);
}

#[test]
fn lost_session_is_readmitted_once() {
    let mut fixture = Fixture::new();
    let lost_session = fixture.lost_session(&fixture.laptop);
    let laptop = fixture.laptop.id;
    let Ok(Outcome::Session(restored)) = fixture.readmit(lost_session.clone()) else { panic!("not readmitted") };
    assert_eq!((restored.id, restored.device_key, restored.role), (laptop, fixture.laptop.device_key, Role::Companion));
    assert!(
        restored.seq > fixture.laptop.seq && restored.quarantine_until_ms > fixture.shard.now(),
        "expected a new seq and quarantine"
    );
    assert_eq!(fixture.shard.live(&fixture.id), [fixture.primary.id, fixture.tablet.id, laptop]);
    assert_eq!(fixture.readmit(lost_session.clone()), Ok(Outcome::Session(restored)), "readmission is idempotent");

    let by = fixture.shard.principal(&fixture.id, &fixture.primary);
    let tombstone = ended(&fixture.shard.submit(by, unlink(&fixture.id, laptop)));
    assert_eq!(
        fixture.readmit(lost_session),
        Ok(Outcome::Ended(Box::new(tombstone))),
        "the old token cannot revive an ended session"
    );
}

#[test]
fn ineligible_session_is_not_readmitted() {
    let mut fixture = Fixture::new();
    let good = fixture.lost_session(&fixture.laptop);
    let refused = |fixture: &mut Fixture, lost_session| fixture.readmit(lost_session).unwrap_err();
    let recent = LostSession { set_version: fixture.shard.account(&fixture.id).set_version, ..good.clone() };
    assert_eq!(refused(&mut fixture, recent), Rejection::SessionUnknown, "the token was issued after the recovery");
    let stolen = LostSession { session: fixture.tablet.id, ..good.clone() };
    assert_eq!(refused(&mut fixture, stolen), Rejection::ProofInvalid, "a different key needs a later generation");
    let taken = LostSession { device_key: fixture.tablet.device_key, ..good.clone() };
    let known = Rejection::DeviceKeyAlreadyLinked { session: fixture.tablet.id };
    assert_eq!(refused(&mut fixture, taken), known);
    let elsewhere = LostSession { account: account(9), ..good.clone() };
    assert_eq!(refused(&mut fixture, elsewhere), Rejection::AccountNotFound);
    let by_itself = Command::Repair(Repair::Readmit(Box::new(good.clone())));
    assert_eq!(fixture.shard.submit(Principal::Key(key(3)), by_itself), Err(Rejection::CallerNotAllowed));

    (5..8).for_each(|n| drop(fixture.shard.link(&fixture.id, &fixture.primary, n, ApprovalKind::Link)));
    assert_eq!(refused(&mut fixture, good.clone()), Rejection::CompanionLimitReached { now: 4, max: 4 });
    fixture.shard.sleep(REVOCATION_TTL_MS);
    assert_eq!(refused(&mut fixture, good), Rejection::SessionUnknown, "the repair window has closed");
}

#[test]
fn unlink_others_blocks_readmission() {
    let mut fixture = Fixture::new();
    let laptop = fixture.lost_session(&fixture.laptop);
    // A second recovery does not prevent readmission.
    fixture.shard = recovered(fixture.shard.clone());
    assert!(matches!(fixture.readmit(laptop.clone()), Ok(Outcome::Session(_))));

    let mut fixture = Fixture::new();
    let account = fixture.shard.account(&fixture.id);
    let keep = fixture.primary.id;
    let set_version = account.set_version;
    let others = Command::UnlinkOthers { account: fixture.id.clone(), keep, set_version };
    fixture.shard.submit(session_principal(&account, &fixture.primary), others).unwrap();
    assert_eq!(fixture.shard.live(&fixture.id), [fixture.primary.id]);
    assert_eq!(
        fixture.readmit(laptop.clone()),
        Err(Rejection::SessionUnknown),
        "UnlinkOthers also excludes lost sessions"
    );
    fixture.shard = recovered(fixture.shard.clone());
    assert_eq!(fixture.readmit(laptop), Err(Rejection::SessionUnknown), "a second recovery does not undo that");
}

#[test]
fn new_account_does_not_readmit_old_sessions() {
    let mut lost = Shard::default();
    lost.registered(2);
    let mut shard = recovered(lost.clone());
    let (id, primary) = lost.registered(1);
    let (again, _) = shard.registered(1);
    assert_eq!(again, id);
    let lost_session = LostSession {
        account: id,
        session: primary.id,
        device_key: key(9),
        key_generation: 1,
        platform: "ios".into(),
        set_version: 1,
    };
    let readmit = Command::Repair(Repair::Readmit(Box::new(lost_session)));
    for mut shard in [shard.clone(), recovered(shard)] {
        assert_eq!(shard.by_cluster(readmit.clone()), Err(Rejection::SessionUnknown));
    }
}

#[test]
fn lost_key_rotation_is_restored() {
    let mut fixture = Fixture::new();
    let rotated = LostSession { device_key: key(20), key_generation: 2, ..fixture.lost_session(&fixture.tablet) };
    let Ok(Outcome::Session(restored)) = fixture.readmit(rotated) else { panic!("rotation not restored") };
    assert_eq!((restored.id, restored.device_key, restored.key_generation), (fixture.tablet.id, key(20), 2));
    assert_eq!(restored.seq, fixture.tablet.seq);
}

#[test]
fn replayed_revocations_are_applied_then_published() {
    let mut fixture = Fixture::new();
    let [tablet, guest] = fixture.ended;
    let sessions = vec![(fixture.id.clone(), tablet.session)];
    let end = Repair::Revoke { gateway: "edge-1".into(), sessions };
    fixture.repair(end.clone());
    assert_eq!(fixture.shard.live(&fixture.id).len(), 2, "Revoke needs a recorded revocation");

    fixture.repair(Repair::Record(vec![tablet, guest]));
    let guest_token =
        LostSession { session: guest.session, device_key: key(4), ..fixture.lost_session(&fixture.laptop) };
    // The status-list index predates the recovery and is reset.
    assert_eq!(fixture.readmit(guest_token), Ok(Outcome::EndedBefore(Stub { status_index: 0, ..guest })));
    assert_eq!(fixture.shard.clock().last_revoked, 0, "nothing is published yet");
    fixture.repair(end.clone());
    let tombstone = fixture.shard.tombstone(&fixture.id, &tablet.session).unwrap();
    assert_eq!(tombstone.reason, EndReason::UserUnlinkedFromPrimary, "the original reason is kept");
    assert_eq!(tombstone.actor, Actor::Operator("recovery: edge-1".into()));
    assert_eq!(fixture.shard.live(&fixture.id), [fixture.primary.id]);

    for _ in 0..2 {
        fixture.repair(Repair::Publish(vec![tablet.session, guest.session]));
        fixture.repair(end.clone());
    }
    let Answer::Revoked { entries, .. } = fixture.shard.query(&Query::Revoked(0)) else {
        panic!("expected revocations")
    };
    let published: Vec<_> =
        entries.iter().flat_map(|(_, revoked)| &revoked.sessions).map(|stub| stub.session).collect();
    assert_eq!(published, [tablet.session, guest.session], "each is published once");
    assert!(matches!(fixture.status(guest.session), SessionStatus::Stub(stub) if stub.reason == guest.reason));

    fixture.shard.sleep(REVOCATION_TTL_MS);
    fixture.shard.tick(1);
    assert_eq!(
        fixture.shard.count(|key| matches!(key, Key::Replayed(_))),
        0,
        "the record expires with the session's tokens"
    );
}

#[test]
fn replay_without_recovery_has_no_effect() {
    let (mut shard, id, primary) = Shard::with_account();
    let tablet = shard.linked(&id, &primary, 2);
    let session = tablet.id;
    let reason = EndReason::AdminRevoked;
    let claimed = Stub { session, seq: 2, reason, log_index: 1, status_index: 0 };
    for step in [
        Repair::Record(vec![claimed]),
        Repair::Revoke { gateway: "edge-1".into(), sessions: vec![(id.clone(), session)] },
        Repair::Publish(vec![session]),
    ] {
        shard.by_cluster(Command::Repair(step)).unwrap();
    }
    assert_eq!(shard.account(&id).sessions.len(), 2);
}

#[test]
fn find_sessions_scans_all_accounts() {
    let mut shard = Shard::default();
    let mut sessions: Vec<_> = (1..9).map(|n| shard.registered(n)).map(|(id, primary)| (id, primary.id)).collect();
    sessions.sort();
    let wanted = vec![sessions[5].1, unknown_session(77), sessions[2].1];
    let find = |after| answer(&shard.memory, &TICKET_KEYS, 0, &Query::FindSessions(after, wanted.clone())).unwrap();
    let Answer::FindSessions { found, last } = find(None) else { panic!("expected FindSessions") };
    assert_eq!((found, &last), (vec![sessions[2].clone(), sessions[5].clone()], &Some(sessions[7].0.clone())));
    assert_eq!(find(last), Answer::FindSessions { found: vec![], last: None });
}

fn incarnations(account: &Account) -> [u64; 4] {
    [account.set_version, account.next_session_seq, account.auth_epoch, account.record_version].map(of)
}

#[test]
fn recovery_raises_counters_and_cancels_migration() {
    let samples = Samples::new();
    let outbound =
        Some(OutboundMove { to: OTHER_REGION, home_epoch: 2, since_ms: 0, is_fenced: true, operator: "ops".into() });
    let before = Account {
        migration: MigrationState { outbound: outbound.clone(), ..MigrationState::default() },
        ..samples.account.clone()
    };
    let mut after = recovered::account(before.clone(), false);
    assert_eq!((incarnations(&after), of(after.home_epoch), &after.migration.outbound), ([1; 4], 1, &None));
    let change = (Key::Change(account(1), 4), Record::Change(samples.change(4)));
    let payload = recovered::payload(
        samples.payload(vec![(Key::Account(account(1)), Record::Account(before.into())), change]),
        false,
    );
    after.migration.outbound = outbound;
    assert_eq!(
        (of(payload.home_epoch), payload.records),
        (1, vec![(Key::Account(account(1)), Record::Account(after.into()))])
    );
    assert_eq!(recovered::region_keys(RegionKeys { version: 7, keys: Vec::new() }).version, with_incarnation(7, 1));
    assert!(recovered::shard(samples.shard.clock()).last_status_index > 1_000_000);
    assert_eq!(
        [with_incarnation(with_incarnation(7, 1), 3), incarnation::initial(7, with_incarnation(9, 3))],
        [3 << 40 | 7; 2]
    );
}

#[test]
fn import_uses_the_current_incarnation() {
    let mut bundle = Samples::new().bundle();
    let mut shard = Shard::default();
    shard.index = with_incarnation(0, 1);
    shard.skip_checks();
    bundle.account.home = OTHER_REGION;
    bundle.account.migration.outbound =
        Some(OutboundMove { to: REGION, home_epoch: 2, since_ms: 0, is_fenced: false, operator: "ops".into() });
    let install = Command::Install { bundle: Box::new(bundle.clone()), claim: claim(1), home: REGION };
    shard.by_operator(install.clone()).unwrap();
    let ann = shard.account(&account(1));
    assert_eq!((incarnations(&ann), ann.audit_trail[0].version), ([1; 4], ann.record_version));
    assert_eq!((ann.home, ann.migration), (REGION, MigrationState::default()));
    assert_eq!(ann.sessions[1].activity.seen_wall_ms, bundle.account.sessions[1].activity.seen_wall_ms);
    let registered = recovered(Samples::new().shard).by_operator(install);
    assert_eq!(registered, Err(Rejection::AccountExists), "a device has registered under that claim");
}

#[test]
fn readmitted_session_matches_its_token() {
    let mut fixture = Fixture::new();
    let laptop = fixture.lost_session(&fixture.laptop);
    let token_with = |bytes| LostSession { platform: "x".repeat(bytes), key_generation: 4, ..laptop.clone() };
    assert_eq!(fixture.readmit(token_with(LABEL_BYTES_MAX + 1)), Err(Rejection::SessionUnknown));
    fixture.shard.sleep(HOUR_MS);
    let Ok(Outcome::Session(restored)) = fixture.readmit(token_with(LABEL_BYTES_MAX)) else { panic!("not readmitted") };
    assert_eq!((restored.device.platform.len(), restored.key_generation), (LABEL_BYTES_MAX, 4));
    assert_eq!(restored.quarantine_until_ms, fixture.shard.now() + QUARANTINE_MS);
}

#[test]
fn only_earlier_revocations_are_recorded() {
    let mut fixture = Fixture::new();
    let before = fixture.ended[0];
    let since = Stub { log_index: fixture.shard.index, ..stub(9) };
    fixture.repair(Repair::Record(vec![before, since]));
    let due = [before, since].map(|stub| fixture.shard.due(&Timer::ForgottenRemoval(stub.session)));
    assert_eq!(due, [vec![fixture.shard.now() + REVOCATION_TTL_MS], vec![]]);
    fixture
        .repair(Repair::Revoke { gateway: "g".repeat(LABEL_BYTES_MAX), sessions: vec![(account(1), before.session)] });
    let actor = fixture.shard.tombstone(&fixture.id, &before.session).unwrap().actor;
    assert!(matches!(actor, Actor::Operator(name) if name.len() == LABEL_BYTES_MAX));
}
