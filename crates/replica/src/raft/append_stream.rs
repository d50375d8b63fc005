//! A leader's pipelined stream of appends to one replica.
//!
//! openraft announces each commit with an append without entries, just before the next entry would carry the same
//! commit index. That doubles the frames. From cluster version 2 on, the stream therefore defers such a
//! notification briefly, and drops it if another append follows. openraft matches responses to requests by log id, so a
//! dropped request needs no response.
//!
//! Followers, and the watches and revocation feeds that they serve, learn of a commit that much later. Heartbeats use
//! another stream and are never deferred.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use metrics::Counter;
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, sleep_until};

use crate::base::codec::AppendResult;
use crate::base::types::{LogId, Types};
use crate::raft::network::{RaftClient, RpcError, decode_or_delay};
use crate::transport::client::{CallError, PendingCall};

type Append = AppendEntriesRequest<Types>;

/// Maximum unanswered AppendEntries requests per follower.
const APPENDS_IN_FLIGHT_MAX: usize = 32;
/// How long a commit notification waits for the next entry. The wait repeats while the proposer has commands.
const COMMIT_DELAY: Duration = Duration::from_millis(1);
const COMMIT_DELAY_MAX: Duration = Duration::from_millis(10);

/// Responses are returned in request order.
pub(super) struct AppendStream<'a, S> {
    target: &'a RaftClient,
    input: S,
    /// Set when the input ends or an error occurs.
    closed: bool,
    in_flight: VecDeque<SentAppend>,
    timeout: Duration,
    /// Whether the latest entry sent has commands. The commit of a new term or membership is announced at once.
    follows_commands: bool,
    deferred: Option<DeferredCommit>,
    sent_with_entries: Counter,
    sent_empty: Counter,
}

struct SentAppend {
    call: PendingCall,
    deadline: Instant,
    prev_log_id: Option<LogId>,
    has_entries: bool,
    /// Whether openraft has since created a request that ends at the same log id.
    is_repeated: bool,
}

struct DeferredCommit {
    request: Append,
    current_at: Option<Instant>,
    since: Instant,
    until: Instant,
}

enum Event {
    Response(Result<Bytes, CallError>),
    Request(Option<Append>),
    Timer,
}

impl<'a, S: Stream<Item = Append> + Unpin> AppendStream<'a, S> {
    pub(super) fn new(target: &'a RaftClient, input: S, timeout: Duration) -> Self {
        Self {
            target,
            input,
            closed: false,
            in_flight: VecDeque::new(),
            timeout,
            follows_commands: false,
            deferred: None,
            sent_with_entries: metrics::counter!(crate::metrics::APPENDS_SENT, "contents" => "entries"),
            sent_empty: metrics::counter!(crate::metrics::APPENDS_SENT, "contents" => "empty"),
        }
    }

    /// Sends requests until there is a response. The stream ends after any response that is not a success.
    pub(super) async fn next(&mut self) -> Option<Result<AppendResult, RpcError>> {
        while !self.closed || !self.in_flight.is_empty() {
            let sent = match self.next_event().await {
                Event::Response(response) => match self.on_response(response).await {
                    Some(result) => return Some(result),
                    None => Ok(()),
                },
                Event::Request(Some(request)) => self.on_request(request).await,
                Event::Request(None) => {
                    self.closed = true;
                    self.send_deferred().await
                }
                Event::Timer => self.on_timer().await,
            };
            if let Err(error) = sent {
                return self.on_response(Err(error)).await;
            }
        }
        None
    }

    async fn next_event(&mut self) -> Event {
        let has_capacity = !self.closed && self.in_flight.len() < APPENDS_IN_FLIGHT_MAX;
        let oldest = self.in_flight.front_mut();
        let deadline = oldest.as_ref().map(|sent| sent.deadline);
        let wake_at = deadline.into_iter().chain(self.deferred.as_ref().map(|deferred| deferred.until)).min();
        let response = async {
            match oldest {
                Some(sent) => (&mut sent.call).await,
                None => std::future::pending().await,
            }
        };
        let timer = async {
            match wake_at {
                Some(at) => sleep_until(at).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            response = response => Event::Response(response.and_then(|frame| frame.result().map_err(CallError::Peer))),
            request = self.input.next(), if has_capacity => Event::Request(request),
            () = timer => Event::Timer,
        }
    }

    async fn on_request(&mut self, request: Append) -> Result<(), CallError> {
        let (current_at, replaced) = (self.target.current_at(&request), self.deferred.take());
        if let Some(last) = request.entries.last() {
            self.follows_commands = matches!(last.payload, EntryPayload::Normal(_));
            return self.send(request, current_at).await;
        }
        if let Some(latest) = self.in_flight.back_mut() {
            latest.is_repeated = true;
        }
        if !self.follows_commands || !self.target.may_defer_commits() {
            return self.send(request, current_at).await;
        }
        let since = Instant::now();
        let until = replaced.map_or(since + COMMIT_DELAY, |deferred| deferred.until);
        self.deferred = Some(DeferredCommit { request, current_at, since, until });
        Ok(())
    }

    async fn on_timer(&mut self) -> Result<(), CallError> {
        let now = Instant::now();
        if self.in_flight.front().is_some_and(|sent| sent.deadline <= now) {
            return Err(CallError::Timeout);
        }
        match &mut self.deferred {
            Some(deferred) if self.target.is_proposing() && now < deferred.since + COMMIT_DELAY_MAX => {
                deferred.until = now + COMMIT_DELAY;
                Ok(())
            }
            _ => self.send_deferred().await,
        }
    }

    async fn send_deferred(&mut self) -> Result<(), CallError> {
        let Some(DeferredCommit { request, current_at, .. }) = self.deferred.take() else { return Ok(()) };
        self.send(request, current_at).await
    }

    async fn send(&mut self, request: Append, current_at: Option<Instant>) -> Result<(), CallError> {
        let call = self.target.send(&request, current_at).await?;
        let (prev_log_id, has_entries) = (request.prev_log_id, !request.entries.is_empty());
        let counter = if has_entries { &self.sent_with_entries } else { &self.sent_empty };
        counter.increment(1);
        let deadline = Instant::now() + self.timeout;
        self.in_flight.push_back(SentAppend { call, deadline, prev_log_id, has_entries, is_repeated: false });
        Ok(())
    }

    /// Returns what to report to openraft for the oldest request, if anything.
    async fn on_response(&mut self, response: Result<Bytes, CallError>) -> Option<Result<AppendResult, RpcError>> {
        let sent = self.in_flight.pop_front();
        let result = decode_or_delay(response).await;
        if !matches!(result, Ok(Ok(_))) {
            (self.closed, self.deferred) = (true, None);
            self.in_flight.clear();
            return Some(result);
        }
        match sent {
            // When a follower acknowledges a log id, openraft looks up the latest request that ends at that id, and
            // concludes that the follower still accepted this leader when that request was created. It confirms
            // linearizable reads with that time. Here the latest request is a commit notification that the follower
            // may not have seen. So this response reports only the previous log id, and the next one reports this id.
            Some(sent) if sent.is_repeated => sent.has_entries.then_some(Ok(Ok(sent.prev_log_id))),
            _ => Some(result),
        }
    }
}
