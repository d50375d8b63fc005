//! Turns refused calls into attempts that count once.
//!
//! A client fails over to the next node with every retry, so each attempt's refusals go to one node, which drops the
//! repeats. A retryable error first waits here for its grace period, and is forgotten if the pairing moves on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use kindred_admission::AddressPrefix;
use kindred_core::crypto::canonical::sha256;
use kindred_core::id::{PublicKey, ShardId, TicketId};
use kindred_core::model::TicketState;
use kindred_core::state_machine::events::{Event, TicketEvent, TicketStep};
use kindred_health::limits::RETRY_GRACE_MS;

use kindred_health::recorder::retries::{GraceQueue, RecentKeys};
use kindred_health::snapshot::Stage;
use kindred_wire::pb::status::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::routing::health::{Arm, Ending, HealthRequest, Origin};
use kindred_wire::shards::Shards;
use kindred_wire::status::Failure;
use parking_lot::Mutex;

use super::callers::Callers;
use super::calls::{Call, attribute};
use super::classify::Class;
use super::counts::{Counts, ticket_origin};
use super::handoffs::HandoffCount;
use super::ticket_reads::{Tickets, read_tickets};
use crate::health::ticket_log::TicketLog;

const FLUSH_INTERVAL: Duration = Duration::from_millis(100);
/// Endings per flush. Beyond that, this node counts them itself, and another node may count the same attempt.
const READY_MAX: usize = 4_096;
/// Interrupted calls and reads of remote tickets per flush. Further ones are not counted.
const DEFERRED_MAX: usize = 4_096;
/// How long this node ignores the repeats of an ending that it has passed on.
const SENT_KEPT_MS: u64 = 10_000;
/// The attempts that all invalid OpenTicket calls from one address prefix count as.
const INVALID_ATTEMPTS_PER_PREFIX: u64 = 3;
/// How long a pairing's progress is remembered: the grace period of an error before it, and the delay of a flush.
const PROGRESS_KEPT_MS: u64 = RETRY_GRACE_MS + 3_000;

/// Something to count at the next flush, once its ticket has been read.
pub(in crate::health) enum Deferred {
    Refusal(Call, Failure),
    /// The ticket replaces the origin's segment, unless it is gone.
    Handoff(TicketId, Origin, HandoffCount),
}

pub(in crate::health) struct Refusal {
    pub(in crate::health) ending: Ending,
    pub(in crate::health) class: Class,
    /// The shard of the ticket, if one is known to exist.
    pub(in crate::health) shard: Option<ShardId>,
    /// The ticket whose state shows whether the call took effect after all.
    pub(in crate::health) ticket: Option<TicketId>,
}

struct Queue {
    deferred: Vec<Deferred>,
    retryable: GraceQueue<Refusal>,
    ready: Vec<Refusal>,
    sent: RecentKeys,
    is_flushing: bool,
}

impl Default for Queue {
    fn default() -> Self {
        let sent = RecentKeys::new(SENT_KEPT_MS);
        Self { deferred: Vec::new(), retryable: GraceQueue::default(), ready: Vec::new(), sent, is_flushing: false }
    }
}

impl Queue {
    fn is_repeat(&mut self, now_ms: u64, attempt: u64, class: Class, reason: i32) -> bool {
        (class == Class::Retryable && self.retryable.get(attempt).is_some())
            || self.sent.contains(now_ms, repeat_key(attempt, (class == Class::Declined).then_some(reason), None))
    }

    fn mark_sent(&mut self, now_ms: u64, ending: &Ending) {
        self.sent.insert(now_ms, repeat_key(ending.attempt, ending.is_declined.then_some(ending.reason), None));
    }
}

/// The refusals that this node has yet to count or pass on.
pub(in crate::health) struct Endings {
    /// Weak, because the shards hold the monitor as their observer.
    shards: Weak<dyn Shards>,
    counts: Arc<Counts>,
    pub(in crate::health) callers: Arc<Callers>,
    pub(in crate::health) tickets: Arc<TicketLog>,
    queue: Mutex<Queue>,
    /// The steps that this node has recently proposed, for the nodes that lack their shards.
    progress: Mutex<RecentKeys>,
}

