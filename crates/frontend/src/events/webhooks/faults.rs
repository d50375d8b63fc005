//! Turns fault records, which are soft state, into an endpoint's events.
//!
//! The announcer compares the records with what it has announced. The sender stores that list and the new events in one
//! command, and sends the events only afterwards, so the next sender neither repeats nor misses a change.
//!
//! **Invariant:** a fault's events begin with its start, are numbered without a gap, and finish with its end (I48).

use std::collections::BTreeMap;

use kindred_core::limits::{ANNOUNCED_FAULTS_MAX, FAULT_ANNOUNCEMENT_DELAY_MS, FAULT_RECORD_LOST_MS};
use kindred_health::faults::{Fault, FaultState};
use kindred_wire::convert::events;
use kindred_wire::pb::events::v1::event::Kind;
use kindred_wire::pb::events::v1::{Event, EventFault};
use prost::Message as _;

use super::queue::Now;

/// How long an ended fault is remembered after its record has gone. A node that was cut off may still list it.
const ENDED_KEPT_MS: u64 = 2 * 3_600_000;

/// Shards store it, so field numbers are permanent.
#[derive(Clone, PartialEq, prost::Message)]
struct Announcements {
    /// An ended fault that was last seen before this time is older than the endpoint, or has been forgotten.
    #[prost(uint64, optional, tag = "1")]
    since_ms: Option<u64>,
    /// By fault id.
    #[prost(btree_map = "string, message", tag = "2")]
    faults: BTreeMap<String, Announcement>,
}

/// The latest event of one fault.
#[derive(Clone, PartialEq, prost::Message)]
struct Announcement {
    #[prost(uint64, tag = "1")]
    sequence: u64,
    /// That of the record. A copy with an earlier time is outdated.
    #[prost(uint64, tag = "3")]
    last_seen_ms: u64,
    /// `None` once the end has been announced.
    #[prost(message, optional, tag = "4")]
    open: Option<EventFault>,
}

#[derive(Default)]
pub(super) struct FaultAnnouncer {
    announced: Announcements,
    /// Above the sequence numbers that a restore has lost.
    sequence_base: u64,
    /// The monotonic time since which each announced fault has had no current record.
    missing: BTreeMap<String, u64>,
}

impl FaultAnnouncer {
    pub(super) fn resume(stored: &[u8], sequence_base: u64) -> Self {
        Self { announced: Announcements::decode(stored).unwrap_or_default(), sequence_base, missing: BTreeMap::new() }
    }

