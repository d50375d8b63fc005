//! Commands that end sessions. Each names them, by id or by the version of the set (I2). The reason follows from the
//! command and its caller, who cannot choose it.

use std::collections::BTreeMap;

use kindred_core::account::event_log::EventKind;
use kindred_core::id::{AccountId, PublicKey, SessionId};
use kindred_core::model::{AuditKind, Deletion, Device, EndReason, Rejection, Role, Session, Tombstone};
use kindred_core::outcome::{Outcome, Reply, SweepResult};
use kindred_core::state_machine::command::Principal;

use super::account::{Cause, stub_of};
use super::account_recovery::predecessor;
use super::permissions::{Caller, may_end, require_past_quarantine};
use super::repair::sign_out_lost;
use super::time::DAY_MS;
use super::{Account, Ended, Model, Status, Step, require};

const COMPANION_IDLE_MS: u64 = 45 * DAY_MS;
const PRIMARY_IDLE_MS: u64 = 30 * DAY_MS;
/// The notice that each idle warning gives.
const IDLE_NOTICE_MS: [u64; 2] = [7 * DAY_MS, 2 * DAY_MS];

impl Account {
    pub(super) fn unlink(&mut self, step: &mut Step<'_>, id: SessionId) -> Reply {
        let Some((caller, target)) = self.caller_and_target(step, id)? else {
            return self.reply_about_ended(id).or_else(|_| sign_out_lost(step, id, EndReason::AdminRevoked));
        };
        let reason = match caller {
            Caller::Operator => EndReason::AdminRevoked,
            Caller::Device(device) => {
                may_end(&device, &target, step.now())?;
                if device.id == id {
                    EndReason::SelfLogout
                } else {
                    self.require_unlocked()?;
                    match device.role {
                        Role::Primary => EndReason::UserUnlinkedFromPrimary,
                        Role::Companion => EndReason::UserUnlinkedFromSibling,
                    }
                }
            }
        };
        expel(self, step, &[(id, reason)]);
        self.reply_about_ended(id)
    }

    pub(super) fn revoke(&mut self, step: &mut Step<'_>, id: SessionId) -> Reply {
        if let Some((caller, _)) = self.caller_and_target(step, id)? {
            require(matches!(caller, Caller::Operator), Rejection::CallerNotAllowed)?;
            expel(self, step, &[(id, EndReason::CredentialCompromised)]);
        }
        self.reply_about_ended(id).or_else(|_| sign_out_lost(step, id, EndReason::CredentialCompromised))
    }

    /// `None` if the target is not live. A token can act only on its own session (I11).
    fn caller_and_target(&self, step: &Step<'_>, id: SessionId) -> Result<Option<(Caller, Session)>, Rejection> {
        let target = self.live_session(id).cloned();
        let caller = match &step.invocation.principal {
            Principal::Token(bearer) if *bearer == id => target.clone().map(|own| Caller::Device(Box::new(own))),
            principal => Some(self.caller(principal)?),
        };
        Ok(caller.zip(target))
    }

    /// Ends every other companion that the caller could end one by one, and voids all earlier approvals (I22).
    pub(super) fn unlink_others(&mut self, step: &Step<'_>, keep: SessionId, set_version: u64) -> Reply {
        let caller = self.caller(&step.invocation.principal)?;
        if let Caller::Device(device) = &caller {
            require_past_quarantine(device, step.now())?;
            self.require_unlocked()?;
            require(device.id == keep, Rejection::CallerNotAllowed)?;
        }
        self.live_session(keep).ok_or(Rejection::SessionUnknown)?;
        self.require_version(set_version)?;
        let ends = self.ids(|other| match &caller {
            _ if other.id == keep => false,
            Caller::Operator => other.role == Role::Companion,
            Caller::Device(device) => may_end(device, other, step.now()).is_ok(),
        });
        self.auth_epoch += 1;
        let tombstones = expel(self, step, &with_reason(&ends, EndReason::LogoutOthers));
        Ok(Outcome::EndedOthers { tombstones, set_version: self.set_version, auth_epoch: self.auth_epoch })
    }

