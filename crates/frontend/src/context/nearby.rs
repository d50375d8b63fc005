//! Reads that need no leader. They come from this node's replica at once or, if it has none, from the nearest one.

use std::time::Duration;

use futures::FutureExt as _;
use kindred_core::id::{AccountId, RegionIndex, ShardId};
use kindred_core::limits::TICK_INTERVAL_MS;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::shards::{Consistency, ReadResult, Shards};

use super::ServiceContext;

/// How long to wait for replicas on other nodes. If the nearest is silent, the next one is asked after a second.
pub(crate) const REMOTE_READ_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Queries the nearest replica, however stale it is. `None` decides nothing.
pub(crate) async fn query_nearest(shards: &dyn Shards, shard: ShardId, query: Query) -> Option<ReadResult> {
    let read = shards.query(shard, query, Consistency::Local);
    match shards.has_replica(shard) {
        true => read.now_or_never()?.ok(),
        false => tokio::time::timeout(REMOTE_READ_TIMEOUT, read).await.ok()?.ok(),
    }
}

impl ServiceContext {
    /// The region whose nearest replica has the latest record of the account. It is only as good as a caller's hint.
    pub(super) async fn guess_home(&self, account: &AccountId) -> Option<RegionIndex> {
        let map = self.shards().map();
        let shards =
            (0..).map(RegionIndex).take(map.regions.len()).filter_map(|home| Some((home, map.account(home, account)?)));
        let reads: Vec<_> = shards
            .map(|(home, shard)| async move {
                match query_nearest(self.shards(), shard, Query::Account(account.clone())).await?.answer {
                    Answer::Account(Some(record)) => Some((record.home_epoch, home)),
                    _ => None,
                }
            })
            .collect();
        futures::future::join_all(reads).await.into_iter().flatten().max().map(|(_, home)| home)
    }

    /// Queries the nearest replica of exactly this shard, if it has a live leader. The state is committed, but a newer
    /// one may exist. `None` decides nothing.
    pub(crate) async fn query_recent(&self, shard: ShardId, query: Query) -> Option<ReadResult> {
        if self.shards().has_replica(shard) {
            return self.shards().query_applied(shard, &query);
        }
        let read = Box::pin(query_nearest(self.shards(), shard, query)).await;
        read.filter(|read| read.shard == shard && read.age_ms < 2 * TICK_INTERVAL_MS)
    }
}
