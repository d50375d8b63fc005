//! Decides which of an endpoint's events to send next.
//!
//! An account's events go one at a time, in order. Security notices overtake an event that has failed, and all events
//! overtake one that is set aside. Accounts never wait for each other.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kindred_core::limits::WEBHOOK_EVENTS_HELD_MAX;
use kindred_wire::pb::events::v1::{Event, GapReason};

use super::endpoint::{DeliveryFailure, FailureKind};
use super::held::Delivery;
use super::throttle::{RETRY_MS_MAX, Throttle, WAIT_MS_MAX, backoff_ms, requested_wait_ms};

/// Reading pauses while this many events could be sent at once.
const READY_MAX: usize = 4_096;
const REFUSALS_UNTIL_SET_ASIDE: u32 = 5;
/// Applies while a short outage could explain the errors, because that must not reorder an account's events.
const ERRORS_UNTIL_SET_ASIDE: u32 = 8;
/// The wait after an event could not be read from its shard.
const FETCH_RETRY_MS: u64 = 5_000;

#[derive(Clone, Copy)]
pub(super) struct Now {
    pub(super) monotonic_ms: u64,
    pub(super) wall_ms: u64,
}

pub(super) struct Pending {
    pub(super) delivery: Delivery,
    /// `None` if an earlier sender has read it.
    pub(super) event: Option<Event>,
    /// The monotonic time of the next attempt; 0 for a first attempt.
    due_ms: u64,
    is_in_flight: bool,
    /// The queue's `successes` when this sender first saw it fail.
    successes: Option<u64>,
    /// Whether its latest failure came while the endpoint accepted other events.
    fails_alone: bool,
}

impl Pending {
    /// Whether it counts against the limit on concurrent retries. The early retries of a security notice do not,
    /// because they must not wait behind refused events.
    fn is_retry(&self) -> bool {
        let is_urgent = self.delivery.is_security_notice() && self.delivery.failures < REFUSALS_UNTIL_SET_ASIDE;
        self.due_ms > 0 && !(is_urgent && self.event.is_some())
    }
}

/// The numbers of one account's events.
#[derive(Default)]
struct Lane {
    /// Those that are not set aside.
    waiting: BTreeSet<u64>,
    /// The security notices among them.
    notices: BTreeSet<u64>,
    /// The deletions that are set aside and still retried.
    deletions: BTreeSet<u64>,
}

pub(super) struct DeliveryQueue {
    /// By number, which is the order of arrival.
    pub(super) pending: BTreeMap<u64, Pending>,
    /// The events that were updated or removed since the progress was stored.
    pub(super) changed: BTreeSet<u64>,
    pub(super) throttle: Throttle,
    /// The highest number that the endpoint has accepted or refused.
    pub(super) answered: u64,
    lanes: BTreeMap<Bytes, Lane>,
    /// The due time and number of each candidate for a first attempt, and for a retry.
    ready: [BTreeSet<(u64, u64)>; 2],
    successes: u64,
}

impl DeliveryQueue {
    pub(super) fn new(is_disabled: bool) -> Self {
        Self {
            pending: BTreeMap::new(),
            changed: BTreeSet::new(),
            throttle: Throttle::new(is_disabled),
            answered: 0,
            lanes: BTreeMap::new(),
            ready: Default::default(),
            successes: 0,
        }
    }

    pub(super) fn has_room(&self) -> bool {
        self.pending.len() < WEBHOOK_EVENTS_HELD_MAX && self.ready[0].len() < READY_MAX
    }

    pub(super) fn push(&mut self, number: u64, delivery: Delivery, event: Option<Event>, now: Now) {
        let wait_ms_max = if delivery.is_set_aside { WAIT_MS_MAX } else { RETRY_MS_MAX };
        let wait_ms = delivery.due_wall_ms.saturating_sub(now.wall_ms).min(wait_ms_max);
        // An event that must be fetched counts as a retry, because its shard may be slow to answer.
        let due_ms = if event.is_some() { 0 } else { (now.monotonic_ms + wait_ms).max(1) };
        self.insert(
            number,
            Pending { delivery, event, due_ms, is_in_flight: false, successes: None, fails_alone: false },
        );
    }