    /// Companions stay unless the caller asks otherwise. A lock does not keep the primary from ending itself alone.
    pub(super) fn sign_out_primary(
        &mut self,
        step: &Step<'_>,
        end_companions: bool,
        set_version: u64,
        keeps_wait: bool,
    ) -> Reply {
        let (of_primary, of_companions) = match self.caller(&step.invocation.principal)? {
            Caller::Operator => (EndReason::AdminRevoked, EndReason::AdminRevoked),
            Caller::Device(device) => {
                require(device.role == Role::Primary, Rejection::CallerNotAllowed)?;
                require(!end_companions || self.locked_at_ms.is_none(), Rejection::AccountLocked)?;
                (EndReason::SelfLogout, EndReason::LogoutOthers)
            }
        };
        self.require_version(set_version)?;
        let ends = self.sessions.iter().filter_map(|session| match session.role {
            Role::Primary => Some((session.id, of_primary)),
            Role::Companion => end_companions.then_some((session.id, of_companions)),
        });
        let tombstones = self.change_set(step, &step.cause(), None, &ends.collect::<Vec<_>>());
        self.auth_epoch += 1;
        self.awaits_primary |= !keeps_wait;
        if end_companions && of_primary == EndReason::AdminRevoked {
            self.logins_revoked_wall_ms = step.wall_ms;
        }
        // An operator's waiver holds for an undated login too.
        if step.has_removal_rules && of_primary == EndReason::AdminRevoked && !keeps_wait {
            self.logins_revoked_wall_ms = 0;
            self.signed_out_wall_ms = step.wall_ms;
        }
        self.cancel_recovery(step);
        Ok(Outcome::EndedOthers { tombstones, set_version: self.set_version, auth_epoch: self.auth_epoch })
    }

    pub(super) fn replace_primary(
        &mut self,
        step: &Step<'_>,
        key: PublicKey,
        device: &Device,
        keep_companions: bool,
        ends: &[SessionId],
    ) -> Reply {
        self.require_owner(&self.caller(&step.invocation.principal)?)?;
        self.require_unused(key, None)?;
        let mut primary = self.new_session(step, Role::Primary, key, device);
        primary.linked_by = predecessor(step);
        let replaced = self.install_primary(step, &step.cause(), primary, keep_companions, ends)?;
        self.cancel_recovery(step);
        Ok(replaced)
    }

    /// `ends` must name the present primary and, unless they are kept, all companions.
    pub(super) fn install_primary(
        &mut self,
        step: &Step<'_>,
        cause: &Cause,
        primary: Session,
        keep_companions: bool,
        ends: &[SessionId],
    ) -> Reply {
        let is_named = self.ids(|session| session.role == Role::Primary || !keep_companions) == ends;
        require(is_named, Rejection::SetVersionConflict { current: self.set_version })?;
        (self.auth_epoch, self.awaits_primary) = (self.auth_epoch + 1, false);
        let session = primary.id;
        let tombstones = self.change_set(step, cause, Some(primary), &with_reason(ends, EndReason::PrimaryReplaced));
        Ok(Outcome::Replaced { session, tombstones, set_version: self.set_version, auth_epoch: self.auth_epoch })
    }

    /// Ends every session. What remains lets each device learn that it was signed out, and lets requests be retried.
    pub(super) fn delete(&mut self, step: &Step<'_>, set_version: u64) -> Reply {
        self.require_owner(&self.caller(&step.invocation.principal)?)?;
        self.require_version(set_version)?;
        let ends = with_reason(&self.ids(|_| true), EndReason::AccountDeleted);
        let stubs: Vec<_> = self.change_set(step, &step.cause(), None, &ends).iter().map(stub_of).collect();
        for stub in &stubs {
            self.ended.insert(stub.session, Ended::Stub(*stub));
            self.handoffs.remove(&stub.session);
        }
        self.announce(step, self.set_version, EventKind::AccountDeleted(step.actor()));
        let set_version = self.set_version;
        let logins_revoked_wall_ms = match step.invocation.principal {
            _ if !step.has_revocation_rules => 0,
            Principal::Operator(_) => step.wall_ms,
            _ => self.logins_revoked_wall_ms,
        };
        let erased = Self { logins_revoked_wall_ms, ..Self::unregistered(self.id.clone()) };
        let status = Status::Deleted(Deletion { set_version, log_index: step.log_index, at_ms: step.now() });
        let Self { ended, ended_keys, handoffs, decisions, replies, last_event, .. } =
            std::mem::replace(self, erased.clone());
        *self = Self { status, ended, ended_keys, handoffs, decisions, replies, last_event, ..erased };
        Ok(Outcome::Deleted { stubs, set_version })
    }

