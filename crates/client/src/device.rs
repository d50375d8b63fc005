//! Device keys, the signatures made with them, and the QR codes that link a device.
//!
//! A [`Device`] holds a key, and a [`LinkedDevice`] is a device with a session. The methods of [`crate::Client`] sign
//! their own requests, so you need the `sign_*` methods here only to build gRPC messages yourself. The signed bytes are
//! specified in `docs/reference/encoding.md`.
//!
//! # Link a companion
//!
//! The companion opens a ticket, shows its QR code, and watches the ticket until it is linked or refused.
//!
//! ```no_run
//! use kindred_client::{Client, Device, LinkedDevice, env, request_id};
//! use kindred_core::code::MatchNumber;
//! use kindred_core::id::{AccountId, SessionId, TicketId};
//! use kindred_core::model::Requester;
//! use kindred_wire::pb::pairing::v1::watch_ticket_reply::Event;
//! use std::error::Error;
//!
//! async fn link(client: &Client, device: Device, requester: &Requester) -> Result<LinkedDevice, Box<dyn Error>> {
//!     let env = env::real();
//!     let opened = client.open(&device, requester, request_id(&env)).await?;
//!     let ticket = TicketId::from_slice(&opened.ticket).ok_or("invalid ticket id")?;
//!     let mut watch = client.watch_ticket_as(&device, &ticket, request_id(&env));
//!     let linked = loop {
//!         match watch.next().await?.ok_or("the watch has ended")?.event {
//!             // The QR code rotates, so this event repeats.
//!             Some(Event::Offered(offered)) => println!("show as a QR code: {}", offered.qr_payload),
//!             Some(Event::Scanned(scanned)) if scanned.number_match => {
//!                 println!("show the number {}", MatchNumber::of(&device.key(), &ticket));
//!             }
//!             Some(Event::Contested(_)) => println!("warn the user that two accounts have scanned the code"),
//!             Some(Event::Linked(linked)) => break linked,
//!             Some(Event::Refused(refusal)) => return Err(refusal.advice.into()),
//!             _ => {}
//!         }
//!     };
//!     let account = AccountId::new(&linked.account).ok_or("invalid account id")?;
//!     let session = SessionId::from_slice(&linked.session).ok_or("invalid session id")?;
//!     let listing = client.sessions(&account, "").await?;
//!     Ok(LinkedDevice { device, account, session, auth_epoch: listing.auth_epoch, home_region: listing.home_region })
//! }
//! ```
//!
//! The primary scans the code and asks the owner. It approves the key from the QR code, not the one in the reply, so
//! that no server can substitute a key of its own.
//!
//! ```no_run
//! use kindred_client::{Approve, Client, LinkedDevice, Qr, env, request_id};
//! use kindred_core::code::MatchNumber;
//! use std::error::Error;
//! # fn owner_approves(_: &kindred_wire::pb::pairing::v1::ScanTicketReply, _: Option<MatchNumber>) -> bool { false }
//!
//! async fn scan(client: &Client, primary: &mut LinkedDevice, payload: &str) -> Result<(), Box<dyn Error>> {
//!     let env = env::real();
//!     let qr = payload.parse::<Qr>()?;
//!     let ticket = qr.ticket().ok_or("invalid ticket id")?;
//!     let scanned = client.scan_payload(primary, payload, request_id(&env)).await?;
//!     let number = scanned.number_match.then(|| MatchNumber::of(&qr.device_key, &ticket));
//!     // Your own dialog shows `scanned.requester`, and any number to compare with the companion's.
//!     if !owner_approves(&scanned, number) {
//!         client.deny(primary, &ticket, request_id(&env)).await?;
//!         return Ok(());
//!     }
//!     let link = Approve { ticket, device_key: qr.device_key, replaces: None, envelope: Vec::new() };
//!     let receipt = match number {
//!         Some(number) => client.approve_with_number(primary, &link, number, request_id(&env)).await?,
//!         None => client.approve(primary, &link, request_id(&env)).await?,
//!     };
//!     println!("linked session {}", receipt.session);
//!     Ok(())
//! }
//! ```

