//! Verification of device signatures: Ed25519 (RFC 8032), singly or in batches, and ECDSA on P-256.

use std::sync::LazyLock;

use chacha20::ChaCha20Rng;
use chacha20::rand_core::SeedableRng as _;
use curve25519_dalek::constants::EIGHT_TORSION;
use ed25519_dalek::VerifyingKey;
use ed25519_zebra::batch::Verifier;
use ring::signature::{ECDSA_P256_SHA256_FIXED, UnparsedPublicKey};

use crate::crypto::canonical::sha256;
use crate::id::{KeyType, PublicKey, Signature};

/// A message, its signature and the key to verify it with. The signature may be invalid.
#[derive(Clone, Debug)]
pub struct SignedMessage {
    pub key: PublicKey,
    pub message: Vec<u8>,
    pub signature: Signature,
}

/// Verifies one signature. Ed25519 verification is strict (no small-order keys, canonical encodings only). A P-256
/// signature may have a high or a low s, because hardware keystores produce both.
pub fn verify(key: &PublicKey, message: &[u8], signature: &Signature) -> bool {
    match key.key_type() {
        KeyType::Ed25519 => VerifyingKey::from_bytes(&key.0)
            .and_then(|key| key.verify_strict(message, &ed25519_dalek::Signature::from_bytes(&signature.0)))
            .is_ok(),
        // ring's assembly is several times as fast as the p256 crate, but takes only uncompressed points.
        KeyType::P256 => key.uncompressed().is_some_and(|point| {
            UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point).verify(message, &signature.0).is_ok()
        }),
    }
}

/// Verifies the Ed25519 signatures as a batch, at about a third of the cost of [`verify`], and falls back to single
/// verification if the batch fails. Only a key's owner can craft a signature that passes here and fails [`verify`].
/// ECDSA has no batch verification, so P-256 signatures are always verified singly.
pub fn verify_all(signed: &[SignedMessage]) -> Vec<bool> {
    let is_batch_valid = ed25519(signed).count() > 1 && verify_batch(signed);
    let is_verified = |item: &SignedMessage| is_batch_valid && item.key.key_type() == KeyType::Ed25519;
    signed.iter().map(|item| is_verified(item) || verify(&item.key, &item.message, &item.signature)).collect()
}

fn ed25519(signed: &[SignedMessage]) -> impl Iterator<Item = &SignedMessage> {
    signed.iter().filter(|item| item.key.key_type() == KeyType::Ed25519)
}

/// Whether every Ed25519 signature is valid. The library follows ZIP 215, which accepts the points that
/// [`is_strict_point`] rejects.
fn verify_batch(signed: &[SignedMessage]) -> bool {
    let mut batch = Verifier::new();
    let mut seed = Vec::new();
    for SignedMessage { key, message, signature } in ed25519(signed) {
        let parsed = ed25519_zebra::Signature::from_bytes(&signature.0);
        if !is_strict_point(&key.0) || !is_strict_point(parsed.r_bytes()) {
            return false;
        }
        batch.queue((key.0.into(), parsed, message));
        for field in [&key.0[..], &signature.0, &message.len().to_be_bytes(), message] {
            seed.extend_from_slice(field);
        }
    }
    // A signer must not be able to predict the coefficients, and this crate has no source of randomness. They are
    // derived from the whole batch, so that changing any signature changes all of them.
    batch.verify(ChaCha20Rng::from_seed(sha256(&[&seed]).0)).is_ok()
}

/// Whether the encoding is canonical and not that of a point of small order. It compares bytes, because decoding each
/// point a second time would add about half to the cost of a batch.
fn is_strict_point(bytes: &[u8; 32]) -> bool {
    static SMALL_ORDER: LazyLock<[[u8; 32]; 8]> = LazyLock::new(|| EIGHT_TORSION.map(|point| point.compress().0));
    // The top bit is the sign of x, which does not change a point's order.
    let mut y = *bytes;
    y[31] &= 0x7f;
    // An encoding with y ≥ 2^255 − 19 is not canonical.
    let is_canonical = y[0] < 0xed || y[31] != 0x7f || y[1..31].iter().any(|byte| *byte != 0xff);
    is_canonical && !SMALL_ORDER.contains(&y)
}

#[cfg(test)]
mod tests {
    use curve25519_dalek::edwards::CompressedEdwardsY;
    use curve25519_dalek::scalar::Scalar;
    use ed25519_dalek::{Signer as _, SigningKey};
    use sha2::{Digest as _, Sha512};

    use super::*;

