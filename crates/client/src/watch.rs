//! Ticket and account watches that resume on another node without gaps or duplicates.
//!
//! An [`AccountWatch`] reports each change to an account's sessions. Apply its events to a [`crate::View`] to keep a
//! verified copy of the session set. For a [`TicketWatch`], see the example in [`crate::device`].
//!
//! ```no_run
//! use kindred_client::View;
//! use kindred_wire::pb::session::v1::watch_account_reply::Event;
//!
//! # use kindred_client::{Client, LinkedDevice};
//! # async fn follow(client: Client, linked: LinkedDevice) -> Result<(), Box<dyn std::error::Error>> {
//! let mut view = View::empty(&linked.account);
//! let mut watch = client.watch_account(&linked.account, view.version(), &linked.home_region);
//! loop {
//!     let event = watch.next().await?;
//!     view.event(&event)?;
//!     match event {
//!         Event::Snapshot(_) | Event::Change(_) => println!("{} devices are linked", view.sessions().len()),
//!         Event::Deleted(_) => break,
//!         _ => {}
//!     }
//! }
//! # Ok(()) }
//! ```
//!
//! A watch fails if the cluster refuses it, or once it has used up the attempts of the client's [`crate::RetryPolicy`].
//! That does not mean that a session has ended. To continue after an outage, watch again from the view's version.

use kindred_core::id::{AccountId, RequestId, TicketId};
use kindred_wire::caller::TICKET_VERSION_METADATA;
use kindred_wire::convert::raw;
use kindred_wire::nonce;
use kindred_wire::pb::pairing::v1::pairing_client::PairingClient;
use kindred_wire::pb::pairing::v1::watch_ticket_reply::Event as TicketEvent;
use kindred_wire::pb::pairing::v1::watch_ticket_request::Access;
use kindred_wire::pb::session::v1::session_client::SessionClient;
use kindred_wire::pb::session::v1::watch_account_reply::Event as AccountEvent;
use kindred_wire::pb::{pairing::v1 as pairing, session::v1 as session};
use kindred_wire::resend::resend_if_unsent;
use tonic::{Extensions, Status, Streaming};

use crate::device::SigningContext;
use crate::transport::nonces::Topic;
use crate::transport::stream_failures::StreamFailures;
use crate::{Client, Device, Error, RESIGNS_MAX, may_retry};

/// Watches one ticket until it reaches a terminal state.
pub struct TicketWatch {
    client: Client,
    request: pairing::WatchTicketRequest,
    /// The device and request id that sign each attempt to open the watch, so the proof has the latest nonce.
    device: Option<(Device, RequestId)>,
    stale: u32,
    stream: Option<Streaming<pairing::WatchTicketReply>>,
    node: usize,
    last: Option<TicketEvent>,
    /// The latest version of the ticket that the caller has seen. Without one, the watch starts at the current state.
    version: Option<u64>,
    failures: StreamFailures,
}

/// A stream of one account's events, which resumes on another node after a failure.
pub struct AccountWatch {
    client: Client,
    request: session::WatchAccountRequest,
    stream: Option<Streaming<session::WatchAccountReply>>,
    node: usize,
    failures: StreamFailures,
    requested: Option<bytes::Bytes>,
}

impl Client {
    /// Watches `ticket`. With a proof from [`Device::sign_watch`], the LINKED event includes the envelope, but
    /// the watch cannot resume once the proof's nonce expires. [`Self::watch_ticket_as`] avoids that.
    pub fn watch_ticket(&self, ticket: &TicketId, access: Access) -> TicketWatch {
        let request = pairing::WatchTicketRequest { ticket: raw(ticket.as_bytes()), access: Some(access) };
        let client = self.clone();
        let device = None;
        let stream = None;
        let last = None;
        let version = None;
        TicketWatch {
            client,
            request,
            device,
            stale: 0,
            stream,
            node: 0,
            last,
            version,
            failures: StreamFailures::default(),
        }
    }

    /// Watches `ticket` as the device that opened it, signing again when needed. The LINKED event includes the
    /// envelope.
    pub fn watch_ticket_as(&self, device: &Device, ticket: &TicketId, request: RequestId) -> TicketWatch {
        // Each attempt signs its own proof.
        let watch = self.watch_ticket(ticket, Access::Proof(session::DeviceProof::default()));
        TicketWatch { device: Some((device.clone(), request)), ..watch }
    }

