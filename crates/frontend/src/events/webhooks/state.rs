//! What one leader knows about one endpoint, with the logs and metrics of its changes.

use kindred_core::account::event_log::{HeldEvent, HeldSummary, WebhookProgress};
use kindred_core::id::ShardId;
use kindred_core::limits::WEBHOOK_EVENTS_HELD_MAX;
use kindred_health::faults::Fault;
use kindred_wire::convert::events::{TYPE_NAMES, is_fault_type, type_name};
use kindred_wire::pb::events::v1::Event;
use prost::Message as _;

use super::checkpoint::Checkpoint;
use super::endpoint::{DeliveryFailure, WebhookEndpoint};
use super::faults::FaultAnnouncer;
use super::held::Delivery;
use super::queue::{DeliveryQueue, Now};
use crate::events::cursor::Cursor;
use crate::metrics::{WEBHOOK_DELIVERIES, WEBHOOK_LAG, WEBHOOK_REFUSED, seconds};

/// Limits an error and an answer.
const TEXT_BYTES_MAX: usize = 200;

pub(super) enum Attempt {
    Delivered,
    Failed(DeliveryFailure),
    /// The event's shard did not answer.
    Unreadable,
    /// The log no longer has the event, so this gap takes its place.
    Missing(Box<Event>),
}

pub(super) struct EndpointState<'a> {
    endpoint: &'a dyn WebhookEndpoint,
    pub(super) queue: DeliveryQueue,
    checkpoint: Checkpoint,
    /// The latest failure, while any event waits for a retry.
    error: String,
    pub(super) announcer: FaultAnnouncer,
    /// The announcer's state without `fault_events`.
    announced: Vec<u8>,
    /// The announcer's events that have no number yet.
    fault_events: Vec<Event>,
    /// Those that are being stored. They are sent only afterwards, or the next sender might not know of their fault.
    unsaved: Vec<(u64, Event)>,
}

impl<'a> EndpointState<'a> {
    pub(super) fn new(endpoint: &'a dyn WebhookEndpoint, stored: &WebhookProgress, cursor: Cursor) -> Self {
        let queue = DeliveryQueue::new(stored.held.is_disabled);
        let checkpoint = Checkpoint::new(cursor, stored.held.last_number);
        Self {
            endpoint,
            queue,
            checkpoint,
            error: stored.error.clone(),
            announcer: FaultAnnouncer::default(),
            announced: stored.faults.clone(),
            fault_events: Vec::new(),
            unsaved: Vec::new(),
        }
    }

    pub(super) fn has_room(&self) -> bool {
        self.queue.has_room() && self.checkpoint.has_room()
    }

    /// Takes over an event that an earlier sender has stored.
    pub(super) fn on_held(&mut self, number: u64, delivery: Delivery, now: Now) {
        // A recovery can revive an entry that was never committed, whose sequence number has since gone to another
        // event. Only a recorded attempt shows that an event was committed.
        let untried = delivery.fault.as_deref().filter(|_| delivery.failures == 0);
        match untried.and_then(|event| self.announcer.renumber(event)) {
            Some(event) => {
                self.queue.changed.insert(number);
                self.fault_events.push(event);
            }
            None => self.queue.push(number, delivery, None, now),
        }
    }

    /// `origins` has the shard and batch of each event that is not a gap.
    pub(super) fn on_read(&mut self, events: Vec<Event>, origins: &[(ShardId, u64)], after: &Cursor, now: Now) {
        let mut origins = origins.iter().copied();
        let mut number = self.checkpoint.last_read();
        for event in events {
            let is_gap = event.account.is_empty();
            if is_gap {
                self.report_gap(&event);
            }
            let delivery = Delivery::new(&event, if is_gap { None } else { origins.next() });
            if is_gap || self.endpoint.wants(&delivery.type_name) {
                number += 1;
                self.queue.push(number, delivery, Some(event), now);
            } else {
                self.queue.supersede_deletions(&delivery.account, number + 1);
            }
        }
        self.checkpoint.on_read(number, after.clone());
    }

    /// Whether the endpoint takes events about faults, and has room for more.
    pub(super) fn wants_faults(&self) -> bool {
        TYPE_NAMES.iter().any(|name| is_fault_type(name) && self.endpoint.wants(name))
            && self.fault_events.is_empty()
            && self.queue.pending.len() < WEBHOOK_EVENTS_HELD_MAX
    }

    pub(super) fn on_faults(&mut self, records: &[Fault], now: Now) {
        let mut events = self.announcer.observe(records, now);
        events.retain(|event| event.kind.as_ref().is_some_and(|kind| self.endpoint.wants(type_name(kind))));
        self.fault_events.extend(events);
    }

    /// The latest result of [`Self::progress`] has been stored.
    pub(super) fn on_saved(&mut self, now: Now) {
        for (number, event) in std::mem::take(&mut self.unsaved) {
            self.queue.push(number, Delivery::of_fault(&event), Some(event), now);
        }
    }

