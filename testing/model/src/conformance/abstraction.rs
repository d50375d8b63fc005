//! Reads a real shard's records as the specification's state.

use std::collections::BTreeSet;
use std::sync::Arc;

use kindred_core::cluster::slots::Slots;
use kindred_core::disaster_recovery::repair::Repair;
use kindred_core::id::{AccountId, RequestId, SessionId, TicketId};
use kindred_core::migration::account::MoveStep;
use kindred_core::model as stored;
use kindred_core::model::{DirectoryEntry, TicketReplies};
use kindred_core::outcome::{Outcome, Reply};
use kindred_core::state::{HistoryPiece, Key, Record, Shard, View as _};
use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::memory::Memory;
use kindred_core::state_machine::properties::Scope;

use super::RealShard;
use super::times::Times as _;
use crate::spec::{self, Account, Clock, Ended, Model, Pairing, Retention, Status, StoredReply, Subject, Timeout};

/// The state of one [`Subject`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    Account(Box<Account>),
    Ticket(Box<Pairing>),
    Directory(Option<DirectoryEntry>),
}

impl State {
    pub(super) fn of(model: &Model, subject: &Subject) -> Self {
        match subject {
            Subject::Account(id) => Self::Account(Box::new(
                model.accounts.get(id).cloned().unwrap_or_else(|| Account::unregistered(id.clone())),
            )),
            Subject::Ticket(id) => Self::Ticket(Box::new(model.pairings.get(id).cloned().unwrap_or_default())),
            Subject::Directory(id) => Self::Directory(model.directory.get(id).cloned()),
        }
    }

    pub(super) fn store(self, model: &mut Model, subject: &Subject) {
        match (subject, self) {
            (Subject::Account(id), Self::Account(account)) => _ = model.accounts.insert(id.clone(), *account),
            (Subject::Ticket(id), Self::Ticket(pairing)) => _ = model.pairings.insert(*id, *pairing),
            (Subject::Directory(id), Self::Directory(Some(entry))) => _ = model.directory.insert(id.clone(), entry),
            (Subject::Directory(id), _) => _ = model.directory.remove(id),
            (Subject::Account(_) | Subject::Ticket(_), _) => {}
        }
    }

    /// What the shard stores, whether or not it serves it. Replies to `ignored` requests are left out.
    pub(super) fn read(memory: &Memory, subject: &Subject, ignored: &BTreeSet<RequestId>) -> Self {
        let mut state = match subject {
            Subject::Account(id) => Self::Account(Box::new(account(memory, id, ignored))),
            Subject::Ticket(id) => Self::Ticket(Box::new(pairing(memory, *id))),
            Subject::Directory(id) => Self::Directory(match memory.records.get(&Key::Directory(id.clone())) {
                Some(Record::Directory(entry)) => Some(entry.clone()),
                _ => None,
            }),
        };
        state.erase_unspecified();
        state
    }

    /// Whether there is more than the replies to refused requests. A deleted or revoked id exists.
    pub fn exists(&self) -> bool {
        match self {
            Self::Account(account) => account.status != Status::Unregistered || account.logins_revoked_wall_ms > 0,
            Self::Ticket(pairing) => pairing.ticket.is_some(),
            Self::Directory(entry) => entry.is_some(),
        }
    }

    pub(super) fn due(&self, now_ms: u64) -> Vec<Timeout> {
        match self {
            Self::Account(account) => account.due(now_ms),
            Self::Ticket(pairing) => pairing.due(now_ms),
            Self::Directory(_) => Vec::new(),
        }
    }

    pub(super) fn fire(&mut self, timeout: Timeout, now_ms: u64) {
        match self {
            Self::Account(account) => account.fire(timeout, now_ms),
            Self::Ticket(pairing) => pairing.fire(timeout, now_ms),
            Self::Directory(_) => {}
        }
    }
}

