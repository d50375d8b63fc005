//! Counts handoffs, and finds those that have not begun, have stalled or are too slow.
//!
//! A stall is not an event, so the node that proposed a link or a handoff keeps reading it from its own replica. If
//! that node stops, the handoffs that it followed are not counted as stalled.

use std::sync::Arc;

use kindred_core::handoff::{Handoff, SESSION_ENDED, Side, State};
use kindred_core::id::{AccountId, SessionId, ShardId, TicketId};
use kindred_core::limits::HANDOFF_FIRST_HEARTBEAT_MS;
use kindred_core::state_machine::events::{Companion, HandoffEnd};
use kindred_core::state_machine::query::handoffs::{HandoffsAnswer, Selector};
use kindred_core::state_machine::query::{Answer, Query, SessionStatus};
use kindred_health::limits::HISTORY_DEADLINE_MS;
use kindred_health::recorder::Deadlines;
use kindred_health::steps::{LossReason, Step, StepResult};
use kindred_wire::routing::health::Origin;
use kindred_wire::shards::Shards;

use super::counts::{Counts, origin, ticket_origin};
use super::endings::Deferred;
use super::ticket_reads::{is_remote, local_ticket, read_local};
use crate::health::OIDC_PLATFORM;
use crate::health::monitor::Monitor;

pub(in crate::health) const CHECK_INTERVAL_MS: u64 = 1_000;
/// Reads after which the task lets others run.
const READS_PER_TURN: usize = 64;

/// Time after which the pace of a handoff is judged, or twice that before its first chunk.
const PACE_KNOWN_MS: u64 = 30_000;

const _: () = assert!(kindred_health::limits::STALL_MS == kindred_core::limits::HANDOFF_STALL_MS);

type Key = (AccountId, SessionId);

/// Each with the time at which it is read next.
pub(in crate::health) type Handoffs = Deadlines<Key, Followed>;

#[derive(Clone, Copy)]
pub(in crate::health) struct Followed {
    shard: ShardId,
    /// The chunks sent plus those acknowledged, and the shard time at which that sum was first read.
    progress: Option<(u64, u64)>,
    /// Whether a stall has been found.
    is_stalled: bool,
    /// Whether its user has been counted as lost. A late end is then no success.
    is_lost: bool,
}

/// What there is to count of a handoff.
#[derive(Clone, Copy)]
pub(in crate::health) enum HandoffCount {
    Begun(SessionId),
    Ended(Step, StepResult),
}

impl HandoffCount {
    pub(super) fn add_to(self, counts: &Counts, origin: &Origin) {
        match self {
            Self::Begun(session) => counts.count_handoff_start(origin, u128::from_be_bytes(session.0)),
            Self::Ended(step, result) => counts.count(origin, &[(step, result)]),
        }
    }
}

pub(super) fn linked(monitor: &Monitor, shard: ShardId, companion: &Companion) {
    follow(monitor, shard, companion, HANDOFF_FIRST_HEARTBEAT_MS, None);
}

pub(super) fn began(monitor: &Monitor, shard: ShardId, companion: &Companion, is_first: bool, is_proposer: bool) {
    let earlier = monitor.handoffs.lock().remove(&key(companion));
    if is_proposer {
        follow(monitor, shard, companion, CHECK_INTERVAL_MS, earlier);
    }
    if is_proposer && is_first {
        count(monitor, shard, &key(companion), Some(HandoffCount::Begun(companion.session)));
    }
}

pub(super) fn ended(monitor: &Monitor, shard: ShardId, end: &HandoffEnd, is_proposer: bool) {
    let followed = monitor.handoffs.lock().remove(&key(&end.companion));
    let result = match &end.state {
        _ if followed.is_some_and(|followed| followed.is_lost) => return,
        State::Expired(stall) if followed.is_some() => {
            StepResult::Lost(stall.map_or(LossReason::Expired, |stall| stalled_by(stall.owner)))
        }
        State::Transferring | State::Expired(_) => return,
        _ if !is_proposer => return,
        State::Completed => StepResult::Succeeded(Some(end.took_ms)),
        State::Skipped => StepResult::Lost(LossReason::Skipped),
        State::Failed { failure, .. } if failure == SESSION_ENDED => StepResult::Lost(LossReason::SessionEnded),
        State::Failed { by: Side::Source, .. } => StepResult::Lost(LossReason::SourceFailed),
        State::Failed { by: Side::Companion, .. } => StepResult::Lost(LossReason::CompanionFailed),
    };
    count(monitor, shard, &key(&end.companion), Some(HandoffCount::Ended(Step::History, result)));
}

