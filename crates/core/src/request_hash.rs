//! The method name and argument hash that a device proof covers.
//!
//! ```text
//!   device:  arguments ─► hash ─► proof_bytes ─► signature
//!   leader:  command   ─► hash ─► proof_bytes ─► verify      (state_machine::signed_request)
//! ```
//!
//! Both sides use these functions, so a frontend cannot alter an argument without breaking the proof. The encodings are
//! frozen; `docs/reference/encoding.md` specifies each, with a test vector.

use crate::code::{Code, MatchNumber};
use crate::crypto::canonical::{Canonical, TAG_ARGUMENTS, operation_fields, with_device};
use crate::id::{AccountId, Digest, KeyType, PublicKey, SessionId, TicketId};
use crate::model::{Approval, Device, Method, Requester};
use crate::reconcile::{ClientView, Set};

/// The method name in a proof for `Register`.
pub const METHOD_REGISTER: &str = "kindred.account.v1.Account/Register";
/// The method name in a proof for `Join`.
pub const METHOD_JOIN: &str = "kindred.account.v1.Logins/Join";
/// The method name in a proof for `SetLimit`.
pub const METHOD_SET_LIMIT: &str = "kindred.account.v1.Account/SetLimit";
/// The method name in a proof for `OpenTicket`.
pub const METHOD_OPEN: &str = "kindred.pairing.v1.Pairing/OpenTicket";
/// The method name in a proof for watching a ticket.
pub const METHOD_WATCH: &str = "kindred.pairing.v1.Pairing/WatchTicket";
/// The method name in a proof for `ScanTicket`.
pub const METHOD_SCAN: &str = "kindred.pairing.v1.Pairing/ScanTicket";
/// The method name in a proof for `ApproveTicket`.
pub const METHOD_APPROVE: &str = "kindred.pairing.v1.Pairing/ApproveTicket";
/// The method name in a proof for `DenyTicket`.
pub const METHOD_DENY: &str = "kindred.pairing.v1.Pairing/DenyTicket";
/// The method name in a proof for `CancelTicket`.
pub const METHOD_CANCEL: &str = "kindred.pairing.v1.Pairing/CancelTicket";
/// The method name in a proof for `Unlink`.
pub const METHOD_UNLINK: &str = "kindred.session.v1.Session/Unlink";
/// The method name in a proof for `Reconcile`.
pub const METHOD_RECONCILE: &str = "kindred.session.v1.Session/Reconcile";
/// The method name in a proof for `RenewToken`.
pub const METHOD_RENEW: &str = "kindred.session.v1.Session/RenewToken";
/// The method name in a proof for `UnlinkOthers`.
pub const METHOD_UNLINK_OTHERS: &str = "kindred.session.v1.Session/UnlinkOthers";

/// The method name in a proof for `ReplacePrimary`.
pub const METHOD_REPLACE_PRIMARY: &str = "kindred.account.v1.Account/ReplacePrimary";
/// The method name in a proof for `Delete`.
pub const METHOD_DELETE: &str = "kindred.account.v1.Account/Delete";
/// The method name in a proof for `SignOutPrimary`.
pub const METHOD_SIGN_OUT_PRIMARY: &str = "kindred.account.v1.Lifecycle/SignOutPrimary";
/// The method name in a proof for `Pin`.
pub const METHOD_PIN: &str = "kindred.session.v1.Session/Pin";
/// The method name in a proof for `RotateDeviceKey`.
pub const METHOD_ROTATE: &str = "kindred.session.v1.Session/RotateDeviceKey";

/// Hashes the arguments of Register: account, device key, platform, app version, display name. The home region is not
/// covered, because the operator chooses it.
pub fn register(account: &AccountId, device_key: &PublicKey, device: &Device) -> Digest {
    with_device(Canonical::new(TAG_ARGUMENTS).bytes(account.as_bytes()).bytes(device_key.as_bytes()), device).digest()
}

/// Hashes the arguments of Join: those of [`register`], then the session's lifetime, even if it is 0.
pub fn join(account: &AccountId, device_key: &PublicKey, device: &Device, session_lifetime_ms: u64) -> Digest {
    let bytes = Canonical::new(TAG_ARGUMENTS).bytes(account.as_bytes()).bytes(device_key.as_bytes());
    with_device(bytes, device).u64(session_lifetime_ms).digest()
}

