//! The secret half of a device's key.

use p256::ecdsa::signature::Signer as _;

use crate::id::{KeyType, PublicKey, Signature, sha256};

/// The private half of a device key. Secret, so it has no `Debug`.
#[derive(Clone)]
pub struct SecretKey(Secret);

#[derive(Clone)]
enum Secret {
    Ed25519(ed25519_dalek::SigningKey),
    P256(p256::ecdsa::SigningKey),
}

impl SecretKey {
    /// Derives a key from 32 random bytes. For P-256 they are the big-endian private scalar; the one seed in 2^32 that
    /// is not a valid scalar is hashed until it is.
    pub fn new(key_type: KeyType, seed: &[u8; 32]) -> Self {
        Self(match key_type {
            KeyType::Ed25519 => Secret::Ed25519(ed25519_dalek::SigningKey::from_bytes(seed)),
            KeyType::P256 => match p256::ecdsa::SigningKey::from_slice(seed) {
                Ok(key) => Secret::P256(key),
                Err(_) => return Self::new(key_type, &sha256(&[seed]).0),
            },
        })
    }

    pub fn public_key(&self) -> PublicKey {
        match &self.0 {
            Secret::Ed25519(key) => PublicKey::ed25519(key.verifying_key().to_bytes()),
            Secret::P256(key) => PublicKey::p256(key.verifying_key()),
        }
    }

    /// Signs deterministically (RFC 6979 for P-256), so that simulations are reproducible.
    pub fn sign(&self, message: &[u8]) -> Signature {
        match &self.0 {
            Secret::Ed25519(key) => Signature(key.sign(message).to_bytes()),
            Secret::P256(key) => {
                let signature: p256::ecdsa::Signature = key.sign(message);
                Signature(signature.to_bytes().into())
            }
        }
    }
}
