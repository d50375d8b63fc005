//! Canonical encoding of everything that is signed, hashed or MACed. Specified in `docs/reference/encoding.md`.
//!
//! Domain tag, then the fields in order, each as u32 big-endian length ‖ bytes; integers as 8 bytes big-endian; an
//! absent field has length 0.

use ring::hmac;

pub use crate::id::sha256;
use crate::id::{AccountId, ClusterId, Digest, RegionKeyId, RequestId, SessionId, Signature, TicketId, to_digest};
use crate::model::{Approval, ApprovalKind, Device};

/// Domain tag of a device proof.
pub const TAG_PROOF: &str = "kindred/proof/v1";
/// Domain tag of an approval.
pub const TAG_APPROVAL: &str = "kindred/approval/v1";
/// Domain tag of the session set's digest chain.
pub const TAG_CHANGE: &str = "kindred/change/v1";

/// Builds canonical bytes field by field.
#[derive(Clone, Debug)]
pub struct Canonical(Vec<u8>);

impl Canonical {
    /// Starts an encoding with the domain tag as its first field.
    pub fn new(tag: &str) -> Self {
        // Large enough for a proof or an approval, so that the buffer does not grow.
        Self(Vec::with_capacity(384)).bytes(tag.as_bytes())
    }

    /// Appends a byte field. Input limits keep every field far below 4 GiB.
    #[must_use]
    pub fn bytes(mut self, field: &[u8]) -> Self {
        let len = u32::try_from(field.len()).unwrap_or(u32::MAX);
        self.0.extend_from_slice(&len.to_be_bytes());
        self.0.extend_from_slice(field);
        self
    }

    #[must_use]
    pub fn u64(self, field: u64) -> Self {
        self.bytes(&field.to_be_bytes())
    }

    /// Appends an optional field; `None` is encoded as an empty one.
    #[must_use]
    pub fn option(self, field: Option<&[u8]>) -> Self {
        self.bytes(field.unwrap_or(&[]))
    }

    pub fn finish(self) -> Vec<u8> {
        self.0
    }

    /// SHA-256 of the encoding.
    pub fn digest(self) -> Digest {
        sha256(&[&self.0])
    }
}

/// HMAC-SHA-256 under `key` over the concatenation of `parts`.
pub fn hmac(key: &[u8; 32], parts: &[&[u8]]) -> Digest {
    let mut mac = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, key));
    for part in parts {
        mac.update(part);
    }
    to_digest(mac.sign())
}

/// A device's signature over one request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeviceProof {
    /// The signer's account; `None` for Open, Watch and Cancel.
    pub account: Option<AccountId>,
    /// The signer's session; `None` until the device has one.
    pub session: Option<SessionId>,
    /// The call's idempotency key, which a retry reuses.
    pub request: RequestId,
    /// The `auth_epoch` that the device last saw; 0 before it has an account.
    pub auth_epoch: u64,
    /// Server nonce ([`crate::crypto::nonce`]). A device that has none sends it empty and gets one in the rejection.
    pub nonce: Vec<u8>,
    /// The device's signature over [`proof_bytes`].
    pub signature: Signature,
}

/// The signed bytes of a proof: tag, cluster id, method, account, session, request id, `auth_epoch`, argument hash,
/// nonce. `method` is the full gRPC name, e.g. `kindred.pairing.v1.Pairing/OpenTicket`.
pub fn proof_bytes(cluster: &ClusterId, method: &str, proof: &DeviceProof, arguments: &Digest) -> Vec<u8> {
    Canonical::new(TAG_PROOF)
        .bytes(cluster.as_bytes())
        .bytes(method.as_bytes())
        .option(proof.account.as_ref().map(AccountId::as_bytes))
        .option(proof.session.as_ref().map(SessionId::as_bytes))
        .bytes(proof.request.as_bytes())
        .u64(proof.auth_epoch)
        .bytes(arguments.as_bytes())
        .bytes(&proof.nonce)
        .finish()
}

/// The signed bytes of an approval: tag, cluster id, operation, account, `auth_epoch`, ticket id, hash of the
/// companion's device key, replaced session (optional), approver's session, hash of the envelope, lifetime in ms.
pub fn approval_bytes(cluster: &ClusterId, approval: &Approval) -> Vec<u8> {
    let (operation, victim) = operation_fields(&approval.kind);
    Canonical::new(TAG_APPROVAL)
        .bytes(cluster.as_bytes())
        .bytes(operation.as_bytes())
        .bytes(approval.account.as_bytes())
        .u64(approval.auth_epoch)
        .bytes(approval.ticket.as_bytes())
        .bytes(approval.device_key_hash.as_bytes())
        .option(victim)
        .bytes(approval.approver.as_bytes())
        .bytes(approval.envelope_hash.as_bytes())
        .u64(approval.lifetime_ms)
        .finish()
}

/// The name of an approval's operation, and the session that it replaces.
pub(crate) fn operation_fields(kind: &ApprovalKind) -> (&str, Option<&[u8]>) {
    match kind {
        ApprovalKind::Link => ("link", None),
        ApprovalKind::LinkReplacing(victim) => ("link-replacing", Some(victim.as_bytes())),
    }
}

/// HMAC-SHA-256 key from which refs, codes, watch secrets and nonces are derived. Secret, so it has no `Debug`.
#[derive(Clone)]
pub struct TicketKey(pub [u8; 32]);

/// Length of a ref, the content of a QR code: ticket id (16 bytes) ‖ window (2) ‖ MAC (16).
pub const REF_LEN: usize = 34;

impl TicketKey {
    /// Public identifier of the key; reveals nothing about it.
    pub fn id(&self) -> RegionKeyId {
        RegionKeyId(hmac(&self.0, &[b"id"]).0)
    }

    /// The key for the refs of a ticket with this [`crate::model::Ticket::reference_salt`].
    pub(crate) fn salted(&self, salt: u64) -> Self {
        if salt == 0 { self.clone() } else { Self(hmac(&self.0, &[b"salt", &salt.to_be_bytes()]).0) }
    }

    /// The ref (the content of the QR code) for time window `window`.
    pub fn reference(&self, ticket: &TicketId, window: u16) -> Vec<u8> {
        let mac = hmac(&self.0, &[b"ref", ticket.as_bytes(), &window.to_be_bytes()]);
        [ticket.as_bytes(), &window.to_be_bytes(), &mac.0[..16]].concat()
    }

    /// The secret that resumes a watch.
    pub fn watch_secret(&self, ticket: &TicketId) -> Digest {
        hmac(&self.0, &[b"watch", ticket.as_bytes()])
    }

    /// Whether `reference` is the ticket's ref for `window` or the previous window. Compares in constant time.
    pub fn accepts(&self, ticket: &TicketId, reference: &[u8], window: u16) -> bool {
        use subtle::ConstantTimeEq as _;
        let now = self.reference(ticket, window);
        let before = window.checked_sub(1).map(|w| self.reference(ticket, w));
        let hit = now.ct_eq(reference) | before.map_or(0.into(), |b| b.ct_eq(reference));
        hit.into()
    }
}

/// Domain tag of argument hashes.
pub const TAG_ARGUMENTS: &str = "kindred/arguments/v1";

pub(crate) fn with_device(bytes: Canonical, device: &Device) -> Canonical {
    bytes.bytes(device.platform.as_bytes()).bytes(device.app_version.as_bytes()).bytes(&device.display_name)
}
