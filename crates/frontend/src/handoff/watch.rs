//! `WatchHandoff`: streams a handoff's status until it ends, with a SERVER stall while the shard does not answer.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use kindred_core::env::Env;
use kindred_core::handoff::request_hash::{self, METHOD_WATCH};
use kindred_core::id::{SessionId, ShardId};
use kindred_core::outcome::Aggregate;
use kindred_core::state_machine::query::handoffs::Selector;
use kindred_wire::pb::handoff::v1 as pb;
use kindred_wire::pb::handoff::v1::{HandoffStatus, State};
use kindred_wire::reason::Reason;
use kindred_wire::status::{Failure, WHY};
use tonic::Status;

use super::buffer::{ReportBuffer, Subscription};
use super::reading::{Call, Caller, Reader, Reading};
use super::reports::ReportWriter;
use super::status::{server_stall, unknown_status};
use crate::request::reply::NonceResult;
use crate::routing::ShardRouter;
use crate::subsystems::Subsystems;

pub(crate) type StatusStream = BoxStream<'static, Result<pb::WatchHandoffReply, Status>>;

/// How often the handoff is read without a notification, which is how an outage is noticed.
const POLL_INTERVAL_MS: u64 = 2_000;
/// Least time between reads that wait for a stall, and between those during an outage.
const RETRY_MS: u64 = 200;
/// An unchanged status is repeated after this long, so that clients and proxies can tell a live stream from a dead one.
const REPEAT_MS: u64 = 10_000;
/// After an outage of this length the stream fails, so that the caller tries a node that may be better connected.
const OUTAGE_MS_MAX: u64 = 30_000;

struct HandoffWatch {
    watcher: Arc<HandoffWatcher>,
    call: Call,
    companion: SessionId,
    subscription: Subscription,
    /// The shard that last answered. `None` until the proof has been checked against a linearizable read.
    shard: Option<ShardId>,
    /// The latest status, which has been sent.
    status: HandoffStatus,
    sent_ms: u64,
    /// When the shard last answered, or the watch began.
    answered_ms: u64,
}

/// Starts watches, and holds what they share.
pub(super) struct HandoffWatcher {
    env: Env,
    router: Arc<ShardRouter>,
    buffer: Arc<ReportBuffer>,
    reader: Reader,
    writer: Arc<ReportWriter>,
}

impl HandoffWatcher {
    pub(super) fn new(shared: &Subsystems, buffer: &Arc<ReportBuffer>, writer: &Arc<ReportWriter>) -> Self {
        Self {
            env: shared.env.clone(),
            router: shared.router.clone(),
            buffer: buffer.clone(),
            reader: Reader::new(shared, buffer),
            writer: writer.clone(),
        }
    }

    pub(super) async fn watch(self: Arc<Self>, caller: Caller, companion: SessionId) -> NonceResult<StatusStream> {
        let arguments = request_hash::of_session(&caller.account, &companion);
        let now_ms = self.env.clock.monotonic_ms();
        let subscription = self.buffer.subscribe(&caller.account, companion);
        let call = Call { caller, method: METHOD_WATCH, arguments, selector: Selector::To(companion) };
        let status = HandoffStatus { stall: Some(server_stall(0)), ..unknown_status(&companion) };
        let mut watch = HandoffWatch {
            watcher: self,
            call,
            companion,
            subscription,
            shard: None,
            status,
            sent_ms: now_ms,
            answered_ms: now_ms,
        };
        let nonce = match watch.watcher.reader.authenticate(&watch.call).await {
            Ok((reading, nonce)) => {
                watch.status = watch.accept(reading).await?.0;
                nonce
            }
            Err(outage) if outage.retry_after_ms.is_some() => {
                watch.watcher.reader.authenticate_locally(&watch.call, outage).await?
            }
            Err(failure) => return Err(failure),
        };
        let first = futures::stream::iter([Ok::<_, Failure>(watch.status.clone())]);
        let rest = futures::stream::try_unfold(watch, |mut watch| async move {
            if matches!(watch.status.state(), State::Completed | State::Skipped | State::Failed | State::Expired) {
                return Ok::<_, Failure>(None);
            }
            watch.status = watch.next().await?;
            watch.sent_ms = watch.now_ms();
            Ok(Some((watch.status.clone(), watch)))
        });
        let reply = |status| pb::WatchHandoffReply { status: Some(status) };
        Ok((first.chain(rest).map(move |status| status.map(reply).map_err(Status::from)).boxed(), nonce))
    }
}

