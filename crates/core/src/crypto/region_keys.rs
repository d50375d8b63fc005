//! The regions' secret keys, stored in the metadata shard: token signing keys and ticket keys
//! ([`crate::crypto::ticket_keys`]). Both kinds have the same life cycle:
//!
//! ```text
//!   Publish ─► Published ─ due, or no key is active ─► Active ─ next key activates ─► Passive ─► removed
//!                  └──────────────────────── Retire, from any stage ─────────────────────────────►
//! ```
//!
//! A leader in the key's region generates it, encrypts the secret and proposes it. The log holds no plaintext secret.
//!
//! **Invariant:** unless retired, a key is kept for as long as anything that it signed may be valid.

use crate::id::{RegionIndex, RegionKeyId};
use crate::limits::{
    REGION_KEY_AHEAD_MS, REGION_KEY_AHEAD_MS_MIN, REGION_KEY_PASSIVE_MS, REGION_KEY_ROTATION_MS, REGION_KEYS_AHEAD,
    REGION_KEYS_MAX,
};
use crate::mutant;

/// In place of a region's name, marks the key-encryption key of every region that has none of its own.
pub const ANY_REGION: &str = "*";

/// What a region's key is used for. Each purpose has its own keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Purpose {
    /// Signs the tokens of the region's accounts (Ed25519).
    Token,
    /// Derives nonces, and the refs, codes and watch secrets of tickets opened in the region (HMAC-SHA-256).
    Ticket,
}

impl Purpose {
    pub const ALL: [Self; 2] = [Self::Token, Self::Ticket];
}

/// A change to the region keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyStep {
    /// Adds a key. A region's first key is active immediately.
    Publish {
        purpose: Purpose,
        region: RegionIndex,
        id: RegionKeyId,
        /// The secret, encrypted under the region's key-encryption key.
        encrypted: Vec<u8>,
    },
    /// Performs the rotations and removals that are due.
    Advance,
    /// Rotates to the next key early. No effect unless `from` is active.
    Rotate {
        from: RegionKeyId,
        /// Whether to rotate immediately, instead of waiting until every cache of the published keys has the next key.
        at_once: bool,
    },
    /// Removes a compromised key immediately, which invalidates everything that it signed.
    Retire(RegionKeyId),
}

/// One secret key of a region, in encrypted form, with its stage of rotation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegionKey {
    pub id: RegionKeyId,
    pub purpose: Purpose,
    pub region: RegionIndex,
    pub encrypted: Vec<u8>,
    pub stage: KeyStage,
}

/// Life-cycle stage of a key. Times are shard time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyStage {
    /// Distributed, but not signing yet.
    Published {
        since_ms: u64,
        signs_from_ms: u64,
    },
    Active,
    /// No longer signs. Kept until everything that it signed has expired.
    Passive {
        since_ms: u64,
    },
}

/// The secret keys of all regions, as the metadata shard stores them.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct RegionKeys {
    /// The key set's version, incremented by every change.
    pub version: u64,
    /// All keys, in order of publication within each region and purpose.
    pub keys: Vec<RegionKey>,
}

impl RegionKeys {
    /// The keys of a region for this purpose, oldest first.
    pub fn of(&self, purpose: Purpose, region: RegionIndex) -> impl Iterator<Item = &RegionKey> {
        self.keys.iter().filter(move |key| (key.purpose, key.region) == (purpose, region))
    }

    /// The region's signing key; `None` before the first is published.
    pub fn active(&self, purpose: Purpose, region: RegionIndex) -> Option<&RegionKey> {
        self.of(purpose, region).find(|key| key.stage == KeyStage::Active)
    }

    /// Whether the region needs another key for this purpose.
    pub fn needs_key(&self, purpose: Purpose, region: RegionIndex) -> bool {
        let ahead = self.of(purpose, region).filter(|key| matches!(key.stage, KeyStage::Published { .. })).count();
        let ready = ahead + usize::from(self.active(purpose, region).is_some());
        ready <= REGION_KEYS_AHEAD && self.of(purpose, region).count() < REGION_KEYS_MAX
    }

    /// The keys after applying `step`.
    #[must_use]
    pub fn after(&self, step: &KeyStep, now_ms: u64) -> Self {
        let mut next = self.clone();
        match step {
            KeyStep::Publish { purpose, region, id, encrypted } => {
                next.publish(*purpose, *region, *id, encrypted, now_ms);
            }
            KeyStep::Rotate { from, at_once } => next.rotate_early(from, *at_once, now_ms),
            KeyStep::Retire(id) => next.keys.retain(|key| key.id != *id),
            KeyStep::Advance => {}
        }
        next.advance_rotation(now_ms);
        if next.keys != self.keys {
            next.version += 1;
        }
        next
    }

