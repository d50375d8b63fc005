//! The latest replies to GetNonce. One nonce serves a whole shard, so most devices get theirs without a call to a node.
//!
//! A wrong nonce, as just after a slot migration, is harmless: the node answers the proof with the right one.

use kindred_core::id::{AccountId, PublicKey, RegionIndex, Slot, TicketId};
use kindred_wire::convert::raw;
use kindred_wire::pb::session::v1::get_nonce_request::Subject;
use kindred_wire::pb::session::v1::{GetNonceReply, GetNonceRequest};
use parking_lot::Mutex;

/// Devices stop using a nonce 10 s before it expires, which leaves 8 s for their call.
const REUSE_MS: u64 = 2_000;
/// The age up to which a reply is used while the next one is being fetched.
const AGE_MS_MAX: u64 = 8_000;
const OVERLOAD_AGE_MS_MAX: u64 = 30_000;
const ENTRIES_MAX: usize = 1_024;

/// A region, as a request identifies it. The gateway does not know which of these are the same.
#[derive(Clone, PartialEq, Eq)]
enum Region {
    /// An empty name is the region of the node that answers.
    Name(String),
    Index(RegionIndex),
}

/// What decides the shard of a request's subject.
pub(crate) struct Position {
    region: Region,
    slot: Slot,
}

impl Position {
    /// `None` for an invalid request, which the node must answer.
    pub(crate) fn of(request: &GetNonceRequest) -> Option<Self> {
        let (region, slot) = match request.subject.as_ref()? {
            Subject::DeviceKey(key) => (Region::Name(String::new()), Slot::of(PublicKey::from_slice(key)?.as_bytes())),
            Subject::Ticket(ticket) => {
                TicketId::from_slice(ticket).map(|id| (Region::Index(id.region()), id.slot()))?
            }
            Subject::Account(account) => (Region::Name(request.home_region.clone()), AccountId::new(account)?.slot()),
        };
        Some(Self { region, slot })
    }
}

struct Entry {
    region: Region,
    reply: GetNonceReply,
    asked_ms: u64,
    /// When the next caller is told to replace it.
    refresh_ms: u64,
}

impl Entry {
    fn serves(&self, position: &Position) -> bool {
        let offset = u32::from(position.slot.0).checked_sub(self.reply.first_slot);
        offset.is_some_and(|offset| offset < self.reply.slot_count) && self.region == position.region
    }
}

#[derive(Debug, PartialEq)]
pub(crate) enum Lookup {
    Hit(GetNonceReply),
    /// The caller should fetch the next reply. Others get this one meanwhile, so that no crowd reaches a slow node.
    Stale(GetNonceReply),
    Miss,
}

#[derive(Default)]
pub(crate) struct NonceCache(Mutex<Vec<Entry>>);

impl NonceCache {
    pub(crate) fn get(&self, position: &Position, is_overloaded: bool, now_ms: u64) -> Lookup {
        let age_ms_max = if is_overloaded { OVERLOAD_AGE_MS_MAX } else { AGE_MS_MAX };
        let mut entries = self.0.lock();
        match entries.iter_mut().find(|entry| entry.serves(position) && now_ms < entry.asked_ms + age_ms_max) {
            None => Lookup::Miss,
            Some(entry) if now_ms < entry.refresh_ms => Lookup::Hit(entry.reply.clone()),
            Some(entry) => {
                entry.refresh_ms = now_ms + REUSE_MS;
                Lookup::Stale(entry.reply.clone())
            }
        }
    }

    /// `asked_ms` is from before the call to the node, so that a slow reply is not reused for longer.
    pub(crate) fn put(&self, position: &Position, reply: &GetNonceReply, asked_ms: u64) {
        let mut entries = self.0.lock();
        entries.retain(|entry| asked_ms < entry.asked_ms + OVERLOAD_AGE_MS_MAX && !entry.serves(position));
        if reply.slot_count > 0 && entries.len() < ENTRIES_MAX {
            // A slice of the reply would keep its whole buffer.
            let reply = GetNonceReply { nonce: raw(&reply.nonce), cluster: raw(&reply.cluster), ..*reply };
            entries.push(Entry { region: position.region.clone(), reply, asked_ms, refresh_ms: asked_ms + REUSE_MS });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(region: &str, slot: u16) -> Position {
        Position { region: Region::Name(region.to_owned()), slot: Slot(slot) }
    }

    fn reply_for(first_slot: u32, slot_count: u32) -> GetNonceReply {
        GetNonceReply { nonce: raw(b"n"), first_slot, slot_count, cluster: raw(b"c") }
    }

    #[test]
    fn a_reply_serves_its_slots_in_its_region_until_it_expires() {
        let cache = NonceCache::default();
        let reply = reply_for(10, 5);
        cache.put(&at("eu", 12), &reply, 100);
        let hits = [9, 10, 14, 15].map(|slot| cache.get(&at("eu", slot), false, 100) != Lookup::Miss);
        assert_eq!(hits, [false, true, true, false]);
        assert_eq!(cache.get(&at("us", 12), false, 100), Lookup::Miss);
        assert_eq!(
            [99, 100].map(|ms| cache.get(&at("eu", 12), false, REUSE_MS + ms)),
            [Lookup::Hit(reply.clone()), Lookup::Stale(reply)]
        );
    }

    #[test]
    fn one_caller_refreshes_an_aging_reply() {
        let cache = NonceCache::default();
        cache.put(&at("eu", 0), &reply_for(0, 1), 0);
        let get = |is_overloaded, ms| cache.get(&at("eu", 0), is_overloaded, ms);
        assert!(matches!([get(false, REUSE_MS), get(false, REUSE_MS)], [Lookup::Stale(_), Lookup::Hit(_)]));
        assert!(matches!([get(false, AGE_MS_MAX), get(true, AGE_MS_MAX)], [Lookup::Miss, Lookup::Stale(_)]));
        assert_eq!(get(true, OVERLOAD_AGE_MS_MAX), Lookup::Miss);
    }

    #[test]
    fn only_reusable_replies_are_kept_and_only_so_many() {
        let cache = NonceCache::default();
        let reply = reply_for(0, 1);
        (0..2 * ENTRIES_MAX).for_each(|region| cache.put(&at(&region.to_string(), 0), &reply, 0));
        assert_eq!(cache.0.lock().len(), ENTRIES_MAX);
        cache.put(&at("eu", 0), &GetNonceReply { slot_count: 0, ..reply }, OVERLOAD_AGE_MS_MAX);
        assert_eq!(cache.0.lock().len(), 0);
    }
}
