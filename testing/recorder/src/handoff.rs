//! Recorded history handoff calls. They return statuses as the history has them.

use kindred_check::{Answer, HandoffLimits, HandoffState, HandoffStatus, Operation, Party};
use kindred_client::{Error, HandoffWatch, LinkedDevice};
use kindred_core::handoff::{Manifest, Timeouts};
use kindred_core::id::{RequestId, SessionId, hex};
use kindred_wire::pb::handoff::v1 as pb;

use crate::RecordingClient;

const CHUNK_BYTES: u64 = 64 * 1024;

impl RecordingClient<'_> {
    /// Without `limits`, leaves them to the server's defaults.
    pub async fn begin_handoff(
        self,
        source: &LinkedDevice,
        companion: &SessionId,
        chunks: u32,
        limits: Option<HandoffLimits>,
        request: RequestId,
    ) -> Result<HandoffStatus, Error> {
        let (account, session) = ids(source);
        let timeouts =
            limits.map_or_else(Timeouts::default, |HandoffLimits { first_heartbeat_ms, stall_ms, total_ms }| {
                Timeouts { first_heartbeat_ms, stall_ms, total_ms }
            });
        let limits = limits.unwrap_or_default();
        let op = Operation::BeginHandoff { account, session, companion: companion.to_string(), limits };
        let references = vec![b"opaque to the cluster".to_vec()];
        let manifest = Manifest { chunks, total_bytes: u64::from(chunks) * CHUNK_BYTES, references };
        self.handoff_call(op, self.client.begin_handoff(source, companion, &manifest, timeouts, request)).await
    }

    pub async fn handoff_heartbeat(
        self,
        device: &LinkedDevice,
        (companion, attempt): (&SessionId, u64),
        chunks_sent: u32,
        request: RequestId,
    ) -> Result<HandoffStatus, Error> {
        let (account, session) = ids(device);
        let op = Operation::HandoffHeartbeat { account, session, companion: companion.to_string(), attempt };
        self.handoff_call(op, self.client.handoff_heartbeat(device, companion, attempt, chunks_sent, request)).await
    }

    pub async fn ack_chunks(
        self,
        companion: &LinkedDevice,
        attempt: u64,
        chunks_acked: u32,
        request: RequestId,
    ) -> Result<HandoffStatus, Error> {
        let (account, session) = ids(companion);
        let op = Operation::AckChunks { account, session, attempt };
        self.handoff_call(op, self.client.ack_chunks(companion, attempt, chunks_acked, request)).await
    }

    pub async fn resume_handoffs(self, device: &LinkedDevice, request: RequestId) -> Result<Vec<HandoffStatus>, Error> {
        let (account, session) = ids(device);
        let call = async { Ok(self.client.resume_handoffs(device, request).await?.iter().map(status).collect()) };
        let record = |open: &Vec<HandoffStatus>| answer(open);
        self.attempt(Operation::ResumeHandoffs { account, session }, call, record).await
    }

    pub async fn skip_handoff(self, companion: &LinkedDevice, request: RequestId) -> Result<HandoffStatus, Error> {
        let (account, session) = ids(companion);
        let op = Operation::SkipHandoff { account, session };
        self.handoff_call(op, self.client.skip_handoff(companion, request)).await
    }

    pub async fn fail_handoff(
        self,
        device: &LinkedDevice,
        (companion, attempt): (&SessionId, u64),
        request: RequestId,
    ) -> Result<HandoffStatus, Error> {
        let (account, session) = ids(device);
        let op = Operation::FailHandoff { account, session, companion: companion.to_string(), attempt };
        self.handoff_call(op, self.client.fail_handoff(device, companion, attempt, "out of storage", request)).await
    }

    async fn handoff_call(
        self,
        op: Operation,
        call: impl Future<Output = Result<pb::HandoffStatus, Error>>,
    ) -> Result<HandoffStatus, Error> {
        let call = async { call.await.map(|reply| status(&reply)) };
        self.attempt(op, call, |status| answer(std::slice::from_ref(status))).await
    }
}

/// Records a handoff watch. The wait for each status is one operation in the history.
pub struct HandoffWatcher<'a> {
    caller: RecordingClient<'a>,
    op: Operation,
    watch: HandoffWatch,
}

impl<'a> HandoffWatcher<'a> {
    pub fn new(caller: RecordingClient<'a>, device: &LinkedDevice, companion: &SessionId, request: RequestId) -> Self {
        let op = Operation::WatchHandoff { account: device.account.to_string(), companion: companion.to_string() };
        Self { caller, op, watch: caller.client.watch_handoff(device, companion, request) }
    }

    /// Waits for the next status. Returns `None` after the one that ends the attempt.
    pub async fn next(&mut self) -> Result<Option<HandoffStatus>, Error> {
        let watch = &mut self.watch;
        let call = async { Ok(watch.next().await?.as_ref().map(status)) };
        self.caller.attempt(self.op.clone(), call, |status: &Option<HandoffStatus>| answer(status.as_slice())).await
    }
}

/// The device's account and session.
fn ids(device: &LinkedDevice) -> (String, String) {
    (device.account.to_string(), device.session.to_string())
}

fn answer(handoffs: &[HandoffStatus]) -> Answer {
    Answer { handoffs: handoffs.to_vec(), ..Answer::default() }
}

fn status(reply: &pb::HandoffStatus) -> HandoffStatus {
    HandoffStatus {
        companion: hex(&reply.companion),
        source: hex(&reply.source),
        attempt: reply.attempt,
        state: match reply.state() {
            pb::State::Unspecified => HandoffState::Unknown,
            pb::State::NotStarted => HandoffState::NotStarted,
            pb::State::Transferring => HandoffState::Transferring,
            pb::State::Completed => HandoffState::Completed,
            pb::State::Skipped => HandoffState::Skipped,
            pb::State::Failed => HandoffState::Failed,
            pb::State::Expired => HandoffState::Expired,
        },
        chunks: reply.manifest.as_ref().map_or(0, |manifest| manifest.chunks),
        chunks_sent: reply.chunks_sent,
        chunks_acked: reply.chunks_acked,
        stalled_by: reply.stall.as_ref().and_then(|stall| match stall.owner() {
            pb::Party::Source => Some(Party::Source),
            pb::Party::Companion => Some(Party::Companion),
            pb::Party::Server => Some(Party::Server),
            pb::Party::Unspecified => None,
        }),
        expires_in_ms: reply.expires_in_ms,
    }
}
