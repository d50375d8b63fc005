//! Account import. As in a registration, the id is first claimed in the directory shard, and an existing account is
//! never overwritten.

use super::{StepResult, Tx};
use crate::account::join::latest_sign_out;
use crate::disaster_recovery::incarnation::initial;
use crate::id::ClaimId;
use crate::invariants;
use crate::limits::{INCARNATION_NUMBERS, OUTCOME_TTL_MS, TOMBSTONE_TTL_MS};
use crate::migration::bundle::Bundle;
use crate::model::{Account, Activity, AuditEvent, AuditKind, Rejection, Stub, TicketOutcome};
use crate::outcome::{Aggregate, Effect, Outcome};
use crate::state::{Key, Record, Timer};
use crate::state_machine::command::{Command, Invocation, Principal};

impl Tx<'_> {
    /// Imports an account from a bundle. A retry is recognized by its claim and changes nothing.
    pub(super) fn install(&mut self, invocation: &Invocation) -> StepResult {
        let Command::Install { bundle, claim, home } = &invocation.command else {
            return Ok(Err(Rejection::InvalidRequest("command")));
        };
        if !matches!(invocation.principal, Principal::Operator(_)) {
            return Ok(Err(Rejection::CallerNotAllowed));
        }
        if *home != self.region {
            return Ok(Err(Rejection::InvalidRequest("home")));
        }
        if let Err(field) = bundle.check() {
            return Ok(Err(Rejection::InvalidRequest(field)));
        }
        let id = &bundle.account.id;
        let has_later_generation = self.has_removal_rules && bundle.kept_generation() > claim.deleted_version();
        if let Some(found) = self.account(id)? {
            let same = if has_later_generation {
                // Every account of that generation has the same claim.
                found.audit_trail.iter().any(|it| it.kind == AuditKind::Imported && it.command == invocation.request)
            } else {
                // A device may have registered under the claim of an interrupted import, with `home_epoch` 1.
                found.claim == *claim && found.home_epoch % INCARNATION_NUMBERS > 1
            };
            return Ok(if same { Ok(installed(&found, true)) } else { Err(Rejection::AccountExists) });
        }
        if self.get(&Key::Deleted(id.clone()))?.is_some() {
            return Ok(Err(Rejection::AccountExists));
        }
        let mut whole = bundle.as_ref().clone().rebased(self.now());
        if bundle.pieces.is_some() {
            let Some(pieces) = self.staged_pieces(id, bundle.pieces)? else {
                return Ok(Err(Rejection::InvalidRequest("pieces")));
            };
            if let Err(field) = whole.add_history(pieces) {
                return Ok(Err(Rejection::InvalidRequest(field)));
            }
            self.delete_pieces(id, bundle.pieces);
        }
        let claim = if has_later_generation { &bundle.account.claim } else { claim };
        let revoked_wall_ms = self.take_login_revocation(id)?.unwrap_or(0);
        let account = self.write_bundle(invocation, whole, claim, revoked_wall_ms);
        Ok(Ok(installed(&account, false)))
    }

    /// Writes the imported account's records, keeping ids, version and digest. After a disaster recovery, counters move
    /// to the current incarnation, because the lost writes may include this same import. Both epochs rise, which voids
    /// every approval, proof and command from before the import (I16, I22).
    fn write_bundle(
        &mut self,
        invocation: &Invocation,
        bundle: Bundle,
        claim: &ClaimId,
        revoked_wall_ms: u64,
    ) -> Account {
        let Bundle { mut account, tombstones, stubs, key_hashes, linked, .. } = bundle;
        // Idle clocks, gateway connections and tokens do not carry over from the other cluster, so reset them.
        for session in &mut account.sessions {
            let seen_wall_ms = session.activity.seen_wall_ms;
            session.activity = Activity { seen_wall_ms, ..self.seen_now() };
            (session.status_index, session.connection) = (self.next_status_index(), None);
        }
        let record_version = initial(account.record_version, self.log_index);
        let imported = AuditEvent {
            version: record_version,
            ..self.audit_event(&account, invocation, AuditKind::Imported, 0, None)
        };
        let exported = |wall_ms: u64| if self.has_removal_rules { wall_ms } else { 0 };
        let signed_out_wall_ms = latest_sign_out(&tombstones).filter(|_| self.has_revocation_rules).unwrap_or(0);
        let account = Account {
            audit_trail: vec![imported],
            account_recovery: None,
            awaits_primary: false,
            logins_revoked_wall_ms: revoked_wall_ms.max(exported(account.logins_revoked_wall_ms)),
            signed_out_wall_ms: signed_out_wall_ms.max(exported(account.signed_out_wall_ms)),
            never_had_primary: false,
            home: self.region,
            home_epoch: account.home_epoch + 1,
            auth_epoch: initial(account.auth_epoch + 1, self.log_index),
            set_version: initial(account.set_version, self.log_index),
            next_session_seq: initial(account.next_session_seq, self.log_index),
            record_version,
            claim: *claim,
            migration: Default::default(),
            ..account
        };
        if let Err(violation) = invariants::check_account(&account) {
            panic!("session-set invariant violated, stopping this replica: {violation}");
        }
        self.set_expiry_timers(&account);
        let id = &account.id;
        for mut tombstone in tombstones {
            tombstone.session.status_index = 0;
            let ageing = Timer::TombstoneAgeing(id.clone(), tombstone.session.id);
            self.set_timer(tombstone.at_ms.saturating_add(TOMBSTONE_TTL_MS), ageing);
            self.put(Key::Tombstone(id.clone(), tombstone.session.id), Record::Tombstone(tombstone));
        }
        for stub in stubs {
            self.put(Key::Stub(id.clone(), stub.session), Record::Stub(Stub { status_index: 0, ..stub }));
        }
        for (hash, session) in key_hashes {
            self.put(Key::KeyIndex(id.clone(), hash), Record::KeyIndex(session));
        }
        for (ticket, receipt) in linked {
            self.put(Key::Outcome(id.clone(), ticket), Record::Outcome(TicketOutcome::Linked(receipt)));
            self.set_timer(self.now() + OUTCOME_TTL_MS, Timer::OutcomeRemoval(id.clone(), ticket));
        }
        self.put(Key::Account(id.clone()), Record::Account(account.clone().into()));
        self.emit(Effect::ConfirmClaim { account: id.clone(), claim: *claim, home_epoch: account.home_epoch });
        self.touched.push(Aggregate::Account(id.clone()));
        account
    }
}

fn installed(account: &Account, again: bool) -> Outcome {
    Outcome::Installed { set_version: account.set_version, auth_epoch: account.auth_epoch, again }
}
