//! A device with a session, as in `sdk/src/session`: it renews its token, follows its account and unlinks others.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use bytes::Bytes;
use kindred_client::{LinkedDevice, request_id};
use kindred_core::crypto::canonical::DeviceProof;
use kindred_core::id::{Digest, RequestId, SessionId, Signature};
use kindred_core::request_hash::{self, METHOD_RENEW, METHOD_UNLINK};
use kindred_wire::convert::{Invalid, raw};
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::get_nonce_request::Subject;
use kindred_wire::pb::session::v1::watch_account_reply::Event;
use kindred_wire::status;
use kindred_wire::token::Audience;
use prost::Message as _;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::{Call, Client, Credential, Failure, NONCE_AGE_MAX, Nonce, Progress};

const LIST_SESSIONS: &str = "kindred.session.v1.Session/ListSessions";
pub(super) const WATCH_ACCOUNT: &str = "kindred.session.v1.Session/WatchAccount";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Starting,
    /// With the time at which the account's watch last opened.
    Watching(Instant),
    SignedOut,
    Failed,
}

pub(crate) struct Session {
    pub(super) client: Client,
    pub(crate) linked: LinkedDevice,
    nonce: Nonce,
    heartbeat_nonce: Nonce,
    /// Empty until the device has one.
    pub(super) token: RefCell<String>,
    /// The encoded listing from LINKED, until the watch starts. Empty without one.
    pub(super) first_listing: Cell<Bytes>,
    state: watch::Sender<State>,
    is_unlinked: Cell<bool>,
    /// From the latest renewal's reply.
    pub(crate) renew_after: Cell<Duration>,
    /// The time without a watch since this was last taken, up to the latest return.
    pub(crate) offline: Cell<Duration>,
    must_reconnect: Notify,
}

impl Session {
    pub(crate) fn new(client: Client, linked: LinkedDevice) -> Self {
        Self {
            client,
            linked,
            nonce: Nonce::default(),
            heartbeat_nonce: Nonce::default(),
            token: RefCell::default(),
            first_listing: Cell::default(),
            state: watch::Sender::new(State::Starting),
            is_unlinked: Cell::new(false),
            renew_after: Cell::default(),
            offline: Cell::default(),
            must_reconnect: Notify::new(),
        }
    }

    /// A device without a watch that calls through this one's connection. It has the nonce that a heartbeat would have
    /// brought, and the nodes have not read its account for that.
    pub(crate) async fn neighbour(&self, linked: LinkedDevice) -> Self {
        let subject = Some(Subject::Account(raw(linked.account.as_bytes())));
        let request = pb::GetNonceRequest { subject, home_region: linked.home_region.clone() };
        let session = Self::new(self.client.with_device(linked.device.clone()), linked);
        session.heartbeat_nonce.keep(Some(session.client.get_nonce(&request).await.nonce.to_vec()));
        session
    }

    /// Ends the watch, and the connection if it is the device's own, and returns when the device watches again.
    pub(crate) async fn reconnect(&self) -> Result<(), Failure> {
        if self.client.forwarded_for.is_none() {
            self.client.route.connection().close().await;
        }
        self.must_reconnect.notify_one();
        self.wait_returned(Instant::now()).await;
        if self.state() == State::Failed { Err(Failure("a device did not reconnect".to_owned())) } else { Ok(()) }
    }

    /// Returns when the device has opened its watch after `since`, or has ended.
    pub(crate) async fn wait_returned(&self, since: Instant) {
        self.wait_until(|state| !matches!(state, State::Watching(opened) if opened < since)).await;
    }

    /// Announces an unlink of this device. Without that, a tombstone is a failure.
    pub(crate) fn expect_unlink(&self) {
        self.is_unlinked.set(true);
        self.client.start_measuring();
    }

    pub(crate) fn state(&self) -> State {
        *self.state.borrow()
    }

    pub(crate) async fn wait_until(&self, is_reached: impl Fn(State) -> bool) {
        let mut changes = self.state.subscribe();
        // The sender outlives this call, so the wait cannot fail.
        let _ = changes.wait_for(|state| is_reached(*state)).await;
    }

