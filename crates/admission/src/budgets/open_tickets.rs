//! The tickets that this node has issued and that could still be open.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{OpenKeys, TicketKey};
use crate::Key;
use crate::address::AddressPrefix;
use crate::expiring::Expiring;
use crate::limits::{PAID_ATTEMPTS_MAX, RESERVE_TICKETS_PER_PREFIX};
use crate::refusal::{Refusal, Scope};

/// Approvals free places before any ticket expires, so a caller should not wait for the first expiry.
const RETRY_AFTER_MS_MAX: u64 = 10_000;

/// Whose share of the reserve a ticket uses.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum ReserveShare {
    Address(AddressPrefix),
    /// All of a gateway's calls that have no client address.
    Gateway(Key),
}

impl ReserveShare {
    fn of(keys: &OpenKeys<'_>) -> Self {
        keys.address.map_or_else(|| Self::Gateway(keys.gateway.as_bytes().into()), Self::Address)
    }
}

struct Entry {
    share: ReserveShare,
    /// Whether the rate limits were charged for this ticket.
    is_paid: bool,
}

pub(super) struct OpenTickets {
    /// 0 for no bound.
    max: usize,
    entries: Expiring<TicketKey, Entry>,
    by_share: BTreeMap<ReserveShare, u32>,
}

impl OpenTickets {
    pub(super) fn new(max: usize) -> Self {
        let entries = Expiring::new(if max == 0 { PAID_ATTEMPTS_MAX } else { max });
        Self { max, entries, by_share: BTreeMap::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn contains(&self, ticket: &TicketKey) -> bool {
        self.entries.get(ticket).is_some()
    }

    pub(super) fn is_paid(&self, ticket: &TicketKey) -> bool {
        self.entries.get(ticket).is_some_and(|entry| entry.is_paid)
    }

    /// Fails if there is no room for another ticket. The last quarter is reserved for holders that have few tickets,
    /// so that a few holders cannot lock out the rest.
    pub(super) fn check_room(&self, keys: &OpenKeys<'_>, now_ms: u64) -> Result<(), Refusal> {
        let open = self.by_share.get(&ReserveShare::of(keys)).copied().unwrap_or(0);
        let max = if open < RESERVE_TICKETS_PER_PREFIX { self.max } else { self.max - self.max / 4 };
        if self.max == 0 || self.len() < max {
            return Ok(());
        }
        let wait_ms = self.entries.first_expiry().map_or(0, |expiry| expiry.saturating_sub(now_ms));
        Err(Refusal { scope: Scope::Tickets, retry_after: Duration::from_millis(wait_ms.clamp(1, RETRY_AFTER_MS_MAX)) })
    }

    pub(super) fn insert(&mut self, keys: &OpenKeys<'_>, is_paid: bool, expiry_ms: u64) {
        let share = ReserveShare::of(keys);
        *self.by_share.entry(share.clone()).or_default() += 1;
        if let Some(displaced) = self.entries.insert(keys.ticket, Entry { share, is_paid }, expiry_ms) {
            self.uncount(&displaced);
        }
    }

    pub(super) fn remove(&mut self, ticket: &TicketKey) {
        if let Some(entry) = self.entries.remove(ticket) {
            self.uncount(&entry);
        }
    }

    pub(super) fn remove_expired(&mut self, now_ms: u64) {
        while let Some(entry) = self.entries.pop_expired(now_ms) {
            self.uncount(&entry);
        }
    }

    fn uncount(&mut self, entry: &Entry) {
        match self.by_share.get_mut(&entry.share) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.by_share.remove(&entry.share)),
        }
    }
}
