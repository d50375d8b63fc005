//! The waits of the account watches whose timing can be judged, each with the change that it had yet to deliver.
//!
//! The name of such a client ends in [`CLIENT_SUFFIX`]. It calls `watch` only on a stream that has started, reads every
//! event at once, and records a return only for an event or error from the node. A connection that loses a message
//! delivers no later one, so no network fault can stretch such a wait by more than a message's transit.

use std::collections::BTreeMap;

use crate::history::{Note, Operation};
use crate::timeline::{Op, Position, Timeline};

pub const CLIENT_SUFFIX: &str = "/long watch";

/// How long an event is in transit on a connection that works.
pub(crate) const TRANSIT_MAX_US: u64 = 3_000_000;

pub(crate) struct Wait<'t> {
    pub(crate) op: &'t Op<'t>,
    pub(crate) account: &'t str,
    /// The watcher's version during the wait.
    pub(crate) version: u64,
    /// The first reply to any client that showed a higher version, if one came before the wait ended.
    pub(crate) newer: Option<&'t Op<'t>>,
}

/// The waits that have returned.
pub(crate) fn waits<'t>(timeline: &'t Timeline<'_>) -> Vec<Wait<'t>> {
    let mut returns: Vec<&Op<'_>> = timeline.operations.iter().filter(|op| op.done.is_some()).collect();
    returns.sort_by_key(|op| op.done);
    // Per account, each reply that showed a higher version than all before it.
    let mut highs: BTreeMap<&str, Vec<(u64, &Op<'_>)>> = BTreeMap::new();
    let mut waits = Vec::new();
    for op in returns {
        let Some(account) = op.account else { continue };
        let highs = highs.entry(account).or_default();
        if let Operation::Watch { from, .. } = op.op
            && op.client.ends_with(CLIENT_SUFFIX)
        {
            let newer = highs.get(highs.partition_point(|(high, _)| high <= from)).map(|(_, first)| *first);
            waits.push(Wait { op, account, version: *from, newer });
        }
        let shown = op.answer().and_then(|answer| answer.set_version);
        if let Some(version) = shown.filter(|version| highs.last().is_none_or(|(high, _)| high < version)) {
            highs.push((version, op));
        }
    }
    waits
}

impl Wait<'_> {
    /// Whether a disaster recovery may have undone the newer version.
    pub(crate) fn is_excused(&self, timeline: &Timeline<'_>) -> bool {
        self.newer.is_some_and(|newer| timeline.has_recovery(newer.call, self.op.done.unwrap_or(Position::MAX)))
    }

    /// Whether the wait ended more than `bound_us` after `from_us`. The time for which any node was paused does not
    /// count, because a paused node can neither send nor notice.
    pub(crate) fn outlasts(&self, timeline: &Timeline<'_>, from_us: u64, bound_us: u64) -> bool {
        let excess_us = self.op.done_us.saturating_sub(from_us + bound_us);
        excess_us > 0 && excess_us > paused_us(timeline, from_us, self.op.done_us)
    }
}

/// The sum of all nodes' pauses between two times.
fn paused_us(timeline: &Timeline<'_>, from_us: u64, until_us: u64) -> u64 {
    let overlap_us = |began_us: u64, ended_us: u64| ended_us.min(until_us).saturating_sub(began_us.max(from_us));
    let mut sum_us = 0;
    let mut paused_since = BTreeMap::new();
    for (at_us, _, note) in &timeline.notes {
        match note {
            Note::Freeze { node } => _ = paused_since.insert(node, *at_us),
            Note::Thaw { node } | Note::Kill { node, .. } => {
                sum_us += paused_since.remove(node).map_or(0, |began_us| overlap_us(began_us, *at_us));
            }
            _ => {}
        }
    }
    sum_us + paused_since.into_values().map(|began_us| overlap_us(began_us, until_us)).sum::<u64>()
}