fn follow(monitor: &Monitor, shard: ShardId, companion: &Companion, after_ms: u64, earlier: Option<Followed>) {
    let is_stalled = earlier.is_some_and(|earlier| earlier.is_stalled);
    let is_lost = earlier.is_some_and(|earlier| earlier.is_lost);
    let followed = Followed { shard, progress: None, is_stalled, is_lost };
    monitor.handoffs.lock().insert(key(companion), monitor.counts.now_ms() + after_ms, followed);
}

/// Reads the handoffs that are due.
pub(in crate::health) async fn check(monitor: Arc<Monitor>, shards: Arc<dyn Shards>) {
    let now_ms = monitor.counts.now_ms();
    while (0..READS_PER_TURN).all(|_| check_next(&monitor, shards.as_ref(), now_ms)) {
        tokio::task::yield_now().await;
    }
}

/// Returns false if nothing is due.
fn check_next(monitor: &Monitor, shards: &dyn Shards, now_ms: u64) -> bool {
    let Some((_, key)) = monitor.handoffs.lock().next_due(now_ms) else { return false };
    let Some(before) = monitor.handoffs.lock().get_mut(&key).copied() else { return true };
    let mut followed = before;
    let read = shards.query_applied(followed.shard, &Query::Handoffs(key.0.clone(), Selector::To(key.1)));
    let (wait_ms, loss) = match read.map(|read| read.answer) {
        Some(Answer::Handoffs(answer)) => judge(&answer, key.1, &mut followed),
        // Without a leader no heartbeat is recorded, so silence proves nothing.
        None if shards.has_replica(followed.shard) => (Some(HANDOFF_FIRST_HEARTBEAT_MS), None),
        _ => (None, None),
    };
    let mut handoffs = monitor.handoffs.lock();
    // An entry may have been applied since the read. It has then removed the handoff, or made it due later.
    if handoffs.next_due(now_ms).is_none_or(|(_, next)| next != key) {
        return true;
    }
    handoffs.remove(&key);
    if let Some(wait_ms) = wait_ms {
        handoffs.insert(key.clone(), now_ms + wait_ms.max(1), followed);
    }
    drop(handoffs);
    let Some(loss) = loss else { return true };
    let step = if loss == LossReason::NotBegun { Step::HistoryStart } else { Step::History };
    let result = (!before.is_lost).then_some(HandoffCount::Ended(step, StepResult::Lost(loss)));
    if let Some((ticket, (progress, _))) = count(monitor, followed.shard, &key, result).zip(followed.progress)
        && loss == LossReason::NoProgress
    {
        monitor.tickets.note_stuck(ticket, &key.0, progress);
    }
    true
}

/// Counts in the segment of the ticket that linked the companion, and returns that ticket's id.
fn count(monitor: &Monitor, shard: ShardId, key: &Key, count: Option<HandoffCount>) -> Option<TicketId> {
    let shards = monitor.shards.upgrade()?;
    let (origin, id, has_ticket) = handoff_origin(shards.as_ref(), shard, key)?;
    let Some(count) = count else { return id };
    let origin = Origin { home: shards.map().home(shard).map(|home| home.0.into()), ..origin };
    // A new primary has no ticket, but may get history too.
    let Some(id) = id else {
        count.add_to(&monitor.counts, &origin);
        return None;
    };
    let account = key.0.clone();
    let is_remote = !has_ticket && is_remote(shards.as_ref(), &id);
    monitor.callers.when_known(monitor, id.0, move |monitor, caller| {
        let origin = Origin { ticket: id.0.into(), ..caller.describe(origin, account.as_bytes()) };
        match is_remote {
            true => monitor.endings.lock().defer(Deferred::Handoff(id, origin, count)),
            false => count.add_to(&monitor.counts, &origin),
        }
    });
    Some(id)
}

