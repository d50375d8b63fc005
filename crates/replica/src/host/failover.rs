//! Replaces a leader whose process has ended, without waiting for its lease and the election timeout.
//!
//! ```text
//!   the leader's stream closes ─► a new connection fails, or the node no longer leads ─► poll the voters ─► election
//! ```
//!
//! The poll is a pre-vote with the leadership transfer flag. A voter grants it if it has lost the same leader in the
//! same way and would not be the better candidate. The election is that of a leadership transfer, so voters ignore
//! their lease and apply all other rules of Raft.
//!
//! The poll changes no term and stores nothing. It is not a new kind of frame, so it works at every cluster version.
//! openraft's own means would be to cancel a follower's lease for the rest of the term, but a follower that did so on a
//! false finding would support every later pre-vote.
//!
//! Any prompt failure to connect counts, because a proxy in front of a dead process accepts and then closes. A timeout
//! or a rejected handshake proves nothing. A wrong finding costs only an election, because no answer depends on the
//! lease: reads are confirmed by a quorum, and shard time advances only between entries of one term.
//!
//! **Invariant:** an election starts before the lease has expired only on the leader's request, or after a majority of
//! the voters have lost their connection from the leader (I35).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kindred_core::id::ShardId;
use kindred_core::mutant;
use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::base::codec::{Compact as _, with_transfer_flag};
use crate::base::timings::Timings;
use crate::base::types::{Membership, Types, Vote};
use crate::host::running::RunningReplicas;
use crate::replica::Replica;
use crate::replica::audit::{Audit, Step};
use crate::transport::client::PeerPool;
use crate::transport::frames::{Frame, Kind};

/// Delay before a poll is repeated, because a voter may notice the loss later. It doubles up to one heartbeat interval.
const POLL_DELAY_MIN: Duration = Duration::from_millis(4);

/// The state of the streams on which other nodes send appends and heartbeats to this one.
pub(crate) struct LeaderStreams {
    timings: Timings,
    /// The latest stream of each node that has led a shard.
    latest: Mutex<BTreeMap<String, LeaderStream>>,
    elections: Mutex<BTreeMap<ShardId, EarlyElection>>,
}

/// An election that this node started before the leader's lease had expired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EarlyElection {
    /// The term that the election was to end.
    pub term: u64,
    /// Node names of that term's leader and of the voters.
    pub leader: String,
    pub voters: Vec<String>,
}

#[derive(Default)]
struct LeaderStream {
    /// Counts the streams of one node.
    number: u64,
    closed_at: Option<Instant>,
    /// The shards that the node still led after the stream closed, once that is known. Empty if its process has ended.
    led_shards: Option<BTreeSet<u32>>,
}

impl LeaderStreams {
    pub(crate) fn new(timings: Timings) -> Self {
        Self { timings, latest: Mutex::default(), elections: Mutex::default() }
    }

    /// Records the first append or heartbeat on a stream from `node`. Returns the number for
    /// [`Failover::on_stream_closed`].
    pub(crate) fn open(&self, node: &str) -> u64 {
        let mut latest = self.latest.lock();
        let stream = latest.entry(node.to_owned()).or_default();
        *stream = LeaderStream { number: stream.number + 1, ..LeaderStream::default() };
        stream.number
    }

    /// The latest early election that this process has started in each shard.
    pub(crate) fn early_elections(&self) -> BTreeMap<ShardId, EarlyElection> {
        self.elections.lock().clone()
    }

    /// Whether some leader's stream closed within `period`, so that an election may be about to end.
    pub(crate) fn closed_within(&self, period: Duration) -> bool {
        self.latest.lock().values().any(|stream| stream.closed_at.is_some_and(|at| at.elapsed() < period))
    }

    /// Changes a stream's state. Returns false instead if the node has opened a later one.
    fn update(&self, node: &str, number: u64, change: impl FnOnce(&mut LeaderStream)) -> bool {
        self.latest.lock().get_mut(node).filter(|stream| stream.number == number).map(change).is_some()
    }

