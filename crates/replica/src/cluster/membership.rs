//! Drives Raft membership changes on the leader. [`kindred_core::cluster::membership`] plans the next step; this module
//! collects its inputs and executes one step at a time.
//!
//! ```text
//!   JOIN ─► JoinQueue ─────────────────────────────┐
//!   Raft metrics ─► Monitor: reachability and lag ─┼─► planner ─► one membership change or leadership transfer
//!   node registry ─────────────────────────────────┘
//! ```
//!
//! **Invariant:** only this module changes a membership, and only after the previous change has committed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kindred_core::cluster::membership::{self, Plan, ShardStatus, ShardView, Step};
use kindred_core::disaster_recovery::incarnation;
use kindred_core::id::{RegionIndex, ShardId};
use kindred_core::limits::NODES_MAX;
use kindred_wire::shards::ShardData as _;
use openraft::async_runtime::WatchReceiver as _;
use openraft::{ChangeMembers, Instant as _, Precondition};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::balancer;
use crate::cluster::registry::{finish_decommissions, load_local};
use crate::error::RequestError;
use crate::host::Replicas;
use crate::raft::codec::{Compact, compact_struct};
use crate::raft::election::ALIVE_WITHIN;
use crate::raft::network::leader_age_ms;
use crate::raft::types::{LogId, Member};
use crate::replica::Replica;
use crate::transport::client::{CallError, PeerPool};
use crate::transport::frames::{Failure, Frame, Kind, PeerError};

/// Poll interval when no join is pending.
pub(crate) const MEMBERSHIP_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Delay between steps, and poll interval while a join is pending.
const STEP_DELAY: Duration = Duration::from_millis(5);
const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Timeout for one membership change, including both joint-consensus entries.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long one JOIN waits. Catch-up grows with shard size, so the caller retries.
const JOIN_WAIT: Duration = Duration::from_secs(20);
/// A join request that is not renewed for this long is dropped.
const JOIN_REQUEST_TTL: Duration = Duration::from_secs(30);
/// A learner that is unreachable for this long is not considered for promotion.
const LEARNER_DEAD_AFTER: Duration = Duration::from_secs(30);
/// Most downtime counted per poll. A longer gap means that this process was paused.
const POLL_GAP_MAX: Duration = Duration::from_secs(2);
const RPC_TIMEOUT: Duration = Duration::from_secs(2);
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the leader asks voters whether they have the region keys. That changes only when a node restarts.
const KEY_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a leader stays before it hands over for the sake of balance. A slow node that keeps losing leadership gets
/// it back no more often than this.
const BALANCE_LEADER_AFTER: Duration = Duration::from_secs(5);

/// Pending join requests and the latest shard status, kept by the leader.
#[derive(Default)]
pub(crate) struct JoinQueue {
    /// Join requests by node name.
    pending: Mutex<BTreeMap<String, JoinRequest>>,
    wakeup: Notify,
    status: Mutex<Option<ShardStatus>>,
}

struct JoinRequest {
    replica: u64,
    member: Member,
    at: Instant,
}

impl JoinQueue {
    /// Whether `replica` is its node's latest to ask to join; queues a request if the node has none. An older replica
    /// must give up, or two processes with one name would keep displacing each other.
    fn is_current(&self, replica: u64, member: &Member) -> bool {
        let other = self.pending.lock().get(&member.name).map(|request| request.replica);
        if other.is_none() {
            self.enqueue(replica, member);
        }
        other.is_none_or(|other| other == replica)
    }

    fn enqueue(&self, replica: u64, member: &Member) {
        let mut pending = self.pending.lock();
        if pending.len() < NODES_MAX || pending.contains_key(&member.name) {
            let request = JoinRequest { replica, member: member.clone(), at: Instant::now() };
            let before = pending.insert(member.name.clone(), request);
            if before.is_none_or(|before| before.replica != replica) {
                self.wakeup.notify_one();
            }
        }
    }

    /// Drops expired and completed requests, and returns the replica ids of the rest by node name.
    fn pending(&self, leader: &Replica) -> BTreeMap<String, u64> {
        let mut pending = self.pending.lock();
        pending.retain(|node, request| {
            request.at.elapsed() < JOIN_REQUEST_TTL && !is_member(leader, request.replica, node)
        });
        pending.iter().map(|(node, request)| (node.clone(), request.replica)).collect()
    }