    /// Watches `account` for changes after `from_set_version`; 0 requests all retained changes. `home_region` may be
    /// empty if it is unknown. The watch connects at the first call of [`AccountWatch::next`].
    pub fn watch_account(&self, account: &AccountId, from_set_version: u64, home_region: &str) -> AccountWatch {
        let account = raw(account.as_bytes());
        let home_region = home_region.to_owned();
        let request = session::WatchAccountRequest { account, from_set_version, home_region, from_record_version: 0 };
        AccountWatch {
            client: self.clone(),
            request,
            stream: None,
            node: 0,
            failures: StreamFailures::default(),
            requested: None,
        }
    }

    /// Fails over and backs off before a watch resumes. Fails on a non-retryable error or after the last attempt.
    pub(crate) async fn resume(&self, node: usize, failures: &mut StreamFailures, status: Status) -> Result<(), Error> {
        failures.record_failure();
        if !may_retry(&status) || failures.since_message >= self.retry_policy.attempts {
            return Err(status.into());
        }
        self.fail_over(node);
        tokio::time::sleep(self.backoff(&status, failures.since_stable)).await;
        Ok(())
    }
}

impl TicketWatch {
    /// Declares that the caller has seen only the reply to `OpenTicket`. The node may then start from its own replica
    /// instead of asking the leader, so the first event can lag by a moment. No event ever precedes an earlier one.
    #[must_use]
    pub fn after_open(mut self) -> Self {
        self.version = Some(1);
        self
    }

    /// Returns the next event, or `None` after the terminal one. Cancel-safe.
    pub async fn next(&mut self) -> Result<Option<pairing::WatchTicketReply>, Error> {
        if matches!(self.last, Some(TicketEvent::Linked(_) | TicketEvent::Refused(_))) {
            return Ok(None);
        }
        loop {
            let step = match &mut self.stream {
                Some(stream) => stream.message().await,
                None => {
                    let client = &self.client;
                    let signer = self.signer();
                    client.prepare_nonce(signer.as_slice()).await;
                    let (node, channel) = self.client.channel();
                    self.node = node;
                    let (metadata, _, message) = self.next_request().into_parts();
                    let request = || tonic::Request::from_parts(metadata.clone(), Extensions::new(), message.clone());
                    let open = || async { PairingClient::new(channel.clone()).watch_ticket(request()).await };
                    match resend_if_unsent(open).await {
                        Ok(reply) => {
                            self.stale = 0;
                            if let Some(nonce) = nonce::from_reply(reply.metadata()) {
                                self.store_nonce(&nonce);
                            }
                            self.stream = Some(reply.into_inner());
                            continue;
                        }
                        Err(status) => Err(status),
                    }
                }
            };
            let status = match step {
                Ok(Some(reply)) => {
                    self.failures.record_message();
                    self.version = Some(reply.ticket_version);
                    // A resumed watch starts with the current state, which may be a duplicate.
                    if is_duplicate(self.last.as_ref(), reply.event.as_ref()) {
                        continue;
                    }
                    self.last.clone_from(&reply.event);
                    return Ok(Some(reply));
                }
                Ok(None) => Status::unavailable("the watch ended early"),
                Err(status) => status,
            };
            self.stream = None;
            if let Some(nonce) = nonce::from_status(&status).filter(|_| self.stale < RESIGNS_MAX)
                && self.device.is_some()
            {
                self.stale += 1;
                self.store_nonce(&nonce);
                continue;
            }
            self.client.resume(self.node, &mut self.failures, status).await?;
        }
    }

    fn next_request(&self) -> tonic::Request<pairing::WatchTicketRequest> {
        let mut request = tonic::Request::new(self.request.clone());
        if let (Some((device, id)), Some(ticket)) = (&self.device, TicketId::from_slice(&self.request.ticket)) {
            request.get_mut().access = Some(Access::Proof(device.sign_watch(*id, &ticket)));
        }
        if let Some(version) = self.version {
            request.metadata_mut().insert(TICKET_VERSION_METADATA, version.into());
        }
        request
    }

    fn signer(&self) -> Option<SigningContext<'_>> {
        Some(self.device.as_ref()?.0.signing(Topic::Ticket(TicketId::from_slice(&self.request.ticket)?)))
    }

    fn store_nonce(&self, nonce: &[u8]) {
        if let Some(signer) = self.signer() {
            signer.store_nonce(nonce);
        }
    }
}

fn is_duplicate(last: Option<&TicketEvent>, now: Option<&TicketEvent>) -> bool {
    match (last, now) {
        (Some(TicketEvent::Offered(a)), Some(TicketEvent::Offered(b))) => {
            (&a.reference, &a.code) == (&b.reference, &b.code)
        }
        // Contested follows Scanned, so a resumed watch repeats Scanned.
        (Some(TicketEvent::Contested(_)), Some(TicketEvent::Scanned(_))) => true,
        (last, now) => last == now,
    }
}

