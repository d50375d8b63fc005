//! Keeps the records of accounts that migrate away while a backup waits to read this shard. The backup may have read
//! the destination before the account arrived there (docs/design/backup.md).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use kindred_core::id::AccountId;
use kindred_core::state::{Change, Key};
use kindred_store::engine::Column;
use kindred_store::keys;
use parking_lot::Mutex;

use super::State;

/// The stored records of each released account, without the key prefix.
pub(crate) type ReleasedAccounts = BTreeMap<AccountId, Vec<(Bytes, Bytes)>>;

/// The shard's open [`Releases`]: one for each node whose backup reads this replica.
#[derive(Default)]
pub(super) struct ReleaseTap(Mutex<Vec<Weak<Releases>>>);

/// Collects released accounts until it is dropped.
pub(crate) struct Releases {
    generation: u32,
    /// Bytes that may still be collected, shared by all shards.
    budget: Arc<AtomicUsize>,
    /// `None` once an account could not be collected.
    accounts: Mutex<Option<ReleasedAccounts>>,
}

impl Releases {
    /// The accounts released since the previous call, or `None` if some may be absent. `generation` is the state's
    /// current one: a snapshot that was installed meanwhile has skipped entries.
    pub(crate) fn take(&self, generation: u32) -> Option<ReleasedAccounts> {
        self.accounts.lock().as_mut().map(std::mem::take).filter(|_| generation == self.generation)
    }
}

impl State {
    /// Starts collecting the accounts that entries applied after this call release.
    pub(crate) fn watch_releases(&self, budget: Arc<AtomicUsize>) -> Arc<Releases> {
        let live = self.live.read();
        let accounts = Mutex::new(Some(BTreeMap::new()));
        let releases = Arc::new(Releases { generation: live.generation, budget, accounts });
        let mut open = self.release_tap.0.lock();
        open.retain(|releases| releases.strong_count() > 0);
        open.push(Arc::downgrade(&releases));
        releases
    }

    /// Call this under the state lock, before `changes` are written.
    pub(super) fn record_releases(&self, changes: &[Change]) {
        for releases in self.release_tap.0.lock().iter().filter_map(Weak::upgrade) {
            self.collect_into(&releases, changes);
        }
    }

    fn collect_into(&self, releases: &Releases, changes: &[Change]) {
        let mut accounts = releases.accounts.lock();
        for change in changes {
            // A slot migration copies forwarding records too, but deletes no account with them.
            let (Key::Moved(id), Some(_)) = change else { continue };
            let deleted = changes.iter().filter(|(key, record)| record.is_none() && key.belongs_to() == Some(id));
            let deleted: Vec<_> = deleted.map(|(key, _)| key).collect();
            if deleted.iter().any(|key| matches!(key, Key::Account(_))) {
                match (accounts.as_mut(), self.read_stored(releases, &deleted)) {
                    (Some(accounts), Some(records)) => _ = accounts.insert(id.clone(), records),
                    _ => *accounts = None,
                }
            }
        }
    }

    /// `None` if a read fails or the budget is spent.
    fn read_stored(&self, releases: &Releases, deleted: &[&Key]) -> Option<Vec<(Bytes, Bytes)>> {
        let prefix = keys::state_range(self.shard, releases.generation).0.len();
        let mut records = Vec::new();
        for key in deleted {
            let key = Bytes::from(keys::state(self.shard, releases.generation, key));
            let Some(value) = self.context.engine.get(Column::State, &key).ok()? else { continue };
            kindred_store::codec::verify_checksum(&value).ok()?;
            let spend = |left: usize| left.checked_sub(key.len() + value.len());
            releases.budget.fetch_update(Ordering::Relaxed, Ordering::Relaxed, spend).ok()?;
            records.push((key.slice(prefix..), value));
        }
        Some(records)
    }
}
