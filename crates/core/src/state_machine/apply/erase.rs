//! Reduces tombstones to stubs: after 90 days, or one batch per Tick once the account is deleted.

use super::Tx;
use crate::id::{AccountId, SessionId};
use crate::limits::{TICK_ERASES_MAX, TOMBSTONE_TTL_MS};
use crate::model::Tombstone;
use crate::state::{Key, ReadError, Record};

impl Tx<'_> {
    /// Replaces the session's tombstone, if it still exists, with a stub.
    pub(super) fn age_tombstone(&mut self, account: &AccountId, session: &SessionId) -> Result<bool, ReadError> {
        // The tombstone of an account that has migrated back may be due later, with a timer of its own.
        if let Some(tombstone) = self.tombstone(account, session)?
            && (!self.has_removal_rules || tombstone.at_ms.saturating_add(TOMBSTONE_TTL_MS) <= self.now())
        {
            self.reduce_to_stub(account, &tombstone);
        }
        Ok(true)
    }

    /// Reduces one batch of a deleted account's tombstones. Returns the count and whether it was the last batch.
    /// Reading the view suffices, because a deleted account gains no tombstones.
    pub(super) fn erase_batch(&mut self, account: &AccountId) -> Result<(usize, bool), ReadError> {
        // The id was registered again, which reduced the remaining tombstones.
        if self.shared_account(account)?.is_some() {
            return Ok((0, true));
        }
        let tombstones = self.view.tombstones(account, TICK_ERASES_MAX)?;
        let erased = tombstones.len();
        for tombstone in tombstones {
            self.reduce_to_stub(account, &tombstone);
        }
        Ok((erased, erased < TICK_ERASES_MAX))
    }

    pub(super) fn reduce_to_stub(&mut self, account: &AccountId, tombstone: &Tombstone) {
        let session = tombstone.session.id;
        self.delete(Key::Tombstone(account.clone(), session));
        self.put(Key::Stub(account.clone(), session), Record::Stub(tombstone.into()));
    }
}