    /// The numbers of the events to send now. Each must be reported to one of the `on_` methods.
    pub(super) fn take_due(&mut self, now_ms: u64) -> Vec<u64> {
        let mut taken = Vec::new();
        for is_retry in [false, true] {
            while self.throttle.allows(is_retry, now_ms)
                && let Some(&(due_ms, number)) = self.ready[usize::from(is_retry)].first()
                && due_ms <= now_ms
            {
                self.ready[usize::from(is_retry)].pop_first();
                // An earlier event may have returned to the lane since this one became a candidate.
                if self.has_turn(number)
                    && let Some(pending) = self.pending.get_mut(&number)
                {
                    pending.is_in_flight = true;
                    self.throttle.on_started(is_retry, now_ms);
                    taken.push(number);
                }
            }
        }
        taken
    }

    pub(super) fn on_delivered(&mut self, number: u64) {
        let Some(Pending { delivery, .. }) = self.remove(number) else { return };
        self.successes += 1;
        self.answered = self.answered.max(number);
        self.supersede_deletions(&delivery.account, number);
        for failed in self.throttle.on_success() {
            self.update(failed, |pending| {
                pending.delivery.is_set_aside = pending.delivery.needs_operator;
                pending.due_ms = pending.due_ms.min(1);
            });
        }
    }

    /// Stops the retries of the set-aside deletions before event `number`. The id is in use again, and the app would
    /// delete its new owner's data.
    pub(super) fn supersede_deletions(&mut self, account: &Bytes, number: u64) {
        let lane = self.lanes.get(account);
        for deletion in Vec::from_iter(lane.into_iter().flat_map(|lane| lane.deletions.range(..number).copied())) {
            self.update(deletion, |pending| {
                pending.delivery.needs_operator = true;
                pending.delivery.is_superseded = true;
            });
        }
    }

    /// Schedules a retry, which `jitter` advances by up to a quarter. Returns the event if this has set it aside.
    pub(super) fn on_failed(
        &mut self,
        number: u64,
        failure: DeliveryFailure,
        now: Now,
        jitter: u8,
    ) -> Option<&Delivery> {
        let mut pending = self.remove(number)?;
        let delivery = &mut pending.delivery;
        let was_set_aside = delivery.is_set_aside;
        // An event that an earlier sender saw refused is no sign of an outage.
        if pending.successes.is_none() && delivery.refusals == 0 {
            self.throttle.on_first_failure(number);
        }
        let is_refused = matches!(failure.kind, FailureKind::Refused | FailureKind::Gone);
        let is_up = !self.throttle.is_down();
        pending.fails_alone = self.successes > *pending.successes.get_or_insert(self.successes) && is_up;
        if !pending.fails_alone {
            self.throttle.on_failure(&failure, delivery, now.monotonic_ms);
        }
        let counts = match failure.kind {
            // An event can also crash or stall its handler.
            FailureKind::Unavailable => pending.fails_alone && failure.retry_after.is_none(),
            _ => is_refused || is_up,
        };
        if counts || failure.kind == FailureKind::Error {
            self.answered = self.answered.max(number);
        }
        delivery.refusals += u32::from(counts);
        let limit = if is_refused || pending.fails_alone { REFUSALS_UNTIL_SET_ASIDE } else { ERRORS_UNTIL_SET_ASIDE };
        delivery.needs_operator |= failure.kind == FailureKind::Gone || delivery.is_superseded;
        delivery.is_set_aside |= delivery.needs_operator || delivery.refusals >= limit;
        let doublings = if is_refused { delivery.refusals - 1 } else { delivery.failures };
        let backoff_ms = backoff_ms(doublings, if delivery.is_set_aside { WAIT_MS_MAX } else { RETRY_MS_MAX });
        let wait_ms = (backoff_ms - backoff_ms * u64::from(jitter) / 1_024).max(requested_wait_ms(&failure));
        delivery.failures += 1;
        delivery.due_wall_ms = now.wall_ms + wait_ms;
        delivery.error = failure.error;
        delivery.answer = failure.answer;
        self.insert(number, Pending { due_ms: now.monotonic_ms + wait_ms, ..pending });
        self.pending.get(&number).map(|it| &it.delivery).filter(|it| it.is_set_aside && !was_set_aside)
    }

    /// The event's shard did not answer, which says nothing about the endpoint.
    pub(super) fn on_unreadable(&mut self, number: u64, now_ms: u64) {
        if let Some(pending) = self.remove(number) {
            self.insert(number, Pending { due_ms: now_ms + FETCH_RETRY_MS, ..pending });
        }
    }

