//! Account recovery: a primary is replaced without its key or an operator only after the full waiting period with no
//! objection (I27).

use kindred_core::account::account_recovery::{AccountRecoveryStatus, AccountRecoveryStep};
use kindred_core::crypto::canonical::Canonical;
use kindred_core::id::AccountRecoveryId;
use kindred_core::limits::*;
use kindred_core::migration::account::MoveStep;
use kindred_core::migration::bundle::Bundle;
use kindred_core::model::{AccountRecovery, Actor, AuditKind, Role};
use kindred_core::state::{AccountPayload, recovered};

use crate::support::*;

const WAIT_MS: u64 = 72 * HOUR_MS;
/// The new phone has `key(NEW)`.
const NEW: u8 = 70;

/// An account with a primary and a quarantined companion.
struct Fixture {
    shard: Shard,
    id: AccountId,
    primary: Session,
    laptop: Session,
}

fn start_step(n: u8, end_companions: bool, wait_ms: u64) -> AccountRecoveryStep {
    let device = Device { platform: "ios".into(), ..Device::default() };
    AccountRecoveryStep::Start { device_key: key(n), device, end_companions, wait_ms }
}

fn recovery_of(reply: Reply) -> Option<AccountRecovery> {
    match reply {
        Ok(Outcome::AccountRecovery(recovery)) => recovery.map(|recovery| *recovery),
        other => panic!("expected an account recovery, got {other:?}"),
    }
}

impl Fixture {
    fn new() -> Self {
        let (mut shard, id, primary) = Shard::with_account();
        let laptop = shard.linked(&id, &primary, 2);
        Self { shard, id, primary, laptop }
    }

    fn started() -> (Self, AccountRecovery) {
        let mut fixture = Self::new();
        let recovery = fixture.start(NEW, false);
        (fixture, recovery)
    }

    fn account(&self) -> Account {
        self.shard.account(&self.id)
    }

    fn step(&mut self, by: Principal, step: AccountRecoveryStep) -> Reply {
        self.shard.submit(by, Command::AccountRecovery { account: self.id.clone(), step })
    }

    fn try_start(&mut self, n: u8, end_companions: bool) -> Reply {
        self.step(Principal::Key(key(n)), start_step(n, end_companions, WAIT_MS))
    }

    fn start(&mut self, n: u8, end_companions: bool) -> AccountRecovery {
        recovery_of(self.try_start(n, end_companions)).unwrap()
    }

    fn complete_ending(&mut self, n: u8, ends: Vec<SessionId>) -> Reply {
        self.step(Principal::Key(key(n)), AccountRecoveryStep::Complete { device_key: key(n), ends })
    }

    fn complete(&mut self, n: u8) -> Reply {
        self.complete_ending(n, vec![self.primary.id])
    }

    fn object(&mut self, by: &Session, recovery: AccountRecoveryId) -> Reply {
        self.step(self.shard.principal(&self.id, by), AccountRecoveryStep::Cancel { recovery })
    }

    fn approve(&mut self, by: Principal, recovery: AccountRecoveryId) -> Reply {
        self.step(by, AccountRecoveryStep::Approve { recovery })
    }

    fn by_primary(&self) -> Principal {
        self.shard.principal(&self.id, &self.primary)
    }

    fn sign_out_primary(&mut self) {
        self.shard.submit(self.by_primary(), self.shard.sign_out(&self.id, false)).unwrap();
    }

    fn lock(&mut self, locked: bool) {
        self.shard.by_operator(Command::Lock { account: self.id.clone(), locked }).unwrap();
    }

    fn audit_kinds(&self) -> Vec<AuditKind> {
        self.account().audit_trail.iter().map(|event| event.kind).collect()
    }

    /// Waits out the period, and asserts that completing then changes nothing.
    #[track_caller]
    fn assert_cannot_complete(&mut self, n: u8) {
        self.shard.sleep(WAIT_MS);
        let before = self.account();
        assert!(recovery_of(self.complete(n)).is_none_or(|recovery| recovery.has_objection));
        assert_eq!(self.account(), before);
    }
}

