//! Bugs in the ownership of accounts and slots, and in migrating them.

use crate::cluster::slots::Slots;
use crate::id::AccountId;
use crate::model::{DirectoryState, OutboundMove};
use crate::mutants;
use crate::state::{HistoryPiece, Key, ReadError, Record};
use crate::state_machine::apply::Tx;
use crate::state_machine::command::Command;

/// A migrating account accepts writes until it is fenced, although its records were copied before that.
pub(crate) fn move_copies_before_freeze(outbound: Option<&OutboundMove>) -> Option<&OutboundMove> {
    outbound.filter(|outbound| outbound.is_fenced || !mutants::is("move-copies-before-freeze"))
}

/// A migrating account leaves its tombstones or its handoffs behind.
pub(crate) fn move_forgets_records(mut records: Vec<(Key, Record)>) -> Vec<(Key, Record)> {
    if mutants::is("move-forgets-tombstones") {
        records.retain(|(key, _)| !matches!(key, Key::Tombstone(..) | Key::Stub(..) | Key::KeyIndex(..)));
    }
    if mutants::is("move-forgets-handoffs") {
        records.retain(|(key, _)| !matches!(key, Key::Handoff(..)));
    }
    records
}

/// A migrated account appears without the last piece of its history.
pub(crate) fn history_loses_last_piece(mut pieces: Vec<HistoryPiece>) -> Vec<HistoryPiece> {
    if mutants::is("history-loses-last-piece") {
        pieces.pop();
    }
    pieces
}

/// The source aborts a migration after its fence, when the directory shard may already have committed it.
pub(crate) fn two_owners_after_a_partition() -> bool {
    mutants::is("two-owners-after-a-partition")
}

/// A shard serves slots that it does not own.
pub(crate) fn stale_map() -> bool {
    mutants::is("stale-map")
}

/// Frozen slots accept writes while they are copied.
pub(crate) fn slots_copied_before_freeze() -> bool {
    mutants::is("slots-copied-before-freeze")
}

/// The destination of an aborted migration keeps the records that were staged there.
pub(crate) fn abort_keeps_staged_records(remaining: Slots) -> Slots {
    if mutants::is("abort-keeps-staged-records") { Slots::default() } else { remaining }
}

/// Any directory shard accepts a claim, whether or not it owns the account's slot.
pub(crate) fn claim_ignores_slot(command: &Command) -> bool {
    mutants::is("claim-ignores-slot") && matches!(command, Command::Claim { .. })
}

/// A new claim takes over an account id whose first claim is not confirmed yet.
pub(crate) fn unconfirmed_claim_taken_over(tx: &mut Tx<'_>, account: &AccountId) -> Result<(), ReadError> {
    if mutants::is("unconfirmed-claim-taken-over")
        && tx.directory_entry(account)?.is_some_and(|entry| entry.state == DirectoryState::Claimed)
    {
        tx.delete(Key::Directory(account.clone()));
    }
    Ok(())
}
