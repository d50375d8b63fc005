//! Hash chain over an account's membership changes (I5). A client can verify it from the changes alone.

use crate::crypto::canonical::{Canonical, TAG_CHANGE};
use crate::id::{AccountId, Digest, PublicKey, SessionId};
use crate::model::{EndReason, Session, Tombstone};

/// The digest before the first change.
pub fn empty(account: &AccountId) -> Digest {
    Canonical::new(TAG_CHANGE).bytes(account.as_bytes()).digest()
}

/// The digest after a change. It covers the tag, the previous digest, the new version, ("+", id, seq, device key) for
/// each added session and ("-", id, seq, reason number) for each ended one.
pub fn next(before: &Digest, version: u64, added: &[Session], ended: &[Tombstone]) -> Digest {
    let added = added.iter().map(|s| (s.id, s.seq, s.device_key));
    next_from_parts(
        before,
        version,
        added,
        ended.iter().map(|t| (t.session.id, t.session.seq, reason_number(t.reason))),
    )
}

/// Like [`next`], but takes only the hashed fields. The last field of `ended` is a [`reason_number`].
pub fn next_from_parts(
    before: &Digest,
    version: u64,
    added: impl IntoIterator<Item = (SessionId, u64, PublicKey)>,
    ended: impl IntoIterator<Item = (SessionId, u64, u64)>,
) -> Digest {
    preimage(before, version, added, ended).digest()
}

/// The bytes that [`next_from_parts`] hashes.
pub fn preimage(
    before: &Digest,
    version: u64,
    added: impl IntoIterator<Item = (SessionId, u64, PublicKey)>,
    ended: impl IntoIterator<Item = (SessionId, u64, u64)>,
) -> Canonical {
    let mut bytes = Canonical::new(TAG_CHANGE).bytes(before.as_bytes()).u64(version);
    for (id, seq, key) in added {
        bytes = bytes.bytes(b"+").bytes(id.as_bytes()).u64(seq).bytes(key.as_bytes());
    }
    for (id, seq, reason) in ended {
        bytes = bytes.bytes(b"-").bytes(id.as_bytes()).u64(seq).u64(reason);
    }
    bytes
}

/// A reason's number on the wire and in the digest chain. These numbers must never change.
pub fn reason_number(reason: EndReason) -> u64 {
    match reason {
        EndReason::UserUnlinkedFromPrimary => 1,
        EndReason::UserUnlinkedFromSibling => 2,
        EndReason::SelfLogout | EndReason::SessionExpired => 3,
        EndReason::LogoutOthers => 4,
        EndReason::ReplacedByLink => 5,
        EndReason::PrimaryReplaced => 6,
        EndReason::CompanionIdle => 8,
        EndReason::AdminRevoked => 9,
        EndReason::AccountDeleted => 10,
        EndReason::CredentialCompromised => 11,
    }
}