#[test]
fn completes_exactly_when_the_period_ends_and_only_once() {
    let (mut f, recovery) = Fixture::started();
    let before = f.account();
    f.shard.sleep(WAIT_MS - 1);
    assert_eq!((recovery_of(f.complete(NEW)), f.account()), (Some(recovery.clone()), before.clone()));

    f.shard.sleep(1);
    let Ok(Outcome::Replaced { session, tombstones, set_version, auth_epoch }) = f.complete(NEW) else { panic!() };
    let after = f.account();
    assert_eq!((set_version, auth_epoch), (before.set_version + 1, before.auth_epoch + 1));
    assert_eq!((after.record_version, &after.account_recovery), (before.record_version + 1, &None));
    let [laptop, new] = &after.sessions[..] else { panic!("{after:?}") };
    assert_eq!((laptop.as_ref(), new.id, new.seq, new.role), (&f.laptop, session, 3, Role::Primary));
    assert_eq!((new.device_key, &new.device), (key(NEW), &recovery.device));
    let tombstone = f.shard.tombstone(&f.id, &f.primary.id).unwrap();
    assert_eq!((tombstone.reason, &tombstone.actor), (EndReason::PrimaryReplaced, &Actor::Session(session)));
    assert_eq!(tombstones, [tombstone]);
    let Answer::Revoked { entries, .. } = f.shard.query(&Query::Revoked(0)) else { panic!() };
    assert_eq!(entries.iter().map(|(_, batch)| batch.sessions[0].session).collect::<Vec<_>>(), [f.primary.id]);
    assert_eq!(f.audit_kinds(), [AuditKind::RecoveryStarted, AuditKind::RecoveryCompleted]);

    f.shard.sleep(2 * RESULT_TTL_MS);
    assert!(matches!(f.complete(NEW), Ok(Outcome::Replaced { session: again, .. }) if again == session));
    assert_eq!(f.account(), after);
}

#[test]
fn ends_companions_only_if_asked_and_named() {
    let mut f = Fixture::new();
    f.shard.by_operator(Command::Pin { account: f.id.clone(), session: f.laptop.id, pinned: true }).unwrap();
    f.start(NEW, false);
    f.shard.sleep(WAIT_MS);
    let conflict = Err(Rejection::SetVersionConflict { current: f.account().set_version });
    assert_eq!(f.complete_ending(NEW, f.shard.live(&f.id)), conflict);

    f.start(NEW, true);
    f.shard.sleep(WAIT_MS);
    assert_eq!(f.complete(NEW), conflict);
    f.complete_ending(NEW, f.shard.live(&f.id)).unwrap();
    assert_eq!(f.account().sessions.len(), 1);
    assert_eq!(f.shard.tombstone(&f.id, &f.laptop.id).unwrap().reason, EndReason::PrimaryReplaced);
}

#[test]
fn only_an_identical_start_keeps_the_running_period() {
    let (mut f, first) = Fixture::started();
    f.shard.sleep(HOUR_MS);
    let before = f.account();
    assert_eq!(recovery_of(f.step(Principal::Key(key(NEW)), start_step(NEW, false, 1_000))), Some(first.clone()));
    assert_eq!(f.account(), before);
    for (n, end_companions) in [(NEW, true), (71, true)] {
        let next = f.start(n, end_companions);
        assert_eq!(next.ready_at_ms, f.shard.now() + WAIT_MS);
        assert_ne!(next.id, first.id);
        f.shard.sleep(HOUR_MS);
    }
    assert_eq!(recovery_of(f.object(&f.primary.clone(), first.id)), None, "an old id cancels nothing");
    f.assert_cannot_complete(NEW);
}

#[test]
fn retried_start_does_not_undo_an_objection() {
    let mut f = Fixture::new();
    let start = |wait_ms| {
        let command = Command::AccountRecovery { account: account(1), step: start_step(NEW, false, wait_ms) };
        invocation(request(5), Principal::Key(key(NEW)), command)
    };
    let recovery = recovery_of(f.shard.run(start(WAIT_MS))).unwrap();
    f.object(&f.primary.clone(), recovery.id).unwrap();
    // The retry reaches a node with another setting.
    assert_eq!(recovery_of(f.shard.run(start(1_000))), Some(recovery));
    f.assert_cannot_complete(NEW);
}