/// Returns the time until the next read, if one is needed, and what is wrong.
fn judge(answer: &HandoffsAnswer, session: SessionId, followed: &mut Followed) -> (Option<u64>, Option<LossReason>) {
    let Some(handoff) = answer.handoffs.first() else {
        let is_live = answer.account.live_sessions().any(|live| live.id == session);
        return (None, is_live.then_some(LossReason::NotBegun));
    };
    let now_ms = answer.committed_ms;
    let stall_ms = handoff.timeouts.stall_ms;
    if !handoff.is_open() || followed.is_stalled || answer.is_read_only {
        followed.progress = None;
        return (handoff.is_open().then_some(stall_ms), None);
    }
    let progress = u64::from(handoff.chunks_sent) + u64::from(handoff.chunks_acked);
    let (_, since_ms) =
        *followed.progress.insert(followed.progress.filter(|it| it.0 == progress).unwrap_or((progress, now_ms)));
    let is_stuck = now_ms.saturating_sub(since_ms) >= stall_ms;
    let reason =
        handoff.stall(now_ms).map(|stall| stalled_by(stall.owner)).or(is_stuck.then_some(LossReason::NoProgress));
    followed.is_stalled = reason.is_some();
    let until_silent_ms = handoff.next_stall_ms(now_ms).map_or(u64::MAX, |at_ms| at_ms - now_ms);
    let is_too_slow =
        projected_ms(handoff, now_ms).is_some_and(|ms| ms > HISTORY_DEADLINE_MS.min(handoff.timeouts.total_ms));
    let loss = reason.or(is_too_slow.then_some(LossReason::TooSlow));
    followed.is_lost |= loss.is_some();
    (Some(until_silent_ms.min(stall_ms / 4).min(PACE_KNOWN_MS)), loss)
}

/// The duration of an open handoff at its pace so far, if its next chunk arrives now.
fn projected_ms(handoff: &Handoff, now_ms: u64) -> Option<u64> {
    let total_ms = handoff.timeouts.total_ms;
    let elapsed_ms = now_ms.saturating_add(total_ms).saturating_sub(handoff.due_ms);
    let projected_ms =
        elapsed_ms.saturating_mul(handoff.manifest.chunks.into()) / (u64::from(handoff.chunks_acked) + 1);
    let known_ms = if handoff.chunks_acked == 0 { 2 * PACE_KNOWN_MS } else { PACE_KNOWN_MS };
    (elapsed_ms >= known_ms).then_some(projected_ms)
}

fn key(companion: &Companion) -> Key {
    (companion.account.clone(), companion.session)
}

fn stalled_by(side: Side) -> LossReason {
    match side {
        Side::Source => LossReason::SourceStalled,
        Side::Companion => LossReason::CompanionStalled,
    }
}

/// The segment of the ticket that linked the companion, that ticket's id, and whether a local replica has the ticket.
/// Without it, the cohort is not known.
fn handoff_origin(
    shards: &dyn Shards,
    shard: ShardId,
    (account, companion): &Key,
) -> Option<(Origin, Option<TicketId>, bool)> {
    let query = Query::Session(account.clone(), *companion);
    let Answer::Session { status, .. } = read_local(shards, shard, query)? else { return None };
    let session = match status {
        SessionStatus::Active(session) | SessionStatus::Suspended { session, .. } => session.into(),
        SessionStatus::Ended(tombstone) => tombstone.session,
        SessionStatus::Unknown | SessionStatus::Stub(_) => return None,
    };
    // An app's login takes no history, even if the phone offers it after every approval.
    if session.device.platform == OIDC_PLATFORM {
        return None;
    }
    let ticket = session.ticket.and_then(|id| local_ticket(shards, &id));
    let origin = match &ticket {
        Some(ticket) => ticket_origin(&ticket.id, &ticket.requester.device, ticket.terms.as_ref()),
        None => {
            let region = session.ticket.map(|id| id.region()).or_else(|| shards.map().home(shard))?;
            origin(region, &session.device, session.policy_version, None)
        }
    };
    Some((origin, session.ticket, ticket.is_some()))
}
