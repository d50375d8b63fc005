//! Implements [`Shards`]: handles a request locally if this node is the leader, otherwise forwards it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kindred_core::cluster::assignment::Assignment;
use kindred_core::cluster::instance::Instance;
use kindred_core::cluster::membership::{Member, ShardStatus};
use kindred_core::cluster::registry::Registry;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::crypto::signatures::SignedMessage;
use kindred_core::crypto::ticket_keys::TicketKeys;
use kindred_core::id::{ClusterId, RegionIndex, ShardId, Slot};
use kindred_core::model::Rejection;
use kindred_core::state_machine::command::Submission;
use kindred_core::state_machine::outcome::{Aggregate, CommitResult};
use kindred_core::state_machine::query::{Answer, Query};
use kindred_store::codec::{
    self, decode_committed, decode_query, decode_query_result, decode_submission, encode_committed, encode_query,
    encode_query_result, encode_submission,
};
use kindred_wire::routing::health::{HealthObserver, HealthReply, HealthRequest};
use kindred_wire::routing::subscribers::{AckQuery, AckReport, Subscribers};
use kindred_wire::shards::{
    BackupMessages, BoxFuture, ClusterView, Consistency, LocalReplicas, LocalView, NodeControl, PeerExchange,
    ReadResult, ShardData, ShardError,
};
use tokio::time::{Instant, sleep};

use crate::error::{NO_LEADER, RequestError};
use crate::host::Replicas;
use crate::raft::codec::{Compact as _, read_list, write_list};
use crate::transport::frames::{Failure, Frame, Kind, PeerError};

/// How long a request waits for a slot that is migrating.
const SLOT_MIGRATION_TIMEOUT: Duration = Duration::from_secs(2);
const SLOT_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long a peer may wait for gateways to acknowledge a revocation before it responds.
const ACK_WAIT_MAX_MS: u64 = 2_000;
/// Allowance for the network round trip.
const ACK_ROUND_TRIP: Duration = Duration::from_millis(500);
/// How long a request is repeated while its shard changes leaders.
const TRANSFER_WAIT: Duration = Duration::from_millis(200);
/// The same for reads where the balancer makes transfers routine. It covers one between regions.
const BALANCED_READ_WAIT: Duration = Duration::from_secs(2);
const TRANSFER_POLL_INTERVAL: Duration = Duration::from_millis(25);

impl Replicas {
    pub(crate) async fn serve_submit(&self, shard: ShardId, payload: Bytes) -> Result<Bytes, PeerError> {
        let submission = decode_submission(&payload).map_err(|_| Failure::Refused)?;
        let replica = self.replica(shard).ok_or(Failure::NoReplica)?;
        Ok(encode_committed(&replica.submit(&submission).await?))
    }

    pub(crate) async fn serve_query(&self, shard: ShardId, payload: Bytes) -> Result<Bytes, PeerError> {
        let query = decode_query(&payload).map_err(|_| Failure::Refused)?;
        let replica = self.replica(shard).ok_or(Failure::NoReplica)?;
        let ReadResult { answer, age_ms, shard_time_ms, applied_index, .. } =
            replica.query_linearizable(&query).await?;
        Ok(encode_query_result(&codec::QueryResult { answer, age_ms, shard_time_ms, applied_index }))
    }

    /// Handles MAY_LEAVE on the leader: succeeds if the shard has a quorum without that replica.
    pub(crate) async fn serve_may_leave(&self, shard: ShardId, payload: Bytes) -> Result<Bytes, PeerError> {
        let id = u64::decode(payload)?;
        let replica = self.replica(shard).ok_or(Failure::NoReplica)?;
        replica.read_index().await?;
        if replica.has_quorum_without(id) { Ok(Bytes::new()) } else { Err(Failure::Unavailable.into()) }
    }

    pub(crate) async fn serve_ack_query(&self, payload: Bytes) -> Result<Bytes, PeerError> {
        let query = AckQuery::decode(payload)?;
        if self.gateways.is_starting() {
            return Err(Failure::Unavailable.into());
        }
        let acks = self.gateways.acks(AckQuery { timeout_ms: query.timeout_ms.min(ACK_WAIT_MAX_MS), ..query }).await;
        let mut out = BytesMut::new();
        write_list(acks.into_iter(), &mut out);
        Ok(out.freeze())
    }