#[test]
fn any_live_session_can_object_until_completion() {
    for (is_primary, after_ms) in [(true, 0), (false, 0), (false, WAIT_MS)] {
        let (mut f, recovery) = Fixture::started();
        let by = if is_primary { f.primary.clone() } else { f.laptop.clone() };
        f.shard.sleep(after_ms);
        let stale = Principal::Session { session: by.id, key: by.device_key, auth_epoch: 0 };
        assert!(recovery_of(f.step(stale, AccountRecoveryStep::Cancel { recovery: recovery.id })).is_some());
        let objected = f.account();
        assert_eq!(objected.audit_trail.last().unwrap().actor, Actor::Session(by.id));
        assert!(recovery_of(f.object(&by, recovery.id)).is_some());
        assert_eq!(f.account(), objected);
        f.assert_cannot_complete(NEW);
        assert_eq!(f.start(NEW, false).ready_at_ms, f.shard.now() + WAIT_MS, "a new start waits in full");
    }
}

#[test]
fn log_order_decides_between_objection_and_completion() {
    for objection_is_first in [true, false] {
        let (mut f, recovery) = Fixture::started();
        f.shard.sleep(WAIT_MS);
        let command = |step| Command::AccountRecovery { account: f.id.clone(), step };
        let cancel = command(AccountRecoveryStep::Cancel { recovery: recovery.id });
        let complete = command(AccountRecoveryStep::Complete { device_key: key(NEW), ends: vec![f.primary.id] });
        let mut commands = vec![
            invocation(request(1), Principal::Key(key(NEW)), complete),
            invocation(request(2), f.shard.principal(&f.id, &f.laptop), cancel),
        ];
        let at = usize::from(!objection_is_first);
        commands.swap(1, at);
        let objection = recovery_of(f.shard.entry(0, commands).remove(at).0);
        let is_kept = f.shard.live(&f.id).contains(&f.primary.id);
        assert_eq!((objection.is_some(), is_kept), (objection_is_first, objection_is_first));
    }
}

#[test]
fn ended_sessions_and_other_principals_are_refused() {
    let (mut f, recovery) = Fixture::started();
    f.shard.by_operator(Command::Revoke { account: f.id.clone(), session: f.primary.id }).unwrap();
    f.shard.sleep(WAIT_MS);
    let before = f.account();
    assert_eq!(reply_name(&f.object(&f.primary.clone(), recovery.id)), "SessionEnded");
    for by in [operator(), Principal::Cluster, Principal::Key(key(71)), Principal::Token(f.laptop.id)] {
        let complete = AccountRecoveryStep::Complete { device_key: key(NEW), ends: Vec::new() };
        for step in [start_step(NEW, true, WAIT_MS), complete, AccountRecoveryStep::Cancel { recovery: recovery.id }] {
            let may_object = by == operator() && matches!(step, AccountRecoveryStep::Cancel { .. });
            assert!(may_object || f.step(by.clone(), step).is_err(), "{by:?}");
        }
    }
    assert_eq!(recovery_of(f.complete_ending(71, Vec::new())), None);
    assert_eq!(f.account(), before);
    // An account without a primary gets one.
    f.complete_ending(NEW, Vec::new()).unwrap();
    assert_eq!(f.account().sessions[1].role, Role::Primary);
}

#[test]
fn expires_a_week_after_it_became_ready() {
    let (mut f, recovery) = Fixture::started();
    f.shard.sleep(WAIT_MS + ACCOUNT_RECOVERY_READY_MS - 1);
    assert_eq!(f.account().account_recovery_status(&key(NEW), f.shard.now()), AccountRecoveryStatus::Ready(&recovery));
    f.shard.sleep(1);
    assert_eq!(f.account().pending_account_recovery(f.shard.now()), None);
    assert_eq!((recovery_of(f.complete(NEW)), recovery_of(f.object(&f.laptop.clone(), recovery.id))), (None, None));
}

#[test]
fn lock_cancels_it_and_refuses_a_new_one() {
    let (mut f, _) = Fixture::started();
    f.lock(true);
    assert_eq!(f.try_start(NEW, false), Err(Rejection::AccountLocked));
    f.lock(false);
    f.assert_cannot_complete(NEW);
    use AuditKind::{Locked, RecoveryCancelled, RecoveryStarted, Unlocked};
    assert_eq!(f.audit_kinds(), [RecoveryStarted, Locked, RecoveryCancelled, Unlocked]);
}

#[test]
fn replace_primary_cancels_it() {
    let (mut f, _) = Fixture::started();
    let account = f.id.clone();
    let device = Device::default();
    let ends = vec![f.primary.id];
    let replace = Command::ReplacePrimary { account, device_key: key(71), device, keep_companions: true, ends };
    f.shard.submit(f.shard.principal(&f.id, &f.primary), replace).unwrap();
    assert_eq!(f.audit_kinds(), [AuditKind::RecoveryStarted, AuditKind::RecoveryCancelled]);
    f.assert_cannot_complete(NEW);
}

