//! The IP addresses at which peers listen now. A restarted node may have a new one long before DNS caches return it.
//!
//! An address is only a hint. It comes from the handshake of an accepted peer, the advertised address remains the
//! fallback, and a connection is used only if the expected node answers: an old address may belong to another node with
//! the same certificate.
//!
//! Handshakes also relay the addresses of other nodes, and each node keeps them across restarts. The last node of a
//! rolling update needs both, because all its peers have just moved.

use core::net::SocketAddr;
use std::collections::BTreeMap;

use kindred_core::limits::{NODE_NAME_BYTES_MAX, NODES_MAX};
use tokio::sync::watch;

/// What is known about one peer's address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Hints {
    /// Sent by the peer itself, possibly before this node restarted.
    own: Option<SocketAddr>,
    /// Sent by another node. It may be older or newer than `own`, so it never replaces it.
    relayed: Option<SocketAddr>,
}

pub(crate) struct DirectAddresses {
    local: Option<SocketAddr>,
    peers: watch::Sender<BTreeMap<String, Hints>>,
}

impl DirectAddresses {
    pub(crate) fn new(local: Option<SocketAddr>, cached: &BTreeMap<String, SocketAddr>) -> Self {
        let addresses = Self { local, peers: watch::Sender::default() };
        for (name, address) in cached {
            addresses.update(name, |hints| hints.own = Some(*address).filter(is_dialable));
        }
        addresses
    }

    /// This node's address for a report; empty if it has none.
    pub(crate) fn local(&self) -> String {
        self.local.map(|address| address.to_string()).unwrap_or_default()
    }

    /// Records the addresses in the handshake of the accepted peer `from`.
    pub(crate) fn observe(&self, from: &str, own: &str, relayed: &BTreeMap<String, String>) {
        let parse = |text: &str| text.parse::<SocketAddr>().ok().filter(is_dialable);
        self.update(from, |hints| *hints = Hints { own: parse(own), relayed: None });
        for (name, address) in relayed.iter().filter(|(name, _)| *name != from).take(NODES_MAX) {
            self.update(name, |hints| hints.relayed = parse(address).filter(|address| Some(*address) != hints.own));
        }
    }

    pub(crate) fn forget(&self, name: &str) {
        self.update(name, |hints| *hints = Hints::default());
    }

    fn update(&self, name: &str, change: impl FnOnce(&mut Hints)) {
        self.peers.send_if_modified(|peers| {
            let before = peers.get(name).copied().unwrap_or_default();
            let mut hints = before;
            change(&mut hints);
            let has_room = peers.contains_key(name) || (peers.len() < NODES_MAX && name.len() <= NODE_NAME_BYTES_MAX);
            if hints == before || !has_room {
                return false;
            }
            if hints == Hints::default() {
                peers.remove(name);
            } else {
                peers.insert(name.to_owned(), hints);
            }
            true
        });
    }

    /// The addresses to try for a peer, the likeliest first.
    pub(crate) fn of(&self, name: &str) -> Vec<String> {
        let Hints { own, relayed } = self.peers.borrow().get(name).copied().unwrap_or_default();
        own.into_iter().chain(relayed).map(|address| address.to_string()).collect()
    }

    /// The addresses that peers have sent for themselves.
    pub(crate) fn first_hand(&self) -> BTreeMap<String, SocketAddr> {
        self.peers.borrow().iter().filter_map(|(name, hints)| Some((name.clone(), hints.own?))).collect()
    }

    /// Waits until the peer has an address that is not in `known`, and returns it. Keeps `known` up to date.
    pub(crate) async fn next_new(&self, name: &str, known: &mut Vec<String>) -> String {
        let mut changes = self.peers.subscribe();
        loop {
            let before = std::mem::replace(known, self.of(name));
            if let Some(new) = known.iter().find(|address| !before.contains(address)) {
                return new.clone();
            }
            // Cannot fail: `self` owns the sender.
            let _ = changes.changed().await;
        }
    }
}

fn is_dialable(address: &SocketAddr) -> bool {
    address.port() != 0 && !address.ip().is_unspecified() && !address.ip().is_multicast()
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn relayed(name: &str, address: &str) -> BTreeMap<String, String> {
        BTreeMap::from([(name.to_owned(), address.to_owned())])
    }

    #[test]
    fn relayed_address_is_tried_but_neither_replaces_nor_spreads() {
        let addresses = DirectAddresses::new(None, &BTreeMap::new());
        let mut known = Vec::new();
        addresses.observe("b", "10.0.0.2:7401", &BTreeMap::new());
        assert_eq!(addresses.next_new("b", &mut known).now_or_never().unwrap(), "10.0.0.2:7401");
        addresses.observe("c", "", &relayed("b", "10.0.0.2:7401"));
        assert_eq!(addresses.next_new("b", &mut known).now_or_never(), None);
        addresses.observe("c", "", &relayed("b", "[fd00::9]:7401"));
        assert_eq!(addresses.next_new("b", &mut known).now_or_never().unwrap(), "[fd00::9]:7401");
        assert_eq!(addresses.of("b"), ["10.0.0.2:7401", "[fd00::9]:7401"]);
        assert_eq!(addresses.first_hand(), BTreeMap::from([("b".to_owned(), "10.0.0.2:7401".parse().unwrap())]));
        addresses.observe("b", "", &BTreeMap::new());
        assert!(addresses.of("b").is_empty(), "the peer no longer has a direct address");
    }

    #[test]
    fn unusable_addresses_are_ignored_and_the_table_is_bounded() {
        let addresses = DirectAddresses::new(None, &BTreeMap::new());
        for text in ["example.org:7401", "0.0.0.0:7401", "10.0.0.2:0", "10.0.0.2", "224.0.0.1:7401"] {
            addresses.observe("b", text, &relayed("c", text));
            assert!(addresses.of("b").is_empty() && addresses.of("c").is_empty(), "{text}");
        }
        (0..2 * NODES_MAX).for_each(|node| addresses.observe(&node.to_string(), "10.0.0.2:1", &BTreeMap::new()));
        assert_eq!(addresses.first_hand().len(), NODES_MAX);
    }
}