use std::panic::RefUnwindSafe;
use std::str::FromStr;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kindred_core::code::{Code, MatchNumber};
use kindred_core::crypto::canonical::{DeviceProof, REF_LEN, approval_bytes, proof_bytes};
use kindred_core::crypto::device_key::SecretKey;
use kindred_core::crypto::nonce::NONCE_LEN;
use kindred_core::env::Env;
use kindred_core::id::{AccountId, ClusterId, Digest, KeyType, PublicKey, RequestId, SessionId, Signature, TicketId};
use kindred_core::model::{Approval, Device as DeviceInfo, Requester};
use kindred_core::request_hash;
use kindred_wire::convert::{self, Decoded};
use kindred_wire::pasted;
use kindred_wire::pb::session::v1 as pb;

use crate::transport::nonces::{Nonces, Topic};

/// Generates a random request id, the idempotency key of a call. Use a new one for each change, and the same one when
/// you repeat a call whose outcome is unknown.
pub fn request_id(env: &Env) -> RequestId {
    RequestId(env.random())
}

/// One app installation: its signing key, the cluster it trusts, and its server nonces, which clones share. It does not
/// implement `Debug`, because the key is secret.
#[derive(Clone)]
pub struct Device {
    key: SecretKey,
    signer: Option<Arc<Signer>>,
    cluster: ClusterId,
    nonces: Nonces,
}

type Signer = dyn Fn(&[u8]) -> Option<Signature> + Send + Sync + RefUnwindSafe;

/// The signer of a call, and the topic under which the call's nonce is read and the next one stored.
pub(crate) struct SigningContext<'a> {
    pub(crate) device: &'a Device,
    pub(crate) topic: Topic,
    /// The home region of the topic's account; empty if unknown.
    pub(crate) home_region: &'a str,
}

impl SigningContext<'_> {
    pub(crate) fn has_recent_nonce(&self) -> bool {
        self.device.nonces.is_recent(&self.topic)
    }

    pub(crate) fn store_nonce(&self, nonce: &[u8]) {
        self.device.nonces.put(&self.topic, nonce);
    }
}

impl Device {
    /// Derives an Ed25519 key from a seed of 32 random bytes.
    pub fn new(seed: &[u8; 32], cluster: ClusterId) -> Self {
        Self::with_key_type(KeyType::Ed25519, seed, cluster)
    }

    /// Derives a key of either type from a seed of 32 random bytes. Both types sign deterministically.
    pub fn with_key_type(key_type: KeyType, seed: &[u8; 32], cluster: ClusterId) -> Self {
        Self { key: SecretKey::new(key_type, seed), signer: None, cluster, nonces: Nonces::default() }
    }

    /// Signs with another implementation of the same key, unless that fails.
    #[doc(hidden)]
    #[must_use]
    pub fn with_signer(self, signer: Arc<Signer>) -> Self {
        Self { signer: Some(signer), ..self }
    }

    /// The public key.
    pub fn key(&self) -> PublicKey {
        self.key.public_key()
    }

    /// The cluster that the signatures are valid for.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Signs an `OpenTicket` request.
    pub fn sign_open(&self, request: RequestId, requester: &Requester) -> pb::DeviceProof {
        let hash = request_hash::open(&self.key(), requester);
        self.sign_without_session(&Topic::NewTicket, request_hash::METHOD_OPEN, request, &hash)
    }

    /// Signs a `WatchTicket` request, so that the watch also receives the approver's [`crate::Approve::envelope`].
    pub fn sign_watch(&self, request: RequestId, ticket: &TicketId) -> pb::DeviceProof {
        let hash = request_hash::watch(ticket);
        self.sign_without_session(&Topic::Ticket(*ticket), request_hash::METHOD_WATCH, request, &hash)
    }

