//! Finds the keys of given slots while the shard keeps serving. Keys are not ordered by slot, so the scan reads the
//! whole shard and captures concurrent writes. Slots then stay frozen only while their own records are copied.
//!
//! **Invariant:** every key of a covered slot is returned once, and again after each later write.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use kindred_core::cluster::slots::Slots;
use kindred_core::id::Slot;
use kindred_core::state::{Key, ReadError};
use kindred_store::engine::{Column, Write};
use kindred_store::keys;
use parking_lot::Mutex;

use crate::state::State;

/// Keys that one scan may hold (about 50 MiB). Further slots wait for the next scan; at least one is covered.
const KEYS_MAX: usize = 400_000;
/// Keys read per acquisition of the state lock.
const PAGE_KEYS: usize = 512;

/// Reports a state's writes to the running scan, if any.
#[derive(Default)]
pub(crate) struct WriteTap(Mutex<Weak<Mutex<ScanState>>>);

/// The keys of some slots, kept up to date until dropped.
pub(crate) struct SlotScan(Arc<Mutex<ScanState>>);

#[derive(Default)]
struct ScanState {
    covered: Slots,
    keys: BTreeMap<Slot, BTreeSet<Key>>,
    count: usize,
}

impl WriteTap {
    /// Adds the batch's keys to the running scan, if any. Call this before the batch becomes visible.
    pub(crate) fn record_writes(&self, batch: &[Write]) {
        let Some(scan_state) = self.0.lock().upgrade() else { return };
        let written = batch.iter().filter_map(|write| match write {
            Write::Put(Column::State, key, _) => Some(keys::parse_state(key).ok()?.2),
            _ => None,
        });
        scan_state.lock().add_keys(written, KEYS_MAX);
    }

    /// Invalidates the scan after a snapshot install, whose changes are unknown.
    pub(crate) fn invalidate(&self) {
        if let Some(scan_state) = self.0.lock().upgrade() {
            *scan_state.lock() = ScanState::default();
        }
    }
}

impl ScanState {
    fn add_keys(&mut self, keys: impl IntoIterator<Item = Key>, keys_max: usize) {
        for key in keys {
            let Some(slot) = key.slot().filter(|slot| self.covered.contains(*slot)) else { continue };
            self.count += usize::from(self.keys.entry(slot).or_default().insert(key));
        }
        while self.count > keys_max
            && self.keys.len() > 1
            && let Some((Slot(last), keys)) = self.keys.pop_last()
        {
            self.count -= keys.len();
            self.covered = self.covered.without(&Slots::range(last..Slot::COUNT));
        }
    }
}

impl SlotScan {
    /// Scans for `slots`, or as many of the lowest as fit in memory. Only one scan per state may run at a time.
    pub(crate) async fn run(state: &State, slots: Slots) -> Result<Self, ReadError> {
        let scan_state = Arc::new(Mutex::new(ScanState { covered: slots, ..ScanState::default() }));
        *state.write_tap.0.lock() = Arc::downgrade(&scan_state);
        let mut after = None;
        loop {
            let keys = state.read(|view, _| view.stored().keys(after.as_ref(), PAGE_KEYS))?;
            after = keys.last().cloned();
            if after.is_none() {
                return Ok(Self(scan_state));
            }
            scan_state.lock().add_keys(keys, KEYS_MAX);
            tokio::task::yield_now().await;
        }
    }

    /// The lowest covered slots among `slots`, stopping at `keys_max` keys or `slots_max` slots.
    pub(crate) fn lowest(&self, slots: &Slots, keys_max: usize, slots_max: usize) -> Slots {
        let scan_state = self.0.lock();
        let mut count = 0;
        let fits = |slot: &Slot| {
            let fits = count < keys_max && scan_state.covered.contains(*slot);
            count += scan_state.keys.get(slot).map_or(0, BTreeSet::len);
            fits
        };
        slots.iter().take(slots_max).take_while(fits).collect()
    }

    /// Returns the keys of `slots` not returned since their last write, or `None` unless all are covered. Key indexes
    /// and account records come last, so that a reader that finds them also finds the rest.
    pub(crate) fn take(&self, slots: &Slots) -> Option<Vec<Key>> {
        let mut scan_state = self.0.lock();
        if !slots.without(&scan_state.covered).is_empty() {
            return None;
        }
        let mut keys: Vec<_> = slots.iter().filter_map(|slot| scan_state.keys.remove(&slot)).flatten().collect();
        scan_state.count -= keys.len();
        keys.sort_by_key(|key| (matches!(key, Key::Account(_) | Key::Deleted(_)), matches!(key, Key::KeyIndex(..))));
        Some(keys)
    }
}

#[cfg(test)]
mod tests {
    use kindred_core::id::{ShardId, TicketId};

    use super::*;

    fn ticket(slot: u8, number: u8) -> Key {
        let mut id = [number; 16];
        id[..4].copy_from_slice(&[0, 0, 0, slot]);
        Key::Ticket(TicketId(id))
    }

    fn new_scan(slots: Slots) -> (SlotScan, WriteTap) {
        let scan_state = Arc::new(Mutex::new(ScanState { covered: slots, ..ScanState::default() }));
        let tap = WriteTap(Mutex::new(Arc::downgrade(&scan_state)));
        (SlotScan(scan_state), tap)
    }

    #[test]
    fn rewritten_keys_are_returned_again_until_invalidated() {
        let slots = Slots::range(1..2);
        let (scan, tap) = new_scan(slots);
        let put = |key| Write::Put(Column::State, keys::state(ShardId(100), 1, &key), bytes::Bytes::new());
        for _ in 0..2 {
            tap.record_writes(&[put(ticket(1, 7)), put(ticket(2, 7)), put(Key::Shard)]);
            assert_eq!(scan.take(&slots), Some(vec![ticket(1, 7)]));
            assert_eq!(scan.take(&slots), Some(Vec::new()));
        }
        tap.invalidate();
        assert_eq!(scan.take(&slots), None);
    }

    #[test]
    fn slots_over_the_key_limit_are_dropped_entirely() {
        let slots = Slots::range(0..8);
        let (scan, _tap) = new_scan(slots);
        scan.0.lock().add_keys([ticket(1, 1), ticket(1, 2), ticket(3, 1), ticket(5, 1), ticket(5, 2)], 4);
        assert_eq!(scan.take(&slots), None);
        assert_eq!(scan.lowest(&slots, 100, 100), Slots::range(0..5));
        assert_eq!(scan.lowest(&slots, 1, 100), Slots::range(0..2));
    }
}
