//! Encrypts region keys at rest with AES-256-GCM, under a per-region key-encryption key (KEK) that is stored separately
//! (docs/how-to/rotate-keys.md).

use std::collections::BTreeMap;

use kindred_core::crypto::canonical::Canonical;
use kindred_core::crypto::region_keys::{ANY_REGION, Purpose};
use kindred_core::env::Env;
use kindred_core::id::RegionKeyId;
use kindred_wire::token::signing::{Secret, Vault};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

/// Domain tag of the associated data.
const TAG: &str = "kindred/region-key/v1";

/// A key-encryption key. No Debug: it is a secret.
#[derive(Clone)]
struct Kek(LessSafeKey);

impl Kek {
    fn new(bytes: &[u8; 32]) -> Self {
        let Ok(key) = UnboundKey::new(&AES_256_GCM, bytes) else { unreachable!("AES-256 accepts any 32-byte key") };
        Self(LessSafeKey::new(key))
    }

    /// Encrypts `secret` and returns nonce (12 bytes) ‖ ciphertext (32) ‖ tag (16).
    fn seal(&self, context: Canonical, secret: &[u8; 32], env: &Env) -> Vec<u8> {
        let nonce: [u8; NONCE_LEN] = env.random();
        let mut sealed = secret.to_vec();
        let aad = Aad::from(context.finish());
        let done = self.0.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), aad, &mut sealed);
        let Ok(()) = done else { unreachable!("AES-GCM cannot fail on 32 bytes") };
        [nonce.as_slice(), &sealed].concat()
    }

    /// Decrypts the output of [`Self::seal`]. Fails unless the key and the associated data match.
    fn open(&self, context: Canonical, sealed: &[u8]) -> Option<[u8; 32]> {
        let (nonce, sealed) = sealed.split_at_checked(NONCE_LEN)?;
        let mut sealed = sealed.to_vec();
        let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
        let opened = self.0.open_in_place(nonce, Aad::from(context.finish()), &mut sealed).ok()?;
        (&*opened).try_into().ok()
    }
}

/// The KEKs of the regions whose shards a node may lead. No Debug: they are secrets.
#[derive(Clone, Default)]
pub struct Keks(BTreeMap<String, Vec<Kek>>);

impl Keks {
    /// Takes (region, key) pairs. A region's first key encrypts; all of its keys are tried for decryption.
    pub fn new<'a>(keys: impl IntoIterator<Item = (&'a str, &'a [u8; 32])>) -> Self {
        let mut all = Self::default();
        for (region, key) in keys {
            all.0.entry(region.to_owned()).or_default().push(Kek::new(key));
        }
        all
    }

    pub(crate) fn regions(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    /// The wildcard's keys come last, so that a region can change from them to a key of its own.
    fn of(&self, region: &str) -> impl Iterator<Item = &Kek> {
        [self.0.get(region), self.0.get(ANY_REGION)].into_iter().flatten().flatten()
    }
}

/// Binds a ciphertext to its purpose, region and key id, so that it cannot be substituted for another.
fn associated_data(purpose: Purpose, region: &str, id: &RegionKeyId) -> Canonical {
    let purpose: &[u8] = match purpose {
        Purpose::Token => b"token",
        Purpose::Ticket => b"ticket",
    };
    Canonical::new(TAG).bytes(purpose).bytes(region.as_bytes()).bytes(id.as_bytes())
}

pub struct KekVault {
    pub keks: Keks,
    pub env: Env,
}

impl Vault for KekVault {
    fn has_region(&self, region: &str) -> bool {
        self.keks.of(region).next().is_some()
    }

    fn generate(&self, purpose: Purpose, region: &str) -> Option<(RegionKeyId, Vec<u8>)> {
        let kek = self.keks.of(region).next()?;
        let secret = self.env.random::<32>();
        let id = Secret::new(secret).id(purpose);
        Some((id, kek.seal(associated_data(purpose, region, &id), &secret, &self.env)))
    }

    fn decrypt(&self, purpose: Purpose, region: &str, id: &RegionKeyId, sealed: &[u8]) -> Option<Secret> {
        let mut keks = self.keks.of(region);
        let secret = Secret::new(keks.find_map(|kek| kek.open(associated_data(purpose, region, id), sealed))?);
        Some(secret).filter(|secret| secret.id(purpose) == *id)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU8, Ordering};

