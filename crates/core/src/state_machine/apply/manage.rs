//! Account management: set limit or name, lock, pin, rotate a device key, replace or sign out the primary, delete.

use super::account::actor_of;
use super::{Origin, StepResult, Tx};
use crate::account::event_log::EventKind;
use crate::account::name;
use crate::account::permissions::{self, Permission};
use crate::id::{AccountId, PublicKey, SessionId};
use crate::limits;
use crate::model::{
    Account, Actor, AuditEvent, AuditKind, Deletion, Rejection, Role, Session, SharedSession, Stub, TokenFloor,
    Tombstone, oversized_field,
};
use crate::mutant;
use crate::outcome::{Aggregate, Effect, Outcome};
use crate::state::{Key, Record, Timer, key_hash};
use crate::state_machine::command::{Command, Invocation};

impl Tx<'_> {
    /// Sets the account's companion limit. Lowering it ends no session.
    pub(super) fn set_limit(&mut self, invocation: &Invocation, id: &AccountId, limit: u32) -> StepResult {
        let (before, _) = match self.authorize(invocation, id, None)? {
            Ok(authorized) => authorized,
            Err(rejection) => return Ok(Err(rejection)),
        };
        if !(limits::COMPANION_LIMIT_MIN..=limits::COMPANION_LIMIT_MAX).contains(&limit) {
            return Ok(Err(Rejection::InvalidRequest("limit")));
        }
        let mut account = Account { companion_limit: limit, ..before.clone() };
        if limit != before.companion_limit {
            account.push_audit_event(self.audit_event(&before, invocation, AuditKind::Limit, limit.into(), None));
        }
        self.commit_records(&before, account, None);
        Ok(Ok(Outcome::Done))
    }

    pub(super) fn set_name(&mut self, invocation: &Invocation, id: &AccountId, name: &str) -> StepResult {
        let (before, _) = match self.authorize(invocation, id, None)? {
            Ok(authorized) => authorized,
            Err(rejection) => return Ok(Err(rejection)),
        };
        if !name::is_valid(name) {
            return Ok(Err(Rejection::InvalidRequest("account_name")));
        }
        if name != before.name {
            self.commit_records(&before, Account { name: name.to_owned(), ..before.clone() }, None);
        }
        Ok(Ok(Outcome::Done))
    }

    /// Locks or unlocks the account. A change voids earlier approvals and proofs, but ends no session.
    pub(super) fn lock(&mut self, invocation: &Invocation, id: &AccountId, locked: bool) -> StepResult {
        let (before, _) = match self.authorize(invocation, id, None)? {
            Ok(authorized) => authorized,
            Err(rejection) => return Ok(Err(rejection)),
        };
        let mut auth_epoch = before.auth_epoch;
        if before.locked_at_ms.is_some() != locked {
            auth_epoch += 1;
            let mut account = Account { auth_epoch, locked_at_ms: locked.then(|| self.now()), ..before.clone() };
            let kind = if locked { AuditKind::Locked } else { AuditKind::Unlocked };
            account.push_audit_event(self.audit_event(&before, invocation, kind, 0, None));
            let account = self.commit_records(&before, account, None);
            if self.has_lock_events {
                let event = if locked { EventKind::AccountLocked } else { EventKind::AccountUnlocked };
                self.record_event(id, 0, event(actor_of(&invocation.principal)));
            }
            let has_floor = self.has_revocation_rules && locked;
            mutant!(let has_floor = has_floor && !crate::mutants::lock_not_published());
            if has_floor {
                self.token_floors.push(TokenFloor::new(id.clone(), auth_epoch, true));
            }
            // Suspended devices cannot see the notice, so no waiting period may run during a lock (I27).
            self.cancel_pending_account_recovery(invocation, &account);
        }
        Ok(Ok(Outcome::Locked { locked, auth_epoch, set_version: before.set_version }))
    }

    pub(super) fn pin(
        &mut self,
        invocation: &Invocation,
        id: &AccountId,
        session: &SessionId,
        pinned: bool,
    ) -> StepResult {
        self.change_session(invocation, id, session, |session, _| {
            if session.pinned == pinned {
                return Ok(None);
            }
            session.pinned = pinned;
            Ok(Some((if pinned { AuditKind::Pinned } else { AuditKind::Unpinned }, 0)))
        })
    }

    /// Replaces a session's device key, which voids the approvals and tokens of the old one.
    pub(super) fn rotate(
        &mut self,
        invocation: &Invocation,
        id: &AccountId,
        session: &SessionId,
        device_key: &PublicKey,
    ) -> StepResult {
        let reply = self.change_session(invocation, id, session, |session, siblings| {
            if let Some(same) = siblings.iter().find(|s| s.device_key == *device_key) {
                return Err(Rejection::DeviceKeyAlreadyLinked { session: same.id });
            }
            session.device_key = *device_key;
            session.key_generation += 1;
            mutant!(crate::mutants::rotate_reissues_session(&mut session.id, device_key));
            Ok(Some((AuditKind::KeyRotated, session.key_generation)))
        })?;
        if let Ok(Outcome::Changed { session, .. }) = &reply {
            self.revoke_earlier_keys(session);
        }
        Ok(reply)
    }

    /// Updates one session's record and returns it. `change` also receives all live sessions, and returns what to
    /// audit, or `None` if it changed nothing.
    fn change_session(
        &mut self,
        invocation: &Invocation,
        id: &AccountId,
        target: &SessionId,
        change: impl FnOnce(&mut Session, &[SharedSession]) -> Result<Option<(AuditKind, u64)>, Rejection>,
    ) -> StepResult {
        let (before, _) = match self.authorize(invocation, id, Some(target))? {
            Ok(authorized) => authorized,
            Err(rejection) => return Ok(Err(rejection)),
        };
        let mut account = before.clone();
        let Some(session) = account.sessions.iter_mut().find(|s| s.id == *target) else {
            return Ok(Err(Rejection::SessionUnknown));
        };
        let changed = match change(session, &before.sessions) {
            Ok(changed) => changed,
            Err(rejection) => return Ok(Err(rejection)),
        };
        session.record_version += u64::from(changed.is_some());
        let session = Box::new(session.to_session());
        let set_version = before.set_version;
        if let Some((kind, value)) = changed {
            account.push_audit_event(self.audit_event(&before, invocation, kind, value, Some(*target)));
            self.commit_records(&before, account, Some(target));
        }
        Ok(Ok(Outcome::Changed { session, set_version }))
    }

    /// Builds the audit event for the account's next `record_version`.
    pub(super) fn audit_event(
        &self,
        before: &Account,
        invocation: &Invocation,
        kind: AuditKind,
        value: u64,
        session: Option<SessionId>,
    ) -> AuditEvent {
        let actor = actor_of(&invocation.principal);
        AuditEvent { session, value, ..self.audit_event_as(before, invocation.into(), actor, kind) }
    }

    pub(super) fn audit_event_as(&self, before: &Account, origin: Origin, actor: Actor, kind: AuditKind) -> AuditEvent {
        AuditEvent {
            version: before.record_version + 1,
            kind,
            session: None,
            value: 0,
            actor,
            command: origin.request,
            log_index: self.log_index,
            wall_ms: self.wall_ms,
            policy_version: origin.policy_version,
        }
    }

    /// Installs a new primary. Ends the old one and, unless `keep_companions` is set, all companions.
    pub(super) fn replace_primary(&mut self, invocation: &Invocation) -> StepResult {
        let Command::ReplacePrimary { account: id, device_key, device, keep_companions, ends } = &invocation.command
        else {
            return Ok(Err(Rejection::InvalidRequest("command")));
        };
        let (before, actor) = match self.authorize(invocation, id, None)? {
            Ok(authorized) => authorized,
            Err(rejection) => return Ok(Err(rejection)),
        };
        if let Some(field) = oversized_field(device) {
            return Ok(Err(Rejection::InvalidRequest(field)));
        }
        if let Some(same) = before.sessions.iter().find(|s| s.device_key == *device_key) {
            return Ok(Err(Rejection::DeviceKeyAlreadyLinked { session: same.id }));
        }
        let should_end = |s: &&Session| s.role == Role::Primary || !keep_companions;
        let is_named = before.live_sessions().filter(should_end).map(|s| &s.id).eq(ends);
        mutant!(let is_named = is_named || crate::mutants::replace_primary_unversioned());
        if !is_named {
            return Ok(Err(Rejection::SetVersionConflict { current: before.set_version }));
        }
        let mut account = before.clone();
        (account.auth_epoch, account.awaits_primary) = (account.auth_epoch + 1, false);
        account.sessions.retain(|s| !should_end(&s.as_ref()));
        let tombstones = match self.tombstones_for(invocation, &before, actor.as_deref(), should_end) {
            Ok(tombstones) => tombstones,
            Err(rejection) => return Ok(Err(rejection)),
        };
        let session = self.new_session(&mut account, invocation, Role::Primary, *device_key);
        let linked_by = actor.filter(|_| self.has_removal_rules).map(|primary| primary.id);
        let session = Session { device: device.clone(), linked_by, ..session };
        account.sessions.push(session.clone().into());
        let new = session.id;
        let account = self.commit_set(&before, account, vec![session], tombstones.clone(), invocation.request);
        // The new primary would otherwise be replaced after less than a full waiting period of its own.
        self.cancel_pending_account_recovery(invocation, &account);
        let set_version = account.set_version;
        let auth_epoch = account.auth_epoch;
        Ok(Ok(Outcome::Replaced { session: new, tombstones, set_version, auth_epoch }))
    }

    /// Ends the primary, if there is one, and with `end_companions` all other sessions of `set_version`.
    pub(super) fn sign_out_primary(
        &mut self,
        invocation: &Invocation,
        id: &AccountId,
        end_companions: bool,
        set_version: u64,
        keeps_wait: bool,
    ) -> StepResult {
        // Even during a lock, the primary may end itself alone.
        let primary = self.shared_account(id)?.and_then(|account| account.primary().map(|primary| primary.id));
        let (before, actor) = match self.authorize(invocation, id, primary.as_ref().filter(|_| !end_companions))? {
            Ok(authorized) => authorized,
            Err(rejection) => return Ok(Err(rejection)),
        };
        if set_version != before.set_version {
            return Ok(Err(Rejection::SetVersionConflict { current: before.set_version }));
        }
        mutant!(let end_companions = end_companions || crate::mutants::sign_out_ends_companions());
        let should_end = |s: &&Session| s.role == Role::Primary || end_companions;
        let tombstones = match self.tombstones_for(invocation, &before, actor.as_deref(), should_end) {
            Ok(tombstones) => tombstones,
            Err(rejection) => return Ok(Err(rejection)),
        };
        mutant!(let keeps_wait = keeps_wait && !crate::mutants::sign_out_waives_wait());
        let awaits_primary = before.awaits_primary || !keeps_wait;
        let mut account = Account { auth_epoch: before.auth_epoch + 1, awaits_primary, ..before.clone() };
        if end_companions && actor.is_none() {
            account.logins_revoked_wall_ms = self.wall_ms;
        }
        account.sessions.retain(|s| !should_end(&s.as_ref()));
        let mut account = self.commit_set(&before, account, Vec::new(), tombstones.clone(), invocation.request);
        // An operator who waives the wait vouches for the next login, even an undated one. Earlier ones stay void.
        if self.has_removal_rules && actor.is_none() && !keeps_wait {
            let trusted =
                Account { logins_revoked_wall_ms: 0, signed_out_wall_ms: self.wall_ms, ..Account::clone(&account) };
            account = self.put_account(trusted);
        }
        // Whoever started it must log in again, because the owner may be signing out after a change of password.
        self.cancel_pending_account_recovery(invocation, &account);
        Ok(Ok(Outcome::EndedOthers { tombstones, set_version: account.set_version, auth_epoch: account.auth_epoch }))
    }

    /// Ends all sessions of `set_version`, leaving stubs and a deletion record. Older tombstones are reduced later, by
    /// [`Timer::Erasure`].
    pub(super) fn delete_account(&mut self, invocation: &Invocation, id: &AccountId, set_version: u64) -> StepResult {
        let (before, actor) = match self.authorize(invocation, id, None)? {
            Ok(authorized) => authorized,
            Err(rejection) => return Ok(Err(rejection)),
        };
        if set_version != before.set_version {
            return Ok(Err(Rejection::SetVersionConflict { current: before.set_version }));
        }
        let ended = match self.tombstones_for(invocation, &before, actor.as_deref(), |_| true) {
            Ok(tombstones) => tombstones,
            Err(rejection) => return Ok(Err(rejection)),
        };
        let stubs: Vec<Stub> = ended.iter().map(Stub::from).collect();
        let empty = Account { sessions: Vec::new(), ..before.clone() };
        let (account, _) = self.checked_change(&before, empty, Vec::new(), ended, invocation.request);
        for (stub, session) in stubs.iter().zip(&before.sessions) {
            let hash = key_hash(id, &session.device_key);
            self.put(Key::Stub(id.clone(), stub.session), Record::Stub(*stub));
            self.put(Key::KeyIndex(id.clone(), hash), Record::KeyIndex(stub.session));
        }
        for version in before.set_version.saturating_sub(limits::CHANGES_KEPT - 1)..=before.set_version {
            self.delete(Key::Change(id.clone(), version));
        }
        let set_version = account.set_version;
        self.record_event(id, set_version, EventKind::AccountDeleted(actor_of(&invocation.principal)));
        self.set_generation_of_events(&before);
        self.keep_login_revocation(&before, actor.is_none());
        let deletion = Deletion { set_version, log_index: self.log_index, at_ms: self.now() };
        self.put(Key::Deleted(id.clone()), Record::Deleted(deletion));
        self.delete(Key::Account(id.clone()));
        self.delete_codes(id)?;
        self.set_timer(self.now(), Timer::Erasure(id.clone()));
        self.emit(Effect::MarkDeleted { account: id.clone(), claim: account.claim });
        self.touched.push(Aggregate::Account(id.clone()));
        Ok(Ok(Outcome::Deleted { stubs, set_version }))
    }

    /// Builds a tombstone for each selected session, with the reason from the permission table.
    pub(super) fn tombstones_for(
        &self,
        invocation: &Invocation,
        before: &Account,
        actor: Option<&Session>,
        should_end: impl Fn(&&Session) -> bool,
    ) -> Result<Vec<Tombstone>, Rejection> {
        let action = invocation.command.properties().action;
        let tombstone_for =
            |session: &Session| match permissions::authorize(before, action, actor, Some(session), self.now())? {
                Permission::Ends(reason) => {
                    Ok(self.new_tombstone(before, session.clone(), reason, actor_of(&invocation.principal), invocation))
                }
                Permission::Allow | Permission::Skip => Err(Rejection::CallerNotAllowed),
            };
        before.live_sessions().filter(should_end).map(tombstone_for).collect()
    }
}
