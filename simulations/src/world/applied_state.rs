//! The state of one account on one replica after one log entry, in the form that the checkers read.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use kindred_check::Tombstone;
use kindred_check::log::{AppliedState, LiveSession};
use kindred_core::account::account_recovery::AccountRecoveryStep;
use kindred_core::crypto::canonical::sha256;
use kindred_core::disaster_recovery::repair::Repair;
use kindred_core::id::{AccountId, Digest, SessionId, ShardId, TicketId};
use kindred_core::migration::slots::SlotMigrationStep;
use kindred_core::model::{ApprovalKind, Session, SharedSession};
use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::state::{Key, Record, Shard, View as _};
use kindred_store::codec::{decode_entry, verify_checksum};
use kindred_store::engine::{Column, Read};
use kindred_store::keys;
use kindred_store::state::StateView;

pub(super) type SessionIds = Vec<SessionId>;

/// Most tombstones, and most stubs, read per account.
const ENDED_MAX: usize = 100_000;

/// SHA-256 of the account's record, tombstones and stubs. `None` if they cannot be read.
pub(super) fn digest(visible: &dyn Read, shard: ShardId, generation: u32, id: &AccountId) -> Option<Digest> {
    let account = visible.get(Column::State, &keys::state(shard, generation, &Key::Account(id.clone()))).ok()?;
    let mut records: Vec<Bytes> = account.into_iter().collect();
    for range in [keys::tombstones_range, keys::stubs_range] {
        let (from, to) = range(shard, generation, id);
        let pairs = visible.scan(Column::State, &from, &to, ENDED_MAX).ok()?;
        records.extend(pairs.into_iter().map(|(_, record)| record));
    }
    let parts: Vec<&[u8]> = records.iter().map(|record| &record[..]).collect();
    records.iter().all(|record| verify_checksum(record).is_ok()).then(|| sha256(&parts))
}

/// Adds the account's stored state and the effects of the entry's commands to `found`. `None` if a read fails.
pub(super) fn read_account(
    visible: &dyn Read,
    shard: ShardId,
    generation: u32,
    id: &AccountId,
    entry: Option<&Bytes>,
    versions: &VecDeque<(u64, SessionIds)>,
    mut found: AppliedState,
) -> Option<AppliedState> {
    let view = StateView::new(visible, shard, generation);
    let account = match view.get(&Key::Account(id.clone())).ok()? {
        Some(Record::Account(account)) => Some(Arc::unwrap_or_clone(account)),
        _ => None,
    };
    if let Some(account) = &account {
        (found.set_version, found.home_epoch) = (account.set_version, account.home_epoch);
        found.sessions = account.live_sessions().map(live_session).collect();
    }
    let is_unowned = Shard::of(&view).ok()?.ownership.is_some_and(|ownership| !ownership.owned.contains(id.slot()));
    found.is_unowned = is_unowned;
    found.is_moved_out = account.is_none() && (is_unowned || view.get(&Key::Moved(id.clone())).ok()?.is_some());
    for tombstone in view.tombstones(id, ENDED_MAX).ok()? {
        found.tombstones.push(Tombstone {
            session: tombstone.session.id.to_string(),
            reason: format!("{:?}", tombstone.reason),
            log_index: tombstone.log_index,
            set_version: tombstone.set_version,
            command: tombstone.command.to_string(),
        });
    }
    for stub in view.stubs(id, ENDED_MAX).ok()? {
        found.tombstones.push(Tombstone {
            session: stub.session.to_string(),
            reason: format!("{:?}", stub.reason),
            log_index: stub.log_index,
            set_version: 0,
            command: String::new(),
        });
    }
    found.tombstones.sort_by(|a, b| a.session.cmp(&b.session));
    if let Some(entry) = entry.and_then(|entry| decode_entry(entry).ok()) {
        found.has_unknown_commands = false;
        let sessions = account.map(|account| account.sessions).unwrap_or_default();
        for invocation in &entry.commands {
            let (linked, named) = linked_and_named(&invocation.command, id, &sessions, versions);
            found.linked.extend(linked.iter().map(ToString::to_string));
            found.named.extend(named.iter().map(ToString::to_string));
            found.has_handoff_command |= match &invocation.command {
                Command::Handoff { account, .. } => account == id,
                Command::ReportHandoffs(reports) => reports.iter().any(|report| report.account == *id),
                _ => false,
            };
            if let Command::Pin { account, session, .. }
            | Command::RotateDeviceKey { account, session, .. }
            | Command::Connect { account, session, .. } = &invocation.command
                && account == id
            {
                found.touched.push(session.to_string());
            }
            if let Command::Transfer(SlotMigrationStep::Stage(batch)) = &invocation.command {
                found.is_slot_import |=
                    batch.records.iter().any(|(key, _)| matches!(key, Key::Account(of) if of == id));
            }
            if let Command::Repair(Repair::Readmit(readmission)) = &invocation.command {
                // The session may still exist and have lost only its latest key.
                found.touched.push(readmission.session.to_string());
            }
        }
    }
    Some(found)
}

