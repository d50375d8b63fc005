//! Finds P-256 device keys in commands. Cluster version 1 does not allow them (I25).

use std::borrow::Borrow;

use crate::id::{KeyType, PublicKey};
use crate::model::{Session, TicketState, Tombstone};
use crate::state_machine::command::Invocation;
use crate::state_machine::state::{Key, Record};

impl Invocation {
    /// Whether the command or its principal has a P-256 key.
    pub fn has_p256_key(&self) -> bool {
        self.principal.key().is_some_and(is_p256) || self.command.properties().has_p256_key
    }
}

pub(super) fn has_p256_record(records: &[(Key, Record)]) -> bool {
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

pub(super) fn is_p256(key: &PublicKey) -> bool {
    key.key_type() == KeyType::P256
}