#[test]
fn deleted_account_cannot_be_recovered() {
    let (mut f, _) = Fixture::started();
    f.shard.by_operator(Command::Delete { account: f.id.clone(), set_version: f.account().set_version }).unwrap();
    f.shard.sleep(WAIT_MS);
    assert_eq!([f.complete(NEW), f.try_start(NEW, false)].map(|reply| reply_name(&reply)), ["AccountNotFound"; 2]);
}

#[test]
fn linked_key_is_refused_at_both_steps() {
    let (mut f, _) = Fixture::started();
    assert_eq!(f.try_start(2, false), Err(Rejection::DeviceKeyAlreadyLinked { session: f.laptop.id }));
    let linked = f.shard.linked(&f.id, &f.primary, NEW);
    f.shard.sleep(WAIT_MS);
    assert_eq!(f.complete(NEW), Err(Rejection::DeviceKeyAlreadyLinked { session: linked.id }));
}

#[test]
fn waiting_period_and_device_are_bounded() {
    let mut f = Fixture::new();
    let min = ACCOUNT_RECOVERY_WAIT_MS_MIN;
    let max = ACCOUNT_RECOVERY_WAIT_MS_MAX;
    for (wait_ms, is_valid) in
        [(1, false), (min - 1, false), (min, true), (max, true), (max + 1, false), (u64::MAX, false)]
    {
        assert_eq!(f.step(Principal::Key(key(NEW)), start_step(NEW, false, wait_ms)).is_ok(), is_valid, "{wait_ms}");
    }
    let device = Device { display_name: vec![1; DISPLAY_NAME_BYTES_MAX + 1], ..Device::default() };
    let step = AccountRecoveryStep::Start { device_key: key(NEW), device, end_companions: false, wait_ms: min };
    assert_eq!(f.step(Principal::Key(key(NEW)), step), Err(Rejection::InvalidRequest("display_name")));
}

#[test]
fn migration_keeps_the_remaining_time() {
    for destination_ms in [0, 9_000 * HOUR_MS] {
        let (mut f, recovery) = Fixture::started();
        f.shard.sleep(HOUR_MS);
        f.shard.by_operator(Command::MoveHome { account: f.id.clone(), to: OTHER_REGION }).unwrap();
        let payload = AccountPayload::collect(&f.shard.memory, &f.id).unwrap().unwrap();
        let activate = MoveStep::Activate { account: f.id.clone(), home_epoch: payload.home_epoch };
        let mut destination = Shard::default();
        destination.skip_checks();
        destination.sleep(destination_ms);
        for step in [MoveStep::Stage(Box::new(payload)), activate] {
            destination.by_cluster(Command::Move(step)).unwrap();
        }
        let ready_at_ms = destination_ms + WAIT_MS - HOUR_MS;
        let expected =
            AccountRecovery { ready_at_ms, expires_at_ms: ready_at_ms + ACCOUNT_RECOVERY_READY_MS, ..recovery };
        assert_eq!(destination.account(&f.id).account_recovery.as_deref(), Some(&expected));
    }
}

/// Either copy could lack an objection that was acknowledged.
#[test]
fn neither_an_import_nor_a_disaster_recovery_keeps_it() {
    let (f, recovery) = Fixture::started();
    assert_eq!(recovered::account(f.account(), false).account_recovery, None);
    let Answer::Export(page) = f.shard.query(&Query::Export(None, None)) else { panic!() };
    let mut bundle: Bundle = page.bundles[0].clone();
    assert_eq!(bundle.account.account_recovery.replace(Box::new(recovery)), None);
    let mut other = Shard::default();
    other.skip_checks();
    other.by_operator(Command::Install { bundle: Box::new(bundle), claim: claim(2), home: REGION }).unwrap();
    assert_eq!(other.account(&f.id).account_recovery, None);
}

