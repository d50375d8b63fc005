//! Checks every cell of the permission table against `apply`, on both unlocked and locked accounts.

use std::collections::BTreeSet;

use crate::support::*;
use kindred_core::account::account_recovery::AccountRecoveryStep;
use kindred_core::account::permissions::{
    Action, ActorKind, Rule, TABLE, Target, is_allowed_while_locked, is_for_operators, rule,
};
use kindred_core::id::AccountRecoveryId;
use kindred_core::model::{Actor, Role};

/// An account with a primary and two companions of each kind (established, pinned, quarantined), so that actor and
/// target can differ.
struct Fixture {
    shard: Shard,
    id: AccountId,
    primary: Session,
    established: [Session; 2],
    pinned: [Session; 2],
    quarantined: [Session; 2],
}

impl Fixture {
    fn new() -> Self {
        let (mut shard, id, primary) = Shard::with_account();
        shard.by_operator(Command::SetLimit { account: id.clone(), limit: 9 }).unwrap();
        let established = [10, 11].map(|n| shard.linked(&id, &primary, n));
        let pinned = [12, 13].map(|n| {
            let session = shard.linked(&id, &primary, n).id;
            match shard.by_operator(Command::Pin { account: id.clone(), session, pinned: true }) {
                Ok(Outcome::Changed { session, .. }) => *session,
                other => panic!("{other:?}"),
            }
        });
        shard.pass_quarantine();
        let quarantined = [14, 15].map(|n| shard.linked(&id, &primary, n));
        Self { shard, id, primary, established, pinned, quarantined }
    }

    /// Locks the account. Later principals use the new epoch, so only the lock can reject them.
    fn lock(&mut self) {
        let lock = Command::Lock { account: self.id.clone(), locked: true };
        self.shard.by_operator(lock).unwrap();
        assert!(self.shard.account(&self.id).locked_at_ms.is_some());
    }

    fn target(&self, target: Target) -> Option<Session> {
        match target {
            Target::Whole => None,
            Target::Primary => Some(self.primary.clone()),
            Target::Companion => Some(self.established[0].clone()),
            Target::Pinned => Some(self.pinned[0].clone()),
        }
    }

    /// The session that represents this actor; `None` for actors without one.
    fn session(&self, actor_kind: ActorKind, target: Target) -> Option<Session> {
        match actor_kind {
            ActorKind::Itself => self.target(target),
            ActorKind::Quarantined => Some(self.quarantined[0].clone()),
            ActorKind::Companion => Some(self.established[1].clone()),
            ActorKind::Primary => Some(self.primary.clone()),
            ActorKind::Operator | ActorKind::Key | ActorKind::Cluster => None,
        }
    }

    fn principal(&self, actor_kind: ActorKind, target: Target) -> Principal {
        match (actor_kind, self.session(actor_kind, target)) {
            (_, Some(session)) => self.shard.principal(&self.id, &session),
            (ActorKind::Operator, None) => operator(),
            (ActorKind::Key, None) => Principal::Key(key(99)),
            (_, None) => Principal::Cluster,
        }
    }

