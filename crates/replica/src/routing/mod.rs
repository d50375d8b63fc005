//! Routes commands and reads to any shard: to the local replica if it can answer, and otherwise to another node.
//!
//! Rare branches, such as forwarding, are boxed. That keeps their state out of the future of every call.

pub(crate) mod changes;
pub(crate) mod exchange;
pub(crate) mod forwarding;
pub(crate) mod routes;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::id::{RegionIndex, ShardId, Slot};
use kindred_core::model::Rejection;
use kindred_core::mutant;
use kindred_core::outcome::CommitResult;
use kindred_core::state_machine::command::Submission;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_store::codec::{self, decode_committed, decode_query_result, encode_query, encode_submission};
use kindred_wire::shards::{BoxFuture, Consistency, ReadResult, ShardData, ShardError};
use tokio::time::{Instant, sleep};

use crate::error::{NO_LEADER, RequestError};
use crate::host::failover::LeaderStreams;
use crate::host::placement::Placement;
use crate::host::registry::RegistryCache;
use crate::host::running::RunningReplicas;
use crate::routing::forwarding::Forwarder;
use crate::routing::routes::Routes;
use crate::state::shard_map::SharedShardMap;
use crate::transport::frames::Kind;

/// How long a request waits for a slot that is migrating.
const SLOT_MIGRATION_TIMEOUT: Duration = Duration::from_secs(2);
const SLOT_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a request is repeated while its shard changes leaders.
const TRANSFER_WAIT: Duration = Duration::from_millis(200);
/// The same for reads where the balancer makes transfers routine. It covers one between regions.
const BALANCED_READ_WAIT: Duration = Duration::from_secs(2);
const TRANSFER_POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Follows leaders and migrating slots until a request is answered.
pub(crate) struct Router {
    pub(crate) shard_map: SharedShardMap,
    pub(crate) running: Arc<RunningReplicas>,
    pub(crate) registry: Arc<RegistryCache>,
    pub(crate) placement: Arc<Placement>,
    pub(crate) leader_streams: Arc<LeaderStreams>,
    pub(crate) routes: Arc<Routes>,
    pub(crate) forwarder: Arc<Forwarder>,
    pub(crate) region: RegionIndex,
    pub(crate) has_served: AtomicBool,
}

impl Router {
    /// The shards that have suspensions, according to the nearest replicas.
    pub(crate) fn shards_with_suspensions(&self) -> Vec<ShardId> {
        let mut shards = self.routes.reported_suspensions();
        shards.extend(self.running.with_suspensions());
        shards.sort_unstable();
        shards.dedup();
        shards
    }

    /// Records that the node has become available, after which it may answer some reads from state of unknown age.
    pub(crate) fn mark_served(&self) {
        self.has_served.store(true, Ordering::Relaxed);
    }

    async fn submit_at_owner(
        &self,
        mut shard: ShardId,
        mut submission: Submission,
    ) -> Result<CommitResult, ShardError> {
        let mut deadline = None;
        loop {
            let committed = self.submit_to_leader(shard, &mut submission).await?;
            let is_wrong = matches!(committed.reply, Err(Rejection::WrongShard));
            let Some(slot) = is_wrong.then(|| submission.envelope.command.slot()).flatten() else {
                return Ok(CommitResult { shard: committed.shard.or(Some(shard)), ..committed });
            };
            shard = Box::pin(self.resolve_owner(shard, slot, &mut deadline)).await?;
        }
    }