#[test]
fn steps_sign_the_documented_arguments() {
    let id = account(1);
    let recovery = AccountRecoveryId([5; 16]);
    let head = || Canonical::new("kindred/arguments/v1").bytes(id.as_bytes());
    let with_key = || head().bytes(key(NEW).as_bytes());
    let documented = include_str!("../../../../../docs/reference/encoding.md");
    for (step, arguments) in [
        (start_step(NEW, true, WAIT_MS), with_key().bytes(b"ios").bytes(b"").bytes(b"").u64(1)),
        (AccountRecoveryStep::Complete { device_key: key(NEW), ends: vec![unknown_session(1)] }, with_key()),
        (AccountRecoveryStep::Cancel { recovery }, head().bytes(recovery.as_bytes())),
        (AccountRecoveryStep::Approve { recovery }, head().bytes(recovery.as_bytes())),
    ] {
        let (method, hash) = step.signed_request(&id);
        assert!(hash == arguments.digest() && documented.contains(method), "{method}");
    }
}

#[test]
fn approval_by_the_primary_or_an_operator_ends_the_wait_but_no_session() {
    for is_operator in [false, true] {
        let (mut f, recovery) = Fixture::started();
        let (by, actor) = match is_operator {
            true => (operator(), Actor::Operator("ops".into())),
            false => (f.by_primary(), Actor::Session(f.primary.id)),
        };
        f.shard.sleep(HOUR_MS);
        let ready = recovery_of(f.approve(by.clone(), recovery.id));
        let ready_at_ms = HOUR_MS;
        let expires_at_ms = HOUR_MS + ACCOUNT_RECOVERY_READY_MS;
        assert_eq!(ready, Some(AccountRecovery { ready_at_ms, expires_at_ms, ..recovery }));
        let approved = f.account();
        let audited = approved.audit_trail.last().unwrap();
        assert_eq!((audited.kind, audited.value, &audited.actor), (AuditKind::RecoveryStarted, 0, &actor));
        assert_eq!(f.shard.live(&f.id), [f.primary.id, f.laptop.id]);

        f.shard.sleep(1);
        assert_eq!((recovery_of(f.approve(by, recovery.id)), f.account()), (ready, approved), "a repeat");
        assert!(matches!(f.complete(NEW), Ok(Outcome::Replaced { .. })));
        assert_eq!(f.account().primary().unwrap().device_key, key(NEW));
    }
}

#[test]
fn approval_needs_the_pending_id_and_the_current_epoch() {
    let (mut f, first) = Fixture::started();
    let second = f.start(71, true);
    let before = f.account();
    assert_eq!(recovery_of(f.approve(f.by_primary(), first.id)), None, "another device has started since");
    assert_eq!(f.approve(f.shard.principal(&f.id, &f.laptop), second.id), Err(Rejection::CallerNotAllowed));
    assert_eq!(f.approve(Principal::Key(key(71)), second.id), Err(Rejection::ProofInvalid));
    let stale = Principal::Session { session: f.primary.id, key: f.primary.device_key, auth_epoch: 0 };
    assert_eq!(f.approve(stale, second.id), Err(Rejection::EpochChanged { auth_epoch: before.auth_epoch }));
    assert_eq!(f.account(), before);

    f.shard.sleep(WAIT_MS + ACCOUNT_RECOVERY_READY_MS);
    assert_eq!((recovery_of(f.approve(f.by_primary(), second.id)), f.account()), (None, before), "it has expired");
}

#[test]
fn objection_wins_before_and_after_an_approval() {
    let (mut f, recovery) = Fixture::started();
    assert!(recovery_of(f.approve(f.by_primary(), recovery.id)).is_some());
    f.object(&f.laptop.clone(), recovery.id).unwrap();
    assert_eq!(recovery_of(f.approve(f.by_primary(), recovery.id)), None);
    f.assert_cannot_complete(NEW);
}

#[test]
fn approval_does_not_cover_another_choice_of_the_same_device() {
    let (mut f, recovery) = Fixture::started();
    f.approve(f.by_primary(), recovery.id).unwrap();
    assert_eq!(f.start(NEW, false).ready_at_ms, f.shard.now());
    assert_eq!(f.start(NEW, true).ready_at_ms, f.shard.now() + WAIT_MS);
}

#[test]
fn start_without_a_period_is_ready_at_once() {
    let mut f = Fixture::new();
    f.step(Principal::Key(key(NEW)), start_step(NEW, false, 0)).unwrap();
    assert_eq!(f.shard.live(&f.id), [f.primary.id, f.laptop.id]);
    assert!(matches!(f.complete(NEW), Ok(Outcome::Replaced { tombstones, .. }) if tombstones.len() == 1));
}

