//! A session ends at its lifetime (I51), and so does what it has approved (I52).

use kindred_core::account::activity::{IdleAction, due_action};
use kindred_core::limits::{SESSION_LIFETIME_MS_MAX, TICK_EXPIRIES_MAX};
use kindred_core::model::Actor;
use kindred_core::state_machine::apply::link_command;
use kindred_core::state_machine::signed_request::of_command;

use crate::support::*;

fn timers(shard: &Shard) -> usize {
    shard.count(|key| matches!(key, Key::Timer(_, Timer::SessionExpiry(..))))
}

/// Opens and scans a ticket in `region`. Returns it, and its approval without a lifetime.
fn scanned(shard: &mut Shard, region: RegionIndex, asked_ms: u64) -> (TicketId, Invocation) {
    let id = TicketId::compose(region, Slot::of(key(2).as_bytes()), &key(2), &request(1));
    let mut opening = open(2, 1);
    let Command::Open { ticket, session_lifetime_ms, .. } = &mut opening.command else { panic!("expected Open") };
    *ticket = id;
    *session_lifetime_ms = asked_ms;
    shard.run(opening).unwrap();
    let account = shard.account(&account(1));
    let primary = account.primary().unwrap();
    let by = session_principal(&account, primary);
    shard.submit(by.clone(), Command::Scan { ticket: id, scan: scan(&account, primary) }).unwrap();
    (id, invocation(request(2), by, approve(id, approval(&account, primary, &id, 2))))
}

fn asking(invocation: &Invocation, lifetime_ms: u64) -> Invocation {
    Invocation { command: with_lifetime(invocation.command.clone(), lifetime_ms), ..invocation.clone() }
}

#[test]
fn session_expires_on_time_even_if_pinned_and_locked() {
    let (mut shard, id, primary) = Shard::at_version_4();
    let session = shard.joined(&id, 2, HOUR_MS).id;
    shard.by_operator(Command::Pin { account: id.clone(), session, pinned: true }).unwrap();
    shard.by_operator(Command::Lock { account: id.clone(), locked: true }).unwrap();
    shard.sleep(HOUR_MS - 1);
    shard.tick(1);
    assert_eq!(shard.live(&id), [primary.id, session]);
    shard.sleep(1);
    shard.tick(1);
    let tombstone = shard.tombstone(&id, &session).unwrap();
    assert_eq!((tombstone.reason, tombstone.actor), (EndReason::SessionExpired, Actor::Session(session)));
    assert_eq!((shard.live(&id), timers(&shard)), (vec![primary.id], 0));
}

/// The OpenID Connect provider's sessions never renew a token, however much their apps are used.
#[test]
fn idle_sweep_leaves_a_session_with_a_lifetime_alone() {
    let (mut shard, id, _) = Shard::at_version_4();
    let idle_ms = SESSION_LIFETIME_MS_MAX / 2;
    assert_eq!(due_action(&shard.joined(&id, 2, SESSION_LIFETIME_MS_MAX), idle_ms), IdleAction::Nothing);
    assert_ne!(due_action(&shard.joined(&id, 3, 0), idle_ms), IdleAction::Nothing);
}

#[test]
fn shorter_lifetime_wins_with_and_without_a_saga() {
    for region in [REGION, OTHER_REGION] {
        for [asked, approved, expected] in [[0, 0, 0], [2, 0, 2], [0, 3, 3], [2, 3, 2], [3, 2, 2]] {
            let (mut shard, id, _) = Shard::at_version_4();
            let (ticket, approval) = scanned(&mut shard, region, asked * HOUR_MS);
            shard.run(asking(&approval, approved * HOUR_MS)).unwrap();
            if let Some(link) = link_command(&shard.ticket(&ticket)) {
                shard.run(link).unwrap();
            }
            assert_eq!(shard.account(&id).sessions[1].lifetime_ms, expected * HOUR_MS);
        }
    }
}

#[test]
fn lifetime_is_bounded_signed_and_fixed_by_the_approval() {
    let (mut shard, ..) = Shard::at_version_4();
    let (_, approval) = scanned(&mut shard, OTHER_REGION, 0);
    for step in [&open(3, 1), &approval] {
        for invalid_ms in [999, SESSION_LIFETIME_MS_MAX + 1] {
            let reply = shard.clone().run(asking(step, invalid_ms));
            assert_eq!(reply, Err(Rejection::InvalidRequest("session_lifetime_ms")));
        }
        assert_ne!(of_command(&asking(step, HOUR_MS).command, None), of_command(&step.command, None));
        shard.run(step.clone()).unwrap();
        assert_eq!(shard.run(asking(step, HOUR_MS)), Err(Rejection::RequestIdReused));
    }
    let late = Invocation { request: request(3), ..asking(&approval, HOUR_MS) };
    assert_eq!(shard.run(late), Err(Rejection::TicketAlreadyUsed));
}

#[test]
fn temporary_session_cannot_approve_a_longer_one() {
    let (mut shard, id, primary) = Shard::at_version_4();
    let kiosk = shard.joined(&id, 2, 2 * HOUR_MS);
    shard.sleep(HOUR_MS);
    assert_eq!(shard.linked(&id, &kiosk, 3).expires_at_ms, kiosk.expires_at_ms);
    // The kiosk is overdue, but no Tick has ended it yet.
    shard.sleep(HOUR_MS);
    receipt(&shard.link(&id, &kiosk, 4, ApprovalKind::LinkReplacing(kiosk.id)));
    shard.sleep(1);
    shard.tick(1);
    assert_eq!(shard.live(&id), [primary.id]);
}

#[test]
fn earlier_end_removes_the_timer() {
    let (mut shard, id, _) = Shard::at_version_4();
    let [first, _] = [2, 3].map(|n| shard.joined(&id, n, HOUR_MS));
    shard.by_operator(unlink(&id, first.id)).unwrap();
    assert_eq!(timers(&shard), 1);
    shard.delete(&id);
    assert_eq!(timers(&shard), 0);
}

#[test]
fn tick_ends_a_bounded_number_of_sessions() {
    let (mut shard, ..) = Shard::at_version_4();
    shard.skip_checks();
    for n in (2..u8::MAX).take(TICK_EXPIRIES_MAX + 1) {
        shard.joined(&account(n), n, 1_000);
    }
    shard.sleep(1_000);
    for left in [1, 0] {
        shard.tick(1);
        assert_eq!(timers(&shard), left);
    }
}
