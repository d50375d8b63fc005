//! A device's cache of server nonces: the latest one per account or ticket.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use kindred_core::id::{AccountId, TicketId};
use kindred_core::limits::{NONCE_TTL_MS, OPEN_NONCE_TTL_MS};
use parking_lot::Mutex;
use tokio::time::Instant;

/// Capacity of the cache, which evicts the oldest nonce first. A miss costs one extra round trip.
const NONCES_MAX: usize = 64;
/// A nonce with less of its lifetime left is replaced before it is used.
const EXPIRY_MARGIN_MS: u64 = 10_000;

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

/// The cached nonces with their topics and times of arrival, oldest first.
type Entries = VecDeque<(Topic, Vec<u8>, Instant)>;

/// A device's nonce cache, shared by all its clones.
#[derive(Clone, Default)]
pub(crate) struct Nonces(Arc<Mutex<Entries>>);

impl Nonces {
    /// Returns the nonce for `topic`, or else an empty one, which makes the cluster issue a new nonce.
    pub(crate) fn get(&self, topic: &Topic) -> Vec<u8> {
        let entries = self.0.lock();
        entries.iter().find(|(of, ..)| of == topic).map(|(_, nonce, _)| nonce.clone()).unwrap_or_default()
    }

    /// Whether there is a nonce for `topic` that is not about to expire.
    pub(crate) fn is_recent(&self, topic: &Topic) -> bool {
        let ttl_ms = if *topic == Topic::NewTicket { OPEN_NONCE_TTL_MS } else { NONCE_TTL_MS };
        let age_max = Duration::from_millis(ttl_ms - EXPIRY_MARGIN_MS);
        self.0.lock().iter().any(|(of, nonce, at)| of == topic && !nonce.is_empty() && at.elapsed() < age_max)
    }

    pub(crate) fn put(&self, topic: &Topic, nonce: &[u8]) {
        let mut entries = self.0.lock();
        entries.retain(|(of, ..)| of != topic);
        if entries.len() >= NONCES_MAX {
            entries.pop_front();
        }
        entries.push_back((topic.clone(), nonce.to_vec(), Instant::now()));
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