#[test]
fn only_the_first_recovery_after_a_sign_out_has_no_wait() {
    let mut f = Fixture::new();
    f.sign_out_primary();
    f.shard.sleep(HOUR_MS);
    assert_eq!(f.start(NEW, false).ready_at_ms, HOUR_MS);
    assert_eq!(f.account().audit_trail.last().unwrap().value, 0, "the audit trail has the actual period");
    assert!(matches!(f.complete_ending(NEW, Vec::new()), Ok(Outcome::Replaced { .. })));
    let after = f.account();
    assert_eq!((after.sessions[0].as_ref(), after.primary().unwrap().device_key), (&f.laptop, key(NEW)));
    assert_eq!((after.awaits_primary, f.start(71, false).ready_at_ms), (false, HOUR_MS + WAIT_MS));
}

#[test]
fn sign_out_cancels_a_recovery_that_had_started() {
    let (mut f, recovery) = Fixture::started();
    f.sign_out_primary();
    assert_eq!(f.audit_kinds(), [AuditKind::RecoveryStarted, AuditKind::RecoveryCancelled]);
    f.assert_cannot_complete(NEW);
    assert_ne!(f.start(NEW, false).id, recovery.id);
}

#[test]
fn login_from_before_an_operator_signed_out_all_sessions_starts_no_recovery() {
    let start = |f: &mut Fixture, login_age_ms| {
        let device_key = key(NEW);
        let device = Device::default();
        let wait_ms = 0;
        let step = AccountRecoveryStep::StartAfterLogin {
            device_key,
            device,
            end_companions: false,
            wait_ms,
            login_age_ms,
            is_undated: false,
        };
        f.step(Principal::Key(device_key), step).map(drop)
    };
    for (is_operator, end_companions) in [(false, true), (true, false), (true, true)] {
        let mut f = Fixture::new();
        let by = if is_operator { operator() } else { f.by_primary() };
        f.shard.submit(by, f.shard.sign_out(&f.id, end_companions)).unwrap();
        let expected = if is_operator && end_companions { Err(Rejection::InvalidRequest("login")) } else { Ok(()) };
        assert_eq!(start(&mut f, HOUR_MS), expected);
        assert_eq!(start(&mut f, 0), Ok(()));
        assert!(matches!(f.complete_ending(NEW, Vec::new()), Ok(Outcome::Replaced { .. })));
        assert_eq!(start(&mut f, HOUR_MS) == Err(Rejection::InvalidRequest("login")), expected.is_err());
    }
}

#[test]
fn account_awaits_a_primary_until_it_gets_one() {
    let mut f = Fixture::new();
    f.sign_out_primary();
    let recovery = f.start(NEW, true);
    f.object(&f.laptop.clone(), recovery.id).unwrap();
    f.shard.linked(&f.id, &f.laptop, 3);
    f.lock(true);
    assert_eq!(f.try_start(NEW, false), Err(Rejection::AccountLocked));
    f.lock(false);
    assert!(f.account().awaits_primary);

    let account = f.id.clone();
    let device = Device::default();
    let ends = Vec::new();
    let replace = Command::ReplacePrimary { account, device_key: key(71), device, keep_companions: true, ends };
    f.shard.by_operator(replace).unwrap();
    assert_eq!(f.start(NEW, false).ready_at_ms, WAIT_MS);
}

#[test]
fn primary_that_ended_in_another_way_is_replaced_only_after_the_wait() {
    for is_compromised in [false, true] {
        let mut f = Fixture::new();
        let account = f.id.clone();
        let session = f.primary.id;
        let end = if is_compromised { Command::Revoke { account, session } } else { unlink(&account, session) };
        f.shard.by_operator(end).unwrap();
        assert_eq!(f.start(NEW, false).ready_at_ms, WAIT_MS);
    }
}

/// Either copy could lack a later primary.
#[test]
fn neither_an_import_nor_a_disaster_recovery_waives_the_wait() {
    let mut f = Fixture::new();
    f.sign_out_primary();
    assert!(!recovered::account(f.account(), false).awaits_primary);
    let Answer::Export(mut page) = f.shard.query(&Query::Export(None, None)) else { panic!() };
    f.shard = Shard::default();
    let bundle = Box::new(page.bundles.remove(0));
    f.shard.by_operator(Command::Install { bundle, claim: claim(2), home: REGION }).unwrap();
    assert_eq!(f.start(NEW, false).ready_at_ms, WAIT_MS);
}
