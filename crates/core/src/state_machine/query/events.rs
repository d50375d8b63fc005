//! Reads a page of a shard's event log.

use crate::account::event_log::{EventPage, EventsFrom};
use crate::limits::EVENT_BATCH_MAX;
use crate::state::{ReadError, Shard, View};

/// Batches fetched by one read of the store.
const BATCHES_PER_READ: usize = 16;

/// Reads whole batches until they hold [`EVENT_BATCH_MAX`] events.
pub(super) fn page(view: &dyn View, shard: &Shard, from: EventsFrom) -> Result<EventPage, ReadError> {
    let last = shard.last_events.unwrap_or_default();
    let mut after = match from {
        EventsFrom::After(number) => number,
        EventsFrom::Since(wall_ms) if last.wall_ms < wall_ms => last.number,
        EventsFrom::Since(wall_ms) => last_before(view, wall_ms, last.number)?,
    };
    let mut batches = Vec::new();
    let mut count = 0;
    while after < last.number && count < EVENT_BATCH_MAX {
        let read = view.events(after, BATCHES_PER_READ)?;
        if read.is_empty() {
            break;
        }
        for batch in read {
            if count < EVENT_BATCH_MAX {
                (after, count) = (batch.position.number, count + batch.events.len());
                batches.push(batch);
            }
        }
    }
    Ok(EventPage { last, batches })
}

/// Bisects for the number after which the retained batches are from `wall_ms` or later.
fn last_before(view: &dyn View, wall_ms: u64, last: u64) -> Result<u64, ReadError> {
    let mut low = 0;
    let mut high = last;
    while low < high {
        let middle = low + (high - low) / 2;
        match view.events(middle, 1)?.first() {
            Some(batch) if batch.position.wall_ms < wall_ms => low = batch.position.number,
            _ => high = middle,
        }
    }
    Ok(low)
}