    async fn query_at_owner(
        &self,
        mut shard: ShardId,
        query: Query,
        level: Consistency,
    ) -> Result<ReadResult, ShardError> {
        let mut deadline = None;
        loop {
            let is_local = level == Consistency::Local;
            let mut local =
                is_local.then(|| self.placement.assigned_replica(shard)?.query_local(&query).ok()).flatten();
            if is_local && local.is_none() && self.placement.is_remote(shard) {
                local = Box::pin(self.forwarder.read_nearby(shard, &query)).await;
            }
            // A local replica that does not know its new slots yet is lagging, so ask the leader.
            let is_lagging = |read: &ReadResult| matches!(read.answer, Answer::WrongShard) && deadline.is_some();
            let observed = match local.filter(|read| !is_lagging(read)) {
                Some(observed) => observed,
                None => {
                    let observed = self.query_leader(shard, &query).await;
                    // A replica that was about to be removed may be the last one within reach.
                    if observed.is_err()
                        && is_local
                        && self.placement.is_remote(shard)
                        && let Some(read) = self.running.get(shard).and_then(|replica| replica.query_local(&query).ok())
                        && !matches!(read.answer, Answer::WrongShard)
                    {
                        return Ok(read);
                    }
                    let observed =
                        observed.or_else(|error| self.read_of_unknown_age(shard, &query, level).ok_or(error))?;
                    // A reader of the revocation feed must also learn which shards took slots from this one.
                    if matches!(query, Query::Revoked(_)) {
                        Box::pin(self.refresh_map_from(shard)).await?;
                    }
                    observed
                }
            };
            let is_wrong = matches!(observed.answer, Answer::WrongShard);
            let Some(slot) = is_wrong.then(|| query.slot()).flatten() else { return Ok(observed) };
            shard = Box::pin(self.resolve_owner(shard, slot, &mut deadline)).await?;
        }
    }

    /// Reads the presumed leader's state, with no quorum and no retry.
    async fn read_at_leader(&self, shard: ShardId, query: Query) -> Result<ReadResult, ShardError> {
        let read = match self.running.get(shard).filter(|replica| replica.is_leader()) {
            Some(replica) => replica.query_applied(&query),
            None => self.forwarder.read_at_leader(shard, &query).await,
        };
        read.filter(|read| !matches!(read.answer, Answer::WrongShard)).ok_or(NO_LEADER)
    }

    /// Answers a local query from a replica that has had no leader since it started, so that a metadata shard outage
    /// does not stop the other shards. Only two answers may be arbitrarily old: the region keys, and a directory entry,
    /// whose region can redirect. The age is reported as the greatest.
    fn read_of_unknown_age(&self, shard: ShardId, query: &Query, level: Consistency) -> Option<ReadResult> {
        let is_allowed = level == Consistency::Local && matches!(query, Query::RegionKeys | Query::Directory(_));
        let replica = self.running.get(shard).filter(|_| is_allowed && self.has_served.load(Ordering::Relaxed))?;
        replica.run_query(query, u64::MAX).ok().filter(|read| match &read.answer {
            Answer::RegionKeys(keys) => keys.version > 0,
            answer => matches!(answer, Answer::Directory(Some(_))),
        })
    }

    /// Finds the shard to try after `WrongShard`. Either this node's map is stale or the slot is migrating.
    async fn resolve_owner(
        &self,
        wrong: ShardId,
        slot: Slot,
        deadline: &mut Option<Instant>,
    ) -> Result<ShardId, ShardError> {
        if Instant::now() >= *deadline.get_or_insert_with(|| Instant::now() + SLOT_MIGRATION_TIMEOUT) {
            return Err(NO_LEADER);
        }
        let owner = || self.shard_map.latest().redirect(wrong, slot);
        if owner() == Some(wrong) {
            sleep(SLOT_POLL_INTERVAL).await;
        }
        if owner() == Some(wrong) {
            self.refresh_map_from(wrong).await?;
        }
        owner().ok_or(NO_LEADER)
    }

    async fn refresh_map_from(&self, shard: ShardId) -> Result<(), ShardError> {
        if let Answer::Map(Some(map)) = self.query_leader(shard, &Query::Map).await?.answer {
            self.shard_map.observe(&map);
        }
        Ok(())
    }

    /// Submits at the leader. Just after a leader's connection has closed, a command that had no effect is repeated,
    /// because the election then takes less time than a client's backoff. All attempts share one time limit.
    async fn submit_to_leader(&self, shard: ShardId, submission: &mut Submission) -> Result<CommitResult, ShardError> {
        let started = Instant::now();
        let time_limit_ms = submission.propose_within_ms;
        loop {
            let error = match self.submit_to_leader_once(shard, submission).await {
                Err(error @ ShardError::Unavailable { .. }) if self.leader_streams.closed_within(TRANSFER_WAIT) => {
                    error
                }
                result => return result,
            };
            Box::pin(sleep(TRANSFER_POLL_INTERVAL)).await;
            let spent_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
            if spent_ms >= time_limit_ms {
                return Err(error);
            }
            submission.propose_within_ms = time_limit_ms - spent_ms;
        }
    }