    fn has_pending(&self) -> bool {
        !self.pending.lock().is_empty()
    }

    /// Drops all join requests and the shard status. Called when this replica is not the leader.
    fn clear(&self) {
        self.pending.lock().clear();
        *self.status.lock() = None;
    }
}

/// Whether the committed membership lists `id` as the only replica on node `name`.
pub(crate) fn is_member(replica: &Replica, id: u64, name: &str) -> bool {
    let metrics = replica.raft.metrics();
    let metrics = metrics.borrow_watched();
    let membership = metrics.committed_membership_config.membership();
    let mut own = membership.nodes().filter(|(_, member)| member.name == name);
    own.next().is_some_and(|(first, _)| *first == id) && own.next().is_none()
}

fn leads_with_quorum(replica: &Replica) -> bool {
    replica.is_leader() && leader_age_ms(&replica.raft).is_some_and(|ms| u128::from(ms) < ALIVE_WITHIN.as_millis())
}

/// Drives the shard's membership changes whenever this replica is the leader.
pub(crate) async fn run(replica: Arc<Replica>, replicas: Arc<Replicas>) {
    let mut monitor = Monitor::default();
    let mut metrics = replica.raft.metrics();
    loop {
        let acted = monitor.step(&replica, &replicas).await;
        let has_pending = replica.join_queue.has_pending();
        tokio::select! {
            biased;
            () = sleep(if acted { STEP_DELAY } else { MEMBERSHIP_POLL_INTERVAL }) => {}
            () = replica.join_queue.wakeup.notified() => {}
            // A joining replica may have caught up.
            changed = metrics.changed(), if has_pending => {
                sleep(if changed.is_ok() { STEP_DELAY } else { MEMBERSHIP_POLL_INTERVAL }).await;
            }
        }
    }
}

/// A leader's observations of the other members during one term.
#[derive(Default)]
struct Monitor {
    term: u64,
    polled_at: Option<Instant>,
    /// How long this replica has led.
    tenure: Duration,
    /// How long each replica has been unreachable.
    downtime: BTreeMap<u64, Duration>,
    /// Voters that reported missing region keys.
    keyless: BTreeSet<u64>,
    keys_checked_at: Option<Instant>,
}

struct MembershipSnapshot {
    log_id: Option<LogId>,
    is_committed: bool,
    is_joint: bool,
    members: Vec<membership::Member>,
}

impl Monitor {
    /// Executes the next step if this replica is the leader. Returns true if the membership changed.
    async fn step(&mut self, replica: &Replica, replicas: &Replicas) -> bool {
        if !replica.is_leader() {
            self.polled_at = None;
            replica.join_queue.clear();
            return false;
        }
        // A deposed leader that has not noticed yet would see every other member as unreachable.
        let has_quorum = leads_with_quorum(replica);
        let mut observed = self.observe(replica, replicas.replace_after);
        if !has_quorum || !observed.is_committed {
            return false;
        }
        if observed.is_joint {
            // Finish a joint configuration that a previous leader left behind.
            return change_membership(replica, (ChangeMembers::AddVoterIds([].into()), true), observed.log_id).await;
        }
        let is_directory = replicas.map().directory.first() == Some(&replica.shard());
        if is_directory {
            load_local(replicas);
        }
        let (registry, pending) = (replicas.registry(), replica.join_queue.pending(replica));
        // Version 0 means that the registry, with its decommissions and placement, has not reached this node yet.
        if registry.version == 0 && !is_directory {
            return false;
        }
        self.check_keys(replica, &replicas.peer_pool, &mut observed.members).await;
        let view = ShardView {
            shard: replica.shard(),
            home: replica.home(),
            registry: &registry,
            members: &observed.members,
            leader: replica.id,
            has_keys: replica.may_lead(),
            join_requests: &pending,
        };
        let status = view.status();
        *replica.join_queue.status.lock() = Some(status.clone());
        if replica.is_short_of_disk() && replica.transfer_leadership_to(&replicas.peer_pool, &successors(&status)).await
        {
            return false;
        }
        match view.plan() {
            Plan::Do(step) => execute_step(replica, replicas, step, observed.log_id).await,
            Plan::Settled | Plan::Blocked(_) => {
                if is_directory {
                    finish_decommissions(replica, replicas, &registry).await;
                }
                if self.tenure >= BALANCE_LEADER_AFTER {
                    let assigned = registry.assignments.get(&replica.shard()).and_then(|it| it.leader.as_ref());
                    let others = assigned.filter(|node| **node != status.leader);
                    let to = others.map(|node| eligible_replicas(&status, node)).unwrap_or_default();
                    replica.transfer_leadership_to(&replicas.peer_pool, &to).await;
                }
                false
            }
        }
    }

