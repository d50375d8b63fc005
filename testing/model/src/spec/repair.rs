//! Accounts that come from outside the log: by an import, a disaster recovery or a restore. Sessions survive all three,
//! and no earlier proof or approval does.

use std::collections::BTreeMap;

use kindred_core::disaster_recovery::repair::{LostSession, Repair};
use kindred_core::id::{ClaimId, SessionId};
use kindred_core::migration::bundle::Bundle;
use kindred_core::model::{
    Activity, Actor, AuditKind, Device, EndReason, Rejection, Role, Session, Stub, TicketOutcome, Tombstone,
};
use kindred_core::outcome::{Outcome, Reply};
use kindred_core::state::{Key, Record};
use kindred_core::state_machine::command::Principal;

use super::account::{Cause, seen_now};
use super::link::DECISION_KEPT_MS;
use super::registration::deletion_before;
use super::{Account, Ended, Model, Retention, Status, Step, hashes, require};

/// Each disaster recovery raises every counter by this much, so that no lost value is issued again (I24).
pub(super) const INCARNATION: u64 = 1 << 40;

/// Where the counters start in the incarnation of this log index or counter.
pub(super) fn incarnation_base(number: u64) -> u64 {
    number - number % INCARNATION
}

/// Soon after a disaster recovery, an operator can sign out a session that its account does not know.
pub(super) fn sign_out_lost(step: &mut Step<'_>, session: SessionId, reason: EndReason) -> Reply {
    let is_operator = matches!(step.invocation.principal, Principal::Operator(_));
    require(step.has_revocation_rules && is_operator && step.shard.clock.is_repairing(), Rejection::SessionUnknown)?;
    let stub = Stub { session, seq: 0, reason, log_index: 0, status_index: 0 };
    Ok(Outcome::EndedBefore(*step.shard.lost_sign_outs.entry(session).or_insert(stub)))
}

/// Converts a time of the exporting shard, whose clock read `time_ms` at the export.
fn time_here(step: &Step<'_>, time_ms: u64, at_ms: u64) -> u64 {
    at_ms.saturating_add(step.now()).saturating_sub(time_ms)
}

fn session_here(step: &Step<'_>, time_ms: u64, session: &Session) -> Session {
    let here = |at_ms: u64| time_here(step, time_ms, at_ms);
    Session {
        linked_at_ms: here(session.linked_at_ms),
        quarantine_until_ms: if session.quarantine_until_ms == 0 { 0 } else { here(session.quarantine_until_ms) },
        expires_at_ms: if session.expires_at_ms == 0 { 0 } else { here(session.expires_at_ms).max(1) },
        status_index: 0,
        ..session.clone()
    }
}

/// The ended sessions of a bundle and of its pieces. One that has a stub needs no tombstone.
fn imported_history(step: &Step<'_>, bundle: &Bundle) -> (Vec<Tombstone>, BTreeMap<SessionId, Stub>) {
    let tombstone_here = |time_ms: u64, tombstone: &Tombstone| Tombstone {
        session: session_here(step, time_ms, &tombstone.session),
        at_ms: time_here(step, time_ms, tombstone.at_ms),
        ..tombstone.clone()
    };
    let mut tombstones: Vec<_> = bundle.tombstones.iter().map(|it| tombstone_here(bundle.time_ms, it)).collect();
    let mut stubs: BTreeMap<_, _> = bundle.stubs.iter().map(|stub| (stub.session, *stub)).collect();
    for piece in &step.pieces {
        let idle_at_export = |at_ms: u64| bundle.idle_ms.saturating_sub(piece.idle_ms.saturating_sub(at_ms));
        for (_, record) in &piece.records {
            match record {
                Record::Tombstone(tombstone) => {
                    let mut tombstone = tombstone_here(piece.time_ms, tombstone);
                    let activity = &mut tombstone.session.activity;
                    activity.seen_ms = idle_at_export(activity.seen_ms);
                    activity.warned_ms = idle_at_export(activity.warned_ms);
                    tombstones.push(tombstone);
                }
                Record::Stub(stub) => _ = stubs.insert(stub.session, *stub),
                _ => {}
            }
        }
    }
    tombstones.retain(|tombstone| !stubs.contains_key(&tombstone.session.id));
    (tombstones, stubs)
}

