//! Identifiers. All implement `Ord`, so that maps keyed by them iterate deterministically.

mod public_key;

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use ring::digest;

pub use self::public_key::{KeyType, PublicKey};

/// Encodes bytes as lower-case hexadecimal.
pub fn hex(bytes: &[u8]) -> String {
    hex::encode(bytes)
}

/// Decodes lower- or upper-case hexadecimal; `None` for an odd length or an invalid digit.
pub fn unhex(text: &str) -> Option<Vec<u8>> {
    hex::decode(text).ok()
}

macro_rules! bytes_id {
    ($(#[$doc:meta])* $name:ident, $len:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub [u8; $len]);

        impl $name {
            /// Width in bytes.
            pub const LEN: usize = $len;

            /// Returns `None` unless `bytes` has exactly [`Self::LEN`] bytes.
            pub fn from_slice(bytes: &[u8]) -> Option<Self> {
                bytes.try_into().ok().map(Self)
            }

            /// The raw bytes.
            pub fn as_bytes(&self) -> &[u8] {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&hex(&self.0))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), hex(&self.0))
            }
        }
    };
}

bytes_id!(
    /// A session. Derived from the committing log entry, never from the live set, and never reused (I4).
    SessionId, 16
);
bytes_id!(
    /// A pairing ticket: region index (2) ‖ slot (2) ‖ first 12 bytes of SHA-256(device key ‖ request id).
    TicketId, 16
);
bytes_id!(
    /// Idempotency key of one request, chosen by the caller. It also identifies the resulting command.
    RequestId, 16
);
bytes_id!(
    /// Identifies the reservation of an account id in the directory shard.
    ClaimId, 16
);
bytes_id!(
    /// Identifies an account recovery. Derived from the log entry that started it.
    AccountRecoveryId, 16
);
bytes_id!(
    /// Identifies a region key: the public key of a token key, or a MAC made with a ticket key.
    RegionKeyId, 32
);
bytes_id!(
    /// A SHA-256 value.
    Digest, 32
);
bytes_id!(
    /// An Ed25519 signature, or a P-256 signature as r ‖ s.
    Signature, 64
);
bytes_id!(
    /// A Kindred cluster. Generated randomly at bootstrap.
    ClusterId, 16
);

impl TicketId {
    /// Derives the id deterministically, so that a device that retries Open gets the same ticket.
    pub fn compose(region: RegionIndex, slot: Slot, device_key: &PublicKey, request: &RequestId) -> Self {
        let digest = sha256(&[device_key.as_bytes(), &request.0]).0;
        let mut id = [0; 16];
        id[..2].copy_from_slice(&region.0.to_be_bytes());
        id[2..4].copy_from_slice(&slot.0.to_be_bytes());
        id[4..].copy_from_slice(&digest[..12]);
        Self(id)
    }

    /// The region that opened the ticket. Tickets never change region.
    pub fn region(&self) -> RegionIndex {
        RegionIndex(u16::from_be_bytes([self.0[0], self.0[1]]))
    }

    /// The slot within [`Self::region`]; not yet checked against [`Slot::COUNT`].
    pub fn slot(&self) -> Slot {
        Slot(u16::from_be_bytes([self.0[2], self.0[3]]))
    }
}

/// Owner of a session set: an opaque id of 1 to 64 bytes, chosen by the operator.
#[derive(Clone)]
pub struct AccountId(Repr);

/// Longest id stored inline. UUIDs, numbers and short names need no allocation.
const INLINE_LEN: usize = 38;

/// Storage of an account id: inline up to [`INLINE_LEN`] bytes, otherwise on the heap.
#[derive(Clone)]
enum Repr {
    Inline(u8, [u8; INLINE_LEN]),
    Heap(Arc<[u8]>),
}

impl AccountId {
    /// Creates an id; `None` if `bytes` is empty or longer than [`crate::limits::ACCOUNT_ID_BYTES_MAX`].
    pub fn new(bytes: &[u8]) -> Option<Self> {
        if bytes.is_empty() || bytes.len() > crate::limits::ACCOUNT_ID_BYTES_MAX {
            return None;
        }
        let mut inline = [0; INLINE_LEN];
        Some(Self(match (inline.get_mut(..bytes.len()), u8::try_from(bytes.len())) {
            (Some(prefix), Ok(len)) => {
                prefix.copy_from_slice(bytes);
                Repr::Inline(len, inline)
            }
            _ => Repr::Heap(bytes.into()),
        }))
    }