    async fn query_peer_acks(&self, peer: &str, query: AckQuery) -> Option<AckReport> {
        let timeout_ms = query.timeout_ms.min(ACK_WAIT_MAX_MS);
        let frame = Frame::to_node(Kind::Heard, AckQuery { timeout_ms, ..query }.encode());
        let mut answer =
            self.peer_pool.get(peer)?.call(frame, Duration::from_millis(timeout_ms) + ACK_ROUND_TRIP).await.ok()?;
        read_list(&mut answer).ok()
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
            let Some(slot) = is_wrong.then(|| submission.invocation.command.slot()).flatten() else {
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
            let mut local = is_local.then(|| self.assigned_replica(shard)?.query_local(&query).ok()).flatten();
            if is_local && local.is_none() && self.is_remote(shard) {
                local = Box::pin(self.read_nearby(shard, &query)).await;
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
                        && self.is_remote(shard)
                        && let Some(read) = self.replica(shard).and_then(|replica| replica.query_local(&query).ok())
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

    /// Answers a local query from a replica that has had no leader since it started, so that a directory shard outage
    /// does not stop the other shards. Only two answers may be arbitrarily old: the region keys, and a directory entry,
    /// whose region can redirect. The age is reported as the greatest.
    fn read_of_unknown_age(&self, shard: ShardId, query: &Query, level: Consistency) -> Option<ReadResult> {
        let is_allowed = level == Consistency::Local && matches!(query, Query::RegionKeys | Query::Directory(_));
        let replica = self.replica(shard).filter(|_| is_allowed && self.has_served())?;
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
        let (started, time_limit_ms) = (Instant::now(), submission.propose_within_ms);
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
        let local = match self.replica(shard) {
            Some(replica) => replica.submit(submission).await,
            None => Err(RequestError::NotLeader(None)),
        };
        let leader = match local {
            Ok(committed) => return Ok(committed),
            Err(RequestError::Shard(error)) => return Err(error),
            Err(RequestError::NotLeader(leader)) => leader,
        };
        let payload = Box::pin(self.forward(shard, leader, Kind::Submit, encode_submission(submission))).await?;
        // The command was committed. If the response is malformed, the client retries with the same request id.
        decode_committed(&payload).map_err(|_| ShardError::OutcomeUnknown)
    }

    /// Reads at the leader. A leadership transfer leaves a shard without one for a few round trips, so the read is
    /// repeated briefly if the shard had a leader a moment ago.
    async fn query_leader(&self, shard: ShardId, query: &Query) -> Result<ReadResult, ShardError> {
        let is_partial = self.registry.read().is_partial();
        let deadline = Instant::now() + if is_partial { BALANCED_READ_WAIT } else { TRANSFER_WAIT };
        let had_leader = || self.is_leaving() || self.has_leader(shard);
        loop {
            match self.query_leader_once(shard, query).await {
                Err(ShardError::Unavailable { .. }) if Instant::now() < deadline && had_leader() => {}
                result => return result,
            }
            Box::pin(sleep(TRANSFER_POLL_INTERVAL)).await;
        }
    }

    async fn query_leader_once(&self, shard: ShardId, query: &Query) -> Result<ReadResult, ShardError> {
        let local = match self.replica(shard) {
            Some(replica) => replica.query_linearizable(query).await,
            None => Err(RequestError::NotLeader(None)),
        };
        let leader = match local {
            Ok(observed) => return Ok(observed),
            Err(RequestError::Shard(error)) => return Err(error),
            Err(RequestError::NotLeader(leader)) => leader,
        };
        let forwarded = Box::pin(self.forward(shard, leader, Kind::Query, encode_query(query))).await;
        #[cfg(kindred_mutants)]
        if let (Err(_), true, Some(replica)) =
            (&forwarded, kindred_core::mutants::is("read-falls-back-to-local"), self.replica(shard))
            && let Ok(read) = replica.query_local(query)
        {
            return Ok(read);
        }
        // A lost read is safe to retry.
        let payload = forwarded.map_err(|error| match error {
            ShardError::OutcomeUnknown => NO_LEADER,
            error => error,
        })?;
        let codec::QueryResult { answer, age_ms, shard_time_ms, applied_index } =
            decode_query_result(&payload).map_err(|_| NO_LEADER)?;
        #[cfg(kindred_mutants)]
        if let Some(replica) = self.replica(shard) {
            replica.state.mutant_cache_answer(&answer);
        }
        Ok(ReadResult { shard, answer, age_ms, shard_time_ms, applied_index })
    }
}

impl From<RequestError> for PeerError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::NotLeader(leader) => {
                let detail = leader.map(|name| name.encode()).unwrap_or_default();
                Self { failure: Failure::NotLeader, detail }
            }
            RequestError::Shard(ShardError::Unavailable { .. }) => Failure::Unavailable.into(),
            RequestError::Shard(ShardError::Overloaded { .. }) => Failure::Overloaded.into(),
            RequestError::Shard(ShardError::OutcomeUnknown) => Failure::Unknown.into(),
            RequestError::Shard(ShardError::DiskFull) => Failure::DiskFull.into(),
        }
    }
}

/// The members of a shard according to its assignment, ordered by node. Their replica ids are unknown.
fn members_of(assignment: &Assignment, registry: &Registry) -> Vec<Member> {
    let members = registry.nodes.iter().filter(|(name, _)| assignment.has(name)).map(|(name, record)| Member {
        replica: 0,
        node: name.clone(),
        region: record.node.site.region,
        is_voter: assignment.voters.contains(name) && !assignment.joining.contains(name),
        is_reachable: false,
        is_dead: false,
        lag: 0,
        lacks_keys: false,
    });
    members.collect()
}

impl ShardData for Replicas {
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
        Box::pin(self.query_at_owner(shard, query, consistency))
    }
}

impl LocalReplicas for Replicas {
    fn query_applied(&self, shard: ShardId, query: &Query) -> Option<ReadResult> {
        self.assigned_replica(shard)?.query_applied(query)
    }

