//! History handoff: the calls of the source and the companion, and a watch that resumes on another node.

use std::time::Duration;

use kindred_core::handoff::{Manifest, Timeouts, request_hash};
use kindred_core::id::{RequestId, SessionId};
use kindred_wire::convert::{self, Invalid, raw};
use kindred_wire::nonce;
use kindred_wire::pb::handoff::v1::handoff_client::HandoffClient;
use kindred_wire::pb::handoff::v1::{self as pb, HandoffStatus, State};
use kindred_wire::resend::resend_if_unsent;
use tonic::{Status, Streaming};

use crate::transport::stream_failures::StreamFailures;
use crate::{Client, Error, LinkedDevice, RESIGNS_MAX};

/// Silence after which a watch resumes on another node.
const SILENCE_MAX: Duration = Duration::from_secs(30);

impl Client {
    /// Starts sending history from `source` to `companion`. Send chunks only if the returned status is TRANSFERRING and
    /// names `source`. A timeout of 0 selects its default.
    pub async fn begin_handoff(
        &self,
        source: &LinkedDevice,
        companion: &SessionId,
        manifest: &Manifest,
        timeouts: Timeouts,
        request: RequestId,
    ) -> Result<HandoffStatus, Error> {
        let hash = request_hash::begin(&source.account, companion, manifest, &timeouts);
        let message = || pb::BeginHandoffRequest {
            proof: Some(source.sign(request_hash::METHOD_BEGIN, request, &hash)),
            companion: raw(companion.as_bytes()),
            manifest: Some(convert::handoff::manifest(manifest)),
            timeouts: Some(convert::handoff::timeouts(timeouts)),
            home_region: source.home_region.clone(),
        };
        let call = async |c, r| HandoffClient::new(c).begin_handoff(r).await;
        required(self.signed(&[source.signing()], message, call).await?.status)
    }

    /// Reports that `linked`, the source or the companion, is still working on `attempt`. The companion passes 0 for
    /// `chunks_sent`. Call it every `heartbeat_every_ms`.
    pub async fn handoff_heartbeat(
        &self,
        linked: &LinkedDevice,
        companion: &SessionId,
        attempt: u64,
        chunks_sent: u32,
        request: RequestId,
    ) -> Result<HandoffStatus, Error> {
        let hash = request_hash::progress(&linked.account, companion, attempt, chunks_sent);
        let message = || pb::HeartbeatRequest {
            proof: Some(linked.sign(request_hash::METHOD_HEARTBEAT, request, &hash)),
            companion: raw(companion.as_bytes()),
            attempt,
            chunks_sent,
            home_region: linked.home_region.clone(),
        };
        let call = async |c, r| HandoffClient::new(c).heartbeat(r).await;
        required(self.signed(&[linked.signing()], message, call).await?.status)
    }

    /// Reports that `companion` has stored the first `chunks_acked` chunks. The last chunk completes the handoff.
    pub async fn ack_chunks(
        &self,
        companion: &LinkedDevice,
        attempt: u64,
        chunks_acked: u32,
        request: RequestId,
    ) -> Result<HandoffStatus, Error> {
        let hash = request_hash::progress(&companion.account, &companion.session, attempt, chunks_acked);
        let message = || pb::AckChunksRequest {
            proof: Some(companion.sign(request_hash::METHOD_ACK, request, &hash)),
            attempt,
            chunks_acked,
            home_region: companion.home_region.clone(),
        };
        let call = async |c, r| HandoffClient::new(c).ack_chunks(r).await;
        required(self.signed(&[companion.signing()], message, call).await?.status)
    }

    /// Returns the open handoffs of `linked`, as source or companion. Counts as a heartbeat for each.
    pub async fn resume_handoffs(
        &self,
        linked: &LinkedDevice,
        request: RequestId,
    ) -> Result<Vec<HandoffStatus>, Error> {
        let hash = request_hash::of_session(&linked.account, &linked.session);
        let message = || pb::ResumeHandoffsRequest {
            proof: Some(linked.sign(request_hash::METHOD_RESUME, request, &hash)),
            home_region: linked.home_region.clone(),
        };
        let call = async |c, r| HandoffClient::new(c).resume_handoffs(r).await;
        Ok(self.signed(&[linked.signing()], message, call).await?.handoffs)
    }

    /// Lets `companion` continue without history, whether or not a handoff has begun.
    pub async fn skip_handoff(&self, companion: &LinkedDevice, request: RequestId) -> Result<HandoffStatus, Error> {
        let hash = request_hash::of_session(&companion.account, &companion.session);
        let message = || pb::SkipHandoffRequest {
            proof: Some(companion.sign(request_hash::METHOD_SKIP, request, &hash)),
            home_region: companion.home_region.clone(),
        };
        let call = async |c, r| HandoffClient::new(c).skip_handoff(r).await;
        required(self.signed(&[companion.signing()], message, call).await?.status)
    }

