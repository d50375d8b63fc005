//! The rules of cluster version 5 for devices that have lost their access.

use kindred_core::account::account_recovery::AccountRecoveryStep;
use kindred_core::model::KeyFloor;

use crate::support::*;

const WAIT_MS: u64 = 72 * HOUR_MS;
const OLD_LOGIN: Result<u64, Rejection> = Err(Rejection::InvalidRequest("login"));

/// Starts a recovery with `key(9)`, and returns the time until it is ready.
fn start(shard: &mut Shard, id: &AccountId, login_age_ms: u64, is_undated: bool) -> Result<u64, Rejection> {
    let step = AccountRecoveryStep::StartAfterLogin {
        device_key: key(9),
        device: Device::default(),
        end_companions: false,
        wait_ms: WAIT_MS,
        login_age_ms,
        is_undated,
    };
    shard.submit(Principal::Key(key(9)), Command::AccountRecovery { account: id.clone(), step })?;
    Ok(shard.account(id).account_recovery.unwrap().ready_at_ms - shard.now())
}

fn by(shard: &mut Shard, id: &AccountId, session: &Session, command: Command) -> Reply {
    let auth_epoch = shard.account(id).auth_epoch;
    shard.submit(Principal::Session { session: session.id, key: session.device_key, auth_epoch }, command)
}

fn log_out(shard: &mut Shard, id: &AccountId, primary: &Session) {
    let command = shard.sign_out(id, false);
    by(shard, id, primary, command).unwrap();
}

#[test]
fn a_removed_phone_loses_its_login_and_its_recovery_and_the_wait_stays() {
    let removals: [fn(AccountId, SessionId) -> Command; 3] = [
        |account, session| Command::Unlink { account, session },
        |account, session| Command::Revoke { account, session },
        |account, _| Command::SignOutPrimary { account, end_companions: false, set_version: 1, keeps_wait: true },
    ];
    for removal in removals {
        let (mut shard, id, primary) = Shard::at_version_5();
        start(&mut shard, &id, 0, false).unwrap();
        shard.by_operator(removal(id.clone(), primary.id)).unwrap();
        assert_eq!(shard.account(&id).account_recovery, None);
        assert_eq!(start(&mut shard, &id, HOUR_MS, false), OLD_LOGIN);
        assert_eq!(start(&mut shard, &id, 0, false), Ok(WAIT_MS));
    }
}

#[test]
fn after_a_logout_any_later_login_skips_the_wait() {
    let (mut shard, id, primary) = Shard::at_version_5();
    let laptop = shard.linked(&id, &primary, 2);
    by(&mut shard, &id, &primary, unlink(&id, laptop.id)).unwrap();
    log_out(&mut shard, &id, &primary);
    assert_eq!(start(&mut shard, &id, HOUR_MS, false), OLD_LOGIN);
    assert_eq!(start(&mut shard, &id, 0, true), Ok(0));
}

#[test]
fn after_a_revocation_only_a_dated_login_skips_the_wait() {
    let (mut shard, id, primary) = Shard::at_version_5();
    log_out(&mut shard, &id, &primary);
    shard.by_operator(Command::RevokeAccess { account: id.clone(), end_companions: false, set_version: 0 }).unwrap();
    assert_eq!(start(&mut shard, &id, 0, true), Ok(WAIT_MS));
    assert_eq!(start(&mut shard, &id, 0, false), Ok(0));
}

#[test]
fn an_operators_waiver_holds_for_an_undated_login_but_no_earlier_one() {
    let (mut shard, id, _) = Shard::at_version_5();
    shard.by_operator(shard.sign_out(&id, true)).unwrap();
    assert_eq!(start(&mut shard, &id, HOUR_MS, false), OLD_LOGIN);
    assert_eq!(start(&mut shard, &id, 0, true), Ok(0));
}

#[test]
fn a_stolen_phone_cannot_join_with_an_undated_login() {
    let (mut shard, id, primary) = Shard::at_version_5();
    shard.by_operator(Command::Revoke { account: id.clone(), session: primary.id }).unwrap();
    assert_eq!(shard.join(Join { is_login_undated: true, ..join_request(&id, 2) }), Err(Rejection::StepUpRequired));
}

#[test]
fn unlinking_a_companion_cancels_a_recovery_only_if_it_had_a_login() {
    let (mut shard, id, primary) = Shard::at_version_5();
    let linked = shard.linked(&id, &primary, 2);
    let joined = shard.joined(&id, 3, 0);
    start(&mut shard, &id, 0, false).unwrap();
    by(&mut shard, &id, &primary, unlink(&id, linked.id)).unwrap();
    assert!(shard.account(&id).account_recovery.is_some());
    by(&mut shard, &id, &primary, unlink(&id, joined.id)).unwrap();
    assert_eq!(shard.account(&id).account_recovery, None);
}

#[test]
fn after_a_sign_out_an_undated_join_needs_an_approval_if_anyone_can_give_one() {
    let (mut shard, id, primary) = Shard::at_version_5();
    let undated = |n| Join { is_login_undated: true, ..join_request(&id, n) };
    let Ok(Outcome::Session(joined)) = shard.join(undated(2)) else { panic!("the first join was refused") };
    by(&mut shard, &id, &primary, unlink(&id, joined.id)).unwrap();
    assert_eq!(shard.join(undated(3)), Err(Rejection::StepUpRequired));
    shard.joined(&id, 4, 0);
    log_out(&mut shard, &id, &primary);
    assert!(shard.join(undated(3)).is_ok());
}

#[test]
fn a_companion_approves_only_after_its_quarantine() {
    let (mut shard, id, primary) = Shard::at_version_5();
    let laptop = shard.linked(&id, &primary, 2);
    let refusal = TicketOutcome::Refused(Rejection::QuarantinedActor { until_ms: laptop.quarantine_until_ms });
    assert_eq!(shard.link(&id, &laptop, 3, ApprovalKind::Link), Ok(Outcome::Decided(refusal)));
    shard.pass_quarantine();
    shard.linked(&id, &laptop, 3);
}

#[test]
fn a_rotation_publishes_a_floor_for_its_session() {
    let (mut shard, id, primary) = Shard::at_version_5();
    let rotate = Command::RotateDeviceKey { account: id.clone(), session: primary.id, device_key: key(7) };
    by(&mut shard, &id, &primary, rotate).unwrap();
    let (_, batch) = shard.memory.revoked(0, 9).unwrap().remove(0);
    assert_eq!(batch.key_floors, [KeyFloor { session: primary.id, key_generation: 2 }]);
}

#[test]
fn an_outage_counts_towards_a_lifetime() {
    let (mut shard, id, _) = Shard::at_version_5();
    let short = shard.joined(&id, 2, HOUR_MS);
    let long = shard.joined(&id, 3, 3 * HOUR_MS);
    shard.outage_ms = 2 * HOUR_MS;
    shard.by_cluster(Command::Tick).unwrap();
    let account = shard.account(&id);
    assert_eq!([short, long].map(|it| account.session(&it.id).is_some()), [false, true]);
    let timers = shard.memory.timers(u64::MAX, usize::MAX).unwrap();
    assert_eq!(timers.iter().filter(|(_, timer)| matches!(timer, Timer::SessionExpiry(..))).count(), 2);
}
