//! Decoding and verification for both types of device key.

use kindred_core::crypto::device_key::SecretKey;
use kindred_core::crypto::signatures::{SignedMessage, verify, verify_all};
use kindred_core::id::{KeyType, PublicKey, Signature, unhex};
use proptest::prelude::*;

use crate::support::seeded;

fn p256(seed: u8) -> SecretKey {
    SecretKey::new(KeyType::P256, &[seed; 32])
}

fn der(signature: &Signature) -> Vec<u8> {
    p256::ecdsa::Signature::from_slice(&signature.0).unwrap().to_der().as_bytes().to_vec()
}

/// The vector of RFC 6979, appendix A.2.5, for SHA-256 and the message "sample". Its s is high.
#[test]
fn p256_signing_matches_rfc_6979() {
    let scalar = unhex("c9afa9d845ba75166b5c215767b1d6934e50c3db36e89b127b8a622b120f6721").unwrap();
    let key = SecretKey::new(KeyType::P256, &scalar.try_into().unwrap());
    assert_eq!(key.public_key().to_string(), "0360fed4ba255a9d31c961eb74c6356d68c049b8923b61fa6ce669622e60f29fb6");
    let r = "efd48b2aacb6a8fd1140dd9cd45e81d69d2c877b56aaf991c34d0ea84eaf3716";
    let s = "f7cb1c942d657c41d436c7a1b6e29f65f3e900dbb9aff4064dc4ab2f843acda8";
    assert_eq!(key.sign(b"sample").to_string(), format!("{r}{s}"));
    assert!(verify(&key.public_key(), b"sample", &key.sign(b"sample")));
}

#[test]
fn seeds_that_are_not_scalars_still_give_distinct_keys() {
    let [zero, above_order] = [0, 0xff].map(p256);
    assert_ne!(zero.public_key(), above_order.public_key());
    assert!([zero, above_order].iter().all(|key| verify(&key.public_key(), b"m", &key.sign(b"m"))));
}

#[test]
fn only_points_on_the_curve_in_two_encodings_are_keys() {
    let key = p256(1).public_key();
    let short = key.as_bytes();
    let long = key.uncompressed().unwrap();
    assert_eq!([PublicKey::from_slice(short), PublicKey::from_slice(&long)], [Some(key); 2]);
    let tagged = |tag: u8, rest: &[u8]| [&[tag], rest].concat();
    let mut off_curve = long;
    off_curve[64] ^= 1;
    let x_without_y = tagged(2, &[&[0; 31][..], &[1]].concat());
    for (what, bytes) in [
        ("identity", vec![0]),
        ("off the curve", off_curve.to_vec()),
        ("no point has this x", x_without_y),
        ("x above the modulus", tagged(2, &[0xff; 32])),
        ("compact", tagged(5, &short[1..])),
        ("hybrid", tagged(6, &long[1..])),
        ("no tag", long[1..].to_vec()),
        ("wrong tag for the length", tagged(4, &short[1..])),
    ] {
        assert_eq!(PublicKey::from_slice(&bytes), None, "{what}");
    }
}

#[test]
fn keys_that_share_an_x_coordinate_are_different_devices() {
    let secret = p256(1);
    let key = secret.public_key();
    let negated = PublicKey::from_slice(&[&[key.as_bytes()[0] ^ 1], &key.0[..]].concat()).unwrap();
    for other in [negated, PublicKey::ed25519(key.0)] {
        assert_ne!(other, key);
        assert!(!verify(&other, b"m", &secret.sign(b"m")));
    }
}

#[test]
fn only_strict_der_is_decoded() {
    let signature = p256(1).sign(b"m");
    let good = der(&signature);
    assert_eq!(KeyType::P256.decode_signature(&good), Some(signature));
    assert_eq!(KeyType::Ed25519.decode_signature(&good), None);
    let sequence = |body: &[u8]| [&[0x30, u8::try_from(body.len()).unwrap()], body].concat();
    for (what, bytes) in [
        ("trailing byte", [&good[..], &[0]].concat()),
        ("trailing byte in the sequence", sequence(&[&good[2..], &[0]].concat())),
        ("truncated", good[..good.len() - 1].to_vec()),
        ("long-form length", [&[0x30, 0x81], &good[1..]].concat()),
        ("wrong sequence length", [&[0x30, good[1] - 1], &good[2..]].concat()),
        ("padded integer", sequence(&[2, 2, 0, 1, 2, 1, 1])),
        ("negative integer", sequence(&[2, 1, 0x81, 2, 1, 1])),
        ("zero", sequence(&[2, 1, 0, 2, 1, 1])),
        ("above the order", sequence(&[&[2, 33, 0][..], &[0xff; 32], &[2, 1, 1]].concat())),
    ] {
        assert_eq!(KeyType::P256.decode_signature(&bytes), None, "{what}");
    }
    let short = KeyType::P256.decode_signature(&sequence(&[2, 1, 7, 2, 1, 9])).unwrap();
    assert_eq!((short.0[31], short.0[63], short.0.iter().filter(|byte| **byte == 0).count()), (7, 9, 62));
}

#[test]
fn valid_ed25519_batch_does_not_vouch_for_a_p256_signature() {
    let signed = |n: u8| {
        let key = SecretKey::new(KeyType::ALL[usize::from(n % 2)], &[n; 32]);
        SignedMessage { key: key.public_key(), message: vec![n], signature: key.sign(&[n]) }
    };
    assert_eq!(verify_all(&(0..6).map(signed).collect::<Vec<_>>()), [true; 6]);
    for bad in 0..6 {
        let mut all: Vec<_> = (0..6).map(signed).collect();
        all[bad].message.push(0);
        assert_eq!(verify_all(&all), (0..6).map(|n| n != bad).collect::<Vec<_>>());
    }
    assert!(!verify(&p256(1).public_key(), b"m", &Signature([0; 64])));
}

proptest! {
    #![proptest_config(seeded(128, 0x7032_3536))]

    #[test]
    fn a_changed_byte_never_gives_the_same_key_or_signature(seed: u8, at: prop::sample::Index, by in 1..=255_u8) {
        let key = p256(seed).public_key();
        let signature = p256(seed).sign(b"m");
        let changed = |mut bytes: Vec<u8>| {
            *at.get_mut(&mut bytes) ^= by;
            bytes
        };
        prop_assert_eq!(PublicKey::from_stored(key.as_bytes()), Some(key));
        prop_assert_ne!(PublicKey::from_slice(&changed(key.as_bytes().to_vec())), Some(key));
        prop_assert_ne!(PublicKey::from_slice(&changed(key.uncompressed().unwrap().to_vec())), Some(key));
        prop_assert_eq!(KeyType::P256.decode_signature(&der(&signature)), Some(signature));
        prop_assert_ne!(KeyType::P256.decode_signature(&changed(der(&signature))), Some(signature));
    }
}
