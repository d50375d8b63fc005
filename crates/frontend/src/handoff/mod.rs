//! The `Handoff` service. See `docs/design/pairing.md`.
//!
//! ```text
//!   Begin, Skip, Fail ──────────────► signed command ─────────────────────────────► shard
//!   Heartbeat, Ack, Resume ─verify─┬► urgent: written before the reply ───────────► shard
//!                                  └► buffer ─► one command per shard and batch ──► shard
//!   every status = a linearizable read + this node's buffer
//! ```
//!
//! **Invariant:** a heartbeat is buffered only while its side is far from stalling, so that neither the delay nor the
//! loss of the buffer makes a healthy side look stalled.

mod buffer;
mod reading;
mod reports;
mod status;
pub(crate) mod summary;
mod watch;

use std::sync::Arc;

use kindred_core::handoff::request_hash::{self, METHOD_ACK, METHOD_HEARTBEAT, METHOD_RESUME};
use kindred_core::handoff::{HandoffStep, Report, Side};
use kindred_core::id::SessionId;
use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::query::handoffs::Selector;
use kindred_wire::convert;
use kindred_wire::convert::handoff::{decode_manifest, decode_timeouts};
use kindred_wire::pb::handoff::v1 as pb;
use kindred_wire::pb::handoff::v1::HandoffStatus;
use kindred_wire::reason::Reason;
use kindred_wire::status::Failure;
use tonic::{Request, Response, Status};

use self::reading::{Call, Caller, Reader, after_write};
use self::reports::ReportWriter;
use self::watch::HandoffWatcher;
use crate::request::reply::{NonceResult, invalid, reply};
use crate::routing::accounts::AccountRouter;
use crate::subsystems::Subsystems;

type RpcResult<T> = Result<Response<T>, Status>;

pub(crate) struct HandoffService {
    accounts: Arc<AccountRouter>,
    reader: Reader,
    watcher: Arc<HandoffWatcher>,
    writer: Arc<ReportWriter>,
}

#[tonic::async_trait]
impl pb::handoff_server::Handoff for HandoffService {
    type WatchHandoffStream = watch::StatusStream;

    async fn begin_handoff(&self, request: Request<pb::BeginHandoffRequest>) -> RpcResult<pb::BeginHandoffReply> {
        let pb::BeginHandoffRequest { proof, companion, manifest, timeouts, home_region } = request.into_inner();
        let caller = Caller::decode(proof, home_region)?;
        let companion = companion_id(&companion)?;
        if companion == caller.session {
            return Err(invalid("companion").into());
        }
        let manifest = decode_manifest(manifest.ok_or_else(|| invalid("manifest"))?);
        let step = HandoffStep::Begin { manifest, timeouts: decode_timeouts(timeouts.unwrap_or_default()) };
        let (status, nonce) = self.step(caller, companion, step).await?;
        reply(Ok((pb::BeginHandoffReply { status: Some(status) }, nonce)))
    }

    async fn heartbeat(&self, request: Request<pb::HeartbeatRequest>) -> RpcResult<pb::HeartbeatReply> {
        let pb::HeartbeatRequest { proof, companion, attempt, chunks_sent, home_region } = request.into_inner();
        let caller = Caller::decode(proof, home_region)?;
        let companion = companion_id(&companion)?;
        if companion == caller.session && chunks_sent != 0 {
            return Err(invalid("chunks_sent").into());
        }
        let (status, nonce) = self.progress(caller, METHOD_HEARTBEAT, companion, attempt, chunks_sent).await?;
        reply(Ok((pb::HeartbeatReply { status: Some(status) }, nonce)))
    }

    async fn ack_chunks(&self, request: Request<pb::AckChunksRequest>) -> RpcResult<pb::AckChunksReply> {
        let pb::AckChunksRequest { proof, attempt, chunks_acked, home_region } = request.into_inner();
        let caller = Caller::decode(proof, home_region)?;
        let companion = caller.session;
        let (status, nonce) = self.progress(caller, METHOD_ACK, companion, attempt, chunks_acked).await?;
        reply(Ok((pb::AckChunksReply { status: Some(status) }, nonce)))
    }

    async fn resume_handoffs(&self, request: Request<pb::ResumeHandoffsRequest>) -> RpcResult<pb::ResumeHandoffsReply> {
        let pb::ResumeHandoffsRequest { proof, home_region } = request.into_inner();
        reply(self.resume(Caller::decode(proof, home_region)?).await)
    }

    async fn skip_handoff(&self, request: Request<pb::SkipHandoffRequest>) -> RpcResult<pb::SkipHandoffReply> {
        let pb::SkipHandoffRequest { proof, home_region } = request.into_inner();
        let caller = Caller::decode(proof, home_region)?;
        let companion = caller.session;
        let (status, nonce) = self.step(caller, companion, HandoffStep::Skip).await?;
        reply(Ok((pb::SkipHandoffReply { status: Some(status) }, nonce)))
    }

