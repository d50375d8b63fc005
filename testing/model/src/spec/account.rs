//! An account's state. [`Account::change_set`] is the only way in which a session begins or ends.

use std::collections::BTreeMap;

use kindred_core::handoff::Handoff;
use kindred_core::id::{AccountId, ClaimId, Digest, PublicKey, RegionIndex, RequestId, SessionId, TicketId};
use kindred_core::model::{
    AccountRecovery, Activity, Actor, AuditEvent, AuditKind, Deletion, Device, EndReason, Rejection, Role, Session,
    SetChange, Stub, TicketOutcome, Tombstone,
};
use kindred_core::outcome::{Outcome, Reply};

use super::access::shut_out;
use super::event_log::announce_change;
use super::time::{DAY_MS, Retention};
use super::{Replies, Step, hashes};

/// For this long, a new companion may end only itself, and approve nobody (I20).
const QUARANTINE_MS: u64 = DAY_MS;
const CHANGES_KEPT: usize = 1_024;
const AUDIT_EVENTS_KEPT: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    pub id: AccountId,
    pub status: Status,
    pub claim: ClaimId,
    /// A migration changes `home` and `home_epoch`, and nothing else.
    pub home: RegionIndex,
    pub home_epoch: u64,
    pub registered_at_ms: u64,
    pub auth_epoch: u64,
    pub companion_limit: u32,
    pub locked_at_ms: Option<u64>,
    pub recovery: Option<AccountRecovery>,
    /// A join created the account or its primary was signed out on purpose, and it has had no primary since.
    pub awaits_primary: bool,
    /// When access was last revoked, or 0.
    pub logins_revoked_wall_ms: u64,
    /// When a session last ended other than by its lifetime, or 0. No earlier login can join.
    pub signed_out_wall_ms: u64,
    pub never_had_primary: bool,
    pub name: String,

    /// The live sessions, oldest first.
    pub sessions: Vec<Session>,
    pub ended: BTreeMap<SessionId, Ended>,
    /// For the hash of each device key, the latest session that ended with it.
    pub ended_keys: BTreeMap<Digest, SessionId>,
    pub next_seq: u64,
    pub set_version: u64,
    pub set_digest: Digest,

    /// The latest membership changes, which watches replay.
    pub changes: Vec<SetChange>,
    /// The latest other changes.
    pub audit_trail: Vec<AuditEvent>,
    /// By companion.
    pub handoffs: BTreeMap<SessionId, Handoff>,
    /// What became of each approved ticket.
    pub decisions: BTreeMap<TicketId, (TicketOutcome, Retention)>,
    pub replies: Replies,
    /// The sequence number of the id's latest event; 0 before the first.
    pub last_event: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    Unregistered,
    Live,
    /// Only a registration that names this deletion ends it.
    Deleted(Deletion),
}

/// The proof that a session has ended. It shrinks, but never disappears (I3).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended {
    Tombstone(Box<Tombstone>),
    Stub(Stub),
}

/// Who made a membership change, and by which request.
#[derive(Clone)]
pub(super) struct Cause {
    pub actor: Actor,
    pub request: RequestId,
    pub policy_version: u64,
}

impl Step<'_> {
    pub(super) fn cause(&self) -> Cause {
        Cause { actor: self.actor(), request: self.invocation.request, policy_version: self.invocation.policy_version }
    }
}

impl Account {
    pub fn unregistered(id: AccountId) -> Self {
        Self {
            id,
            status: Status::Unregistered,
            claim: ClaimId([0; 16]),
            home: RegionIndex(0),
            home_epoch: 0,
            registered_at_ms: 0,
            auth_epoch: 0,
            companion_limit: 0,
            locked_at_ms: None,
            recovery: None,
            awaits_primary: false,
            logins_revoked_wall_ms: 0,
            signed_out_wall_ms: 0,
            never_had_primary: false,
            name: String::new(),
            sessions: Vec::new(),
            ended: BTreeMap::new(),
            ended_keys: BTreeMap::new(),
            next_seq: 0,
            set_version: 0,
            set_digest: Digest([0; 32]),
            changes: Vec::new(),
            audit_trail: Vec::new(),
            handoffs: BTreeMap::new(),
            decisions: BTreeMap::new(),
            replies: Replies::new(),
            last_event: 0,
        }
    }

    /// The record of the next session. Its id and number have never been used (I4).
    pub(super) fn new_session(&self, step: &Step<'_>, role: Role, device_key: PublicKey, device: &Device) -> Session {
        Session {
            id: hashes::session_id(step, &self.id, self.next_seq),
            seq: self.next_seq,
            device_key,
            role,
            device: device.clone(),
            linked_at_ms: step.now(),
            linked_wall_ms: step.wall_ms,
            linked_by: None,
            ticket: None,
            policy_version: step.invocation.policy_version,
            key_generation: 1,
            record_version: 1,
            quarantine_until_ms: if role == Role::Companion { step.now() + QUARANTINE_MS } else { 0 },
            pinned: false,
            activity: seen_now(step),
            status_index: 0,
            connection: None,
            joined: false,
            lifetime_ms: 0,
            expires_at_ms: 0,
        }
    }

