//! Recorded calls for each step of a pairing.

use std::time::Duration;

use kindred_check::{Answer, Operation};
use kindred_client::watch::TicketWatch;
use kindred_client::{Approve, Device, Error, LinkedDevice, Qr};
use kindred_core::code::Code;
use kindred_core::id::{AccountId, KeyType, PublicKey, RequestId, SessionId, TicketId, hex};
use kindred_core::model::{Receipt, Requester};
use kindred_wire::convert::raw;
use kindred_wire::convert::{self, Invalid};
use kindred_wire::pb::pairing::v1 as pairing;
use kindred_wire::pb::pairing::v1::watch_ticket_reply::Event;
use kindred_wire::reason::Reason;
use kindred_wire::status::Failure;
use tonic::Status;

use crate::{RecordingClient, record};

/// An open ticket and the companion that displays its QR code.
#[derive(Clone)]
pub struct DisplayedTicket {
    /// The companion's name in the history.
    pub name: String,
    pub device: Device,
    pub ticket: TicketId,
    pub qr: Qr,
    /// The text of the QR code; empty for a typed code.
    pub payload: String,
}

/// A signed approval request, with the fields that the history records. It can be sent any number of times.
#[derive(Clone)]
pub struct PreparedApproval {
    pub account: AccountId,
    pub ticket: TicketId,
    pub device_key: PublicKey,
    pub request: RequestId,
    pub replaces: Option<SessionId>,
    pub message: pairing::ApproveTicketRequest,
}

impl DisplayedTicket {
    pub fn of(name: String, device: Device, reply: pairing::OpenTicketReply) -> Option<Self> {
        let ticket = TicketId::from_slice(&reply.ticket)?;
        let qr = Qr::parse(&reply.qr_payload)?;
        Some(Self { name, device, ticket, qr, payload: reply.qr_payload })
    }
}

impl PreparedApproval {
    /// The approval as a hardware keystore signs it for this attempt: with other bytes each time, and in either
    /// encoding. (r, -s) is as valid as (r, s), so it stands for a new random signature. Ed25519 is left as it is.
    pub fn signed_again(&self, approver: &LinkedDevice, attempt: u32) -> Self {
        let mut again = self.clone();
        let approval = again.message.approval.iter_mut().map(|approval| &mut approval.signature);
        let signatures = approval.chain(again.message.proof.iter_mut().map(|proof| &mut proof.signature));
        for bytes in signatures.filter(|_| approver.device.key().key_type() == KeyType::P256) {
            let Ok(first) = p256::ecdsa::Signature::from_slice(bytes) else { continue };
            let negated = p256::ecdsa::Signature::from_scalars(first.r(), -first.s()).unwrap_or(first);
            let signature = if attempt % 2 == 1 { negated } else { first };
            *bytes = if attempt % 4 < 2 { raw(&signature.to_bytes()) } else { raw(signature.to_der().as_bytes()) };
        }
        again
    }
}

