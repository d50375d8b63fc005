//! The revocation feed: one record per log entry that took access away. Each record points to the previous
//! one, so that subscribers can detect gaps.

use super::Tx;
use crate::limits::REVOCATION_TTL_MS;
use crate::model::{Account, KeyFloor, RevocationBatch, Session, Stub, Tombstone};
use crate::mutant;
use crate::outcome::Aggregate;
use crate::state::{Key, Record, Timer};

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

    /// Tells verifiers to refuse the tokens of the session's earlier keys.
    pub(super) fn revoke_earlier_keys(&mut self, session: &Session) {
        mutant! { if crate::mutants::rotation_not_published() { return } }
        if self.has_removal_rules {
            self.key_floors.push(KeyFloor { session: session.id, key_generation: session.key_generation });
        }
    }

    /// Writes the entry's revocations and suspension notices as one batch, after all its commands have run.
    pub(super) fn write_revocations(&mut self) {
        let revoked = RevocationBatch {
            previous: self.shard.last_revoked,
            at_ms: self.now(),
            sessions: std::mem::take(&mut self.revoked),
            status_indexes: std::mem::take(&mut self.status_indexes),
            notices: std::mem::take(&mut self.notices),
            token_floors: std::mem::take(&mut self.token_floors),
            key_floors: std::mem::take(&mut self.key_floors),
        };
        if revoked.count() == 0 {
            return;
        }
        self.shard.last_revoked = self.log_index;
        self.put(Key::Revoked(self.log_index), Record::Revoked(revoked));
        self.set_timer(self.now() + REVOCATION_TTL_MS, Timer::RevokedRemoval(self.log_index));
        self.touched.push(Aggregate::Revoked);
    }
}