impl HandoffWatch {
    /// Waits for a status that is worth sending.
    async fn next(&mut self) -> Result<HandoffStatus, Failure> {
        loop {
            // Subscribe before reading, or a change in between would be missed.
            let aggregate = Aggregate::Account(self.call.caller.account.clone());
            let changed =
                self.shard.map(|shard| self.watcher.router.shards().changed(shard, aggregate, POLL_INTERVAL_MS));
            let (status, wait_ms) = match self.read().await {
                Ok(reading) => self.accept(reading).await?,
                Err(failure) => {
                    let silent_ms = self.now_ms().saturating_sub(self.answered_ms);
                    if failure.retry_after_ms.is_none() || (silent_ms >= OUTAGE_MS_MAX && self.is_in_outage()) {
                        return Err(failure);
                    }
                    (HandoffStatus { stall: Some(server_stall(silent_ms)), ..self.status.clone() }, RETRY_MS)
                }
            };
            if without_clocks(&status) != without_clocks(&self.status) || self.now_ms() >= self.sent_ms + REPEAT_MS {
                return Ok(status);
            }
            let changed = changed.unwrap_or_else(|| Box::pin(std::future::pending()));
            tokio::select! {
                biased;
                () = changed => {}
                () = self.subscription.changed() => {}
                () = tokio::time::sleep(Duration::from_millis(wait_ms)) => {}
            }
        }
    }

    async fn read(&self) -> Result<Reading, Failure> {
        match self.shard {
            Some(_) => self.watcher.reader.read(&self.call).await,
            None => Ok(self.watcher.reader.authenticate(&self.call).await?.0),
        }
    }

    /// Returns the status in `reading`, and how long it can stay the same without a notification.
    async fn accept(&mut self, reading: Reading) -> Result<(HandoffStatus, u64), Failure> {
        self.call.caller.hint = self.watcher.router.region_name(reading.home);
        let reading = self.watcher.writer.confirm_stalls(&self.call, reading).await;
        // The error is retryable, so that a device which has rotated its own key signs again with the new one.
        if !self.watcher.reader.is_signed(&self.call, &reading.account) {
            let why = "the session's device key has been replaced; watch again with the current key";
            return Err(Failure::new(Reason::ShardUnavailable).with(WHY, why).with("reconnect", "now"));
        }
        (self.shard, self.answered_ms) = (Some(reading.shard), self.now_ms());
        let stalls_ms =
            reading.current(&self.companion).and_then(|handoff| handoff.next_stall_ms(reading.committed_ms));
        let wait_ms = stalls_ms.map_or(POLL_INTERVAL_MS, |at_ms| at_ms.saturating_sub(reading.now_ms));
        Ok((reading.status(&self.companion)?, wait_ms.clamp(RETRY_MS, POLL_INTERVAL_MS)))
    }

    /// Whether the caller has been told that the server is the cause.
    fn is_in_outage(&self) -> bool {
        self.status.stall.as_ref().is_some_and(|stall| stall.owner() == pb::Party::Server)
    }

    fn now_ms(&self) -> u64 {
        self.watcher.env.clock.monotonic_ms()
    }
}

/// The status without the fields that change merely because time passes.
fn without_clocks(status: &HandoffStatus) -> HandoffStatus {
    let stall = status.stall.clone().map(|stall| pb::Stall { silent_ms: 0, ..stall });
    HandoffStatus { stall, expires_in_ms: 0, ..status.clone() }
}