fn live_session(session: &Session) -> LiveSession {
    let digest = sha256(&[format!("{session:?}").as_bytes()]);
    LiveSession { id: session.id.to_string(), seq: session.seq, digest: digest.to_string() }
}

/// The sessions that a command may create and those that it names for removal. This follows the specification of the
/// commands, independently of the code that applies them.
fn linked_and_named(
    command: &Command,
    id: &AccountId,
    after: &[SharedSession],
    versions: &VecDeque<(u64, SessionIds)>,
) -> (SessionIds, SessionIds) {
    // A ticket creates at most one session (I6), even if the state shows more.
    let by_ticket =
        |ticket: &TicketId| ids(after, |session| session.ticket == Some(*ticket)).into_iter().take(1).collect();
    let at = |version: u64| versions.iter().find(|(known, _)| *known == version).map(|(_, set)| set.clone());
    let of = |account: &AccountId| account == id;
    match command {
        Command::Register { account, device_key, .. } if of(account) => {
            (ids(after, |session| session.device_key == *device_key), Vec::new())
        }
        Command::Link { ticket, approval, .. } | Command::Approve { ticket, approval, .. } if of(&approval.account) => {
            let named = match approval.kind {
                ApprovalKind::LinkReplacing(victim) => vec![victim],
                ApprovalKind::Link => Vec::new(),
            };
            (by_ticket(ticket), named)
        }
        Command::Unlink { account, session } | Command::Revoke { account, session } if of(account) => {
            (Vec::new(), vec![*session])
        }
        Command::UnlinkOthers { account, keep, set_version } if of(account) => {
            let mut named = at(*set_version).unwrap_or_default();
            named.retain(|session| session != keep);
            (Vec::new(), named)
        }
        Command::ReplacePrimary { account, device_key, ends, .. } if of(account) => {
            (ids(after, |session| session.device_key == *device_key), ends.clone())
        }
        Command::AccountRecovery { account, step: AccountRecoveryStep::Complete { device_key, ends } }
            if of(account) =>
        {
            (ids(after, |session| session.device_key == *device_key), ends.clone())
        }
        Command::Delete { account, set_version } if of(account) => (Vec::new(), at(*set_version).unwrap_or_default()),
        Command::Repair(Repair::Readmit(readmission)) if of(&readmission.account) => {
            (vec![readmission.session], Vec::new())
        }
        Command::Repair(Repair::Revoke { sessions, .. }) => {
            (Vec::new(), sessions.iter().filter(|(account, _)| of(account)).map(|(_, session)| *session).collect())
        }
        Command::Install { bundle, .. } if of(&bundle.account.id) => {
            (bundle.account.sessions.iter().map(|session| session.id).collect(), Vec::new())
        }
        _ => (Vec::new(), Vec::new()),
    }
}

fn ids(sessions: &[SharedSession], of: impl Fn(&Session) -> bool) -> SessionIds {
    sessions.iter().filter(|session| of(session)).map(|session| session.id).collect()
}
