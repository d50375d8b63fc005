//! Both sides of a pairing by QR code, as in `sdk/src/enrollment`.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kindred_client::{LinkedDevice, Qr, request_id};
use kindred_core::code::MatchNumber;
use kindred_core::crypto::canonical::{DeviceProof, sha256};
use kindred_core::id::{Digest, RequestId, SessionId, Signature, TicketId};
use kindred_core::model::{Approval, ApprovalKind, Requester};
use kindred_core::request_hash::{self, METHOD_APPROVE, METHOD_OPEN, METHOD_SCAN, METHOD_WATCH};
use kindred_wire::convert::{self, Invalid, raw};
use kindred_wire::pb::account::v1::GetClusterReply;
use kindred_wire::pb::error::v1::Reason;
use kindred_wire::pb::pairing::v1 as pb;
use kindred_wire::pb::pairing::v1::watch_ticket_reply::Event;
use kindred_wire::pb::pairing::v1::watch_ticket_request::Access;
use kindred_wire::pb::session::v1::get_nonce_request::Subject;
use kindred_wire::pb::session::v1::{self as session, GetNonceRequest};
use kindred_wire::{reason, token};
use prost::Message as _;
use tokio::time::timeout;

use super::{Call, Client, Credential, Failure, NONCE_AGE_MAX, Nonce, OPEN_NONCE_AGE_MAX, Progress, Session};
use crate::harness::accounts::{ENVELOPE_BYTES, device_info};

const GET_CLUSTER: &str = "kindred.account.v1.Account/GetCluster";
const CLOCK_TOLERANCE_MS: u64 = 2_000;

impl From<Invalid> for Failure {
    fn from(Invalid(field): Invalid) -> Self {
        Self(format!("a reply has an invalid {field}"))
    }
}

/// A new browser opens a ticket and watches it, passing each QR code to `show`. Returns its session, or `None` if the
/// ticket expires. Its user reloads the page whenever it has had no ticket for `reload_after`.
pub(crate) async fn show_qr_code(
    client: Client,
    reload_after: Option<Duration>,
    mut show: impl FnMut(String),
) -> Result<Option<Session>, Failure> {
    let nonce = Nonce::default();
    let linked = loop {
        let ticket = Box::pin(open_ticket(&client, &nonce, reload_after)).await?;
        match Box::pin(watch_ticket(&client, &nonce, ticket, &mut show)).await? {
            Ok(linked) => break linked,
            Err(Reason::TicketExpired) => return Ok(None),
            Err(Reason::TicketNotFound | Reason::NewTicket) => {
                client.context.retries.borrow_mut().add("a page replaced its ticket".to_owned());
            }
            Err(reason) => return Err(Failure(format!("WatchTicket: {}", reason.as_str_name()))),
        }
    };
    let device = LinkedDevice {
        device: client.device.clone(),
        account: convert::account_id(&linked.account, "account")?,
        session: convert::session_id(&linked.session, "session")?,
        auth_epoch: 0,
        home_region: String::new(),
    };
    let context = client.context.clone();
    let token = linked.token.map(|token| token.jwt).filter(|jwt| agrees_with_clock(jwt, context.env.clock.wall_ms()));
    let session = Session::new(client, device);
    if context.can_use("token", token.is_some()) {
        session.token.replace(token.unwrap_or_default());
    }
    if context.can_use("listing", !linked.listing.is_empty()) {
        session.first_listing.set(linked.listing);
    }
    Ok(Some(session))
}

/// Returns the ticket's outcome.
async fn watch_ticket(
    client: &Client,
    nonce: &Nonce,
    ticket: TicketId,
    mut show: impl FnMut(String),
) -> Result<Result<pb::Linked, Reason>, Failure> {
    let version = Cell::new(1);
    let id = request_id(&client.context.env);
    let hash = request_hash::watch(&ticket);
    let message = |nonce| {
        let access = Some(Access::Proof(prove(client, METHOD_WATCH, id, nonce, &hash)));
        pb::WatchTicketRequest { ticket: raw(ticket.as_bytes()), access }.encode_to_vec()
    };
    let request = GetNonceRequest { subject: Some(Subject::Ticket(raw(ticket.as_bytes()))), ..Default::default() };
    let credential = Credential::Proof { nonce, age_max: NONCE_AGE_MAX, request };
    let call = Call { method: METHOD_WATCH, credential, message: &message };
    let observe = |progress: Progress<pb::WatchTicketReply>| {
        let Progress::Reply(reply) = progress else { return None };
        version.set(reply.ticket_version);
        match reply.event? {
            Event::Offered(offered) => show(offered.qr_payload),
            Event::Linked(linked) => return Some(Ok(linked)),
            Event::Refused(refusal) => return Some(Err(refusal.reason())),
            _ => {}
        }
        None
    };
    client.watch(&call, Some(&version), observe).await.or_else(|status| match reason::Reason::of(&status) {
        Some(reason::Reason::TicketNotFound | reason::Reason::NewTicket) => Ok(Err(Reason::NewTicket)),
        _ => Err(call.failure(&status)),
    })
}

/// A token that arrives late looks like a wrong clock, which the SDK then measures with `RenewToken`.
fn agrees_with_clock(jwt: &str, now_ms: u64) -> bool {
    token::claims(jwt).is_some_and(|claims| now_ms.abs_diff(claims.issued_s * 1_000 + 500) <= CLOCK_TOLERANCE_MS)
}

