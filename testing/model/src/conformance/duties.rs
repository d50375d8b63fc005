//! What a shard must do besides following the rules: publish each sign-out and suspension, and meet its deadlines.

use std::collections::{BTreeMap, BTreeSet};

use kindred_core::account::suspension::Suspension;
use kindred_core::id::{AccountId, SessionId, ShardId};
use kindred_core::model::{AuditKind, EndReason};
use kindred_core::state::{Change, Key, Record};
use kindred_core::state_machine::command::{Command, Entry, Invocation};
use kindred_core::state_machine::memory::Memory;

use super::abstraction::{self, Access, access};
use super::{Conformance, Mismatch, require_equal};
use crate::spec::{Ended, Subject, Timeout};

impl Conformance {
    /// Fails if a timeout that was due at this shard time has not fired (I13, I51), or a stall has no event. Removals
    /// of records that migrate are left out, because a migration restarts their periods.
    pub fn check_deadlines(&self, shard: ShardId, due_by_ms: u64) -> Result<(), Mismatch> {
        let Some(real) = self.shards.get(&shard) else { return Ok(()) };
        if let Some(number) = self.retentions.overdue(shard, &real.memory, due_by_ms) {
            let text = format!("shard {shard} keeps batch {number} of its events, which expired by {due_by_ms} ms");
            return Err(Mismatch { subject: None, text });
        }
        for (subject, _) in self.owners.iter().filter(|(_, owner)| **owner == shard) {
            if let Subject::Account(id) = subject
                && let Some(companion) = self.model.unannounced_stall(id, due_by_ms)
                && access(&real.memory, subject) == Access::Write
            {
                let text = format!("the handoff to {companion} stalled by {due_by_ms} ms, and has no event");
                return Err(Mismatch { subject: Some(subject.clone()), text });
            }
            if let Subject::Account(id) = subject
                && let Some(session) = self.model.overdue_session(id, due_by_ms)
                && access(&real.memory, subject) == Access::Write
            {
                let text = format!("session {session} is live, although its lifetime ended by {due_by_ms} ms");
                return Err(Mismatch { subject: Some(subject.clone()), text });
            }
            let due = match subject {
                Subject::Account(id) => self.model.accounts.get(id).map(|account| account.due(due_by_ms)),
                Subject::Ticket(id) => self.model.pairings.get(id).map(|pairing| pairing.due(due_by_ms)),
                Subject::Directory(_) => None,
            };
            let is_deadline = |timeout: &Timeout| {
                !matches!(
                    timeout,
                    Timeout::TicketIsRemoved | Timeout::DecisionIsRemoved(_) | Timeout::ReplyIsRemoved(_)
                )
            };
            if let Some(timeout) = due.into_iter().flatten().find(is_deadline)
                && access(&real.memory, subject) == Access::Write
            {
                let text = format!("shard {shard} has missed {timeout:?}, which was due by {due_by_ms} ms of its time");
                return Err(Mismatch { subject: Some(subject.clone()), text });
            }
        }
        Ok(())
    }

    /// Fails if an account is in the middle of a migration.
    pub fn check_migrations_ended(&self) -> Result<(), Mismatch> {
        for (shard, real) in &self.shards {
            for record in real.memory.records.values() {
                let Record::Account(account) = record else { continue };
                let subject = Subject::Account(account.id.clone());
                if matches!(access(&real.memory, &subject), Access::Read | Access::Fenced)
                    && let Some(outbound) = &account.migration.outbound
                {
                    let text = format!("shard {shard} has not finished {outbound:?}");
                    return Err(Mismatch { subject: Some(subject), text });
                }
            }
        }
        Ok(())
    }

    /// The live sessions of the accounts that the command names.
    pub(super) fn live_sessions(&self, command: &Command) -> Vec<(AccountId, SessionId)> {
        let accounts =
            BTreeSet::from_iter(abstraction::named_by(command)).into_iter().filter_map(|subject| match subject {
                Subject::Account(id) => self.model.accounts.get(&id),
                Subject::Ticket(_) | Subject::Directory(_) => None,
            });
        accounts.flat_map(|account| account.sessions.iter().map(|session| (account.id.clone(), session.id))).collect()
    }

    /// The sessions that are live in the model and have expired in these changes, in the order of each account.
    pub(super) fn expiries(&self, changes: &[Change]) -> Vec<(AccountId, SessionId)> {
        let mut found = BTreeSet::new();
        for change in changes {
            if let (Key::Tombstone(account, id), Some(Record::Tombstone(tombstone))) = change
                && tombstone.reason == EndReason::SessionExpired
                && self.model.accounts.get(account).is_some_and(|it| it.sessions.iter().any(|live| live.id == *id))
            {
                found.insert((account, tombstone.set_version, *id));
            }
        }
        found.into_iter().map(|(account, _, id)| (account.clone(), id)).collect()
    }

