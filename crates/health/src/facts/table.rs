//! A node's own log of facts, and its copies of the others.

use std::collections::BTreeMap;

use kindred_wire::pb::status::v1::{FactLog, FactLogs, Notice};
use prost::Message as _;

use super::{Log, records};
use crate::faults::Fault;
use crate::limits::{FACT_TABLE_BYTES_MAX, HISTORY_KEPT_SECONDS};

/// Smaller differences between clocks are ignored, so that the times of a record do not change with each exchange.
const CLOCK_OFFSET_MS_MIN: u64 = 2_000;

/// All its times are on this node's clock.
#[derive(Clone, Debug)]
pub struct Table {
    pub own: Log,
    /// By instance.
    copies: BTreeMap<u64, FactLog>,
}

impl Table {
    pub fn new(node: &str, instance: u64) -> Self {
        let own = Log(FactLog { instance, node: node.to_owned(), ..FactLog::default() });
        Self { own, copies: BTreeMap::new() }
    }

    /// Continues the table that an earlier run of this node has stored.
    pub fn restore(&mut self, stored: FactLogs, now_ms: u64) {
        // The clock has been set back since.
        self.merge(stored.logs.clone(), now_ms.cast_signed().saturating_sub_unsigned(stored.now_ms).min(0), now_ms);
        let earlier = stored.logs.first().filter(|log| log.node == self.own.0.node && self.own.0.since_ms == 0);
        if let Some(mut own) = earlier.and_then(|log| self.copies.remove(&log.instance)) {
            if own.stop_cause.is_empty() {
                own.stop_cause = "it ended without a clean stop, as after a crash".to_owned();
            }
            self.own = Log(own);
            self.own.resume(now_ms);
        }
    }

    pub fn sequences(&self) -> BTreeMap<u64, u64> {
        self.logs().map(|log| (log.instance, log.sequence)).collect()
    }

    /// The logs that are newer than the `known` ones.
    pub fn newer_than(&self, known: &BTreeMap<u64, u64>, now_ms: u64) -> FactLogs {
        let newer = self.logs().filter(|log| known.get(&log.instance) < Some(&log.sequence));
        FactLogs { logs: newer.cloned().collect(), now_ms }
    }

    /// Takes logs whose times become this node's by adding `offset_ms`.
    pub fn merge(&mut self, logs: Vec<FactLog>, offset_ms: i64, now_ms: u64) {
        for mut log in logs {
            if log.instance == self.own.0.instance {
                // The stored table was older than this copy.
                self.own.0.sequence = self.own.0.sequence.max(log.sequence.saturating_add(1));
            } else if self.copies.get(&log.instance).is_none_or(|known| known.sequence < log.sequence) {
                shift(&mut log, offset_ms);
                self.copies.insert(log.instance, log);
            }
        }
        self.copies.retain(|_, log| now_ms.saturating_sub(log.until_ms) < 1_000 * u64::from(HISTORY_KEPT_SECONDS));
        while self.logs().map(FactLog::encoded_len).sum::<usize>() > FACT_TABLE_BYTES_MAX
            && let Some(oldest) = self.copies.values().min_by_key(|log| (!log.node.is_empty(), log.until_ms))
        {
            self.copies.remove(&{ oldest.instance });
        }
    }

    /// The same table on a clock that is `offset_ms` ahead.
    #[must_use]
    pub fn shifted(mut self, offset_ms: i64) -> Self {
        self.copies.values_mut().chain([&mut self.own.0]).for_each(|log| shift(log, offset_ms));
        self
    }

    /// The records that were open at `since_ms` or later.
    pub fn faults(&self, since_ms: u64, now_ms: u64) -> Vec<Fault> {
        let mut faults = records::derive(&Vec::from_iter(self.logs()), now_ms);
        faults.retain(|fault| fault.last_seen_ms >= since_ms);
        faults
    }

    /// Oldest first.
    pub fn notices(&self) -> Vec<Notice> {
        let mut notices: Vec<_> = self.logs().flat_map(|log| log.notices.clone()).collect();
        notices.sort_by_key(|notice| notice.wall_ms);
        notices
    }

    fn logs(&self) -> impl Iterator<Item = &FactLog> {
        [&self.own.0].into_iter().chain(self.copies.values())
    }
}

fn shift(log: &mut FactLog, offset_ms: i64) {
    if offset_ms.unsigned_abs() < CLOCK_OFFSET_MS_MIN {
        return;
    }
    let entries = log.entries.iter_mut().flat_map(|it| [&mut it.started_ms, &mut it.detected_ms, &mut it.ended_ms]);
    let notices = log.notices.iter_mut().map(|notice| &mut notice.wall_ms);
    for ms in [&mut log.since_ms, &mut log.until_ms].into_iter().chain(entries).chain(notices).filter(|ms| **ms > 0) {
        *ms = ms.saturating_add_signed(offset_ms).max(1);
    }
}
