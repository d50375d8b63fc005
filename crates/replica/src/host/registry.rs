//! This node's copy of the node registry, which also decides the peers that it connects to.

use std::collections::BTreeMap;
use std::sync::Arc;

use kindred_core::cluster::registry::{NodeState, Registry};
use kindred_core::state::{Key, Record, View as _};
use parking_lot::{RwLock, RwLockReadGuard};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use crate::host::running::RunningReplicas;
use crate::transport::client::PeerPool;

pub(crate) struct RegistryCache {
    running: Arc<RunningReplicas>,
    peers: Arc<PeerPool>,
    /// The configured peer addresses by node name.
    seed_peers: BTreeMap<String, String>,
    current: RwLock<Arc<Registry>>,
    changed: Notify,
}

impl RegistryCache {
    pub(crate) fn new(
        running: Arc<RunningReplicas>,
        peers: Arc<PeerPool>,
        seed_peers: BTreeMap<String, String>,
    ) -> Self {
        Self { running, peers, seed_peers, current: RwLock::default(), changed: Notify::new() }
    }

    pub(crate) fn latest(&self) -> Arc<Registry> {
        self.current.read().clone()
    }

    /// Borrows the registry, which is cheaper than [`Self::latest`]. It cannot change until the guard is dropped.
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Arc<Registry>> {
        self.current.read()
    }

    /// Completes at the first change after this call.
    pub(crate) fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// Loads the registry from the local replica. Returns false if it is missing or may be stale.
    pub(crate) fn load_local(&self) -> bool {
        let Some(metadata) = self.running.metadata() else { return false };
        let read = metadata.state.read(|view, _| view.get(&Key::Registry));
        let Some(Some(Record::Registry(registry))) = metadata.ok_or_report(read) else { return false };
        self.adopt(registry);
        metadata.has_recent_leader_contact()
    }

    /// Adopts a newer registry, and updates the refused certificates and the peer connections.
    pub(crate) fn adopt(&self, registry: Registry) {
        let mut current = self.current.write();
        // A rebuilt replica starts with an older version.
        if registry.version <= current.version {
            return;
        }
        self.peers.net().set_refused(registry.trust.refused_ids());
        for (name, record) in &registry.nodes {
            if record.state == NodeState::Gone {
                self.peers.remove(name);
            } else {
                self.connect(name, &record.node.address);
            }
        }
        *current = Arc::new(registry);
        self.changed.notify_waiters();
    }

    /// Connects to a peer at its advertised address, or else at its configured one.
    pub(crate) fn connect(&self, name: &str, advertised: &str) {
        let configured = self.seed_peers.get(name).filter(|configured| *configured != advertised);
        let addresses: Vec<_> = std::iter::once(advertised.to_owned()).chain(configured.cloned()).collect();
        self.peers.upsert(name, &addresses);
    }
}
