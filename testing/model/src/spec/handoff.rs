//! History handoffs. They never change the session set (I12), and within an attempt they only move forwards (I29).

use kindred_core::handoff::{Handoff, HandoffStep, Liveness, Manifest, Report, Side, Stall, State, Timeouts};
use kindred_core::id::SessionId;
use kindred_core::model::{Rejection, Tombstone};
use kindred_core::outcome::{Outcome, Reply};
use kindred_core::state_machine::command::Principal;

use super::time::{DAY_MS, HOUR_MS};
use super::{Account, Model, Step, require};

const DEFAULTS: Timeouts = Timeouts { first_heartbeat_ms: 20_000, stall_ms: 120_000, total_ms: HOUR_MS };
const ENDED_KEPT_MS: u64 = DAY_MS;

impl Account {
    pub(super) fn hand_off(&mut self, step: &Step<'_>, companion: SessionId, what: &HandoffStep) -> Reply {
        let device = self.require_device(self.caller(&step.invocation.principal)?)?;
        let now_ms = step.now();
        let mut current = self.handoffs.get(&companion).cloned();
        current.iter_mut().for_each(|handoff| expire_if_due(handoff, now_ms));
        match what {
            HandoffStep::Begin { manifest, timeouts } => {
                self.live_session(companion).ok_or(Rejection::SessionUnknown)?;
                require(device.id != companion, Rejection::CallerNotAllowed)?;
                if current.as_ref().is_none_or(|handoff| may_begin_again(handoff, device.id, now_ms)) {
                    let attempt = current.map_or(1, |handoff| handoff.attempt + 1);
                    let handoff = new_attempt(Some(device.id), companion, *timeouts, now_ms);
                    current = Some(Handoff { attempt, manifest: manifest.clone(), ..handoff });
                }
            }
            HandoffStep::Skip => {
                require(device.id == companion, Rejection::CallerNotAllowed)?;
                let handoff = current.get_or_insert(new_attempt(device.linked_by, companion, DEFAULTS, now_ms));
                if !matches!(handoff.state, State::Completed | State::Skipped) {
                    end(handoff, State::Skipped, now_ms);
                }
            }
            HandoffStep::Fail { attempt, failure } => {
                if let Some(handoff) = current.as_mut().filter(|handoff| is_running(handoff, *attempt)) {
                    require(device.id == companion || Some(device.id) == handoff.source, Rejection::CallerNotAllowed)?;
                    let by = if device.id == companion { Side::Companion } else { Side::Source };
                    end(handoff, State::Failed { by, failure: failure.clone() }, now_ms);
                }
            }
        }
        self.handoffs.extend(current.map(|handoff| (companion, handoff)));
        Ok(Outcome::Done)
    }

    /// A handoff fails when the session of either side ends.
    pub(super) fn end_handoffs(&mut self, now_ms: u64, ended: &[Tombstone]) {
        let has_ended = |id: Option<SessionId>| ended.iter().any(|tombstone| Some(tombstone.session.id) == id);
        let live = self.ids(|_| true);
        for handoff in self.handoffs.values_mut().filter(|_| !ended.is_empty()) {
            let by = if has_ended(Some(handoff.companion)) {
                handoff.manifest.references.clear();
                Side::Companion
            } else if live.contains(&handoff.companion) && handoff.source.is_none_or(|id| !live.contains(&id)) {
                Side::Source
            } else {
                continue;
            };
            expire_if_due(handoff, now_ms);
            if handoff.state == State::Transferring {
                end(handoff, State::Failed { by, failure: "the session ended".into() }, now_ms);
            }
        }
    }
}

impl Model {
    /// Reports may be late or repeated, so each only raises what it reports.
    pub(super) fn report_handoffs(&mut self, step: &Step<'_>, reports: &[Report]) -> Reply {
        require(step.invocation.principal == Principal::Cluster, Rejection::CallerNotAllowed)?;
        for report in reports {
            self.watching_for_stall(step, (&report.account, report.companion), |model| {
                let handoff = model.account(&report.account).handoffs.get_mut(&report.companion);
                handoff.into_iter().for_each(|handoff| record(handoff, report, step.now()));
                Ok(Outcome::Done)
            })?;
        }
        Ok(Outcome::Done)
    }
}

