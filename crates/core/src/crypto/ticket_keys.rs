//! A replica's decrypted ticket keys for one region ([`crate::crypto::region_keys`]). A ticket uses the key that was
//! active when it was opened. A nonce may come from any key in the set.
//!
//! **Invariant:** a missing key never affects a session. At worst the client needs a new nonce or QR code.

use std::collections::BTreeMap;

use crate::crypto::canonical::TicketKey;
use crate::crypto::nonce::{NONCE_LEN, is_fresh, nonce};
use crate::id::{RegionKeyId, ShardId};
use crate::model::Ticket;

/// Keys by id. Secret, so it has no `Debug`.
#[derive(Clone, Default)]
pub struct TicketKeys {
    active: Option<RegionKeyId>,
    keys: BTreeMap<RegionKeyId, TicketKey>,
}

impl TicketKeys {
    /// Builds the key set. `active` names the key for new tickets and nonces, and is ignored if not among `keys`.
    pub fn new(active: Option<RegionKeyId>, keys: impl IntoIterator<Item = TicketKey>) -> Self {
        let keys: BTreeMap<_, _> = keys.into_iter().map(|key| (key.id(), key)).collect();
        Self { active: active.filter(|id| keys.contains_key(id)), keys }
    }

    /// The key for new tickets. `None` if this replica lacks the region's keys or has not loaded them yet.
    pub fn active(&self) -> Option<RegionKeyId> {
        self.active
    }

    pub(crate) fn active_key(&self) -> Option<&TicketKey> {
        self.keys.get(self.active.as_ref()?)
    }

    /// The ticket's key, if this replica has it.
    pub fn of(&self, ticket: &Ticket) -> Option<&TicketKey> {
        self.keys.get(ticket.key.as_ref()?)
    }

    /// Whether the ticket's key has been removed, so that its refs can no longer be derived.
    pub fn is_key_removed(&self, ticket: &Ticket) -> bool {
        self.active.is_some() && self.of(ticket).is_none()
    }

    /// The nonce that a leader of `shard` issues at this shard time; empty without a key.
    pub fn nonce(&self, shard: ShardId, time_ms: u64) -> Vec<u8> {
        self.active_key().map(|key| nonce(key, shard, time_ms).to_vec()).unwrap_or_default()
    }

    /// Whether `nonce` is fresh under any of the keys. Successive leaders may see a rotation at different times.
    pub fn accepts_nonce(&self, nonce: &[u8], shard: ShardId, now_ms: u64) -> bool {
        let mut latest_first = self.active.iter().chain(self.keys.keys().filter(|id| Some(**id) != self.active));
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
    fn nonce_survives_rotation_but_not_retirement() {
        let before = TicketKeys::new(Some(key(1).id()), [key(1), key(2)]);
        let after = TicketKeys::new(Some(key(2).id()), [key(1), key(2)]);
        let retired = TicketKeys::new(Some(key(2).id()), [key(2)]);
        let issued = before.nonce(SHARD, 1_000);
        assert_ne!(issued, after.nonce(SHARD, 1_000));
        assert!(
            before.accepts_nonce(&issued, SHARD, 1_000) && after.accepts_nonce(&issued, SHARD, 1_000 + NONCE_TTL_MS)
        );
        assert!(
            before.accepts_nonce(&after.nonce(SHARD, 1_000), SHARD, 1_000),
            "a key that is not yet active here is accepted"
        );
        assert!(
            !after.accepts_nonce(&issued, SHARD, 1_001 + NONCE_TTL_MS) && !retired.accepts_nonce(&issued, SHARD, 1_000)
        );
        assert!(!after.accepts_nonce(&issued, ShardId(301), 1_000));
    }

    #[test]
    fn no_nonces_without_an_active_key() {
        let lacking = TicketKeys::new(Some(key(1).id()), [key(2)]);
        assert_eq!((lacking.active(), lacking.nonce(SHARD, 5)), (None, Vec::new()));
        assert!(!TicketKeys::default().accepts_nonce(&[], SHARD, 0));
    }
}