fn account(memory: &Memory, id: &AccountId, ignored: &BTreeSet<RequestId>) -> Account {
    let mut account = Account::unregistered(id.clone());
    if let Some(Record::Deleted(deletion)) = memory.records.get(&Key::Deleted(id.clone())) {
        account.status = Status::Deleted(*deletion);
    }
    if let Some(Record::LoginsRevoked(wall_ms)) = memory.records.get(&Key::LoginsRevoked(id.clone())) {
        account.logins_revoked_wall_ms = *wall_ms;
    }
    for (key, record) in memory.account_records(id, usize::MAX).unwrap_or_default() {
        match (key, record) {
            (_, Record::Account(record)) => set_fields(&mut account, Arc::unwrap_or_clone(record)),
            (_, Record::Tombstone(it)) => _ = account.ended.insert(it.session.id, Ended::Tombstone(Box::new(it))),
            (_, Record::Stub(stub)) => _ = account.ended.insert(stub.session, Ended::Stub(stub)),
            (Key::KeyIndex(_, hash), Record::KeyIndex(session)) => _ = account.ended_keys.insert(hash, session),
            (_, Record::EventSequence(sequence)) => account.last_event = sequence,
            (_, Record::Change(change)) => account.changes.push(change),
            (_, Record::Handoff(handoff)) => _ = account.handoffs.insert(handoff.companion, handoff),
            (Key::Outcome(_, ticket), Record::Outcome(it)) => _ = account.decisions.insert(ticket, (it, Retention(0))),
            (Key::AccountReply(_, request), Record::Reply(it)) if !ignored.contains(&request) => {
                account.replies.insert(request, stored_reply(it.reply, it.log_index));
            }
            _ => {}
        }
    }
    account
}

fn set_fields(account: &mut Account, record: stored::Account) {
    // No `..`, so that a new field needs a decision. The two that are left out change with every migration.
    let stored::Account {
        id,
        home,
        home_epoch,
        auth_epoch,
        set_version,
        set_digest,
        next_session_seq,
        companion_limit,
        claim,
        registered_at_ms,
        sessions,
        locked_at_ms,
        record_version: _,
        migration: _,
        audit_trail,
        account_recovery,
        awaits_primary,
        logins_revoked_wall_ms,
        signed_out_wall_ms,
        never_had_primary,
        name,
    } = record;
    (account.id, account.status, account.claim) = (id, Status::Live, claim);
    (account.home, account.home_epoch, account.registered_at_ms) = (home, home_epoch, registered_at_ms);
    (account.auth_epoch, account.companion_limit, account.locked_at_ms) = (auth_epoch, companion_limit, locked_at_ms);
    (account.next_seq, account.set_version, account.set_digest) = (next_session_seq, set_version, set_digest);
    (account.sessions, account.awaits_primary) = (sessions.into_iter().map(Into::into).collect(), awaits_primary);
    account.logins_revoked_wall_ms = logins_revoked_wall_ms;
    account.signed_out_wall_ms = signed_out_wall_ms;
    account.never_had_primary = never_had_primary;
    account.name = name;
    (account.audit_trail, account.recovery) = (audit_trail, account_recovery.map(|recovery| *recovery));
}

fn pairing(memory: &Memory, id: TicketId) -> Pairing {
    let mut pairing = Pairing::default();
    let mut has_keyed_replies = true;
    if let Some(Record::Ticket(ticket)) = memory.records.get(&Key::Ticket(id)) {
        let mut ticket = stored::Ticket::clone(ticket);
        if let Some(TicketReplies { inline, has_overflow }) = ticket.replies.as_mut().map(std::mem::take) {
            pairing.replies.extend(inline.iter().map(|it| (it.request, stored_reply(Ok(Outcome::Done), it.log_index))));
            has_keyed_replies = has_overflow;
        }
        pairing.ticket = Some(ticket);
    }
    let keys = Key::TicketReply(id, RequestId([0; 16]))..=Key::TicketReply(id, RequestId([0xFF; 16]));
    for pair in memory.records.range(keys).filter(|_| has_keyed_replies) {
        if let (Key::TicketReply(_, request), Record::Reply(it)) = pair {
            pairing.replies.insert(*request, stored_reply(it.reply.clone(), it.log_index));
        }
    }
    pairing
}

fn stored_reply(reply: Reply, log_index: u64) -> StoredReply {
    StoredReply { reply, log_index, since: Retention(0) }
}

pub(super) fn reply(real: &Reply) -> Reply {
    let mut reply = real.clone();
    if let Ok(Outcome::Ticket(ticket)) = &mut reply {
        Arc::make_mut(ticket).replies.as_mut().map(std::mem::take);
    }
    reply.erase_unspecified();
    reply
}

pub(super) fn shard(real: &RealShard) -> spec::Shard {
    let Shard { time_ms, idle_ms, last_activity_ms, recovered_ms, .. } = shard_record(&real.memory);
    let replayed = real.memory.records.range(Key::Replayed(SessionId([0; 16]))..=Key::Replayed(SessionId([0xFF; 16])));
    let lost_sign_outs = replayed.filter_map(|(_, record)| match record {
        Record::Stub(stub) => Some((stub.session, *stub)),
        _ => None,
    });
    let clock = Clock { now_ms: time_ms, idle_ms, last_activity_ms, recovered_ms };
    let webhooks = match real.memory.records.get(&Key::Webhooks) {
        Some(Record::Webhooks(all)) => all.clone(),
        _ => Default::default(),
    };
    spec::Shard { region: real.region, clock, lost_sign_outs: lost_sign_outs.collect(), webhooks }
}

