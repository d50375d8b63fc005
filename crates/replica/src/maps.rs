//! The shard map of a node: the latest that any of its replicas has applied, or any shard has told. It lies on disk in the states of
//! those replicas, so a node routes by it with or without the directory.

use std::sync::Arc;

use kindred_core::map::ShardMap;
use tokio::sync::watch;

/// A handle; clones share the map.
#[derive(Clone)]
pub struct Maps(watch::Sender<Arc<ShardMap>>);

impl Maps {
    /// Begins with the configuration's.
    pub fn new(first: ShardMap) -> Self {
        Self(watch::Sender::new(Arc::new(first)))
    }

    pub(crate) fn latest(&self) -> Arc<ShardMap> {
        self.0.borrow().clone()
    }

    /// A map that has been decided; kept if it is news.
    pub(crate) fn hear(&self, map: &ShardMap) {
        self.0.send_if_modified(|latest| {
            let is_news = map.epoch > latest.epoch;
            if is_news {
                *latest = Arc::new(map.clone());
            }
            is_news
        });
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Arc<ShardMap>> {
        self.0.subscribe()
    }
}
