//! Decides which waiting call starts next. It never waits itself: the time is an argument.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::concurrency::{NodeLimit, ShardLimit};
use super::fair_queue::{FairQueue, Flow, RoundRobin};
use super::{Call, GateStatus, Priority};
use crate::Key;
use crate::expiring::Expiring;
use crate::limits::{
    IN_PROGRESS_CONCURRENCY_MIN, KNOWN_VERSIONS_MAX, LISTINGS_MAX, QUEUE_VERSIONS_MAX, RENEWALS_MAX,
    SHEDDABLE_QUEUED_MAX,
};
use crate::rate_limit::{Clock, RateLimit};
use crate::refusal::{Refusal, Scope};

/// A call counts against the limits for four latency targets, within these bounds. After that it is presumed to be
/// waiting for a lost leader, and must not block the calls to the next one.
const LEASE_MIN: Duration = Duration::from_millis(250);
const LEASE_MAX: Duration = Duration::from_secs(2);
/// After a call of a higher priority overflows its queue or waits in vain for as long as any may, its shard starts no
/// new pairing for this long.
const NEW_PAIRING_PAUSE: Duration = Duration::from_secs(1);
/// New pairings may always use one write in this many of the node's limit, and at least one. Otherwise a stranger could
/// stop them with a stream of invalid calls of a higher priority.
const NEW_PAIRING_SHARE: usize = 16;

pub(super) type Decision = oneshot::Receiver<Result<(), Refusal>>;

struct Waiting {
    shard: u32,
    priority: Priority,
    flow: Flow,
    deadline: Instant,
    /// The caller's own deadline shortened the wait, so running out of time is no sign of overload.
    is_impatient: bool,
    decision: oneshot::Sender<Result<(), Refusal>>,
}

struct Running {
    shard: u32,
    priority: Priority,
    counts_for_node: bool,
    lease_ends: Instant,
}

struct Shard {
    writes: ShardLimit,
    renewals: usize,
    listings: usize,
    /// A write's lease ended after the latest commit. A stalled shard uses none of the node's limit.
    is_stalled: bool,
    paused_until: Option<Instant>,
    log_index: u64,
    measured: MeasuredWrite,
}

/// Held by each write of a shard that is being measured, and once by the shard.
#[derive(Clone, Default)]
pub(super) struct MeasuredWrite(Arc<()>);

impl MeasuredWrite {
    pub(super) fn is_alone(&self) -> bool {
        Arc::strong_count(&self.0) == 2
    }
}

#[derive(Clone, Copy)]
pub(super) struct Commit {
    pub(super) log_index: u64,
    pub(super) latency: Duration,
    pub(super) may_have_lingered: bool,
}

/// The waiting calls of one priority.
#[derive(Default)]
struct Class {
    shards: RoundRobin<u32, FairQueue>,
    len: usize,
}

pub(super) struct Scheduler {
    clock: Clock,
    latency_factor: u32,
    next_id: u64,
    node: NodeLimit,
    shards: BTreeMap<u32, Shard>,
    classes: [Class; Priority::ALL.len()],
    waiting: BTreeMap<u64, Waiting>,
    running: BTreeMap<u64, Running>,
    new_pairings: usize,
    known_versions: Expiring<Key, ()>,
    incident: Option<(NonZeroU32, RateLimit)>,
    /// When each app version, and each address or device, last got a ticket from the throttle, in call ids.
    group_turns: Expiring<Key, ()>,
    member_turns: Expiring<Key, ()>,
    pub(super) has_timer: bool,
}

impl Scheduler {
    pub(super) fn new(latency_factor: u32, clock: Clock) -> Self {
        Self {
            clock,
            latency_factor,
            next_id: 0,
            node: NodeLimit::default(),
            shards: BTreeMap::new(),
            classes: Default::default(),
            waiting: BTreeMap::new(),
            running: BTreeMap::new(),
            new_pairings: 0,
            known_versions: Expiring::new(KNOWN_VERSIONS_MAX),
            incident: None,
            group_turns: Expiring::new(SHEDDABLE_QUEUED_MAX),
            member_turns: Expiring::new(SHEDDABLE_QUEUED_MAX),
            has_timer: false,
        }
    }

