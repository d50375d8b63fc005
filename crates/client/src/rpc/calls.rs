//! The main account, pairing and session calls. The caller supplies the request id and reuses it until it has a reply.

use std::time::Duration;

use kindred_core::code::MatchNumber;
use kindred_core::crypto::canonical::sha256;
use kindred_core::id::{AccountId, ClusterId, PublicKey, RequestId, SessionId, Signature, TicketId};
use kindred_core::limits::QR_TICKET_TTL_MS;
use kindred_core::model::{Approval, ApprovalKind, Device as DeviceInfo, Method, Receipt, Requester};
use kindred_core::request_hash;
use kindred_wire::convert::{self, Invalid, raw};
use kindred_wire::pb::account::v1::account_client::AccountClient;
use kindred_wire::pb::pairing::v1::pairing_client::PairingClient;
use kindred_wire::pb::session::v1::session_client::SessionClient;
use kindred_wire::pb::session::v1::why_signed_out_request::Which;
use kindred_wire::pb::{account::v1 as account, pairing::v1 as pairing, session::v1 as session};
use kindred_wire::reason::Reason;

use crate::device::{SigningContext, ticket_of};
use crate::transport::nonces::Topic;
use crate::{Client, Device, Error, LinkedDevice, Qr, signed};

/// The link that the account's owner approves.
#[derive(Clone, Debug)]
pub struct Approve {
    /// The scanned ticket.
    pub ticket: TicketId,
    /// The companion's key as read from the QR code.
    pub device_key: PublicKey,
    /// The session that the link replaces, if any.
    pub replaces: Option<SessionId>,
    /// Opaque bytes for the companion.
    pub envelope: Vec<u8>,
}

