//! A replica's decrypted ticket keys for one region ([`crate::crypto::region_keys`]). A ticket uses the key that was
//! active when it was opened. A nonce may come from any key in the set.
//!
//! **Invariant:** a missing key never affects a session. At worst the client needs a new nonce or QR code.

use std::collections::BTreeMap;

use crate::canonical::TicketKey;
use crate::id::{RegionKeyId, ShardId};
use crate::model::Ticket;
use crate::nonce::{NONCE_LEN, is_fresh, nonce};

/// Keys by id. Secret, so it has no `Debug`.
#[derive(Clone, Default)]
pub struct TicketKeys {
    present: Option<RegionKeyId>,
    keys: BTreeMap<RegionKeyId, TicketKey>,
}

impl TicketKeys {
    /// New tickets and nonces use `active`, if it is among `keys`.
    pub fn new(present: Option<RegionKeyId>, keys: impl IntoIterator<Item = TicketKey>) -> Self {
        let keys: BTreeMap<_, _> = keys.into_iter().map(|key| (key.id(), key)).collect();
        Self { present: present.filter(|id| keys.contains_key(id)), keys }
    }

    /// The key for new tickets. `None` if this replica lacks the region's keys or has not loaded them yet.
    pub fn present(&self) -> Option<RegionKeyId> {
        self.present
    }

    /// The ticket's key, if this replica has it.
    pub fn of(&self, ticket: &Ticket) -> Option<&TicketKey> {
        self.keys.get(ticket.key.as_ref()?)
    }

    /// Whether the ticket's key has been removed, so that its refs can no longer be derived.
    pub fn lost(&self, ticket: &Ticket) -> bool {
        self.present.is_some() && self.of(ticket).is_none()
    }

    /// The nonce that a leader of `shard` issues at this shard time; empty without a key.
    pub fn nonce(&self, shard: ShardId, time_ms: u64) -> Vec<u8> {
        let key = self.present.and_then(|id| self.keys.get(&id));
        key.map(|key| nonce(key, shard, time_ms).to_vec()).unwrap_or_default()
    }

    /// Whether `nonce` is fresh under any of the keys. Successive leaders may see a rotation at different times.
    pub fn made(&self, nonce: &[u8], shard: ShardId, now_ms: u64) -> bool {
        let mut latest_first = self.present.iter().chain(self.keys.keys().filter(|id| Some(**id) != self.present));
        nonce.len() == NONCE_LEN
            && latest_first.any(|id| self.keys.get(id).is_some_and(|key| is_fresh(key, shard, now_ms, nonce)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::NONCE_TTL_MS;

    const SHARD: ShardId = ShardId(300);

    fn key(number: u8) -> TicketKey {
        TicketKey([number; 32])
    }

    #[test]
    fn a_nonce_outlives_the_turn_of_its_key_and_not_the_key() {
        let before = TicketKeys::new(Some(key(1).id()), [key(1), key(2)]);
        let after = TicketKeys::new(Some(key(2).id()), [key(1), key(2)]);
        let retired = TicketKeys::new(Some(key(2).id()), [key(2)]);
        let made = before.nonce(SHARD, 1_000);
        assert_ne!(made, after.nonce(SHARD, 1_000));
        assert!(before.made(&made, SHARD, 1_000) && after.made(&made, SHARD, 1_000 + NONCE_TTL_MS));
        assert!(before.made(&after.nonce(SHARD, 1_000), SHARD, 1_000), "a key that is not yet active here is accepted");
        assert!(!after.made(&made, SHARD, 1_001 + NONCE_TTL_MS) && !retired.made(&made, SHARD, 1_000));
        assert!(!after.made(&made, ShardId(301), 1_000));
    }

    #[test]
    fn without_a_present_key_there_are_no_nonces() {
        let lacking = TicketKeys::new(Some(key(1).id()), [key(2)]);
        assert_eq!((lacking.present(), lacking.nonce(SHARD, 5)), (None, Vec::new()));
        assert!(!TicketKeys::default().made(&[], SHARD, 0));
    }
}
