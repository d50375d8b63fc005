//! Implements [`Shards`]: handles a request locally if this node is the leader, otherwise forwards it once.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kindred_core::command::{Aggregate, Answer, Committed, Query, Submission};
use kindred_core::id::{ClusterId, RegionIndex, ShardId, Slot};
use kindred_core::map::ShardMap;
use kindred_core::membership::Standing;
use kindred_core::model::Rejection;
use kindred_store::codec::{
    self, decode_committed, decode_observed, decode_query, decode_submission, encode_committed, encode_observed,
    encode_query, encode_submission,
};
use kindred_wire::gateways::{Asked, Gateways, Heard};
use kindred_wire::shards::{BoxFuture, Consistency, Observed, ShardError, Shards};
use tokio::time::{Instant, sleep};

use crate::codec::{Compact as _, put_all, take_all};
use crate::frames::{Failed, Failure, Frame, Kind};
use crate::host::Replicas;
use crate::link::CallError;
use crate::replica::{NO_LEADER_RETRY_MS, Refusal};

/// Includes queueing and commit at the leader.
const FORWARD_SUBMIT_WITHIN: Duration = Duration::from_secs(12);
const FORWARD_QUERY_WITHIN: Duration = Duration::from_secs(3);

/// How long a request waits for a slot that is migrating.
const MOVES_WITHIN: Duration = Duration::from_secs(2);
const MOVING_PAUSE: Duration = Duration::from_millis(20);

/// How long an acknowledgement query may wait at a peer. The caller retries after that.
const HEARD_WITHIN_MS: u64 = 2_000;
/// Allowance for the network round trip.
const HEARD_WAY: Duration = Duration::from_millis(500);

impl Replicas {
    pub(crate) async fn serve_submit(&self, shard: ShardId, payload: Bytes) -> Result<Bytes, Failed> {
        let submission = decode_submission(&payload).map_err(|_| Failed::from(Failure::Refused))?;
        let replica = self.replica(shard).ok_or_else(|| Failed::from(Failure::NoReplica))?;
        Ok(encode_committed(&replica.submit(&submission).await?))
    }

    pub(crate) async fn serve_query(&self, shard: ShardId, payload: Bytes) -> Result<Bytes, Failed> {
        let query = decode_query(&payload).map_err(|_| Failed::from(Failure::Refused))?;
        let replica = self.replica(shard).ok_or_else(|| Failed::from(Failure::NoReplica))?;
        let Observed { answer, age_ms, shard_time_ms, applied_index, .. } = replica.query_linearizable(&query).await?;
        Ok(encode_observed(&codec::Observed { answer, age_ms, shard_time_ms, applied_index }))
    }

    /// Handles MAY_LEAVE on the leader: succeeds if the shard has a quorum without that replica.
    pub(crate) async fn serve_may_leave(&self, shard: ShardId, payload: Bytes) -> Result<Bytes, Failed> {
        let id = u64::decode(payload)?;
        let replica = self.replica(shard).ok_or_else(|| Failed::from(Failure::NoReplica))?;
        replica.confirm().await?;
        if replica.is_well_without(id) { Ok(Bytes::new()) } else { Err(Failure::Unavailable.into()) }
    }

    pub(crate) async fn serve_heard(&self, payload: Bytes) -> Result<Bytes, Failed> {
        let asked = Asked::decode(payload)?;
        if self.gateways.is_new() {
            return Err(Failure::Unavailable.into());
        }
        let heard = self.gateways.heard(Asked { within_ms: asked.within_ms.min(HEARD_WITHIN_MS), ..asked }).await;
        let mut out = BytesMut::new();
        put_all(heard.into_iter(), &mut out);
        Ok(out.freeze())
    }

    async fn ask_heard(&self, peer: &str, asked: Asked) -> Option<Heard> {
        let within_ms = asked.within_ms.min(HEARD_WITHIN_MS);
        let frame = Frame::to_node(Kind::Heard, Asked { within_ms, ..asked }.encode());
        let mut answer = self.links.get(peer)?.call(frame, Duration::from_millis(within_ms) + HEARD_WAY).await.ok()?;
        take_all(&mut answer).ok()
    }

