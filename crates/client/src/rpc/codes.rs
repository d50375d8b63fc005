//! Pairing by typed code: the companion opens a ticket for an account, the owner types its code on the primary and
//! compares a match number on both screens.

use kindred_core::code::{Code, MatchNumber};
use kindred_core::crypto::request_hash;
use kindred_core::id::{AccountId, RequestId, TicketId};
use kindred_core::model::{Receipt, Requester};
use kindred_wire::convert::{self, raw};
use kindred_wire::pb::pairing::v1 as pairing;
use kindred_wire::pb::pairing::v1::pairing_client::PairingClient;

use crate::rpc::calls::approval_request;
use crate::transport::nonces::Topic;
use crate::{Approve, Client, Device, Error, LinkedDevice};

impl Client {
    /// Opens a ticket for `device` that the primary of `account` looks up by a typed code.
    pub async fn open_code(
        &self,
        device: &Device,
        requester: &Requester,
        account: &AccountId,
        request: RequestId,
    ) -> Result<pairing::OpenTicketReply, Error> {
        let hash = request_hash::open_code(&device.key(), requester, account);
        let message = || pairing::OpenTicketRequest {
            proof: Some(device.sign_without_session(&Topic::NewTicket, request_hash::METHOD_OPEN, request, &hash)),
            device_key: raw(device.key().as_bytes()),
            requester: Some(convert::requester(requester)),
            method: pairing::Method::Code.into(),
            account: raw(account.as_bytes()),
        };
        let signers = [device.signing(Topic::NewTicket)];
        let call = self.with_metadata(async |c, r| PairingClient::new(c).open_ticket(r).await);
        let reply = self.signed(&signers, message, call).await?;
        if let Some(ticket) = TicketId::from_slice(&reply.ticket) {
            device.copy_nonce_to_ticket(&Topic::NewTicket, &ticket);
        }
        Ok(reply)
    }

    /// Submits a typed code and stores the current `auth_epoch` in `linked`. If the stored epoch was stale, signs again
    /// and retries once. A wrong code fails with CODE_MISMATCH and the number of attempts left; the next attempt needs
    /// a new request id. Signing again after a stale nonce does not use up an attempt.
    pub async fn scan_code(
        &self,
        linked: &mut LinkedDevice,
        code: &Code,
        request: RequestId,
    ) -> Result<pairing::ScanTicketReply, Error> {
        let topic = Topic::TypedCode(linked.account.clone());
        let message = |linked: &LinkedDevice| pairing::ScanTicketRequest {
            proof: Some(linked.sign_scan_code(request, code)),
            home_region: linked.home_region.clone(),
            code: code.formatted(),
            ..Default::default()
        };
        let reply = self.send_scan(linked, &topic, message).await?;
        if let Some(ticket) = TicketId::from_slice(&reply.ticket) {
            linked.device.copy_nonce_to_ticket(&topic, &ticket);
        }
        Ok(reply)
    }

    /// Builds a signed approval that includes the match number the owner compared on both screens.
    pub fn approval_with_number(
        &self,
        linked: &LinkedDevice,
        link: &Approve,
        number: MatchNumber,
        request: RequestId,
    ) -> pairing::ApproveTicketRequest {
        approval_request(linked, link, Some(number), request)
    }

    /// Approves a scanned ticket with the match number the owner compared on both screens.
    pub async fn approve_with_number(
        &self,
        linked: &LinkedDevice,
        link: &Approve,
        number: MatchNumber,
        request: RequestId,
    ) -> Result<Receipt, Error> {
        Ok(self.approve_with_policy_version(linked, link, Some(number), request).await?.0)
    }
}
