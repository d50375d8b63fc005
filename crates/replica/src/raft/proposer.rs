//! The leader's write path. Queued commands are batched into one entry and encoded once. Each shard has one entry in
//! flight, so batches grow with load.
//!
//! An entry has a fixed cost on every replica: frames, task wake-ups and a sync. More entries in flight would cost more
//! CPU than the idle time that they save. For the same reason, a command that no caller waits for is deferred until
//! another command needs an entry.

use std::sync::Arc;
use std::time::Duration;

use kindred_core::cluster::features::Feature;
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::env::Env;
use kindred_core::limits::{ENTRY_BYTES_MAX, ENTRY_COMMANDS_MAX};
use kindred_core::mutant;
use kindred_core::state_machine::command::{Entry, Invocation};
use kindred_core::state_machine::outcome::CommitResult;
use kindred_store::codec::encode_entry;
use kindred_wire::shards::ShardError;
use metrics::Histogram;
use openraft::errors::{ClientWriteError, RaftError};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use crate::base::types::{Data, Types};
use crate::error::{NO_LEADER, RequestError};
use crate::failpoints::{ANSWERED, PROPOSED};
use crate::identity::Identity;
use crate::raft::quorum_ack::leader_age_ms;
use crate::raft::state_machine::Raft;
use crate::raft::waves::{GATHER_COMMANDS, Waves};
use crate::state::State;

/// How long a deferrable command waits for another. A shard with longer gaps has so few entries that they cost little.
const DEFERRAL_MAX: Duration = Duration::from_millis(250);

/// A verified command in the proposal queue.
pub struct Proposal {
    pub invocation: Invocation,
    /// The command is refused if it is still queued at this time.
    pub deadline: Instant,
    /// Whether the command may wait for the entry of a later one.
    pub is_deferrable: bool,
    pub reply: oneshot::Sender<Result<CommitResult, RequestError>>,
}

pub struct Proposer {
    raft: Raft,
    state: Arc<State>,
    env: Env,
    identity: Arc<Identity>,
    event_retention_ms: u64,
    entry_commands: Histogram,
    proposal_seconds: Histogram,
    /// Term and monotonic time of this replica's latest proposal.
    previous: Option<(u64, u64)>,
    #[cfg(kindred_mutants)]
    previous_wall_ms: Option<u64>,
}

impl Proposer {
    pub fn new(raft: Raft, state: Arc<State>, env: Env, identity: Arc<Identity>, event_retention_ms: u64) -> Self {
        Self {
            raft,
            state,
            env,
            identity,
            event_retention_ms,
            entry_commands: metrics::histogram!(crate::metrics::ENTRY_COMMANDS),
            proposal_seconds: metrics::histogram!(crate::metrics::PROPOSAL_SECONDS),
            previous: None,
            #[cfg(kindred_mutants)]
            previous_wall_ms: None,
        }
    }

    /// Proposes queued commands in batches until the queue is closed.
    pub(crate) async fn run(mut self, mut queue: mpsc::Receiver<Proposal>, waves: Arc<Waves>) {
        let (mut waiting, mut was_shared, mut commit_time) = (None, false, Duration::ZERO);
        loop {
            let first = if waiting.is_some() { waiting } else { queue.recv().await };
            let Some(first) = first else { return };
            let (deferred, first) = defer(first, &mut queue).await;
            let is_busy = was_shared || !queue.is_empty();
            let _in_flight = if is_busy { waves.join(|| queue.len(), commit_time).await } else { None };
            let (batch, left_over) = collect_batch(deferred, first, &mut queue);
            (waiting, was_shared) = (left_over, batch.iter().filter(|it| !it.is_deferrable).count() > 1);
            let proposed_at = Instant::now();
            self.propose(batch).await;
            commit_time = proposed_at.elapsed();
        }
    }

