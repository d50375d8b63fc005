//! Relays the events of WatchAccount until one shows that the caller's session has ended. That event may describe other
//! sessions, so SIGNED_OUT with the caller's tombstone takes its place. The event that shows a lock is the last one.
//!
//! **Invariant:** a watch ends within a heartbeat once the cluster would refuse its token.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use kindred_core::id::SessionId;
use kindred_wire::convert::raw;
use kindred_wire::pb::edge::v1::StartAccountWatch;
use kindred_wire::pb::edge::v1::multiplex_request::Action;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::watch_account_reply::Event;
use kindred_wire::reason::Reason;
use kindred_wire::status::Failure;
use kindred_wire::token::{Claims, unverified_kid};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tonic::{Response, Status};

use super::methods::Method;
use super::redact::Redact as _;
use super::watch::STREAM_MS_HEADER;
use super::{Call, CallResult, decode_reply, encode};
use crate::State;
use crate::auth::session::{self, Caller, Credentials};
use crate::cluster::buffer::{self, Events, Interruption};
use crate::cluster::{WatchStart, unavailable};
use crate::quota::Holder;
use crate::request::pacer::{Priority, Turn};

/// How long a watch tries to continue on another connection before its client must reconnect.
const RESUME_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before another attempt, while the shard elects a leader in place of the lost node.
const RESUME_RETRY_DELAY: Duration = Duration::from_millis(500);

impl Call {
    pub(super) async fn watch_account(
        &self,
        credentials: Credentials<'_>,
        request: pb::WatchAccountRequest,
    ) -> CallResult {
        let (caller, events) = self.authenticate_and_start(credentials, &request).await?;
        // A watch from a later version could skip an unlink of the caller that commits after its validation.
        if request.from_set_version > caller.set_version {
            return Err(Failure::new(Reason::SetVersionConflict).with("current", caller.set_version).into());
        }
        let session = caller.claims.session;
        let watch = Box::new(AccountWatch {
            state: self.state.clone(),
            method: self.method,
            caller,
            events,
            set_version: request.from_set_version,
            record_version: 0,
            client_record_version: request.from_record_version,
            heartbeat_at_ms: self.state.env.clock.monotonic_ms(),
            has_link_request: false,
            is_deleted: false,
            is_locked: false,
        });
        let open = async move {
            self.state.counts.watch(self.user(), session, self.headers.contains_key(STREAM_MS_HEADER));
            let replies = stream::try_unfold(watch, |mut watch| async move {
                Ok::<_, Status>(watch.next().await?.map(|reply| (reply, watch)))
            });
            Ok(Response::new(replies.boxed()))
        };
        self.open_stream(Holder::Session(session), open).await
    }

    /// Does both in one call to the cluster. Fails unless the caller is live in the watched account.
    async fn authenticate_and_start(
        &self,
        credentials: Credentials<'_>,
        request: &pb::WatchAccountRequest,
    ) -> Result<(Caller, Events), Status> {
        if credentials.claims.account.as_bytes() != &request.account[..] {
            credentials.authenticate().await?;
            return Err(session::other_account());
        }
        let action = Action::Account(start(credentials.token, &credentials.claims, request.from_set_version, 0));
        let start = WatchStart { action, token: credentials.token.to_owned(), holder: credentials.holder() };
        let (_, events, mut extensions) = self.state.cluster.watch_shared(self.method, start).await?.into_parts();
        let validation = extensions.remove().ok_or_else(|| unavailable("the node sent no verdict on the token"))?;
        let caller = credentials.into_caller(validation)?;
        caller.require_live_in(&request.account)?;
        Ok((caller, events))
    }
}

fn start(token: &str, claims: &Claims, from_set_version: u64, from_record_version: u64) -> StartAccountWatch {
    let account = raw(claims.account.as_bytes());
    let home_region = claims.region.clone();
    let request = Some(pb::WatchAccountRequest { account, from_set_version, home_region, from_record_version });
    StartAccountWatch { request, token_key: unverified_kid(token).unwrap_or_default(), ..Default::default() }
}

/// Waits in a task of its own. hyper stops polling the watch of a client that does not read, and the watches behind it
/// in the queue would then wait too.
pub(crate) async fn resumption_turn(state: Arc<State>, session: SessionId) -> Result<Turn, Interruption> {
    let turn =
        async move { state.quotas.reconnects.turn(Priority::RESUMPTION, state.sign_out_hints.ended(session)).await };
    AbortOnDropHandle::new(tokio::spawn(turn)).await.ok().and_then(Result::ok).ok_or(Interruption::ConnectionLost)
}

struct AccountWatch {
    state: Arc<State>,
    method: &'static Method,
    caller: Caller,
    events: Events,
    /// The latest versions that the node has sent.
    set_version: u64,
    /// It starts at 0 whatever the client asked for, because only records show a key rotation.
    record_version: u64,
    client_record_version: u64,
    /// The monotonic time of the start or the latest heartbeat. Clients reconnect if the next one is late.
    heartbeat_at_ms: u64,
    has_link_request: bool,
    is_deleted: bool,
    /// Whether the latest event has shown a lock, which the cluster has yet to confirm.
    is_locked: bool,
}

