//! Builds a handoff's status from a reading, and attributes its stall.

use kindred_core::handoff::{Handoff, Side, Stall, State, stall_before_begin};
use kindred_core::id::SessionId;
use kindred_core::limits::{HANDOFF_FIRST_HEARTBEAT_MS, SHARD_TIME_STEP_MS_MAX};
use kindred_core::model::Session;
use kindred_core::mutant;
use kindred_wire::convert;
use kindred_wire::convert::raw;
use kindred_wire::pb::handoff::v1 as pb;
use kindred_wire::pb::handoff::v1::{HandoffStatus, NextStep, Party};
use kindred_wire::reason::Reason;
use kindred_wire::status::Failure;

use super::reading::Reading;
use crate::health::OIDC_PLATFORM;

/// Silence that an outage excuses. Shard time stops without a leader, but may take a step on either side of the gap.
const OUTAGE_EXCUSES_MS: u64 = 2 * SHARD_TIME_STEP_MS_MAX;

impl Reading {
    /// The status of the handoff to `companion`. Fails if there is neither a handoff nor such a live session.
    pub(super) fn status(&self, companion: &SessionId) -> Result<HandoffStatus, Failure> {
        let status = match (self.current(companion), self.session(companion)) {
            (Some(handoff), _) => status_of(&handoff, self.now_ms),
            (None, Some(session)) => HandoffStatus {
                source: session.linked_by.map(|source| raw(source.as_bytes())).unwrap_or_default(),
                state: pb::State::NotStarted.into(),
                ..unknown_status(companion)
            },
            (None, None) => return Err(Failure::new(Reason::SessionUnknown)),
        };
        let stall = match status.state() {
            pb::State::NotStarted | pb::State::Transferring => self.open_stall(companion),
            _ => self.stall_at(companion, self.now_ms).map(side_stall),
        };
        Ok(HandoffStatus { stall, ..status })
    }

    /// The stored handoff with this node's buffered reports.
    pub(super) fn current(&self, companion: &SessionId) -> Option<Handoff> {
        let mut handoff = self.stored.iter().find(|handoff| handoff.companion == *companion)?.clone();
        for report in &self.buffered {
            handoff.record(report, self.now_ms);
        }
        if let Some(recovered_ms) = self.recovered_ms {
            handoff.excuse_silence(OUTAGE_EXCUSES_MS, recovered_ms);
        }
        Some(handoff)
    }

    fn open_stall(&self, companion: &SessionId) -> Option<pb::Stall> {
        if !self.is_writable {
            return self.stall_at(companion, self.now_ms).map(|_| server_stall(0));
        }
        let stall = self.stall_at(companion, self.committed_ms)?;
        Some(side_stall(Stall { silent_ms: stall.silent_ms + self.now_ms.saturating_sub(self.committed_ms), ..stall }))
    }

    pub(super) fn stall_at(&self, companion: &SessionId, at_ms: u64) -> Option<Stall> {
        match self.current(companion) {
            Some(handoff) => handoff.stall(at_ms),
            None => {
                stall_before_begin(self.session(companion).filter(|it| it.device.platform != OIDC_PLATFORM)?, at_ms)
            }
        }
    }

    fn session(&self, id: &SessionId) -> Option<&Session> {
        self.account.live_sessions().find(|session| session.id == *id)
    }
}

/// A status that says nothing about the handoff.
pub(super) fn unknown_status(companion: &SessionId) -> HandoffStatus {
    let heartbeat_every_ms = HANDOFF_FIRST_HEARTBEAT_MS / 2;
    HandoffStatus { companion: raw(companion.as_bytes()), heartbeat_every_ms, ..HandoffStatus::default() }
}

/// The status without its stall.
fn status_of(handoff: &Handoff, now_ms: u64) -> HandoffStatus {
    let (failed_by, failure) = match &handoff.state {
        State::Failed { by, failure } => (party(*by), failure.clone()),
        _ => (Party::Unspecified, String::new()),
    };
    let state = match handoff.state {
        State::Transferring => pb::State::Transferring,
        State::Completed => pb::State::Completed,
        State::Skipped => pb::State::Skipped,
        State::Failed { .. } => pb::State::Failed,
        State::Expired(_) => pb::State::Expired,
    };
    HandoffStatus {
        companion: raw(handoff.companion.as_bytes()),
        source: handoff.source.map(|source| raw(source.as_bytes())).unwrap_or_default(),
        attempt: handoff.attempt,
        state: state.into(),
        manifest: (handoff.attempt > 0).then(|| convert::handoff::manifest(&handoff.manifest)),
        chunks_sent: handoff.chunks_sent,
        chunks_acked: handoff.chunks_acked,
        stall: None,
        failed_by: failed_by.into(),
        failure,
        expires_in_ms: if handoff.is_open() { handoff.due_ms.saturating_sub(now_ms) } else { 0 },
        heartbeat_every_ms: handoff.heartbeat_every_ms(),
    }
}

fn party(side: Side) -> Party {
    match side {
        Side::Source => Party::Source,
        Side::Companion => Party::Companion,
    }
}

fn side_stall(Stall { owner, silent_ms }: Stall) -> pb::Stall {
    let (next_step, advice) = match owner {
        Side::Source => {
            (NextStep::OpenSourceDevice, "open the app on the device that sends the history, and keep it online")
        }
        Side::Companion => {
            (NextStep::OpenCompanionDevice, "open the app on the device that receives the history, and keep it online")
        }
    };
    pb::Stall { owner: party(owner).into(), silent_ms, next_step: next_step.into(), advice: advice.into() }
}

pub(super) fn server_stall(silent_ms: u64) -> pb::Stall {
    mutant! { if crate::mutants::blames_source() { return side_stall(Stall { owner: Side::Source, silent_ms }) } }
    let advice = "the service is unavailable; wait, and do not link the device again".into();
    pb::Stall { owner: Party::Server.into(), silent_ms, next_step: NextStep::WaitForServer.into(), advice }
}
