//! Batches concurrent approvals onto one `ApproveStream`.
//!
//! ```text
//!   approve ─┐                                          ┌─► caller
//!   approve ─┼─► queue ─► one message ─► ApproveStream ─┼─► caller
//!   approve ─┘                                          └─► caller
//! ```
//!
//! There is no batching delay: each message takes whatever is queued, and a lone approval uses a unary call. A stream
//! stays open while any caller waits on it. **Invariant:** one approval's failure or timeout does not affect the
//! others.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::Stream;
use kindred_core::limits::APPROVALS_MAX;
use kindred_wire::calls::{REQUEST_BYTES_MAX, RpcChannel};
use kindred_wire::convert::approvals::decode_answer;
use kindred_wire::pb::pairing::v1 as pb;
use kindred_wire::pb::pairing::v1::pairing_client::PairingClient;
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;
use tonic::{Response, Status};

/// A new stream starts after this many approvals, so that no stream delays a node's shutdown for long.
const STREAM_APPROVALS_MAX: usize = 4_096;
/// Upper bound on the encoding overhead per approval.
const OVERHEAD_BYTES: usize = 32;
/// A stream without a reply for this long is abandoned. No node works on a request for longer.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

type Answer = Result<Response<pb::ApproveTicketReply>, Status>;
type PendingApproval = Box<(pb::ApproveTicketRequest, oneshot::Sender<Answer>)>;

#[derive(Default)]
pub(crate) struct ApprovalBatcher {
    /// Callers waiting for a reply, whether unary or on a stream.
    callers: AtomicUsize,
    stream: Mutex<Option<Arc<SharedStream>>>,
}

/// The state of one stream, shared by its callers and its task.
#[derive(Default)]
struct SharedStream {
    state: Mutex<State>,
    wake: Notify,
}

#[derive(Default)]
struct State {
    /// Approvals that have not been sent yet, with their numbers.
    queue: VecDeque<(u64, pb::ApproveTicketRequest)>,
    /// Each waiting caller's reply channel, indexed by approval number.
    callers: Vec<Option<oneshot::Sender<Answer>>>,
    unanswered: usize,
    /// The stream accepts no new approvals.
    is_closed: bool,
    /// No caller is waiting, so the request stream ends.
    is_finished: bool,
}

impl State {
    /// Removes a caller. Finishes the stream if it was the last one.
    fn remove_caller(&mut self, number: u64) -> Option<oneshot::Sender<Answer>> {
        let caller = self.callers.get_mut(index(number))?.take()?;
        self.unanswered -= 1;
        if self.unanswered == 0 {
            (self.is_closed, self.is_finished) = (true, true);
        }
        Some(caller)
    }
}

fn index(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

/// Guard for a waiting caller. If it is dropped before its reply, the stream may be dead, so the next caller opens a
/// new one.
struct CallerGuard<'a> {
    callers: &'a AtomicUsize,
    stream: Option<Arc<SharedStream>>,
}

impl Drop for CallerGuard<'_> {
    fn drop(&mut self) {
        self.callers.fetch_sub(1, Ordering::Relaxed);
        if let Some(shared) = &self.stream {
            shared.lock().is_closed = true;
        }
    }
}

impl ApprovalBatcher {
    /// Makes one attempt: a unary call if there is no other caller, otherwise on the shared stream.
    pub(crate) async fn approve(&self, channel: RpcChannel, request: pb::ApproveTicketRequest) -> Answer {
        let is_alone = self.callers.fetch_add(1, Ordering::Relaxed) == 0;
        let mut caller = CallerGuard { callers: &self.callers, stream: None };
        // An oversized approval would fail the stream for all callers, and a trace context needs a call of its own.
        if is_alone || kindred_wire::trace::is_sampled() || request.encoded_len() + OVERHEAD_BYTES > REQUEST_BYTES_MAX {
            return PairingClient::new(channel).approve_ticket(request).await;
        }
        let (shared, answer) = self.join(channel, request);
        caller.stream = Some(shared);
        let answer = answer.await;
        caller.stream = None;
        answer.unwrap_or_else(|_| Err(Status::unavailable("the approval stream failed")))
    }

