//! The method names and argument hashes of the handoff calls. See [`crate::request_hash`].

use super::{HandoffStep, Manifest, Timeouts};
use crate::crypto::canonical::{Canonical, TAG_ARGUMENTS};
use crate::id::{AccountId, Digest, SessionId};

/// The method name in a proof for `BeginHandoff`.
pub const METHOD_BEGIN: &str = "kindred.handoff.v1.Handoff/BeginHandoff";
/// The method name in a proof for `Heartbeat`.
pub const METHOD_HEARTBEAT: &str = "kindred.handoff.v1.Handoff/Heartbeat";
/// The method name in a proof for `AckChunks`.
pub const METHOD_ACK: &str = "kindred.handoff.v1.Handoff/AckChunks";
/// The method name in a proof for `ResumeHandoffs`.
pub const METHOD_RESUME: &str = "kindred.handoff.v1.Handoff/ResumeHandoffs";
/// The method name in a proof for `SkipHandoff`.
pub const METHOD_SKIP: &str = "kindred.handoff.v1.Handoff/SkipHandoff";
/// The method name in a proof for `FailHandoff`.
pub const METHOD_FAIL: &str = "kindred.handoff.v1.Handoff/FailHandoff";
/// The method name in a proof for `WatchHandoff`.
pub const METHOD_WATCH: &str = "kindred.handoff.v1.Handoff/WatchHandoff";

/// The method and argument hash that a proof for `step` must cover.
pub fn of_step(account: &AccountId, companion: &SessionId, step: &HandoffStep) -> (&'static str, Digest) {
    match step {
        HandoffStep::Begin { manifest, timeouts } => (METHOD_BEGIN, begin(account, companion, manifest, timeouts)),
        HandoffStep::Skip => (METHOD_SKIP, of_session(account, companion)),
        HandoffStep::Fail { attempt, failure } => (METHOD_FAIL, fail(account, companion, *attempt, failure)),
    }
}

/// Hashes the arguments of BeginHandoff: account, companion, chunks, total bytes, the three timeouts, each reference.
pub fn begin(account: &AccountId, companion: &SessionId, manifest: &Manifest, timeouts: &Timeouts) -> Digest {
    let bytes = fields(account, companion).u64(manifest.chunks.into()).u64(manifest.total_bytes);
    let bytes = bytes.u64(timeouts.first_heartbeat_ms).u64(timeouts.stall_ms).u64(timeouts.total_ms);
    manifest.references.iter().fold(bytes, |bytes, reference| bytes.bytes(reference)).digest()
}

/// Hashes the arguments of Heartbeat and AckChunks: account, companion, attempt, chunks sent or acknowledged.
pub fn progress(account: &AccountId, companion: &SessionId, attempt: u64, chunks: u32) -> Digest {
    fields(account, companion).u64(attempt).u64(chunks.into()).digest()
}

/// Hashes the arguments of FailHandoff: account, companion, attempt, failure.
pub fn fail(account: &AccountId, companion: &SessionId, attempt: u64, failure: &str) -> Digest {
    fields(account, companion).u64(attempt).bytes(failure.as_bytes()).digest()
}

/// Hashes the arguments of ResumeHandoffs and SkipHandoff (the caller's session) and of WatchHandoff (the companion).
pub fn of_session(account: &AccountId, session: &SessionId) -> Digest {
    fields(account, session).digest()
}

fn fields(account: &AccountId, session: &SessionId) -> Canonical {
    Canonical::new(TAG_ARGUMENTS).bytes(account.as_bytes()).bytes(session.as_bytes())
}
