//! Change notifications by key, for the watchers of a local replica and for those that follow a remote one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

type Senders<K> = Arc<Mutex<BTreeMap<K, watch::Sender<()>>>>;

/// Holds an entry for a key only while it is watched.
pub(crate) struct Watchers<K>(Senders<K>);

impl<K> Default for Watchers<K> {
    fn default() -> Self {
        Self(Senders::default())
    }
}

impl<K: Ord + Clone> Watchers<K> {
    pub(crate) fn watch(&self, key: K) -> Watcher<K> {
        let mut senders = self.0.lock();
        let sender = senders.entry(key.clone()).or_insert_with(|| watch::Sender::new(()));
        Watcher { changes: sender.subscribe(), senders: self.0.clone(), key }
    }

    pub(crate) fn notify<'a>(&self, touched: impl IntoIterator<Item = &'a K>)
    where
        K: 'a,
    {
        let senders = self.0.lock();
        touched.into_iter().filter_map(|key| senders.get(key)).for_each(|sender| sender.send_replace(()));
    }

    pub(crate) fn notify_all(&self) {
        self.0.lock().values().for_each(|sender| sender.send_replace(()));
    }

    /// The watched keys, or `None` if there are more than `max`.
    pub(crate) fn keys(&self, max: usize) -> Option<BTreeSet<K>> {
        let senders = self.0.lock();
        (senders.len() <= max).then(|| senders.keys().cloned().collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }
}

pub struct Watcher<K: Ord> {
    changes: watch::Receiver<()>,
    senders: Senders<K>,
    key: K,
}

impl<K: Ord> Watcher<K> {
    /// Completes on the next change since subscribing.
    pub async fn changed(&mut self) {
        if self.changes.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

impl<K: Ord> Drop for Watcher<K> {
    fn drop(&mut self) {
        let mut senders = self.senders.lock();
        if senders.get(&self.key).is_some_and(|sender| sender.receiver_count() <= 1) {
            senders.remove(&self.key);
        }
    }
}