    async fn submit_to_leader_once(&self, shard: ShardId, submission: &Submission) -> Result<CommitResult, ShardError> {
        let local = match self.running.get(shard) {
            Some(replica) => replica.submit(submission).await,
            None => Err(RequestError::NotLeader(None)),
        };
        let leader = match local {
            Ok(committed) => return Ok(committed),
            Err(RequestError::Shard(error)) => return Err(error),
            Err(RequestError::NotLeader(leader)) => leader,
        };
        let payload =
            Box::pin(self.forwarder.forward(shard, leader, Kind::Submit, encode_submission(submission))).await?;
        // The command was committed. If the response is malformed, the client retries with the same request id.
        decode_committed(&payload).map_err(|_| ShardError::OutcomeUnknown)
    }

    /// Reads at the leader. A leadership transfer leaves a shard without one for a few round trips, so the read is
    /// repeated briefly if the shard had a leader a moment ago.
    async fn query_leader(&self, shard: ShardId, query: &Query) -> Result<ReadResult, ShardError> {
        let is_partial = self.registry.read().is_partial();
        let deadline = Instant::now() + if is_partial { BALANCED_READ_WAIT } else { TRANSFER_WAIT };
        let had_leader = || self.placement.is_leaving() || self.routes.has_leader(shard);
        loop {
            match self.query_leader_once(shard, query).await {
                Err(ShardError::Unavailable { .. }) if Instant::now() < deadline && had_leader() => {}
                result => return result,
            }
            Box::pin(sleep(TRANSFER_POLL_INTERVAL)).await;
        }
    }

    async fn query_leader_once(&self, shard: ShardId, query: &Query) -> Result<ReadResult, ShardError> {
        let local = match self.running.get(shard) {
            Some(replica) => replica.query_linearizable(query).await,
            None => Err(RequestError::NotLeader(None)),
        };
        let leader = match local {
            Ok(observed) => return Ok(observed),
            Err(RequestError::Shard(error)) => return Err(error),
            Err(RequestError::NotLeader(leader)) => leader,
        };
        let forwarded = Box::pin(self.forwarder.forward(shard, leader, Kind::Query, encode_query(query))).await;
        mutant!(let local = crate::mutants::read_locally(&forwarded, &self.running, shard, query));
        mutant! { if let Some(read) = local { return Ok(read) } }
        // A lost read is safe to retry.
        let payload = forwarded.map_err(|error| match error {
            ShardError::OutcomeUnknown => NO_LEADER,
            error => error,
        })?;
        let codec::QueryResult { answer, age_ms, shard_time_ms, applied_index } =
            decode_query_result(&payload).map_err(|_| NO_LEADER)?;
        mutant!(crate::mutants::cache_forwarded_answer(&self.running, shard, &answer));
        Ok(ReadResult { shard, answer, age_ms, shard_time_ms, applied_index })
    }
}

impl ShardData for Router {
    fn map(&self) -> Arc<ShardMap> {
        self.shard_map.latest()
    }

    fn region(&self) -> RegionIndex {
        self.region
    }

    fn submit(&self, shard: ShardId, submission: Submission) -> BoxFuture<'_, Result<CommitResult, ShardError>> {
        Box::pin(self.submit_at_owner(shard, submission))
    }

    fn query(
        &self,
        shard: ShardId,
        query: Query,
        consistency: Consistency,
    ) -> BoxFuture<'_, Result<ReadResult, ShardError>> {
        match consistency {
            Consistency::Leader => Box::pin(self.read_at_leader(shard, query)),
            Consistency::Linearizable | Consistency::Local => Box::pin(self.query_at_owner(shard, query, consistency)),
        }
    }
}