    pub(super) fn on_attempt(&mut self, number: u64, attempt: Attempt, now: Now, jitter: u8) {
        match attempt {
            Attempt::Delivered => {
                count(self.endpoint.name(), "delivered", 1);
                self.queue.on_delivered(number);
            }
            Attempt::Failed(failure) => self.on_failed(number, failure, now, jitter),
            Attempt::Unreadable => self.queue.on_unreadable(number, now.monotonic_ms),
            Attempt::Missing(gap) => {
                self.report_gap(&gap);
                self.queue.on_missing(number, *gap, now);
            }
        }
    }

    fn on_failed(&mut self, number: u64, mut failure: DeliveryFailure, now: Now, jitter: u8) {
        let endpoint = self.endpoint.name();
        count(endpoint, "failed", 1);
        for text in [&mut failure.error, &mut failure.answer] {
            text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        }
        if self.error.is_empty() {
            tracing::warn!(endpoint, error = failure.error, "a webhook delivery failed; retrying with backoff");
        }
        self.error.clone_from(&failure.error);
        let was_disabled = self.queue.throttle.is_disabled;
        if let Some(Delivery { id, error, .. }) = self.queue.on_failed(number, failure, now, jitter) {
            tracing::warn!(endpoint, event = id, error, "set a refused event aside; see `kindred ctl webhook refused`");
        }
        if self.queue.throttle.is_disabled && !was_disabled {
            tracing::warn!(endpoint, "disabled an endpoint that is gone; `kindred ctl webhook retry` enables it");
        }
    }

    fn report_gap(&self, gap: &Event) {
        let endpoint = self.endpoint.name();
        tracing::warn!(endpoint, until_wall_ms = gap.wall_ms, "the webhook endpoint has missed events");
        count(endpoint, "gap", 1);
    }

    pub(super) fn expire(&mut self, retention_ms: u64, now: Now) {
        let endpoint = self.endpoint.name();
        for event in self.queue.expire(retention_ms, now) {
            tracing::warn!(endpoint, event, "gave up an expired event that the webhook endpoint refuses");
            count(endpoint, "gap", 1);
        }
    }

    /// Moves the cursor, and returns the changes to the held events.
    fn hold_events(&mut self) -> Vec<HeldEvent> {
        if !self.fault_events.is_empty() {
            // They are numbered after all that has been read, so the cursor must not wait for the endpoint's answers.
            self.queue.answered = self.checkpoint.last_read();
        }
        let mut held = self.checkpoint.advance(&mut self.queue);
        if self.fault_events.is_empty() || self.checkpoint.has_passed_all() {
            self.announced = self.announcer.to_bytes();
            for event in std::mem::take(&mut self.fault_events) {
                let number = self.checkpoint.hold_next();
                held.push((number, Delivery::of_fault(&event).encode_to_vec()));
                self.unsaved.push((number, event));
            }
        }
        held
    }

    /// What to store next, without a version. The sender must stop if it cannot.
    pub(super) fn progress(&mut self, saved_wall_ms: u64) -> (WebhookProgress, Vec<HeldEvent>) {
        let endpoint = self.endpoint.name();
        let events = self.hold_events();
        let mut held = HeldSummary::default();
        held.last_number = self.checkpoint.last_held;
        held.is_disabled = self.queue.throttle.is_disabled;
        let mut oldest_wall_ms = None;
        let mut has_failures = false;
        for (number, pending) in &self.queue.pending {
            has_failures |= pending.delivery.failures > 0;
            if pending.delivery.is_set_aside && *number <= self.checkpoint.passed {
                held.set_aside += 1;
            } else {
                oldest_wall_ms.get_or_insert(pending.delivery.wall_ms);
            }
        }
        if !has_failures && !std::mem::take(&mut self.error).is_empty() {
            tracing::info!(endpoint, "no event of the webhook endpoint is waiting for a retry any more");
        }
        report_backlog(endpoint, oldest_wall_ms.map_or(0, |ms| saved_wall_ms.saturating_sub(ms)), held.set_aside);
        let progress = WebhookProgress {
            version: 0,
            cursor: self.checkpoint.cursor.to_text().into_bytes(),
            saved_wall_ms,
            oldest_wall_ms: oldest_wall_ms.unwrap_or(0),
            error: self.error.clone(),
            held,
            faults: self.announced.clone(),
        };
        (progress, events)
    }
}

pub(super) fn count(endpoint: &str, outcome: &'static str, by: u64) {
    metrics::counter!(WEBHOOK_DELIVERIES, "webhook" => endpoint.to_owned(), "outcome" => outcome).increment(by);
}

pub(super) fn report_backlog(endpoint: &str, lag_ms: u64, set_aside: u64) {
    metrics::gauge!(WEBHOOK_LAG, "webhook" => endpoint.to_owned()).set(seconds(lag_ms));
    metrics::gauge!(WEBHOOK_REFUSED, "webhook" => endpoint.to_owned()).set(set_aside as f64);
}