    /// Whether `vote` elected a leader of the replica's shard that is now known to be gone.
    fn is_gone(&self, replica: &Replica, membership: &Membership, vote: &Vote) -> bool {
        let Some(leader) = membership.get_node(&vote.leader_id.voted_for).filter(|_| vote.committed) else {
            return false;
        };
        let latest = self.latest.lock();
        let led_shards = latest.get(&leader.name).and_then(|stream| stream.led_shards.as_ref());
        led_shards.is_some_and(|shards| !shards.contains(&replica.shard().0))
    }

    fn record_election(&self, shard: ShardId, membership: &Membership, vote: &Vote) {
        let name = |id: u64| membership.get_node(&id).map(|member| member.name.clone());
        let term = vote.leader_id.term;
        let leader = name(vote.leader_id.voted_for).unwrap_or_default();
        tracing::info!(shard = shard.0, term, leader, "a majority has lost its connection to the leader; electing now");
        metrics::counter!(crate::metrics::EARLY_ELECTIONS).increment(1);
        let voters = membership.voter_ids().filter_map(name).collect();
        self.elections.lock().insert(shard, EarlyElection { term, leader, voters });
    }

    fn heartbeat(&self) -> Duration {
        Duration::from_millis(self.timings.heartbeat_ms)
    }

    /// Answers a poll. `own` is the replica's response to it as an ordinary pre-vote, which has its vote and log.
    pub(crate) fn grants(&self, replica: &Replica, poll: &VoteRequest<Types>, own: &VoteResponse<Types>) -> bool {
        let stored = replica.raft.metrics().borrow_watched().membership_config.clone();
        let membership = stored.membership();
        let is_same_leader = own.vote.leader_id.term.checked_add(1) == Some(poll.vote.leader_id.term);
        let yields = if is_candidate(replica, membership) {
            replica.is_outranked(membership, poll, own)
        } else {
            poll.last_log_id >= own.last_log_id
        };
        mutant! { if crate::mutants::grants_poll_while_connected() { return is_same_leader && yields } }
        is_same_leader && yields && self.is_gone(replica, membership, &own.vote)
    }
}

fn is_candidate(replica: &Replica, membership: &Membership) -> bool {
    replica.wants_to_lead() && membership.voter_ids().any(|id| id == replica.id)
}

/// Starts the early elections of this node.
pub(crate) struct Failover {
    pub(crate) peers: Arc<PeerPool>,
    pub(crate) running: Arc<RunningReplicas>,
    pub(crate) leader_streams: Arc<LeaderStreams>,
    pub(crate) stopping: watch::Sender<bool>,
}