    pub(super) fn on_missing(&mut self, number: u64, gap: Event, now: Now) {
        self.remove(number);
        self.push(number, Delivery::new(&gap, None), Some(gap), now);
    }

    /// Gives up the events that are set aside and older than the retention, and returns their ids. A gap takes the
    /// place of each. A gap is given up only if the endpoint refuses it while it accepts other events.
    pub(super) fn expire(&mut self, retention_ms: u64, now: Now) -> Vec<String> {
        let is_expired = |Pending { delivery, is_in_flight, fails_alone, .. }: &Pending| {
            let may_go = delivery.is_set_aside && !is_in_flight && (delivery.gap.is_none() || *fails_alone);
            may_go && now.wall_ms.saturating_sub(delivery.wall_ms) > retention_ms
        };
        let expired = self.pending.iter().filter(|(_, pending)| is_expired(pending));
        let mut ids = Vec::new();
        for (number, delivery) in Vec::from_iter(expired.map(|(number, it)| (*number, it.delivery.clone()))) {
            match delivery.gap {
                Some(_) => drop(self.remove(number)),
                None => self.on_missing(number, delivery.to_gap(GapReason::Expired), now),
            }
            ids.push(delivery.id);
        }
        self.throttle.retain(|number| self.pending.contains_key(number));
        ids
    }

    fn update(&mut self, number: u64, change: impl FnOnce(&mut Pending)) {
        if let Some(mut pending) = self.detach(number) {
            change(&mut pending);
            self.insert(number, pending);
        }
    }

    fn insert(&mut self, number: u64, pending: Pending) {
        let delivery = &pending.delivery;
        let account = delivery.account.clone();
        if !delivery.is_set_aside {
            let lane = self.lanes.entry(account.clone()).or_default();
            lane.waiting.insert(number);
            lane.notices.extend(delivery.is_security_notice().then_some(number));
        } else if delivery.type_name == "account.deleted" && !delivery.needs_operator {
            self.lanes.entry(account.clone()).or_default().deletions.insert(number);
        }
        self.pending.insert(number, pending);
        self.offer(number);
        self.offer_next(&account);
    }

    /// Takes an event out of the queue, and ends its attempt.
    fn remove(&mut self, number: u64) -> Option<Pending> {
        let pending = self.detach(number)?;
        if pending.is_in_flight {
            self.throttle.on_finished(pending.is_retry());
        }
        Some(Pending { is_in_flight: false, ..pending })
    }

    fn detach(&mut self, number: u64) -> Option<Pending> {
        let pending = self.pending.remove(&number)?;
        let account = &pending.delivery.account;
        self.changed.insert(number);
        self.ready[usize::from(pending.is_retry())].remove(&(pending.due_ms, number));
        if let Some(lane) = self.lanes.get_mut(account) {
            lane.waiting.remove(&number);
            lane.notices.remove(&number);
            lane.deletions.remove(&number);
            if lane.waiting.is_empty() && lane.deletions.is_empty() {
                self.lanes.remove(account);
            }
        }
        self.offer_next(account);
        Some(pending)
    }

    fn offer_next(&mut self, account: &Bytes) {
        self.next_of(account).into_iter().flatten().for_each(|number| self.offer(number));
    }

    fn offer(&mut self, number: u64) {
        if let Some(pending) = self.pending.get(&number).filter(|_| self.has_turn(number)) {
            self.ready[usize::from(pending.is_retry())].insert((pending.due_ms, number));
        }
    }

    fn has_turn(&self, number: u64) -> bool {
        self.pending.get(&number).is_some_and(|Pending { delivery, is_in_flight, .. }| {
            let is_next = delivery.is_set_aside || self.next_of(&delivery.account).contains(&Some(number));
            is_next && !is_in_flight && !delivery.needs_operator
        })
    }

    /// The account's first waiting event and, if that has failed, its first security notice.
    fn next_of(&self, account: &Bytes) -> [Option<u64>; 2] {
        let Some(lane) = self.lanes.get(account) else { return [None; 2] };
        let first = lane.waiting.first();
        let has_failed = first.and_then(|first| self.pending.get(first)).is_some_and(|it| it.delivery.failures > 0);
        [first.copied(), lane.notices.first().copied().filter(|_| has_failed)]
    }
}