    /// The command for the action; `None` for actions that are tested elsewhere.
    fn command(&self, action: Action, target: Target, by: Option<&Session>) -> Option<Command> {
        let account = self.shard.account(&self.id);
        let id = self.id.clone();
        let set_version = account.set_version;
        let session = self.target(target).map(|s| s.id);
        Some(match action {
            Action::Unlink => Command::Unlink { account: id, session: session? },
            Action::Revoke => Command::Revoke { account: id, session: session? },
            Action::Pin => Command::Pin { account: id, session: session?, pinned: target != Target::Pinned },
            Action::RotateDeviceKey => Command::RotateDeviceKey { account: id, session: session?, device_key: key(77) },
            Action::SetLimit => Command::SetLimit { account: id, limit: 8 },
            Action::SetName => Command::SetName { account: id, name: "Ann".into() },
            // See the `join` tests.
            Action::Join => return None,
            Action::Lock => Command::Lock { account: id, locked: account.locked_at_ms.is_none() },
            Action::MoveHome => Command::MoveHome { account: id, to: OTHER_REGION },
            Action::Delete => Command::Delete { account: id, set_version },
            Action::UnlinkOthers => {
                Command::UnlinkOthers { account: id, keep: by.map_or(self.primary.id, |s| s.id), set_version }
            }
            Action::ReplacePrimary => {
                let device = Device::default();
                let ends = account.sessions.iter().map(|s| s.id).collect();
                Command::ReplacePrimary { account: id, device_key: key(77), device, keep_companions: false, ends }
            }
            Action::SignOutPrimary => self.shard.sign_out(&id, target == Target::Whole),
            Action::RevokeAccess => {
                let set_version = self.shard.account(&id).set_version;
                Command::RevokeAccess { account: id, end_companions: true, set_version }
            }
            Action::ApproveRecovery => {
                let step = AccountRecoveryStep::Approve { recovery: AccountRecoveryId([1; 16]) };
                Command::AccountRecovery { account: id, step }
            }
            // See the `account_recovery` tests.
            Action::RecoverAccount | Action::ObjectToRecovery => return None,
            // These need other fixtures: see the `import`, `region_keys`, `registry`, `activity`, `connections` and
            // `suspensions` tests.
            Action::Install
            | Action::RotateKeys
            | Action::PlaceNodes
            | Action::Sweep
            | Action::Connect
            | Action::Handoff
            | Action::Suspend => return None,
            Action::Link | Action::LinkReplacing | Action::Decide | Action::Begin | Action::Bookkeeping => return None,
        })
    }

    fn live(&self) -> BTreeSet<SessionId> {
        match self.shard.memory.records.get(&Key::Account(self.id.clone())) {
            Some(_) => self.shard.account(&self.id).sessions.iter().map(|s| s.id).collect(),
            None => BTreeSet::new(),
        }
    }

    fn reason_of(&self, session: &SessionId) -> EndReason {
        let tombstone = self.shard.tombstone(&self.id, session).map(|t| t.reason);
        tombstone.or(self.shard.stub(&self.id, session).map(|s| s.reason)).expect("the session has ended")
    }
}

fn expected_rejection(cell: Rule) -> &'static str {
    match cell {
        Rule::Deny => "CallerNotAllowed",
        Rule::Quarantine => "QuarantinedActor",
        Rule::IsPinned => "SessionPinned",
        Rule::NoProof => "ProofInvalid",
        Rule::Allow | Rule::Ends(_) | Rule::Skip => "",
    }
}

fn name_of(reply: &Reply) -> String {
    match reply {
        Ok(Outcome::Decided(TicketOutcome::Refused(rejection))) | Err(rejection) => rejection_name(rejection),
        Ok(_) => String::new(),
    }
}

/// Actions on one session or on the whole account, which end at most their target.
#[test]
fn single_target_actions_follow_the_table() {
    let whole = [Action::SetLimit, Action::SetName, Action::Lock, Action::MoveHome, Action::ApproveRecovery];
    let single = [Action::Unlink, Action::Revoke, Action::Pin, Action::RotateDeviceKey, Action::SignOutPrimary];
    let single: Vec<_> = single.into_iter().chain(whole).collect();
    let mut cells = 0;
    for (action, target, locked, actor_kind) in combinations(&single) {
        let mut fixture = Fixture::new();
        let by = fixture.session(actor_kind, target);
        // Skip impossible cells: an account is not a session, and some actions apply only to accounts.
        let is_whole = target == Target::Whole;
        if (actor_kind == ActorKind::Itself && is_whole) || (whole.contains(&action) && !is_whole) {
            continue;
        }
        // A sign-out that also ends companions has several targets.
        if action == Action::SignOutPrimary && target != Target::Primary {
            continue;
        }
        // The primary acting on itself uses the `Itself` column.
        let actor_kind =
            if actor_kind == ActorKind::Primary && target == Target::Primary { ActorKind::Itself } else { actor_kind };
        if locked {
            fixture.lock();
        }
        let Some(command) = fixture.command(action, target, by.as_ref()) else { continue };
        let principal = fixture.principal(actor_kind, target);
        let before = fixture.live();
        let reply = fixture.shard.submit(principal, command);
        let gone: Vec<_> = before.difference(&fixture.live()).copied().collect();
        let cell = rule(action, target, actor_kind);
        let context = format!("{actor_kind:?} {action:?} {target:?}, locked {locked}: {reply:?}");
        let refused = match expected_rejection(cell) {
            "" if locked && !is_allowed_while_locked(action, actor_kind) => "AccountLocked",
            refused => refused,
        };
        assert_eq!(name_of(&reply), refused, "{context}");
        match cell {
            Rule::Ends(reason) if refused.is_empty() => {
                let named = fixture.target(target).unwrap().id;
                assert_eq!(gone, [named], "{context}");
                assert_eq!(fixture.reason_of(&named), reason, "{context}");
                let actor = fixture.shard.tombstone(&fixture.id, &named).unwrap().actor;
                assert_eq!(actor, by.map_or(Actor::Operator("ops".into()), |s| Actor::Session(s.id)), "{context}");
            }
            _ => assert!(gone.is_empty(), "{context}"),
        }
        cells += 1;
    }
    assert!(cells > 150, "{cells}");
}

