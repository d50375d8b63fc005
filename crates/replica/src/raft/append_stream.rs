//! A leader's pipelined stream of appends to one replica.
//!
//! openraft sends each entry to every follower, and announces each commit with an append without entries. The stream
//! holds back what no commit waits for: commit notifications, and the entries of a [standby](crate::raft::pacing). It
//! merges them with the requests that follow, and sends the result with the next request that cannot wait, or in the
//! next slot. openraft matches responses to requests by log id, so one response serves all the requests that were
//! merged.
//!
//! Followers, and the watches and revocation feeds that they serve, learn of a commit up to one slot later. Heartbeats
//! use another stream and are never held back.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use metrics::Counter;
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, sleep_until};

use crate::base::codec::{AppendResult, append_bytes};
use crate::base::types::{LogId, Types};
use crate::raft::network::{RaftClient, RpcError, decode_or_delay};
use crate::transport::client::{CallError, PendingCall};

type Append = AppendEntriesRequest<Types>;

/// Maximum unanswered AppendEntries requests per follower.
const APPENDS_IN_FLIGHT_MAX: usize = 32;
/// An append of this size shares its fixed cost well enough, so it waits for nothing.
const LARGE_APPEND_BYTES: usize = 8 * 1024;
/// An append with this many entries is not held back, so that a standby stays fit to take over the leadership.
const HELD_ENTRIES_MAX: usize = 4;

/// Responses are returned in request order.
pub(super) struct AppendStream<'a, S> {
    target: &'a RaftClient,
    input: S,
    /// Set when the input ends or an error occurs.
    closed: bool,
    in_flight: VecDeque<SentAppend>,
    timeout: Duration,
    /// Whether the latest entry has commands. A new term or membership, and its commit, are announced at once.
    follows_commands: bool,
    /// The commit index of the latest request.
    committed: Option<LogId>,
    unsent: Option<UnsentAppend>,
    sent_with_entries: Counter,
    sent_empty: Counter,
}

struct SentAppend {
    call: PendingCall,
    deadline: Instant,
    last_entry: Option<LogId>,
}

/// One or more consecutive requests, merged.
struct UnsentAppend {
    request: Append,
    current_at: Option<Instant>,
    until: Instant,
}

enum Event {
    Response(Result<Bytes, CallError>),
    Request(Option<Append>),
    Timer,
}

impl<S> Drop for AppendStream<'_, S> {
    fn drop(&mut self) {
        self.target.set_standby(false);
    }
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
            committed: None,
            unsent: None,
            sent_with_entries: metrics::counter!(crate::metrics::APPENDS_SENT, "contents" => "entries"),
            sent_empty: metrics::counter!(crate::metrics::APPENDS_SENT, "contents" => "empty"),
        }
    }

    /// Sends requests until there is a response. The stream ends after any response that is not a success.
    pub(super) async fn next(&mut self) -> Option<Result<AppendResult, RpcError>> {
        while !self.closed || !self.in_flight.is_empty() || self.unsent.is_some() {
            let sent = if self.unsent.as_ref().is_some_and(|unsent| !self.may_hold(&unsent.request)) {
                self.send_unsent().await
            } else {
                match self.next_event().await {
                    Event::Response(response) => return Some(self.on_response(response).await),
                    Event::Request(Some(request)) => self.on_request(request).await,
                    Event::Request(None) => {
                        self.closed = true;
                        Ok(())
                    }
                    Event::Timer => self.on_timer().await,
                }
            };
            if let Err(error) = sent {
                return Some(self.on_response(Err(error)).await);
            }
        }
        None
    }

    fn may_hold(&self, request: &Append) -> bool {
        let is_notification = request.entries.is_empty();
        let is_small = request.entries.len() < HELD_ENTRIES_MAX && append_bytes(request) < LARGE_APPEND_BYTES;
        !self.closed && self.follows_commands && (is_notification || (is_small && self.target.is_standby()))
    }

    async fn next_event(&mut self) -> Event {
        let has_capacity = !self.closed && self.in_flight.len() < APPENDS_IN_FLIGHT_MAX;
        let oldest = self.in_flight.front_mut();
        let deadline = oldest.as_ref().map(|sent| sent.deadline);
        let wake_at = deadline.into_iter().chain(self.unsent.as_ref().map(|unsent| unsent.until)).min();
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

    async fn on_request(&mut self, mut request: Append) -> Result<(), CallError> {
        let current_at = self.target.current_at(&request);
        if self.unsent.as_ref().is_some_and(|unsent| !is_continued_by(&unsent.request, &request)) {
            self.send_unsent().await?;
        }
        self.committed = request.leader_commit;
        if let Some(last) = request.entries.last() {
            self.follows_commands = matches!(last.payload, EntryPayload::Normal(_));
        }
        if let Some(unsent) = &mut self.unsent {
            unsent.request.entries.append(&mut request.entries);
            (unsent.request.leader_commit, unsent.current_at) = (request.leader_commit, current_at);
            return Ok(());
        }
        self.unsent = Some(UnsentAppend { request, current_at, until: self.target.next_slot() });
        Ok(())
    }

    async fn on_timer(&mut self) -> Result<(), CallError> {
        if self.in_flight.front().is_some_and(|sent| sent.deadline <= Instant::now()) {
            return Err(CallError::Timeout);
        }
        self.send_unsent().await
    }

    async fn send_unsent(&mut self) -> Result<(), CallError> {
        let Some(UnsentAppend { request, current_at, .. }) = self.unsent.take() else { return Ok(()) };
        let is_in_burst = append_bytes(&request) < LARGE_APPEND_BYTES;
        let call = self.target.send(&request, current_at, is_in_burst).await?;
        let last_entry = request.entries.last().map(|entry| entry.log_id);
        let counter = if last_entry.is_some() { &self.sent_with_entries } else { &self.sent_empty };
        counter.increment(1);
        let deadline = Instant::now() + self.timeout;
        self.in_flight.push_back(SentAppend { call, deadline, last_entry });
        Ok(())
    }

    /// Returns what to report to openraft for the oldest request.
    async fn on_response(&mut self, response: Result<Bytes, CallError>) -> Result<AppendResult, RpcError> {
        let sent = self.in_flight.pop_front();
        let result = decode_or_delay(response).await;
        if !matches!(result, Ok(Ok(_))) {
            (self.closed, self.unsent) = (true, None);
            self.in_flight.clear();
        } else if let Some(last_entry) = sent.and_then(|sent| sent.last_entry) {
            self.target.set_standby(self.committed >= Some(last_entry));
        }
        result
    }
}

/// Whether `next` starts where `first` ends, so that one request can replace both.
fn is_continued_by(first: &Append, next: &Append) -> bool {
    first.vote == next.vote && first.entries.last().map(|entry| entry.log_id).or(first.prev_log_id) == next.prev_log_id
}
