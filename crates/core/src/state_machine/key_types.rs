//! Finds P-256 device keys in commands. The first release cannot decode them, so they need a cluster version (I25).

use std::borrow::Borrow;

use crate::disaster_recovery::repair::Repair;
use crate::id::{KeyType, PublicKey};
use crate::migration::account::MoveStep;
use crate::migration::slots::SlotMigrationStep;
use crate::model::{Session, TicketState, Tombstone};
use crate::state_machine::command::{Command, Invocation};
use crate::state_machine::state::{Key, Record};

impl Invocation {
    /// Whether the command or its principal has a P-256 key.
    pub fn has_p256_key(&self) -> bool {
        self.principal.key().is_some_and(is_p256) || self.command.has_p256_key()
    }
}

impl Command {
    /// Covers the commands of cluster version 1. Later ones need a version that allows P-256 keys anyway.
    pub(super) fn has_p256_key(&self) -> bool {
        match self {
            Self::Register { device_key, .. }
            | Self::Open { device_key, .. }
            | Self::RotateDeviceKey { device_key, .. }
            | Self::ReplacePrimary { device_key, .. }
            | Self::Suspend { key: device_key, .. } => is_p256(device_key),
            Self::Scan { scan, .. } | Self::ScanCode { scan, .. } => is_p256(&scan.approver_key),
            Self::Link { device_key, approver_key, .. } => is_p256(device_key) || approver_key.iter().any(is_p256),
            Self::Repair(Repair::Readmit(lost)) => is_p256(&lost.device_key),
            Self::Install { bundle, .. } => has_p256_session(&bundle.account.sessions, &bundle.tombstones),
            Self::Move(MoveStep::Stage(payload)) => has_p256_record(&payload.records),
            Self::Transfer(SlotMigrationStep::Stage(batch)) => has_p256_record(&batch.records),
            _ => false,
        }
    }
}

fn has_p256_record(records: &[(Key, Record)]) -> bool {
    records.iter().any(|(_, record)| match record {
        Record::Account(account) => has_p256_session(&account.sessions, &[]),
        Record::Tombstone(tombstone) => is_p256(&tombstone.session.device_key),
        Record::Change(change) => has_p256_session(&change.added, &change.ended),
        Record::Ticket(ticket) => match &ticket.state {
            TicketState::Scanned(scan) | TicketState::Approved { scan, .. } if is_p256(&scan.approver_key) => true,
            _ => is_p256(&ticket.device_key),
        },
        _ => false,
    })
}

/// Whether any of these live or ended sessions has a P-256 key.
pub fn has_p256_session(live: &[impl Borrow<Session>], ended: &[Tombstone]) -> bool {
    let ended = ended.iter().map(|tombstone| &tombstone.session.device_key);
    live.iter().map(|session| &session.borrow().device_key).chain(ended).any(is_p256)
}

fn is_p256(key: &PublicKey) -> bool {
    key.key_type() == KeyType::P256
}