impl RecordingClient<'_> {
    pub async fn open(
        self,
        device: &Device,
        requester: &Requester,
        request: RequestId,
    ) -> Result<pairing::OpenTicketReply, Error> {
        let op = Operation::Open { device_key: device.key().to_string() };
        self.attempt(op, self.client.open(device, requester, request), |reply| record::opened(reply, self.node)).await
    }

    /// Opens a ticket whose code is to be typed on a device of this account.
    pub async fn open_code(
        self,
        device: &Device,
        account_id: &AccountId,
        requester: &Requester,
        request: RequestId,
    ) -> Result<pairing::OpenTicketReply, Error> {
        let op = Operation::OpenCode { device_key: device.key().to_string(), account: account_id.to_string() };
        self.attempt(op, self.client.open_code(device, requester, account_id, request), |reply| {
            record::opened(reply, self.node)
        })
        .await
    }

    /// Opens a ticket whose code any account can type. In the history, its account is empty.
    pub async fn open_code_without_account(
        self,
        device: &Device,
        requester: &Requester,
        request: RequestId,
    ) -> Result<pairing::OpenTicketReply, Error> {
        let op = Operation::OpenCode { device_key: device.key().to_string(), account: String::new() };
        let open = self.client.open_code_without_account(device, requester, request);
        self.attempt(op, open, |reply| record::opened(reply, self.node)).await
    }

    /// Submits a typed code. Set `wrong` if no companion was given this code for the account.
    pub async fn scan_code(
        self,
        signer: &LinkedDevice,
        (code, wrong): (&Code, bool),
        request: RequestId,
    ) -> Result<(LinkedDevice, pairing::ScanTicketReply), Error> {
        self.type_code(signer, code, wrong, None, request).await
    }

    /// Submits the code of `ticket`, which must have been opened at cluster version 2 or later.
    pub async fn scan_code_of(
        self,
        signer: &LinkedDevice,
        code: &Code,
        ticket: &TicketId,
        request: RequestId,
    ) -> Result<(LinkedDevice, pairing::ScanTicketReply), Error> {
        self.type_code(signer, code, false, Some(ticket.to_string()), request).await
    }

    async fn type_code(
        self,
        signer: &LinkedDevice,
        code: &Code,
        wrong: bool,
        ticket: Option<String>,
        request: RequestId,
    ) -> Result<(LinkedDevice, pairing::ScanTicketReply), Error> {
        let account = signer.account.to_string();
        let op = Operation::ScanCode { account, wrong, request: Some(request.to_string()), ticket };
        let mut member = signer.clone();
        let call = async {
            let reply = self.client.scan_code(&mut member, code, request).await?;
            Ok((member, reply))
        };
        self.attempt(op, call, |(_, reply)| record::scanned(reply)).await
    }

    /// Scans a ticket. Also returns the scanning device, whose `auth_epoch` may have advanced.
    pub async fn scan(
        self,
        signer: &LinkedDevice,
        (ticket, reference): (&TicketId, &[u8]),
        request: RequestId,
    ) -> Result<(LinkedDevice, pairing::ScanTicketReply), Error> {
        let op = Operation::Scan { account: signer.account.to_string(), ticket: ticket.to_string() };
        let mut member = signer.clone();
        let call = async {
            let reply = self.client.scan(&mut member, reference, request).await?;
            Ok((member, reply))
        };
        self.attempt(op, call, |(_, reply)| record::scanned(reply)).await
    }

    /// Like [`Self::scan`], but signs with the nonce in the QR code.
    pub async fn scan_payload(
        self,
        signer: &LinkedDevice,
        displayed: &DisplayedTicket,
        request: RequestId,
    ) -> Result<(LinkedDevice, pairing::ScanTicketReply), Error> {
        let op = Operation::Scan { account: signer.account.to_string(), ticket: displayed.ticket.to_string() };
        let mut member = signer.clone();
        let call = async {
            let reply = self.client.scan_payload(&mut member, &displayed.payload, request).await?;
            Ok((member, reply))
        };
        self.attempt(op, call, |(_, reply)| record::scanned(reply)).await
    }

    /// Sends an approval exactly as it was signed.
    pub async fn approve(self, approval: &PreparedApproval) -> Result<Receipt, Error> {
        self.record_approval(approval, self.client.send_approval(approval.message.clone())).await
    }

    /// Like [`Self::approve`], but signs again after NONCE_STALE, as a device must. A nonce becomes stale when the
    /// ticket's shard splits after the scan.
    pub async fn approve_as(self, approver: &LinkedDevice, approval: &PreparedApproval) -> Result<Receipt, Error> {
        let call = async {
            let sent = self.client.send_approval(approval.message.clone()).await;
            if !sent.as_ref().is_err_and(|error| error.reason() == Some(Reason::NonceStale)) {
                return sent;
            }
            let PreparedApproval { ticket, device_key, request, replaces, ref message, .. } = *approval;
            let link = Approve { ticket, device_key, replaces, envelope: message.envelope.to_vec() };
            let number = convert::decode_match_number(&message.number)?;
            Ok(Box::pin(self.client.approve_with_policy_version(approver, &link, number, request)).await?.0)
        };
        self.record_approval(approval, call).await
    }

    async fn record_approval(
        self,
        approval: &PreparedApproval,
        call: impl Future<Output = Result<Receipt, Error>>,
    ) -> Result<Receipt, Error> {
        let op = Operation::Approve {
            account: approval.account.to_string(),
            ticket: approval.ticket.to_string(),
            device_key: approval.device_key.to_string(),
            request: approval.request.to_string(),
            replaces: approval.replaces.map(|session| session.to_string()),
        };
        let by = approval.message.approval.as_ref().map(|signed| hex(&signed.approver));
        self.attempt(op, call, |receipt| Answer { by, ..record::receipt(receipt) }).await
    }

    /// Watches a ticket as its companion until it is linked or refused, or the timeout expires.
    pub async fn watch_linked(
        self,
        (device, ticket): (&Device, &TicketId),
        request: RequestId,
        timeout: Duration,
    ) -> Result<(AccountId, Receipt), Error> {
        let op = Operation::WatchLinked { ticket: ticket.to_string(), device_key: device.key().to_string() };
        let answer = |(account, receipt, policy_version): &(AccountId, Receipt, Option<u64>)| Answer {
            account: Some(account.to_string()),
            policy_version: *policy_version,
            ..record::receipt(receipt)
        };
        let watch = self.client.watch_ticket_as(device, ticket, request);
        // Half of the watches may start from the node's own replica.
        let watch = if request.0[0].is_multiple_of(2) { watch.after_open() } else { watch };
        let watching = async {
            let outcome = tokio::time::timeout(timeout, ticket_outcome(watch)).await;
            outcome.unwrap_or_else(|_| {
                Err(Error::from(Status::deadline_exceeded("timed out waiting for the ticket's outcome")))
            })
        };
        self.attempt(op, watching, answer).await.map(|(account, receipt, _)| (account, receipt))
    }

    pub async fn deny(
        self,
        signer: &LinkedDevice,
        ticket: &TicketId,
        request: RequestId,
    ) -> Result<pairing::DenyTicketReply, Error> {
        let op = Operation::Deny { account: signer.account.to_string(), ticket: ticket.to_string() };
        self.attempt(op, self.client.deny(signer, ticket, request), |_| Answer::default()).await
    }

    /// Cancels a ticket as its companion. The reply may report that the ticket is already linked.
    pub async fn cancel(
        self,
        device: &Device,
        ticket: &TicketId,
        request: RequestId,
    ) -> Result<pairing::CancelTicketReply, Error> {
        let op = Operation::Cancel { ticket: ticket.to_string() };
        self.attempt(op, self.client.cancel(device, ticket, request), |_| Answer::default()).await
    }
}

/// Follows a ticket watch to its end. Returns the receipt and its policy version, or the ticket's refusal as an error.
async fn ticket_outcome(mut watch: TicketWatch) -> Result<(AccountId, Receipt, Option<u64>), Error> {
    while let Some(pairing::WatchTicketReply { event, .. }) = watch.next().await? {
        match event {
            Some(Event::Linked(linked)) => {
                let account = convert::account_id(&linked.account, "account")?;
                let policy_version = linked.receipt.as_ref().map(|receipt| receipt.policy_version);
                return Ok((account, convert::decode_receipt(linked.receipt)?, policy_version));
            }
            Some(Event::Refused(refusal)) => {
                let reason = Reason::from_name(refusal.reason().as_str_name()).ok_or(Invalid("reason"))?;
                return Err(Error::from(Status::from(Failure::new(reason))));
            }
            _ => {}
        }
    }
    Err(Error::from(Status::unavailable("the ticket watch ended without an outcome")))
}
