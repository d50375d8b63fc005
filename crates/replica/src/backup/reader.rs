//! Runs a backup's steps on a local replica, for this node or for a peer.
//!
//! **Invariant:** pages come from an engine snapshot that was taken while the replica was open, so deleting the replica
//! afterwards changes none of them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use bytes::Bytes;
use kindred_core::cluster::slots::Slots;
use kindred_core::id::AccountId;
use kindred_core::mutant;
use kindred_core::state::Key;
use kindred_store::engine::Column;
use kindred_store::keys;
use tokio::time::{Instant, sleep};

use crate::backup::cut::CutError;
use crate::backup::messages::{CatchUp, Page, PageRecord, Reply, Step, Summary};
use crate::backup::{CHUNK_BYTES, CHUNK_PAUSE, CHUNK_RECORDS_MAX, CUT_TIMEOUT};
use crate::error::Error;
use crate::state::release_tap::{ReleasedAccounts, Releases};
use crate::state::snapshot_data::{Cursor, SnapshotData};
use crate::state::{State, StateSnapshot};

const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A local replica, the accounts that have left it since the backup began, and later its snapshot.
pub(super) struct ShardReader {
    state: Arc<State>,
    /// Dropped when the paging begins.
    releases: Option<Arc<Releases>>,
    frozen: Option<FrozenRecords>,
    /// The latest page and its number, for a peer that lost the response.
    latest: Option<(u64, Page)>,
}

/// The records that remain to be sent.
struct FrozenRecords {
    data: SnapshotData,
    cursor: Cursor,
    /// The records of the accounts that left the shard, and of which the snapshot has nothing newer.
    released: BTreeMap<Bytes, Bytes>,
    /// Read from both, in key order.
    pending: VecDeque<(Bytes, Bytes)>,
}

impl ShardReader {
    /// Runs [`Step::Watch`]. `budget` is the memory left for released accounts.
    pub(super) fn watch(state: Arc<State>, budget: Arc<AtomicUsize>) -> Self {
        Self { releases: Some(state.watch_releases(budget)), state, frozen: None, latest: None }
    }

    pub(super) async fn run(&mut self, step: Step) -> Result<Reply, CutError> {
        match step {
            Step::Freeze(catch_up) => {
                self.catch_up(catch_up).await?;
                self.freeze().map(Reply::Frozen)
            }
            Step::LaterReleases(catch_up) => {
                self.catch_up(catch_up).await?;
                let generation = self.state.read(|_, live| live.generation);
                Ok(Reply::Released(slots_of(&self.take_released(generation)?)))
            }
            Step::Page(number) => self.page(number).await.map(Reply::Page),
            Step::Watch | Step::KeepAlive | Step::Close | Step::Share | Step::Release => {
                Err(CutError::OutOfOrder(self.state.shard))
            }
        }
    }

    async fn catch_up(&self, CatchUp { log_index, wait_ms }: CatchUp) -> Result<(), CutError> {
        let deadline = Instant::now() + Duration::from_millis(wait_ms).min(CUT_TIMEOUT);
        while self.state.applied_index() < log_index {
            // A closed replica applies nothing more. The next attempt reads the one that replaces it.
            if Instant::now() >= deadline || self.state.health().check().is_err() {
                return Err(CutError::Lagging(self.state.shard));
            }
            sleep(CATCH_UP_POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn take_released(&self, generation: u32) -> Result<ReleasedAccounts, CutError> {
        let shard = self.state.shard;
        let untracked = || CutError::Migrating(format!("shard {shard} lost track of the accounts that left it"));
        self.releases.as_ref().ok_or(CutError::OutOfOrder(shard))?.take(generation).ok_or_else(untracked)
    }

    fn freeze(&mut self) -> Result<Summary, CutError> {
        let shard = self.state.shard;
        let health = self.state.health().clone();
        let StateSnapshot { read, applied, generation, .. } = self.state.freeze()?;
        // A replica that was closed before the freeze may have lost its records.
        health.check().map_err(|_| CutError::Lagging(shard))?;
        let get = |key: &Key| read.get(Column::State, &keys::state(shard, generation, key)).map_err(Error::from);
        let accounts = self.take_released(generation)?;
        let (term, index) = applied.map_or((0, 0), |id| (id.leader_id.term, id.index));
        let map = get(&Key::Map)?;
        let registry = get(&Key::Registry)?;
        let summary = Summary { term, index, map, registry, released_from: slots_of(&accounts) };
        let mut released = BTreeMap::new();
        for (id, records) in accounts {
            mutant! { if crate::mutants::drops_moving_account() { continue } }
            // The account may have come back, or be on its way.
            let mut has_returned = false;
            for key in [Key::Account, Key::StagedPayload, Key::Deleted] {
                has_returned |= get(&key(id.clone()))?.is_some();
            }
            if !has_returned {
                released.extend(records);
            }
        }
        if !released.is_empty() {
            tracing::debug!(shard = shard.0, records = released.len(), "the backup keeps accounts that migrated");
        }
        let data = SnapshotData::Frozen { read, shard, generation, health };
        self.frozen = Some(FrozenRecords { data, cursor: Cursor::default(), released, pending: VecDeque::new() });
        Ok(summary)
    }

    async fn page(&mut self, number: u64) -> Result<Page, CutError> {
        let next = match &self.latest {
            Some((latest, page)) if *latest == number => return Ok(page.clone()),
            Some((latest, _)) => latest + 1,
            None => 0,
        };
        // Put back only after a success: a failed read has consumed records, so no later page would be complete.
        let mut frozen = self.frozen.take_if(|_| number == next).ok_or(CutError::OutOfOrder(self.state.shard))?;
        self.releases = None;
        let page = frozen.next_page().await?;
        self.frozen = (!page.is_last).then_some(frozen);
        self.latest = Some((number, page.clone()));
        Ok(page)
    }
}

impl FrozenRecords {
    async fn next_page(&mut self) -> Result<Page, Error> {
        let mut records = Vec::new();
        let mut bytes = 0;
        while bytes < CHUNK_BYTES && records.len() < CHUNK_RECORDS_MAX {
            if let Some((key, value)) = self.pending.pop_front() {
                bytes += key.len() + value.len();
                records.push(PageRecord { key, value });
                continue;
            }
            let Some(pairs) = self.data.chunk(&mut self.cursor)? else { return Ok(Page { records, is_last: true }) };
            // Merge in the released records that sort before the snapshot's next ones.
            let later = match pairs.last() {
                Some((last, _)) if !self.cursor.done => self.released.split_off(&[&last[..], &[0]].concat()[..]),
                _ => BTreeMap::new(),
            };
            let mut merged = std::mem::replace(&mut self.released, later);
            merged.extend(pairs);
            self.pending.extend(merged);
            sleep(CHUNK_PAUSE).await;
        }
        Ok(Page { records, is_last: false })
    }
}

fn slots_of(accounts: &ReleasedAccounts) -> Vec<u16> {
    accounts.keys().map(AccountId::slot).collect::<Slots>().iter().map(|slot| slot.0).collect()
}
