//! Provisional suspensions (I23). While an account's home region is unreachable, a shard in another region stores the
//! primary's signed unlink and denies the session. The session has not ended; the home region decides once it is back.
//!
//! ```text
//!   primary ─ Unlink ─► frontend ─ home unreachable ─► other region: Suspend ─► SUSPENDED there and at gateways
//!                                                        │ its leader retries
//!                                                        └─► home region: the signed Unlink ─► Lift
//! ```
//!
//! **Invariant:** a suspension requires a signature by the account's primary and affects only the session it names.

use crate::crypto::canonical::DeviceProof;
use crate::id::{AccountId, RequestId, SessionId, Signature};

/// The parts of a signed unlink that a [`Suspension`] needs in order to submit it to the home region later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedUnlink {
    /// The requesting session.
    pub signer: SessionId,
    pub request: RequestId,
    /// The `auth_epoch` that the primary signed.
    pub auth_epoch: u64,
    /// The server nonce, issued by the shard that stores the suspension.
    pub nonce: Vec<u8>,
    /// The signature over [`crate::crypto::canonical::proof_bytes`].
    pub signature: Signature,
}

impl SignedUnlink {
    /// Extracts the unlink from its proof; `None` if the proof names no session.
    pub fn new(proof: &DeviceProof) -> Option<Self> {
        let DeviceProof { session, request, auth_epoch, nonce, signature, .. } = proof.clone();
        Some(Self { signer: session?, request, auth_epoch, nonce, signature })
    }

    /// Rebuilds the original proof.
    pub fn proof(&self, account: &AccountId) -> DeviceProof {
        let Self { signer, request, auth_epoch, nonce, signature } = self.clone();
        DeviceProof { account: Some(account.clone()), session: Some(signer), request, auth_epoch, nonce, signature }
    }
}

/// A session that is denied until its home region decides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Suspension {
    pub session: SessionId,
    /// When the suspension began, in the time of the shard that stores it.
    pub since_ms: u64,
    /// When its [`crate::state::Timer::Suspension`] fires next.
    pub due_ms: u64,
    /// The unlink to forward to the home region; `None` once that region has ended the session.
    pub unlink: Option<SignedUnlink>,
}