    pub(super) fn status(&self) -> GateStatus {
        GateStatus { limit: self.node.limit.get(), writes: self.node.limit.in_flight(), queued: self.waiting.len() }
    }

    pub(super) fn unloaded_latency(&self, shard: u32) -> Option<Duration> {
        self.shards.get(&shard)?.writes.unloaded_latency()
    }

    pub(super) fn is_stalled(&self, shard: u32) -> bool {
        self.shards.get(&shard).is_some_and(|shard| shard.is_stalled)
    }

    pub(super) fn set_incident_rate(&mut self, per_second: Option<NonZeroU32>) {
        if self.incident.as_ref().map(|(rate, _)| *rate) != per_second {
            self.incident = per_second.map(|rate| (rate, RateLimit::per_second(Scope::Incident, rate, &self.clock)));
        }
    }

    pub(super) fn observe_version(&mut self, version: &[u8]) {
        self.known_versions.insert(version.into(), (), self.next_id);
    }

    /// Also returns the highest log index that a measured write has had.
    pub(super) fn start_measuring(&mut self, shard: u32) -> (u64, MeasuredWrite) {
        let shard = self.shard(shard);
        (shard.log_index, shard.measured.clone())
    }

    pub(super) fn observe_commit(&mut self, shard: u32, commit: Commit, now: Instant) {
        let latency = commit.latency.as_secs_f64();
        let is_node_idle = self.node.is_idle();
        let shard = self.shard(shard);
        (shard.log_index, shard.is_stalled) = (shard.log_index.max(commit.log_index), false);
        if commit.may_have_lingered && shard.writes.target().is_some_and(|target| latency > target) {
            return;
        }
        shard.writes.observe(latency, is_node_idle, now);
        if let Some(target) = shard.writes.target() {
            self.node.observe(latency, target, now);
        }
    }

    /// Starts or queues a call. Returns its id and, unless it has started, where the decision arrives.
    pub(super) fn arrive(&mut self, call: Call, now: Instant) -> (u64, Option<Decision>) {
        let Call { shard, priority, mut flow, deadline } = call;
        self.next_id += 1;
        let id = self.next_id;
        self.shard(shard);
        if self.classes[priority as usize].len == 0 && self.obstacle(shard, priority, now).is_none() {
            self.start(id, shard, priority, now);
            return (id, None);
        }
        let class = &mut self.classes[priority as usize];
        let queue = class.shards.get_or_insert(&shard);
        let is_unknown_version = priority == Priority::NewPairing && self.known_versions.get(&flow.group).is_none();
        if is_unknown_version && queue.would_exceed_groups(&flow, QUEUE_VERSIONS_MAX) {
            flow.group = Key::default();
        }
        queue.push(&flow, id);
        class.len += 1;
        let (decision, decided) = oneshot::channel();
        let is_impatient = deadline < now + priority.wait_max();
        let deadline = deadline.min(now + priority.wait_max());
        self.waiting.insert(id, Waiting { shard, priority, flow, deadline, is_impatient, decision });

        self.dispatch(now);
        let class = &self.classes[priority as usize];
        if class.len > priority.queued_max()
            && let Some(victim) = class.shards.largest(FairQueue::len).and_then(FairQueue::victim)
        {
            self.refuse(victim, true, now);
        }
        (id, Some(decided))
    }

    /// Forgets a call, whether it is waiting, running or neither.
    pub(super) fn leave(&mut self, id: u64, now: Instant) {
        if self.stop(id).is_some() || self.dequeue(id, false).is_some() {
            self.dispatch(now);
        }
    }