/// Hashes the arguments of SetLimit.
pub fn set_limit(account: &AccountId, limit: u32) -> Digest {
    Canonical::new(TAG_ARGUMENTS).bytes(account.as_bytes()).u64(u64::from(limit)).digest()
}

/// Hashes the arguments of OpenTicket: device key, platform, app version, display name, location.
pub fn open(device_key: &PublicKey, requester: &Requester) -> Digest {
    open_fields(device_key, requester).digest()
}

/// Hashes the arguments of OpenTicket for a typed code: those of [`open`], the string `code`, the account.
pub fn open_code(device_key: &PublicKey, requester: &Requester, account: &AccountId) -> Digest {
    open_fields(device_key, requester).bytes(b"code").bytes(account.as_bytes()).digest()
}

/// Hashes the same fields as [`open`] or [`open_code`], then the session's lifetime unless it is 0. A code without an
/// account has an empty field in its place.
pub fn open_with_lifetime(
    device_key: &PublicKey,
    requester: &Requester,
    method: &Method,
    session_lifetime_ms: u64,
) -> Digest {
    let bytes = open_fields(device_key, requester);
    let bytes = match method {
        Method::Qr => bytes,
        Method::Code { account, .. } => bytes.bytes(b"code").bytes(account.as_bytes()),
        Method::UnboundCode => bytes.bytes(b"code").option(None),
    };
    with_lifetime(bytes, session_lifetime_ms).digest()
}

fn open_fields(device_key: &PublicKey, requester: &Requester) -> Canonical {
    with_device(Canonical::new(TAG_ARGUMENTS).bytes(device_key.as_bytes()), &requester.device)
        .bytes(requester.location.as_bytes())
}

/// Hashes the argument of ScanTicket: the content of the QR code.
pub fn scan(reference: &[u8]) -> Digest {
    Canonical::new(TAG_ARGUMENTS).bytes(reference).digest()
}

/// Hashes the arguments of ScanTicket for a typed code: an empty field, then [`Code::letters`].
pub fn scan_code(code: &Code) -> Digest {
    Canonical::new(TAG_ARGUMENTS).option(None).bytes(code.letters()).digest()
}

/// Hashes the arguments of ApproveTicket: ticket id, operation, account, auth_epoch, hash of the companion's key,
/// replaced session (optional), approver, hash of the envelope, lifetime, the approval's Ed25519 signature.
pub fn approve(approval: &Approval) -> Digest {
    approve_with(approval, None)
}

/// Hashes the same fields as [`approve`], then the confirmed match number, if any, as four digits.
pub fn approve_with(approval: &Approval, number: Option<MatchNumber>) -> Digest {
    approve_by(KeyType::Ed25519, approval, number)
}

/// Like [`approve_with`], for an approver with either type of key. A P-256 signature is hashed as an absent field, so
/// that a retry which signs the approval again is the same request.
pub fn approve_by(approver: KeyType, approval: &Approval, number: Option<MatchNumber>) -> Digest {
    approve_with_lifetime(approver, approval, number, 0)
}

/// Hashes the same fields as [`approve_by`], then the session's lifetime unless it is 0.
pub fn approve_with_lifetime(
    approver: KeyType,
    approval: &Approval,
    number: Option<MatchNumber>,
    session_lifetime_ms: u64,
) -> Digest {
    let signature = approver.has_stable_signatures().then(|| approval.signature.as_bytes());
    let bytes = approval_fields(approval).option(signature);
    let bytes = match number {
        Some(number) => bytes.bytes(number.to_string().as_bytes()),
        None => bytes,
    };
    with_lifetime(bytes, session_lifetime_ms).digest()
}

/// A request without a lifetime keeps its released hash. One with a lifetime fails at a node that would ignore it.
fn with_lifetime(bytes: Canonical, session_lifetime_ms: u64) -> Canonical {
    if session_lifetime_ms == 0 { bytes } else { bytes.u64(session_lifetime_ms) }
}

fn approval_fields(approval: &Approval) -> Canonical {
    let (operation, victim) = operation_fields(&approval.kind);
    Canonical::new(TAG_ARGUMENTS)
        .bytes(approval.ticket.as_bytes())
        .bytes(operation.as_bytes())
        .bytes(approval.account.as_bytes())
        .u64(approval.auth_epoch)
        .bytes(approval.device_key_hash.as_bytes())
        .option(victim)
        .bytes(approval.approver.as_bytes())
        .bytes(approval.envelope_hash.as_bytes())
        .u64(approval.lifetime_ms)
}

