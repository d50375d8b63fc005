//! Verification of device signatures: Ed25519 (RFC 8032), singly or in batches, and ECDSA on P-256.

use curve25519_dalek::edwards::{CompressedEdwardsY, EdwardsPoint};
use curve25519_dalek::scalar::Scalar;
use curve25519_dalek::traits::{IsIdentity as _, VartimeMultiscalarMul as _};
use ed25519_dalek::VerifyingKey;
use ring::signature::{ECDSA_P256_SHA256_FIXED, UnparsedPublicKey};
use sha2::{Digest as _, Sha512};

use crate::id::{KeyType, PublicKey, Signature};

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
    let is_batch_valid = ed25519(signed).count() > 1 && verify_batch(signed) == Some(true);
    let is_verified = |item: &SignedMessage| is_batch_valid && item.key.key_type() == KeyType::Ed25519;
    signed.iter().map(|item| is_verified(item) || verify(&item.key, &item.message, &item.signature)).collect()
}

fn ed25519(signed: &[SignedMessage]) -> impl Iterator<Item = &SignedMessage> {
    signed.iter().filter(|item| item.key.key_type() == KeyType::Ed25519)
}

/// A signature (R, s) by key A over a message with hash k is valid if R + k·A − s·B = 0. This checks the sum of those
/// equations, each scaled by an unpredictable z (Bernstein et al., "High-speed high-security signatures", §5).
/// Consecutive signatures by one key share its term. `None` for an invalid or small-order point or an invalid scalar.
fn verify_batch(signed: &[SignedMessage]) -> Option<bool> {
    let (mut scalars, mut points) = (vec![Scalar::ZERO], vec![curve25519_dalek::constants::ED25519_BASEPOINT_POINT]);
    let mut latest: Option<(&PublicKey, usize)> = None;
    let parts: Vec<_> = ed25519(signed).map(parts).collect::<Option<_>>()?;
    for ((item, Parts { r, s, k }), z) in ed25519(signed).zip(&parts).zip(coefficients(&parts)) {
        scalars[0] -= z * s;
        // z is not negated, so it stays half the length of the other scalars.
        scalars.push(z);
        points.push(*r);
        match latest {
            Some((key, at)) if *key == item.key => scalars[at] += z * k,
            _ => {
                latest = Some((&item.key, scalars.len()));
                scalars.push(z * k);
                points.push(point(&item.key.0)?);
            }
        }
    }
    Some(EdwardsPoint::vartime_multiscalar_mul(&scalars, &points).is_identity())
}

/// A signature's two halves, and the hash of R, key and message.
struct Parts {
    r: EdwardsPoint,
    s: Scalar,
    k: Scalar,
}

fn parts(item: &SignedMessage) -> Option<Parts> {
    let (r, s) = (item.signature.0.first_chunk::<32>()?, item.signature.0.last_chunk::<32>()?);
    let hash = Sha512::new().chain_update(r).chain_update(item.key.0).chain_update(&item.message).finalize();
    let s: Option<Scalar> = Scalar::from_canonical_bytes(*s).into();
    Some(Parts { r: point(r)?, s: s?, k: Scalar::from_bytes_mod_order_wide(&hash.into()) })
}

/// Decodes a point, rejecting non-canonical encodings and points of small order.
fn point(bytes: &[u8; 32]) -> Option<EdwardsPoint> {
    // An encoding with y ≥ 2^255 − 19 is not canonical.
    let is_canonical = bytes[0] < 0xed || bytes[31] & 0x7f != 0x7f || bytes[1..31].iter().any(|byte| *byte != 0xff);
    CompressedEdwardsY(*bytes).decompress().filter(|point| is_canonical && !point.is_small_order())
}

/// One 128-bit coefficient per signature, derived from the whole batch, so that changing any signature changes all.
fn coefficients(parts: &[Parts]) -> impl Iterator<Item = Scalar> {
    // k commits to the key, the message and R.
    let seed = parts
        .iter()
        .fold(Sha512::new(), |hash, part| hash.chain_update(part.k.as_bytes()).chain_update(part.s.as_bytes()));
    let seed = seed.finalize();
    (0_u64..).flat_map(move |block| {
        let hash: [u8; 64] = Sha512::new().chain_update(seed).chain_update(block.to_be_bytes()).finalize().into();
        let (numbers, _) = hash.as_chunks::<16>();
        <[[u8; 16]; 4]>::try_from(numbers).into_iter().flatten().map(|number| Scalar::from(u128::from_le_bytes(number)))
    })
}

#[cfg(test)]
mod tests {
    use ed25519_dalek::{Signer as _, SigningKey};

    use super::*;

    fn signed(by: u8, message: u8) -> SignedMessage {
        let (key, message) = (SigningKey::from_bytes(&[by; 32]), vec![message; 200]);
        let signature = Signature(key.sign(&message).to_bytes());
        SignedMessage { key: PublicKey::ed25519(key.verifying_key().to_bytes()), message, signature }
    }

    /// Two signatures per key, as in approvals.
    fn batch() -> Vec<SignedMessage> {
        (0..40).map(|n| signed(n / 2, n)).collect()
    }

    #[test]
    fn valid_batch_verifies() {
        assert_eq!(verify_batch(&batch()), Some(true));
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
            assert_ne!(verify_batch(&all), Some(true), "corruption {nr}");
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
        assert_eq!(verify_batch(&all), Some(false));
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
            let own = CompressedEdwardsY(bytes)
                .decompress()
                .filter(|point| point.compress().0 == bytes && !point.is_small_order());
            assert_eq!(point(&bytes), own, "{bytes:02x?}");
        }
    }
}
