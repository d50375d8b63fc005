//! Turns refused calls into attempts that count once.
//!
//! A client fails over to the next node with every retry, so each attempt's refusals go to one node, which drops the
//! repeats. A retryable error first waits here for its grace period, and is forgotten if the pairing moves on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::{join, join_all};
use kindred_admission::AddressPrefix;
use kindred_core::id::{PublicKey, ShardId, TicketId};
use kindred_core::model::TicketState;
use kindred_core::state_machine::events::{TicketEvent, TicketStep};
use kindred_health::limits::RETRY_GRACE_MS;
use kindred_health::recorder::Deadlines;
use kindred_health::snapshot::Stage;
use kindred_health::sources::hash;
use kindred_wire::pb::status::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::routing::health::{Arm, Ending, HealthRequest, Origin};
use kindred_wire::shards::Shards;
use kindred_wire::status::Failure;

use super::calls::{Call, attribute};
use super::classify::Class;
use super::counts::{Counts, ticket_origin};
use super::handoffs::HandoffCount;
use super::ticket_reads::{Tickets, read_tickets};
use crate::health::monitor::Monitor;
use crate::recent::RecentKeys;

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
    pub(super) ending: Ending,
    pub(super) class: Class,
    /// The shard of the ticket, if one is known to exist.
    pub(super) shard: Option<ShardId>,
    /// The ticket whose state shows whether the call took effect after all.
    pub(super) ticket: Option<TicketId>,
}

/// The refusals that this node has yet to count or pass on.
#[derive(Default)]
pub(in crate::health) struct Endings {
    deferred: Vec<Deferred>,
    /// In their grace period, by attempt.
    retryable: Deadlines<u64, Refusal>,
    ready: Vec<Refusal>,
    sent: RecentKeys<SENT_KEPT_MS>,
    /// The steps that this node has recently proposed, for the nodes that lack their shards.
    progress: RecentKeys<PROGRESS_KEPT_MS>,
}

impl Endings {
    pub(super) fn is_repeat(&mut self, now_ms: u64, attempt: u64, class: Class, reason: i32) -> bool {
        (class == Class::Retryable && self.retryable.get_mut(&attempt).is_some())
            || self.sent.contains(now_ms, repeat_key(attempt, (class == Class::Declined).then_some(reason), None))
    }

    fn mark_sent(&mut self, now_ms: u64, ending: &Ending) {
        self.sent.insert(now_ms, repeat_key(ending.attempt, ending.is_declined.then_some(ending.reason), None));
    }

    /// Returns the ending if there is no room for it, so that the caller counts it.
    pub(super) fn enqueue(&mut self, now_ms: u64, refusal: Refusal) -> Option<Ending> {
        let attempt = refusal.ending.attempt;
        let due = match refusal.class {
            class if self.is_repeat(now_ms, attempt, class, refusal.ending.reason) => return None,
            Class::Retryable => self.retryable.insert(attempt, now_ms + RETRY_GRACE_MS, refusal)?,
            Class::Failed | Class::Declined => refusal,
        };
        self.mark_sent(now_ms, &due.ending);
        if self.ready.len() >= READY_MAX {
            return Some(due.ending);
        }
        self.ready.push(due);
        None
    }

    pub(super) fn defer(&mut self, item: Deferred) {
        if self.deferred.len() < DEFERRED_MAX {
            self.deferred.push(item);
        }
    }

    /// Drops the retryable errors of a pairing that moves on, and remembers a step that some nodes do not apply.
    pub(super) fn note_progress(&mut self, now_ms: u64, event: &TicketEvent, is_remembered: bool) {
        if self.retryable.next_due(u64::MAX).is_none() && !is_remembered {
            return;
        }
        let (reached, attempts) = progress_of(event);
        for attempt in attempts {
            if self.retryable.get_mut(&attempt).is_some_and(|refusal| refusal.ending.stage <= reached as i32) {
                self.retryable.remove(&attempt);
            }
            if is_remembered {
                self.progress.insert(now_ms, attempt ^ reached as u64);
            }
        }
    }

    /// The attempts for which this node has recently proposed the step that failed, or a later one.
    pub(in crate::health) fn overcome(&self, now_ms: u64, retryable: &[Ending]) -> Vec<u64> {
        let has_progressed = |ending: &&Ending| {
            (ending.stage.max(0)..=pb::Stage::Link as i32)
                .any(|stage| self.progress.contains(now_ms, ending.attempt ^ stage as u64))
        };
        retryable.iter().filter(has_progressed).map(|ending| ending.attempt).collect()
    }
}

/// Passes on the endings that are due.
pub(in crate::health) async fn flush(monitor: Arc<Monitor>, shards: Arc<dyn Shards>) {
    count_deferred(&monitor, shards.as_ref()).await;
    let due = take_due(&monitor, shards.as_ref()).await;
    if !due.is_empty() {
        deliver(&monitor.counts, shards.as_ref(), due).await;
    }
}