/// Hashes the argument of DenyTicket.
pub fn deny(ticket: &TicketId) -> Digest {
    of_ticket(ticket)
}

/// Hashes the argument of CancelTicket.
pub fn cancel(ticket: &TicketId) -> Digest {
    of_ticket(ticket)
}

/// Hashes the argument of WatchTicket.
pub fn watch(ticket: &TicketId) -> Digest {
    of_ticket(ticket)
}

/// Hashes the arguments of Unlink: account, session to end.
pub fn unlink(account: &AccountId, session: &SessionId) -> Digest {
    Canonical::new(TAG_ARGUMENTS).bytes(account.as_bytes()).bytes(session.as_bytes()).digest()
}

/// Hashes the arguments of UnlinkOthers, except `set_version`, which the frontend supplies.
pub fn unlink_others(account: &AccountId, keep: &SessionId) -> Digest {
    Canonical::new(TAG_ARGUMENTS).bytes(account.as_bytes()).bytes(keep.as_bytes()).digest()
}

/// Hashes the arguments of Reconcile: account, set_version, then `digest` and the digest, or `list` and each session's
/// id and seq, in request order.
pub fn reconcile(account: &AccountId, view: &ClientView) -> Digest {
    let bytes = Canonical::new(TAG_ARGUMENTS).bytes(account.as_bytes()).u64(view.set_version);
    match &view.set {
        Set::Digest(digest) => bytes.bytes(b"digest").bytes(digest.as_bytes()).digest(),
        Set::Sessions(sessions) => {
            let each = |bytes: Canonical, (id, seq): &(SessionId, u64)| bytes.bytes(id.as_bytes()).u64(*seq);
            sessions.iter().fold(bytes.bytes(b"list"), each).digest()
        }
    }
}

/// Hashes the arguments of RenewToken: account, the caller's session, audience as the token will name it.
pub fn renew(account: &AccountId, session: &SessionId, audience: &str) -> Digest {
    let bytes = Canonical::new(TAG_ARGUMENTS).bytes(account.as_bytes()).bytes(session.as_bytes());
    bytes.bytes(audience.as_bytes()).digest()
}

/// Hashes the arguments of ReplacePrimary: account, new device key, platform, app version, display name,
/// keep_companions (0 or 1). The caller's proof and the new key's proof both cover this hash.
pub fn replace_primary(account: &AccountId, device_key: &PublicKey, device: &Device, keep_companions: bool) -> Digest {
    with_device(Canonical::new(TAG_ARGUMENTS).bytes(account.as_bytes()).bytes(device_key.as_bytes()), device)
        .u64(u64::from(keep_companions))
        .digest()
}

/// Hashes the argument of Delete.
pub fn delete(account: &AccountId) -> Digest {
    Canonical::new(TAG_ARGUMENTS).bytes(account.as_bytes()).digest()
}

/// Hashes the arguments of SignOutPrimary: account, end_companions (0 or 1).
pub fn sign_out_primary(account: &AccountId, end_companions: bool) -> Digest {
    Canonical::new(TAG_ARGUMENTS).bytes(account.as_bytes()).u64(end_companions.into()).digest()
}

/// Hashes the arguments of Pin: account, session, pinned (0 or 1).
pub fn pin(account: &AccountId, session: &SessionId, pinned: bool) -> Digest {
    let bytes = Canonical::new(TAG_ARGUMENTS).bytes(account.as_bytes()).bytes(session.as_bytes());
    bytes.u64(u64::from(pinned)).digest()
}

/// Hashes the arguments of RotateDeviceKey. The proofs by the old and the new key both cover this hash.
pub fn rotate(account: &AccountId, session: &SessionId, device_key: &PublicKey) -> Digest {
    let bytes = Canonical::new(TAG_ARGUMENTS).bytes(account.as_bytes()).bytes(session.as_bytes());
    bytes.bytes(device_key.as_bytes()).digest()
}

// Shared by Deny, Cancel and Watch; the method in the proof distinguishes them.
fn of_ticket(ticket: &TicketId) -> Digest {
    Canonical::new(TAG_ARGUMENTS).bytes(ticket.as_bytes()).digest()
}