/// Actions that end several sessions: whether they are allowed, which sessions end, and with what reason.
#[test]
fn multi_target_actions_follow_the_table() {
    let actions =
        [Action::UnlinkOthers, Action::ReplacePrimary, Action::Delete, Action::SignOutPrimary, Action::RevokeAccess];
    for (action, target, locked, actor_kind) in combinations(&actions) {
        if actor_kind == ActorKind::Itself || target != Target::Whole {
            continue;
        }
        let mut fixture = Fixture::new();
        let by = fixture.session(actor_kind, Target::Whole);
        if locked {
            fixture.lock();
        }
        let command = fixture.command(action, Target::Whole, by.as_ref()).unwrap();
        let principal = fixture.principal(actor_kind, Target::Whole);
        let before = fixture.shard.account(&fixture.id);
        let reply = fixture.shard.submit(principal, command);
        let context = format!("{actor_kind:?} {action:?}, locked {locked}: {reply:?}");
        let refused = match expected_rejection(rule(action, Target::Whole, actor_kind)) {
            "" if locked && !is_allowed_while_locked(action, actor_kind) => "AccountLocked",
            refused => refused,
        };
        assert_eq!(name_of(&reply), refused, "{context}");
        let live = fixture.live();
        for session in &before.sessions {
            let column = if by.as_ref().is_some_and(|s| s.id == session.id) { ActorKind::Itself } else { actor_kind };
            let cell = rule(action, Target::of(Some(session)), column);
            match cell {
                Rule::Ends(reason) if refused.is_empty() => {
                    assert!(!live.contains(&session.id), "{context}: {cell:?}");
                    assert_eq!(fixture.reason_of(&session.id), reason, "{context}");
                }
                _ => assert!(live.contains(&session.id), "{context}: {cell:?}"),
            }
        }
    }
}

#[test]
fn links_follow_the_table() {
    for (action, target, locked, actor_kind) in combinations(&[Action::Link, Action::LinkReplacing]) {
        let mut fixture = Fixture::new();
        fixture.shard.has_removal_rules = true;
        let Some(approver) = fixture.session(actor_kind, target) else { continue };
        let kind = match (action, fixture.target(target)) {
            (Action::Link, None) => ApprovalKind::Link,
            (Action::LinkReplacing, Some(victim)) => ApprovalKind::LinkReplacing(victim.id),
            _ => continue,
        };
        let actor_kind =
            if actor_kind == ActorKind::Primary && target == Target::Primary { ActorKind::Itself } else { actor_kind };
        if locked {
            fixture.lock();
        }
        let id = fixture.id.clone();
        let before = fixture.live();
        let reply = fixture.shard.link(&id, &approver, 50, kind);
        let cell = rule(action, target, actor_kind);
        let context = format!("{actor_kind:?} {action:?} {target:?}, locked {locked}: {reply:?}");
        let refused = match expected_rejection(cell) {
            // Permission to link is checked first.
            _ if approver.quarantine_until_ms > fixture.shard.now() => "QuarantinedActor",
            _ if locked => "AccountLocked",
            refused => refused,
        };
        assert_eq!(name_of(&reply), refused, "{context}");
        let gone: Vec<_> = before.difference(&fixture.live()).copied().collect();
        match (kind, cell) {
            (ApprovalKind::LinkReplacing(victim), Rule::Ends(reason)) if refused.is_empty() => {
                assert_eq!((gone, fixture.reason_of(&victim)), (vec![victim], reason), "{context}");
            }
            _ => assert!(gone.is_empty(), "{context}"),
        }
    }
}