    async fn propose(&mut self, batch: Vec<Proposal>) {
        let now = Instant::now();
        let (mut invocations, mut waiting) = (Vec::with_capacity(batch.len()), Vec::with_capacity(batch.len()));
        for Proposal { invocation, deadline, reply, .. } in batch {
            if deadline < now {
                let _ = reply.send(Err(self.expiry_error().into()));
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
        let written = self.raft.client_write(Data(encode_entry(&entry))).await;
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

    /// Why a command expired in the queue. Without a quorum the cause is not load, and the caller may fail over.
    fn expiry_error(&self) -> ShardError {
        if leader_age_ms(&self.raft).is_none_or(|age_ms| age_ms >= self.raft.config().election_timeout_max) {
            return NO_LEADER;
        }
        metrics::counter!(crate::metrics::PROPOSALS_SHED).increment(1);
        ShardError::Overloaded { retry_after_ms: 100 }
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
        let records_events = self.identity.cluster_version() >= ClusterVersion::EVENTS;
        Some(Entry {
            elapsed_ms,
            wall_ms: self.env.clock.wall_ms(),
            entropy: self.env.random(),
            assigns_status_indexes: true,
            is_compact: self.identity.cluster_version() >= ClusterVersion::COMPACT_TICKETS
                && self.identity.has_feature(Feature::LinkingPolicies),
            event_retention_ms: if records_events { self.event_retention_ms } else { 0 },
            commands,
        })
    }
}

/// Holds deferrable commands until another command arrives, they fill a batch or [`DEFERRAL_MAX`] has passed. Returns
/// the held commands and the last one taken.
async fn defer(first: Proposal, queue: &mut mpsc::Receiver<Proposal>) -> (Vec<Proposal>, Proposal) {
    let (due, mut held, mut last) = (Instant::now() + DEFERRAL_MAX, Vec::new(), first);
    while last.is_deferrable && held.len() + 1 < GATHER_COMMANDS {
        let Ok(Some(next)) = timeout_at(due, queue.recv()).await else { break };
        held.push(std::mem::replace(&mut last, next));
    }
    (held, last)
}

/// Adds `first` and the queued proposals to the deferred ones in `batch`, up to the limits of one entry. Also returns
/// the first one that did not fit.
fn collect_batch(
    mut batch: Vec<Proposal>,
    first: Proposal,
    queue: &mut mpsc::Receiver<Proposal>,
) -> (Vec<Proposal>, Option<Proposal>) {
    let mut bytes: usize = batch.iter().map(|it| it.invocation.command.properties().weight).sum();
    let mut first = Some(first);
    batch.reserve((queue.len() + 1).min(ENTRY_COMMANDS_MAX));
    while batch.len() < ENTRY_COMMANDS_MAX && !batch.last().is_some_and(|last| last.invocation.command.ends_entry()) {
        let Some(next) = first.take().or_else(|| queue.try_recv().ok()) else { break };
        bytes += next.invocation.command.properties().weight;
        if bytes > ENTRY_BYTES_MAX && !batch.is_empty() {
            return (batch, Some(next));
        }
        batch.push(next);
    }
    (batch, None)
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

#[cfg(test)]
mod tests {
    use kindred_core::id::{AccountId, RequestId};
    use kindred_core::migration::account::MoveStep;
    use kindred_core::state_machine::command::{Command, Principal};

    use super::*;

    fn proposal(command: Command) -> Proposal {
        let request = RequestId([0; RequestId::LEN]);
        let invocation = Invocation { request, policy_version: 0, principal: Principal::Cluster, command };
        Proposal { invocation, deadline: Instant::now(), is_deferrable: false, reply: oneshot::channel().0 }
    }

    /// The size of the first entry, if commands arrive at these times in milliseconds. `true` marks deferrable ones.
    async fn first_entry_len(arrivals: Vec<(u64, bool)>) -> usize {
        let ((sender, mut queue), start) = (mpsc::channel(ENTRY_COMMANDS_MAX), Instant::now());
        let _open = sender.clone();
        tokio::spawn(async move {
            for (at_ms, is_deferrable) in arrivals {
                tokio::time::sleep_until(start + Duration::from_millis(at_ms)).await;
                let _ = sender.try_send(Proposal { is_deferrable, ..proposal(Command::Tick) });
            }
        });
        let first = queue.recv().await.unwrap();
        let (deferred, first) = defer(first, &mut queue).await;
        collect_batch(deferred, first, &mut queue).0.len()
    }

    #[tokio::test(start_paused = true)]
    async fn deferrable_commands_share_the_next_entry_and_delay_no_other_command() {
        assert_eq!(first_entry_len(vec![(0, true), (30, true), (60, false), (70, false)]).await, 3);
        assert_eq!(first_entry_len(vec![(0, false), (10, true)]).await, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn deferrable_commands_get_an_entry_once_the_oldest_is_due_or_they_fill_a_batch() {
        assert_eq!(first_entry_len(vec![(0, true), (150, true), (300, true), (310, false)]).await, 2);
        assert_eq!(first_entry_len((0..40).map(|n| (2 * n, true)).collect()).await, GATHER_COMMANDS);
    }

    #[test]
    fn no_command_follows_the_arrival_of_an_account_in_its_entry() {
        let (sender, mut queue) = mpsc::channel(2);
        let activate = Command::Move(MoveStep::Activate { account: AccountId::new(b"alice").unwrap(), home_epoch: 1 });
        for command in [activate, Command::Tick] {
            assert!(sender.try_send(proposal(command)).is_ok());
        }
        let (batch, _) = collect_batch(Vec::new(), proposal(Command::Tick), &mut queue);
        assert_eq!((batch.len(), queue.len()), (2, 1));
    }
}