    /// Ends leases and waits that are due. Returns false if no call waits any more.
    pub(super) fn tick(&mut self, now: Instant) -> bool {
        let overdue: Vec<_> = self.running.iter().filter(|(_, c)| c.lease_ends <= now).map(|(id, _)| *id).collect();
        for id in overdue {
            if let Some(call) = self.stop(id).filter(|call| call.priority.is_write()) {
                self.shard(call.shard).is_stalled = true;
            }
        }
        let expired: Vec<_> = self.waiting.iter().filter(|(_, c)| c.deadline <= now).map(|(id, _)| *id).collect();
        expired.into_iter().for_each(|id| self.refuse(id, false, now));
        self.dispatch(now);
        !self.waiting.is_empty()
    }

    fn shard(&mut self, shard: u32) -> &mut Shard {
        self.shards.entry(shard).or_insert_with(|| Shard {
            writes: ShardLimit::new(self.latency_factor),
            renewals: 0,
            listings: 0,
            is_stalled: false,
            paused_until: None,
            log_index: 0,
            measured: MeasuredWrite::default(),
        })
    }

    /// Starts every call that can start: by priority, then shards in turn, then flows in turn.
    fn dispatch(&mut self, now: Instant) {
        for priority in Priority::ALL {
            while let Some(id) = self.next_startable(priority, now) {
                let is_throttled = priority == Priority::NewPairing && self.incident.is_some();
                let id = is_throttled.then(|| self.take_throttled_turn(now)).flatten().unwrap_or(id);
                let Some(call) = self.dequeue(id, true) else { break };
                self.start(id, call.shard, priority, now);
                let _ = call.decision.send(Ok(()));
            }
        }
    }

    /// Picks the new pairing that gets the throttle's next ticket. Flows take turns across shards, because at a low
    /// rate a single shard's turn comes too rarely to reach a quiet flow before its wait ends.
    fn take_throttled_turn(&mut self, now: Instant) -> Option<u64> {
        let priority = Priority::NewPairing;
        let shards = self.classes[priority as usize].shards.keys_in_turn().copied();
        let startable: Vec<_> = shards.filter(|shard| self.obstacle(*shard, priority, now).is_none()).collect();
        let calls =
            self.waiting.iter().filter(|(_, call)| call.priority == priority && startable.contains(&call.shard));
        let (id, call) = calls.min_by_key(|(id, call)| {
            let turn = |turns: &Expiring<Key, ()>, key: &Key| turns.expiry(key).unwrap_or(0).max(**id);
            (turn(&self.group_turns, &call.flow.group), turn(&self.member_turns, &call.flow.member))
        })?;
        let id = *id;
        let flow = call.flow.clone();
        self.next_id += 1;
        self.group_turns.insert(flow.group, (), self.next_id);
        self.member_turns.insert(flow.member, (), self.next_id);
        Some(id)
    }

    fn next_startable(&self, priority: Priority, now: Instant) -> Option<u64> {
        let shards = &self.classes[priority as usize].shards;
        shards.get(shards.keys_in_turn().find(|shard| self.obstacle(**shard, priority, now).is_none())?)?.front()
    }