impl AccountWatch {
    /// Skips record updates up to `record_version`. A record update is a change, such as a lock or pin, that adds or
    /// ends no session.
    #[must_use]
    pub fn after_records(mut self, record_version: u64) -> Self {
        self.request.from_record_version = record_version;
        self
    }

    /// Returns the next event. The account's deletion is the last one: later calls repeat it, even if the id is
    /// registered again. Cancel-safe.
    pub async fn next(&mut self) -> Result<AccountEvent, Error> {
        loop {
            let step = match &mut self.stream {
                Some(stream) => stream.message().await,
                None => {
                    let (node, channel) = self.client.channel();
                    self.node = node;
                    let request = &self.request;
                    let open = || async { SessionClient::new(channel.clone()).watch_account(request.clone()).await };
                    match resend_if_unsent(open).await {
                        Ok(reply) => {
                            self.stream = Some(reply.into_inner());
                            continue;
                        }
                        Err(status) => Err(status),
                    }
                }
            };
            let status = match step {
                Ok(Some(session::WatchAccountReply { event: Some(event) })) => {
                    self.failures.record_message();
                    match &event {
                        AccountEvent::Snapshot(snapshot) => self.request.from_set_version = snapshot.set_version,
                        AccountEvent::Change(change) => self.request.from_set_version = change.version,
                        AccountEvent::Records(records) => self.request.from_record_version = records.record_version,
                        AccountEvent::Deleted(end) => self.request.from_set_version = end.set_version,
                        AccountEvent::Heartbeat(_) => {}
                        // A resumed watch starts with the pending link request, which may be a duplicate.
                        AccountEvent::LinkRequested(now) if self.requested.as_ref() == Some(&now.ticket) => continue,
                        AccountEvent::LinkRequested(now) => self.requested = Some(now.ticket.clone()),
                        AccountEvent::LinkRequestOver(_) => self.requested = None,
                    }
                    return Ok(event);
                }
                Ok(Some(_)) => continue,
                Ok(None) => Status::unavailable("the watch ended early"),
                Err(status) => status,
            };
            self.stream = None;
            self.client.resume(self.node, &mut self.failures, status).await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Approve, LinkedDevice};
    use kindred_core::id::{ClusterId, PublicKey, SessionId};
    use kindred_core::model::Requester;

    fn spawnable<T: Send>(value: T) -> T {
        value
    }

    #[tokio::test]
    async fn calls_are_send_and_fail_without_a_server() {
        let retry_policy = crate::RetryPolicy { attempts: 2, ..crate::RetryPolicy::default() };
        let net = std::sync::Arc::new(kindred_wire::net::Tcp);
        let client = Client::connect(net, &["127.0.0.1:1".to_owned()]).unwrap().with_retry_policy(retry_policy);
        let device = Device::new(&[1; 32], ClusterId([2; 16]));
        let request = RequestId([3; 16]);
        let ticket = TicketId([4; 16]);
        let session = SessionId([5; 16]);
        let account = AccountId::new(b"ann").unwrap();
        let mut linked = LinkedDevice {
            device: device.clone(),
            account: account.clone(),
            session,
            auth_epoch: 1,
            home_region: String::new(),
        };
        let link = Approve { ticket, device_key: PublicKey::ed25519([6; 32]), replaces: None, envelope: Vec::new() };
        assert!(spawnable(client.cluster()).await.is_err());
        assert!(spawnable(client.open(&device, &Requester::default(), request)).await.is_err());
        assert!(spawnable(client.scan(&mut linked, &[0; 34], request)).await.is_err());
        assert!(spawnable(client.approve(&linked, &link, request)).await.is_err());
        assert!(spawnable(client.deny(&linked, &ticket, request)).await.is_err());
        assert!(spawnable(client.cancel(&device, &ticket, request)).await.is_err());
        assert!(spawnable(client.unlink(&linked, &session, request)).await.is_err());
        assert!(spawnable(client.unlink_others(&mut linked, request)).await.is_err());
        assert!(spawnable(client.sessions(&account, "")).await.is_err());
        let access = Access::WatchSecret(raw(&[0; 32]));
        assert!(spawnable(client.watch_ticket(&ticket, access).next()).await.is_err());
        let error = spawnable(client.watch_account(&account, 0, "").next()).await.unwrap_err();
        assert_eq!((error.reason(), error.status().unwrap().code()), (None, tonic::Code::Unavailable));
    }
}