impl Endings {
    pub(in crate::health) fn new(
        shards: &Arc<dyn Shards>,
        counts: Arc<Counts>,
        callers: Arc<Callers>,
        tickets: Arc<TicketLog>,
    ) -> Self {
        let progress = Mutex::new(RecentKeys::new(PROGRESS_KEPT_MS));
        Self { shards: Arc::downgrade(shards), counts, callers, tickets, queue: Mutex::default(), progress }
    }

    pub(in crate::health) fn is_repeat(&self, attempt: u64, class: Class, reason: Reason) -> bool {
        self.queue.lock().is_repeat(self.counts.now_ms(), attempt, class, reason.proto().into())
    }

    pub(in crate::health) fn enqueue(self: &Arc<Self>, refusal: Refusal) {
        let now_ms = self.counts.now_ms();
        let attempt = refusal.ending.attempt;
        let mut queue = self.queue.lock();
        if queue.is_repeat(now_ms, attempt, refusal.class, refusal.ending.reason) {
            return;
        }
        let due = match refusal.class {
            Class::Retryable => queue.retryable.defer(now_ms, attempt, refusal),
            Class::Failed | Class::Declined => Some(refusal),
        };
        let mut overflow = None;
        if let Some(due) = due {
            queue.mark_sent(now_ms, &due.ending);
            if queue.ready.len() < READY_MAX { queue.ready.push(due) } else { overflow = Some(due.ending) }
        }
        drop(queue);
        overflow.iter().for_each(|ending| self.counts.count_ending(ending));
        self.start_flushing();
    }

    pub(in crate::health) fn defer(self: &Arc<Self>, item: Deferred) {
        let mut queue = self.queue.lock();
        if queue.deferred.len() < DEFERRED_MAX {
            queue.deferred.push(item);
        }
        drop(queue);
        self.start_flushing();
    }

    /// Drops the retryable errors of the pairings that `events` move on. Every replica sees the events, whichever node
    /// was called.
    pub(in crate::health) fn forget_overcome(&self, events: &[Event]) {
        let mut queue = self.queue.lock();
        for event in events {
            if queue.retryable.is_empty() {
                return;
            }
            let Event::Ticket(event) = event else { continue };
            let (reached, attempts) = progress_of(event);
            for attempt in attempts {
                if queue.retryable.get(attempt).is_some_and(|refusal| refusal.ending.stage <= reached as i32) {
                    queue.retryable.remove(attempt);
                }
            }
        }
    }

    /// Remembers the steps in `events` that some nodes do not apply.
    pub(in crate::health) fn remember_progress(&self, events: &[Event]) {
        let Some(shards) = self.shards.upgrade().filter(|shards| misses_steps(shards.as_ref())) else { return };
        let is_partial = shards.registry().is_partial();
        let now_ms = self.counts.now_ms();
        let mut progress = self.progress.lock();
        for event in events {
            let Event::Ticket(event) = event else { continue };
            // From its scan on, a ticket's steps are in the log.
            if is_partial || event.approver.is_none() {
                let (reached, attempts) = progress_of(event);
                attempts.for_each(|attempt| _ = progress.insert(now_ms, attempt ^ reached as u64));
            }
        }
    }

    /// The attempts among `retryable` that this node has recently seen move on.
    pub(in crate::health) fn overcome(&self, retryable: &[Ending]) -> impl Iterator<Item = u64> {
        retryable.iter().filter(|ending| self.has_progressed(ending)).map(|ending| ending.attempt)
    }

    /// Whether this node has recently proposed the step at which `ending` failed, or a later one.
    fn has_progressed(&self, ending: &Ending) -> bool {
        let now_ms = self.counts.now_ms();
        let mut progress = self.progress.lock();
        let stages = [pb::Stage::Open, pb::Stage::Scan, pb::Stage::Approve, pb::Stage::Link];
        stages
            .into_iter()
            .any(|stage| ending.stage <= stage as i32 && progress.contains(now_ms, ending.attempt ^ stage as u64))
    }

    fn start_flushing(self: &Arc<Self>) {
        if let Ok(runtime) = tokio::runtime::Handle::try_current()
            && !std::mem::replace(&mut self.queue.lock().is_flushing, true)
        {
            runtime.spawn(self.clone().flush());
        }
    }

