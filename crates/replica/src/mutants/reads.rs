//! Reads that are stale, or that report the wrong age.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::FuturesUnordered;
use kindred_core::id::ShardId;
use kindred_core::mutants;
use kindred_core::state::{Key, Record};
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::shards::{ReadResult, ShardError};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::host::running::RunningReplicas;
use crate::raft::read_index::Unconfirmed;
use crate::replica::Replica;
use crate::transport::client::PeerPool;
use crate::transport::frames::{Frame, Kind};

/// What a leader would need in order to trust a lease instead of a ReadIndex round.
pub(crate) struct ReadLease {
    confirmed_at: Mutex<Option<Instant>>,
    peers: Arc<PeerPool>,
}

impl ReadLease {
    pub(crate) fn new(peers: Arc<PeerPool>) -> Self {
        Self { confirmed_at: Mutex::default(), peers }
    }

    pub(crate) fn record_confirmation(&self) {
        self.confirmed_at.lock().replace(Instant::now());
    }

    /// Lets a leader answer a linearizable read without a quorum. It trusts its role, a recent round, a lease that
    /// ignores leadership transfers, or a lease that is measured from when responses arrived.
    pub(crate) fn skips_read_index(&self, replica: &Replica) -> bool {
        let lease_ms = replica.raft.config().election_timeout_max;
        let is_recent = self.confirmed_at.lock().is_some_and(|at| at.elapsed() < Duration::from_secs(5));
        let has_lease =
            || crate::raft::quorum_ack::leader_age_ms(&replica.raft).is_some_and(|age_ms| age_ms < lease_ms);
        let trusts = mutants::is("read-from-role")
            || (mutants::is("read-index-reused") && is_recent)
            || (mutants::is("lease-read-in-transfer") && has_lease())
            || (mutants::is("lease-from-reply") && self.has_majority_replied(replica, Duration::from_millis(lease_ms)));
        trusts && replica.is_leader()
    }

    fn has_majority_replied(&self, replica: &Replica, within: Duration) -> bool {
        let voters: Vec<_> = replica.members().into_iter().filter(|member| member.is_voter).collect();
        let acked_at = |node: &str| self.peers.get(node)?.append_acks.0.lock().get(&replica.shard().0).copied();
        let replied = voters.iter().filter(|voter| {
            voter.replica == replica.id || acked_at(&voter.node).is_some_and(|at| at.elapsed() < within)
        });
        replied.count() * 2 > voters.len()
    }
}

/// The time of a peer's latest successful append response, by shard.
#[derive(Default)]
pub(crate) struct AppendAcks(Mutex<BTreeMap<u32, Instant>>);

impl AppendAcks {
    pub(crate) fn record(&self, frame: &Frame) {
        if matches!(frame.kind(), Kind::Append | Kind::Heartbeat)
            && matches!(crate::base::codec::decode_append_result(frame.payload.clone()), Ok(Ok(_)))
        {
            self.0.lock().insert(frame.shard, Instant::now());
        }
    }
}

type Confirmation = Result<(), Unconfirmed>;

/// Answers reads with a ReadIndex round that started before they arrived. Returns true if it did so.
pub(crate) async fn join_round_in_flight<F>(
    rounds: &mut FuturesUnordered<F>,
    queue: &mut mpsc::UnboundedReceiver<oneshot::Sender<Confirmation>>,
) -> bool
where
    F: Future<Output = (Confirmation, Vec<oneshot::Sender<Confirmation>>)>,
{
    if rounds.is_empty() || !mutants::is("read-joins-round-in-flight") {
        return false;
    }
    if let Some((result, finished)) = futures::StreamExt::next(rounds).await {
        for waiter in finished.into_iter().chain(std::iter::from_fn(|| queue.try_recv().ok())) {
            let _ = waiter.send(result);
        }
    }
    true
}

/// Answers a linearizable read from the local replica when the leader does not respond.
pub(crate) fn read_locally(
    forwarded: &Result<Bytes, ShardError>,
    running: &RunningReplicas,
    shard: ShardId,
    query: &Query,
) -> Option<ReadResult> {
    let falls_back = forwarded.is_err() && mutants::is("read-falls-back-to-local");
    running.get(shard).filter(|_| falls_back)?.query_local(query).ok()
}

/// Puts the leader's answer into the local replica's record cache, ahead of the log.
pub(crate) fn cache_forwarded_answer(running: &RunningReplicas, shard: ShardId, answer: &Answer) {
    if mutants::is("forwarded-read-cached")
        && let Answer::Account(Some(account)) = answer
        && let Some(replica) = running.get(shard)
    {
        let change = (Key::Account(account.id.clone()), Some(Record::Account(account.clone())));
        replica.state.read(|_, live| replica.state.context.records.apply_changes(live.namespace, vec![change]));
    }
}

/// Reports a leader's state as fresh, even if the leader is isolated.
pub(crate) fn zero_leader_age(replica: &Replica, age_ms: u64) -> u64 {
    if replica.is_leader() && mutants::is("leader-age-is-zero") { 0 } else { age_ms }
}

/// Omits the time that an append took to arrive, or also the time since a quorum acknowledged its leader.
pub(crate) fn understate_append_age(age_ms: Option<u64>, current_at_ms: Option<u64>) -> (Option<u64>, Option<u64>) {
    if mutants::is("age-ignores-leader") {
        return (Some(0), None);
    }
    (age_ms, current_at_ms.filter(|_| !mutants::is("age-omits-transit")))
}

/// Understates a follower's staleness.
pub(crate) fn halve_follower_age(age_ms: Option<u64>) -> Option<u64> {
    if mutants::is("follower-age-halved") { age_ms.map(|age_ms| age_ms / 2) } else { age_ms }
}

/// Answers a read as soon as a quorum has confirmed the leader, whatever that leader has applied.
pub(crate) fn reads_before_apply() -> bool {
    mutants::is("read-skips-apply")
}