    /// Adds at most one session and ends the named ones, as one version of the set. Every other session keeps its
    /// record (I1, I2, I5). Returns the tombstones.
    pub(super) fn change_set(
        &mut self,
        step: &Step<'_>,
        cause: &Cause,
        added: Option<Session>,
        ends: &[(SessionId, EndReason)],
    ) -> Vec<Tombstone> {
        if added.is_none() && ends.is_empty() {
            return Vec::new();
        }
        self.set_version += 1;
        let ended: Vec<_> = ends.iter().filter_map(|(id, reason)| self.end(step, cause, *id, *reason)).collect();
        let added = Vec::from_iter(added);
        self.next_seq += added.len() as u64;
        self.sessions.extend(added.clone());
        if self.sessions.iter().any(|session| session.role == Role::Primary) {
            self.never_had_primary = false;
        }
        self.set_digest = hashes::next_set_digest(&self.set_digest, self.set_version, &added, &ended);
        self.end_handoffs(step.now(), &ended);
        announce_change(self, step, &added, &ended);
        shut_out(self, step, cause, &ended);
        let change = SetChange {
            version: self.set_version,
            digest: self.set_digest,
            added,
            ended: ended.clone(),
            command: cause.request,
            log_index: step.log_index,
            wall_ms: step.wall_ms,
        };
        push_bounded(&mut self.changes, change, CHANGES_KEPT);
        ended
    }

    fn end(&mut self, step: &Step<'_>, cause: &Cause, id: SessionId, reason: EndReason) -> Option<Tombstone> {
        let session = self.sessions.remove(self.sessions.iter().position(|session| session.id == id)?);
        self.ended_keys.insert(hashes::ended_key(&self.id, &session.device_key), id);
        if step.has_revocation_rules && reason != EndReason::SessionExpired {
            self.signed_out_wall_ms = step.wall_ms;
        }
        let tombstone = Tombstone {
            session,
            reason,
            actor: cause.actor.clone(),
            command: cause.request,
            log_index: step.log_index,
            set_version: self.set_version,
            at_ms: step.now(),
            wall_ms: step.wall_ms,
            region: self.home,
            policy_version: cause.policy_version,
        };
        self.ended.insert(id, Ended::Tombstone(Box::new(tombstone.clone())));
        Some(tombstone)
    }

    pub(super) fn audit(&mut self, step: &Step<'_>, by: Actor, kind: AuditKind, of: Option<SessionId>, value: u64) {
        audit_for(self, step, &Cause { actor: by, ..step.cause() }, kind, of, value);
    }

    pub(super) fn live_session(&self, id: SessionId) -> Option<&Session> {
        self.sessions.iter().find(|session| session.id == id)
    }

    /// Changes one live session's record, and returns the new one.
    pub(super) fn edit(&mut self, id: SessionId, change: impl FnOnce(&mut Session)) -> Result<Session, Rejection> {
        let session = self.sessions.iter_mut().find(|session| session.id == id).ok_or(Rejection::SessionUnknown)?;
        change(session);
        session.record_version += 1;
        Ok(session.clone())
    }

    /// The reply about a session that is not live. Without a record, it is not "signed out" (I9).
    pub(super) fn reply_about_ended(&self, id: SessionId) -> Reply {
        match self.ended.get(&id).ok_or(Rejection::SessionUnknown)? {
            Ended::Tombstone(tombstone) => Ok(Outcome::Ended(tombstone.clone())),
            Ended::Stub(stub) => Ok(Outcome::EndedBefore(*stub)),
        }
    }

    /// A device key has at most one live session. `replaced` is about to end.
    pub(super) fn require_unused(&self, key: PublicKey, replaced: Option<SessionId>) -> Result<(), Rejection> {
        let same = self.sessions.iter().find(|session| session.device_key == key && Some(session.id) != replaced);
        same.map_or(Ok(()), |session| Err(Rejection::DeviceKeyAlreadyLinked { session: session.id }))
    }

    /// The number of live companions. `replaced` is about to end.
    pub(super) fn companion_count(&self, replaced: Option<SessionId>) -> u32 {
        self.sessions
            .iter()
            .map(|session| u32::from(session.role == Role::Companion && Some(session.id) != replaced))
            .sum()
    }
}

pub(super) fn audit_for(
    account: &mut Account,
    step: &Step<'_>,
    cause: &Cause,
    kind: AuditKind,
    of: Option<SessionId>,
    value: u64,
) {
    let event = AuditEvent {
        version: 0,
        kind,
        session: of,
        value,
        actor: cause.actor.clone(),
        command: cause.request,
        log_index: step.log_index,
        wall_ms: step.wall_ms,
        policy_version: cause.policy_version,
    };
    push_bounded(&mut account.audit_trail, event, AUDIT_EVENTS_KEPT);
}

/// A stub keeps nothing about the device or its owner.
pub(super) fn stub_of(tombstone: &Tombstone) -> Stub {
    let Tombstone { session, reason, log_index, .. } = tombstone;
    Stub { session: session.id, seq: session.seq, reason: *reason, log_index: *log_index, status_index: 0 }
}

pub(super) fn seen_now(step: &Step<'_>) -> Activity {
    Activity { seen_ms: step.shard.clock.idle_ms, seen_wall_ms: step.wall_ms, warnings: 0, warned_ms: 0 }
}

fn push_bounded<T>(list: &mut Vec<T>, item: T, max: usize) {
    list.push(item);
    list.drain(..list.len().saturating_sub(max));
}