impl Failover {
    /// Replaces `node` as the leader of each shard that it no longer leads. Ends when the node reconnects, or when the
    /// ordinary election timeout has passed.
    pub(crate) async fn on_stream_closed(&self, node: &str, number: u64) {
        let streams = &self.leader_streams;
        let closed_at = Some(Instant::now());
        let replace = async {
            while streams.update(node, number, |stream| stream.closed_at = closed_at) {
                let mut followers = self.running.all();
                followers.retain(|replica| replica.leader().as_deref() == Some(node));
                if followers.is_empty() {
                    return;
                }
                let led_shards = self.peers.probe_led_shards(node).await;
                streams.update(node, number, |stream| stream.led_shards = led_shards);
                join_all(followers.iter().map(|replica| self.campaign(replica))).await;
                sleep(streams.heartbeat()).await;
            }
        };
        let mut stopping = self.stopping.subscribe();
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stopping| *stopping) => {}
            () = sleep(Duration::from_millis(2 * streams.timings.election_max_ms)) => {}
            () = replace => {}
        }
    }

    /// Polls the other voters for as long as the replica's leader is gone, and starts an election if a majority agrees.
    async fn campaign(&self, replica: &Replica) {
        let streams = &self.leader_streams;
        let mut delay = POLL_DELAY_MIN;
        let mut majority_since = None;
        loop {
            let (vote, stored) = {
                let metrics = replica.raft.metrics();
                let metrics = metrics.borrow_watched();
                (metrics.vote, metrics.membership_config.clone())
            };
            let membership = stored.membership();
            if !streams.is_gone(replica, membership, &vote) || !is_candidate(replica, membership) {
                return;
            }
            let Tally { granted, refused } = self.poll(replica, membership, vote).await;
            let has_majority = is_majority(membership, &granted);
            mutant!(let has_majority = has_majority || crate::mutants::fails_over_without_majority());
            majority_since = has_majority.then(|| majority_since.unwrap_or_else(Instant::now));
            // With five voters, the second best candidate has a majority too. Each voter that may be better goes first.
            let is_next = majority_since.is_some_and(|since| since.elapsed() >= streams.heartbeat() * refused);
            if is_next && streams.is_gone(replica, membership, &vote) {
                streams.record_election(replica.shard(), membership, &vote);
                Audit::begin(replica).end(|| Step::EarlyElection(vote, membership));
                // openraft ignores this if the vote has changed meanwhile.
                let _ = replica.raft.handle_transfer_leader(TransferLeaderRequest::new(vote, replica.id, None)).await;
                return;
            }
            sleep(delay).await;
            delay = (delay * 2).min(streams.heartbeat());
        }
    }

    /// Asks each connected voter, except the leader that `vote` elected, whether it would elect this replica now.
    async fn poll(&self, replica: &Replica, membership: &Membership, vote: Vote) -> Tally {
        let last_log_id = replica.raft.data_metrics().borrow_watched().last_log;
        let request = VoteRequest::<Types>::new(Vote::new(vote.leader_id.term + 1, replica.id), last_log_id);
        let payload = with_transfer_flag(request).encode();
        let time_limit = 2 * self.leader_streams.heartbeat();
        let mut calls = Vec::new();
        for id in membership.voter_ids().filter(|id| *id != replica.id && *id != vote.leader_id.voted_for) {
            let peer = membership.get_node(&id).and_then(|member| self.peers.get(&member.name));
            let Some(peer) = peer.filter(|peer| peer.peer().is_some()) else { continue };
            let frame = Frame::request(replica.shard().0, id, Kind::PreVote, payload.clone());
            calls.push(async move { (id, peer.call(frame, time_limit).await) });
        }
        let mut tally = Tally { granted: [replica.id].into(), refused: 0 };
        for (id, response) in join_all(calls).await {
            if response.is_ok_and(|bytes| VoteResponse::<Types>::decode(bytes).is_ok_and(|vote| vote.vote_granted)) {
                tally.granted.insert(id);
            } else {
                tally.refused += 1;
            }
        }
        tally
    }
}

struct Tally {
    /// The voters that granted the poll, including the candidate.
    granted: BTreeSet<u64>,
    /// The number of connected voters that refused or did not respond.
    refused: u32,
}

/// Whether `voters` are a majority, of both configurations during a membership change.
fn is_majority(membership: &Membership, voters: &BTreeSet<u64>) -> bool {
    membership.get_joint_config().iter().all(|config| config.intersection(voters).count() > config.len() / 2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::types::Member;

    #[test]
    fn joint_membership_needs_both_majorities() {
        let nodes: BTreeMap<u64, Member> = (1..=6).map(|id| (id, Member::default())).collect();
        let membership = Membership::new(vec![[1, 2, 3].into(), [3, 4, 5].into()], nodes).unwrap();
        assert!(is_majority(&membership, &[2, 3, 4].into()));
        assert!(!is_majority(&membership, &[1, 2, 3, 6].into()), "a learner does not count");
    }

    #[test]
    fn closing_a_replaced_stream_changes_nothing() {
        let streams = LeaderStreams::new(Timings { heartbeat_ms: 75, election_min_ms: 250, election_max_ms: 500 });
        let close = |number| streams.update("a", number, |stream| stream.closed_at = Some(Instant::now()));
        let first = streams.open("a");
        let second = streams.open("a");
        assert!(!close(first) && !streams.closed_within(Duration::MAX));
        assert!(close(second) && streams.closed_within(Duration::MAX));
        streams.open("a");
        assert!(!streams.closed_within(Duration::MAX));
    }
}
