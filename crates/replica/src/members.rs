//! Drives Raft membership changes on the leader. [`kindred_core::membership`] plans the next step; this module collects
//! its inputs and executes one step at a time.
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

use parking_lot::{Mutex, MutexGuard};
use bytes::{Bytes, BytesMut};
use kindred_core::id::{RegionIndex, ShardId};
use kindred_core::incarnation;
use kindred_core::limits::NODES_MAX;
use kindred_core::membership::{self, Next, Picture, Standing, Step};
use kindred_wire::shards::Shards as _;
use openraft::async_runtime::WatchReceiver as _;
use openraft::{ChangeMembers, Instant as _, Precondition};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::codec::{Compact, Malformed, put_all, take_all};
use crate::frames::{Failed, Failure, Frame, Kind};
use crate::host::Replicas;
use crate::link::{CallError, Links};
use crate::network::leader_age_ms;
use crate::replica::{ALIVE_WITHIN, Refusal, Replica};
use crate::types::{LogId, Member};

/// Poll interval when no join is pending.
pub(crate) const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Delay between steps, and poll interval while a join is pending.
const PAUSE: Duration = Duration::from_millis(5);
/// Covers the two entries of a joint-consensus change.
const CHANGE_WITHIN: Duration = Duration::from_secs(10);
/// How long one JOIN waits. Catch-up grows with shard size, so the caller retries.
const PLACE_WITHIN: Duration = Duration::from_secs(20);
/// A join request that is not renewed for this long is dropped.
const ASKS_AGAIN_WITHIN: Duration = Duration::from_secs(30);
/// A learner that is unreachable for this long is not considered for promotion.
const LEARNER_LOST_AFTER: Duration = Duration::from_secs(30);
/// Most downtime counted per poll. A longer gap means that this process was paused.
const SILENCE_MAX: Duration = Duration::from_secs(2);
const ASK_WITHIN: Duration = Duration::from_secs(2);
const HAND_OVER_WITHIN: Duration = Duration::from_secs(2);
/// How often the leader asks voters whether they have the region keys. That changes only when a node restarts.
const ASK_FOR_KEYS_EVERY: Duration = Duration::from_secs(5);

/// Pending join requests and the latest shard status, kept by the leader.
#[derive(Default)]
pub(crate) struct Places {
    /// By node name.
    asking: Mutex<BTreeMap<String, Asking>>,
    asked: Notify,
    standing: Mutex<Option<Standing>>,
}

struct Asking {
    replica: u64,
    member: Member,
    at: Instant,
}

impl Places {
    /// Returns false once another replica on the same node has asked to join. Otherwise two processes with one name
    /// would keep displacing each other.
    fn asks_still(&self, replica: u64, member: &Member) -> bool {
        let other = self.asking.lock().get(&member.name).map(|who| who.replica);
        if other.is_none() {
            self.ask(replica, member);
        }
        other.is_none_or(|other| other == replica)
    }

    fn ask(&self, replica: u64, member: &Member) {
        let mut asking = self.asking.lock();
        if asking.len() < NODES_MAX || asking.contains_key(&member.name) {
            let now = Asking { replica, member: member.clone(), at: Instant::now() };
            let before = asking.insert(member.name.clone(), now);
            if before.is_none_or(|before| before.replica != replica) {
                self.asked.notify_one();
            }
        }
    }

    /// Drops expired and completed requests, and returns the replica ids of the rest by node name.
    fn asking(&self, leader: &Replica) -> BTreeMap<String, u64> {
        let mut asking = self.asking.lock();
        asking.retain(|node, who| who.at.elapsed() < ASKS_AGAIN_WITHIN && !has_place(leader, who.replica, node));
        asking.iter().map(|(node, who)| (node.clone(), who.replica)).collect()
    }

    fn is_asked(&self) -> bool {
        !self.asking.lock().is_empty()
    }

    /// Called on non-leaders, since requests go to the new leader.
    fn clear(&self) {
        self.asking.lock().clear();
        *self.standing.lock() = None;
    }
}

/// Whether the committed membership lists `id` as the only replica on node `name`.
pub(crate) fn has_place(replica: &Replica, id: u64, name: &str) -> bool {
    let metrics = replica.raft.metrics();
    let metrics = metrics.borrow_watched();
    let membership = metrics.committed_membership_config.membership();
    let mut own = membership.nodes().filter(|(_, member)| member.name == name);
    own.next().is_some_and(|(first, _)| *first == id) && own.next().is_none()
}