    fn join(
        &self,
        channel: RpcChannel,
        request: pb::ApproveTicketRequest,
    ) -> (Arc<SharedStream>, oneshot::Receiver<Answer>) {
        let mut stream = self.stream.lock();
        let (caller, answer) = oneshot::channel();
        let mut pending = Box::new((request, caller));
        if let Some(shared) = stream.as_ref() {
            match shared.add(pending) {
                Ok(()) => return (shared.clone(), answer),
                Err(refused) => pending = refused,
            }
        }
        let shared = Arc::<SharedStream>::default();
        // Cannot fail: a new stream is not closed.
        let _ = shared.add(pending);
        tokio::spawn(shared.clone().run(channel));
        *stream = Some(shared.clone());
        (shared, answer)
    }
}

impl SharedStream {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Queues an approval, or returns it if the stream is closed.
    fn add(&self, pending: PendingApproval) -> Result<(), PendingApproval> {
        let mut state = self.lock();
        if state.is_closed {
            return Err(pending);
        }
        let (request, caller) = *pending;
        let number = state.callers.len();
        state.queue.push_back((number as u64, request));
        state.callers.push(Some(caller));
        state.unanswered += 1;
        state.is_closed = state.callers.len() >= STREAM_APPROVALS_MAX;
        drop(state);
        self.wake.notify_one();
        Ok(())
    }

    /// Runs the stream, then fails any callers that are still waiting.
    async fn run(self: Arc<Self>, channel: RpcChannel) {
        let error = match self.exchange(channel).await {
            Ok(()) => Status::unavailable("the approval stream ended before the reply"),
            Err(status) => status,
        };
        let mut state = self.lock();
        (state.is_closed, state.is_finished) = (true, true);
        state.queue.clear();
        for caller in state.callers.drain(..).flatten() {
            let _ = caller.send(Err(error.clone()));
        }
        drop(state);
        self.wake.notify_one();
    }

    async fn exchange(self: &Arc<Self>, channel: RpcChannel) -> Result<(), Status> {
        let timed_out = |_| Status::deadline_exceeded("timed out waiting for a reply on the approval stream");
        let opened = PairingClient::new(channel).approve_stream(messages(self.clone())).await;
        let mut replies = opened?.into_inner();
        while let Some(reply) = timeout(IDLE_TIMEOUT, replies.message()).await.map_err(timed_out)?? {
            self.deliver(reply.answers);
        }
        Ok(())
    }

    fn deliver(&self, answers: Vec<pb::ApprovalAnswer>) {
        let mut state = self.lock();
        for answer in answers {
            if let Some(caller) = state.remove_caller(answer.number) {
                let _ = caller.send(decode_answer(answer));
            }
        }
        if state.is_finished {
            self.wake.notify_one();
        }
    }

    /// Takes as many queued approvals as fit in one message; `None` if there are none.
    fn next_batch(&self) -> Option<pb::ApproveStreamRequest> {
        let mut state = self.lock();
        let mut approvals = Vec::new();
        let mut bytes = 0;
        while let Some((number, request)) = state.queue.pop_front() {
            bytes += request.encoded_len() + OVERHEAD_BYTES;
            if approvals.len() == APPROVALS_MAX || bytes > REQUEST_BYTES_MAX {
                state.queue.push_front((number, request));
                break;
            }
            // Skip a caller that gave up; it has probably retried on another node.
            if state.callers[index(number)].as_ref().is_none_or(oneshot::Sender::is_closed) {
                state.remove_caller(number);
                continue;
            }
            approvals.push(pb::NumberedApproval { number, request: Some(Box::new(request)) });
        }
        (!approvals.is_empty()).then_some(pb::ApproveStreamRequest { approvals })
    }
}

/// The request stream: one batch per poll, until the stream is finished.
fn messages(shared: Arc<SharedStream>) -> impl Stream<Item = pb::ApproveStreamRequest> {
    futures::stream::unfold(shared, |shared| async move {
        loop {
            if let Some(message) = shared.next_batch() {
                return Some((message, shared));
            }
            if shared.lock().is_finished {
                return None;
            }
            shared.wake.notified().await;
        }
    })
}
