//! Counts handoffs, and finds those that have not begun, have stalled or are too slow.
//!
//! A stall is not an event, so the node that proposed a link or a handoff keeps reading it from its own replica. If
//! that node stops, the handoffs that it followed are not counted as stalled.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use kindred_core::handoff::{Handoff, SESSION_ENDED, Side, State};
use kindred_core::id::{AccountId, SessionId, ShardId, TicketId};
use kindred_core::limits::HANDOFF_FIRST_HEARTBEAT_MS;
use kindred_core::state_machine::events::{Companion, HandoffEnd};
use kindred_core::state_machine::query::handoffs::{HandoffsAnswer, Selector};
use kindred_core::state_machine::query::{Answer, Query, SessionStatus};
use kindred_health::limits::{FOLLOWED_MAX, HISTORY_DEADLINE_MS};

use kindred_health::steps::{LossReason, Step, StepResult};
use kindred_wire::routing::health::Origin;
use kindred_wire::shards::Shards;
use parking_lot::Mutex;

use super::callers::Callers;
use super::counts::{Counts, origin, ticket_origin};
use super::endings::{Deferred, Endings};
use super::ticket_reads::{is_remote, local_ticket, read_local};
use crate::health::OIDC_PLATFORM;
use crate::health::ticket_log::TicketLog;

const CHECK_INTERVAL_MS: u64 = 1_000;
/// Reads after which the task lets others run.
const READS_PER_TURN: usize = 64;

/// Time after which the pace of a handoff is judged, or twice that before its first chunk.
const PACE_KNOWN_MS: u64 = 30_000;

type Key = (AccountId, SessionId);

#[derive(Clone, Copy)]
struct Followed {
    shard: ShardId,
    /// When to read it next, on this node's clock.
    due_ms: u64,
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

#[derive(Default)]
struct Schedule {
    followed: BTreeMap<Key, Followed>,
    due: BTreeSet<(u64, Key)>,
    is_running: bool,
}

impl Schedule {
    fn put(&mut self, key: Key, followed: Followed) {
        self.take(&key);
        if self.followed.len() < FOLLOWED_MAX {
            self.due.insert((followed.due_ms, key.clone()));
            self.followed.insert(key, followed);
        }
    }

    fn take(&mut self, key: &Key) -> Option<Followed> {
        let followed = self.followed.remove(key)?;
        self.due.remove(&(followed.due_ms, key.clone()));
        Some(followed)
    }
}

pub(in crate::health) struct Handoffs {
    /// Weak, because the shards hold the monitor as their observer.
    shards: Weak<dyn Shards>,
    counts: Arc<Counts>,
    endings: Arc<Endings>,
    callers: Arc<Callers>,
    tickets: Arc<TicketLog>,
    schedule: Mutex<Schedule>,
}

impl Handoffs {
    pub(in crate::health) fn new(
        shards: &Arc<dyn Shards>,
        counts: Arc<Counts>,
        endings: Arc<Endings>,
        callers: Arc<Callers>,
        tickets: Arc<TicketLog>,
    ) -> Self {
        Self { shards: Arc::downgrade(shards), counts, endings, callers, tickets, schedule: Mutex::default() }
    }

    pub(super) fn linked(self: &Arc<Self>, shard: ShardId, companion: &Companion) {
        self.follow(shard, companion, HANDOFF_FIRST_HEARTBEAT_MS, None);
    }

    pub(super) fn began(self: &Arc<Self>, shard: ShardId, companion: &Companion, is_first: bool, is_proposer: bool) {
        let earlier = self.schedule.lock().take(&key(companion));
        if is_proposer {
            self.follow(shard, companion, CHECK_INTERVAL_MS, earlier);
        }
        if is_proposer && is_first {
            self.count(shard, &key(companion), Some(HandoffCount::Begun(companion.session)));
        }
    }

    pub(super) fn ended(&self, shard: ShardId, end: &HandoffEnd, is_proposer: bool) {
        let followed = self.schedule.lock().take(&key(&end.companion));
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
        self.count(shard, &key(&end.companion), Some(HandoffCount::Ended(Step::History, result)));
    }