    /// Adds a key if the region needs one. It activates one rotation period after the last published key, and no
    /// earlier than [`REGION_KEY_AHEAD_MS`] from now.
    fn publish(&mut self, purpose: Purpose, region: RegionIndex, id: RegionKeyId, encrypted: &[u8], now_ms: u64) {
        if !self.needs_key(purpose, region) || self.keys.iter().any(|key| key.id == id) {
            return;
        }
        let before = self.of(purpose, region).filter_map(|key| match key.stage {
            KeyStage::Published { signs_from_ms, .. } => Some(signs_from_ms + REGION_KEY_ROTATION_MS),
            _ => None,
        });
        let signs_from_ms = before.max().unwrap_or_default().max(now_ms + REGION_KEY_AHEAD_MS);
        let stage = KeyStage::Published { since_ms: now_ms, signs_from_ms };
        self.keys.push(RegionKey { id, purpose, region, encrypted: encrypted.to_vec(), stage });
    }

    fn rotate_early(&mut self, from: &RegionKeyId, at_once: bool, now_ms: u64) {
        let Some(signs) = self.keys.iter().find(|key| key.id == *from && key.stage == KeyStage::Active) else { return };
        let kind = (signs.purpose, signs.region);
        for key in self.keys.iter_mut().filter(|key| (key.purpose, key.region) == kind) {
            if let KeyStage::Published { since_ms, signs_from_ms } = &mut key.stage {
                let early_ms = if at_once { now_ms } else { *since_ms + REGION_KEY_AHEAD_MS_MIN };
                *signs_from_ms = early_ms.min(*signs_from_ms);
                return;
            }
        }
    }

