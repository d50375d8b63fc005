//! Sets of slots, and which slot a command, a question or a record is about.

use std::ops::Range;

use crate::command::{Aggregate, Command, Query};
use crate::id::{AccountId, Slot};
use crate::moving::MoveStep;
use crate::state::Key;

/// Some of a region's slots.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Slots([u64; Slot::COUNT as usize / 64]);

impl Slots {
    /// Those of these numbers that are slots.
    pub fn range(range: Range<u16>) -> Self {
        (range.start..range.end.min(Slot::COUNT)).map(Slot).collect()
    }

    /// False for a number that is no slot.
    pub fn contains(&self, slot: Slot) -> bool {
        self.0.get(usize::from(slot.0 / 64)).is_some_and(|word| word >> (slot.0 % 64) & 1 == 1)
    }

    /// How many.
    pub fn count(&self) -> u32 {
        self.0.iter().map(|word| word.count_ones()).sum()
    }

    /// True if there are none.
    pub fn is_empty(&self) -> bool {
        self.count() == 0
    }

    /// These and those.
    #[must_use]
    pub fn with(&self, other: &Self) -> Self {
        Self(std::array::from_fn(|at| self.0[at] | other.0[at]))
    }

    /// These but for those.
    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        Self(std::array::from_fn(|at| self.0[at] & !other.0[at]))
    }

    /// In ascending order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Slot> {
        (0..Slot::COUNT).map(Slot).filter(|slot| self.contains(*slot))
    }

    /// As few ranges as it takes, in ascending order.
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
    /// Its slot, the same in every region.
    pub fn slot(&self) -> Slot {
        Slot::of(self.as_bytes())
    }
}

impl Command {
    /// The slot whose owner decides it. `None` for what goes to a shard by its name, or is about many accounts or tickets.
    pub fn slot(&self) -> Option<Slot> {
        match self {
            Self::Settle { ticket, .. } => Some(ticket.slot()),
            Self::Move(MoveStep::Bring(luggage)) => Some(luggage.account.slot()),
            Self::Suspend { account, .. }
            | Self::Lift { account, .. }
            | Self::Move(
                MoveStep::Fence { account, .. }
                | MoveStep::GiveUp { account, .. }
                | MoveStep::Enter { account, .. }
                | MoveStep::Leave { account, .. }
                | MoveStep::Forget { account, .. },
            ) => Some(account.slot()),
            _ => match self.aggregate() {
                Some(Aggregate::Ticket(ticket)) => Some(ticket.slot()),
                Some(Aggregate::Account(account)) => Some(account.slot()),
                _ => self.at_home().map(AccountId::slot),
            },
        }
    }
}

impl Query {
    /// The slot whose owner answers it; as [`Command::slot`].
    pub fn slot(&self) -> Option<Slot> {
        match self {
            Self::Ticket(ticket) => Some(ticket.slot()),
            Self::Suspensions(account) => Some(account.slot()),
            _ => self.account().map(AccountId::slot),
        }
    }
}

impl Key {
    /// The slot that this record goes with; `None` for what stays in its shard.
    pub fn slot(&self) -> Option<Slot> {
        match self {
            Self::Ticket(ticket) | Self::TicketReply(ticket, _) => Some(ticket.slot()),
            Self::Deleted(account) | Self::Luggage(account) | Self::Moved(account) | Self::Suspensions(account) => {
                Some(account.slot())
            }
            _ => self.belongs_to().map(AccountId::slot),
        }
    }
}
