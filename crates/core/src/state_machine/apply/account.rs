//! Session-set commands. Every membership change goes through [`Tx::checked_change`], which asserts the invariants
//! before anything is written.

use std::sync::Arc;

use super::{Origin, StepResult, Tx};
use crate::account::permissions::{self, Action, Permission};
use crate::account::{event_log, join, set_digest};
use crate::crypto::canonical::sha256;
use crate::id::{AccountId, PublicKey, RequestId, SessionId};
use crate::invariants;
use crate::limits;
use crate::model::{Account, Actor, EndReason, Rejection, Role, Session, SetChange, SharedSession, Tombstone};
use crate::mutant;
use crate::outcome::{Aggregate, Outcome};
use crate::state::{Key, ReadError, Record, Timer, key_hash, record};
use crate::state_machine::command::{Invocation, Principal};
use crate::state_machine::events;

impl Tx<'_> {
    /// A copy of the account to change. Its sessions stay shared.
    pub(super) fn account(&self, id: &AccountId) -> Result<Option<Account>, ReadError> {
        Ok(self.shared_account(id)?.map(Arc::unwrap_or_clone))
    }

    pub(super) fn shared_account(&self, id: &AccountId) -> Result<Option<Arc<Account>>, ReadError> {
        let key = Key::Account(id.clone());
        let found = self.get(&key)?;
        mutant!(let found = if crate::mutants::link_stale_set() { self.view.get(&key)? } else { found });
        Ok(record!(Account, found))
    }

    pub(crate) fn tombstone(&self, account: &AccountId, session: &SessionId) -> Result<Option<Tombstone>, ReadError> {
        Ok(record!(Tombstone, self.get(&Key::Tombstone(account.clone(), *session))?))
    }

    /// The account's tombstones that this entry has written so far.
    pub(super) fn written_tombstones(&self, id: &AccountId) -> impl Iterator<Item = &Tombstone> {
        let keys = Key::Tombstone(id.clone(), SessionId([0; 16]))..=Key::Tombstone(id.clone(), SessionId([0xFF; 16]));
        self.writes.range(keys).filter_map(|(_, written)| record!(Tombstone, written.as_deref()))
    }

    /// The latest ended session with this device key. The view's index lacks those that this entry has ended.
    pub(super) fn ended_by_key(&self, id: &AccountId, key: &PublicKey) -> Result<Option<SessionId>, ReadError> {
        let indexed = self.writes.get(&Key::KeyIndex(id.clone(), key_hash(id, key)));
        if let Some(Record::KeyIndex(session)) = indexed.and_then(Option::as_deref) {
            return Ok(Some(*session));
        }
        match self.written_tombstones(id).filter(|it| it.session.device_key == *key).max_by_key(|it| it.set_version) {
            Some(tombstone) => Ok(Some(tombstone.session.id)),
            None => self.view.ended_by_key(id, key),
        }
    }

    pub(super) fn unlink(&mut self, invocation: &Invocation, id: &AccountId, target: &SessionId) -> StepResult {
        let Some(mut account) = self.account(id)? else { return Ok(Err(Rejection::AccountNotFound)) };
        let actor = match &invocation.principal {
            Principal::Token(bearer) if bearer == target => account.sessions.iter().find(|s| s.id == *bearer).cloned(),
            principal => match self.actor(&account, principal)? {
                Ok(actor) => actor,
                Err(rejection) => return Ok(Err(rejection)),
            },
        };
        let position = account.sessions.iter().position(|s| s.id == *target);
        mutant!(let position = crate::mutants::unlink_position(self, &account, target, position)?);
        let Some(position) = position else {
            return match self.ended_reply(id, target)? {
                Err(Rejection::SessionUnknown) => self.sign_out_lost(invocation, target),
                ended => Ok(ended),
            };
        };
        let action = invocation.command.properties().action;
        let target = &account.sessions[position];
        let reason = match permissions::authorize(&account, action, actor.as_deref(), Some(target), self.now()) {
            Ok(Permission::Ends(reason)) => reason,
            Ok(_) => return Ok(Err(Rejection::CallerNotAllowed)),
            Err(rejection) => {
                mutant!(crate::mutants::refused_unlink_leaves_tombstone(self, invocation, &account, target));
                return Ok(Err(rejection));
            }
        };
        let before = account.clone();
        let session = account.sessions.remove(position);
        let tombstone = self.new_tombstone(&account, session, reason, actor_of(&invocation.principal), invocation);
        let account = self.commit_set(&before, account, Vec::new(), vec![tombstone.clone()], invocation.request);
        self.cancel_recovery_of_joined(invocation, &account, std::slice::from_ref(&tombstone));
        Ok(Ok(Outcome::Ended(Box::new(tombstone))))
    }

    /// The reply for a session that is not live: its tombstone, its stub or SessionUnknown.
    pub(super) fn ended_reply(&self, id: &AccountId, session: &SessionId) -> StepResult {
        if let Some(tombstone) = self.tombstone(id, session)? {
            return Ok(Ok(Outcome::Ended(Box::new(tombstone))));
        }
        Ok(match self.get(&Key::Stub(id.clone(), *session))? {
            Some(Record::Stub(stub)) => Ok(Outcome::EndedBefore(stub)),
            _ => Err(Rejection::SessionUnknown),
        })
    }

    /// Ends every session of `set_version` except `keep` and those that the permission table skips.
    pub(super) fn unlink_others(
        &mut self,
        invocation: &Invocation,
        id: &AccountId,
        keep: &SessionId,
        set_version: u64,
    ) -> StepResult {
        let (before, actor) = match self.authorize(invocation, id, None)? {
            Ok(authorized) => authorized,
            Err(rejection) => return Ok(Err(rejection)),
        };
        let mut account = before.clone();
        if actor.as_deref().is_some_and(|actor| actor.id != *keep) {
            return Ok(Err(Rejection::CallerNotAllowed));
        }
        if !account.sessions.iter().any(|s| s.id == *keep) {
            return Ok(Err(Rejection::SessionUnknown));
        }
        let is_current = set_version == account.set_version;
        mutant!(let is_current = is_current || crate::mutants::unlink_others_unversioned());
        if !is_current {
            return Ok(Err(Rejection::SetVersionConflict { current: account.set_version }));
        }
        account.auth_epoch += 1;
        account.sessions.clear();
        let by = actor_of(&invocation.principal);
        let mut tombstones = Vec::new();
        for session in &before.sessions {
            let action = Action::UnlinkOthers;
            match permissions::authorize(&before, action, actor.as_deref(), Some(session), self.now()) {
                Ok(Permission::Ends(reason)) if session.id != *keep => {
                    tombstones.push(self.new_tombstone(&account, session.clone(), reason, by.clone(), invocation));
                }
                _ => account.sessions.push(session.clone()),
            }
        }
        let account = self.commit_set(&before, account, Vec::new(), tombstones.clone(), invocation.request);
        self.cancel_recovery_of_joined(invocation, &account, &tombstones);
        Ok(Ok(Outcome::EndedOthers { tombstones, set_version: account.set_version, auth_epoch: account.auth_epoch }))
    }

    /// Loads the account and the acting session, and checks the command against the permission table. `target` is
    /// `None` for the whole account.
    pub(crate) fn authorize(
        &self,
        invocation: &Invocation,
        id: &AccountId,
        target: Option<&SessionId>,
    ) -> Result<Result<(Account, Option<SharedSession>), Rejection>, ReadError> {
        let Some(account) = self.account(id)? else { return Ok(Err(Rejection::AccountNotFound)) };
        let actor = match self.actor(&account, &invocation.principal)? {
            Ok(actor) => actor,
            Err(rejection) => return Ok(Err(rejection)),
        };
        let found = target.map(|target| account.session(target));
        if found == Some(None) {
            return Ok(Err(Rejection::SessionUnknown));
        }
        let action = invocation.command.properties().action;
        let permission = permissions::authorize(&account, action, actor.as_deref(), found.flatten(), self.now());
        Ok(permission.map(|_| (account, actor)))
    }

    /// The session behind a proof, or `None` for an operator. An ended session is rejected with its tombstone.
    fn actor(
        &self,
        account: &Account,
        principal: &Principal,
    ) -> Result<Result<Option<SharedSession>, Rejection>, ReadError> {
        let Principal::Session { session, key, auth_epoch } = principal else {
            return Ok(match principal {
                Principal::Operator(_) => Ok(None),
                _ => Err(Rejection::ProofInvalid),
            });
        };
        let Some(actor) = account.sessions.iter().find(|s| s.id == *session) else {
            return Ok(Err(match self.tombstone(&account.id, session)? {
                Some(tombstone) if tombstone.session.device_key == *key => Rejection::SessionEnded(Box::new(tombstone)),
                _ => Rejection::ProofInvalid,
            }));
        };
        if actor.device_key != *key {
            return Ok(Err(Rejection::ProofInvalid));
        }
        if *auth_epoch != account.auth_epoch {
            return Ok(Err(Rejection::EpochChanged { auth_epoch: account.auth_epoch }));
        }
        Ok(Ok(Some(actor.clone())))
    }

    /// Creates a session with the next `seq`. Its id depends on the log entry, never on the live set (I4).
    pub(super) fn new_session(
        &mut self,
        account: &mut Account,
        origin: impl Into<Origin>,
        role: Role,
        device_key: PublicKey,
    ) -> Session {
        let seq = account.next_session_seq;
        mutant!(let seq = crate::mutants::seq_from_live_set(account, seq));
        account.next_session_seq = seq + 1;
        let hash = sha256(&[b"session", self.entropy.as_bytes(), account.id.as_bytes(), &seq.to_be_bytes()]);
        mutant!(let hash = crate::mutants::session_id_from_device(&account.id, &device_key, hash));
        let mut id = [0; 16];
        id.copy_from_slice(&hash.0[..16]);
        Session {
            id: SessionId(id),
            seq,
            device_key,
            role,
            device: crate::model::Device::default(),
            linked_at_ms: self.now(),
            linked_wall_ms: self.wall_ms,
            linked_by: None,
            ticket: None,
            policy_version: origin.into().policy_version,
            key_generation: 1,
            record_version: 1,
            quarantine_until_ms: 0,
            pinned: false,
            activity: self.seen_now(),
            status_index: self.next_status_index(),
            connection: None,
            joined: false,
            lifetime_ms: 0,
            expires_at_ms: 0,
        }
    }

    /// Allocates the shard's next status-list index.
    pub(super) fn next_status_index(&mut self) -> u64 {
        self.shard.last_status_index += 1;
        self.shard.last_status_index
    }

    pub(crate) fn new_tombstone(
        &self,
        account: &Account,
        session: impl Into<Session>,
        reason: EndReason,
        actor: Actor,
        origin: impl Into<Origin>,
    ) -> Tombstone {
        let Origin { request, policy_version } = origin.into();
        Tombstone {
            session: session.into(),
            reason,
            actor,
            command: request,
            log_index: self.log_index,
            set_version: account.set_version + 1,
            at_ms: self.now(),
            wall_ms: self.wall_ms,
            region: account.home,
            policy_version,
        }
    }

    /// Checks the invariants, then writes the account, its tombstones and the change record for watches.
    pub(crate) fn commit_set(
        &mut self,
        before: &Account,
        account: Account,
        added: Vec<Session>,
        ended: Vec<Tombstone>,
        command: RequestId,
    ) -> Arc<Account> {
        let removal = ended.iter().find(|it| self.has_removal_rules && it.removes_login_holder()).cloned();
        let (account, change) = self.checked_change(before, account, added, ended, command);
        if let Some(change) = change {
            let ended = &change.ended[..];
            mutant!(let ended = if crate::mutants::replaced_without_tombstone(&change) { &[] } else { ended });
            for tombstone in ended {
                let of = account.id.clone();
                let session = tombstone.session.id;
                self.set_timer(self.now() + limits::TOMBSTONE_TTL_MS, Timer::TombstoneAgeing(of.clone(), session));
                self.put(Key::Tombstone(of, session), Record::Tombstone(tombstone.clone()));
            }
            if let Some(oldest) = change.version.checked_sub(limits::CHANGES_KEPT) {
                self.delete(Key::Change(account.id.clone(), oldest));
            }
            mutant!(let change = crate::mutants::change_without_ended(change));
            self.put(Key::Change(account.id.clone(), change.version), Record::Change(change));
        }
        let account = self.put_account(account);
        // The removed device may have started the recovery, under another key (I50).
        match removal {
            Some(it) => {
                let origin = Origin { request: it.command, policy_version: it.policy_version };
                self.cancel_recovery_as(origin, it.actor, &account).unwrap_or(account)
            }
            None => account,
        }
    }

    /// Returns the account at its next version and the change record, which is `None` if membership is unchanged.
    ///
    /// # Panics
    /// If the change violates an invariant; see [`super::apply`].
    pub(super) fn checked_change(
        &mut self,
        before: &Account,
        mut account: Account,
        added: Vec<Session>,
        ended: Vec<Tombstone>,
        command: RequestId,
    ) -> (Account, Option<SetChange>) {
        if added.is_empty() && ended.is_empty() {
            return (account, None);
        }
        account.set_version += 1;
        mutant!(crate::mutants::replacing_bumps_twice(&mut account, &added, &ended));
        account.set_digest = set_digest::next(&before.set_digest, account.set_version, &added, &ended);
        if self.has_revocation_rules
            && let Some(wall_ms) = join::latest_sign_out(&ended)
        {
            account.signed_out_wall_ms = wall_ms;
        }
        if self.has_removal_rules && ended.iter().any(|it| it.revokes_logins(before)) {
            account.logins_revoked_wall_ms = self.wall_ms;
        }
        account.never_had_primary &= added.iter().all(|session| session.role != Role::Primary);
        let change = SetChange {
            version: account.set_version,
            digest: account.set_digest,
            added,
            ended,
            command,
            log_index: self.log_index,
            wall_ms: self.wall_ms,
        };
        if let Err(violation) = invariants::check_change(before, &account, &change) {
            panic!("session-set invariant violated, stopping this replica: {violation}");
        }
        self.update_expiry_timers(&account.id, &change);
        self.revoke(before, &change.ended);
        self.events.extend(events::of_change(before, &change));
        mutant! { if crate::mutants::replacement_without_events(&change) { return (account, Some(change)) } }
        if self.records_events() {
            event_log::of_change(before, &change).for_each(|kind| self.record_event(&account.id, change.version, kind));
        }
        (account, Some(change))
    }

    /// Writes a non-membership change to the account or to the `named` session.
    ///
    /// # Panics
    /// If anything else changed; see [`super::apply`].
    pub(super) fn commit_records(
        &mut self,
        before: &Account,
        mut account: Account,
        named: Option<&SessionId>,
    ) -> Arc<Account> {
        account.record_version += 1;
        if let Err(violation) = invariants::check_records(before, &account, named) {
            panic!("session-set invariant violated, stopping this replica: {violation}");
        }
        self.put_account(account)
    }

    pub(super) fn put_account(&mut self, account: Account) -> Arc<Account> {
        let account = Arc::new(account);
        self.touched.push(Aggregate::Account(account.id.clone()));
        self.put(Key::Account(account.id.clone()), Record::Account(account.clone()));
        account
    }
}

pub(crate) fn actor_of(principal: &Principal) -> Actor {
    match principal {
        Principal::Session { session, .. } | Principal::Token(session) => Actor::Session(*session),
        Principal::Operator(name) => Actor::Operator(name.clone()),
        Principal::Cluster | Principal::Key(_) => Actor::Operator(String::new()),
    }
}