impl Client {
    /// Limits the sessions that this client opens a ticket for, approves or joins with, to between 1 s and 365 days.
    /// Zero means no limit. If both devices of a pairing set one, the shorter applies. Set it on a clone, for one
    /// call.
    #[must_use]
    pub fn with_session_lifetime(mut self, lifetime: Duration) -> Self {
        // Rounded up, so that a very short lifetime is refused instead of becoming unlimited.
        self.session_lifetime_ms = u64::try_from(lifetime.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
        self
    }

    /// Fetches the cluster id, which every signature covers. A device should fetch it once and then pin it.
    pub async fn cluster(&self) -> Result<(ClusterId, account::GetClusterReply), Error> {
        let request = account::GetClusterRequest {};
        let reply = self.call(request, async |c, r| AccountClient::new(c).get_cluster(r).await).await?;
        let cluster = ClusterId::from_slice(&reply.cluster).ok_or(Invalid("cluster"))?;
        Ok((cluster, reply))
    }

    /// Registers `account` with `device` as its primary.
    pub async fn register(
        &self,
        device: &Device,
        id: &AccountId,
        info: &DeviceInfo,
        home_region: &str,
        request: RequestId,
    ) -> Result<(LinkedDevice, account::RegisterReply), Error> {
        let message = || account::RegisterRequest {
            proof: Some(device.sign_register(request, id, info)),
            account: raw(id.as_bytes()),
            device_key: raw(device.key().as_bytes()),
            device: Some(convert::device(info)),
            home_region: home_region.to_owned(),
        };
        let signers = [SigningContext { home_region, ..device.signing(Topic::Account(id.clone())) }];
        let call = self.with_metadata(async |c, r| AccountClient::new(c).register(r).await);
        let reply = self.signed(&signers, message, call).await?;
        Ok((device.linked(id, &reply.session, reply.auth_epoch, &reply.home_region)?, reply))
    }

    /// Reads an account linearizably.
    pub async fn account(&self, id: &AccountId, home_region: &str) -> Result<account::GetAccountReply, Error> {
        let message = account::GetAccountRequest { account: raw(id.as_bytes()), home_region: home_region.to_owned() };
        self.call(message, async |c, r| AccountClient::new(c).get_account(r).await).await
    }

    /// Starts a QR-code pairing for the companion `device` by opening a ticket.
    pub async fn open(
        &self,
        device: &Device,
        requester: &Requester,
        request: RequestId,
    ) -> Result<pairing::OpenTicketReply, Error> {
        self.open_ticket(device, requester, &Method::Qr, request).await
    }

    pub(super) async fn open_ticket(
        &self,
        device: &Device,
        requester: &Requester,
        method: &Method,
        request: RequestId,
    ) -> Result<pairing::OpenTicketReply, Error> {
        let hash = request_hash::open_with_lifetime(&device.key(), requester, method, self.session_lifetime_ms);
        let (method, account) = match method {
            Method::Qr => (pairing::Method::default(), &[][..]),
            Method::Code { account, .. } => (pairing::Method::Code, account.as_bytes()),
            Method::UnboundCode => (pairing::Method::Code, &[][..]),
        };
        let message = || pairing::OpenTicketRequest {
            proof: Some(device.sign_without_session(&Topic::NewTicket, request_hash::METHOD_OPEN, request, &hash)),
            device_key: raw(device.key().as_bytes()),
            requester: Some(convert::requester(requester)),
            method: method.into(),
            account: raw(account),
            session_lifetime_ms: self.session_lifetime_ms,
        };
        let signers = [device.signing(Topic::NewTicket)];
        let call = self.with_metadata(async |c, r| PairingClient::new(c).open_ticket(r).await);
        let reply = self.signed(&signers, message, call).await?;
        if let Some(ticket) = TicketId::from_slice(&reply.ticket) {
            device.copy_nonce_to_ticket(&Topic::NewTicket, &ticket);
        }
        Ok(reply)
    }

    /// Like [`Self::scan`], for the whole text of a QR code. Signs with the nonce in it, which saves a round trip.
    pub async fn scan_payload(
        &self,
        linked: &mut LinkedDevice,
        payload: &str,
        request: RequestId,
    ) -> Result<pairing::ScanTicketReply, Error> {
        let (qr, nonce) = Qr::with_nonce(payload).map_err(|_| Invalid("qr_payload"))?;
        if let Some(nonce) = nonce {
            linked.device.signing(Topic::Ticket(ticket_of(&qr.reference))).store_nonce(&nonce);
        }
        self.scan(linked, &qr.reference, request).await
    }

    /// Submits the ticket reference from a scanned QR code, and stores the account's current `auth_epoch` in `linked`.
    /// If the stored epoch was stale, signs again and retries once.
    pub async fn scan(
        &self,
        linked: &mut LinkedDevice,
        reference: &[u8],
        request: RequestId,
    ) -> Result<pairing::ScanTicketReply, Error> {
        let message = |linked: &LinkedDevice| pairing::ScanTicketRequest {
            proof: Some(linked.sign_scan(request, reference)),
            reference: raw(reference),
            home_region: linked.home_region.clone(),
            code: String::new(),
        };
        self.send_scan(linked, &Topic::Ticket(ticket_of(reference)), message).await
    }

    pub(super) async fn send_scan(
        &self,
        linked: &mut LinkedDevice,
        topic: &Topic,
        message: impl Fn(&LinkedDevice) -> pairing::ScanTicketRequest,
    ) -> Result<pairing::ScanTicketReply, Error> {
        let attempt = async |linked: &LinkedDevice| {
            let signers = [linked.signing_for(topic.clone())];
            self.signed(
                &signers,
                || message(linked),
                self.with_metadata(async |c, r| PairingClient::new(c).scan_ticket(r).await),
            )
            .await
        };
        let reply = match attempt(linked).await {
            Err(error) if error.reason() == Some(Reason::EpochChanged) => {
                linked.auth_epoch = error.number("auth_epoch").ok_or(error)?;
                attempt(linked).await?
            }
            other => other?,
        };
        linked.auth_epoch = reply.auth_epoch;
        Ok(reply)
    }

    /// Builds a signed approval for a scanned ticket. It can be sent any number of times.
    pub fn approval(&self, linked: &LinkedDevice, link: &Approve, request: RequestId) -> pairing::ApproveTicketRequest {
        approval_request(linked, link, None, self.session_lifetime_ms, request)
    }

    /// Sends a signed approval. Every retry returns the same receipt. Fails with NONCE_STALE if the nonce has expired,
    /// because this method cannot sign again.
    pub async fn send_approval(&self, message: pairing::ApproveTicketRequest) -> Result<Receipt, Error> {
        let reply = self.send_batched(message).await?.into_inner();
        Ok(convert::decode_receipt(reply.receipt)?)
    }

    async fn send_batched(
        &self,
        message: pairing::ApproveTicketRequest,
    ) -> Result<tonic::Response<pairing::ApproveTicketReply>, Error> {
        self.call_with_retries(|at, channel| {
            let node = self.nodes.get(at);
            let message = message.clone();
            async move { node.batcher.approve(channel, message).await }
        })
        .await
    }

    /// Approves a scanned ticket. Concurrent approvals share one stream, even across accounts.
    pub async fn approve(&self, linked: &LinkedDevice, link: &Approve, request: RequestId) -> Result<Receipt, Error> {
        Ok(self.approve_with_policy_version(linked, link, None, request).await?.0)
    }

    /// Like [`Self::approve`], and also returns the version of the linking policy that applied to the ticket. Pass
    /// `number` if the scan's reply asked for a number match.
    pub async fn approve_with_policy_version(
        &self,
        linked: &LinkedDevice,
        link: &Approve,
        number: Option<MatchNumber>,
        request: RequestId,
    ) -> Result<(Receipt, u64), Error> {
        let signers = [linked.device.signing(Topic::Ticket(link.ticket))];
        self.prepare_nonce(&signers).await;
        let message = || approval_request(linked, link, number, self.session_lifetime_ms, request);
        let reply = signed(&signers, || self.send_batched(message())).await?;
        let policy_version = reply.receipt.as_ref().map_or(0, |receipt| receipt.policy_version);
        Ok((convert::decode_receipt(reply.receipt)?, policy_version))
    }

    /// Denies a scanned ticket.
    pub async fn deny(
        &self,
        linked: &LinkedDevice,
        ticket: &TicketId,
        request: RequestId,
    ) -> Result<pairing::DenyTicketReply, Error> {
        let message = || pairing::DenyTicketRequest {
            proof: Some(linked.sign_deny(request, ticket)),
            ticket: raw(ticket.as_bytes()),
        };
        let signers = [linked.device.signing(Topic::Ticket(*ticket))];
        self.signed(&signers, message, async |c, r| PairingClient::new(c).deny_ticket(r).await).await
    }

    /// Cancels a ticket that `device` opened.
    pub async fn cancel(
        &self,
        device: &Device,
        ticket: &TicketId,
        request: RequestId,
    ) -> Result<pairing::CancelTicketReply, Error> {
        let message = || pairing::CancelTicketRequest {
            proof: Some(device.sign_cancel(request, ticket)),
            ticket: raw(ticket.as_bytes()),
        };
        let signers = [device.signing(Topic::Ticket(*ticket))];
        self.signed(&signers, message, async |c, r| PairingClient::new(c).cancel_ticket(r).await).await
    }

    /// Validates a session or token at a node.
    pub async fn validate(&self, message: session::ValidateRequest) -> Result<session::ValidateReply, Error> {
        self.call(message, async |c, r| SessionClient::new(c).validate(r).await).await
    }

    /// Validates up to 512 sessions at once. The verdicts omit the session records.
    pub async fn validate_many(
        &self,
        message: session::ValidateStreamRequest,
    ) -> Result<session::ValidateStreamReply, Error> {
        let call = async |channel, message| {
            let mut replies = SessionClient::new(channel).validate_stream(tokio_stream::iter([message])).await?;
            let reply = replies.get_mut().message().await?;
            reply.map(tonic::Response::new).ok_or_else(|| tonic::Status::unavailable("the stream ended"))
        };
        self.call(message, call).await
    }

    /// Lists the account's live sessions.
    pub async fn sessions(&self, id: &AccountId, home_region: &str) -> Result<session::ListSessionsReply, Error> {
        let message = session::ListSessionsRequest { account: raw(id.as_bytes()), home_region: home_region.to_owned() };
        self.call(message, async |c, r| SessionClient::new(c).list_sessions(r).await).await
    }

    /// Ends the session `target`.
    pub async fn unlink(
        &self,
        linked: &LinkedDevice,
        target: &SessionId,
        request: RequestId,
    ) -> Result<session::UnlinkReply, Error> {
        let hash = request_hash::unlink(&linked.account, target);
        let message = || session::UnlinkRequest {
            proof: Some(linked.sign(request_hash::METHOD_UNLINK, request, &hash)),
            session: raw(target.as_bytes()),
            home_region: linked.home_region.clone(),
            ..Default::default()
        };
        self.signed(
            &[linked.signing()],
            message,
            self.with_metadata(async |c, r| SessionClient::new(c).unlink(r).await),
        )
        .await
    }

    /// Ends the token's session. Fails with PROOF_INVALID if the token is invalid.
    pub async fn unlink_by_token(&self, token: &str) -> Result<session::UnlinkReply, Error> {
        let message = session::UnlinkRequest { token: token.to_owned(), ..Default::default() };
        self.call(message, self.with_metadata(async |c, r| SessionClient::new(c).unlink(r).await)).await
    }

    /// Ends all companions except `linked`, and stores the new `auth_epoch` in it. If `linked` is a companion, pinned
    /// companions also stay.
    pub async fn unlink_others(
        &self,
        linked: &mut LinkedDevice,
        request: RequestId,
    ) -> Result<session::UnlinkOthersReply, Error> {
        let hash = request_hash::unlink_others(&linked.account, &linked.session);
        let message = || session::UnlinkOthersRequest {
            proof: Some(linked.sign(request_hash::METHOD_UNLINK_OTHERS, request, &hash)),
            home_region: linked.home_region.clone(),
            ..Default::default()
        };
        let signers = [linked.signing()];
        let call = self.with_metadata(async |c, r| SessionClient::new(c).unlink_others(r).await);
        let reply = self.signed(&signers, message, call).await?;
        linked.auth_epoch = reply.auth_epoch;
        Ok(reply)
    }

    /// Returns why a session ended, or that it is still live.
    pub async fn why(
        &self,
        id: &AccountId,
        which: Which,
        home_region: &str,
    ) -> Result<session::WhySignedOutReply, Error> {
        // A token contains its account.
        let account = if matches!(which, Which::Token(_)) { bytes::Bytes::new() } else { raw(id.as_bytes()) };
        let home_region = home_region.to_owned();
        let message = session::WhySignedOutRequest { account, which: Some(which), home_region };
        self.call(message, async |c, r| SessionClient::new(c).why_signed_out(r).await).await
    }
}

/// Builds the signed approval, including the match number if the owner compared one.
pub(crate) fn approval_request(
    linked: &LinkedDevice,
    link: &Approve,
    number: Option<MatchNumber>,
    session_lifetime_ms: u64,
    request: RequestId,
) -> pairing::ApproveTicketRequest {
    let approval = linked.sign_approval(Approval {
        kind: link.replaces.map_or(ApprovalKind::Link, ApprovalKind::LinkReplacing),
        account: linked.account.clone(),
        auth_epoch: linked.auth_epoch,
        ticket: link.ticket,
        device_key_hash: sha256(&[link.device_key.as_bytes()]),
        approver: linked.session,
        envelope_hash: sha256(&[&link.envelope]),
        lifetime_ms: QR_TICKET_TTL_MS,
        signature: Signature([0; 64]),
    });
    let key_type = linked.device.key().key_type();
    let hash = request_hash::approve_with_lifetime(key_type, &approval, number, session_lifetime_ms);
    pairing::ApproveTicketRequest {
        proof: Some(linked.sign_with_topic(&Topic::Ticket(link.ticket), request_hash::METHOD_APPROVE, request, &hash)),
        approval: Some(pairing::Approval { session_lifetime_ms, ..convert::approval(&approval) }),
        envelope: link.envelope.clone().into(),
        number: number.map(|number| number.to_string()).unwrap_or_default(),
    }
}