    /// Gets a token and lists the account, unless its link brought these, and follows the account. Returns when the
    /// device has its own tombstone.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let result = self.follow().await.and_then(|()| match self.is_unlinked.get() {
            true => Ok(()),
            false => Err(Failure("a device was signed out without an unlink".to_owned())),
        });
        self.state.send_replace(if result.is_ok() { State::SignedOut } else { State::Failed });
        result
    }

    async fn follow(&self) -> Result<(), Failure> {
        // Boxed, so that an idle device's task does not keep the space of these calls.
        if self.token.borrow().is_empty() {
            Box::pin(self.renew()).await?;
        }
        let (set_version, record_version, home_region) = Box::pin(self.list()).await?;
        let set_version = Cell::new(set_version);
        let record_version = Cell::new(record_version);
        let message = |_| {
            let request = pb::WatchAccountRequest {
                account: raw(self.linked.account.as_bytes()),
                home_region: home_region.clone(),
                from_set_version: set_version.get(),
                from_record_version: record_version.get(),
            };
            request.encode_to_vec()
        };
        let call = Call { method: WATCH_ACCOUNT, credential: Credential::Token(&self.token), message: &message };
        let closed = Cell::new(None::<Instant>);
        let observe = |progress: Progress<pb::WatchAccountReply>| {
            let reply = match progress {
                Progress::Reply(reply) => reply,
                Progress::Opened => {
                    self.offline.update(|sum| sum + closed.take().map_or(Duration::ZERO, |at| at.elapsed()));
                    self.state.send_replace(State::Watching(Instant::now()));
                    return None;
                }
                Progress::Closed => {
                    closed.set(Some(Instant::now()));
                    return None;
                }
            };
            let fits = match reply.event? {
                Event::Change(change) if change.ended.iter().any(|ended| self.is_own(ended)) => return Some(Ok(())),
                Event::Change(change) => set_version.replace(change.version) + 1 == change.version,
                Event::Snapshot(snapshot) => set_version.replace(snapshot.set_version) < snapshot.set_version,
                Event::Records(records) => {
                    record_version.set(records.record_version);
                    records.set_version == set_version.get()
                }
                Event::Heartbeat(heartbeat) => {
                    if self.client.context.can_use("nonce", !heartbeat.nonce.is_empty()) {
                        self.heartbeat_nonce.keep(Some(heartbeat.nonce.to_vec()));
                    }
                    heartbeat.set_version == set_version.get()
                }
                _ => true,
            };
            (!fits).then(|| Err(Failure("WatchAccount: an event skipped or repeated a version".to_owned())))
        };
        let ended = loop {
            tokio::select! {
                ended = self.client.watch(&call, None, &observe) => break ended,
                () = self.must_reconnect.notified() => {}
            }
        };
        match ended {
            Ok(result) => result,
            Err(status) if status::tombstone(&status).is_some_and(|ended| self.is_own(&ended)) => Ok(()),
            Err(status) => Err(call.failure(&status)),
        }
    }

    fn is_own(&self, tombstone: &pb::Tombstone) -> bool {
        tombstone.session.as_ref().is_some_and(|record| record.session[..] == self.linked.session.as_bytes()[..])
    }

    /// Returns the account's set version, record version and home region.
    async fn list(&self) -> Result<(u64, u64, String), Failure> {
        let LinkedDevice { account, home_region, .. } = &self.linked;
        let request = pb::ListSessionsRequest { account: raw(account.as_bytes()), home_region: home_region.clone() };
        let credential = Credential::Token(&self.token);
        let message = |_| request.encode_to_vec();
        let call = Call { method: LIST_SESSIONS, credential, message: &message };
        let list: pb::ListSessionsReply = match self.first_listing.take() {
            first if first.is_empty() => self.client.unary(&call).await.map_err(|status| call.failure(&status))?,
            first => pb::ListSessionsReply::decode(first).map_err(|_| Invalid("listing"))?,
        };
        Ok((list.set_version, list.record_version, list.home_region))
    }

    pub(crate) async fn renew(&self) -> Result<(), Failure> {
        let env = &self.client.context.env;
        let linked = &self.linked;
        let id = request_id(env);
        let hash = request_hash::renew(&linked.account, &linked.session, Audience::Edge.name());
        let message = |nonce| {
            let request = pb::RenewTokenRequest {
                proof: Some(self.prove(METHOD_RENEW, id, nonce, &hash)),
                device_wall_ms: env.clock.wall_ms(),
                home_region: linked.home_region.clone(),
                token: self.token.borrow().clone(),
                ..Default::default()
            };
            request.encode_to_vec()
        };
        let call = self.account_call(METHOD_RENEW, &message);
        let reply: pb::RenewTokenReply = self.client.unary(&call).await.map_err(|status| call.failure(&status))?;
        let token = reply.token.ok_or_else(|| Failure("RenewToken: the reply has no token".to_owned()))?;
        self.renew_after.set(Duration::from_millis(token.renew_after_ms));
        self.token.replace(token.jwt);
        Ok(())
    }

    pub(crate) async fn unlink(&self, target: SessionId) -> Result<(), Failure> {
        let id = request_id(&self.client.context.env);
        let hash = request_hash::unlink(&self.linked.account, &target);
        let message = |nonce| {
            let request = pb::UnlinkRequest {
                proof: Some(self.prove(METHOD_UNLINK, id, nonce, &hash)),
                session: raw(target.as_bytes()),
                home_region: self.linked.home_region.clone(),
                ..Default::default()
            };
            request.encode_to_vec()
        };
        let call = self.account_call(METHOD_UNLINK, &message);
        let reply: pb::UnlinkReply = self.client.unary(&call).await.map_err(|status| call.failure(&status))?;
        reply.tombstone.map(drop).ok_or_else(|| Failure("Unlink: the reply has no tombstone".to_owned()))
    }

    /// A real device's calls are so far apart that the nonce from its previous reply has expired. Without one from a
    /// heartbeat, it fetches one.
    fn account_call<'a>(&'a self, method: &'static str, message: &'a dyn Fn(Vec<u8>) -> Vec<u8>) -> Call<'a> {
        self.nonce.0.replace(self.heartbeat_nonce.0.borrow().clone());
        let subject = Subject::Account(raw(self.linked.account.as_bytes()));
        self.signed_call(method, &self.nonce, subject, message)
    }

    pub(super) fn signed_call<'a>(
        &self,
        method: &'static str,
        nonce: &'a Nonce,
        subject: Subject,
        message: &'a dyn Fn(Vec<u8>) -> Vec<u8>,
    ) -> Call<'a> {
        let request = pb::GetNonceRequest { subject: Some(subject), home_region: self.linked.home_region.clone() };
        let credential = Credential::Proof { nonce, age_max: NONCE_AGE_MAX, request };
        Call { method, credential, message }
    }

    pub(super) fn prove(&self, method: &str, request: RequestId, nonce: Vec<u8>, hash: &Digest) -> pb::DeviceProof {
        let LinkedDevice { device, account, session, auth_epoch, .. } = &self.linked;
        let account = Some(account.clone());
        let session = Some(*session);
        let signature = Signature([0; 64]);
        device.sign(method, DeviceProof { account, session, request, auth_epoch: *auth_epoch, nonce, signature }, hash)
    }
}
