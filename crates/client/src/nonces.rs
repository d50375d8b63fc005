//! A device's cache of server nonces: the latest one per account or ticket.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use kindred_core::id::{AccountId, TicketId};

/// The oldest nonce is evicted first. A miss costs one extra round trip.
const NONCES_MAX: usize = 64;

/// The subject of a signed call. Nonces are issued per shard, but a device does not know the shard map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Topic {
    /// A ticket that is not open yet.
    Opening,
    Ticket(TicketId),
    Account(AccountId),
    /// A typed code for this account. Only the cluster knows its ticket.
    Typing(AccountId),
}

/// Oldest first.
type Held = VecDeque<(Topic, Vec<u8>)>;

/// Shared by all clones of a device.
#[derive(Clone, Default)]
pub(crate) struct Nonces(Arc<Mutex<Held>>);

impl Nonces {
    /// Empty if there is none, which makes the cluster issue one.
    pub(crate) fn get(&self, topic: &Topic) -> Vec<u8> {
        let held = self.0.lock();
        held.iter().find(|(of, _)| of == topic).map(|(_, nonce)| nonce.clone()).unwrap_or_default()
    }

    pub(crate) fn put(&self, topic: &Topic, nonce: &[u8]) {
        let mut held = self.0.lock();
        held.retain(|(of, _)| of != topic);
        if held.len() >= NONCES_MAX {
            held.pop_front();
        }
        held.push_back((topic.clone(), nonce.to_vec()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_holds_the_latest_nonce_of_each_topic_and_not_too_many() {
        let nonces = Nonces::default();
        for n in 0..=u8::MAX {
            nonces.put(&Topic::Ticket(TicketId([n; 16])), &[n]);
            nonces.put(&Topic::Opening, &[n, n]);
        }
        assert_eq!(nonces.get(&Topic::Opening), [255, 255]);
        assert_eq!(nonces.get(&Topic::Ticket(TicketId([255; 16]))), [255]);
        assert!(nonces.get(&Topic::Ticket(TicketId([0; 16]))).is_empty());
        assert_eq!(nonces.0.lock().len(), NONCES_MAX);
    }
}