    /// Empty until an announcer of the endpoint has observed the records.
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        self.announced.encode_to_vec()
    }

    /// Returns the events that bring the endpoint up to date with `records`.
    pub(super) fn observe(&mut self, records: &[Fault], now: Now) -> Vec<Event> {
        self.announced.since_ms = Some(self.announced.since_ms.map_or(now.wall_ms, |since| since.min(now.wall_ms)));
        let mut events = Vec::new();
        for record in records {
            if self.is_new(record, now) {
                events.push(self.announce(Kind::FaultStarted, as_started(record), record.last_seen_ms, now));
            }
        }
        let mut missing = BTreeMap::new();
        for (id, Announcement { open, last_seen_ms, .. }) in self.announced.faults.clone() {
            let since_ms = self.missing.get(&id).copied().unwrap_or(now.monotonic_ms);
            let Some(told) = open else {
                if records.iter().all(|it| it.id != id) {
                    missing.insert(id, since_ms);
                }
                continue;
            };
            if let Some(record) = records.iter().find(|it| it.id == id && it.last_seen_ms >= last_seen_ms) {
                let fault = describe(record);
                if (&fault.cause, &fault.severity, &fault.state) != (&told.cause, &told.severity, &told.state) {
                    let kind = if record.is_open() { Kind::FaultUpdated } else { Kind::FaultEnded };
                    events.push(self.announce(kind, fault, record.last_seen_ms, now));
                }
                continue;
            }
            if now.monotonic_ms < since_ms + FAULT_RECORD_LOST_MS {
                missing.insert(id, since_ms);
            } else {
                let state = FaultState::Ended.name().to_owned();
                let lost = EventFault { state, ended_ms: now.wall_ms, record_lost: true, ..told };
                events.push(self.announce(Kind::FaultEnded, lost, last_seen_ms, now));
            }
        }
        self.missing = missing;
        self.forget_ended(now);
        events
    }

    /// Gives an event from before a recovery a number that has never been used. Returns `None` for a later event.
    pub(super) fn renumber(&mut self, event: &Event) -> Option<Event> {
        let (kind, fault): (fn(EventFault) -> Kind, _) = match event.kind.clone()? {
            _ if event.sequence > self.sequence_base => return None,
            Kind::FaultStarted(fault) => (Kind::FaultStarted, fault),
            Kind::FaultUpdated(fault) => (Kind::FaultUpdated, fault),
            Kind::FaultEnded(fault) => (Kind::FaultEnded, fault),
            _ => return None,
        };
        let told = self.announced.faults.entry(fault.id.clone()).or_default();
        told.sequence = told.sequence.max(self.sequence_base) + 1;
        Some(events::fault(kind, fault, told.sequence, event.wall_ms))
    }

    fn is_new(&self, record: &Fault, now: Now) -> bool {
        match self.announced.faults.get(&record.id) {
            // A record that counted as lost can return when a partition heals.
            Some(told) => told.open.is_none() && record.is_open() && record.last_seen_ms > told.last_seen_ms,
            None => {
                // A detector whose clock is far ahead must not delay the announcement.
                now.wall_ms.abs_diff(record.detected_ms) >= FAULT_ANNOUNCEMENT_DELAY_MS
                    && (record.is_open() || Some(record.last_seen_ms) >= self.announced.since_ms)
                    && self.announced.faults.len() < ANNOUNCED_FAULTS_MAX
            }
        }
    }

    fn announce(&mut self, kind: fn(EventFault) -> Kind, fault: EventFault, last_seen_ms: u64, now: Now) -> Event {
        let told = self.announced.faults.entry(fault.id.clone()).or_default();
        let sequence = told.sequence.max(self.sequence_base) + 1;
        let open = (fault.state != FaultState::Ended.name()).then(|| fault.clone());
        *told = Announcement { sequence, last_seen_ms, open };
        events::fault(kind, fault, sequence, now.wall_ms)
    }

    /// Forgets the ended fault that was seen longest ago, if its record is long gone or its place is needed. The wall
    /// clock has no say, because one that jumps would make a listed fault new again.
    ///
    /// From then on only `since_ms` keeps the fault from being new, so it starts again if it is still listed when the
    /// wall clock goes back beyond its last sighting. A mark that never fell would be worse: one record from a clock
    /// that is far ahead would hide every short fault until that time.
    fn forget_ended(&mut self, now: Now) {
        let Announcements { since_ms, faults } = &mut self.announced;
        let ended = faults.iter().filter(|(_, told)| told.open.is_none());
        let Some((id, told)) = ended.min_by_key(|(_, told)| told.last_seen_ms) else { return };
        let is_gone = self.missing.get(id).is_some_and(|missing_ms| now.monotonic_ms > missing_ms + ENDED_KEPT_MS);
        if faults.len() >= ANNOUNCED_FAULTS_MAX || is_gone {
            *since_ms = (*since_ms).max(Some(told.last_seen_ms + 1));
            let id = id.clone();
            faults.remove(&id);
        }
    }
}

fn describe(record: &Fault) -> EventFault {
    EventFault {
        id: record.id.clone(),
        state: record.state.name().to_owned(),
        severity: record.severity.name().to_owned(),
        cause: record.cause.clone(),
        next_step: record.next_step.clone(),
        users: record.users,
        tickets: record.tickets.clone(),
        started_ms: record.started_ms,
        detected_ms: record.detected_ms,
        ended_ms: record.ended_ms,
        record_lost: false,
    }
}

/// A fault can end before any sender sees it. It still gets a start, and its end follows at once.
fn as_started(record: &Fault) -> EventFault {
    let state = if record.is_open() { record.state } else { FaultState::Recovering };
    EventFault { state: state.name().to_owned(), ended_ms: 0, ..describe(record) }
}

#[cfg(test)]
mod tests {
    use kindred_wire::pb::status::v1 as pb;
    use kindred_wire::pb::status::v1::FaultState::{Ended, Recovering, Unspecified as Active};

    use super::*;

    /// A record that was detected at 100 s.
    fn record(id: &str, state: pb::FaultState, last_seen_s: u64) -> pb::Fault {
        let last_seen_ms = 1_000 * last_seen_s;
        pb::Fault { id: id.into(), state: state.into(), detected_ms: 100_000, last_seen_ms, ..Default::default() }
    }