impl Account {
    /// The account after `count` disaster recoveries. A restore counts as several. `was_repairing` says whether its
    /// shard was still being repaired after an earlier one.
    pub fn after_disaster_recovery(&self, count: u64, was_repairing: bool) -> Self {
        if self.status != Status::Live {
            return self.clone();
        }
        // An epoch at the base of its incarnation means that no one has locked a lost session out since.
        let auth_epoch = if was_repairing { self.auth_epoch } else { incarnation_base(self.auth_epoch) };
        Self {
            auth_epoch: auth_epoch + count * INCARNATION,
            next_seq: self.next_seq + count * INCARNATION,
            set_version: self.set_version + count * INCARNATION,
            // The lost writes may include an objection, or a new primary (I27).
            recovery: None,
            awaits_primary: false,
            changes: Vec::new(),
            ..self.clone()
        }
    }

    /// An import never overwrites an account. It keeps ids, ages, the digest chain, the whole history (I70), void
    /// logins and the generation, and drops what belonged to the other cluster.
    pub(super) fn import(&mut self, step: &Step<'_>, bundle: &Bundle, claim: ClaimId) -> Reply {
        require(matches!(step.invocation.principal, Principal::Operator(_)), Rejection::CallerNotAllowed)?;
        let generation = deletion_before(bundle.account.claim).filter(|it| *it < bundle.account.set_version);
        let keeps_claim = step.has_removal_rules && generation > deletion_before(claim);
        let is_retry = if keeps_claim {
            self.audit_trail.iter().any(|it| it.kind == AuditKind::Imported && it.command == step.invocation.request)
        } else {
            // A device may have registered under the claim of an interrupted import.
            self.claim == claim && self.home_epoch % INCARNATION > 1
        };
        let again = self.status == Status::Live && is_retry;
        if !again {
            require(self.status == Status::Unregistered, Rejection::AccountExists)?;
            self.copy(step, bundle, if keeps_claim { bundle.account.claim } else { claim });
            self.audit(step, step.actor(), AuditKind::Imported, None, 0);
        }
        Ok(Outcome::Installed { set_version: self.set_version, auth_epoch: self.auth_epoch, again })
    }

    fn copy(&mut self, step: &Step<'_>, bundle: &Bundle, claim: ClaimId) {
        let from = &bundle.account;
        let base = incarnation_base(step.log_index);
        let here = |at_ms: u64| time_here(step, bundle.time_ms, at_ms);
        (self.status, self.claim, self.companion_limit) = (Status::Live, claim, from.companion_limit);
        (self.home, self.home_epoch, self.auth_epoch) =
            (step.shard.region, from.home_epoch + 1, base + from.auth_epoch + 1);
        (self.registered_at_ms, self.locked_at_ms) = (here(from.registered_at_ms), from.locked_at_ms.map(here));
        (self.next_seq, self.set_version) = (base + from.next_session_seq, base + from.set_version);
        self.set_digest = from.set_digest;
        self.name.clone_from(&from.name);
        for session in &from.sessions {
            let activity = Activity { seen_wall_ms: session.activity.seen_wall_ms, ..seen_now(step) };
            self.sessions.push(Session { activity, connection: None, ..session_here(step, bundle.time_ms, session) });
        }
        let (mut tombstones, stubs) = imported_history(step, bundle);
        let sign_outs =
            tombstones.iter().filter(|it| step.has_revocation_rules && it.reason != EndReason::SessionExpired);
        self.signed_out_wall_ms = sign_outs.map(|it| it.wall_ms).max().unwrap_or(0);
        if step.has_removal_rules {
            self.signed_out_wall_ms = self.signed_out_wall_ms.max(from.signed_out_wall_ms);
            self.logins_revoked_wall_ms = self.logins_revoked_wall_ms.max(from.logins_revoked_wall_ms);
        }
        tombstones.sort_by_key(|tombstone| tombstone.set_version);
        for tombstone in tombstones {
            self.ended_keys.insert(hashes::ended_key(&self.id, &tombstone.session.device_key), tombstone.session.id);
            self.ended.insert(tombstone.session.id, Ended::Tombstone(Box::new(tombstone)));
        }
        for pair in step.pieces.iter().flat_map(|piece| &piece.records) {
            if let (Key::KeyIndex(_, hash), Record::KeyIndex(session)) = pair
                && stubs.contains_key(session)
            {
                self.ended_keys.insert(*hash, *session);
            }
        }
        self.ended.extend(stubs.into_iter().map(|(id, stub)| (id, Ended::Stub(Stub { status_index: 0, ..stub }))));
        self.ended_keys.extend(bundle.key_hashes.iter().copied());
        for (ticket, receipt) in &bundle.linked {
            let until = Retention(step.now() + DECISION_KEPT_MS);
            self.decisions.insert(*ticket, (TicketOutcome::Linked(receipt.clone()), until));
        }
    }

