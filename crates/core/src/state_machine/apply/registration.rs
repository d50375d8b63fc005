//! Creates an account, under a new id or under one that was deleted ([`crate::account::reregistration`]).

use super::{StepResult, Tx};
use crate::account::access::Login;
use crate::account::{reregistration, set_digest};
use crate::disaster_recovery::incarnation;
use crate::id::{AccountId, ClaimId};
use crate::limits::{self, INCARNATION_NUMBERS};
use crate::model::{Account, Deletion, Rejection, Role, Session, oversized_field};
use crate::mutant;
use crate::outcome::{Effect, Outcome};
use crate::state::{Key, ReadError, Record, record};
use crate::state_machine::command::{Command, Invocation, Principal};

impl Tx<'_> {
    pub(super) fn register(&mut self, invocation: &Invocation) -> StepResult {
        let Command::Register { account: id, claim, home, device_key, device, login } = &invocation.command else {
            return Ok(Err(Rejection::InvalidRequest("command")));
        };
        if invocation.principal != Principal::Key(*device_key) {
            return Ok(Err(Rejection::ProofInvalid));
        }
        if *home != self.region {
            return Ok(Err(Rejection::InvalidRequest("home")));
        }
        if let Some(field) = oversized_field(device) {
            return Ok(Err(Rejection::InvalidRequest(field)));
        }
        if !self.is_vacant(id, claim)? {
            return Ok(Err(Rejection::AccountExists));
        }
        let login = self.first_login(id, login)?;
        if login.is_revoked(self.wall_ms) {
            return Ok(Err(Rejection::InvalidRequest("login")));
        }
        let before = self.begin_account(id, claim, &login)?;
        let mut account = before.clone();
        let session = self.new_session(&mut account, invocation, Role::Primary, *device_key);
        let session = Session { device: device.clone(), ..session };
        let id = session.id;
        account.sessions.push(session.clone().into());
        let account = self.commit_set(&before, account, vec![session], Vec::new(), invocation.request);
        Ok(Ok(Outcome::Registered { session: id, set_version: account.set_version }))
    }

    /// Whether the id has no account, and `claim` is the one for its next.
    pub(super) fn is_vacant(&self, id: &AccountId, claim: &ClaimId) -> Result<bool, ReadError> {
        let deletion = record!(Deleted, self.get(&Key::Deleted(id.clone()))?);
        Ok(self.shared_account(id)?.is_none() && deletion.map(|it| it.set_version) == claim.deleted_version())
    }

    /// `login`, with the latest revocation of an id that has no account.
    pub(super) fn first_login(&self, id: &AccountId, login: &Login) -> Result<Login, ReadError> {
        // A revocation in this region came after the claim, so it is later than the directory's.
        Ok(Login::new(login.age_ms, self.login_revocation(id)?.unwrap_or(login.revoked_wall_ms)))
    }

    /// Takes a vacant id, and returns its account without sessions. The caller must commit the first one.
    pub(super) fn begin_account(
        &mut self,
        id: &AccountId,
        claim: &ClaimId,
        login: &Login,
    ) -> Result<Account, ReadError> {
        self.take_login_revocation(id)?;
        let mut account = Account {
            id: id.clone(),
            home: self.region,
            home_epoch: 1,
            auth_epoch: incarnation::initial(1, self.log_index),
            set_version: incarnation::initial(0, self.log_index),
            set_digest: set_digest::empty(id),
            next_session_seq: incarnation::initial(1, self.log_index),
            companion_limit: limits::COMPANION_LIMIT_DEFAULT,
            claim: *claim,
            registered_at_ms: self.now(),
            sessions: Vec::new(),
            locked_at_ms: None,
            record_version: incarnation::initial(0, self.log_index),
            migration: Default::default(),
            audit_trail: Vec::new(),
            account_recovery: None,
            awaits_primary: false,
            logins_revoked_wall_ms: login.revoked_wall_ms,
            name: String::new(),
            signed_out_wall_ms: 0,
            never_had_primary: false,
        };
        if let Some(deletion) = record!(Deleted, self.get(&Key::Deleted(id.clone()))?) {
            self.succeed_deleted(&mut account, &deletion)?;
        }
        self.emit(Effect::ConfirmClaim { account: id.clone(), claim: *claim, home_epoch: account.home_epoch });
        Ok(account)
    }

    /// Replaces the deletion record, and moves the counters of the new `account` past those of the deleted one.
    fn succeed_deleted(&mut self, account: &mut Account, deletion: &Deletion) -> Result<(), ReadError> {
        // The frontend has read the deletion, so it is from an earlier entry and the view has all its sessions.
        let mut last_seq = self.view.stubs(&account.id, usize::MAX)?.iter().map(|stub| stub.seq).max();
        for tombstone in self.view.tombstones(&account.id, usize::MAX)? {
            last_seq = last_seq.max(Some(tombstone.session.seq));
            self.reduce_to_stub(&account.id, &tombstone);
        }
        self.delete(Key::Deleted(account.id.clone()));
        // A disaster recovery raises the counters of live accounts only.
        let recoveries = incarnation::of(self.log_index).saturating_sub(incarnation::of(deletion.log_index));
        account.set_version = deletion.set_version + recoveries * INCARNATION_NUMBERS;
        mutant!(let last_seq = last_seq.filter(|_| !crate::mutants::reregistration_reuses_seq()));
        let next_seq = last_seq.unwrap_or_default() + 1;
        account.next_session_seq =
            next_seq.max(incarnation::with_incarnation(next_seq, incarnation::of(account.set_version)));
        let epoch = reregistration::first_epoch(account.set_version);
        (account.home_epoch, account.auth_epoch, account.record_version) = (epoch, epoch, epoch);
        Ok(())
    }
}
