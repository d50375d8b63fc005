//! Merges the pages of all shards into one sequence of account ids.
//!
//! Reading one shard after another would miss an account that migrates into a shard that has been read. Here each id
//! is decided once, from what every shard has under it. The shard that served the account when the export began always
//! has something: the account, its deletion or its forwarding record.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::try_join_all;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::id::{AccountId, RegionIndex, ShardId};
use kindred_core::migration::bundle::Bundle;
use kindred_core::migration::export::{ExportFilter, ExportPage};
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::shards::Consistency;
use kindred_wire::status::{Failure, WHY};

use crate::request::reply::{invalid, unexpected};
use crate::routing::ShardRouter;

/// An account as its home region served it.
pub(super) struct Snapshot {
    pub(super) bundle: Bundle,
    pub(super) home: RegionIndex,
    pub(super) is_deleted: bool,
}

impl Snapshot {
    /// The live and the deleted accounts of a page.
    pub(super) fn all(live: Vec<Bundle>, deleted: Option<Vec<Bundle>>, home: RegionIndex) -> Vec<Self> {
        let live = live.into_iter().map(|bundle| Self { bundle, home, is_deleted: false });
        live.chain(deleted.into_iter().flatten().map(|bundle| Self { bundle, home, is_deleted: true })).collect()
    }
}

/// What a shard has under an id.
pub(super) enum Found {
    Nothing,
    /// Only a revocation, with its wall-clock time.
    Revoked(u64),
    /// A forwarding record, or a fenced copy. The account may have changed in its new region.
    Moved,
    /// A live account that the filter leaves out.
    Passed,
    /// An account that does not fit in a bundle.
    TooLarge,
    Account(Box<Snapshot>),
}

impl Found {
    /// Orders what several shards have under one id. The greatest counts.
    fn rank(&self) -> (u8, u64, bool, u64) {
        match self {
            Self::Nothing => (0, 0, false, 0),
            Self::Revoked(wall_ms) => (1, *wall_ms, false, 0),
            Self::Moved => (2, 0, false, 0),
            Self::Passed => (3, 0, false, 0),
            Self::TooLarge => (4, 0, false, 0),
            Self::Account(it) => (5, it.bundle.account.set_version, it.is_deleted, it.bundle.account.home_epoch),
        }
    }
}

/// Holds one page of each shard.
pub(super) struct Scan {
    router: Arc<ShardRouter>,
    /// The shard map epoch when the export began.
    pub(super) epoch: u64,
    pub(super) filter: Option<ExportFilter>,
    shards: Vec<ShardScan>,
}

struct ShardScan {
    shard: ShardId,
    /// `None` for a directory shard, which has the revocations of ids that were never claimed.
    home: Option<RegionIndex>,
    /// The rest of the current page.
    found: BTreeMap<AccountId, Found>,
    after: Option<AccountId>,
    is_done: bool,
}

impl Scan {
    pub(super) fn new(
        router: Arc<ShardRouter>,
        map: &ShardMap,
        after: Option<&AccountId>,
        filter: Option<ExportFilter>,
    ) -> Self {
        let scan = |(shard, home): (ShardId, Option<RegionIndex>)| ShardScan {
            shard,
            home,
            found: BTreeMap::new(),
            after: after.cloned(),
            is_done: false,
        };
        let shards = map.shards().into_iter().filter(|(_, home)| home.is_some() || filter.is_none());
        Self { router, epoch: map.epoch, filter, shards: shards.map(scan).collect() }
    }

    /// Discards the pages, so that the ids after `after` are read again.
    pub(super) fn rewind(&mut self, after: Option<&AccountId>) {
        for scan in &mut self.shards {
            scan.found.clear();
            scan.after = after.cloned();
            scan.is_done = false;
        }
    }

    pub(super) async fn next(&mut self) -> Result<Option<(AccountId, Found)>, Failure> {
        let mut reads = Vec::new();
        for scan in &mut self.shards {
            if scan.found.is_empty() && !scan.is_done {
                reads.push(scan.read_page(&self.router, self.epoch, self.filter));
            }
        }
        try_join_all(reads).await?;
        let Some(id) = self.shards.iter().filter_map(|scan| scan.found.keys().next()).min().cloned() else {
            return Ok(None);
        };
        let found = self.shards.iter_mut().filter_map(|scan| scan.found.remove(&id)).max_by_key(Found::rank);
        Ok(found.map(|found| (id, found)))
    }
}

impl ShardScan {
    async fn read_page(
        &mut self,
        router: &ShardRouter,
        epoch: u64,
        filter: Option<ExportFilter>,
    ) -> Result<(), Failure> {
        let query = Query::Export(self.after.clone(), filter);
        let Answer::Export(page) = router.query(self.shard, query, Consistency::Linearizable).await?.answer else {
            return Err(unexpected());
        };
        if router.map_at(self.shard).await?.is_some_and(|map| map.epoch > epoch) {
            return Err(resharding_failure());
        }
        let ExportPage { bundles, deleted, too_large, moved, revoked, passed, last } = *page;
        self.found.extend(last.clone().map(|id| (id, Found::Nothing)));
        self.found.extend(revoked.into_iter().map(|(id, wall_ms)| (id, Found::Revoked(wall_ms))));
        self.found.extend(moved.into_iter().map(|id| (id, Found::Moved)));
        self.found.extend(passed.into_iter().map(|id| (id, Found::Passed)));
        self.found.extend(too_large.into_iter().map(|id| (id, Found::TooLarge)));
        if let Some(home) = self.home {
            for snapshot in Snapshot::all(bundles, deleted, home) {
                let account = &snapshot.bundle.account;
                let id = account.id.clone();
                let is_fenced = account.migration.outbound.as_ref().is_some_and(|outbound| outbound.is_fenced);
                self.found.insert(id, if is_fenced { Found::Moved } else { Found::Account(Box::new(snapshot)) });
            }
        }
        self.is_done = last.is_none();
        self.after = last;
        Ok(())
    }
}

pub(super) fn resharding_failure() -> Failure {
    let why = "a shard split or merge could make the export miss accounts; start a new export when it has finished";
    invalid("after").with(WHY, why)
}