    fn has_replica(&self, shard: ShardId) -> bool {
        !self.is_remote(shard)
    }

    fn is_leader(&self, shard: ShardId) -> bool {
        self.replica(shard).is_some_and(|replica| replica.is_leader())
    }

    fn changed(&self, shard: ShardId, aggregate: Aggregate, timeout_ms: u64) -> BoxFuture<'static, ()> {
        self.watch_changes(shard, aggregate, Duration::from_millis(timeout_ms))
    }

    fn shards_with_suspensions(&self) -> Vec<ShardId> {
        let mut shards = self.reported_suspensions();
        let hosted = self.hosted.read();
        shards.extend(hosted.iter().filter(|(_, hosted)| hosted.replica.state.has_suspensions()).map(|(id, _)| *id));
        shards.sort_unstable();
        shards.dedup();
        shards
    }

    fn ticket_keys(&self, region: RegionIndex) -> Arc<TicketKeys> {
        self.keyring.tickets(Some(region))
    }

    fn verify_proof(&self, proof: SignedMessage) -> BoxFuture<'_, bool> {
        Box::pin(self.verifier.verify_ahead(proof))
    }
}

impl ClusterView for Replicas {
    fn cluster(&self) -> Option<ClusterId> {
        // Without a cluster id the frontend signs no tokens, and clients try another node.
        self.id_for_devices().filter(|_| !self.settings_check.is_refused())
    }

    fn instance(&self) -> Instance {
        let generated = self.public_id.and(self.identity.cluster());
        generated.as_ref().map(Instance::of_successor).unwrap_or_default()
    }

    fn cluster_version(&self) -> ClusterVersion {
        self.identity.cluster_version()
    }

    fn registry(&self) -> Arc<Registry> {
        self.registry.read().clone()
    }

    fn registry_lag(&self) -> Duration {
        crate::cluster::registry::POLL_INTERVAL * 3 / 2
    }

    fn node_name(&self) -> String {
        self.identity.name.clone()
    }

    fn leader(&self, shard: ShardId) -> Option<String> {
        let local = self.replica(shard).filter(|replica| replica.has_recent_leader_contact());
        if self.is_remote(shard) && !local.as_ref().is_some_and(|replica| replica.is_leader()) {
            let route = self.route(shard);
            return route.leader.as_ref().filter(|_| route.has_leader).map(|peer| peer.name().to_owned());
        }
        local?.leader()
    }

    fn shard_bytes(&self, shard: ShardId) -> Option<u64> {
        self.measured_bytes(shard)
    }

    fn shard_status(&self, shard: ShardId) -> BoxFuture<'_, Option<ShardStatus>> {
        Box::pin(self.fetch_shard_status(shard))
    }

    fn local_view(&self) -> LocalView {
        let peers = self.peer_pool.all().into_iter().filter_map(|peer| Some((peer.name().to_owned(), peer.info()?)));
        let nodes: BTreeMap<_, _> = peers.chain([(self.identity.name.clone(), self.reports.info())]).collect();
        let registry = self.registry();
        let assigned = registry.assignments.iter().map(|(shard, assigned)| (*shard, members_of(assigned, &registry)));
        let mut members: BTreeMap<_, _> = assigned.collect();
        for replica in self.all() {
            if !self.is_remote(replica.shard()) || !members.contains_key(&replica.shard()) {
                members.insert(replica.shard(), replica.members());
            }
        }
        members.values_mut().flatten().for_each(|member| member.is_reachable = nodes.contains_key(&member.node));
        LocalView { registry, members, nodes }
    }
}

impl PeerExchange for Replicas {
    fn subscribers(&self) -> &Arc<Subscribers> {
        &self.gateways
    }

    fn peers(&self) -> Vec<String> {
        self.peer_pool.all().iter().map(|peer| peer.name().to_owned()).collect()
    }

    fn peer_acks(&self, peer: String, query: AckQuery) -> BoxFuture<'_, Option<AckReport>> {
        Box::pin(async move { self.query_peer_acks(&peer, query).await })
    }

    fn set_observer(&self, observer: Arc<dyn HealthObserver>) {
        self.observer.get_or_init(|| observer);
    }

    fn health_peers(&self) -> BTreeMap<String, bool> {
        self.health_peer_states()
    }

    fn peer_health(&self, peer: String, request: HealthRequest) -> BoxFuture<'_, Option<HealthReply>> {
        Box::pin(async move { self.query_peer_health(&peer, request).await })
    }
}

impl NodeControl for Replicas {
    fn request_bootstrap(&self) {
        self.bootstrap_window.request();
    }

    fn bootstrap_status(&self) -> kindred_wire::pb::admin::v1::InitReply {
        self.bootstrap_progress()
    }

    fn transfer_leader(&self, shard: ShardId, to: String) -> BoxFuture<'_, bool> {
        Box::pin(async move { self.request_leadership_transfer(shard, &to).await })
    }

    fn backup(&self) -> BoxFuture<'_, Result<BackupMessages, tonic::Status>> {
        Box::pin(async move { Ok(self.start_backup().await?) })
    }
}
