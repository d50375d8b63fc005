//! Half-open key ranges in column `state`.

use kindred_core::id::{AccountId, Digest, ShardId};
use kindred_core::state::Key;

use super::{
    ACCOUNT, ACCOUNT_RECORD_TAGS, CHANGE, DELETED, DIRECTORY, EVENTS, KEY_INDEX, MOVED, OUTBOX, OUTCOME, REVOKED,
    STAGED_PAYLOAD, STUB, SUSPENSIONS, TIMER, TOMBSTONE, prefix, push_fields, state, successor,
};

pub type KeyRange = (Vec<u8>, Vec<u8>);

/// The key range of one generation of a shard's state.
pub fn state_range(shard: ShardId, generation: u32) -> KeyRange {
    starting_with(prefix(shard, generation))
}

/// Timers due from `from_ms` up to and including `until_ms`.
pub(crate) fn timers_range(shard: ShardId, generation: u32, from_ms: u64, until_ms: u64) -> KeyRange {
    let prefix = tag_prefix(shard, generation, TIMER, None);
    let due_at = |due_ms: u64| [&prefix[..], &due_ms.to_be_bytes()].concat();
    (due_at(from_ms), successor(&due_at(until_ms)))
}

/// Outbox items from `number` on.
pub(crate) fn outbox_range(shard: ShardId, generation: u32, number: u64) -> KeyRange {
    (state(shard, generation, &Key::Outbox(number)), kind_range(shard, generation, OUTBOX).1)
}

/// Revocations after log index `after`.
pub(crate) fn revoked_range(shard: ShardId, generation: u32, after: u64) -> KeyRange {
    (successor(&state(shard, generation, &Key::Revoked(after))), kind_range(shard, generation, REVOKED).1)
}

/// Batches of events after the one numbered `after`.
pub(crate) fn events_range(shard: ShardId, generation: u32, after: u64) -> KeyRange {
    (successor(&state(shard, generation, &Key::Events(after))), kind_range(shard, generation, EVENTS).1)
}

/// An endpoint's held events after the one numbered `after`.
pub(crate) fn held_events_range(shard: ShardId, generation: u32, endpoint: Digest, after: u64) -> KeyRange {
    let past = |number| successor(&state(shard, generation, &Key::HeldEvent(endpoint, number)));
    (past(after), past(u64::MAX))
}

pub(crate) fn accounts_range(shard: ShardId, generation: u32, after: Option<&AccountId>) -> KeyRange {
    range_after(shard, generation, ACCOUNT, after)
}

pub(crate) fn deletions_after(shard: ShardId, generation: u32, after: Option<&AccountId>) -> KeyRange {
    range_after(shard, generation, DELETED, after)
}

pub(crate) fn suspensions_range(shard: ShardId, generation: u32, after: Option<&AccountId>) -> KeyRange {
    range_after(shard, generation, SUSPENSIONS, after)
}

fn range_after(shard: ShardId, generation: u32, tag: u8, after: Option<&AccountId>) -> KeyRange {
    let (first, to) = kind_range(shard, generation, tag);
    (after.map_or(first, |after| account_range(shard, generation, tag, after).1), to)
}

pub fn directory_range(shard: ShardId, generation: u32) -> KeyRange {
    kind_range(shard, generation, DIRECTORY)
}

/// The change history of all accounts.
pub fn changes_range(shard: ShardId, generation: u32) -> KeyRange {
    kind_range(shard, generation, CHANGE)
}

pub fn staged_accounts_range(shard: ShardId, generation: u32) -> KeyRange {
    kind_range(shard, generation, STAGED_PAYLOAD)
}

pub fn forwarding_range(shard: ShardId, generation: u32) -> KeyRange {
    kind_range(shard, generation, MOVED)
}

pub fn deletions_range(shard: ShardId, generation: u32) -> KeyRange {
    kind_range(shard, generation, DELETED)
}

fn kind_range(shard: ShardId, generation: u32, tag: u8) -> KeyRange {
    starting_with(tag_prefix(shard, generation, tag, None))
}

fn tag_prefix(shard: ShardId, generation: u32, tag: u8, account: Option<&AccountId>) -> Vec<u8> {
    let mut out = prefix(shard, generation);
    push_fields(&mut out, tag, account, &[]);
    out
}

fn starting_with(prefix: Vec<u8>) -> KeyRange {
    let to = successor(&prefix);
    (prefix, to)
}

pub fn tombstones_range(shard: ShardId, generation: u32, account: &AccountId) -> KeyRange {
    account_range(shard, generation, TOMBSTONE, account)
}

pub(crate) fn outcomes_range(shard: ShardId, generation: u32, account: &AccountId) -> KeyRange {
    account_range(shard, generation, OUTCOME, account)
}

/// The device key index of an account's ended sessions.
pub(crate) fn key_index_range(shard: ShardId, generation: u32, account: &AccountId) -> KeyRange {
    account_range(shard, generation, KEY_INDEX, account)
}

pub fn stubs_range(shard: ShardId, generation: u32, account: &AccountId) -> KeyRange {
    account_range(shard, generation, STUB, account)
}

fn account_range(shard: ShardId, generation: u32, tag: u8, account: &AccountId) -> KeyRange {
    starting_with(tag_prefix(shard, generation, tag, Some(account)))
}

/// All records that migrate with an account, in key order.
pub(crate) fn account_record_ranges(
    shard: ShardId,
    generation: u32,
    account: &AccountId,
) -> impl Iterator<Item = KeyRange> {
    ACCOUNT_RECORD_TAGS.into_iter().map(move |tag| account_range(shard, generation, tag, account))
}
