//! Device keys: Ed25519 (RFC 8032), and ECDSA on P-256 with SHA-256 (ES256), which hardware keystores hold.
//!
//! **Invariant:** a key has one byte form, [`PublicKey::as_bytes`]. Everything that is signed, hashed, compared or
//! stored uses it, so a P-256 key is the same device whether it arrived compressed or not.

use std::cell::RefCell;
use std::fmt;
use std::str::FromStr;

use crate::id::{Signature, hex};

/// The signature algorithm of a device key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum KeyType {
    /// Ed25519 (RFC 8032), with a public key of 32 bytes.
    #[default]
    Ed25519,
    /// ECDSA on P-256 with SHA-256, with a compressed public key of 33 bytes.
    P256,
}

impl KeyType {
    /// Every supported key type.
    pub const ALL: [Self; 2] = [Self::Ed25519, Self::P256];

    /// The name in flags, key files and JSON output.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ed25519 => "ed25519",
            Self::P256 => "p256",
        }
    }

    /// Whether a signer produces the same signature whenever it signs the same bytes. An ECDSA signature is usually
    /// randomized, and anyone can turn it into a second valid one, so its bytes must never identify a request.
    pub fn has_stable_signatures(self) -> bool {
        self == Self::Ed25519
    }

    /// Decodes a signature by a key of this type: 64 bytes, or for P-256 also strict DER. 64 bytes are never read as
    /// DER, which is that short for fewer than one signature in 2^40.
    pub fn decode_signature(self, bytes: &[u8]) -> Option<Signature> {
        Signature::from_slice(bytes).or_else(|| match self {
            Self::Ed25519 => None,
            Self::P256 => {
                let signature = p256::ecdsa::Signature::from_der(bytes).ok()?;
                // The parser does not check the length of the outer sequence.
                (signature.to_der().as_bytes() == bytes).then(|| Signature(signature.to_bytes().into()))
            }
        })
    }
}

impl fmt::Display for KeyType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for KeyType {
    type Err = &'static str;

    /// Accepts [`Self::name`] and the names that JOSE and OpenSSL use, in either case.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.to_ascii_lowercase().as_str() {
            "ed25519" | "eddsa" => Ok(Self::Ed25519),
            "p256" | "p-256" | "es256" | "prime256v1" | "secp256r1" => Ok(Self::P256),
            _ => Err("the key type must be ed25519 or p256"),
        }
    }
}

/// The public key of one installation of the app.
///
/// The public field is the whole of an Ed25519 key, but only the x coordinate of a P-256 key. It exists for programs
/// written when every key had 32 bytes; use [`Self::as_bytes`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PublicKey(pub [u8; 32], Option<[u8; PublicKey::P256_LEN]>);

impl PublicKey {
    /// Width of an Ed25519 key in bytes.
    pub const LEN: usize = 32;
    /// Width of a P-256 key as a compressed SEC1 point, its canonical form.
    pub const P256_LEN: usize = 33;
    /// Width of a P-256 key as an uncompressed SEC1 point, which is accepted as input.
    pub const P256_UNCOMPRESSED_LEN: usize = 65;

    /// An Ed25519 key. Bytes that are not a valid point verify no signature.
    pub const fn ed25519(bytes: [u8; 32]) -> Self {
        Self(bytes, None)
    }

    /// Decodes an Ed25519 key of 32 bytes, or a SEC1 point of 33 or 65 bytes that is on the P-256 curve.
    pub fn from_slice(bytes: &[u8]) -> Option<Self> {
        match (bytes.len(), bytes.first()) {
            (Self::LEN, _) => bytes.try_into().ok().map(Self::ed25519),
            (Self::P256_LEN, Some(2 | 3)) => Self::from_stored(bytes).filter(|key| key.uncompressed().is_some()),
            (Self::P256_UNCOMPRESSED_LEN, Some(4)) => {
                p256::ecdsa::VerifyingKey::from_sec1_bytes(bytes).ok().map(|key| Self::p256(&key))
            }
            _ => None,
        }
    }

    /// Decodes [`Self::as_bytes`] of a key that was validated before it was stored. It skips the curve check, which
    /// would cost a modular square root per session on every read of an account.
    pub fn from_stored(bytes: &[u8]) -> Option<Self> {
        match bytes {
            [2 | 3, x @ ..] if bytes.len() == Self::P256_LEN => Some(Self(x.try_into().ok()?, bytes.try_into().ok())),
            _ => bytes.try_into().ok().map(Self::ed25519),
        }
    }

    pub(crate) fn p256(key: &p256::ecdsa::VerifyingKey) -> Self {
        let point: [u8; Self::P256_LEN] = p256::CompressedPoint::from(key).into();
        let [_, x @ ..] = point;
        Self(x, Some(point))
    }

    /// The canonical form: 32 bytes for Ed25519, and the compressed point of 33 bytes for P-256.
    pub fn as_bytes(&self) -> &[u8] {
        match &self.1 {
            Some(point) => point,
            None => &self.0,
        }
    }

    /// The algorithm that verifies this key's signatures.
    pub fn key_type(&self) -> KeyType {
        if self.1.is_some() { KeyType::P256 } else { KeyType::Ed25519 }
    }

    /// A P-256 key as an uncompressed point, `04` ‖ x ‖ y; `None` for an Ed25519 key.
    pub fn uncompressed(&self) -> Option<[u8; Self::P256_UNCOMPRESSED_LEN]> {
        decompress(self.1.as_ref()?)
    }
}

type Point = [u8; PublicKey::P256_UNCOMPRESSED_LEN];

/// `None` if the point is not on the curve. Each thread remembers its latest results, because a call decodes a key,
/// verifies with it and takes its thumbprint, and each step would otherwise compute the same modular square root.
fn decompress(compressed: &[u8; PublicKey::P256_LEN]) -> Option<Point> {
    thread_local! {
        /// Indexed by the first byte of x.
        static RECENT: RefCell<[Option<Point>; 256]> = const { RefCell::new([None; 256]) };
    }
    let [tag, x @ ..] = compressed;
    let is_same = |point: &Point| point[1..PublicKey::P256_LEN] == *x && 2 + (point[point.len() - 1] & 1) == *tag;
    RECENT.with_borrow_mut(|recent| {
        let entry = &mut recent[usize::from(x[0])];
        if !entry.as_ref().is_some_and(is_same) {
            let key = p256::ecdsa::VerifyingKey::from_sec1_bytes(compressed).ok()?;
            *entry = key.to_sec1_point(false).as_bytes().try_into().ok();
        }
        *entry
    })
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex(self.as_bytes()))
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DeviceKey({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::sha256;

    #[test]
    fn remembered_points_decode_as_the_library_decodes_them() {
        let mut on_curve = 0;
        for seed in 0..200_u8 {
            // Few first bytes, so that different points share an entry. About half of all x are on the curve.
            let mut x = sha256(&[&[seed]]).0;
            x[0] = seed % 3;
            for tag in [2, 2, 3, 3, 2] {
                let bytes = [&[tag][..], &x[..]].concat();
                let expected = p256::ecdsa::VerifyingKey::from_sec1_bytes(&bytes).ok();
                assert_eq!(PublicKey::from_slice(&bytes), expected.as_ref().map(PublicKey::p256));
                let point = PublicKey::from_stored(&bytes).unwrap().uncompressed().map(Vec::from);
                on_curve += usize::from(point.is_some());
                assert_eq!(point, expected.map(|key| key.to_sec1_point(false).as_bytes().to_vec()));
            }
        }
        assert!((300..700).contains(&on_curve), "{on_curve}");
    }
}
