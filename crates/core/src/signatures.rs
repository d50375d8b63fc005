//! Single and batch verification of Ed25519 signatures (RFC 8032).

use curve25519_dalek::edwards::{CompressedEdwardsY, EdwardsPoint};
use curve25519_dalek::scalar::Scalar;
use curve25519_dalek::traits::{IsIdentity as _, VartimeMultiscalarMul as _};
use ed25519_dalek::VerifyingKey;
use sha2::{Digest as _, Sha512};

use crate::id::{DeviceKey, Signature};

#[derive(Clone, Debug)]
pub struct Signed {
    pub key: DeviceKey,
    pub message: Vec<u8>,
    pub signature: Signature,
}

/// Strict Ed25519 verification (no small-order keys, canonical encodings only).
pub fn verify(key: &DeviceKey, message: &[u8], signature: &Signature) -> bool {
    VerifyingKey::from_bytes(&key.0)
        .and_then(|key| key.verify_strict(message, &ed25519_dalek::Signature::from_bytes(&signature.0)))
        .is_ok()
}

/// Verifies all signatures as a batch, at about a third of the cost of [`verify`], and falls back to single
/// verification if the batch fails. Only a key's owner can craft a signature that passes here and fails [`verify`].
pub fn verify_all(signed: &[Signed]) -> Vec<bool> {
    if signed.len() > 1 && hold_together(signed) == Some(true) {
        return vec![true; signed.len()];
    }
    signed.iter().map(|one| verify(&one.key, &one.message, &one.signature)).collect()
}

/// A signature (R, s) by key A over a message with hash k is valid if R + k·A − s·B = 0. This checks the sum of those
/// equations, each scaled by an unpredictable z (Bernstein et al., "High-speed high-security signatures", §5).
/// Consecutive signatures by one key share its term. `None` for an invalid or small-order point or an invalid scalar.
fn hold_together(signed: &[Signed]) -> Option<bool> {
    let (mut scalars, mut points) = (vec![Scalar::ZERO], vec![curve25519_dalek::constants::ED25519_BASEPOINT_POINT]);
    let mut latest: Option<(&DeviceKey, usize)> = None;
    let parts: Vec<_> = signed.iter().map(parts).collect::<Option<_>>()?;
    for ((one, Parts { r, s, k }), z) in signed.iter().zip(&parts).zip(factors(&parts)) {
        scalars[0] -= z * s;
        // z is not negated, so it stays half the length of the other scalars.
        scalars.push(z);
        points.push(*r);
        match latest {
            Some((key, at)) if *key == one.key => scalars[at] += z * k,
            _ => {
                latest = Some((&one.key, scalars.len()));
                scalars.push(z * k);
                points.push(point(&one.key.0)?);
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

fn parts(one: &Signed) -> Option<Parts> {
    let (r, s) = (one.signature.0.first_chunk::<32>()?, one.signature.0.last_chunk::<32>()?);
    let hash = Sha512::new().chain_update(r).chain_update(one.key.0).chain_update(&one.message).finalize();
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
fn factors(parts: &[Parts]) -> impl Iterator<Item = Scalar> {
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

    fn signed(by: u8, message: u8) -> Signed {
        let (key, message) = (SigningKey::from_bytes(&[by; 32]), vec![message; 200]);
        let signature = Signature(key.sign(&message).to_bytes());
        Signed { key: DeviceKey(key.verifying_key().to_bytes()), message, signature }
    }

    /// Two signatures per key, as in approvals.
    fn many() -> Vec<Signed> {
        (0..40).map(|n| signed(n / 2, n)).collect()
    }

    #[test]
    fn good_signatures_hold_together() {
        assert_eq!(hold_together(&many()), Some(true));
        assert_eq!(verify_all(&many()), [true; 40]);
        assert_eq!(verify_all(&[]), []);
    }

    #[test]
    fn a_bad_one_is_found_among_good_ones_whatever_is_wrong_with_it() {
        let spoil: [fn(&mut Signed); 7] = [
            |one| one.message[7] ^= 1,
            |one| one.key = signed(99, 0).key,
            |one| one.signature.0[0] ^= 1,
            |one| one.signature.0[40] ^= 1,
            |one| one.signature.0[63] |= 0xf0,
            |one| one.key.0 = [0; 32],
            |one| one.signature = signed(3, 3).signature,
        ];
        for (nr, spoil) in spoil.into_iter().enumerate() {
            let mut all = many();
            spoil(&mut all[17]);
            assert_ne!(hold_together(&all), Some(true), "corruption {nr}");
            let bad: Vec<_> =
                verify_all(&all).iter().enumerate().filter(|(_, holds)| !**holds).map(|(n, _)| n).collect();
            assert_eq!(bad, [17], "corruption {nr}");
        }
    }

    #[test]
    fn two_wrongs_make_no_right() {
        // s + 1 and s − 1 would cancel in an unweighted sum.
        let mut all = many();
        let shift = |one: &mut Signed, by: Scalar| {
            let s = Scalar::from_canonical_bytes(*one.signature.0.last_chunk().unwrap()).unwrap() + by;
            one.signature.0[32..].copy_from_slice(s.as_bytes());
        };
        shift(&mut all[4], Scalar::ONE);
        shift(&mut all[5], -Scalar::ONE);
        assert_eq!(hold_together(&all), Some(false));
    }

    #[test]
    fn a_key_of_small_order_signs_nothing() {
        // With the identity as key and R, s = 0 satisfies the equation for every message.
        let mut neutral = [0; 32];
        neutral[0] = 1;
        let mut signature = [0; 64];
        signature[..32].copy_from_slice(&neutral);
        let forged = Signed { key: DeviceKey(neutral), message: b"anything".to_vec(), signature: Signature(signature) };
        assert_eq!(verify_all(&[signed(1, 1), forged]), [true, false]);
    }

    #[test]
    fn a_point_has_one_encoding() {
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
