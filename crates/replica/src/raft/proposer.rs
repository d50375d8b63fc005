//! The leader's write path. Queued commands are [batched](super::batching) into one entry and encoded once.
//!
//! Each shard has one entry in flight, so batches grow with load. More entries in flight would cost more CPU than the
//! idle time that they save.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use kindred_core::cluster::version::ClusterVersion;
use kindred_core::env::Env;
use kindred_core::mutant;
use kindred_core::outcome::CommitResult;
use kindred_core::state_machine::command::{Entry, Invocation};
use kindred_store::codec::encode_entry;
use kindred_wire::shards::ShardError;
use metrics::Histogram;
use openraft::errors::{ClientWriteError, RaftError};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

use crate::base::types::{Data, Types};
use crate::error::{NO_LEADER, RequestError};
use crate::failpoints::{ANSWERED, PROPOSED};
use crate::identity::Identity;
use crate::raft::batching::{Batcher, Delay};
use crate::raft::quorum_ack::lacks_quorum;
use crate::raft::state_machine::Raft;
use crate::raft::waves::Waves;
use crate::state::State;

/// A verified command in the proposal queue.
pub struct Proposal {
    pub invocation: Invocation,
    pub queued_at: Instant,
    /// The command is refused if it is still queued at this time.
    pub deadline: Instant,
    pub delay: Delay,
    pub reply: oneshot::Sender<Result<CommitResult, RequestError>>,
}

pub struct Proposer {
    raft: Raft,
    state: Arc<State>,
    env: Env,
    identity: Arc<Identity>,
    event_retention_ms: u64,
    has_lock_events: bool,
    entry_commands: Histogram,
    proposal_seconds: Histogram,
    /// Term and monotonic time of this replica's latest proposal.
    previous: Option<(u64, u64)>,
    /// The wall clock minus the monotonic one, when this replica started. A later forward step of the wall clock must
    /// not end every session that has a lifetime.
    wall_offset_ms: u64,
    /// The latest time at which an entry was seen to wait without a quorum.
    lacked_quorum_at: Option<Instant>,
    #[cfg(kindred_mutants)]
    previous_wall_ms: Option<u64>,
}

impl Proposer {
    pub fn new(
        raft: Raft,
        state: Arc<State>,
        env: Env,
        identity: Arc<Identity>,
        event_retention_ms: u64,
        has_lock_events: bool,
    ) -> Self {
        Self {
            wall_offset_ms: env.clock.wall_ms().saturating_sub(env.clock.monotonic_ms()),
            raft,
            state,
            env,
            identity,
            event_retention_ms,
            has_lock_events,
            entry_commands: metrics::histogram!(crate::metrics::ENTRY_COMMANDS),
            proposal_seconds: metrics::histogram!(crate::metrics::PROPOSAL_SECONDS),
            previous: None,
            lacked_quorum_at: None,
            #[cfg(kindred_mutants)]
            previous_wall_ms: None,
        }
    }

    /// Proposes queued commands in batches until the queue is closed.
    pub(crate) async fn run(mut self, queue: mpsc::Receiver<Proposal>, waves: Arc<Waves>) {
        let mut batcher = Batcher::new(queue);
        let mut commit_time = Duration::ZERO;
        while let Some(start) = batcher.start().await {
            let _in_flight = if start.is_busy { waves.join(|| batcher.queued(), commit_time).await } else { None };
            let batch = batcher.finish(start);
            let proposed_at = Instant::now();
            self.propose(batch).await;
            commit_time = proposed_at.elapsed();
        }
    }

