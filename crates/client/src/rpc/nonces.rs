//! Fetches a nonce before a signed call, so that the call need not be signed twice.

use std::time::Duration;

use futures::future::BoxFuture;
use kindred_wire::convert::raw;
use kindred_wire::pb::session::v1::GetNonceRequest;
use kindred_wire::pb::session::v1::get_nonce_request::Subject;
use kindred_wire::pb::session::v1::nonces_client::NoncesClient;
use kindred_wire::reason::Reason;
use tokio::time::{Instant, timeout};
use tonic::Code;

use crate::Client;
use crate::device::SigningContext;
use crate::transport::nonces::Topic;

/// The call is optional, so it gets one short attempt.
const FETCH_TIMEOUT: Duration = Duration::from_secs(1);
/// How long no nonce is requested after a server did not offer the method.
const UNSUPPORTED_FOR: Duration = Duration::from_secs(60);

impl Client {
    /// Never calls `GetNonce`. A device without a nonce then signs, is refused and signs again.
    #[must_use]
    pub fn without_nonce_requests(mut self) -> Self {
        self.requests_nonces = false;
        self
    }

    /// Gives the signers a nonce unless they all have a recent one. A failure is ignored, because the signed call then
    /// gets a nonce with NONCE_STALE, or meets the same failure and handles it.
    pub(crate) fn prepare_nonce<'a>(&'a self, signers: &'a [SigningContext<'_>]) -> BoxFuture<'a, ()> {
        // Boxed, so that it is not compiled into every signed call.
        Box::pin(self.fetch_missing_nonce(signers))
    }

    async fn fetch_missing_nonce(&self, signers: &[SigningContext<'_>]) {
        let Some(signer) = signers.iter().find(|signer| !signer.has_recent_nonce()) else { return };
        let is_unsupported = self.nonces_unsupported_at.lock().is_some_and(|at| at.elapsed() < UNSUPPORTED_FOR);
        if !self.requests_nonces || is_unsupported {
            return;
        }
        let subject = match &signer.topic {
            Topic::NewTicket => Subject::DeviceKey(raw(signer.device.key().as_bytes())),
            Topic::Ticket(ticket) => Subject::Ticket(raw(ticket.as_bytes())),
            // Only the cluster knows a typed code's ticket. The account's shard is the likeliest to hold it.
            Topic::Account(account) | Topic::TypedCode(account) => Subject::Account(raw(account.as_bytes())),
        };
        let home_region = signers.iter().map(|signer| signer.home_region).find(|name| !name.is_empty());
        let request = GetNonceRequest { subject: Some(subject), home_region: home_region.unwrap_or("").to_owned() };
        let limit = FETCH_TIMEOUT.min(self.retry_policy.attempt).min(self.call_timeout.unwrap_or(Duration::MAX) / 4);
        let mut nonces = NoncesClient::new(self.channel().1);
        match timeout(limit, Box::pin(nonces.get_nonce(request))).await {
            Ok(Ok(reply)) if !reply.get_ref().nonce.is_empty() => {
                signers.iter().for_each(|signer| signer.store_nonce(&reply.get_ref().nonce));
            }
            // A gateway need not offer the method.
            Ok(Err(status))
                if status.code() == Code::Unimplemented || Reason::of(&status) == Some(Reason::CallerNotAllowed) =>
            {
                *self.nonces_unsupported_at.lock() = Some(Instant::now());
            }
            _ => {}
        }
    }
}
