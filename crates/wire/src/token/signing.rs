//! The keys with which a region signs tokens and derives ticket secrets: their names, the published set of token keys,
//! and the interface to their secrets.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ed25519_dalek::{Signer as _, SigningKey, VerifyingKey};
use kindred_core::crypto::canonical::{TicketKey, sha256};
use kindred_core::crypto::region_keys::Purpose;
use kindred_core::id::{Digest, KeyType, PublicKey as DeviceKey, RegionKeyId, Signature};

/// Number of thumbprint characters in a key name.
const THUMBPRINT_CHARS: usize = 16;

/// Generates, encrypts and decrypts the regions' secret keys.
pub trait Vault: Send + Sync {
    /// Returns true if this node may hold the keys of `region`, and so may lead its shards.
    fn has_region(&self, region: &str) -> bool;

    /// Generates a key for `region` and returns its id and encrypted secret. `None` if this node may not hold it.
    fn generate(&self, purpose: Purpose, region: &str) -> Option<(RegionKeyId, Vec<u8>)>;

    /// Decrypts a key's secret. `None` if this node cannot.
    fn decrypt(&self, purpose: Purpose, region: &str, id: &RegionKeyId, encrypted: &[u8]) -> Option<Secret>;
}

/// The secret of a region key. Deliberately not `Debug`.
#[derive(Clone)]
pub struct Secret([u8; 32]);

impl Secret {
    pub fn new(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// The id of the key that has this secret.
    pub fn id(&self, purpose: Purpose) -> RegionKeyId {
        match purpose {
            Purpose::Token => self.signer().id(),
            Purpose::Ticket => self.ticket_key().id(),
        }
    }

    /// Uses the secret as a token signing key.
    pub fn signer(&self) -> Signer {
        Signer::new(&self.0)
    }

    /// Uses the secret as the key from which tickets' QR references, codes and watch secrets are derived.
    pub fn ticket_key(&self) -> TicketKey {
        TicketKey(self.0)
    }
}

/// An Ed25519 signing key. Deliberately not `Debug`.
#[derive(Clone)]
pub struct Signer(SigningKey);

impl Signer {
    pub fn new(secret: &[u8; 32]) -> Self {
        Self(SigningKey::from_bytes(secret))
    }

    /// The key's id, which is its public key.
    pub fn id(&self) -> RegionKeyId {
        RegionKeyId(self.0.verifying_key().to_bytes())
    }

    pub fn sign(&self, message: &[u8]) -> Signature {
        Signature(self.0.sign(message).to_bytes())
    }
}

/// The JWS `kid` of a key: `<region>.<thumbprint prefix>`.
pub fn kid(region: &str, id: &RegionKeyId) -> String {
    let thumbprint = URL_SAFE_NO_PAD.encode(thumbprint(&DeviceKey::ed25519(id.0)).0);
    format!("{region}.{}", &thumbprint[..THUMBPRINT_CHARS])
}

/// The name of a region key as shown to operators. For a token key it is the [`kid`].
pub fn key_name(purpose: Purpose, region: &str, id: &RegionKeyId) -> String {
    match purpose {
        Purpose::Token => kid(region, id),
        Purpose::Ticket => format!("{region}.ticket.{}", &URL_SAFE_NO_PAD.encode(id.0)[..THUMBPRINT_CHARS]),
    }
}

/// A device key as a JWK with only the required members, in the order that RFC 7638 hashes them.
pub fn jwk(key: &DeviceKey) -> String {
    let x = URL_SAFE_NO_PAD.encode(key.0);
    match key.key_type() {
        KeyType::Ed25519 => format!(r#"{{"crv":"Ed25519","kty":"OKP","x":"{x}"}}"#),
        KeyType::P256 => {
            // Only a corrupt stored key has no y. Its thumbprint then matches no token.
            let y = key.uncompressed().map(|point| URL_SAFE_NO_PAD.encode(&point[DeviceKey::P256_LEN..]));
            format!(r#"{{"crv":"P-256","kty":"EC","x":"{x}","y":"{}"}}"#, y.unwrap_or_default())
        }
    }
}

/// The JWK thumbprint of a key (RFC 7638, and RFC 8037 appendix A.3 for Ed25519).
pub fn thumbprint(key: &DeviceKey) -> Digest {
    sha256(&[jwk(key).as_bytes()])
}

/// A public key that verifies tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicKey {
    pub id: RegionKeyId,
    /// The region for whose accounts this key signs.
    pub region: String,
    key: VerifyingKey,
}

impl PublicKey {
    pub(crate) fn verifies(&self, message: &[u8], signature: &[u8; 64]) -> bool {
        self.key.verify_strict(message, &ed25519_dalek::Signature::from_bytes(signature)).is_ok()
    }
}

/// The published token keys, indexed by `kid`.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct KeySet {
    /// The `iss` claim of tokens.
    pub issuer: String,
    /// The set's version, incremented whenever it changes.
    pub version: u64,
    keys: BTreeMap<String, PublicKey>,
}

impl KeySet {
    /// Builds a set from `(region, key)` pairs. Skips invalid Ed25519 keys, which cannot have signed a token.
    pub fn new(issuer: String, version: u64, keys: impl IntoIterator<Item = (String, RegionKeyId)>) -> Self {
        let keys = keys.into_iter().filter_map(|(region, id)| {
            let key = VerifyingKey::from_bytes(&id.0).ok()?;
            Some((kid(&region, &id), PublicKey { id, region, key }))
        });
        Self { issuer, version, keys: keys.collect() }
    }

    pub fn get(&self, kid: &str) -> Option<&PublicKey> {
        self.keys.get(kid)
    }

    /// The `kid` of each key.
    pub fn kids(&self) -> impl Iterator<Item = &str> {
        self.keys.keys().map(String::as_str)
    }

    /// Serializes the set as a JWK Set (RFC 7517).
    pub fn jwks(&self) -> String {
        let keys = self.keys.iter().map(|(kid, key)| {
            serde_json::json!({
                "kty": "OKP", "crv": "Ed25519", "x": URL_SAFE_NO_PAD.encode(key.id.0),
                "kid": kid, "use": "sig", "alg": "EdDSA",
            })
        });
        serde_json::json!({ "keys": keys.collect::<Vec<_>>() }).to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the test vector from RFC 8037, appendices A.2 and A.3.
    #[test]
    fn thumbprint_matches_rfc_8037() {
        let x = URL_SAFE_NO_PAD.decode("11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo").unwrap();
        let key = DeviceKey::from_slice(&x).unwrap();
        assert_eq!(URL_SAFE_NO_PAD.encode(thumbprint(&key).0), "kPrK_qmxVWaYVA9wwBF6Iuo3vVzz7TxHCTwXBygrS4k");
        assert_eq!(kid("eu.1", &RegionKeyId(key.0)), "eu.1.kPrK_qmxVWaYVA9w");
    }

    #[test]
    fn key_set_indexes_keys_by_kid() {
        let id = Signer::new(&[7; 32]).id();
        let set = KeySet::new("https://x".into(), 3, [("eu".to_owned(), id), ("us".to_owned(), id)]);
        assert_eq!(set.get(&kid("us", &id)).map(|key| key.region.as_str()), Some("us"));
        let read: serde_json::Value = serde_json::from_str(&set.jwks()).unwrap();
        assert_eq!(read["keys"].as_array().unwrap().len(), 2);
        assert_eq!(read["keys"][0]["kid"], kid("eu", &id));
    }
}