    async fn submit_at_owner(&self, mut shard: ShardId, submission: Submission) -> Result<Committed, ShardError> {
        let mut until = None;
        loop {
            let committed = self.submit_here_or_there(shard, &submission).await?;
            let is_wrong = matches!(committed.reply, Err(Rejection::WrongShard));
            let Some(slot) = is_wrong.then(|| submission.envelope.command.slot()).flatten() else {
                return Ok(Committed { shard: committed.shard.or(Some(shard)), ..committed });
            };
            shard = Box::pin(self.owner_instead(shard, slot, &mut until)).await?;
        }
    }

    async fn query_at_owner(
        &self,
        mut shard: ShardId,
        query: Query,
        level: Consistency,
    ) -> Result<Observed, ShardError> {
        let mut until = None;
        loop {
            let near = (level == Consistency::Local).then(|| self.replica(shard)?.query_local(&query).ok()).flatten();
            // A local replica that does not know its new slots yet is lagging, so ask the leader.
            let is_late = |seen: &Observed| matches!(seen.answer, Answer::WrongShard) && until.is_some();
            let observed = match near.filter(|seen| !is_late(seen)) {
                Some(observed) => observed,
                None => {
                    let observed = self.query_here_or_there(shard, &query).await?;
                    // A reader of the revocation feed must also learn which shards took slots from this one.
                    if matches!(query, Query::Revoked(_)) {
                        Box::pin(self.hear_map_of(shard)).await?;
                    }
                    observed
                }
            };
            let is_wrong = matches!(observed.answer, Answer::WrongShard);
            let Some(slot) = is_wrong.then(|| query.slot()).flatten() else { return Ok(observed) };
            shard = Box::pin(self.owner_instead(shard, slot, &mut until)).await?;
        }
    }

    /// Finds the shard to try after `WrongShard`. Either this node's map is stale or the slot is migrating.
    async fn owner_instead(
        &self,
        wrong: ShardId,
        slot: Slot,
        until: &mut Option<Instant>,
    ) -> Result<ShardId, ShardError> {
        let unavailable = ShardError::Unavailable { retry_after_ms: NO_LEADER_RETRY_MS };
        if Instant::now() >= *until.get_or_insert_with(|| Instant::now() + MOVES_WITHIN) {
            return Err(unavailable);
        }
        let owner = || {
            let map = self.maps.latest();
            map.slot(map.home(wrong)?, slot)
        };
        if owner() == Some(wrong) {
            sleep(MOVING_PAUSE).await;
        }
        if owner() == Some(wrong) {
            self.hear_map_of(wrong).await?;
        }
        owner().ok_or(unavailable)
    }

    async fn hear_map_of(&self, shard: ShardId) -> Result<(), ShardError> {
        if let Answer::Map(Some(map)) = self.query_here_or_there(shard, &Query::Map).await?.answer {
            self.maps.hear(&map);
        }
        Ok(())
    }

    async fn submit_here_or_there(&self, shard: ShardId, submission: &Submission) -> Result<Committed, ShardError> {
        let here = match self.replica(shard) {
            Some(replica) if replica.leads() => replica.submit(submission).await,
            Some(replica) => Err(Refusal::NotLeader(replica.leader())),
            None => Err(Refusal::NotLeader(None)),
        };
        let leader = match here {
            Ok(committed) => return Ok(committed),
            Err(Refusal::Shard(error)) => return Err(error),
            Err(Refusal::NotLeader(leader)) => leader,
        };
        let payload = self.forward(shard, leader, Kind::Submit, encode_submission(submission)).await?;
        // The command was committed. If the response is malformed, the client retries with the same request id.
        decode_committed(&payload).map_err(|_| ShardError::OutcomeUnknown)
    }

    async fn query_here_or_there(&self, shard: ShardId, query: &Query) -> Result<Observed, ShardError> {
        let here = match self.replica(shard) {
            Some(replica) => replica.query_linearizable(query).await,
            None => Err(Refusal::NotLeader(None)),
        };
        let leader = match here {
            Ok(observed) => return Ok(observed),
            Err(Refusal::Shard(error)) => return Err(error),
            Err(Refusal::NotLeader(leader)) => leader,
        };
        let forwarded = self.forward(shard, leader, Kind::Query, encode_query(query)).await;
        #[cfg(kindred_mutants)]
        if let (Err(_), true, Some(replica)) =
            (&forwarded, kindred_core::mutants::is("read-falls-back-to-local"), self.replica(shard))
            && let Ok(seen) = replica.query_local(query)
        {
            return Ok(seen);
        }
        let unavailable = ShardError::Unavailable { retry_after_ms: NO_LEADER_RETRY_MS };
        // A lost read is safe to retry.
        let payload = forwarded.map_err(|error| match error {
            ShardError::OutcomeUnknown => unavailable,
            error => error,
        })?;
        let codec::Observed { answer, age_ms, shard_time_ms, applied_index } =
            decode_observed(&payload).map_err(|_| unavailable)?;
        #[cfg(kindred_mutants)]
        if let Some(replica) = self.replica(shard) {
            replica.state.remember_by_mistake(&answer);
        }
        Ok(Observed { shard, answer, age_ms, shard_time_ms, applied_index })
    }

