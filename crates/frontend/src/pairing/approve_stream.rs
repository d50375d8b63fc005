//! `ApproveStream`: batched approvals for gateways that serve many primaries.
//!
//! The sagas of a batch run concurrently, and answers are sent in completion order.
//!
//! **Invariant:** each approval gets the result that `ApproveTicket` would return, independently of the others.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{BoxStream, Fuse, FuturesUnordered};
use futures::{StreamExt as _, stream};
use kindred_core::limits::APPROVALS_MAX;
use kindred_wire::convert::approvals::encode_answer;
use kindred_wire::pb::pairing::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::status::Failure;
use tokio::time::{Instant, timeout_at};
use tonic::{Status, Streaming};

use super::approve::ApprovalSaga;
use crate::health::counting::callers::Caller;
use crate::metrics;
use crate::request::reply::{NonceResult, invalid};

/// Maximum approvals in flight per stream. At the limit, the stream stops reading requests.
const IN_FLIGHT_MAX: usize = 1_024;
/// Maximum bytes of approvals in flight per stream, which one message may exceed. Bounds the memory held for a caller
/// that reads no answers.
const IN_FLIGHT_BYTES_MAX: usize = 1 << 20;
/// Approximate size of an approval without its envelope.
const APPROVAL_BYTES: usize = 1_024;

pub(crate) type ReplyStream = BoxStream<'static, Result<pb::ApproveStreamReply, Status>>;

/// Runs the approvals in `messages`. Each reply holds all the answers that are ready.
pub(super) fn replies(
    saga: Arc<ApprovalSaga>,
    call_timeout: Duration,
    messages: Streaming<pb::ApproveStreamRequest>,
) -> ReplyStream {
    let state = StreamState {
        saga,
        call_timeout,
        messages: messages.fuse(),
        error: None,
        in_flight_bytes: 0,
        answers: FuturesUnordered::new(),
    };
    let answers = stream::unfold(Some(state), |state| async {
        let mut state = state?;
        let answer = state.next().await?;
        let is_ok = answer.is_ok();
        Some((answer, is_ok.then_some(state)))
    });
    answers.ready_chunks(APPROVALS_MAX).flat_map(|done| stream::iter(pack_answers(done))).boxed()
}

/// Packs answers into one reply, followed by the stream's terminal error if there is one.
fn pack_answers(
    done: Vec<Result<pb::ApprovalAnswer, Status>>,
) -> impl Iterator<Item = Result<pb::ApproveStreamReply, Status>> {
    let mut answers = Vec::with_capacity(done.len());
    let mut error = None;
    for answer in done {
        match answer {
            Ok(answer) => answers.push(answer),
            Err(status) => error = Some(Err(status)),
        }
    }
    let reply = (!answers.is_empty()).then(|| Ok(pb::ApproveStreamReply { answers }));
    reply.into_iter().chain(error)
}

/// An answer and the size of its request.
type SizedAnswer = (pb::ApprovalAnswer, usize);

struct StreamState {
    saga: Arc<ApprovalSaga>,
    call_timeout: Duration,
    messages: Fuse<Streaming<pb::ApproveStreamRequest>>,
    /// The error that stopped reading. Returned after all approvals in flight have been answered.
    error: Option<Status>,
    in_flight_bytes: usize,
    answers: FuturesUnordered<BoxFuture<'static, SizedAnswer>>,
}

impl StreamState {
    /// Returns the next answer, and finally the terminal error if there is one.
    async fn next(&mut self) -> Option<Result<pb::ApprovalAnswer, Status>> {
        loop {
            let has_room = self.answers.len() < IN_FLIGHT_MAX && self.in_flight_bytes < IN_FLIGHT_BYTES_MAX;
            tokio::select! {
                biased;
                Some((answer, bytes)) = self.answers.next() => {
                    self.in_flight_bytes -= bytes;
                    return Some(Ok(answer));
                }
                Some(message) = self.messages.next(), if has_room && self.error.is_none() => {
                    self.error = message.and_then(|message| self.start_batch(message).map_err(Status::from)).err();
                }
                else => return self.error.take().map(Err),
            }
        }
    }

    fn start_batch(&mut self, message: pb::ApproveStreamRequest) -> Result<(), Failure> {
        if message.approvals.is_empty() || message.approvals.len() > APPROVALS_MAX {
            return Err(invalid("approvals"));
        }
        // Each approval gets the same deadline as a unary call.
        let deadline = Instant::now() + self.call_timeout;
        for approval in message.approvals {
            let bytes = APPROVAL_BYTES + approval.request.as_ref().map_or(0, |request| request.envelope.len());
            self.in_flight_bytes += bytes;
            let saga = self.saga.clone();
            let number = approval.number;
            self.answers.push(Box::pin(async move {
                // The metadata of a stream is not that of any one device.
                let result =
                    saga.approve(approval.request.map(|request| *request).unwrap_or_default(), Caller::default());
                // The cluster continues the saga after a timeout.
                let timed_out = |_| Err(Failure::new(Reason::OutcomeUnknown));
                let result = timeout_at(deadline, result).await.unwrap_or_else(timed_out);
                (count_and_encode(number, result.map_err(|failure| saga.annotator.annotate(failure))), bytes)
            }));
        }
        Ok(())
    }
}

/// Encodes an answer. Counts refusals here, because the middleware cannot see those inside a stream message.
fn count_and_encode(number: u64, result: NonceResult<pb::ApproveTicketReply>) -> pb::ApprovalAnswer {
    if let Err(failure) = &result {
        ::metrics::counter!(metrics::REFUSALS, "reason" => failure.reason.name()).increment(1);
    }
    encode_answer(number, result)
}