    fn follow(self: &Arc<Self>, shard: ShardId, companion: &Companion, after_ms: u64, earlier: Option<Followed>) {
        let is_stalled = earlier.is_some_and(|earlier| earlier.is_stalled);
        let is_lost = earlier.is_some_and(|earlier| earlier.is_lost);
        let due_ms = self.counts.now_ms() + after_ms;
        let mut schedule = self.schedule.lock();
        schedule.put(key(companion), Followed { shard, due_ms, progress: None, is_stalled, is_lost });
        if let Ok(runtime) = tokio::runtime::Handle::try_current()
            && !std::mem::replace(&mut schedule.is_running, true)
        {
            runtime.spawn(self.clone().run());
        }
    }

    /// Reads the handoffs as they fall due, until none is left.
    async fn run(self: Arc<Self>) {
        loop {
            tokio::time::sleep(Duration::from_millis(CHECK_INTERVAL_MS)).await;
            let Some(shards) = self.shards.upgrade() else { return };
            let now_ms = self.counts.now_ms();
            while (0..READS_PER_TURN).all(|_| self.check_next(shards.as_ref(), now_ms)) {
                tokio::task::yield_now().await;
            }
            let mut schedule = self.schedule.lock();
            if schedule.followed.is_empty() {
                schedule.is_running = false;
                return;
            }
        }
    }

    /// Returns false if nothing is due.
    fn check_next(&self, shards: &dyn Shards, now_ms: u64) -> bool {
        let next = self.schedule.lock().due.first().filter(|(due_ms, _)| *due_ms <= now_ms).cloned();
        let Some((due_ms, key)) = next else { return false };
        let Some(mut followed) = self.schedule.lock().followed.get(&key).copied() else { return true };
        let read = shards.query_applied(followed.shard, &Query::Handoffs(key.0.clone(), Selector::To(key.1)));
        let was_lost = followed.is_lost;
        let (wait_ms, loss) = match read.map(|read| read.answer) {
            Some(Answer::Handoffs(answer)) => judge(&answer, key.1, &mut followed),
            // Without a leader no heartbeat is recorded, so silence proves nothing.
            None if shards.has_replica(followed.shard) => (Some(HANDOFF_FIRST_HEARTBEAT_MS), None),
            _ => (None, None),
        };
        let mut schedule = self.schedule.lock();
        // An entry may have been applied since the read.
        if schedule.followed.get(&key).is_none_or(|current| current.due_ms != due_ms) {
            return true;
        }
        match wait_ms {
            Some(wait_ms) => schedule.put(key.clone(), Followed { due_ms: now_ms + wait_ms.max(1), ..followed }),
            None => _ = schedule.take(&key),
        }
        drop(schedule);
        let Some(loss) = loss else { return true };
        let step = if loss == LossReason::NotBegun { Step::HistoryStart } else { Step::History };
        let ticket =
            self.count(followed.shard, &key, (!was_lost).then_some(HandoffCount::Ended(step, StepResult::Lost(loss))));
        if let Some((ticket, (progress, _))) = ticket.zip(followed.progress)
            && loss == LossReason::NoProgress
        {
            self.tickets.note_stuck(ticket, &key.0, progress);
        }
        true
    }

    /// Counts in the segment of the ticket that linked the companion, and returns that ticket's id.
    fn count(&self, shard: ShardId, key: &Key, count: Option<HandoffCount>) -> Option<TicketId> {
        let shards = self.shards.upgrade()?;
        let (origin, id, has_ticket) = handoff_origin(shards.as_ref(), shard, key)?;
        let Some(count) = count else { return id };
        let origin = Origin { home: shards.map().home(shard).map(|home| home.0.into()), ..origin };
        // A new primary has no ticket, but may get history too.
        let Some(id) = id else {
            count.add_to(&self.counts, &origin);
            return None;
        };
        let counts = self.counts.clone();
        let endings = self.endings.clone();
        let account = key.0.clone();
        let is_remote = !has_ticket && is_remote(shards.as_ref(), &id);
        self.callers.when_known(id.0, move |caller| {
            let origin = Origin { ticket: id.0.into(), ..caller.describe(origin, account.as_bytes()) };
            match is_remote {
                true => endings.defer(Deferred::Handoff(id, origin, count)),
                false => count.add_to(&counts, &origin),
            }
        });
        Some(id)
    }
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