impl AccountWatch {
    async fn open(&mut self) -> Result<(), Status> {
        let start = StartAccountWatch {
            known_set_version: self.caller.set_version,
            since_heartbeat_ms: self.state.env.clock.monotonic_ms().saturating_sub(self.heartbeat_at_ms),
            ..start(&self.caller.token, &self.caller.claims, self.set_version, self.record_version)
        };
        self.events = self.state.cluster.watch_shared(self.method, Action::Account(start).into()).await?.into_inner();
        Ok(())
    }

    /// Whatever a waiting watch does not need is boxed, because this future lives as long as the stream.
    async fn next(&mut self) -> Result<Option<bytes::Bytes>, Status> {
        while !self.is_deleted {
            if std::mem::take(&mut self.is_locked) {
                Box::pin(session::recheck(&self.state, &self.caller)).await?;
            }
            match self.events.next().await {
                Some(Ok(event)) if event.is_token_trusted && !self.is_token_expired() => {
                    self.heartbeat_at_ms = self.state.env.clock.monotonic_ms();
                    return Ok(Some(event.reply));
                }
                Some(Ok(event)) => {
                    if let Some(reply) = Box::pin(self.examine(event)).await? {
                        return Ok(Some(reply));
                    }
                }
                // A new watch would not report that a request to link has ended meanwhile.
                Some(Err(Interruption::ConnectionLost)) if !self.has_link_request => Box::pin(self.resume()).await?,
                Some(Err(interruption)) => return Err(interruption.into()),
                None => return Ok(None),
            }
        }
        Box::pin(session::recheck(&self.state, &self.caller)).await.map(|()| None)
    }

    /// Continues on another connection, so that the loss of a node does not make its devices reconnect.
    async fn resume(&mut self) -> Result<(), Status> {
        let state = self.state.clone();
        let turn = resumption_turn(state.clone(), self.caller.claims.session).await?;
        let reopen = timeout(RESUME_TIMEOUT, self.reopen());
        let resumed = state.quotas.reconnects.run(turn, reopen, |resumed| matches!(resumed, Ok(Ok(())))).await;
        resumed.unwrap_or_else(|_| Err(Interruption::ConnectionLost.into()))
    }

    async fn reopen(&mut self) -> Result<(), Status> {
        loop {
            match self.open().await {
                Err(error)
                    if Reason::of(&error) == Some(Reason::ShardUnavailable) && self.state.cluster.can_answer() => {}
                result => return result,
            }
            sleep(RESUME_RETRY_DELAY).await;
        }
    }

    fn is_token_expired(&self) -> bool {
        self.caller.claims.is_expired(self.state.env.clock.wall_ms() / 1_000)
    }

    /// Returns the reply for the client, unless it already has what the event says.
    async fn examine(&mut self, event: buffer::Event) -> Result<Option<bytes::Bytes>, Status> {
        let mut reply: pb::WatchAccountReply = decode_reply(event.reply)?;
        reply.redact();
        let claims = &self.caller.claims;
        let is_caller = |record: &pb::SessionRecord| record.session[..] == claims.session.as_bytes()[..];
        // Absence from the set is not a sign-out. Only the cluster's verdict is.
        let has_caller = |sessions: &[pb::SessionRecord]| {
            sessions.iter().any(|record| is_caller(record) && session::is_key_current(claims, record))
        };
        let mut is_accepted = true;
        let mut is_news = true;
        match &reply.event {
            Some(Event::Change(change)) => {
                if let Some(own) = change.ended.iter().find(|ended| ended.session.as_ref().is_some_and(is_caller)) {
                    return Err(Failure::signed_out(own.clone()).into());
                }
                self.set_version = change.version;
            }
            Some(Event::Snapshot(snapshot)) => {
                (self.set_version, is_accepted) = (snapshot.set_version, has_caller(&snapshot.sessions));
            }
            Some(Event::Records(records)) => {
                (self.record_version, is_accepted) = (records.record_version, has_caller(&records.sessions));
                is_news = records.record_version > self.client_record_version;
                self.is_locked = records.locked;
            }
            Some(Event::Heartbeat(_)) => {
                self.heartbeat_at_ms = self.state.env.clock.monotonic_ms();
                // A heartbeat that needs no validation is not examined.
                is_accepted = false;
            }
            Some(Event::Deleted(_)) => self.is_deleted = true,
            Some(Event::LinkRequested(_)) => self.has_link_request = true,
            Some(Event::LinkRequestOver(_)) => self.has_link_request = false,
            None => {}
        }
        if !is_accepted {
            Box::pin(session::recheck(&self.state, &self.caller)).await?;
        }
        Ok(is_news.then(|| encode(&reply)))
    }
}
