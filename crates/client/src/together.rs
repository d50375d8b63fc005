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
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use futures::Stream;
use kindred_core::limits::APPROVALS_MAX;
use kindred_wire::approvals::answered;
use kindred_wire::calls::{Calls, REQUEST_BYTES_MAX};
use kindred_wire::pb::pairing::v1 as pb;
use kindred_wire::pb::pairing::v1::pairing_client::PairingClient;
use prost::Message as _;
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;
use tonic::{Response, Status};

/// A new stream starts after this many approvals, so that no stream delays a node's shutdown for long.
const STREAM_APPROVALS_MAX: usize = 4_096;
/// Upper bound on the encoding overhead per approval.
const AROUND_BYTES: usize = 32;
/// A stream without a reply for this long is abandoned. No node works on a request for longer.
const SILENCE_MAX: Duration = Duration::from_secs(30);

type Answer = Result<Response<pb::ApproveTicketReply>, Status>;
type Asked = Box<(pb::ApproveTicketRequest, oneshot::Sender<Answer>)>;

/// The batcher for one node.
#[derive(Default)]
pub(crate) struct Together {
    /// Callers waiting for a reply, whether unary or on a stream.
    callers: AtomicUsize,
    stream: Mutex<Option<Arc<Shared>>>,
}

/// The state of one stream, shared by its callers and its task.
#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    more: Notify,
}

#[derive(Default)]
struct State {
    /// Not sent yet.
    waiting: VecDeque<(u64, pb::ApproveTicketRequest)>,
    /// Indexed by approval number.
    callers: Vec<Option<oneshot::Sender<Answer>>>,
    unanswered: usize,
    /// The stream accepts no new approvals.
    is_closed: bool,
    /// No caller is waiting, so the request stream ends.
    is_over: bool,
}

impl State {
    /// Removes a caller. Finishes the stream if it was the last one.
    fn leaves(&mut self, number: u64) -> Option<oneshot::Sender<Answer>> {
        let caller = self.callers.get_mut(index(number))?.take()?;
        self.unanswered -= 1;
        if self.unanswered == 0 {
            (self.is_closed, self.is_over) = (true, true);
        }
        Some(caller)
    }
}

fn index(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

/// Guard for a waiting caller. If it is dropped before its reply, the stream may be dead, so the next caller opens a
/// new one.
struct Caller<'a> {
    callers: &'a AtomicUsize,
    on: Option<Arc<Shared>>,
}

impl Drop for Caller<'_> {
    fn drop(&mut self) {
        self.callers.fetch_sub(1, Ordering::Relaxed);
        if let Some(shared) = &self.on {
            shared.lock().is_closed = true;
        }
    }
}

impl Together {
    /// Makes one attempt: a unary call if there is no other caller, otherwise on the shared stream.
    pub(crate) async fn approve(&self, calls: Calls, request: pb::ApproveTicketRequest) -> Answer {
        let is_alone = self.callers.fetch_add(1, Ordering::Relaxed) == 0;
        let mut caller = Caller { callers: &self.callers, on: None };
        // An oversized approval would fail the stream for all callers.
        if is_alone || request.encoded_len() + AROUND_BYTES > REQUEST_BYTES_MAX {
            return PairingClient::new(calls).approve_ticket(request).await;
        }
        let (shared, answer) = self.join(calls, request);
        caller.on = Some(shared);
        let answer = answer.await;
        caller.on = None;
        answer.unwrap_or_else(|_| Err(Status::unavailable("the approval stream failed")))
    }

    fn join(&self, calls: Calls, request: pb::ApproveTicketRequest) -> (Arc<Shared>, oneshot::Receiver<Answer>) {
        let mut stream = self.stream.lock();
        let (caller, answer) = oneshot::channel();
        let mut asked = Box::new((request, caller));
        if let Some(shared) = stream.as_ref() {
            match shared.add(asked) {
                Ok(()) => return (shared.clone(), answer),
                Err(refused) => asked = refused,
            }
        }
        let shared = Arc::<Shared>::default();
        // Cannot fail: a new stream is not closed.
        let _ = shared.add(asked);
        tokio::spawn(shared.clone().run(calls));
        *stream = Some(shared.clone());
        (shared, answer)
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Queues an approval, or returns it if the stream is closed.
    fn add(&self, asked: Asked) -> Result<(), Asked> {
        let mut state = self.lock();
        if state.is_closed {
            return Err(asked);
        }
        let ((request, caller), number) = (*asked, state.callers.len());
        state.waiting.push_back((number as u64, request));
        state.callers.push(Some(caller));
        state.unanswered += 1;
        state.is_closed = state.callers.len() >= STREAM_APPROVALS_MAX;
        drop(state);
        self.more.notify_one();
        Ok(())
    }

    /// Runs the stream, then fails any callers that are still waiting.
    async fn run(self: Arc<Self>, calls: Calls) {
        let why = match self.talk(calls).await {
            Ok(()) => Status::unavailable("the approval stream ended before the reply"),
            Err(status) => status,
        };
        let mut state = self.lock();
        (state.is_closed, state.is_over) = (true, true);
        state.waiting.clear();
        for caller in state.callers.drain(..).flatten() {
            let _ = caller.send(Err(why.clone()));
        }
        drop(state);
        self.more.notify_one();
    }

    async fn talk(self: &Arc<Self>, calls: Calls) -> Result<(), Status> {
        let silent = |_| Status::deadline_exceeded("timed out waiting for a reply on the approval stream");
        let begun = PairingClient::new(calls).approve_stream(messages(self.clone())).await;
        let mut replies = begun?.into_inner();
        while let Some(reply) = timeout(SILENCE_MAX, replies.message()).await.map_err(silent)?? {
            self.tell(reply.answers);
        }
        Ok(())
    }

    fn tell(&self, answers: Vec<pb::ApprovalAnswer>) {
        let mut state = self.lock();
        for answer in answers {
            if let Some(caller) = state.leaves(answer.number) {
                let _ = caller.send(answered(answer));
            }
        }
        if state.is_over {
            self.more.notify_one();
        }
    }

    /// Takes as many queued approvals as fit in one message; `None` if there are none.
    fn gathered(&self) -> Option<pb::ApproveStreamRequest> {
        let mut state = self.lock();
        let (mut approvals, mut bytes) = (Vec::new(), 0);
        while let Some((number, request)) = state.waiting.pop_front() {
            bytes += request.encoded_len() + AROUND_BYTES;
            if approvals.len() == APPROVALS_MAX || bytes > REQUEST_BYTES_MAX {
                state.waiting.push_front((number, request));
                break;
            }
            // Skip a caller that gave up; it has probably retried on another node.
            if state.callers[index(number)].as_ref().is_none_or(oneshot::Sender::is_closed) {
                state.leaves(number);
                continue;
            }
            approvals.push(pb::NumberedApproval { number, request: Some(Box::new(request)) });
        }
        (!approvals.is_empty()).then_some(pb::ApproveStreamRequest { approvals })
    }
}

/// The request stream: one batch per poll, until the stream is finished.
fn messages(shared: Arc<Shared>) -> impl Stream<Item = pb::ApproveStreamRequest> {
    futures::stream::unfold(shared, |shared| async move {
        loop {
            if let Some(message) = shared.gathered() {
                return Some((message, shared));
            }
            if shared.lock().is_over {
                return None;
            }
            shared.more.notified().await;
        }
    })
}