    /// What keeps a call from starting now.
    fn obstacle(&self, id: u32, priority: Priority, now: Instant) -> Option<Scope> {
        let shard = self.shards.get(&id)?;
        let node = &self.node.limit;
        let writes = &shard.writes.limit;
        let scope = |is_shard_full: bool, is_node_full: bool| match (is_shard_full, is_node_full) {
            (true, _) => Some(Scope::Shard),
            (false, true) if !shard.is_stalled => Some(Scope::Node),
            _ => None,
        };
        let waits = |priority: Priority| self.classes[priority as usize].shards.get(&id).is_some();
        let higher_waits = || waits(Priority::Renew) || waits(Priority::InProgress);
        let is_paused = shard.paused_until.is_some_and(|until| now < until);
        match priority {
            Priority::Unlink => None,
            Priority::Renew => scope(shard.renewals >= RENEWALS_MAX, false),
            Priority::InProgress => scope(
                writes.in_flight() >= (2 * writes.get()).max(IN_PROGRESS_CONCURRENCY_MIN),
                node.in_flight() >= 2 * node.get().max(IN_PROGRESS_CONCURRENCY_MIN),
            ),
            Priority::NewPairing if is_paused => Some(Scope::Shard),
            Priority::NewPairing => {
                let has_its_share = self.new_pairings > node.get() / NEW_PAIRING_SHARE;
                let lacks_capacity = scope(writes.is_full() || higher_waits(), node.is_full());
                let throttled = || Some(self.incident.as_ref()?.1.check(&[]).err()?.scope);
                lacks_capacity.filter(|_| has_its_share).or_else(throttled)
            }
            Priority::Listing => {
                let displaces_pairing = waits(Priority::NewPairing) && writes.is_full();
                scope(
                    shard.listings >= LISTINGS_MAX || is_paused || higher_waits() || displaces_pairing,
                    self.classes[Priority::NewPairing as usize].len > 0 && node.is_full(),
                )
            }
        }
    }

    fn start(&mut self, id: u64, shard_id: u32, priority: Priority, now: Instant) {
        let shard = self.shard(shard_id);
        match priority {
            Priority::Renew => shard.renewals += 1,
            Priority::Listing => shard.listings += 1,
            _ => shard.writes.limit.acquire(),
        }
        let lease = shard.writes.target().map_or(LEASE_MAX, |target| Duration::from_secs_f64(4.0 * target));
        let counts_for_node = priority.is_write() && !shard.is_stalled;
        if counts_for_node {
            self.node.limit.acquire();
        }
        if priority == Priority::NewPairing {
            self.new_pairings += 1;
            // `obstacle` has checked that this succeeds.
            let _ = self.incident.as_ref().map(|(_, throttle)| throttle.charge(&[]));
        }
        let lease_ends = now + lease.clamp(LEASE_MIN, LEASE_MAX);
        self.running.insert(id, Running { shard: shard_id, priority, counts_for_node, lease_ends });
    }

    fn stop(&mut self, id: u64) -> Option<Running> {
        let call = self.running.remove(&id)?;
        let shard = self.shard(call.shard);
        match call.priority {
            Priority::Renew => shard.renewals -= 1,
            Priority::Listing => shard.listings -= 1,
            _ => shard.writes.limit.release(),
        }
        if call.counts_for_node {
            self.node.limit.release();
        }
        self.new_pairings -= usize::from(call.priority == Priority::NewPairing);
        Some(call)
    }

    fn dequeue(&mut self, id: u64, is_served: bool) -> Option<Waiting> {
        let call = self.waiting.remove(&id)?;
        let class = &mut self.classes[call.priority as usize];
        let queue = class.shards.get_or_insert(&call.shard);
        queue.remove(&call.flow, id, is_served);
        class.len -= 1;
        if queue.len() == 0 {
            class.shards.remove(&call.shard);
        } else if is_served {
            class.shards.rotate(&call.shard);
        }
        Some(call)
    }

    fn refuse(&mut self, id: u64, is_overflow: bool, now: Instant) {
        let Some(call) = self.dequeue(id, false) else { return };
        let scope = match self.obstacle(call.shard, call.priority, now) {
            Some(scope) => scope,
            // The throttle has just produced a ticket, for the call whose turn it is.
            None if call.priority == Priority::NewPairing && self.incident.is_some() => Scope::Incident,
            None => Scope::Shard,
        };
        if call.priority < Priority::NewPairing && (is_overflow || !call.is_impatient) {
            self.shard(call.shard).paused_until = Some(now + NEW_PAIRING_PAUSE);
        }
        let _ = call.decision.send(Err(Refusal { scope, retry_after: call.priority.retry_after() }));
    }
}
