//! The revocation feed: one record per log entry that ended or suspended a session. Each record points to the previous
//! one, so that subscribers can detect gaps.

use super::Tx;
use crate::limits::{REVOCATION_TTL_MS, REVOCATIONS_SEEN_MAX};
use crate::model::{Account, RevocationBatch, Stub, Tombstone};
use crate::state_machine::command::{Aggregate, Answer};
use crate::state_machine::state::{Key, ReadError, Record, Shard, Timer, View};

/// Entries per read, initially and while they are large.
const ENTRIES_READ_MIN: usize = 2;
/// Most entries per read, while they are small.
const ENTRIES_READ_MAX: usize = 32;

impl Tx<'_> {
    /// Every session that ends passes through here.
    pub(super) fn revoke(&mut self, account: &Account, ended: &[Tombstone]) {
        self.revoked.extend(ended.iter().map(Stub::from));
        self.revoke_former_indexes(account, ended);
    }

    /// Called once per entry, after its commands.
    pub(super) fn write_revocations(&mut self) {
        let (sessions, status_indexes) = (std::mem::take(&mut self.revoked), std::mem::take(&mut self.status_indexes));
        let notices = std::mem::take(&mut self.notices);
        if sessions.is_empty() && status_indexes.is_empty() && notices.is_empty() {
            return;
        }
        let previous = std::mem::replace(&mut self.shard.last_revoked, self.log_index);
        let revoked = RevocationBatch { previous, at_ms: self.now(), sessions, status_indexes, notices };
        self.put(Key::Revoked(self.log_index), Record::Revoked(revoked));
        self.set_timer(self.now() + REVOCATION_TTL_MS, Timer::RevokedRemoval(self.log_index));
        self.touched.push(Aggregate::Revoked);
    }
}

/// The retained revocations after log index `after`, as many as fit in one answer.
pub(crate) fn revocations_after(view: &dyn View, after: u64) -> Result<Answer, ReadError> {
    let (status_indexes, last) = match view.get(&Key::Shard)? {
        Some(Record::Shard(Shard { last_status_index, last_revoked, .. })) => (last_status_index, last_revoked),
        _ => (0, 0),
    };
    let (mut at, mut found, mut sessions, mut limit) = (after, Vec::new(), 0, ENTRIES_READ_MIN);
    while at < last && sessions < REVOCATIONS_SEEN_MAX {
        let read = view.revoked(at, limit)?;
        let count: usize = read.iter().map(|(_, revoked)| revoked.count()).sum();
        let is_small = count < REVOCATIONS_SEEN_MAX / 16;
        limit = if is_small { (2 * limit).min(ENTRIES_READ_MAX) } else { ENTRIES_READ_MIN };
        if read.is_empty() {
            break;
        }
        for (log_index, revoked) in read {
            if sessions < REVOCATIONS_SEEN_MAX {
                (at, sessions) = (log_index, sessions + revoked.count());
                found.push((log_index, revoked));
            }
        }
    }
    Ok(Answer::Revoked { last, last_status_index: status_indexes, entries: found })
}
