//! A fault's events begin with its start, have no gap or repetition, and are the same in every delivery (I48).

use std::collections::BTreeMap;

use kindred_core::limits::INCARNATION_NUMBERS;
use kindred_wire::pb::events::v1::event::Kind;
use kindred_wire::pb::events::v1::{Event, EventFault};

pub(super) const RULE: &str = "fault_events";

/// The events about faults that the webhook endpoint has received.
#[derive(Default)]
pub struct FaultInbox {
    /// By fault and sequence number.
    events: BTreeMap<String, BTreeMap<u64, Event>>,
    /// The first two deliveries of one number that differed.
    conflict: Option<String>,
}

pub(super) fn fault_of(event: &Event) -> Option<&EventFault> {
    match event.kind.as_ref()? {
        Kind::FaultStarted(fault) | Kind::FaultUpdated(fault) | Kind::FaultEnded(fault) => Some(fault),
        _ => None,
    }
}

fn is_end(event: &Event) -> bool {
    matches!(event.kind, Some(Kind::FaultEnded(_)))
}

impl FaultInbox {
    pub(super) fn receive(&mut self, fault: &str, event: &Event) {
        let earlier = self.events.entry(fault.to_owned()).or_default().insert(event.sequence, event.clone());
        if let Some(earlier) = earlier.filter(|earlier| earlier != event) {
            self.conflict.get_or_insert(format!("the webhook endpoint got {earlier:?} again as {event:?}"));
        }
    }

    /// The ids of the faults whose latest event is not their end.
    pub fn open(&self) -> Vec<String> {
        let open = self.events.iter().filter(|(_, events)| !events.values().next_back().is_some_and(is_end));
        open.map(|(id, _)| id.clone()).collect()
    }

    /// Returns the first violation. `judges` counts a case, given whether it is excused.
    pub(super) fn check(&self, judges: impl Fn(bool) -> bool) -> Option<String> {
        for events in self.events.values() {
            for (sequence, event) in events {
                let previous = events.get(&(sequence - 1));
                let follows_recovery = *sequence > 1 && sequence % INCARNATION_NUMBERS == 1;
                if judges(follows_recovery) && !may_follow(previous, event) {
                    return Some(format!("the webhook endpoint got {event:?} after {previous:?}"));
                }
            }
        }
        self.conflict.clone()
    }
}

fn may_follow(previous: Option<&Event>, event: &Event) -> bool {
    let is_start = matches!(event.kind, Some(Kind::FaultStarted(_)));
    let Some(previous) = previous else { return is_start && event.sequence == 1 };
    let [before, after] = [previous, event].map(|it| fault_of(it).map(|it| (&it.cause, &it.severity, &it.state)));
    is_start == is_end(previous) && before != after
}
