//! One process's log of facts.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use kindred_wire::gateways::{REPORT_TEXT_BYTES_MAX, report_text};
use kindred_wire::pb::status::v1::{FactEntry, FactLog, Notice};
use prost::Message as _;

use super::{Fact, FactKind};
use crate::limits::{FACT_HOLD_MS, FACT_LOG_BYTES_MAX, HISTORY_KEPT_SECONDS};

/// A node observes every second, so this long without an observation shows that it has not run.
pub(super) const ABSENCE_MS: u64 = 3_000;
const NOTICES_MAX: usize = 16;

#[derive(Clone, Debug)]
pub struct Log(pub(super) FactLog);

impl Log {
    /// The log of a gateway or a probe.
    pub fn new(instance: u64) -> Self {
        Self(FactLog { instance, ..FactLog::default() })
    }

    /// Opens an entry for each of the `present` facts that is new, and ends the others.
    pub fn observe(&mut self, now_ms: u64, present: &[Fact]) {
        let previous_ms = if self.0.since_ms == 0 { now_ms } else { self.0.until_ms.min(now_ms) };
        let was_absent = now_ms - previous_ms >= ABSENCE_MS;
        let is_same = |entry: &FactEntry, it: &Fact| entry.kind == it.kind.name() && entry.subject == it.subject;
        for entry in self.0.entries.iter_mut().filter(|entry| entry.ended_ms == 0) {
            if !present.iter().any(|fact| is_same(entry, fact)) {
                entry.ended_ms = if was_absent { previous_ms } else { now_ms };
            }
        }
        if was_absent && !self.0.node.is_empty() {
            self.add_absence(previous_ms, now_ms, present.iter().any(|fact| fact.kind == FactKind::NoQuorum));
        }
        for fact in present {
            match self.0.entries.iter_mut().find(|entry| entry.ended_ms == 0 && is_same(entry, fact)) {
                // Once it is a record, its description changes only if it gets worse.
                Some(entry) if now_ms < entry.started_ms.saturating_add(FACT_HOLD_MS) || is_worse(fact, entry) => {
                    describe(entry, fact)
                }
                Some(_) => {}
                None => self.add(fact, now_ms.saturating_sub(fact.lasted_ms), now_ms, 0),
            }
        }
        self.extend_to(now_ms);
    }

    /// Continues a stored log while its node is starting, and so knows of no leader.
    pub fn resume(&mut self, now_ms: u64) {
        if self.0.since_ms == 0 {
            return;
        }
        if now_ms.saturating_sub(self.0.until_ms) >= ABSENCE_MS {
            self.add_absence(self.0.until_ms, now_ms, true);
        }
        self.0.stop_cause.clear();
        self.extend_to(now_ms);
    }

    /// While it did not run, this node saw no leader. That is an outage unless another node saw one.
    fn add_absence(&mut self, since_ms: u64, now_ms: u64, lacks_quorum: bool) {
        let node = self.0.node.clone();
        let cause = std::mem::take(&mut self.0.stop_cause);
        let cause = if cause.is_empty() { "its process was paused" } else { &cause };
        self.add(&Fact::new(FactKind::NodeDown, &node, cause), since_ms, now_ms, now_ms);
        if !self.0.entries.iter().any(|entry| entry.ended_ms == 0 && entry.kind == FactKind::NoQuorum.name()) {
            let detail = format!("the node {node} did not run, because {cause}");
            let fact = Fact { total_at: 1, ..Fact::new(FactKind::NoQuorum, "", &detail) };
            self.add(&fact, since_ms, now_ms, if lacks_quorum { 0 } else { now_ms });
        }
    }

    fn add(&mut self, fact: &Fact, started_ms: u64, detected_ms: u64, ended_ms: u64) {
        let unique = (self.0.instance, self.0.sequence, fact.kind.name(), &fact.subject);
        let mut entry = FactEntry {
            id: BuildHasherDefault::<DefaultHasher>::default().hash_one(unique),
            kind: fact.kind.name().to_owned(),
            subject: fact.subject.clone(),
            started_ms,
            detected_ms,
            ended_ms,
            ..FactEntry::default()
        };
        describe(&mut entry, fact);
        self.0.entries.push(entry);
    }

    /// The log no longer covers the time of an entry that it drops for its size.
    fn extend_to(&mut self, now_ms: u64) {
        let oldest_ms = now_ms.saturating_sub(1_000 * u64::from(HISTORY_KEPT_SECONDS));
        let log = &mut self.0;
        log.since_ms = if log.since_ms == 0 { now_ms } else { log.since_ms.min(now_ms) };
        log.until_ms = now_ms;
        log.sequence = log.sequence.saturating_add(1);

        log.entries
            .retain(|it| it.ended_ms == 0 || it.ended_ms >= oldest_ms.max(it.started_ms.saturating_add(FACT_HOLD_MS)));
        log.notices.retain(|notice| notice.wall_ms >= oldest_ms);
        while log.encoded_len() > FACT_LOG_BYTES_MAX && !log.entries.is_empty() {
            let oldest = log.entries.iter().position(|entry| entry.ended_ms > 0).unwrap_or(log.entries.len() - 1);
            log.since_ms = log.since_ms.max(log.entries.remove(oldest).ended_ms);
        }
    }

    /// Says why the node is about to stop, as a clause.
    pub fn set_stop_cause(&mut self, now_ms: u64, cause: &str) {
        self.0.stop_cause = report_text(cause);
        self.extend_to(now_ms);
    }

    pub fn post_notice(&mut self, wall_ms: u64, message: String) {
        self.0.notices.drain(..self.0.notices.len().saturating_sub(NOTICES_MAX - 1));
        self.0.notices.push(Notice { wall_ms, message });
        self.0.sequence = self.0.sequence.saturating_add(1);
    }

    /// The log, if it has an open entry that is long enough for a record, or one that has ended after `sent_ms`.
    pub fn news(&self, sent_ms: u64) -> Option<FactLog> {
        let is_held =
            |entry: &FactEntry| entry.ended_ms == 0 && self.0.until_ms >= entry.started_ms.saturating_add(FACT_HOLD_MS);
        self.0.entries.iter().any(|entry| is_held(entry) || entry.ended_ms > sent_ms).then(|| self.0.clone())
    }
}

fn is_worse(fact: &Fact, entry: &FactEntry) -> bool {
    fact.journeys.len() > entry.journeys.len()
        || fact.regions.len() > entry.regions.len()
        || (fact.total_at > 0 && entry.total_at == 0)
}

fn describe(entry: &mut FactEntry, fact: &Fact) {
    let detail = report_text(&fact.detail);
    entry.detail = match detail.rsplit_once(' ') {
        Some((start, _)) if fact.detail.len() > REPORT_TEXT_BYTES_MAX => report_text(&format!("{start}...")),
        _ => detail,
    };
    entry.journeys = fact.journeys.iter().map(|journey| journey.name().to_owned()).collect();
    entry.regions.clone_from(&fact.regions);
    entry.total_at = fact.total_at;
}