    /// Signs a `CancelTicket` request.
    pub fn sign_cancel(&self, request: RequestId, ticket: &TicketId) -> pb::DeviceProof {
        let hash = request_hash::cancel(ticket);
        self.sign_without_session(&Topic::Ticket(*ticket), request_hash::METHOD_CANCEL, request, &hash)
    }

    /// Signs the registration of `account` with this device as its primary.
    pub fn sign_register(&self, request: RequestId, account: &AccountId, device: &DeviceInfo) -> pb::DeviceProof {
        let hash = request_hash::register(account, &self.key(), device);
        self.sign_possession(request_hash::METHOD_REGISTER, request, account, &hash)
    }

    /// Proves possession of a key that has no session in `account` yet: in a registration, or as the new key in a call
    /// of `method` whose arguments hash to `hash`.
    pub fn sign_possession(
        &self,
        method: &str,
        request: RequestId,
        account: &AccountId,
        hash: &Digest,
    ) -> pb::DeviceProof {
        let topic = Topic::Account(account.clone());
        self.sign(method, unsigned(Some(account.clone()), None, request, 0, self.nonces.get(&topic)), hash)
    }

    pub(crate) fn sign_without_session(
        &self,
        topic: &Topic,
        method: &str,
        request: RequestId,
        hash: &Digest,
    ) -> pb::DeviceProof {
        self.sign(method, unsigned(None, None, request, 0, self.nonces.get(topic)), hash)
    }

    /// Stores the nonce cached for `topic` under `ticket` too, for the next call about that ticket.
    pub(crate) fn copy_nonce_to_ticket(&self, topic: &Topic, ticket: &TicketId) {
        self.nonces.put(&Topic::Ticket(*ticket), &self.nonces.get(topic));
    }

    /// Builds a [`LinkedDevice`] from this device and the session fields of a reply.
    pub(crate) fn linked(
        &self,
        account: &AccountId,
        session: &[u8],
        auth_epoch: u64,
        home: &str,
    ) -> Decoded<LinkedDevice> {
        let device = self.clone();
        let account = account.clone();
        let session = convert::session_id(session, "session")?;
        Ok(LinkedDevice { device, account, session, auth_epoch, home_region: home.to_owned() })
    }

    pub(crate) fn signing(&self, topic: Topic) -> SigningContext<'_> {
        SigningContext { device: self, topic, home_region: "" }
    }

    /// Signs a proof whose nonce the caller manages.
    #[doc(hidden)]
    pub fn sign(&self, method: &str, mut proof: DeviceProof, hash: &Digest) -> pb::DeviceProof {
        proof.signature = self.signature(&proof_bytes(&self.cluster, method, &proof, hash));
        convert::proof(&proof, &self.key())
    }

    pub(crate) fn signature(&self, bytes: &[u8]) -> Signature {
        self.signer.as_ref().and_then(|sign| sign(bytes)).unwrap_or_else(|| self.key.sign(bytes))
    }
}

fn unsigned(
    account: Option<AccountId>,
    session: Option<SessionId>,
    request: RequestId,
    auth_epoch: u64,
    nonce: Vec<u8>,
) -> DeviceProof {
    DeviceProof { account, session, request, auth_epoch, nonce, signature: Signature([0; 64]) }
}

/// A device together with its session.
#[derive(Clone)]
pub struct LinkedDevice {
    /// The device's key and nonces.
    pub device: Device,
    /// The account that the device is linked to.
    pub account: AccountId,
    /// The device's session.
    pub session: SessionId,
    /// The account's `auth_epoch` as last seen by this device. Changes signed under an older epoch are refused.
    pub auth_epoch: u64,
    /// The name of the account's home region; empty if unknown.
    pub home_region: String,
}

impl LinkedDevice {
    /// Signs a call of `method` on this device's account. `arguments` is the hash of the request's arguments.
    pub fn sign(&self, method: &str, request: RequestId, arguments: &Digest) -> pb::DeviceProof {
        self.sign_with_topic(&Topic::Account(self.account.clone()), method, request, arguments)
    }