    fn observe(announcer: &mut FaultAnnouncer, at_s: u64, records: &[pb::Fault]) -> Vec<Event> {
        let records = Vec::from_iter(records.iter().cloned().map(Fault::from));
        announcer.observe(&records, Now { monotonic_ms: 1_000 * at_s, wall_ms: 1_000 * at_s })
    }

    /// Also checks that the next sender would have nothing to add.
    #[track_caller]
    fn check(announcer: &mut FaultAnnouncer, at_s: u64, records: &[pb::Fault], expected: &str) {
        let label = |event: Event| match event.kind.unwrap() {
            Kind::FaultEnded(fault) if fault.record_lost => format!("{} lost", event.sequence),
            kind => format!("{} {}", event.sequence, events::type_name(&kind)),
        };
        assert_eq!(Vec::from_iter(observe(announcer, at_s, records).into_iter().map(label)).join(", "), expected);
        assert!(observe(&mut FaultAnnouncer::resume(&announcer.to_bytes(), 0), at_s, records).is_empty());
    }

    #[test]
    fn only_the_cause_the_severity_and_the_state_are_news() {
        let announcer = &mut FaultAnnouncer::default();
        let mut fault = record("a", Active, 110);
        check(announcer, 114, &[fault.clone(), record("duplicate", Active, 110)], "");
        check(announcer, 115, &[fault.clone()], "1 fault.started");
        fault.users = 90;
        fault.last_seen_ms = 120_000;
        check(announcer, 120, &[fault.clone()], "");
        fault.cause = "Approvals fail".into();
        check(announcer, 121, &[fault.clone()], "2 fault.updated");
        check(announcer, 122, &[record("a", Active, 110)], "");
        fault.set_severity(pb::Severity::Outage);
        check(announcer, 123, &[fault.clone()], "3 fault.updated");
        fault.set_state(Recovering);
        check(announcer, 160, &[fault.clone()], "4 fault.updated");
        check(announcer, 300, &[record("a", Ended, 120)], "5 fault.ended");
        check(announcer, 301, &[fault], "");
    }

    #[test]
    fn fault_ends_if_its_record_stays_missing_and_starts_again_if_it_returns() {
        let announcer = &mut FaultAnnouncer::default();
        check(announcer, 115, &[record("a", Active, 110)], "1 fault.started");
        let restored = &mut FaultAnnouncer::resume(&announcer.to_bytes(), 1_000);
        check(restored, 120, &[], "");
        check(restored, 170, &[record("a", Active, 170)], "");
        check(restored, 200, &[], "");
        check(restored, 260, &[], "1001 lost");
        check(restored, 270, &[record("a", Active, 270)], "1002 fault.started");
    }

    #[test]
    fn ended_fault_is_announced_unless_it_is_older_than_the_endpoint() {
        let announcer = &mut FaultAnnouncer::default();
        assert!(announcer.to_bytes().is_empty());
        let records = [record("earlier", Ended, 110), record("later", Ended, 400)];
        check(announcer, 300, &records[..1], "");
        check(announcer, 900, &records, "1 fault.started, 2 fault.ended");
        check(announcer, 1_000, &[], "");
        check(announcer, 9_000, &[], "");
        assert!(announcer.announced.faults.is_empty());
        check(announcer, 9_001, &records, "");
    }

    #[test]
    fn ended_fault_is_not_announced_again_when_the_wall_clock_jumps() {
        let announcer = &mut FaultAnnouncer::default();
        let records = [Fault::from(record("a", Ended, 50_000))];
        let mut count =
            |wall_s: u64| announcer.observe(&records, Now { monotonic_ms: 0, wall_ms: 1_000 * wall_s }).len();
        assert_eq!([49_000, 1_000, 1_001, 90_000, 1_002].map(&mut count), [2, 0, 0, 0, 0]);
    }

    #[test]
    fn more_faults_than_are_remembered_are_each_announced_once() {
        let announcer = &mut FaultAnnouncer::default();
        check(announcer, 100, &[], "");
        let records = Vec::from_iter((200..400).map(|seen_s| record(&format!("f{seen_s}"), Ended, seen_s)));
        let count: usize = (500..600).map(|at_s| observe(announcer, at_s, &records).len()).sum();
        assert_eq!(count, 2 * records.len());
        assert!(announcer.announced.faults.len() <= ANNOUNCED_FAULTS_MAX);
    }
}