#[test]
fn table_is_complete() {
    let mut rows = BTreeSet::new();
    for (action, target, cells) in TABLE {
        assert!(rows.insert((*action, *target)), "two rows for {action:?} {target:?}");
        for (actor_kind, cell) in ActorKind::ALL.iter().zip(cells) {
            assert_eq!(rule(*action, *target, *actor_kind), *cell);
        }
    }
    for action in Action::ALL {
        assert!(rows.iter().any(|(of, _)| *of == action), "{action:?} has no row");
    }
}

#[test]
fn table_covers_all_reasons_and_upholds_invariants() {
    let ends = |action, target, actor_kind| match rule(action, target, actor_kind) {
        Rule::Ends(reason) => Some(reason),
        _ => None,
    };
    // An expiry has no actor, and so no row.
    let mut reasons = BTreeSet::from([EndReason::SessionExpired]);
    for action in Action::ALL {
        for target in Target::ALL {
            for actor_kind in ActorKind::ALL {
                let Some(reason) = ends(action, target, actor_kind) else { continue };
                reasons.insert(reason);
                assert_ne!(target, Target::Whole);
                // I20: a quarantined session ends only itself.
                assert_ne!(actor_kind, ActorKind::Quarantined, "{action:?}");
                // I27: a key without a session ends sessions only by completing an account recovery.
                if action == Action::RecoverAccount {
                    assert_eq!((actor_kind, reason), (ActorKind::Key, EndReason::PrimaryReplaced));
                    continue;
                }
                // Ending a session needs a proof or an operator.
                assert!(!matches!(actor_kind, ActorKind::Key | ActorKind::Cluster), "{action:?}");
                if target == Target::Primary && actor_kind != ActorKind::Operator {
                    // Only the primary can end itself, and only by replacement, account deletion or its sign-out.
                    let is_own = matches!(action, Action::ReplacePrimary | Action::Delete | Action::SignOutPrimary);
                    assert!(actor_kind == ActorKind::Itself && is_own, "{action:?} {actor_kind:?}");
                }
                if target == Target::Pinned {
                    assert_ne!(actor_kind, ActorKind::Companion, "{action:?}: a sibling ends a pinned session");
                }
            }
        }
    }
    assert_eq!(reasons.into_iter().collect::<Vec<_>>(), {
        let mut all = EndReason::ALL.to_vec();
        all.sort();
        all
    });
    assert!(
        !is_for_operators(Action::Decide) && !is_for_operators(Action::Bookkeeping) && is_for_operators(Action::Lock)
    );
}

#[test]
fn target_is_derived_from_the_session() {
    let fixture = Fixture::new();
    assert_eq!(Target::of(Some(&fixture.primary)), Target::Primary);
    assert_eq!(Target::of(Some(&fixture.established[0])), Target::Companion);
    assert_eq!(Target::of(Some(&fixture.pinned[0])), Target::Pinned);
    assert_eq!(Target::of(None), Target::Whole);
    let pinned_primary = Session { role: Role::Primary, pinned: true, ..fixture.pinned[0].clone() };
    assert_eq!(Target::of(Some(&pinned_primary)), Target::Primary);
}

fn combinations(actions: &[Action]) -> Vec<(Action, Target, bool, ActorKind)> {
    let mut all = Vec::new();
    for action in actions {
        for target in Target::ALL {
            for locked in [false, true] {
                all.extend(ActorKind::ALL.into_iter().map(|actor_kind| (*action, target, locked, actor_kind)));
            }
        }
    }
    all
}

#[test]
fn rejection_names_the_pinned_session() {
    let mut fixture = Fixture::new();
    let by = fixture.principal(ActorKind::Companion, Target::Whole);
    let session = fixture.pinned[0].id;
    let reply = fixture.shard.submit(by, unlink(&fixture.id, session));
    assert_eq!(reply, Err(Rejection::SessionPinned { session }));
}