    /// Asks the voters whether they have the region keys, which only they know, and updates `lacks_keys`.
    async fn check_keys(&mut self, replica: &Replica, peers: &PeerPool, members: &mut [membership::Member]) {
        let is_due = self.keys_checked_at.is_none_or(|at| at.elapsed() >= KEY_CHECK_INTERVAL);
        if is_due && replica.home().is_some() {
            self.keys_checked_at = Some(Instant::now());
            let voters =
                members.iter().filter(|member| member.is_voter && member.is_reachable && member.replica != replica.id);
            let requests = voters.map(|member| async move {
                (member.replica, replica.ask_to_lead(peers, &member.node, member.replica).await)
            });
            for (id, response) in futures::future::join_all(requests).await {
                match response {
                    Ok(()) => _ = self.keyless.remove(&id),
                    Err(CallError::Peer(PeerError { failure: Failure::NoKeys, .. })) => _ = self.keyless.insert(id),
                    // Other errors reveal nothing about keys.
                    Err(_) => {}
                }
            }
        }
        for member in members {
            member.lacks_keys = match member.replica == replica.id {
                true => !replica.may_lead(),
                false => self.keyless.contains(&member.replica),
            };
        }
    }

    fn observe(&mut self, replica: &Replica, replace_after: Duration) -> MembershipSnapshot {
        let metrics = replica.raft.metrics();
        let metrics = metrics.borrow_watched();
        let now = Instant::now();
        if self.term != metrics.current_term || self.polled_at.is_none() {
            *self = Self { term: metrics.current_term, ..Self::default() };
        }
        let since = self.polled_at.replace(now).map_or(Duration::ZERO, |at| (now - at).min(POLL_GAP_MAX));
        self.tenure += since;
        let before = std::mem::take(&mut self.downtime);
        let stored = &metrics.membership_config;
        let voters: Vec<u64> = stored.membership().voter_ids().collect();
        let last = metrics.last_log_index.unwrap_or(0);
        // Measure an empty replica's lag from the incarnation's start, not across the indexes that recovery skipped.
        let first = incarnation::with_incarnation(0, incarnation::of(last));
        let mut members = Vec::new();
        for (id, member) in stored.membership().nodes() {
            let acked = metrics.heartbeat.as_ref().and_then(|acked| acked.get(id).copied().flatten());
            let matched = metrics.replication.as_ref().and_then(|progress| progress.get(id).copied().flatten());
            let is_reachable = *id == replica.id || acked.is_some_and(|at| (*at).elapsed() < ALIVE_WITHIN);
            let downtime =
                if is_reachable { Duration::ZERO } else { before.get(id).copied().unwrap_or_default() + since };
            self.downtime.insert(*id, downtime);
            let is_voter = voters.contains(id);
            members.push(membership::Member {
                replica: *id,
                node: member.name.clone(),
                region: RegionIndex(member.region),
                is_voter,
                is_reachable,
                is_dead: downtime >= if is_voter { replace_after } else { replace_after.min(LEARNER_DEAD_AFTER) },
                lag: if *id == replica.id { 0 } else { last.saturating_sub(matched.map_or(first, |id| id.index)) },
                lacks_keys: false,
            });
        }
        MembershipSnapshot {
            log_id: *stored.log_id(),
            is_committed: metrics.committed_membership_config.log_id() == stored.log_id(),
            is_joint: stored.membership().get_joint_config().len() > 1,
            members,
        }
    }
}

/// The replica ids of the other voters, with those that the planner prefers as leader first.
fn successors(status: &ShardStatus) -> Vec<u64> {
    let mut voters: Vec<_> = status.members.iter().filter(|m| m.is_voter && m.node != status.leader).collect();
    voters.sort_by_key(|member| (!status.may_lead.contains(&member.node), member.lag));
    voters.into_iter().map(|member| member.replica).collect()
}