    async fn fail_handoff(&self, request: Request<pb::FailHandoffRequest>) -> RpcResult<pb::FailHandoffReply> {
        let pb::FailHandoffRequest { proof, companion, attempt, failure, home_region } = request.into_inner();
        let caller = Caller::decode(proof, home_region)?;
        let companion = companion_id(&companion)?;
        let (status, nonce) = self.step(caller, companion, HandoffStep::Fail { attempt, failure }).await?;
        reply(Ok((pb::FailHandoffReply { status: Some(status) }, nonce)))
    }

    async fn watch_handoff(&self, request: Request<pb::WatchHandoffRequest>) -> RpcResult<watch::StatusStream> {
        let pb::WatchHandoffRequest { proof, companion, home_region } = request.into_inner();
        let caller = Caller::decode(proof, home_region)?;
        let companion = companion_id(&companion)?;
        reply(self.watcher.clone().watch(caller, companion).await)
    }
}

impl HandoffService {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        let buffer = Arc::default();
        let writer = Arc::new(ReportWriter::new(shared, &buffer));
        Self {
            accounts: shared.accounts.clone(),
            reader: Reader::new(shared, &buffer),
            watcher: Arc::new(HandoffWatcher::new(shared, &buffer, &writer)),
            writer,
        }
    }

    /// Commits a signed command and returns the status after it.
    async fn step(&self, caller: Caller, companion: SessionId, step: HandoffStep) -> NonceResult<HandoffStatus> {
        if let Some(field) = step.invalid_field() {
            return Err(invalid(field));
        }
        let (method, arguments) = request_hash::of_step(&caller.account, &companion, &step);
        let submission =
            caller.signed.submission(Command::Handoff { account: caller.account.clone(), companion, step });
        self.accounts.submit(&caller.account, &caller.hint, submission).await?;
        // A leader returns a stored reply without verifying the proof, so verify it before revealing the status.
        let call = Call { caller, method, arguments, selector: Selector::To(companion) };
        let (reading, nonce) = self.reader.authenticate(&call).await.map_err(after_write)?;
        Ok((self.writer.confirm_stalls(&call, reading).await.status(&companion)?, nonce))
    }

    /// Handles Heartbeat and AckChunks. `chunks` is the progress of the caller's side.
    async fn progress(
        &self,
        caller: Caller,
        method: &'static str,
        companion: SessionId,
        attempt: u64,
        chunks: u32,
    ) -> NonceResult<HandoffStatus> {
        let arguments = request_hash::progress(&caller.account, &companion, attempt, chunks);
        let call = Call { caller, method, arguments, selector: Selector::To(companion) };
        let (mut reading, nonce) = self.reader.authenticate(&call).await?;
        if let Some(handoff) = reading.stored.iter().find(|handoff| handoff.accepts(attempt)) {
            let side = handoff.side_of(&call.caller.session).ok_or_else(|| Failure::new(Reason::CallerNotAllowed))?;
            let mut report = Report::heartbeat(&call.caller.account, handoff, side, reading.now_ms);
            let (progress, field) = match side {
                Side::Source => (&mut report.chunks_sent, "chunks_sent"),
                Side::Companion => (&mut report.chunks_acked, "chunks_acked"),
            };
            if chunks > handoff.manifest.chunks {
                return Err(
                    invalid(field).expecting(format!("at most {}, as in the manifest", handoff.manifest.chunks))
                );
            }
            *progress = chunks;
            reading = self.writer.record(&call, reading, vec![(side, report)]).await?;
        }
        let mut status = self.writer.confirm_stalls(&call, reading).await.status(&companion)?;
        if let Some(manifest) = &mut status.manifest {
            manifest.references.clear();
        }
        Ok((status, nonce))
    }

    async fn resume(&self, caller: Caller) -> NonceResult<pb::ResumeHandoffsReply> {
        let arguments = request_hash::of_session(&caller.account, &caller.session);
        let session = caller.session;
        let call = Call { caller, method: METHOD_RESUME, arguments, selector: Selector::OpenFor(session) };
        let (reading, nonce) = self.reader.authenticate(&call).await?;
        let heartbeats = reading.stored.iter().filter_map(|handoff| {
            let side = handoff.side_of(&session)?;
            Some((side, Report::heartbeat(&call.caller.account, handoff, side, reading.now_ms)))
        });
        let heartbeats = heartbeats.collect();
        let reading = self.writer.record(&call, reading, heartbeats).await?;
        let reading = self.writer.confirm_stalls(&call, reading).await;
        let handoffs = reading.stored.iter().map(|handoff| reading.status(&handoff.companion));
        Ok((pb::ResumeHandoffsReply { handoffs: handoffs.collect::<Result<_, _>>()? }, nonce))
    }
}

fn companion_id(bytes: &[u8]) -> Result<SessionId, Failure> {
    Ok(convert::session_id(bytes, "companion")?)
}