fn record(handoff: &mut Handoff, report: &Report, now_ms: u64) {
    expire_if_due(handoff, now_ms);
    if !is_running(handoff, report.attempt) {
        return;
    }
    let chunks = handoff.manifest.chunks;
    handoff.chunks_acked = handoff.chunks_acked.max(report.chunks_acked.min(chunks));
    handoff.chunks_sent = handoff.chunks_sent.max(report.chunks_sent.min(chunks)).max(handoff.chunks_acked);
    handoff.reported_ms = now_ms;
    hear(&mut handoff.source_liveness, report.source_seen_ms, now_ms);
    hear(&mut handoff.companion_liveness, report.companion_seen_ms, now_ms);
    if handoff.chunks_acked == chunks {
        end(handoff, State::Completed, now_ms);
    }
}

fn new_attempt(source: Option<SessionId>, companion: SessionId, asked: Timeouts, now_ms: u64) -> Handoff {
    let or_default = |asked_ms: u64, default_ms: u64| if asked_ms == 0 { default_ms } else { asked_ms };
    let timeouts = Timeouts {
        first_heartbeat_ms: or_default(asked.first_heartbeat_ms, DEFAULTS.first_heartbeat_ms),
        stall_ms: or_default(asked.stall_ms, DEFAULTS.stall_ms),
        total_ms: or_default(asked.total_ms, DEFAULTS.total_ms),
    };
    let silent = Liveness { seen_ms: now_ms, has_responded: false };
    Handoff {
        companion,
        source,
        attempt: 0,
        state: State::Transferring,
        manifest: Manifest { chunks: 0, total_bytes: 0, references: Vec::new() },
        timeouts,
        chunks_sent: 0,
        chunks_acked: 0,
        source_liveness: silent,
        companion_liveness: silent,
        reported_ms: now_ms,
        due_ms: now_ms + timeouts.total_ms,
    }
}

/// A source can restart its own attempt. Another sibling can take over only if that source has stalled.
fn may_begin_again(handoff: &Handoff, source: SessionId, now_ms: u64) -> bool {
    match handoff.state {
        State::Completed | State::Skipped => false,
        State::Failed { .. } | State::Expired(_) => true,
        State::Transferring => {
            handoff.source == Some(source) || stall_at(handoff, now_ms).is_some_and(|it| it.owner == Side::Source)
        }
    }
}

/// A side owns a stall when its own silence has passed the limit (I28). A source that has sent everything may be
/// silent.
pub(super) fn stall_at(handoff: &Handoff, now_ms: u64) -> Option<Stall> {
    let of = |owner, Liveness { seen_ms, has_responded }| {
        let limit_ms = if has_responded { handoff.timeouts.stall_ms } else { handoff.timeouts.first_heartbeat_ms };
        (now_ms >= seen_ms + limit_ms).then(|| Stall { owner, silent_ms: now_ms - seen_ms })
    };
    let source = of(Side::Source, handoff.source_liveness).filter(|_| handoff.chunks_sent < handoff.manifest.chunks);
    source.or(of(Side::Companion, handoff.companion_liveness))
}

fn hear(side: &mut Liveness, seen_ms: Option<u64>, now_ms: u64) {
    if let Some(seen_ms) = seen_ms {
        *side = Liveness { seen_ms: side.seen_ms.max(seen_ms.min(now_ms)), has_responded: true };
    }
}

fn is_running(handoff: &Handoff, attempt: u64) -> bool {
    handoff.state == State::Transferring && handoff.attempt == attempt
}

pub(super) fn expire_if_due(handoff: &mut Handoff, now_ms: u64) {
    if handoff.state == State::Transferring && now_ms >= handoff.due_ms {
        end(handoff, State::Expired(stall_at(handoff, now_ms)), now_ms);
    }
}

fn end(handoff: &mut Handoff, state: State, now_ms: u64) {
    (handoff.state, handoff.due_ms) = (state, now_ms + ENDED_KEPT_MS);
}
