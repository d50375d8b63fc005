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

    pub(crate) fn watch(&self) -> watch::Receiver<Arc<ShardMap>> {
        self.0.subscribe()
    }
}