    /// Reverses `Display`: `0x` and an even number of hex digits are bytes, and anything else is the id's own text.
    pub fn parse(text: &str) -> Option<Self> {
        Self::new(hex_form(text).as_deref().unwrap_or(text.as_bytes()))
    }

    /// The raw bytes.
    pub fn as_bytes(&self) -> &[u8] {
        match &self.0 {
            Repr::Inline(len, bytes) => bytes.get(..usize::from(*len)).unwrap_or(bytes),
            Repr::Heap(bytes) => bytes,
        }
    }
}

impl PartialEq for AccountId {
    fn eq(&self, other: &Self) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl Eq for AccountId {}

impl PartialOrd for AccountId {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for AccountId {
    fn cmp(&self, other: &Self) -> Ordering {
        self.as_bytes().cmp(other.as_bytes())
    }
}

impl Hash for AccountId {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_bytes().hash(state);
    }
}

fn hex_form(text: &str) -> Option<Vec<u8>> {
    unhex(text.strip_prefix("0x")?)
}

/// Whether `text` is legible and names the same account when it is passed as a command-line argument.
fn is_unambiguous(text: &str) -> bool {
    let is_reserved = text.starts_with('-') || text == "help";
    text.bytes().all(|byte| byte.is_ascii_graphic()) && !is_reserved && hex_form(text).is_none()
}

/// Writes the id as text if that is unambiguous, and otherwise as `0x` and hex. [`AccountId::parse`] reverses it.
impl fmt::Display for AccountId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match std::str::from_utf8(self.as_bytes()) {
            Ok(text) if is_unambiguous(text) => f.write_str(text),
            _ => write!(f, "0x{}", hex(self.as_bytes())),
        }
    }
}

impl fmt::Debug for AccountId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AccountId({self})")
    }
}

/// Position of a region in the cluster's region list. Never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RegionIndex(pub u16);

/// One of [`Slot::COUNT`] hash ranges of a region's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot(pub u16);

impl Slot {
    /// Slots per region.
    pub const COUNT: u16 = 1024;

    /// The slot of `key`: the first ten bits of its SHA-256.
    pub fn of(key: &[u8]) -> Self {
        let digest = sha256(&[key]).0;
        Self(u16::from_be_bytes([digest[0], digest[1]]) >> 6)
    }
}

/// One Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShardId(pub u32);

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// SHA-256 over the concatenation of `parts`. Unlike sha2, ring has vector code for CPUs without SHA extensions.
pub fn sha256(parts: &[&[u8]]) -> Digest {
    let mut hash = digest::Context::new(&digest::SHA256);
    for part in parts {
        hash.update(part);
    }
    to_digest(hash.finish())
}

pub(crate) fn to_digest(output: impl AsRef<[u8]>) -> Digest {
    let Ok(bytes) = output.as_ref().try_into() else { unreachable!("SHA-256 has 32 bytes") };
    Digest(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn account_ids_compare_by_bytes_at_any_length() {
        let texts: Vec<_> = [1, 2, INLINE_LEN - 1, INLINE_LEN, INLINE_LEN + 1, 64]
            .into_iter()
            .flat_map(|len| [vec![0; len], vec![7; len]])
            .collect();
        for one in &texts {
            let id = AccountId::new(one).unwrap();
            assert_eq!(id.as_bytes(), one);
            for other in &texts {
                assert_eq!(id.cmp(&AccountId::new(other).unwrap()), one.cmp(other));
            }
        }
        assert!(AccountId::new(&[]).is_none() && AccountId::new(&[1; 65]).is_none());
    }

    #[test]
    fn unhex_accepts_either_case_and_rejects_bad_input() {
        assert_eq!(unhex("00a7Ff"), Some(vec![0, 0xa7, 0xff]));
        assert_eq!([unhex("a7f"), unhex("ag"), unhex("ä")], [None, None, None]);
    }

    #[test]
    fn unprintable_account_id_displays_as_hex() {
        let [plain, broken] = [&b"ann"[..], b"a\nb"].map(|bytes| AccountId::new(bytes).unwrap());
        assert_eq!(format!("{plain} {broken:?} {}", ShardId(100)), "ann AccountId(0x610a62) 100");
    }
}
