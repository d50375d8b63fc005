//! The scans and approvals that this node has refused. Support is often asked about one a day later, when its ticket is
//! long gone.
//!
//! **Invariant:** `by_account` has exactly the keys of `notes`, each after its note's account.

use std::collections::{BTreeMap, BTreeSet};

use kindred_wire::routing::health::TicketNote;
use prost::Message as _;

use super::TICKETS_MAX;

const KEPT_MS: u64 = 48 * 3_600_000;
const REFUSALS_MAX: usize = 8_192;

#[derive(prost::Message)]
struct Stored {
    #[prost(message, repeated, tag = "1")]
    notes: Vec<TicketNote>,
}

#[derive(Default)]
pub(crate) struct Refusals {
    /// Each note under the revision that added it.
    notes: BTreeMap<u64, TicketNote>,
    by_account: BTreeSet<(Vec<u8>, u64)>,
    /// Rises with every change.
    pub(crate) revision: u64,
}

impl Refusals {
    /// Keeps the last refusal of each attempt, and [`TICKETS_MAX`] attempts of an account.
    pub(super) fn add(&mut self, note: TicketNote) {
        let own = self.by_account.range((note.account.clone(), 0)..=(note.account.clone(), u64::MAX));
        let own: Vec<u64> = own.map(|(_, key)| *key).collect();
        let is_same = |known: &TicketNote| known.ticket == note.ticket && known.code == note.code;
        let same = own.iter().find(|key| self.notes.get(key).is_some_and(is_same));
        let oldest = self.notes.keys().next().filter(|_| self.notes.len() >= REFUSALS_MAX);
        if let Some(key) = same.or(own.first().filter(|_| own.len() >= TICKETS_MAX)).or(oldest).copied() {
            self.remove(key);
        }
        self.revision += 1;
        self.by_account.insert((note.account.clone(), self.revision));
        self.notes.insert(self.revision, note);
    }

    fn remove(&mut self, key: u64) {
        if let Some(note) = self.notes.remove(&key) {
            self.by_account.remove(&(note.account, key));
            self.revision += 1;
        }
    }

    pub(crate) fn expire(&mut self, now_ms: u64) {
        while let Some((key, note)) = self.notes.first_key_value()
            && now_ms.abs_diff(note.wall_ms) > KEPT_MS
        {
            self.remove(*key);
        }
    }

    pub(super) fn newest_first(&self) -> impl Iterator<Item = &TicketNote> {
        self.notes.values().rev()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        Stored { notes: self.notes.values().cloned().collect() }.encode_to_vec()
    }

    /// Puts stored refusals before the present ones. Damaged bytes count as none.
    pub(crate) fn restore(&mut self, bytes: &[u8]) {
        let present = std::mem::take(self).notes.into_values();
        Stored::decode(bytes).unwrap_or_default().notes.into_iter().chain(present).for_each(|note| self.add(note));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note(account: usize, ticket: usize) -> TicketNote {
        let [account, ticket] = [account, ticket].map(|it| it.to_be_bytes().into());
        TicketNote { account, ticket, wall_ms: 1, ..TicketNote::default() }
    }

    #[test]
    fn one_account_cannot_displace_the_others_and_everything_expires() {
        let mut refusals = Refusals::default();
        (0..3).for_each(|_| refusals.add(note(0, 0)));
        (0..2 * REFUSALS_MAX).for_each(|ticket| refusals.add(note(1, ticket)));
        assert_eq!((refusals.notes.len(), refusals.newest_first().last()), (1 + TICKETS_MAX, Some(&note(0, 0))));

        (2..2 * REFUSALS_MAX).for_each(|account| refusals.add(note(account, 0)));
        let mut restored = Refusals::default();
        restored.restore(&refusals.encode());
        restored.expire(KEPT_MS);
        assert!(restored.newest_first().eq(refusals.newest_first()));
        assert_eq!([restored.notes.len(), restored.by_account.len()], [REFUSALS_MAX; 2]);
        restored.expire(KEPT_MS + 2);
        assert!(restored.notes.is_empty() && restored.by_account.is_empty());
    }
}