    /// Gives up on `attempt`, as its source or companion. The other side sees `failure`.
    pub async fn fail_handoff(
        &self,
        linked: &LinkedDevice,
        companion: &SessionId,
        attempt: u64,
        failure: &str,
        request: RequestId,
    ) -> Result<HandoffStatus, Error> {
        let hash = request_hash::fail(&linked.account, companion, attempt, failure);
        let message = || pb::FailHandoffRequest {
            proof: Some(linked.sign(request_hash::METHOD_FAIL, request, &hash)),
            companion: raw(companion.as_bytes()),
            attempt,
            failure: failure.to_owned(),
            home_region: linked.home_region.clone(),
        };
        let call = async |c, r| HandoffClient::new(c).fail_handoff(r).await;
        required(self.signed(&[linked.signing()], message, call).await?.status)
    }

    /// Watches the handoff to `companion` as `linked`, which may be any session of the account.
    pub fn watch_handoff(&self, linked: &LinkedDevice, companion: &SessionId, request: RequestId) -> HandoffWatch {
        HandoffWatch {
            client: self.clone(),
            linked: linked.clone(),
            companion: *companion,
            request,
            stream: None,
            node: 0,
            last: None,
            stale: 0,
            failures: StreamFailures::default(),
        }
    }
}

fn required(status: Option<HandoffStatus>) -> Result<HandoffStatus, Error> {
    Ok(status.ok_or(Invalid("status"))?)
}

/// Watches one handoff until it ends, and resumes on another node after a failure.
pub struct HandoffWatch {
    client: Client,
    linked: LinkedDevice,
    companion: SessionId,
    request: RequestId,
    stream: Option<Streaming<pb::WatchHandoffReply>>,
    node: usize,
    last: Option<HandoffStatus>,
    /// Consecutive NONCE_STALE refusals.
    stale: u32,
    failures: StreamFailures,
}

impl HandoffWatch {
    /// Returns the next status, or `None` after the one that ends the attempt. Cancel-safe.
    pub async fn next(&mut self) -> Result<Option<HandoffStatus>, Error> {
        let state = self.last.as_ref().map(HandoffStatus::state);
        if matches!(state, Some(State::Completed | State::Skipped | State::Failed | State::Expired)) {
            return Ok(None);
        }
        loop {
            let failure = match self.receive().await {
                Ok(reply) => {
                    self.stale = 0;
                    self.failures.record_message();
                    let status = required(reply.status)?;
                    // A watch that resumes during an outage does not know the state.
                    self.last = Some(match self.last.take() {
                        Some(last) if status.state() == State::Unspecified => {
                            HandoffStatus { stall: status.stall, ..last }
                        }
                        _ => status,
                    });
                    return Ok(self.last.clone());
                }
                Err(failure) => failure,
            };
            self.stream = None;
            match nonce::from_status(&failure).filter(|_| self.stale < RESIGNS_MAX) {
                Some(nonce) => {
                    self.stale += 1;
                    self.linked.signing().store_nonce(&nonce);
                }
                None => self.client.resume(self.node, &mut self.failures, failure).await?,
            }
        }
    }

    /// Reads one message, opening the stream if necessary.
    async fn receive(&mut self) -> Result<pb::WatchHandoffReply, Status> {
        // Nodes repeat the status, so a longer silence means that the node is unreachable.
        let timeout = self.client.retry_policy.attempt.max(SILENCE_MAX);
        let message = async {
            if self.stream.is_none() {
                self.stream = Some(self.open().await?);
            }
            match &mut self.stream {
                Some(stream) => stream.message().await,
                None => Ok(None),
            }
        };
        let message = tokio::time::timeout(timeout, message).await;
        let message = message.map_err(|_| Status::deadline_exceeded("the watch timed out"))??;
        message.ok_or_else(|| Status::unavailable("the watch ended early"))
    }

    async fn open(&mut self) -> Result<Streaming<pb::WatchHandoffReply>, Status> {
        self.client.prepare_nonce(&[self.linked.signing()]).await;
        let (node, channel) = self.client.channel();
        self.node = node;
        let hash = request_hash::of_session(&self.linked.account, &self.companion);
        let request = pb::WatchHandoffRequest {
            proof: Some(self.linked.sign(request_hash::METHOD_WATCH, self.request, &hash)),
            companion: raw(self.companion.as_bytes()),
            home_region: self.linked.home_region.clone(),
        };
        let open = || async { HandoffClient::new(channel.clone()).watch_handoff(request.clone()).await };
        let reply = resend_if_unsent(open).await?;
        if let Some(nonce) = nonce::from_reply(reply.metadata()) {
            self.linked.signing().store_nonce(&nonce);
        }
        Ok(reply.into_inner())
    }
}