    async fn propose(&mut self, batch: Vec<Proposal>) {
        let now = Instant::now();
        let mut invocations = Vec::with_capacity(batch.len());
        let mut waiting = Vec::with_capacity(batch.len());
        for Proposal { invocation, queued_at, deadline, reply, .. } in batch {
            if deadline < now {
                let _ = reply.send(Err(self.expiry_error(queued_at).into()));
            } else if !reply.is_closed() {
                invocations.push(invocation);
                waiting.push(reply);
            }
        }
        if invocations.is_empty() {
            return;
        }
        self.entry_commands.record(f64::from(u32::try_from(invocations.len()).unwrap_or(u32::MAX)));
        let linked_accounts = self.state.failpoints().linked_accounts(&invocations);
        self.state.failpoints().reach(PROPOSED, &linked_accounts, 0).await;
        let Some(entry) = self.stamp(invocations) else {
            waiting.into_iter().for_each(|reply| {
                let _ = reply.send(Err(RequestError::NotLeader(None)));
            });
            return;
        };
        let started_ms = self.env.clock.monotonic_ms();
        let written = {
            let interval = Duration::from_millis(self.raft.config().election_timeout_max);
            let mut write = pin!(self.raft.client_write(Data(encode_entry(&entry))));
            loop {
                match timeout(interval, &mut write).await {
                    Ok(written) => break written,
                    Err(_) if lacks_quorum(&self.raft) => self.lacked_quorum_at = Some(Instant::now()),
                    Err(_) => {}
                }
            }
        };
        let took_ms = self.env.clock.monotonic_ms().saturating_sub(started_ms);
        self.proposal_seconds.record(f64::from(u32::try_from(took_ms).unwrap_or(u32::MAX)) / 1_000.0);
        match written {
            Ok(response) => {
                let shard_time_ms = response.data.time_ms;
                for (reply, (outcome, log_index)) in waiting.into_iter().zip(response.data.replies) {
                    let committed =
                        CommitResult { reply: outcome, log_index, shard_time_ms, nonce: Vec::new(), shard: None };
                    let _ = reply.send(Ok(committed));
                }
                self.state.failpoints().reach(ANSWERED, &linked_accounts, response.log_id.index).await;
            }
            Err(error) => {
                tracing::debug!(shard = self.state.shard.0, %error, "proposal failed");
                let error = from_write_error(&error);
                waiting.into_iter().for_each(|reply| {
                    let _ = reply.send(Err(error.clone()));
                });
            }
        }
    }

    /// Why a command expired in the queue. The queue is read only after the entry in flight has ended, so a lost quorum
    /// may be back by now.
    fn expiry_error(&self, queued_at: Instant) -> ShardError {
        if self.lacked_quorum_at.is_some_and(|at| queued_at < at) { NO_LEADER } else { queue_error(&self.raft) }
    }

    /// Builds an entry with the leader's time and entropy; `None` on a non-leader. Elapsed time is measured from the
    /// previous entry of the same term, so time without a leader does not count (I18).
    fn stamp(&mut self, commands: Vec<Invocation>) -> Option<Entry> {
        let term = self.raft.as_leader().ok()?.term();
        let now_ms = self.env.clock.monotonic_ms();
        let elapsed_ms = match self.previous {
            Some((before, at_ms)) if before == term => now_ms.saturating_sub(at_ms),
            _ => 0,
        };
        mutant!(let elapsed_ms = crate::mutants::use_wall_clock(elapsed_ms, &mut self.previous_wall_ms, &self.env));
        self.previous = Some((term, now_ms));
        let has_removal_rules = self.identity.cluster_has_reached(ClusterVersion::REMOVALS);
        let wall_ms = self.env.clock.wall_ms();
        Some(Entry {
            elapsed_ms,
            wall_ms,
            steady_wall_ms: if has_removal_rules { wall_ms.min(now_ms.saturating_add(self.wall_offset_ms)) } else { 0 },
            has_removal_rules,
            entropy: self.env.random(),
            assigns_status_indexes: true,
            is_compact: true,
            event_retention_ms: self.event_retention_ms,
            commands,
            has_revocation_rules: true,
            has_lock_events: self.has_lock_events,
        })
    }
}

/// Refuses a command that the queue cannot take or keep. Without a quorum the cause is not load, and the caller may
/// fail over.
pub(crate) fn queue_error(raft: &Raft) -> ShardError {
    if lacks_quorum(raft) {
        return NO_LEADER;
    }
    metrics::counter!(crate::metrics::PROPOSALS_SHED).increment(1);
    ShardError::Overloaded { retry_after_ms: 100 }
}

/// Maps a failed write to the error returned for each of the entry's commands.
fn from_write_error(error: &RaftError<Types, ClientWriteError<Types>>) -> RequestError {
    match error {
        // openraft guarantees that the entry was not appended.
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
            RequestError::NotLeader(forward.leader_node.as_ref().map(|member| member.name.clone()))
        }
        _ => ShardError::OutcomeUnknown.into(),
    }
}