    /// For each region and purpose, activates the oldest published key if it is due or no key is active. Removes
    /// passive keys that have expired.
    fn advance_rotation(&mut self, now_ms: u64) {
        let mut kinds: Vec<_> = self.keys.iter().map(|key| (key.purpose, key.region)).collect();
        kinds.sort_unstable();
        kinds.dedup();
        for (purpose, region) in kinds {
            let is_of = |key: &RegionKey| (key.purpose, key.region) == (purpose, region);
            let signs = self.active(purpose, region).is_some();
            let is_due = |key: &RegionKey| match key.stage {
                KeyStage::Published { signs_from_ms, .. } => is_of(key) && (!signs || signs_from_ms <= now_ms),
                _ => false,
            };
            let Some(next) = self.keys.iter().position(is_due) else { continue };
            for key in self.keys.iter_mut().filter(|key| is_of(key) && key.stage == KeyStage::Active) {
                key.stage = KeyStage::Passive { since_ms: now_ms };
            }
            self.keys[next].stage = KeyStage::Active;
        }
        mutant!(self.keys.retain(|key| !crate::mutants::key_dropped_early(key)));
        self.keys.retain(|key| match key.stage {
            KeyStage::Passive { since_ms } => now_ms < since_ms + REGION_KEY_PASSIVE_MS,
            KeyStage::Published { .. } | KeyStage::Active => true,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::TOKEN_TTL_MS;

    const EU: RegionIndex = RegionIndex(0);
    const US: RegionIndex = RegionIndex(1);
    const HOUR_MS: u64 = 3_600_000;

    fn id(number: u8) -> RegionKeyId {
        RegionKeyId([number; 32])
    }

    fn publish(region: RegionIndex, number: u8) -> KeyStep {
        KeyStep::Publish { purpose: Purpose::Token, region, id: id(number), encrypted: vec![number; 60] }
    }

    fn signing(keys: &RegionKeys, region: RegionIndex) -> Option<RegionKeyId> {
        keys.active(Purpose::Token, region).map(|key| key.id)
    }

    fn needs_key(keys: &RegionKeys, region: RegionIndex) -> bool {
        keys.needs_key(Purpose::Token, region)
    }

    fn of(keys: &RegionKeys, region: RegionIndex) -> impl Iterator<Item = &RegionKey> {
        keys.of(Purpose::Token, region)
    }

    /// EU with one active and two published keys, all added at time 0.
    fn three_keys() -> RegionKeys {
        (1..=3).fold(RegionKeys::default(), |keys, number| keys.after(&publish(EU, number), 0))
    }

    #[test]
    fn first_key_is_active_and_later_keys_rotate_on_schedule() {
        let keys = three_keys();
        assert_eq!((signing(&keys, EU), signing(&keys, US), keys.version), (Some(id(1)), None, 3));
        assert!(!needs_key(&keys, EU) && needs_key(&keys, US));
        assert_eq!(keys.after(&publish(EU, 4), 0), keys, "enough keys are already published");
        assert_eq!(keys.after(&KeyStep::Advance, 48 * HOUR_MS - 1), keys);
        let rotated = keys.after(&KeyStep::Advance, 48 * HOUR_MS);
        assert_eq!((signing(&rotated, EU), rotated.version), (Some(id(2)), 4));
        assert!(needs_key(&rotated, EU));
        let rotated = rotated.after(&publish(EU, 4), 48 * HOUR_MS).after(&KeyStep::Advance, 72 * HOUR_MS);
        assert_eq!(signing(&rotated, EU), Some(id(3)));
        assert_eq!(
            signing(&rotated.after(&KeyStep::Advance, 96 * HOUR_MS), EU),
            Some(id(4)),
            "keys rotate daily from then on"
        );
    }

    #[test]
    fn key_is_kept_until_its_last_token_expires() {
        let rotated = three_keys().after(&KeyStep::Rotate { from: id(1), at_once: true }, HOUR_MS);
        assert_eq!(signing(&rotated, EU), Some(id(2)));
        let is_kept = |now_ms| of(&rotated.after(&KeyStep::Advance, now_ms), EU).any(|key| key.id == id(1));
        assert!(is_kept(HOUR_MS + TOKEN_TTL_MS) && is_kept(HOUR_MS + REGION_KEY_PASSIVE_MS - 1));
        assert!(!is_kept(HOUR_MS + REGION_KEY_PASSIVE_MS));
    }

    #[test]
    fn early_rotation_waits_for_caches_and_is_idempotent() {
        let keys = three_keys();
        let requested = keys.after(&KeyStep::Rotate { from: id(1), at_once: false }, 60_000);
        assert_eq!(signing(&requested, EU), Some(id(1)));
        assert_eq!(signing(&requested.after(&KeyStep::Advance, HOUR_MS), EU), Some(id(2)));
        let rotated = keys.after(&KeyStep::Rotate { from: id(1), at_once: true }, 60_000);
        assert_eq!(
            rotated.after(&KeyStep::Rotate { from: id(1), at_once: true }, 60_000),
            rotated,
            "a repeat has no effect"
        );
        assert_eq!(rotated.after(&KeyStep::Rotate { from: id(9), at_once: true }, 60_000), rotated);
    }

    #[test]
    fn retiring_a_key_activates_the_next() {
        let keys = three_keys().after(&KeyStep::Retire(id(1)), 5);
        assert_eq!((signing(&keys, EU), of(&keys, EU).count()), (Some(id(2)), 2));
        assert_eq!(keys.after(&KeyStep::Retire(id(1)), 5), keys);
        let bare = keys.after(&KeyStep::Retire(id(2)), 5).after(&KeyStep::Retire(id(3)), 5);
        assert_eq!((signing(&bare, EU), needs_key(&bare, EU)), (None, true));
        assert_eq!(signing(&bare.after(&publish(EU, 4), 6), EU), Some(id(4)));
    }

    #[test]
    fn ticket_and_token_keys_rotate_independently() {
        let of_tickets = |number| KeyStep::Publish {
            purpose: Purpose::Ticket,
            region: EU,
            id: id(number),
            encrypted: vec![number; 60],
        };
        let keys = (11..=13).fold(three_keys(), |keys, number| keys.after(&of_tickets(number), 0));
        let signing_tickets = |keys: &RegionKeys| keys.active(Purpose::Ticket, EU).map(|key| key.id);
        assert_eq!((signing(&keys, EU), signing_tickets(&keys)), (Some(id(1)), Some(id(11))));
        let rotated = keys.after(&KeyStep::Rotate { from: id(11), at_once: true }, 5);
        assert_eq!((signing(&rotated, EU), signing_tickets(&rotated)), (Some(id(1)), Some(id(12))));
        assert!(rotated.needs_key(Purpose::Ticket, EU) && !needs_key(&rotated, EU));
        let retired = rotated.after(&KeyStep::Retire(id(1)), 6);
        assert_eq!((signing(&retired, EU), signing_tickets(&retired)), (Some(id(2)), Some(id(12))));
    }

    #[test]
    fn key_count_is_bounded() {
        let mut keys = RegionKeys::default();
        for number in 0..=u8::MAX {
            keys = keys.after(&publish(EU, number), 0);
            if let Some(from) = signing(&keys, EU) {
                keys = keys.after(&KeyStep::Rotate { from, at_once: true }, 0);
            }
            assert!(of(&keys, EU).count() <= REGION_KEYS_MAX);
            assert_eq!(of(&keys, EU).filter(|key| key.stage == KeyStage::Active).count(), 1);
        }
    }
}