    fn signed(by: u8, message: u8) -> SignedMessage {
        let key = SigningKey::from_bytes(&[by; 32]);
        let message = vec![message; 200];
        let signature = Signature(key.sign(&message).to_bytes());
        SignedMessage { key: PublicKey::ed25519(key.verifying_key().to_bytes()), message, signature }
    }

    /// Two signatures per key, as in approvals.
    fn batch() -> Vec<SignedMessage> {
        (0..40).map(|n| signed(n / 2, n)).collect()
    }

    #[test]
    fn valid_batch_verifies() {
        assert!(verify_batch(&batch()));
        assert_eq!(verify_all(&batch()), [true; 40]);
        assert_eq!(verify_all(&[]), []);
    }

    #[test]
    fn invalid_signature_is_identified_in_a_batch() {
        let corrupt: [fn(&mut SignedMessage); 7] = [
            |item| item.message[7] ^= 1,
            |item| item.key = signed(99, 0).key,
            |item| item.signature.0[0] ^= 1,
            |item| item.signature.0[40] ^= 1,
            |item| item.signature.0[63] |= 0xf0,
            |item| item.key.0 = [0; 32],
            |item| item.signature = signed(3, 3).signature,
        ];
        for (nr, corrupt) in corrupt.into_iter().enumerate() {
            let mut all = batch();
            corrupt(&mut all[17]);
            assert!(!verify_batch(&all), "corruption {nr}");
            let bad: Vec<_> =
                verify_all(&all).iter().enumerate().filter(|(_, is_valid)| !**is_valid).map(|(n, _)| n).collect();
            assert_eq!(bad, [17], "corruption {nr}");
        }
    }

    #[test]
    fn cancelling_errors_are_detected() {
        // s + 1 and s − 1 would cancel in an unweighted sum.
        let mut all = batch();
        let shift = |item: &mut SignedMessage, by: Scalar| {
            let s = Scalar::from_canonical_bytes(*item.signature.0.last_chunk().unwrap()).unwrap() + by;
            item.signature.0[32..].copy_from_slice(s.as_bytes());
        };
        shift(&mut all[4], Scalar::ONE);
        shift(&mut all[5], -Scalar::ONE);
        assert!(!verify_batch(&all));
    }

    #[test]
    fn small_order_key_is_rejected() {
        // With the identity as key and R, s = 0 satisfies the equation for every message.
        let mut identity = [0; 32];
        identity[0] = 1;
        let mut signature = [0; 64];
        signature[..32].copy_from_slice(&identity);
        let forged = SignedMessage {
            key: PublicKey::ed25519(identity),
            message: b"anything".to_vec(),
            signature: Signature(signature),
        };
        assert_eq!(verify_all(&[signed(1, 1), forged]), [true, false]);
    }

    #[test]
    fn non_canonical_points_are_rejected() {
        // Values around 2^255 − 19, and encodings that differ from them in one byte.
        for (first, middle, last) in
            (0xd8..=0xff).flat_map(|y| [(y, 0xff, 0x7f), (y, 0xff, 0xff), (y, 0xfe, 0x7f), (y, 0xff, 0x7e)])
        {
            let mut bytes = [0xff; 32];
            (bytes[0], bytes[15], bytes[31]) = (first, middle, last);
            if let Some(point) = CompressedEdwardsY(bytes).decompress() {
                let is_strict = point.compress().0 == bytes && !point.is_small_order();
                assert_eq!(is_strict_point(&bytes), is_strict, "{bytes:02x?}");
            }
        }
    }

    #[test]
    fn small_order_points_are_rejected_with_either_sign() {
        for (point, sign) in EIGHT_TORSION.into_iter().flat_map(|point| [(point, 0), (point, 0x80)]) {
            let mut r = point.compress().0;
            r[31] ^= sign;
            // The key's owner signs with this R and a nonce of zero, which ZIP 215 accepts.
            let secret = SigningKey::from_bytes(&[2; 32]).to_scalar();
            let mut item = signed(2, 2);
            let hash = Sha512::new().chain_update(r).chain_update(item.key.0).chain_update(&item.message).finalize();
            let s = Scalar::from_bytes_mod_order_wide(&hash.into()) * secret;
            item.signature.0.copy_from_slice(&[r, s.to_bytes()].concat());
            let signature = ed25519_zebra::Signature::from_bytes(&item.signature.0);
            let lenient = ed25519_zebra::batch::Item::from((item.key.0.into(), signature, &item.message));
            assert!(lenient.verify_single().is_ok(), "{r:02x?}");
            assert_eq!(verify_all(&[signed(1, 1), item]), [true, false], "{r:02x?}");
        }
    }
}