    /// A device that has a token of a lost session gets that session back, as a new companion, unless anything says
    /// that it was or would have been signed out. A lost key rotation is restored in the same way. Only stored entries
    /// and those of 0.4.0 nodes have this command.
    fn readmit(&mut self, step: &Step<'_>, lost: &LostSession) -> Reply {
        let id = lost.session;
        let key = lost.device_key;
        let live = self.live_session(id).cloned();
        if let Some(live) = live.clone().filter(|session| session.device_key == key) {
            return Ok(Outcome::Session(Box::new(live)));
        }
        let is_from_before = lost.set_version < incarnation_base(self.set_version);
        require(
            step.shard.clock.is_repairing() && is_from_before && lost.platform.len() <= 64,
            Rejection::SessionUnknown,
        )?;
        if self.ended.contains_key(&id) {
            return self.reply_about_ended(id);
        }
        if let Some(stub) = step.shard.lost_sign_outs.get(&id) {
            return Ok(Outcome::EndedBefore(*stub));
        }
        self.require_unlocked()?;
        self.require_unused(key, None)?;
        if let Some(live) = live {
            require(lost.key_generation > live.key_generation, Rejection::ProofInvalid)?;
            let rotations = if step.has_removal_rules { lost.key_generation - live.key_generation } else { 1 };
            return Ok(Outcome::Session(Box::new(self.set_key(step, id, key, rotations)?)));
        }
        require(self.auth_epoch == incarnation_base(self.auth_epoch), Rejection::SessionUnknown)?;
        let now = self.companion_count(None);
        let max = self.companion_limit;
        require(now < max, Rejection::CompanionLimitReached { now, max })?;
        let device = Device { platform: lost.platform.clone(), app_version: String::new(), display_name: Vec::new() };
        let session = self.new_session(step, Role::Companion, key, &device);
        let session = Session { id, key_generation: lost.key_generation, ..session };
        self.change_set(step, &step.cause(), Some(session.clone()), &[]);
        Ok(Outcome::Session(Box::new(session)))
    }

    /// Ends a session whose sign-out was lost, for the original reason. The original actor is not known.
    fn repeat_sign_out(&mut self, step: &mut Step<'_>, id: SessionId, gateway: &str) {
        if self.live_session(id).is_some()
            && let Some(lost) = step.shard.lost_sign_outs.remove(&id)
        {
            let mut name = if gateway.is_empty() { "recovery".into() } else { format!("recovery: {gateway}") };
            name.truncate(name.floor_char_boundary(64));
            self.change_set(step, &Cause { actor: Actor::Operator(name), ..step.cause() }, None, &[(id, lost.reason)]);
        }
    }
}

impl Model {
    pub(super) fn repair(&mut self, step: &mut Step<'_>, repair: &Repair) -> Reply {
        require(step.invocation.principal == Principal::Cluster, Rejection::CallerNotAllowed)?;
        let base = incarnation_base(step.log_index);
        match repair {
            Repair::Readmit(lost) => return self.live(&lost.account)?.readmit(step, lost),
            Repair::RequireRenewal(_) => {}
            Repair::Record(stubs) => {
                let is_repairing = step.shard.clock.is_repairing();
                for stub in stubs.iter().filter(|stub| is_repairing && stub.log_index < base) {
                    step.shard.lost_sign_outs.entry(stub.session).or_insert(Stub { status_index: 0, ..*stub });
                }
            }
            Repair::Revoke { gateway, sessions } => {
                for (account, id) in sessions {
                    if let Some(account) = self.writable(step, account) {
                        account.repeat_sign_out(step, *id, gateway);
                    }
                }
            }
            Repair::Publish(sessions) => {
                for id in sessions {
                    if let Some(stub) = step.shard.lost_sign_outs.get_mut(id).filter(|stub| stub.log_index < base) {
                        stub.log_index = step.log_index;
                    }
                }
            }
        }
        Ok(Outcome::Done)
    }
}