async fn count_deferred(monitor: &Monitor, shards: &dyn Shards) {
    let deferred = std::mem::take(&mut monitor.endings.lock().deferred);
    let ticket_of = |item: &Deferred| match item {
        Deferred::Refusal(call, _) => call.ticket(),
        Deferred::Handoff(id, ..) => Some(*id),
    };
    let tickets = read_tickets(shards, deferred.iter().filter_map(ticket_of).collect()).await;
    for item in deferred {
        let ticket = ticket_of(&item).and_then(|id| tickets.get(&id)).map(Arc::as_ref);
        match item {
            Deferred::Refusal(call, failure) => attribute(monitor, shards, &call, ticket, &failure),
            Deferred::Handoff(id, origin, count) => {
                let known = ticket.map(|it| ticket_origin(&id, &it.requester.device, it.terms.as_ref()));
                let Origin { home, approver, sources, labels, .. } = origin.clone();
                count.add_to(&monitor.counts, &Origin { home, approver, sources, labels, ..known.unwrap_or(origin) });
            }
        }
    }
}

async fn take_due(monitor: &Monitor, shards: &dyn Shards) -> Vec<Refusal> {
    let now_ms = monitor.counts.now_ms();
    let mut due = std::mem::take(&mut monitor.endings.lock().ready);
    let matured = std::iter::from_fn(|| monitor.endings.lock().retryable.take_due(now_ms));
    let mut matured: Vec<_> = matured.take(READY_MAX).map(|(.., refusal)| refusal).collect();
    let retryable = matured.iter().map(|refusal| refusal.ending.clone()).collect();
    let ids = matured.iter().filter_map(|refusal| refusal.ticket).collect();
    let (overcome, tickets) = join(overcome_anywhere(monitor, shards, retryable), read_tickets(shards, ids)).await;
    matured.retain(|refusal| !overcome.contains(&refusal.ending.attempt) && !has_moved_on(refusal, &tickets));
    matured.iter().for_each(|refusal| monitor.endings.lock().mark_sent(now_ms, &refusal.ending));
    due.append(&mut matured);
    due
}

/// The attempts among `held` that any node has recently seen move on.
async fn overcome_anywhere(monitor: &Monitor, shards: &dyn Shards, held: Vec<Ending>) -> BTreeSet<u64> {
    if held.is_empty() || !(shards.registry().is_partial() || shards.registry().settings.holds_tickets()) {
        return BTreeSet::new();
    }
    let (replies, _) = monitor.ask_all(HealthRequest { held, ..HealthRequest::default() }).await;
    replies.into_values().flat_map(|reply| reply.overcome).collect()
}

/// Sends each ending to the leader of its ticket's shard, which also counts the outcome that the shard commits.
/// Without a ticket or a leader, the attempt's hash picks one of the connected nodes.
async fn deliver(counts: &Counts, shards: &dyn Shards, due: Vec<Refusal>) {
    let own = &shards.node_name();
    let peers = shards.health_peers().into_iter().filter_map(|(name, can_answer)| can_answer.then_some(name));
    let mut nodes: Vec<String> = peers.chain([own.clone()]).collect();
    nodes.sort();
    let mut leaders = BTreeMap::new();
    let mut batches = BTreeMap::<&String, Vec<Ending>>::new();
    for Refusal { ending, shard, .. } in due {
        let leader = leaders.entry(shard).or_insert_with(|| nodes.binary_search(&shards.leader(shard?)?).ok());
        let node = leader.unwrap_or((ending.attempt % nodes.len() as u64) as usize);
        batches.entry(&nodes[node]).or_default().push(ending);
    }
    let sends = batches.into_iter().map(|(node, endings)| async move {
        let request = || HealthRequest { endings: endings.clone(), ..HealthRequest::default() };
        if node == own || shards.peer_health(node.clone(), request()).await.is_none() {
            endings.iter().for_each(|ending| counts.count_ending(ending));
        }
    });
    join_all(sends.collect::<Vec<_>>()).await;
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

pub(super) fn ending(attempt: u64, origin: Origin, stage: Stage, reason: Reason, is_declined: bool) -> Ending {
    Ending { attempt, origin, stage: stage.into(), reason: reason.proto().into(), is_declined }
}

/// Identifies a companion's attempts by its key as it was sent. Both encodings of a P-256 key give the same result.
pub(super) fn device_attempt(key: &[u8]) -> u64 {
    hash(&[b"device", key.get(1..PublicKey::P256_LEN).unwrap_or(key)])
}

/// Identifies an attempt whose key proves nothing, so that inventing keys adds no failures.
pub(super) fn invalid_attempt(address: AddressPrefix, key: &[u8]) -> u64 {
    hash(&[b"address", address.as_bytes(), &(device_attempt(key) % INVALID_ATTEMPTS_PER_PREFIX).to_be_bytes()])
}

pub(super) fn account_attempt(account: &[u8]) -> u64 {
    hash(&[b"account", account])
}

/// Equal for endings that repeat each other: all of an attempt's failures, or those declined for one reason.
pub(super) fn repeat_key(attempt: u64, declined_for: Option<i32>, arm: Option<Arm>) -> u64 {
    let (rollout, stage) = arm.map_or((0, 0), |arm| (arm.rollout, arm.stage));
    // `attempt` is a hash, so different attempts do not collide by this.
    attempt ^ (rollout << 16) ^ (u64::from(stage) << 8) ^ u64::from(declined_for.unwrap_or(0).unsigned_abs())
}