    /// Forwards to the known leader once, without following redirects.
    async fn forward(
        &self,
        shard: ShardId,
        leader: Option<String>,
        kind: Kind,
        payload: Bytes,
    ) -> Result<Bytes, ShardError> {
        let unavailable = ShardError::Unavailable { retry_after_ms: NO_LEADER_RETRY_MS };
        let link = leader.and_then(|name| self.links.get(&name)).ok_or(unavailable)?;
        let within = if kind == Kind::Submit { FORWARD_SUBMIT_WITHIN } else { FORWARD_QUERY_WITHIN };
        let answered = link.call(Frame::request(shard.0, 0, kind, payload), within).await;
        answered.map_err(|error| match error {
            CallError::NotSent => unavailable,
            CallError::Lost | CallError::Timeout => ShardError::OutcomeUnknown,
            CallError::Failed(failed) => match failed.failure {
                Failure::Unknown => ShardError::OutcomeUnknown,
                Failure::Overloaded => ShardError::Overloaded { retry_after_ms: 100 },
                Failure::DiskFull => ShardError::DiskFull,
                _ => unavailable,
            },
        })
    }
}
impl From<Refusal> for Failed {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::NotLeader(leader) => {
                let detail = leader.map(|name| name.encode()).unwrap_or_default();
                Self { failure: Failure::NotLeader, detail }
            }
            Refusal::Shard(ShardError::Unavailable { .. }) => Failure::Unavailable.into(),
            Refusal::Shard(ShardError::Overloaded { .. }) => Failure::Overloaded.into(),
            Refusal::Shard(ShardError::OutcomeUnknown) => Failure::Unknown.into(),
            Refusal::Shard(ShardError::DiskFull) => Failure::DiskFull.into(),
        }
    }
}

impl Shards for Replicas {
    fn cluster(&self) -> Option<ClusterId> {
        self.identity.cluster()
    }

    fn map(&self) -> Arc<ShardMap> {
        self.maps.latest()
    }

    fn region(&self) -> RegionIndex {
        self.region
    }

    fn submit(&self, shard: ShardId, submission: Submission) -> BoxFuture<'_, Result<Committed, ShardError>> {
        Box::pin(self.submit_at_owner(shard, submission))
    }

    fn query(
        &self,
        shard: ShardId,
        query: Query,
        consistency: Consistency,
    ) -> BoxFuture<'_, Result<Observed, ShardError>> {
        Box::pin(self.query_at_owner(shard, query, consistency))
    }

    fn changed(&self, shard: ShardId, aggregate: Aggregate, timeout_ms: u64) -> BoxFuture<'static, ()> {
        let watching = self.replica(shard).map(|replica| replica.state.watch(aggregate));
        Box::pin(async move {
            let changed = async {
                match watching {
                    Some(mut watching) => watching.changed().await,
                    None => std::future::pending().await,
                }
            };
            let _ = tokio::time::timeout(Duration::from_millis(timeout_ms), changed).await;
        })
    }

    fn gateways(&self) -> &Arc<Gateways> {
        &self.gateways
    }

    fn peers(&self) -> Vec<String> {
        self.links.all().iter().map(|link| link.name().to_owned()).collect()
    }

    fn heard_at(&self, peer: String, asked: Asked) -> BoxFuture<'_, Option<Heard>> {
        Box::pin(async move { self.ask_heard(&peer, asked).await })
    }

    fn suspending(&self) -> Vec<ShardId> {
        self.suspending_shards()
    }

    fn standing(&self, shard: ShardId) -> BoxFuture<'_, Option<Standing>> {
        Box::pin(self.ask_standing(shard))
    }

    fn transfer_leader(&self, shard: ShardId, to: String) -> BoxFuture<'_, bool> {
        Box::pin(async move { self.ask_hand_over(shard, &to).await })
    }
}
