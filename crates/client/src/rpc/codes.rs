//! Pairing by typed code: the companion opens a ticket for an account, the owner types its code on the primary and
//! compares a match number on both screens.

use kindred_core::code::{Code, MatchNumber};
use kindred_core::id::{AccountId, RequestId, TicketId};
use kindred_core::model::{Method, Receipt, Requester};
use kindred_wire::pb::pairing::v1 as pairing;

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
        self.open_ticket(device, requester, &Method::Code { account: account.clone(), wrong_tries: 0 }, request).await
    }

    /// Like [`Self::open_code`], but the first account to type the code gets the ticket, and no device is told of the
    /// request. A mistyped code fails with TICKET_NOT_FOUND.
    pub async fn open_code_without_account(
        &self,
        device: &Device,
        requester: &Requester,
        request: RequestId,
    ) -> Result<pairing::OpenTicketReply, Error> {
        self.open_ticket(device, requester, &Method::UnboundCode, request).await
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
        approval_request(linked, link, Some(number), self.session_lifetime_ms, request)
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