    /// Signs a `DenyTicket` request.
    pub fn sign_deny(&self, request: RequestId, ticket: &TicketId) -> pb::DeviceProof {
        self.sign_with_topic(&Topic::Ticket(*ticket), request_hash::METHOD_DENY, request, &request_hash::deny(ticket))
    }

    /// Signs a `ScanTicket` request for a typed code.
    pub fn sign_scan_code(&self, request: RequestId, code: &Code) -> pb::DeviceProof {
        let topic = Topic::TypedCode(self.account.clone());
        self.sign_with_topic(&topic, request_hash::METHOD_SCAN, request, &request_hash::scan_code(code))
    }

    pub(crate) fn sign_with_topic(
        &self,
        topic: &Topic,
        method: &str,
        request: RequestId,
        arguments: &Digest,
    ) -> pb::DeviceProof {
        let account = self.account.clone();
        let nonce = self.device.nonces.get(topic);
        let proof = unsigned(Some(account), Some(self.session), request, self.auth_epoch, nonce);
        self.device.sign(method, proof, arguments)
    }

    pub(crate) fn signing(&self) -> SigningContext<'_> {
        self.signing_for(Topic::Account(self.account.clone()))
    }

    pub(crate) fn signing_for(&self, topic: Topic) -> SigningContext<'_> {
        SigningContext { device: &self.device, topic, home_region: &self.home_region }
    }

    /// Signs a `ScanTicket` request for a QR reference.
    pub fn sign_scan(&self, request: RequestId, reference: &[u8]) -> pb::DeviceProof {
        let topic = Topic::Ticket(ticket_of(reference));
        self.sign_with_topic(&topic, request_hash::METHOD_SCAN, request, &request_hash::scan(reference))
    }

    /// Fills in the signature of `approval`, whose other fields must already be set.
    pub fn sign_approval(&self, mut approval: Approval) -> Approval {
        approval.signature = self.device.signature(&approval_bytes(&self.device.cluster, &approval));
        approval
    }

    /// Signs the `ApproveTicket` request that carries a signed approval.
    pub fn sign_approve(&self, request: RequestId, approval: &Approval) -> pb::DeviceProof {
        self.sign_approve_with(request, approval, None)
    }

    /// Like [`Self::sign_approve`], and also covers the match number that the owner confirmed.
    pub fn sign_approve_with(
        &self,
        request: RequestId,
        approval: &Approval,
        number: Option<MatchNumber>,
    ) -> pb::DeviceProof {
        let hash = request_hash::approve_by(self.device.key().key_type(), approval, number);
        self.sign_with_topic(&Topic::Ticket(approval.ticket), request_hash::METHOD_APPROVE, request, &hash)
    }
}

/// The ticket id in a reference; all zeros if the reference is too short.
pub(crate) fn ticket_of(reference: &[u8]) -> TicketId {
    reference.get(..TicketId::LEN).and_then(TicketId::from_slice).unwrap_or(TicketId([0; TicketId::LEN]))
}

/// The contents of a pairing QR code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Qr {
    /// The ticket reference to scan.
    pub reference: Vec<u8>,
    /// The companion's key, which the primary approves.
    pub device_key: PublicKey,
    /// Name of the ticket's region.
    pub region: String,
}

/// The start of a QR payload. In an HTTPS link, it is the start of the fragment.
const QR_PREFIX: &str = "kindred://link/1?";

impl FromStr for Qr {
    /// What is wrong with the text, and what to do.
    type Err = &'static str;

    /// Like [`Qr::parse`], but explains a failure.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::with_nonce(text).map(|(qr, _)| qr)
    }
}

