//! A device's cache of server nonces: the latest one per account or ticket.

use std::collections::VecDeque;
use std::sync::Arc;

use kindred_core::id::{AccountId, TicketId};
use parking_lot::Mutex;

/// Capacity of the cache, which evicts the oldest nonce first. A miss costs one extra round trip.
const NONCES_MAX: usize = 64;

/// What a signed call is about. Nonces are issued per shard, but cached per topic: a device has no shard map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Topic {
    /// A ticket that is not open yet.
    NewTicket,
    Ticket(TicketId),
    Account(AccountId),
    /// A typed code for this account. Only the cluster knows its ticket.
    TypedCode(AccountId),
}

/// The cached nonces with their topics, oldest first.
type Entries = VecDeque<(Topic, Vec<u8>)>;

/// A device's nonce cache, shared by all its clones.
#[derive(Clone, Default)]
pub(crate) struct Nonces(Arc<Mutex<Entries>>);

impl Nonces {
    /// Returns the nonce for `topic`, or else an empty one, which makes the cluster issue a new nonce.
    pub(crate) fn get(&self, topic: &Topic) -> Vec<u8> {
        let entries = self.0.lock();
        entries.iter().find(|(of, _)| of == topic).map(|(_, nonce)| nonce.clone()).unwrap_or_default()
    }

    pub(crate) fn put(&self, topic: &Topic, nonce: &[u8]) {
        let mut entries = self.0.lock();
        entries.retain(|(of, _)| of != topic);
        if entries.len() >= NONCES_MAX {
            entries.pop_front();
        }
        entries.push_back((topic.clone(), nonce.to_vec()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_is_bounded_and_keeps_the_latest_nonce() {
        let nonces = Nonces::default();
        for n in 0..=u8::MAX {
            nonces.put(&Topic::Ticket(TicketId([n; 16])), &[n]);
            nonces.put(&Topic::NewTicket, &[n, n]);
        }
        assert_eq!(nonces.get(&Topic::NewTicket), [255, 255]);
        assert_eq!(nonces.get(&Topic::Ticket(TicketId([255; 16]))), [255]);
        assert!(nonces.get(&Topic::Ticket(TicketId([0; 16]))).is_empty());
        assert_eq!(nonces.0.lock().len(), NONCES_MAX);
    }
}
