//! The node's shard map: the newest one applied by a local replica or returned by any shard. Replicas store it in their
//! state, so routing works without the metadata shard.

use std::sync::Arc;

use kindred_core::cluster::shard_map::ShardMap;
use tokio::sync::watch;

/// The newest shard map known to this node. Clones share it.
#[derive(Clone)]
pub struct SharedShardMap(watch::Sender<Arc<ShardMap>>);

impl SharedShardMap {
    pub fn new(initial: ShardMap) -> Self {
        Self(watch::Sender::new(Arc::new(initial)))
    }

    pub(crate) fn latest(&self) -> Arc<ShardMap> {
        self.0.borrow().clone()
    }

    /// Adopts a committed map if it is newer.
    pub(crate) fn observe(&self, map: &ShardMap) {
        self.0.send_if_modified(|latest| {
            let is_newer = map.epoch > latest.epoch;
            if is_newer {
                *latest = Arc::new(map.clone());
            }
            is_newer
        });
    }

    /// Replaces the configured initial map with the cluster's, unless a later one is known.
    pub(crate) fn correct_initial(&self, initial: ShardMap) {
        self.0.send_if_modified(|latest| {
            let differs = latest.epoch == initial.epoch && **latest != initial;
            if differs {
                *latest = Arc::new(initial);
            }
            differs
        });
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Arc<ShardMap>> {
        self.0.subscribe()
    }
}