    /// The owner is warned twice about an idle session. Only then, and after the full notice, does a companion end.
    fn sweep(&mut self, step: &Step<'_>, id: SessionId) -> Option<SweepResult> {
        let session = self.live_session(id).filter(|_| self.locked_at_ms.is_none());
        let session = session.filter(|session| !session.pinned && session.lifetime_ms == 0)?;
        let idle_ms = step.shard.clock.idle_ms;
        let activity = session.activity;
        let role = session.role;
        let limit_ms = if role == Role::Primary { PRIMARY_IDLE_MS } else { COMPANION_IDLE_MS };
        let ends_at_ms = match usize::from(activity.warnings).checked_sub(1) {
            None => activity.seen_ms + limit_ms,
            Some(last) => (activity.seen_ms + limit_ms).max(activity.warned_ms + IDLE_NOTICE_MS.get(last)?),
        };
        match IDLE_NOTICE_MS.get(usize::from(activity.warnings)) {
            Some(&ends_in_ms) if idle_ms + ends_in_ms >= ends_at_ms => {
                let warnings = activity.warnings + 1;
                self.edit(id, |it| (it.activity.warnings, it.activity.warned_ms) = (warnings, idle_ms)).ok()?;
                self.audit(step, step.actor(), AuditKind::IdleWarned, Some(id), warnings.into());
                Some(SweepResult::Warned { ends_in_ms })
            }
            None if idle_ms >= ends_at_ms && role == Role::Companion => {
                let tombstone = self.change_set(step, &step.cause(), None, &[(id, EndReason::CompanionIdle)]).pop()?;
                Some(SweepResult::Ended(Box::new(tombstone)))
            }
            _ => None,
        }
    }

    pub(super) fn require_version(&self, set_version: u64) -> Result<(), Rejection> {
        require(set_version == self.set_version, Rejection::SetVersionConflict { current: self.set_version })
    }

    pub(super) fn ids(&self, is_wanted: impl Fn(&Session) -> bool) -> Vec<SessionId> {
        self.sessions.iter().filter(|session| is_wanted(session)).map(|session| session.id).collect()
    }
}

impl Model {
    pub(super) fn sweep(&mut self, step: &Step<'_>, sessions: &[(AccountId, SessionId)]) -> Reply {
        let mut swept = BTreeMap::new();
        let results = sessions.iter().map(|(account_id, id)| {
            let account = self.writable(step, account_id)?;
            let (handoffs, ended) = swept.entry(account_id).or_insert_with(|| (account.handoffs.clone(), Vec::new()));
            let result = account.sweep(step, *id)?;
            // For a handoff, the sessions that one command ends all end at once, whatever their order.
            if let SweepResult::Ended(tombstone) = &result {
                ended.push((**tombstone).clone());
                account.handoffs.clone_from(handoffs);
                account.end_handoffs(step.now(), ended);
            }
            Some(result)
        });
        Ok(Outcome::Swept(results.map(|result| result.unwrap_or(SweepResult::Nothing)).collect()))
    }
}

pub(super) fn with_reason(ids: &[SessionId], reason: EndReason) -> Vec<(SessionId, EndReason)> {
    ids.iter().map(|id| (*id, reason)).collect()
}

/// A joined device must not come back through a recovery that has no wait (I50).
fn expel(account: &mut Account, step: &Step<'_>, ends: &[(SessionId, EndReason)]) -> Vec<Tombstone> {
    let tombstones = account.change_set(step, &step.cause(), None, ends);
    if account.awaits_primary && tombstones.iter().any(|it| it.session.joined) {
        account.cancel_recovery(step);
    }
    tombstones
}
