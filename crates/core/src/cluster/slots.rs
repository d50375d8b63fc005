//! Sets of slots.

use std::ops::Range;

use crate::id::{AccountId, Slot};

/// A set of a region's slots, as a bitmap.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Slots([u64; Slot::COUNT as usize / 64]);

impl Slots {
    /// The slots in `range`, clamped to [`Slot::COUNT`].
    pub fn range(range: Range<u16>) -> Self {
        (range.start..range.end.min(Slot::COUNT)).map(Slot).collect()
    }

    pub fn contains(&self, slot: Slot) -> bool {
        self.0.get(usize::from(slot.0 / 64)).is_some_and(|word| word >> (slot.0 % 64) & 1 == 1)
    }

    pub fn count(&self) -> u32 {
        self.0.iter().map(|word| word.count_ones()).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.count() == 0
    }

    /// Set union.
    #[must_use]
    pub fn with(&self, other: &Self) -> Self {
        Self(std::array::from_fn(|at| self.0[at] | other.0[at]))
    }

    /// Set difference.
    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        Self(std::array::from_fn(|at| self.0[at] & !other.0[at]))
    }

    /// The slots, in ascending order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Slot> {
        (0..Slot::COUNT).map(Slot).filter(|slot| self.contains(*slot))
    }

    /// The set as maximal ranges, in ascending order.
    pub fn ranges(&self) -> Vec<Range<u16>> {
        let mut ranges: Vec<Range<u16>> = Vec::new();
        for Slot(slot) in self.iter() {
            match ranges.last_mut() {
                Some(last) if last.end == slot => last.end += 1,
                _ => ranges.push(slot..slot + 1),
            }
        }
        ranges
    }
}

impl FromIterator<Slot> for Slots {
    fn from_iter<I: IntoIterator<Item = Slot>>(slots: I) -> Self {
        let mut set = Self::default();
        for Slot(slot) in slots {
            if let Some(word) = set.0.get_mut(usize::from(slot / 64)) {
                *word |= 1 << (slot % 64);
            }
        }
        set
    }
}

impl std::fmt::Debug for Slots {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.ranges().fmt(f)
    }
}

impl AccountId {
    /// The account's slot, which is the same in every region.
    pub fn slot(&self) -> Slot {
        Slot::of(self.as_bytes())
    }
}