pub(super) fn shard_record(memory: &Memory) -> Shard {
    Shard::of(memory).unwrap_or_default()
}

/// `None` until a split or merge has involved the shard.
pub(super) fn owned_slots(memory: &Memory) -> Option<Slots> {
    shard_record(memory).ownership.map(|ownership| ownership.owned)
}

/// What a shard may do with a subject, according to its own records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Access {
    None,
    /// It has an account whose migration has passed the point of no return.
    Fenced,
    Read,
    Write,
}

pub(super) fn access(memory: &Memory, subject: &Subject) -> Access {
    let of_slot = shard_record(memory).ownership.map_or(Access::Write, |ownership| {
        let slot = match subject {
            Subject::Account(id) | Subject::Directory(id) => id.slot(),
            Subject::Ticket(id) => id.slot(),
        };
        match (ownership.owned.contains(slot), ownership.frozen.contains(slot)) {
            (false, _) => Access::None,
            (true, true) => Access::Read,
            (true, false) => Access::Write,
        }
    });
    let Subject::Account(id) = subject else { return of_slot };
    let has = |key: fn(AccountId) -> Key| memory.records.get(&key(id.clone()));
    of_slot.min(match has(Key::Account) {
        Some(Record::Account(account)) => match &account.migration.outbound {
            Some(outbound) if outbound.is_fenced => Access::Fenced,
            Some(_) => Access::Read,
            None => Access::Write,
        },
        _ if has(Key::Moved).or(has(Key::StagedPayload)).is_some() => Access::None,
        _ => Access::Write,
    })
}

/// The staged history pieces that the command would install.
pub(super) fn named_pieces<'a>(memory: &'a Memory, command: &Command) -> Vec<&'a HistoryPiece> {
    let named = match command {
        Command::Install { bundle, .. } => bundle.pieces.map(|set| (&bundle.account.id, set)),
        Command::Move(MoveStep::Activate { account, .. }) => {
            match memory.records.get(&Key::StagedPayload(account.clone())) {
                Some(Record::StagedPayload(payload)) => payload.pieces.map(|set| (account, set)),
                _ => None,
            }
        }
        _ => None,
    };
    let Some((id, set)) = named else { return Vec::new() };
    let keys = Key::StagedPiece(id.clone(), set.id, 0)..Key::StagedPiece(id.clone(), set.id, set.count);
    let pieces = memory.records.range(keys).filter_map(|(_, record)| match record {
        Record::StagedPiece(piece) => Some(piece.as_ref()),
        _ => None,
    });
    pieces.collect()
}

pub(super) fn subject_of(key: &Key) -> Option<Subject> {
    match key {
        Key::Directory(id) => Some(Subject::Directory(id.clone())),
        Key::Ticket(id) | Key::TicketReply(id, _) => Some(Subject::Ticket(*id)),
        Key::Deleted(id) | Key::LoginsRevoked(id) | Key::StagedPayload(id) => Some(Subject::Account(id.clone())),
        Key::Codes(_) => None,
        _ => key.belongs_to().cloned().map(Subject::Account),
    }
}

/// The one subject whose owner must decide the command.
pub(super) fn decided_by(command: &Command) -> Option<Subject> {
    match (command, command.properties().scope) {
        (
            Command::Claim { account, .. }
            | Command::RevokeUnclaimed { account }
            | Command::ConfirmClaim { account, .. },
            _,
        )
        | (Command::MarkDeleted { account, .. } | Command::Move(MoveStep::Commit { account, .. }), _) => {
            Some(Subject::Directory(account.clone()))
        }
        (_, Scope::Home(id)) => Some(Subject::Account(id.clone())),
        (_, Scope::Ticket(id)) => Some(Subject::Ticket(*id)),
        (_, Scope::Shard | Scope::Account(_)) => None,
    }
}

/// Every subject that the command may change.
pub(super) fn named_by(command: &Command) -> Vec<Subject> {
    let account = |id: &AccountId| Subject::Account(id.clone());
    let mut named: Vec<_> = match command {
        Command::Approve { approval, .. } => vec![account(&approval.account)],
        Command::Expire { tickets } => tickets.iter().copied().map(Subject::Ticket).collect(),
        Command::ReportHandoffs(reports) => reports.iter().map(|report| account(&report.account)).collect(),
        Command::Touch { seen: sessions }
        | Command::Sweep { sessions }
        | Command::Repair(Repair::Revoke { sessions, .. }) => sessions.iter().map(|(id, _)| account(id)).collect(),
        _ => Vec::new(),
    };
    named.extend(decided_by(command));
    named
}
