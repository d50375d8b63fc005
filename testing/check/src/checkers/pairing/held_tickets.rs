//! Which tickets a leader may have held in memory, and which of those it may have lost (I57).

use crate::history::{Note, Operation};
use crate::timeline::healthy_periods::healthy_periods;
use crate::timeline::{Op, Timeline};

/// The step from which a leader may hold new QR tickets in memory. Without it, every ticket must be durable.
pub const IN_MEMORY: &str = "tickets_in_memory";
/// The step from which every node knows that it must not.
pub const IN_LOG: &str = "tickets_in_log";
/// The step of a history that lacks its faults, because another program injects them.
pub const FAULTS_UNRECORDED: &str = "faults_unrecorded";

/// How long after a fault an election may begin, and how long a deposed leader may not know of its successor.
const ELECTION_US: u64 = 5_000_000;
/// How long a leader may take to follow the setting.
const SETTING_DELAY_US: u64 = 10_000_000;
/// The most by which a step may follow the change that it reports.
const NOTE_DELAY_US: u64 = 100_000;

/// Whether a QR ticket that was opened between these times may have stayed in memory.
pub fn may_be_held(timeline: &Timeline<'_>, from_us: u64, until_us: u64) -> bool {
    let mut earlier = timeline.notes.iter().rev().filter(|(at_us, ..)| *at_us <= until_us + NOTE_DELAY_US);
    let latest = earlier.find_map(|(at_us, _, note)| match note {
        Note::Step { name, .. } if name == IN_MEMORY => Some(true),
        Note::Step { name, .. } if name == IN_LOG => Some(from_us < at_us + SETTING_DELAY_US),
        _ => None,
    });
    latest.unwrap_or(false)
}

/// Whether the ticket of `opened`, first requested at `first_us`, may have been lost before the reply to `op`. That
/// takes a fault that could depose a leader then, and no earlier scan. A history does not show a ticket's shard, so the
/// simulator also checks that this shard had an election without a handover.
pub(super) fn may_be_lost(timeline: &Timeline<'_>, ticket: &str, first_us: u64, opened: &Op<'_>, op: &Op<'_>) -> bool {
    let is_earlier_scan = |other: &Op<'_>| {
        matches!(other.op, Operation::Scan { ticket: of, .. } if of == ticket)
            && other.answer().is_some()
            && other.is_done_before(op.call)
    };
    let since_us = first_us.saturating_sub(ELECTION_US);
    let is_healthy = healthy_periods(timeline).iter().any(|it| it.from_us <= since_us && op.done_us <= it.until_us);
    let notes = || timeline.notes.iter().filter(|(at_us, ..)| *at_us <= op.done_us);
    let injected = notes().filter(|(_, _, note)| matches!(note, Note::Fault { .. })).count();
    let healed = notes().filter(|(at_us, _, note)| matches!(note, Note::Healed { .. }) && *at_us < since_us).count();
    // A node that returns is no fault. It takes leadership back with a handover.
    let has_fault = notes().any(|(at_us, _, note)| match note {
        Note::Kill { .. } | Note::Freeze { .. } => *at_us >= since_us,
        // These last, or take effect later.
        Note::Fault { .. } => !is_healthy && healed < injected,
        Note::Step { name, .. } => name == FAULTS_UNRECORDED,
        _ => false,
    });
    has_fault && may_be_held(timeline, first_us, opened.done_us) && !timeline.operations.iter().any(is_earlier_scan)
}
