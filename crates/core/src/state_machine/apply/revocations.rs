//! The revocation feed: one record per log entry that ended or suspended a session. Each record points to the previous
//! one, so that subscribers can detect gaps.

use super::Tx;
use crate::limits::REVOCATION_TTL_MS;
use crate::model::{Account, RevocationBatch, Stub, Tombstone};
use crate::state_machine::outcome::Aggregate;
use crate::state_machine::state::{Key, Record, Timer};

impl Tx<'_> {
    /// Queues ended sessions for the revocation feed, here and in former home regions, and for
    /// [`Self::end_handoffs`].
    pub(super) fn revoke(&mut self, account: &Account, ended: &[Tombstone]) {
        self.revoked.extend(ended.iter().map(Stub::from));
        self.revoke_former_indexes(account, ended);
        if !ended.is_empty() {
            self.shrunk_accounts.push((account.id.clone(), account.sessions.iter().map(|s| s.id).collect()));
        }
    }

    /// Writes the entry's revocations and suspension notices as one batch, after all its commands have run.
    pub(super) fn write_revocations(&mut self) {
        let sessions = std::mem::take(&mut self.revoked);
        let status_indexes = std::mem::take(&mut self.status_indexes);
        let notices = std::mem::take(&mut self.notices);
        let token_floors = std::mem::take(&mut self.token_floors);
        if sessions.is_empty() && token_floors.is_empty() && status_indexes.is_empty() && notices.is_empty() {
            return;
        }
        let previous = std::mem::replace(&mut self.shard.last_revoked, self.log_index);
        let revoked = RevocationBatch { previous, at_ms: self.now(), sessions, status_indexes, notices, token_floors };
        self.put(Key::Revoked(self.log_index), Record::Revoked(revoked));
        self.set_timer(self.now() + REVOCATION_TTL_MS, Timer::RevokedRemoval(self.log_index));
        self.touched.push(Aggregate::Revoked);
    }
}
