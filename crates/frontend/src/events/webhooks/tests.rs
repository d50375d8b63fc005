//! The queue, the throttle and the checkpoint together, on a clock that counts seconds.

use std::collections::BTreeMap;
use std::time::Duration;

use kindred_core::account::event_log::WebhookProgress;
use kindred_wire::convert::events;
use kindred_wire::pb::events::v1::Event;
use kindred_wire::pb::events::v1::event::Kind;
use kindred_wire::shards::BoxFuture;
use prost::Message as _;

use super::checkpoint::Checkpoint;
use super::endpoint::FailureKind::{self, Error, Gone, Refused, Unavailable};
use super::endpoint::{DeliveryFailure, WebhookEndpoint};
use super::faults::FaultAnnouncer;
use super::held::Delivery;
use super::queue::{DeliveryQueue, Now};
use super::state::EndpointState;
use crate::events::cursor::Cursor;

const RETENTION_MS: u64 = 10_000_000;

struct Sender {
    queue: DeliveryQueue,
    checkpoint: Checkpoint,
    held: BTreeMap<u64, Vec<u8>>,
    second: u64,
}

impl Sender {
    fn with(names: &str) -> Self {
        let checkpoint = Checkpoint::new(Cursor::default(), 0);
        let mut sender = Self { queue: DeliveryQueue::new(false), checkpoint, held: BTreeMap::new(), second: 0 };
        sender.push(names);
        sender
    }

    fn now(&self) -> Now {
        Now { monotonic_ms: self.second * 1_000, wall_ms: self.second * 1_000 }
    }

    /// The first letter of a name is its account. It ends with `!` for a security notice, and `-` for a deletion.
    fn push(&mut self, names: &str) {
        for name in names.split(' ') {
            let kind = match name.chars().last() {
                Some('!') => Kind::RecoveryStarted(Default::default()),
                Some('-') => Kind::AccountDeleted(Default::default()),
                _ => Kind::SessionLinked(Default::default()),
            };
            let event =
                Event { id: name.into(), account: name[..1].to_owned().into(), kind: Some(kind), ..Event::default() };
            let number = self.checkpoint.last_read() + 1;
            assert!(self.queue.has_room() && self.checkpoint.has_room());
            self.queue.push(number, Delivery::new(&event, None), Some(event), self.now());
            self.checkpoint.on_read(number, Cursor::default());
        }
    }

    /// Returns the attempts before the second `end`, as `second:name`. Gaps are called `gap`.
    fn run(&mut self, end: u64, answer: impl Fn(&str) -> Option<DeliveryFailure>) -> String {
        let mut attempts = Vec::new();
        while self.second < end {
            let now = self.now();
            self.queue.expire(RETENTION_MS, now);
            while let due @ [_, ..] = &self.queue.take_due(now.monotonic_ms)[..] {
                for number in due {
                    let delivery = &self.queue.pending[number].delivery;
                    let name = if delivery.gap.is_some() { "gap" } else { &delivery.id };
                    attempts.push(format!("{}:{name}", self.second));
                    match answer(name) {
                        None => self.queue.on_delivered(*number),
                        Some(failure) => _ = self.queue.on_failed(*number, failure, now, 0),
                    }
                }
            }
            self.held.extend(self.checkpoint.advance(&mut self.queue));
            self.held.retain(|_, record| !record.is_empty());
            self.second += 1;
        }
        attempts.join(" ")
    }

    /// The number of events before the cursor, and the names of those that are held.
    fn stored(&self) -> String {
        let names = self.held.values().map(|record| Delivery::decode(&record[..]).unwrap().id);
        Vec::from_iter([self.checkpoint.passed.to_string()].into_iter().chain(names)).join(" ")
    }
}

fn failing(kind: FailureKind, prefix: &str) -> impl Fn(&str) -> Option<DeliveryFailure> {
    move |name| name.starts_with(prefix).then(|| DeliveryFailure::new(kind, "no"))
}

#[test]
fn refused_event_is_overtaken_by_notices_and_then_set_aside() {
    for kind in [Refused, Unavailable] {
        let mut sender = Sender::with("a1 b1 a2 a3! b2");
        assert_eq!(sender.run(10, failing(kind, "a1")), "0:a1 0:b1 0:a3! 0:b2 1:a1 3:a1 7:a1");
        assert_eq!(sender.stored(), "5 a1 a2");
        let expected = if kind == Refused { "15:a1 15:a2 31:a1" } else { "15:a1 31:a1 31:a2" };
        assert_eq!(sender.run(40, failing(kind, "a1")), expected);
        assert_eq!(sender.stored(), "5 a1");
        assert_eq!([sender.run(70, |_| None), sender.stored()], ["63:a1", "5"]);
    }
}

#[test]
fn thousands_of_refused_events_delay_no_other_account() {
    let mut sender = Sender::with("a0 b0 c0");
    for second in 1..=10 {
        (0..200).for_each(|_| sender.push("a1 b1 c1"));
        sender.run(second, failing(Refused, ""));
    }
    sender.push("d1");
    assert!(sender.run(11, failing(Refused, "")).starts_with("10:d1"));
}

#[test]
fn outage_gets_one_retry_at_a_time_and_keeps_the_order() {
    let mut sender = Sender::with("a1 b1 c1 a2");
    assert_eq!(sender.run(20, failing(Unavailable, "")), "0:a1 0:b1 0:c1 1:a1 3:b1 7:c1 15:a1");
    assert_eq!(sender.run(5_000, failing(Unavailable, "")).split(' ').count(), 84, "about one a minute");
    assert_eq!(sender.stored(), "0");
    assert_eq!(sender.run(5_100, |_| None), "5043:b1 5043:a1 5043:c1 5043:a2");
}