/// Runs for every replica and acts only on the leader.
pub(crate) async fn keep(replica: Arc<Replica>, replicas: Arc<Replicas>) {
    let mut watch = Watch::default();
    let mut metrics = replica.raft.metrics();
    loop {
        let acted = watch.look(&replica, &replicas).await;
        let is_asked = replica.places.is_asked();
        tokio::select! {
            biased;
            () = sleep(if acted { PAUSE } else { LOOK_EVERY }) => {}
            () = replica.places.asked.notified() => {}
            // A joining replica may have caught up.
            changed = metrics.changed(), if is_asked => sleep(if changed.is_ok() { PAUSE } else { LOOK_EVERY }).await,
        }
    }
}

/// A leader's observations of the other members during one term.
#[derive(Default)]
struct Watch {
    term: u64,
    looked_at: Option<Instant>,
    /// How long each replica has been unreachable.
    silence: BTreeMap<u64, Duration>,
    /// Voters that reported missing region keys.
    keyless: BTreeSet<u64>,
    asked_for_keys_at: Option<Instant>,
}

/// The current membership and the status of each member.
struct Seen {
    at: Option<LogId>,
    is_committed: bool,
    is_joint: bool,
    members: Vec<membership::Member>,
}

impl Watch {
    /// Executes the next step if this replica is the leader. Returns true if the membership changed.
    async fn look(&mut self, replica: &Replica, replicas: &Replicas) -> bool {
        if !replica.leads() {
            self.looked_at = None;
            replica.places.clear();
            return false;
        }
        // A deposed leader that has not noticed yet would see every other member as unreachable.
        let has_quorum = leader_age_ms(&replica.raft).is_some_and(|ms| u128::from(ms) < ALIVE_WITHIN.as_millis());
        let mut seen = self.see(replica, replicas.replace_after);
        if !has_quorum || !seen.is_committed {
            return false;
        }
        if seen.is_joint {
            // Finish a joint configuration that a previous leader left behind.
            return change(replica, (ChangeMembers::AddVoterIds([].into()), true), seen.at).await;
        }
        let is_directory = replicas.map().directory.first() == Some(&replica.shard());
        if is_directory {
            crate::registry::learn(replicas);
        }
        let (registry, asking) = (replicas.registry(), replica.places.asking(replica));
        // Version 0 means that the registry, with its decommissions and placement, has not reached this node yet.
        if registry.version == 0 && !is_directory {
            return false;
        }
        self.ask_for_keys(replica, &replicas.links, &mut seen.members).await;
        let picture = Picture {
            shard: replica.shard(),
            home: replica.home(),
            registry: &registry,
            members: &seen.members,
            leader: replica.id,
            has_keys: replica.may_lead(),
            asking: &asking,
        };
        *replica.places.standing.lock() = Some(picture.standing());
        match picture.next() {
            Next::Do(step) => act(replica, replicas, step, seen.at).await,
            Next::Settled | Next::Wait(_) => {
                if is_directory {
                    crate::registry::close(replica, replicas, &registry).await;
                }
                false
            }
        }
    }