    /// Those of the sessions that have ended.
    pub(super) fn sign_outs(&self, sessions: &[(AccountId, SessionId)]) -> Vec<SignOut> {
        let ended =
            sessions.iter().filter_map(|(account, id)| match self.model.accounts.get(account)?.ended.get(id)? {
                Ended::Tombstone(tombstone) => Some((*id, tombstone.reason)),
                Ended::Stub(stub) => Some((*id, stub.reason)),
            });
        ended.collect()
    }
}

pub(super) type SignOut = (SessionId, EndReason);

/// The revocation feed gets exactly the sessions that an entry has ended, and those whose lost sign-out it has
/// published (P4).
pub(super) fn check_feed(mut expected: Vec<SignOut>, log_index: u64, changes: &[Change]) -> Result<(), String> {
    let mut found = Vec::new();
    for (key, record) in changes {
        match (key, record) {
            (Key::Replayed(id), Some(Record::Stub(it))) if it.log_index == log_index => expected.push((*id, it.reason)),
            (_, Some(Record::Revoked(batch))) => found.extend(batch.sessions.iter().map(|it| (it.session, it.reason))),
            _ => {}
        }
    }
    expected.sort();
    found.sort();
    require_equal("revocation feed", &expected, &found)
}

/// The feed gets a floor for each account that an entry has locked, and for each key that it has replaced (I63).
pub(super) fn check_floors(before: &Memory, entry: &Entry, log_index: u64, changes: &[Change]) -> Result<(), String> {
    let batch =
        changes.iter().find_map(|(_, it)| if let Some(Record::Revoked(batch)) = it { Some(batch) } else { None });
    for (key, record) in changes {
        // An account that arrives from elsewhere has had its floors published there.
        let (Some(Record::Account(old)), Some(Record::Account(new))) = (before.records.get(key), record) else {
            continue;
        };
        let own = new.audit_trail.iter().filter(|it| it.log_index == log_index && it.version > old.record_version);
        for event in own {
            let is_published = match event.kind {
                AuditKind::Locked if entry.has_revocation_rules => batch.is_some_and(|it| {
                    it.token_floors.iter().any(|floor| floor.account == new.id && floor.auth_epoch > old.auth_epoch)
                }),
                AuditKind::KeyRotated if entry.has_removal_rules => batch.is_some_and(|it| {
                    it.key_floors
                        .iter()
                        .any(|floor| (Some(floor.session), floor.key_generation) == (event.session, event.value))
                }),
                _ => true,
            };
            if !is_published {
                return Err(format!("the revocation feed has no floor for {:?} of account {}", event.kind, new.id));
            }
        }
    }
    Ok(())
}

/// The last notice that an entry publishes about a session says whether the shard now suspends it. Gateways must hear
/// of each suspension that begins or is renewed, and of each that is lifted while its session may be live (I23).
pub(super) fn check_notices(before: &Memory, commands: &[Invocation], changes: &[Change]) -> Result<(), String> {
    let batches =
        changes.iter().filter_map(|(_, it)| if let Some(Record::Revoked(batch)) = it { Some(batch) } else { None });
    let published: BTreeMap<_, _> =
        batches.flat_map(|batch| &batch.notices).map(|notice| (notice.session, notice.until_ms > 0)).collect();
    let has_ended = |id: SessionId| {
        commands.iter().any(|it| matches!(it.command, Command::Lift { session, has_ended: true, .. } if session == id))
    };
    for (key, record) in changes.iter().filter(|(key, _)| matches!(key, Key::Suspensions(_))) {
        let [old, new] = [before.records.get(key), record.as_ref()].map(|record| match record {
            Some(Record::Suspensions(all)) => all.as_slice(),
            _ => &[],
        });
        let is_announced = |it: &&Suspension| match old.iter().find(|old| old.session == it.session) {
            Some(old) => (it.unlink.is_some() && it.due_ms != old.due_ms) || published.contains_key(&it.session),
            None => true,
        };
        let begun = new.iter().filter(is_announced).map(|it| (it, true));
        let gone = old.iter().filter(|it| new.iter().all(|new| new.session != it.session));
        let lifted = gone.filter(|it| it.unlink.is_some() && !has_ended(it.session)).map(|it| (it, false));
        for (suspension, is_suspended) in begun.chain(lifted) {
            let what = format!("notice about the suspension of {}", suspension.session);
            require_equal(&what, &Some(&is_suspended), &published.get(&suspension.session))?;
        }
    }
    Ok(())
}