#[test]
fn events_that_were_set_aside_during_an_outage_follow_its_end() {
    let mut sender = Sender::with("a1 b1 c1");
    sender.run(2_000, failing(Refused, ""));
    sender.push("d1");
    assert_eq!(sender.run(2_001, |_| None), "2000:d1 2000:a1 2000:b1 2000:c1");
}

#[test]
fn deletion_is_not_retried_once_its_id_is_in_use_again_and_ends_as_a_gap() {
    let mut sender = Sender::with("a1- a2");
    assert!(sender.run(20, failing(Refused, "a1")).ends_with("15:a1- 15:a2"));
    assert_eq!([sender.run(10_010, |_| None), sender.stored()], ["10001:gap", "2"]);
}

struct OnlyDeletions;

impl WebhookEndpoint for OnlyDeletions {
    fn name(&self) -> &str {
        "app"
    }

    fn wants(&self, type_name: &str) -> bool {
        type_name == "account.deleted"
    }

    fn deliver(&self, _: Event) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async { Ok(()) })
    }
}

#[test]
fn an_event_that_the_endpoint_does_not_want_also_supersedes_a_deletion() {
    let mut sender = Sender::with("a1-");
    sender.run(20, failing(Refused, "a1"));
    let mut stored = WebhookProgress::default();
    stored.held.last_number = 1;
    let mut state = EndpointState::new(&OnlyDeletions, &stored, Cursor::default());
    let now = sender.now();
    state.queue = sender.queue;
    let linked = Event { account: "a".into(), kind: Some(Kind::SessionLinked(Default::default())), ..Event::default() };
    state.on_read(vec![linked], &[], &Cursor::default(), now);
    assert_eq!(state.queue.take_due(RETENTION_MS), [0; 0]);
}

#[test]
fn a_recovery_renumbers_the_fault_events_that_may_never_have_been_committed() {
    let mut stored = WebhookProgress::default();
    stored.held.last_number = 3;
    let mut state = EndpointState::new(&OnlyDeletions, &stored, Cursor::default());
    state.announcer = FaultAnnouncer::resume(&[], 1_000);
    let now = Now { monotonic_ms: 0, wall_ms: 0 };
    for (number, failures) in [(1, 1), (2, 0), (3, 0)] {
        let mut delivery = Delivery::of_fault(&events::fault(Kind::FaultUpdated, Default::default(), number, 0));
        delivery.failures = failures;
        state.on_held(number, delivery, now);
    }
    assert_eq!(Vec::from_iter(state.queue.pending.keys()), [&1], "the others wait until they are stored");
    let sequence = |record: Vec<u8>| Delivery::decode(&record[..]).unwrap().fault.map(|event| event.sequence);
    let changes = state.progress(0).1.into_iter().map(|(number, record)| (number, sequence(record)));
    assert_eq!(Vec::from_iter(changes), [(2, None), (3, None), (4, Some(1_001)), (5, Some(1_002))]);
}

#[test]
fn retry_after_pauses_an_overloaded_endpoint_but_only_a_refused_event() {
    for (kind, expected) in [(Unavailable, "30:b1 30:a1"), (Refused, "1:b1 30:a1")] {
        let mut sender = Sender::with("a1");
        let retry_after = Some(Duration::from_secs(30));
        sender.run(1, |_| Some(DeliveryFailure { retry_after, ..DeliveryFailure::new(kind, "later") }));
        sender.push("b1");
        assert_eq!(sender.run(40, |_| None), expected);
    }
}

#[test]
fn endpoint_is_disabled_once_it_is_gone_for_several_accounts() {
    let mut sender = Sender::with("a1 a2 a3 a4");
    assert_eq!(sender.run(100, failing(Gone, "")), "0:a1 0:a2 0:a3 0:a4");
    sender.push("b1 c1 c2");
    assert_eq!(sender.run(200, failing(Gone, "")), "100:b1 100:c1");
    assert!(sender.queue.throttle.is_disabled);
}

#[test]
fn errors_for_every_event_keep_the_order_and_end_in_no_loss() {
    for (names, end) in [("a1 a2", 60), ("a1 a2 b1 c1", 20_000)] {
        let mut sender = Sender::with(names);
        assert!(!sender.run(end, failing(Error, "")).contains("a2"));
        assert!(sender.run(end + 61, |_| None).contains("a2"));
    }
    let mut sender = Sender::with("a1");
    sender.run(20_000, failing(Error, ""));
    assert!(sender.run(24_000, |_| None).ends_with("gap"));
}

#[test]
fn notice_is_retried_ahead_of_refused_events() {
    let mut sender = Sender::with("a1 b1 c1");
    sender.run(200, failing(Error, ""));
    sender.push("d1!");
    assert_eq!(sender.run(204, failing(Error, "")), "200:d1! 201:d1! 203:d1!");
}

#[test]
fn one_event_cannot_keep_an_endpoint_paused_and_deletions_cannot_disable_it() {
    let mut sender = Sender::with("a1 b1");
    let later = DeliveryFailure { retry_after: Some(Duration::from_secs(30)), ..DeliveryFailure::new(Unavailable, "") };
    sender.run(31, |name| (name == "a1").then(|| later.clone()));
    sender.push("b2- c1- d1-");
    assert_eq!(sender.run(32, failing(Gone, "")), "31:b2- 31:c1- 31:d1-");
    assert!(!sender.queue.throttle.is_disabled);
}