    use kindred_core::env::{Clock, Entropy};

    use super::*;

    struct FrozenClock;

    impl Clock for FrozenClock {
        fn monotonic_ms(&self) -> u64 {
            0
        }
        fn wall_ms(&self) -> u64 {
            0
        }
    }

    struct CountingEntropy(AtomicU8);

    impl Entropy for CountingEntropy {
        fn fill(&self, bytes: &mut [u8]) {
            bytes.fill(self.0.fetch_add(1, Ordering::Relaxed));
        }
    }

    fn vault(keks: &[(&str, u8)]) -> KekVault {
        let env = Env { clock: Arc::new(FrozenClock), entropy: Arc::new(CountingEntropy(AtomicU8::new(1))) };
        let keks: Vec<_> = keks.iter().map(|(region, byte)| (*region, [*byte; 32])).collect();
        KekVault { keks: Keks::new(keks.iter().map(|(region, kek)| (*region, kek))), env }
    }

    #[test]
    fn key_is_bound_to_region_purpose_and_id() {
        let vault = self::vault(&[("eu", 9), ("us", 9)]);
        for (purpose, another) in [(Purpose::Token, Purpose::Ticket), (Purpose::Ticket, Purpose::Token)] {
            let (id, sealed) = vault.generate(purpose, "eu").unwrap();
            let (other, _) = vault.generate(purpose, "eu").unwrap();
            assert_eq!(vault.decrypt(purpose, "eu", &id, &sealed).map(|secret| secret.id(purpose)), Some(id));
            assert!(
                vault.decrypt(purpose, "us", &id, &sealed).is_none(),
                "a key is bound to its region even if the KEK is shared"
            );
            assert!(vault.decrypt(another, "eu", &id, &sealed).is_none());
            assert!(vault.decrypt(purpose, "eu", &other, &sealed).is_none());
            let cut = [&sealed[1..], &[]];
            assert!(cut.iter().all(|sealed| vault.decrypt(purpose, "eu", &id, sealed).is_none()));
        }
        let (_, sealed) = self::vault(&[("eu", 9)]).generate(Purpose::Ticket, "eu").unwrap();
        assert!(!sealed.windows(4).any(|part| part == [1; 4]), "the plaintext secret must not appear");
    }

    #[test]
    fn region_keys_need_the_region_kek() {
        let all = vault(&[("eu", 9), ("us", 8)]);
        let eu = vault(&[("eu", 9)]);
        assert!(eu.has_region("eu") && !eu.has_region("us") && eu.generate(Purpose::Token, "us").is_none());
        let (id, sealed) = all.generate(Purpose::Token, "us").unwrap();
        assert!(all.decrypt(Purpose::Token, "us", &id, &sealed).is_some());
        assert!(eu.decrypt(Purpose::Token, "us", &id, &sealed).is_none());
    }

    #[test]
    fn wildcard_serves_a_region_until_it_has_its_own_key() {
        let wildcard = vault(&[("*", 7)]);
        let both = vault(&[("*", 7), ("us", 8)]);
        let (id, sealed) = wildcard.generate(Purpose::Token, "us").unwrap();
        assert!(wildcard.has_region("us") && both.decrypt(Purpose::Token, "us", &id, &sealed).is_some());
        let (id, sealed) = both.generate(Purpose::Token, "us").unwrap();
        assert!(wildcard.decrypt(Purpose::Token, "us", &id, &sealed).is_none());
    }

    #[test]
    fn first_kek_encrypts_and_all_decrypt() {
        let before = vault(&[("eu", 7)]);
        let between = vault(&[("eu", 8), ("eu", 7)]);
        let after = vault(&[("eu", 8)]);
        let opens = |vault: &KekVault, (id, sealed): &(RegionKeyId, Vec<u8>)| {
            vault.decrypt(Purpose::Ticket, "eu", id, sealed).is_some()
        };
        let old = before.generate(Purpose::Ticket, "eu").unwrap();
        let new = between.generate(Purpose::Ticket, "eu").unwrap();
        assert_eq!([&before, &between, &after].map(|vault| opens(vault, &old)), [true, true, false]);
        assert_eq!([&before, &between, &after].map(|vault| opens(vault, &new)), [false, true, true]);
    }
}
