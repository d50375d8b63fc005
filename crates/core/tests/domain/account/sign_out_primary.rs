//! SignOutPrimary ends exactly the sessions of the version that its caller read (I2).

use kindred_core::model::Actor;

use crate::support::*;

/// An account with a primary, a laptop and a pinned tablet.
struct Fixture {
    shard: Shard,
    id: AccountId,
    sessions: [Session; 3],
}

impl Fixture {
    fn new() -> Self {
        let (mut shard, id, primary) = Shard::with_account();
        let [laptop, tablet] = [2, 3].map(|n| shard.linked(&id, &primary, n));
        shard.by_operator(Command::Pin { account: id.clone(), session: tablet.id, pinned: true }).unwrap();
        Self { shard, id, sessions: [primary, laptop, tablet] }
    }

    fn by_primary(&self) -> Principal {
        self.shard.principal(&self.id, &self.sessions[0])
    }

    fn sign_out(&mut self, by: Principal, end_companions: bool) -> Reply {
        self.shard.submit(by, self.shard.sign_out(&self.id, end_companions))
    }

    fn reasons(&self) -> [Option<EndReason>; 3] {
        self.sessions.each_ref().map(|session| self.shard.tombstone(&self.id, &session.id).map(|it| it.reason))
    }
}

#[test]
fn companions_end_only_if_asked() {
    let [own, others, admin] = [EndReason::SelfLogout, EndReason::LogoutOthers, EndReason::AdminRevoked].map(Some);
    for (is_operator, end_companions, reasons) in [
        (false, false, [own, None, None]),
        (false, true, [own, others, others]),
        (true, false, [admin, None, None]),
        (true, true, [admin; 3]),
    ] {
        let mut f = Fixture::new();
        let before = f.shard.account(&f.id);
        let (by, actor) = match is_operator {
            true => (operator(), Actor::Operator("ops".into())),
            false => (f.by_primary(), Actor::Session(f.sessions[0].id)),
        };
        let reply = f.sign_out(by, end_companions);
        assert_eq!(f.reasons(), reasons);
        let tombstones: Vec<_> = f.sessions.iter().filter_map(|it| f.shard.tombstone(&f.id, &it.id)).collect();
        assert!(tombstones.iter().all(|tombstone| tombstone.actor == actor));
        let after = f.shard.account(&f.id);
        assert_eq!((&after.sessions[..], after.awaits_primary), (&before.sessions[tombstones.len()..], true));
        let set_version = before.set_version + 1;
        let auth_epoch = before.auth_epoch + 1;
        assert_eq!(reply, Ok(Outcome::EndedOthers { tombstones, set_version, auth_epoch }));
    }
}

#[test]
fn locked_primary_can_end_only_itself() {
    let mut f = Fixture::new();
    f.shard.by_operator(Command::Lock { account: f.id.clone(), locked: true }).unwrap();
    assert_eq!((f.sign_out(f.by_primary(), true), f.reasons()), (Err(Rejection::AccountLocked), [None; 3]));
    f.sign_out(f.by_primary(), false).unwrap();
    assert_eq!(f.reasons(), [Some(EndReason::SelfLogout), None, None]);
    f.sign_out(operator(), true).unwrap();
    let after = f.shard.account(&f.id);
    assert!(after.sessions.is_empty() && after.locked_at_ms.is_some());
}

#[test]
fn changed_set_is_a_conflict() {
    for end_companions in [false, true] {
        let mut f = Fixture::new();
        let outdated = f.shard.sign_out(&f.id, end_companions);
        f.shard.linked(&f.id, &f.sessions[0], 4);
        let before = f.shard.account(&f.id);
        let conflict = Err(Rejection::SetVersionConflict { current: before.set_version });
        assert_eq!((f.shard.submit(f.by_primary(), outdated), f.shard.account(&f.id)), (conflict, before));
    }
}

#[test]
fn retry_gets_the_first_reply_and_spares_the_next_primary() {
    let mut f = Fixture::new();
    let send = |f: &mut Fixture, end_companions| {
        f.shard.run(invocation(request(7), operator(), f.shard.sign_out(&f.id, end_companions)))
    };
    let first = send(&mut f, false).unwrap();
    let account = f.id.clone();
    let device = Device::default();
    let ends = Vec::new();
    let replace = Command::ReplacePrimary { account, device_key: key(9), device, keep_companions: true, ends };
    f.shard.by_operator(replace).unwrap();
    let before = f.shard.account(&f.id);
    assert_eq!([send(&mut f, false), send(&mut f, true)], [Ok(first), Err(Rejection::RequestIdReused)]);
    assert_eq!(f.shard.account(&f.id), before);
}

#[test]
fn earlier_approvals_and_the_old_key_no_longer_work() {
    let mut f = Fixture::new();
    let ticket = ticket_id(4, 1);
    let before = f.shard.account(&f.id);
    let pending = link(ticket, 4, approval(&before, &f.sessions[1], &ticket, 4));
    f.sign_out(f.by_primary(), false).unwrap();
    assert_eq!(f.shard.by_cluster(pending), refused(Rejection::EpochChanged { auth_epoch: before.auth_epoch + 1 }));
    assert_eq!(reply_name(&f.sign_out(f.by_primary(), true)), "SessionEnded");
    assert_eq!(f.shard.live(&f.id).len(), 2);
}

#[test]
fn without_a_primary_only_an_operator_can_waive_the_wait() {
    let mut f = Fixture::new();
    f.shard.by_operator(Command::Revoke { account: f.id.clone(), session: f.sessions[0].id }).unwrap();
    f.shard.pass_quarantine();
    let before = f.shard.account(&f.id);
    for end_companions in [false, true] {
        let laptop = f.shard.principal(&f.id, &f.sessions[1]);
        assert_eq!(f.sign_out(laptop, end_companions), Err(Rejection::CallerNotAllowed));
    }
    let tombstones = Vec::new();
    let set_version = before.set_version;
    let auth_epoch = before.auth_epoch + 1;
    assert_eq!(f.sign_out(operator(), false), Ok(Outcome::EndedOthers { tombstones, set_version, auth_epoch }));
    assert_eq!(f.shard.account(&f.id), Account { auth_epoch, awaits_primary: true, ..before });
}