impl Qr {
    /// Parses a payload, and also returns its nonce for the scan. A missing or damaged nonce is not an error.
    pub(crate) fn with_nonce(text: &str) -> Result<(Self, Option<Vec<u8>>), &'static str> {
        let text = pasted::clean(text);
        let lowercase = text.to_ascii_lowercase();
        let starts: Vec<_> = lowercase.match_indices(QR_PREFIX).map(|(at, _)| at).chain([text.len()]).collect();
        // A link in Markdown or HTML holds the payload twice, as its label and as its target.
        let queries: Vec<_> = starts.windows(2).map(|span| &text[span[0] + QR_PREFIX.len()..span[1]]).collect();
        // The label may be shortened with an ellipsis.
        let is_shortened = |query: &str| {
            let kept = query.split_once('…').or_else(|| query.split_once("...")).map(|(kept, _)| kept);
            kept.is_some_and(|kept| queries.iter().any(|other| *other != query && other.starts_with(kept)))
        };
        let mut copies = queries.iter().filter(|query| !is_shortened(query)).map(|query| Self::from_query(query));
        let (first, nonce) =
            copies.next().ok_or("not a Kindred QR code; its text must contain kindred://link/1?")??;
        for copy in copies {
            let (copy, _) = copy?;
            if (&copy.reference, copy.device_key) != (&first.reference, first.device_key) {
                return Err("the text holds different QR codes; copy only one");
            }
        }
        Ok((first, nonce))
    }

    /// Parses `kindred://link/1?r=…&k=…&g=…`, alone or as the fragment of an HTTPS link. It ignores unknown parameters,
    /// and undoes what browsers and chat programs do to pasted text ([`pasted::clean`]). Returns `None` for anything
    /// else.
    pub fn parse(payload: &str) -> Option<Self> {
        payload.parse().ok()
    }

    fn from_query(query: &str) -> Result<(Self, Option<Vec<u8>>), &'static str> {
        let values = |name: &'static str| {
            let values = query.split('&').filter_map(move |pair| pair.strip_prefix(name)?.strip_prefix('='));
            values.filter_map(|value| value.split(|c: char| !c.is_ascii_alphanumeric() && !"-_.".contains(c)).next())
        };
        // A redirector's own parameters follow the payload and may reuse a name, but not with a value of this size.
        let decoded = |name| values(name).filter_map(|value| URL_SAFE_NO_PAD.decode(value).ok());
        let reference = only(decoded("r").filter(|bytes| bytes.len() == REF_LEN));
        let device_key = only(decoded("k").filter_map(|bytes| PublicKey::from_slice(&bytes)));
        let qr = Self {
            reference: reference.ok_or("the QR code's reference (r) is missing or damaged; copy the text again")?,
            device_key: device_key.ok_or("the QR code's device key (k) is missing or damaged; copy the text again")?,
            region: values("g").next().unwrap_or_default().to_owned(),
        };
        Ok((qr, only(decoded("n").filter(|bytes| bytes.len() == NONCE_LEN))))
    }

    /// The ticket id in the reference.
    pub fn ticket(&self) -> Option<TicketId> {
        TicketId::from_slice(self.reference.get(..TicketId::LEN)?)
    }
}

/// The item of an iterator that has exactly one.
fn only<T>(mut items: impl Iterator<Item = T>) -> Option<T> {
    items.next().filter(|_| items.next().is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_qr_payloads_parse() {
        let reference = vec![7; REF_LEN];
        let key = [9; 32];
        let r = URL_SAFE_NO_PAD.encode(&reference);
        let k = URL_SAFE_NO_PAD.encode(key);
        let qr = Qr::parse(&format!("kindred://link/1?r={r}&k={k}&g=north\n")).unwrap();
        assert_eq!(qr, Qr { reference, device_key: PublicKey::ed25519(key), region: "north".into() });
        assert_eq!(qr.ticket(), Some(TicketId([7; 16])));
        for invalid in ["", "https://link/1?r=AA", "kindred://link/1?r=AA&k=AA", &format!("kindred://link/1?k={k}")] {
            assert_eq!(Qr::parse(invalid), None, "{invalid}");
        }
    }
}