    /// Asks the voters whether they have the region keys, which only they know, and updates `lacks_keys`.
    async fn ask_for_keys(&mut self, replica: &Replica, links: &Links, members: &mut [membership::Member]) {
        let is_due = self.asked_for_keys_at.is_none_or(|at| at.elapsed() >= ASK_FOR_KEYS_EVERY);
        if is_due && replica.home().is_some() {
            self.asked_for_keys_at = Some(Instant::now());
            let voters =
                members.iter().filter(|member| member.votes && member.is_heard && member.replica != replica.id);
            let asked = voters.map(|member| async move {
                (member.replica, replica.ask_to_lead(links, &member.node, member.replica).await)
            });
            for (id, answer) in futures::future::join_all(asked).await {
                match answer {
                    Ok(()) => {
                        self.keyless.remove(&id);
                    }
                    Err(CallError::Failed(Failed { failure: Failure::NoKeys, .. })) => {
                        self.keyless.insert(id);
                    }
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

    fn see(&mut self, replica: &Replica, replace_after: Duration) -> Seen {
        let metrics = replica.raft.metrics();
        let metrics = metrics.borrow_watched();
        let now = Instant::now();
        if self.term != metrics.current_term || self.looked_at.is_none() {
            *self = Self { term: metrics.current_term, ..Self::default() };
        }
        let since = self.looked_at.replace(now).map_or(Duration::ZERO, |at| (now - at).min(SILENCE_MAX));
        let before = std::mem::take(&mut self.silence);
        let stored = &metrics.membership_config;
        let voters: Vec<u64> = stored.membership().voter_ids().collect();
        let last = metrics.last_log_index.unwrap_or(0);
        // Measure an empty replica's lag from the start of the incarnation, not across the indexes that recovery
        // skipped.
        let first = incarnation::place(0, incarnation::of(last));
        let mut members = Vec::new();
        for (id, member) in stored.membership().nodes() {
            let acked = metrics.heartbeat.as_ref().and_then(|acked| acked.get(id).copied().flatten());
            let matched = metrics.replication.as_ref().and_then(|progress| progress.get(id).copied().flatten());
            let is_heard = *id == replica.id || acked.is_some_and(|at| (*at).elapsed() < ALIVE_WITHIN);
            let silence = if is_heard { Duration::ZERO } else { before.get(id).copied().unwrap_or_default() + since };
            self.silence.insert(*id, silence);
            let votes = voters.contains(id);
            members.push(membership::Member {
                replica: *id,
                node: member.name.clone(),
                region: RegionIndex(member.region),
                votes,
                is_heard,
                is_lost: silence >= if votes { replace_after } else { replace_after.min(LEARNER_LOST_AFTER) },
                behind: if *id == replica.id { 0 } else { last.saturating_sub(matched.map_or(first, |id| id.index)) },
                lacks_keys: false,
            });
        }
        Seen {
            at: *stored.log_id(),
            is_committed: metrics.committed_membership_config.log_id() == stored.log_id(),
            is_joint: stored.membership().get_joint_config().len() > 1,
            members,
        }
    }
}

async fn act(replica: &Replica, replicas: &Replicas, step: Step, at: Option<LogId>) -> bool {
    let changes = match step {
        Step::TakeIn { node, replica: id } => {
            let member = replica.places.asking.lock().get(&node).map(|who| who.member.clone());
            let Some(member) = member else { return false };
            (ChangeMembers::AddNodes([(id, member)].into()), true)
        }
        Step::Vote { voters, keeps } => (ChangeMembers::ReplaceAllVoters(voters), keeps),
        Step::Remove(gone) => (ChangeMembers::RemoveNodes(gone), true),
        Step::HandOver(to) => {
            replica.give_leadership(&replicas.links, &to).await;
            // This replica stays leader until the successor is elected.
            return false;
        }
    };
    change(replica, changes, at).await
}

/// Changes the membership only if it is still the one at log id `at`.
async fn change(replica: &Replica, (changes, keeps): (ChangeMembers<u64, Member>, bool), at: Option<LogId>) -> bool {
    let step = format!("{changes}");
    let seen = [Precondition::LastMembershipLogId { last_membership_log_id: at }];
    let changed = timeout(CHANGE_WITHIN, replica.raft.change_membership_if(changes, keeps, seen)).await;
    let why = match changed {
        Ok(Ok(_)) => {
            tracing::info!(shard = replica.shard().0, step, "membership changed");
            metrics::counter!(crate::metrics::MEMBERSHIP_CHANGES).increment(1);
            return true;
        }
        Ok(Err(error)) => error.to_string(),
        Err(_) => "timed out".to_owned(),
    };
    tracing::info!(shard = replica.shard().0, step, why, "membership change failed; will retry");
    false
}

impl Replicas {
    /// Handles JOIN on the leader: adds the replica, replacing any previous replica on its node.
    pub(crate) async fn serve_join(&self, shard: ShardId, caller: &str, payload: Bytes) -> Result<Bytes, Failed> {
        let mut input = payload;
        let (id, member) = (u64::take(&mut input)?, Member::take(&mut input)?);
        crate::registry::learn(self);
        let registry = self.registry();
        if member.name != caller || !registry.may_have_replicas(caller) {
            return Err(Failure::Refused.into());
        }
        // Two processes with one name would keep displacing each other. The registry decides which one owns the name,
        // but the local copy may be stale.
        if registry.is_anothers(caller, member.node_id) {
            return Err(Failure::Unavailable.into());
        }
        // Wait until the node is registered. The directory shard is exempt, because it carries the registry.
        if !registry.nodes.contains_key(caller) && self.map().directory.first() != Some(&shard) {
            return Err(Failure::Unavailable.into());
        }
        let replica = self.replica(shard).ok_or_else(|| Failed::from(Failure::NoReplica))?;
        if !replica.leads() {
            return Err(Refusal::NotLeader(replica.leader()).into());
        }
        // A member that the leader cannot reach would never catch up.
        if caller != self.identity().name && self.links.get(caller).is_none() {
            return Err(Failure::Unavailable.into());
        }
        let mut metrics = replica.raft.metrics();
        if !has_place(&replica, id, caller) {
            replica.places.ask(id, &member);
        }
        let taken = async {
            while !has_place(&replica, id, caller) {
                let asks = replica.places.asks_still(id, &member);
                if !asks || !replica.leads() || metrics.changed().await.is_err() {
                    return false;
                }
                sleep(PAUSE).await;
            }
            true
        };
        if timeout(PLACE_WITHIN, taken).await.unwrap_or(false) {
            return Ok(Bytes::new());
        }
        tracing::info!(shard = shard.0, node = caller, replica = id, "replica has not joined yet");
        Err(Failure::Unavailable.into())
    }

    /// Handles STANDING on the leader.
    pub(crate) fn serve_standing(&self, shard: ShardId) -> Result<Bytes, Failed> {
        let replica = self.replica(shard).ok_or_else(|| Failed::from(Failure::NoReplica))?;
        let standing = replica.places.standing.lock().clone().filter(|_| replica.leads());
        standing.map(|standing| standing.encode()).ok_or_else(|| Failure::Unavailable.into())
    }

    /// Handles HAND_OVER on the leader: transfers leadership to the voter on the named node.
    pub(crate) async fn serve_hand_over(&self, shard: ShardId, payload: Bytes) -> Result<Bytes, Failed> {
        let to = String::decode(payload)?;
        let replica = self.replica(shard).ok_or_else(|| Failed::from(Failure::NoReplica))?;
        if !replica.leads() {
            return Err(Refusal::NotLeader(replica.leader()).into());
        }
        let voters = replica.places.standing.lock().as_ref().map(|standing| {
            let may = |member: &&membership::Member| member.votes && member.node == to;
            let named = standing.members.iter().filter(|member| may(member) && standing.may_lead.contains(&to));
            named.map(|member| member.replica).collect::<Vec<_>>()
        });
        let voters = voters.unwrap_or_default();
        let is_led = voters.contains(&replica.id)
            || (replica.give_leadership(&self.links, &voters).await
                && replica.is_led_by_another(HAND_OVER_WITHIN).await);
        if is_led { Ok(Bytes::new()) } else { Err(Failure::Unavailable.into()) }
    }

    /// Gets the shard's status from its leader, local or remote.
    pub(crate) async fn ask_standing(&self, shard: ShardId) -> Option<Standing> {
        let answer = match self.serve_standing(shard) {
            Ok(answer) => answer,
            Err(_) => self.ask_leader(shard, Kind::Standing, Bytes::new(), ASK_WITHIN).await?,
        };
        Standing::decode(answer).ok()
    }

    /// Asks the shard's leader to transfer leadership to node `to`.
    pub(crate) async fn ask_hand_over(&self, shard: ShardId, to: &str) -> bool {
        let payload = to.to_owned().encode();
        if self.replica(shard).is_some_and(|replica| replica.leads()) {
            return self.serve_hand_over(shard, payload).await.is_ok();
        }
        self.ask_leader(shard, Kind::HandOver, payload, ASK_WITHIN + HAND_OVER_WITHIN).await.is_some()
    }

    async fn ask_leader(&self, shard: ShardId, kind: Kind, payload: Bytes, within: Duration) -> Option<Bytes> {
        let leader = self.replica(shard)?.leader()?;
        self.links.get(&leader)?.call(Frame::request(shard.0, 0, kind, payload), within).await.ok()
    }
}

/// replica (8), node, region (2), voter, reachable, dead (1 each), lag (8), lacks keys (1).
impl Compact for membership::Member {
    fn put(&self, out: &mut BytesMut) {
        self.replica.put(out);
        self.node.put(out);
        self.region.0.put(out);
        self.votes.put(out);
        self.is_heard.put(out);
        self.is_lost.put(out);
        self.behind.put(out);
        self.lacks_keys.put(out);
    }
    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        Ok(Self {
            replica: u64::take(input)?,
            node: String::take(input)?,
            region: RegionIndex(u16::take(input)?),
            votes: bool::take(input)?,
            is_heard: bool::take(input)?,
            is_lost: bool::take(input)?,
            behind: u64::take(input)?,
            lacks_keys: bool::take(input)?,
        })
    }
}

impl Compact for Standing {
    fn put(&self, out: &mut BytesMut) {
        self.version.put(out);
        self.leader.put(out);
        put_all(self.members.iter().cloned(), out);
        put_all(self.wanted.iter().cloned(), out);
        put_all(self.may_lead.iter().cloned(), out);
        self.waits.put(out);
    }
    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        Ok(Self {
            version: u64::take(input)?,
            leader: String::take(input)?,
            members: take_all(input)?,
            wanted: take_all(input)?,
            may_lead: take_all(input)?,
            waits: String::take(input)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_asked_last_for_a_nodes_place_is_not_displaced_by_one_that_still_waits() {
        let places = Places::default();
        let member = Member { node_id: 1, region: 0, name: "eu-0".into() };
        places.ask(1, &member);
        assert!(places.asks_still(1, &member));
        places.ask(2, &member);
        assert!(!places.asks_still(1, &member) && places.asks_still(2, &member));
        // A leader that briefly lost leadership has dropped its queue.
        places.clear();
        assert!(places.asks_still(2, &member) && places.is_asked());
    }
}
