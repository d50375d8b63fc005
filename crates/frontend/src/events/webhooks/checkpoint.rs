//! Decides how far an endpoint's stored cursor moves, and which events must be held for that.
//!
//! The cursor follows the endpoint's answers. During a short outage it therefore stays, and nothing is held.
//!
//! **Invariant:** every event before the stored cursor is delivered or held (I42).

use std::collections::VecDeque;

use kindred_core::account::event_log::HeldEvent;
use kindred_core::limits::HELD_EVENTS_PAGE_MAX;
use kindred_core::mutant;
use prost::Message as _;

use super::queue::DeliveryQueue;
use crate::events::cursor::Cursor;

/// Reading pauses at this many reads that the cursor has not passed.
const READS_MAX: usize = 4_096;

pub(super) struct Checkpoint {
    pub(super) cursor: Cursor,
    /// The number of the last event before `cursor`.
    pub(super) passed: u64,
    /// The highest number that has been held.
    pub(super) last_held: u64,
    /// The last event's number and the cursor after each later read.
    reads: VecDeque<(u64, Cursor)>,
}

impl Checkpoint {
    pub(super) fn new(cursor: Cursor, last_held: u64) -> Self {
        Self { cursor, passed: last_held, last_held, reads: VecDeque::new() }
    }

    pub(super) fn has_room(&self) -> bool {
        self.reads.len() < READS_MAX
    }

    pub(super) fn last_read(&self) -> u64 {
        self.reads.back().map_or(self.passed, |(last, _)| *last)
    }

    pub(super) fn on_read(&mut self, last: u64, after: Cursor) {
        self.reads.pop_back_if(|(previous, _)| *previous == last);
        self.reads.push_back((last, after));
    }

    pub(super) fn has_passed_all(&self) -> bool {
        self.reads.is_empty()
    }

    /// Numbers an event that is held from the start. It requires [`Self::has_passed_all`].
    pub(super) fn hold_next(&mut self) -> u64 {
        self.passed += 1;
        self.last_held = self.passed;
        self.passed
    }

    /// Moves the cursor, and returns the changes to the held events, which must be stored with it.
    pub(super) fn advance(&mut self, queue: &mut DeliveryQueue) -> Vec<HeldEvent> {
        queue.changed.split_off(&(self.passed + 1));
        let mut numbers: Vec<_> = std::iter::from_fn(|| queue.changed.pop_first()).take(HELD_EVENTS_PAGE_MAX).collect();
        let undelivered = |after: u64, last: u64| queue.pending.range(after + 1..last + 1).map(|(number, _)| *number);
        while let Some((last, cursor)) = self.reads.pop_front() {
            let left: Vec<_> = undelivered(self.passed, last).collect();
            mutant!(let left = if crate::mutants::webhook_saves_unsent() { Vec::new() } else { left });
            // Reads also pile up behind the events of a few accounts that keep failing.
            let is_due = queue.answered > self.passed || self.reads.len() > READS_MAX / 2;
            let may_hold = is_due && numbers.len() < 2 * HELD_EVENTS_PAGE_MAX;
            if !left.is_empty() && !may_hold {
                self.reads.push_front((last, cursor));
                break;
            }
            self.last_held = left.last().copied().unwrap_or(self.last_held);
            self.passed = last;
            self.cursor = cursor;
            numbers.extend(left);
        }
        // A read whose events are all delivered extends the one before it.
        for (last, cursor) in std::mem::take(&mut self.reads) {
            self.reads.pop_back_if(|(previous, _)| undelivered(*previous, last).next().is_none());
            self.reads.push_back((last, cursor));
        }
        let record = |number| {
            let pending = queue.pending.get(&number);
            mutant!(let pending = pending.filter(|it| !crate::mutants::webhook_forgets_refused(it.delivery.refusals)));
            (number, pending.map(|pending| pending.delivery.encode_to_vec()).unwrap_or_default())
        };
        numbers.into_iter().map(record).collect()
    }
}