    /// Passes endings on as they fall due, until none is left.
    async fn flush(self: Arc<Self>) {
        loop {
            tokio::time::sleep(FLUSH_INTERVAL).await;
            let Some(shards) = self.shards.upgrade() else { return };
            let deferred = std::mem::take(&mut self.queue.lock().deferred);
            self.count_deferred(shards.as_ref(), deferred).await;
            let due = self.take_due(shards.as_ref()).await;
            self.deliver(shards.as_ref(), due).await;
            let mut queue = self.queue.lock();
            if queue.deferred.is_empty() && queue.retryable.is_empty() && queue.ready.is_empty() {
                queue.is_flushing = false;
                return;
            }
        }
    }

    async fn take_due(&self, shards: &dyn Shards) -> Vec<Refusal> {
        let now_ms = self.counts.now_ms();
        let (mut due, mut matured) = {
            let mut queue = self.queue.lock();
            let matured: Vec<_> = std::iter::from_fn(|| queue.retryable.take_due(now_ms)).take(READY_MAX).collect();
            (std::mem::take(&mut queue.ready), matured)
        };
        let retryable = matured.iter().map(|refusal| refusal.ending.clone()).collect();
        let ids = matured.iter().filter_map(|refusal| refusal.ticket).collect();
        let (overcome, tickets) =
            futures::future::join(self.overcome_anywhere(shards, retryable), read_tickets(shards, ids)).await;
        matured.retain(|refusal| !overcome.contains(&refusal.ending.attempt) && !has_moved_on(refusal, &tickets));
        matured.iter().for_each(|refusal| self.queue.lock().mark_sent(now_ms, &refusal.ending));
        due.append(&mut matured);
        due
    }

    /// Sends each ending to the leader of its ticket's shard, which also counts the outcome that the shard commits.
    /// Without a ticket or a leader, the attempt's hash picks one of the connected nodes.
    async fn deliver(&self, shards: &dyn Shards, due: Vec<Refusal>) {
        if due.is_empty() {
            return;
        }
        let own = shards.node_name();
        let peers = shards.health_peers().into_iter().filter_map(|(name, can_answer)| can_answer.then_some(name));
        let mut nodes: Vec<String> = peers.chain([own.clone()]).collect();
        nodes.sort();
        let mut leaders = BTreeMap::new();
        let mut batches = BTreeMap::<usize, Vec<Ending>>::new();
        for Refusal { ending, shard, .. } in due {
            let leader = leaders.entry(shard).or_insert_with(|| nodes.binary_search(&shards.leader(shard?)?).ok());
            let node = leader.unwrap_or((ending.attempt % nodes.len() as u64) as usize);
            batches.entry(node).or_default().push(ending);
        }
        let nodes = &nodes;
        let own = &own;
        let sends = batches.into_iter().map(|(node, endings)| async move {
            let request = || HealthRequest { endings: endings.clone(), ..HealthRequest::default() };
            if nodes[node] == *own || shards.peer_health(nodes[node].clone(), request()).await.is_none() {
                endings.iter().for_each(|ending| self.counts.count_ending(ending));
            }
        });
        futures::future::join_all(sends.collect::<Vec<_>>()).await;
    }

    async fn count_deferred(self: &Arc<Self>, shards: &dyn Shards, deferred: Vec<Deferred>) {
        let ticket_of = |item: &Deferred| match item {
            Deferred::Refusal(call, _) => call.ticket(),
            Deferred::Handoff(id, ..) => Some(*id),
        };
        let ids = deferred.iter().filter_map(ticket_of).collect();
        let tickets = read_tickets(shards, ids).await;
        for item in deferred {
            let ticket = ticket_of(&item).and_then(|id| tickets.get(&id)).map(Arc::as_ref);
            match item {
                Deferred::Refusal(call, failure) => attribute(self, shards, &call, ticket, &failure),
                Deferred::Handoff(id, origin, count) => {
                    let known = ticket.map(|it| ticket_origin(&id, &it.requester.device, it.terms.as_ref()));
                    let Origin { home, approver, sources, labels, .. } = origin.clone();
                    count.add_to(&self.counts, &Origin { home, approver, sources, labels, ..known.unwrap_or(origin) });
                }
            }
        }
    }