async fn open_ticket(client: &Client, nonce: &Nonce, reload_after: Option<Duration>) -> Result<TicketId, Failure> {
    let key = client.device.key();
    let request = GetNonceRequest { subject: Some(Subject::DeviceKey(raw(key.as_bytes()))), ..Default::default() };
    let first = client.get_nonce(&request).await;
    nonce.keep(Some(first.nonce.to_vec()));
    if !client.context.can_use("cluster id", !first.cluster.is_empty()) {
        let call = Call { method: GET_CLUSTER, credential: Credential::None, message: &|_| Vec::new() };
        let _: GetClusterReply = client.unary(&call).await.map_err(|status| call.failure(&status))?;
    }

    // The gateway fills in the location.
    let requester = Requester { device: device_info("web"), location: String::new() };
    let id = request_id(&client.context.env);
    let hash = request_hash::open(&key, &requester);
    let sign = |nonce| {
        let request = pb::OpenTicketRequest {
            proof: Some(prove(client, METHOD_OPEN, id, nonce, &hash)),
            device_key: raw(key.as_bytes()),
            requester: Some(convert::requester(&requester)),
            method: pb::Method::Qr.into(),
            ..Default::default()
        };
        request.encode_to_vec()
    };
    // Signatures are deterministic, so a retry with the same nonce would be signed alike.
    let signed = RefCell::new(None::<(Vec<u8>, Vec<u8>)>);
    let message = |nonce: Vec<u8>| {
        let mut signed = signed.borrow_mut();
        signed.take_if(|(used, _)| *used != nonce);
        signed.get_or_insert_with(|| (nonce.clone(), sign(nonce))).1.clone()
    };
    let credential = Credential::Proof { nonce, age_max: OPEN_NONCE_AGE_MAX, request };
    let call = Call { method: METHOD_OPEN, credential, message: &message };
    let reply: pb::OpenTicketReply = loop {
        if let Ok(reply) = timeout(reload_after.unwrap_or(Duration::MAX), client.unary(&call)).await {
            break reply.map_err(|status| call.failure(&status))?;
        }
        // The key, the cluster id and the request id are in storage. The nonce and the backoff are lost.
        nonce.0.take();
        client.context.retries.borrow_mut().add("a user reloaded the page".to_owned());
    };
    Ok(TicketId::from_slice(&reply.ticket).ok_or(Invalid("ticket"))?)
}

/// Signs as a device without a session.
fn prove(client: &Client, method: &str, request: RequestId, nonce: Vec<u8>, hash: &Digest) -> session::DeviceProof {
    let signature = Signature([0; 64]);
    client.device.sign(
        method,
        DeviceProof { account: None, session: None, request, auth_epoch: 0, nonce, signature },
        hash,
    )
}

impl Session {
    /// Scans a QR code and approves its ticket. Returns the new session.
    pub(crate) async fn approve(&self, payload: &str) -> Result<SessionId, Failure> {
        let env = &self.client.context.env;
        let nonce = Nonce::default();
        let qr = Qr::parse(payload).ok_or(Invalid("qr_payload"))?;
        let ticket = qr.ticket().ok_or(Invalid("qr_payload"))?;
        nonce.keep(payload.split('&').find_map(|pair| URL_SAFE_NO_PAD.decode(pair.strip_prefix("n=")?).ok()));
        let subject = Subject::Ticket(raw(ticket.as_bytes()));

        let id = request_id(env);
        let hash = request_hash::scan(&qr.reference);
        let message = |nonce| {
            let request = pb::ScanTicketRequest {
                proof: Some(self.prove(METHOD_SCAN, id, nonce, &hash)),
                reference: raw(&qr.reference),
                home_region: self.linked.home_region.clone(),
                ..Default::default()
            };
            request.encode_to_vec()
        };
        let call = self.signed_call(METHOD_SCAN, &nonce, subject.clone(), &message);
        let scanned: pb::ScanTicketReply = self.client.unary(&call).await.map_err(|status| call.failure(&status))?;

        let envelope = env.random::<ENVELOPE_BYTES>();
        let approval = self.linked.sign_approval(Approval {
            kind: ApprovalKind::Link,
            account: self.linked.account.clone(),
            auth_epoch: scanned.auth_epoch,
            ticket,
            device_key_hash: sha256(&[qr.device_key.as_bytes()]),
            approver: self.linked.session,
            envelope_hash: sha256(&[&envelope]),
            lifetime_ms: scanned.ticket_ttl_ms,
            signature: Signature([0; 64]),
        });
        let number = scanned.number_match.then(|| MatchNumber::of(&qr.device_key, &ticket));
        let id = request_id(env);
        let hash = request_hash::approve_by(self.client.device.key().key_type(), &approval, number);
        let message = |nonce| {
            let request = pb::ApproveTicketRequest {
                proof: Some(self.prove(METHOD_APPROVE, id, nonce, &hash)),
                approval: Some(convert::approval(&approval)),
                envelope: raw(&envelope),
                number: number.map(|number| number.to_string()).unwrap_or_default(),
            };
            request.encode_to_vec()
        };
        let call = self.signed_call(METHOD_APPROVE, &nonce, subject, &message);
        let reply: pb::ApproveTicketReply = self.client.unary(&call).await.map_err(|status| call.failure(&status))?;
        Ok(convert::decode_receipt(reply.receipt)?.session)
    }
}
