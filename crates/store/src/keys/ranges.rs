//! Ranges of column `state`, each as `from <= key < to`.

use kindred_core::id::{AccountId, ShardId};
use kindred_core::state::Key;

use super::{
    ACCOUNT, BELONGINGS, CHANGE, DELETED, DIRECTORY, KEY_INDEX, LUGGAGE, MOVED, OUTBOX, OUTCOME, REVOKED, STUB,
    SUSPENSIONS, TIMER, TOMBSTONE, prefix, push_account, state, successor,
};

/// The range of one generation of a shard's state: `from <= key < to`.
pub fn state_range(shard: ShardId, generation: u32) -> (Vec<u8>, Vec<u8>) {
    let from = prefix(shard, generation);
    let to = successor(&from);
    (from, to)
}

/// The range of the timers due at or before `until_ms`.
pub(crate) fn timers_range(shard: ShardId, generation: u32, until_ms: u64) -> (Vec<u8>, Vec<u8>) {
    let mut from = prefix(shard, generation);
    from.push(TIMER);
    let mut until = from.clone();
    until.extend_from_slice(&until_ms.to_be_bytes());
    (from, successor(&until))
}

/// The range of the outbox from `number` on.
pub(crate) fn outbox_range(shard: ShardId, generation: u32, number: u64) -> (Vec<u8>, Vec<u8>) {
    let mut all = prefix(shard, generation);
    all.push(OUTBOX);
    (state(shard, generation, &Key::Outbox(number)), successor(&all))
}

/// The range of what entries behind log index `after` ended.
pub(crate) fn revoked_range(shard: ShardId, generation: u32, after: u64) -> (Vec<u8>, Vec<u8>) {
    let mut all = prefix(shard, generation);
    all.push(REVOKED);
    (successor(&state(shard, generation, &Key::Revoked(after))), successor(&all))
}

/// The range of the accounts behind `after`, or of all.
pub(crate) fn accounts_range(shard: ShardId, generation: u32, after: Option<&AccountId>) -> (Vec<u8>, Vec<u8>) {
    behind(shard, generation, ACCOUNT, after)
}

/// The range of the suspensions of accounts behind `after`, or of all.
pub(crate) fn suspensions_range(shard: ShardId, generation: u32, after: Option<&AccountId>) -> (Vec<u8>, Vec<u8>) {
    behind(shard, generation, SUSPENSIONS, after)
}

fn behind(shard: ShardId, generation: u32, tag: u8, after: Option<&AccountId>) -> (Vec<u8>, Vec<u8>) {
    let mut all = prefix(shard, generation);
    all.push(tag);
    let to = successor(&all);
    if let Some(after) = after {
        push_account(&mut all, after);
        all = successor(&all);
    }
    (all, to)
}

/// The range of all entries of the directory in this shard.
pub fn directory_range(shard: ShardId, generation: u32) -> (Vec<u8>, Vec<u8>) {
    kind_range(shard, generation, DIRECTORY)
}

/// The range of the changes that are kept of all accounts.
pub fn changes_range(shard: ShardId, generation: u32) -> (Vec<u8>, Vec<u8>) {
    kind_range(shard, generation, CHANGE)
}

/// The range of all accounts that were brought and do not live here yet.
pub fn luggage_range(shard: ShardId, generation: u32) -> (Vec<u8>, Vec<u8>) {
    kind_range(shard, generation, LUGGAGE)
}

/// The range of the notes of all accounts that have lived here.
pub fn moved_range(shard: ShardId, generation: u32) -> (Vec<u8>, Vec<u8>) {
    kind_range(shard, generation, MOVED)
}

/// The range of what is left of all deleted accounts.
pub fn deletions_range(shard: ShardId, generation: u32) -> (Vec<u8>, Vec<u8>) {
    kind_range(shard, generation, DELETED)
}

fn kind_range(shard: ShardId, generation: u32, tag: u8) -> (Vec<u8>, Vec<u8>) {
    let mut from = prefix(shard, generation);
    from.push(tag);
    let to = successor(&from);
    (from, to)
}

/// The range of an account's tombstones.
pub fn tombstones_range(shard: ShardId, generation: u32, account: &AccountId) -> (Vec<u8>, Vec<u8>) {
    account_range(shard, generation, TOMBSTONE, account)
}

/// The range of what became of tickets at an account.
pub(crate) fn outcomes_range(shard: ShardId, generation: u32, account: &AccountId) -> (Vec<u8>, Vec<u8>) {
    account_range(shard, generation, OUTCOME, account)
}

/// The range of the device keys of an account's ended sessions.
pub(crate) fn key_marks_range(shard: ShardId, generation: u32, account: &AccountId) -> (Vec<u8>, Vec<u8>) {
    account_range(shard, generation, KEY_INDEX, account)
}

/// The range of an account's stubs.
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

/// The ranges of everything that goes with an account, in order.
pub(crate) fn belongings_ranges(
    shard: ShardId,
    generation: u32,
    account: &AccountId,
) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
    BELONGINGS.into_iter().map(move |tag| account_range(shard, generation, tag, account))
}
