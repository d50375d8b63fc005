//! Sends commands and queries to shards. Every wait has a timeout.
//!
//! [`ShardRouter`] addresses a shard by its id. `accounts` and `metadata` build on it.

pub(crate) mod accounts;
mod home_cache;
pub(crate) mod metadata;
pub(crate) mod read_barrier;
pub(crate) mod unreachable_shards;
pub(crate) mod version_checks;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use kindred_core::cluster::new_region;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::env::Env;
use kindred_core::id::{AccountId, RegionIndex, RequestId, ShardId, TicketId};
use kindred_core::limits::TICK_INTERVAL_MS;
use kindred_core::outcome::CommitResult;
use kindred_core::state_machine::command::Submission;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::expected::one_of;
use kindred_wire::reason::Reason;
use kindred_wire::shards::{Consistency, ReadResult, ShardError, Shards};
use kindred_wire::status::{Failure, WHY};

use crate::admission::Admission;
use crate::request::reply::{invalid, unexpected};

/// How long to wait for a submitted command's result before reporting its outcome as unknown.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(10);
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const MIGRATION_RETRY_MS: u64 = 100;
/// How long to wait for replicas on other nodes. If the nearest is silent, the next one is asked after a second.
pub(crate) const REMOTE_READ_TIMEOUT: Duration = Duration::from_millis(1_500);

pub(crate) struct ShardRouter {
    shards: Arc<dyn Shards>,
    env: Env,
    admission: Arc<Admission>,
}

impl ShardRouter {
    pub(crate) fn new(shards: &Arc<dyn Shards>, env: &Env, admission: &Arc<Admission>) -> Self {
        Self { shards: shards.clone(), env: env.clone(), admission: admission.clone() }
    }

    pub(crate) fn shards(&self) -> &dyn Shards {
        self.shards.as_ref()
    }

    /// Returns a region's name, or an empty string if it is not in the shard map.
    pub(crate) fn region_name(&self, region: RegionIndex) -> String {
        self.shards().map().region_name(region).unwrap_or_default().to_owned()
    }

    /// Looks up the region that `field` names. The failure lists the valid names.
    pub(crate) fn known_region(&self, name: &str, field: &'static str) -> Result<RegionIndex, Failure> {
        let map = self.shards().map();
        map.region(name).ok_or_else(|| match self.is_certain(|map| map.region_names().all(|known| known != name)) {
            true => invalid(field).expecting(one_of(map.regions.iter().map(|region| &region.name))),
            false => region_not_serving(),
        })
    }

    pub(crate) fn ticket_shard(&self, ticket: &TicketId) -> Result<ShardId, Failure> {
        let map = self.shards().map();
        map.ticket(ticket).ok_or_else(|| {
            let region = ticket.region();
            let is_invented = region < map.next_region() || self.is_certain(|map| map.region_name(region).is_none());
            if is_invented { Failure::new(Reason::TicketNotFound) } else { region_not_serving() }
        })
    }

    /// Whether the shard map has this property, and is recent enough to name every region that serves. A node that was
    /// down or wiped may have missed a whole addition.
    fn is_certain(&self, property: impl FnOnce(&ShardMap) -> bool) -> bool {
        let metadata = self.shards().map().metadata_shard();
        metadata.and_then(|shard| self.shards().query_applied(shard, &Query::Map)).is_some()
            && property(&self.shards().map())
    }

    pub(crate) fn account_shard(&self, home: RegionIndex, account: &AccountId) -> Result<ShardId, Failure> {
        self.shards().map().account(home, account).ok_or_else(region_not_serving)
    }

    /// A request id for a command that no caller will retry.
    pub(crate) fn random_request_id(&self) -> RequestId {
        RequestId(self.env.random())
    }

    pub(crate) async fn submit(&self, shard: ShardId, submission: Submission) -> Result<CommitResult, ShardError> {
        let submit = self.admission.submit_measured(shard, submission);
        let committed =
            tokio::time::timeout(SUBMIT_TIMEOUT, submit).await.unwrap_or(Err(ShardError::OutcomeUnknown))?;
        Ok(CommitResult { shard: committed.shard.or(Some(shard)), ..committed })
    }

    /// Queries a specific shard. If the account has migrated away, the shard is reported as unavailable.
    pub(crate) async fn query(
        &self,
        shard: ShardId,
        query: Query,
        level: Consistency,
    ) -> Result<ReadResult, ShardError> {
        match self.query_once(shard, query, level).await {
            Ok(ReadResult { answer: Answer::Redirect(_), .. }) => {
                Err(ShardError::Unavailable { retry_after_ms: MIGRATION_RETRY_MS })
            }
            result => result,
        }
    }

    async fn query_once(&self, shard: ShardId, query: Query, level: Consistency) -> Result<ReadResult, ShardError> {
        let query = self.shards().query(shard, query, level);
        let timed_out = ShardError::Unavailable { retry_after_ms: 500 };
        tokio::time::timeout(QUERY_TIMEOUT, query).await.unwrap_or(Err(timed_out))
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

    /// The latest shard map in a shard's log.
    pub(crate) async fn map_at(&self, shard: ShardId) -> Result<Option<Box<ShardMap>>, Failure> {
        match self.query(shard, Query::Map, Consistency::Linearizable).await?.answer {
            Answer::Map(map) => Ok(map),
            _ => Err(unexpected()),
        }
    }
}

/// Other nodes may know that the region serves, so this says nothing about its accounts and tickets.
fn region_not_serving() -> Failure {
    Failure::new(Reason::ShardUnavailable)
        .with(WHY, "the region is being added, or this node is out of date; try again")
}

/// Queries this node's replica or else the nearest one, however stale it is. It needs no leader.
/// `None` decides nothing.
pub(crate) async fn query_nearest(shards: &dyn Shards, shard: ShardId, query: Query) -> Option<ReadResult> {
    let read = shards.query(shard, query, Consistency::Local);
    match shards.has_replica(shard) {
        true => read.now_or_never()?.ok(),
        false => tokio::time::timeout(REMOTE_READ_TIMEOUT, read).await.ok()?.ok(),
    }
}

/// Asks the leader if the `nearest` replica lacks a ticket that may be held in memory. `None` decides nothing.
pub(crate) async fn or_held_ticket(shards: &dyn Shards, nearest: ReadResult, id: TicketId) -> Option<ReadResult> {
    if !matches!(nearest.answer, Answer::Ticket(None)) || !shards.registry().settings.holds_tickets() {
        return Some(nearest);
    }
    let read = shards.query(nearest.shard, Query::Ticket(id), Consistency::Leader).await.ok();
    read.filter(|read| read.age_ms < 2 * TICK_INTERVAL_MS)
}

/// Validates the requested shards. An empty list means all shards that hold sessions, or are about to.
pub(crate) fn subscribed_shards(router: &ShardRouter, requested: &[u32]) -> Result<BTreeSet<ShardId>, Failure> {
    let map = router.shards().map();
    let all: BTreeSet<_> = new_region::feed_shards(&map).collect();
    if requested.is_empty() {
        return Ok(all);
    }
    let requested: BTreeSet<_> = requested.iter().copied().map(ShardId).collect();
    if requested.is_subset(&all) {
        Ok(requested)
    } else {
        Err(invalid("shards").expecting(kindred_wire::expected::one_of(all)))
    }
}