/// The id of the voter on `node`, if it may lead.
fn eligible_replicas(status: &ShardStatus, node: &String) -> Vec<u64> {
    let named = status.members.iter().filter(|member| member.is_voter && member.node == *node);
    named.filter(|_| status.may_lead.contains(node)).map(|member| member.replica).collect()
}

async fn execute_step(replica: &Replica, replicas: &Replicas, step: Step, at: Option<LogId>) -> bool {
    let changes = match step {
        Step::AddLearner { node, replica: id } => {
            let member = replica.join_queue.pending.lock().get(&node).map(|request| request.member.clone());
            let Some(member) = member else { return false };
            (ChangeMembers::AddNodes([(id, member)].into()), true)
        }
        Step::SetVoters { voters, retain } => (ChangeMembers::ReplaceAllVoters(voters), retain),
        Step::RemoveLearners(removed) => (ChangeMembers::RemoveNodes(removed), true),
        Step::TransferLeadership(to) => {
            replica.transfer_leadership_to(&replicas.peer_pool, &to).await;
            // This replica stays leader until the successor is elected.
            return false;
        }
    };
    change_membership(replica, changes, at).await
}

/// Changes the membership only if it is still the one at log id `at`.
async fn change_membership(
    replica: &Replica,
    (changes, retain): (ChangeMembers<u64, Member>, bool),
    at: Option<LogId>,
) -> bool {
    let step = format!("{changes}");
    let observed = [Precondition::LastMembershipLogId { last_membership_log_id: at }];
    let changed = timeout(CHANGE_TIMEOUT, replica.raft.change_membership_if(changes, retain, observed)).await;
    let reason = match changed {
        Ok(Ok(_)) => {
            tracing::debug!(shard = replica.shard().0, step, "membership change committed");
            metrics::counter!(crate::metrics::MEMBERSHIP_CHANGES).increment(1);
            return true;
        }
        Ok(Err(error)) => error.to_string(),
        Err(_) => "timed out".to_owned(),
    };
    tracing::info!(shard = replica.shard().0, step, reason, "membership change failed; will retry");
    false
}

impl Replicas {
    /// Handles JOIN on the leader: adds the replica, replacing any previous replica on its node.
    pub(crate) async fn serve_join(&self, shard: ShardId, caller: &str, mut input: Bytes) -> Result<Bytes, PeerError> {
        let (id, member) = (u64::read_from(&mut input)?, Member::read_from(&mut input)?);
        load_local(self);
        let registry = self.registry();
        if member.name != caller || !registry.may_have_replicas(caller) {
            return Err(Failure::Refused.into());
        }
        // Two processes with one name would keep displacing each other. The registry decides which one owns the name,
        // but the local copy may be stale.
        if registry.is_name_taken(caller, member.node_id) {
            return Err(Failure::Unavailable.into());
        }
        // Wait until the node is registered. The metadata shard is exempt, because it carries the registry.
        if !registry.nodes.contains_key(caller) && self.map().directory.first() != Some(&shard) {
            return Err(Failure::Unavailable.into());
        }
        let replica = self.replica(shard).ok_or(Failure::NoReplica)?;
        if !replica.is_leader() {
            return Err(RequestError::NotLeader(replica.leader()).into());
        }
        let may_join = match registry.assignments.get(&shard) {
            Some(assignment) => assignment.has(caller),
            None => self.is_on_every_node(shard) || replica.members().iter().any(|member| member.node == caller),
        };
        if !may_join {
            return Err(Failure::Unavailable.into());
        }
        // A member that the leader cannot reach would never catch up.
        if caller != self.identity().name && self.peer_pool.get(caller).is_none() {
            return Err(Failure::Unavailable.into());
        }
        let mut metrics = replica.raft.metrics();
        if !is_member(&replica, id, caller) {
            replica.join_queue.enqueue(id, &member);
        }
        let joined = async {
            while !is_member(&replica, id, caller) {
                let is_current = replica.join_queue.is_current(id, &member);
                if !is_current || !replica.is_leader() || metrics.changed().await.is_err() {
                    return false;
                }
                sleep(STEP_DELAY).await;
            }
            true
        };
        if timeout(JOIN_WAIT, joined).await.unwrap_or(false) {
            return Ok(Bytes::new());
        }
        tracing::info!(shard = shard.0, node = caller, replica = id, "replica has not joined yet");
        Err(Failure::Unavailable.into())
    }

