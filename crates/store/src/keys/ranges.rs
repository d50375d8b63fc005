//! Half-open key ranges in column `state`.

use kindred_core::id::{AccountId, ShardId};
use kindred_core::state_machine::state::Key;

use super::{
    ACCOUNT, ACCOUNT_RECORD_TAGS, CHANGE, DELETED, DIRECTORY, KEY_INDEX, LUGGAGE, MOVED, OUTBOX, OUTCOME, REVOKED,
    STUB, SUSPENSIONS, TIMER, TOMBSTONE, prefix, push_account, state, successor,
};

/// One generation of a shard's state.
pub fn state_range(shard: ShardId, generation: u32) -> (Vec<u8>, Vec<u8>) {
    let from = prefix(shard, generation);
    let to = successor(&from);
    (from, to)
}

/// Timers due at or before `until_ms`.
pub(crate) fn timers_range(shard: ShardId, generation: u32, until_ms: u64) -> (Vec<u8>, Vec<u8>) {
    let mut from = prefix(shard, generation);
    from.push(TIMER);
    let mut until = from.clone();
    until.extend_from_slice(&until_ms.to_be_bytes());
    (from, successor(&until))
}

/// Outbox items from `number` on.
pub(crate) fn outbox_range(shard: ShardId, generation: u32, number: u64) -> (Vec<u8>, Vec<u8>) {
    let mut all = prefix(shard, generation);
    all.push(OUTBOX);
    (state(shard, generation, &Key::Outbox(number)), successor(&all))
}

/// Revocations after log index `after`.
pub(crate) fn revoked_range(shard: ShardId, generation: u32, after: u64) -> (Vec<u8>, Vec<u8>) {
    let mut all = prefix(shard, generation);
    all.push(REVOKED);
    (successor(&state(shard, generation, &Key::Revoked(after))), successor(&all))
}

pub(crate) fn accounts_range(shard: ShardId, generation: u32, after: Option<&AccountId>) -> (Vec<u8>, Vec<u8>) {
    range_after(shard, generation, ACCOUNT, after)
}

pub(crate) fn suspensions_range(shard: ShardId, generation: u32, after: Option<&AccountId>) -> (Vec<u8>, Vec<u8>) {
    range_after(shard, generation, SUSPENSIONS, after)
}

fn range_after(shard: ShardId, generation: u32, tag: u8, after: Option<&AccountId>) -> (Vec<u8>, Vec<u8>) {
    let mut all = prefix(shard, generation);
    all.push(tag);
    let to = successor(&all);
    if let Some(after) = after {
        push_account(&mut all, after);
        all = successor(&all);
    }
    (all, to)
}

pub fn directory_range(shard: ShardId, generation: u32) -> (Vec<u8>, Vec<u8>) {
    kind_range(shard, generation, DIRECTORY)
}

/// The change history of all accounts.
pub fn changes_range(shard: ShardId, generation: u32) -> (Vec<u8>, Vec<u8>) {
    kind_range(shard, generation, CHANGE)
}

/// Staged incoming accounts.
pub fn staged_accounts_range(shard: ShardId, generation: u32) -> (Vec<u8>, Vec<u8>) {
    kind_range(shard, generation, LUGGAGE)
}

/// Forwarding records.
pub fn forwarding_range(shard: ShardId, generation: u32) -> (Vec<u8>, Vec<u8>) {
    kind_range(shard, generation, MOVED)
}

pub fn deletions_range(shard: ShardId, generation: u32) -> (Vec<u8>, Vec<u8>) {
    kind_range(shard, generation, DELETED)
}

fn kind_range(shard: ShardId, generation: u32, tag: u8) -> (Vec<u8>, Vec<u8>) {
    let mut from = prefix(shard, generation);
    from.push(tag);
    let to = successor(&from);
    (from, to)
}

pub fn tombstones_range(shard: ShardId, generation: u32, account: &AccountId) -> (Vec<u8>, Vec<u8>) {
    account_range(shard, generation, TOMBSTONE, account)
}

/// An account's ticket outcomes.
pub(crate) fn outcomes_range(shard: ShardId, generation: u32, account: &AccountId) -> (Vec<u8>, Vec<u8>) {
    account_range(shard, generation, OUTCOME, account)
}

/// The device key index of an account's ended sessions.
pub(crate) fn key_index_range(shard: ShardId, generation: u32, account: &AccountId) -> (Vec<u8>, Vec<u8>) {
    account_range(shard, generation, KEY_INDEX, account)
}

pub fn stubs_range(shard: ShardId, generation: u32, account: &AccountId) -> (Vec<u8>, Vec<u8>) {
    account_range(shard, generation, STUB, account)
}

fn account_range(shard: ShardId, generation: u32, tag: u8, account: &AccountId) -> (Vec<u8>, Vec<u8>) {
    let mut from = prefix(shard, generation);
    from.push(tag);
    push_account(&mut from, account);
    let to = successor(&from);
    (from, to)
}

/// All records that migrate with an account, in key order.
pub(crate) fn account_record_ranges(
    shard: ShardId,
    generation: u32,
    account: &AccountId,
) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
    ACCOUNT_RECORD_TAGS.into_iter().map(move |tag| account_range(shard, generation, tag, account))
}
