//! `ApproveStream`: batched approvals for gateways that serve many primaries.
//!
//! The sagas of a batch run concurrently, and answers are sent in completion order.
//!
//! **Invariant:** each approval gets the result that `ApproveTicket` would return, independently of the others.

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, Fuse, FuturesUnordered};
use kindred_core::limits::APPROVALS_MAX;
use kindred_wire::approvals::answer;
use kindred_wire::pb::pairing::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::status::Failure;
use tokio::time::{Instant, timeout_at};
use tonic::{Status, Streaming};

use crate::front::{Answered, Front, invalid};
use crate::metrics;

/// Maximum approvals in flight per stream. At the limit, the stream stops reading requests.
const UNDER_WAY_MAX: usize = 1_024;
/// The same limit in bytes, which one message may exceed. Bounds the memory held for a caller that reads no answers.
const UNDER_WAY_BYTES: usize = 1 << 20;
/// Approximate size of an approval without its envelope.
const APPROVAL_BYTES: usize = 1_024;

pub(crate) type Replies = BoxStream<'static, Result<pb::ApproveStreamReply, Status>>;

/// Runs the approvals in `messages`. Each reply holds all the answers that are ready.
pub(crate) fn replies(front: Front, messages: Streaming<pb::ApproveStreamRequest>) -> Replies {
    let course = Course {
        front,
        messages: messages.fuse(),
        refused: None,
        under_way_bytes: 0,
        answers: FuturesUnordered::new(),
    };
    let answers = stream::unfold(Some(course), |course| async {
        let mut course = course?;
        let answer = course.next().await?;
        let goes_on = answer.is_ok();
        Some((answer, goes_on.then_some(course)))
    });
    answers.ready_chunks(APPROVALS_MAX).flat_map(|done| stream::iter(packed(done))).boxed()
}

/// Packs answers into one reply, followed by the stream's terminal error if there is one.
fn packed(
    done: Vec<Result<pb::ApprovalAnswer, Status>>,
) -> impl Iterator<Item = Result<pb::ApproveStreamReply, Status>> {
    let (mut answers, mut refused) = (Vec::with_capacity(done.len()), None);
    for answer in done {
        match answer {
            Ok(answer) => answers.push(answer),
            Err(status) => refused = Some(Err(status)),
        }
    }
    let reply = (!answers.is_empty()).then(|| Ok(pb::ApproveStreamReply { answers }));
    reply.into_iter().chain(refused)
}

/// An answer and the size of its request.
type Done = (pb::ApprovalAnswer, usize);

struct Course {
    front: Front,
    messages: Fuse<Streaming<pb::ApproveStreamRequest>>,
    /// The error that stopped reading. Returned after all approvals in flight have been answered.
    refused: Option<Status>,
    under_way_bytes: usize,
    answers: FuturesUnordered<BoxFuture<'static, Done>>,
}

impl Course {
    /// Returns the next answer, and finally the terminal error if there is one.
    async fn next(&mut self) -> Option<Result<pb::ApprovalAnswer, Status>> {
        loop {
            let has_room = self.answers.len() < UNDER_WAY_MAX && self.under_way_bytes < UNDER_WAY_BYTES;
            tokio::select! {
                biased;
                Some((answer, bytes)) = self.answers.next() => {
                    self.under_way_bytes -= bytes;
                    return Some(Ok(answer));
                }
                Some(message) = self.messages.next(), if has_room && self.refused.is_none() => {
                    self.refused = message.and_then(|message| self.begin(message).map_err(Status::from)).err();
                }
                else => return self.refused.take().map(Err),
            }
        }
    }

    fn begin(&mut self, message: pb::ApproveStreamRequest) -> Result<(), Failure> {
        if message.approvals.is_empty() || message.approvals.len() > APPROVALS_MAX {
            return Err(invalid("approvals"));
        }
        // Each approval gets the same deadline as a unary call.
        let until = Instant::now() + self.front.call_within();
        for approval in message.approvals {
            let bytes = APPROVAL_BYTES + approval.request.as_ref().map_or(0, |request| request.envelope.len());
            self.under_way_bytes += bytes;
            let (front, number) = (self.front.clone(), approval.number);
            self.answers.push(Box::pin(async move {
                let answered = front.approve(approval.request.map(|request| *request).unwrap_or_default());
                // The cluster continues the saga after a timeout.
                let late = |_| Err(Failure::new(Reason::OutcomeUnknown));
                (told(number, timeout_at(until, answered).await.unwrap_or_else(late)), bytes)
            }));
        }
        Ok(())
    }
}

/// Encodes an answer. Counts refusals here, because the middleware cannot see those inside a stream message.
fn told(number: u64, answered: Answered<pb::ApproveTicketReply>) -> pb::ApprovalAnswer {
    if let Err(failure) = &answered {
        ::metrics::counter!(metrics::REFUSALS, "reason" => failure.reason.name()).increment(1);
    }
    answer(number, answered)
}