    /// Handles a STANDING request on the leader: returns the shard's membership status. A leader that has lost its
    /// quorum does not answer.
    pub(crate) async fn serve_shard_status(&self, shard: ShardId) -> Result<Bytes, PeerError> {
        let replica = self.replica(shard).ok_or(Failure::NoReplica)?;
        if !replica.is_leader() {
            return Err(RequestError::NotLeader(replica.leader()).into());
        }
        let polled = async {
            while leads_with_quorum(&replica) {
                if let Some(status) = &*replica.join_queue.status.lock() {
                    return Some(status.encode());
                }
                // A new leader has not polled its members yet.
                replica.join_queue.wakeup.notify_one();
                sleep(STATUS_POLL_INTERVAL).await;
            }
            None
        };
        timeout(MEMBERSHIP_POLL_INTERVAL, polled).await.ok().flatten().ok_or_else(|| Failure::Unavailable.into())
    }

    /// Handles HAND_OVER on the leader: transfers leadership to the voter on the named node.
    pub(crate) async fn serve_transfer_leadership(&self, shard: ShardId, payload: Bytes) -> Result<Bytes, PeerError> {
        let to = String::decode(payload)?;
        let replica = self.replica(shard).ok_or(Failure::NoReplica)?;
        if !replica.is_leader() {
            return Err(RequestError::NotLeader(replica.leader()).into());
        }
        let voters = replica.join_queue.status.lock().as_ref().map(|status| eligible_replicas(status, &to));
        let voters = voters.unwrap_or_default();
        let transferred = voters.contains(&replica.id)
            || (replica.transfer_leadership_to(&self.peer_pool, &voters).await
                && replica.wait_for_new_leader(LEADER_TRANSFER_TIMEOUT).await);
        if transferred { Ok(Bytes::new()) } else { Err(Failure::Unavailable.into()) }
    }

    /// Gets the shard's status from its leader, local or remote.
    pub(crate) async fn fetch_shard_status(&self, shard: ShardId) -> Option<ShardStatus> {
        let response = match self.serve_shard_status(shard).await {
            Ok(response) => response,
            Err(_) => self.call_leader(shard, Kind::Standing, Bytes::new(), RPC_TIMEOUT).await?,
        };
        ShardStatus::decode(response).ok()
    }

    /// Asks the shard's leader to transfer leadership to node `to`, and the balancer to leave it there.
    pub(crate) async fn request_leadership_transfer(&self, shard: ShardId, to: &str) -> bool {
        let payload = to.to_owned().encode();
        let is_done = if self.replica(shard).is_some_and(|replica| replica.is_leader()) {
            self.serve_transfer_leadership(shard, payload).await.is_ok()
        } else {
            self.call_leader(shard, Kind::HandOver, payload, RPC_TIMEOUT + LEADER_TRANSFER_TIMEOUT).await.is_some()
        };
        if is_done {
            balancer::pin_leader(self, shard, to).await;
        }
        is_done
    }

    async fn call_leader(&self, shard: ShardId, kind: Kind, payload: Bytes, time_limit: Duration) -> Option<Bytes> {
        let leader = self.replica(shard).and_then(|replica| replica.leader());
        self.send_to_leader(shard, leader, Frame::request(shard.0, 0, kind, payload), time_limit).await.1.ok()
    }
}

// replica (8), node, region (2), voter, reachable, dead (1 each), lag (8), lacks keys (1).
compact_struct!(membership::Member: replica, node, region, is_voter, is_reachable, is_dead, lag, lacks_keys);

compact_struct!(ShardStatus: version, leader, members, desired_voters, may_lead, blocked_reason);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latest_join_request_wins() {
        let queue = JoinQueue::default();
        let member = Member { node_id: 1, region: 0, name: "eu-0".into() };
        queue.enqueue(1, &member);
        assert!(queue.is_current(1, &member));
        queue.enqueue(2, &member);
        assert!(!queue.is_current(1, &member) && queue.is_current(2, &member));
        // A leader that briefly lost leadership has dropped its queue.
        queue.clear();
        assert!(queue.is_current(2, &member) && queue.has_pending());
    }
}