    /// The attempts among `retryable` that any node has recently seen move on.
    async fn overcome_anywhere(&self, shards: &dyn Shards, retryable: Vec<Ending>) -> BTreeSet<u64> {
        if retryable.is_empty() || !misses_steps(shards) {
            return BTreeSet::new();
        }
        let request = HealthRequest { held: retryable, ..HealthRequest::default() };
        let asks: Vec<_> =
            shards.health_peers().into_keys().map(|it| shards.peer_health(it, request.clone())).collect();
        let replies = futures::future::join_all(asks).await.into_iter().flatten();
        replies.flat_map(|reply| reply.overcome).chain(self.overcome(&request.held)).collect()
    }
}

/// Whether some nodes do not apply every step of a pairing.
fn misses_steps(shards: &dyn Shards) -> bool {
    let registry = shards.registry();
    registry.is_partial() || registry.settings.holds_tickets()
}

/// The stage that an event reaches, and the attempts that it belongs to.
fn progress_of(event: &TicketEvent) -> (pb::Stage, impl Iterator<Item = u64>) {
    let (reached, account) = match &event.step {
        TicketStep::Opened { .. } => (pb::Stage::Open, None),
        TicketStep::Unapproved => (pb::Stage::Unspecified, None),
        TicketStep::Scanned { account, .. } => (pb::Stage::Scan, Some(account_attempt(account.as_bytes()))),
        TicketStep::Approved { .. } => (pb::Stage::Approve, None),
        TicketStep::Linked { .. } | TicketStep::Ended { .. } => (pb::Stage::Link, None),
    };
    (reached, account.into_iter().chain([device_attempt(event.device_key.as_bytes())]))
}

/// Whether the refused step has committed. Its event may have come before the error, as with a lost reply.
fn has_moved_on(refusal: &Refusal, tickets: &Tickets) -> bool {
    let Some(ticket) = refusal.ticket.and_then(|id| tickets.get(&id)) else { return false };
    let reached = match ticket.state {
        TicketState::Open | TicketState::Expired => pb::Stage::Open,
        TicketState::Scanned(_) => pb::Stage::Scan,
        TicketState::Approved { .. } => pb::Stage::Approve,
        _ => pb::Stage::Link,
    };
    refusal.ending.stage <= reached as i32
}

pub(in crate::health) fn ending(
    attempt: u64,
    origin: Origin,
    stage: Stage,
    reason: Reason,
    is_declined: bool,
) -> Ending {
    Ending { attempt, origin, stage: pb::Stage::from(stage).into(), reason: reason.proto().into(), is_declined }
}

/// Identifies a companion's attempts by its key as it was sent. Both encodings of a P-256 key give the same result.
pub(in crate::health) fn device_attempt(key: &[u8]) -> u64 {
    hash(&[b"device", key.get(1..PublicKey::P256_LEN).unwrap_or(key)])
}

/// Identifies an attempt whose key proves nothing, so that inventing keys adds no failures.
pub(in crate::health) fn invalid_attempt(address: AddressPrefix, key: &[u8]) -> u64 {
    hash(&[b"address", address.as_bytes(), &(device_attempt(key) % INVALID_ATTEMPTS_PER_PREFIX).to_be_bytes()])
}

pub(in crate::health) fn account_attempt(account: &[u8]) -> u64 {
    hash(&[b"account", account])
}

/// Equal for endings that repeat each other: all of an attempt's failures, or those declined for one reason.
pub(in crate::health) fn repeat_key(attempt: u64, declined_for: Option<i32>, arm: Option<Arm>) -> u64 {
    let (rollout, stage) = arm.map_or((0, 0), |arm| (arm.rollout, arm.stage));
    // `attempt` is a hash, so different attempts do not collide by this.
    attempt ^ (rollout << 16) ^ (u64::from(stage) << 8) ^ u64::from(declined_for.unwrap_or(0).unsigned_abs())
}

pub(in crate::health) fn hash(parts: &[&[u8]]) -> u64 {
    sha256(parts).0.first_chunk().map_or(0, |head| u64::from_be_bytes(*head))
}
