//! One replica of one shard: submissions, reads and staleness.

pub mod audit;
pub(crate) mod batch_verifier;
pub(crate) mod deferral;
pub(crate) mod disk_space;
pub(crate) mod holding;
pub(crate) mod internal;
pub(crate) mod join_queue;
pub(crate) mod keyring;
mod leadership;
mod verified;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use kindred_admission::LowPriorityQueue;
use kindred_core::cluster::membership;
use kindred_core::crypto::ticket_keys::TicketKeys;
use kindred_core::env::Env;
use kindred_core::id::{ClusterId, RegionIndex, ShardId};
use kindred_core::limits::{PROPOSALS_QUEUED_MAX, PROPOSE_WITHIN_MS_MAX, TICK_INTERVAL_MS};
use kindred_core::model::Rejection;
use kindred_core::mutant;
use kindred_core::outcome::CommitResult;
use kindred_core::state::{Key, ReadError, Record};
use kindred_core::state_machine::authenticate::{AuthenticationContext, examine};
use kindred_core::state_machine::command::{Command, Invocation, Submission};
use kindred_core::state_machine::query::{Answer, Query, answer};
use kindred_wire::shards::{ReadResult, ShardError};
use kindred_wire::trace::Span;
use openraft::async_runtime::WatchReceiver as _;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use crate::error::{Error, NO_LEADER, RequestError};
use crate::identity::Identity;
use crate::raft::candidates::Withdrawals;
use crate::raft::freshness::Freshness;
use crate::raft::log_store::LogStore;
use crate::raft::network::Network;
use crate::raft::pacing::Pacing;
use crate::raft::proposer::{Proposal, Proposer, queue_error};
use crate::raft::quorum_ack::QuorumAck;
use crate::raft::read_index::{ReadIndex, Unconfirmed};
use crate::raft::snapshot::SnapshotReceiver;
use crate::raft::state_machine::{Raft, StateMachine};
use crate::raft::waves::Waves;
use crate::replica::audit::{Audit, Step};
use crate::replica::batch_verifier::BatchVerifier;
use crate::replica::disk_space::DiskSpace;
use crate::replica::holding::Holder;
use crate::replica::join_queue::JoinQueue;
use crate::replica::keyring::Keyring;
use crate::state::State;
use crate::transport::peer_clock::at_most_ms;

/// A proposal that has not committed this long after its deadline is reported as having an unknown outcome.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Staleness at which a replica has lost contact with its leader. Spans several election timeouts.
const LEADER_CONTACT_MAX_MS: u64 = 5_000;

pub struct Replica {
    /// The Raft id of this replica. It is random and never reused.
    pub id: u64,
    pub raft: Raft,
    pub state: Arc<State>,
    pub freshness: Freshness,
    pacing: Arc<Pacing>,
    withdrawals: Withdrawals,
    pub snapshot_receiver: SnapshotReceiver,
    pub(crate) join_queue: JoinQueue,
    home: Option<RegionIndex>,
    stepping_down: AtomicBool,
    /// Throttles bulk session reads, since one ReadIndex round wakes all waiters at once. They could delay
    /// heartbeats for long enough to cause an election.
    batch_queue: LowPriorityQueue,
    cluster: ClusterId,
    keyring: Arc<Keyring>,
    identity: Arc<Identity>,
    disk_space: Arc<DiskSpace>,
    read_index: ReadIndex,
    proposals: mpsc::Sender<Proposal>,
    proposer: tokio::task::JoinHandle<()>,
    verifier: BatchVerifier,
    #[cfg(kindred_mutants)]
    lease: crate::mutants::ReadLease,
}

pub struct ReplicaParts {
    pub id: u64,
    /// The shard's home region; `None` for the metadata shard and the directory shards.
    pub home: Option<RegionIndex>,
    pub cluster: ClusterId,
    pub(crate) keyring: Arc<Keyring>,
    pub env: Env,
    pub log: LogStore,
    pub state: Arc<State>,
    pub identity: Arc<Identity>,
    pub(crate) disk_space: Arc<DiskSpace>,
    pub verifier: BatchVerifier,
    pub(crate) waves: Arc<Waves>,
    pub event_retention_ms: u64,
    pub has_lock_events: bool,
}

impl Replica {
    pub async fn start(parts: ReplicaParts, config: Arc<openraft::Config>, network: Network) -> Result<Self, Error> {
        let machine = StateMachine::new(parts.state.clone(), parts.log.clone());
        mutant!(let lease = crate::mutants::ReadLease::new(network.peers.clone()));
        let raft_cell = network.raft.clone();
        let pacing = network.pacing.clone();
        let withdrawals = network.withdrawals.clone();
        let started = Raft::new(parts.id, config, network, parts.log, machine).await;
        let raft: Raft = started.map_err(|error| Error::Raft(error.to_string()))?;
        let _ = raft_cell.set(raft.clone());
        let (proposals, queue) = mpsc::channel(PROPOSALS_QUEUED_MAX);
        let proposer = Proposer::new(
            raft.clone(),
            parts.state.clone(),
            parts.env.clone(),
            parts.identity.clone(),
            parts.event_retention_ms,
            parts.has_lock_events,
        );
        Ok(Self {
            id: parts.id,
            read_index: ReadIndex::of(raft.clone(), pacing.clone()),
            raft,
            freshness: Freshness::new(parts.env.clone()),
            pacing,
            withdrawals,
            snapshot_receiver: SnapshotReceiver::default(),
            join_queue: JoinQueue::default(),
            home: parts.home,
            stepping_down: AtomicBool::new(false),
            batch_queue: LowPriorityQueue::for_batches(),
            cluster: parts.cluster,
            keyring: parts.keyring,
            identity: parts.identity,
            disk_space: parts.disk_space,
            state: parts.state,
            proposals,
            proposer: tokio::spawn(proposer.run(queue, parts.waves)),
            verifier: parts.verifier,
            #[cfg(kindred_mutants)]
            lease,
        })
    }

    pub fn shard(&self) -> ShardId {
        self.state.shard
    }

    /// The shard's home region; `None` for the metadata shard and the directory shards.
    pub fn home(&self) -> Option<RegionIndex> {
        self.home
    }

    /// Name of the leader's node, as far as this replica knows.
    pub fn leader(&self) -> Option<String> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        if metrics.running_state.is_err() {
            return None;
        }
        let leader = metrics.current_leader?;
        metrics.membership_config.membership().get_node(&leader).map(|member| member.name.clone())
    }

    /// Whether this replica believes that it is the leader.
    pub fn is_leader(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.running_state.is_ok() && metrics.current_leader == Some(self.id) && metrics.state.is_leader()
    }

    pub fn term(&self) -> u64 {
        self.raft.metrics().borrow_watched().current_term
    }

    pub fn fatal_error(&self) -> Option<String> {
        self.raft.metrics().borrow_watched().running_state.as_ref().err().map(ToString::to_string)
    }

    pub(crate) fn has_proposer_stopped(&self) -> bool {
        self.proposer.is_finished()
    }

    /// The members in this replica's latest membership, ordered by node, with nothing known about their health.
    pub(crate) fn members(&self) -> Vec<membership::Member> {
        let stored = self.raft.metrics().borrow_watched().membership_config.clone();
        let members = stored.membership().nodes().map(|(id, member)| membership::Member {
            replica: *id,
            node: member.name.clone(),
            region: RegionIndex(member.region),
            is_voter: stored.voter_ids().any(|voter| voter == *id),
            is_reachable: false,
            is_dead: false,
            lag: 0,
            lacks_keys: false,
        });
        let mut members: Vec<_> = members.collect();
        members.sort_by(|a, b| a.node.cmp(&b.node));
        members
    }

    fn not_leader(&self) -> RequestError {
        RequestError::NotLeader(self.leader())
    }

    /// Verifies a command, proposes it and waits for the result.
    pub async fn submit(&self, submission: &Submission) -> Result<CommitResult, RequestError> {
        if !self.is_leader() {
            return Err(self.not_leader());
        }
        // Nonces cannot be checked without the region keys. Another replica can take over.
        if submission.proof.is_some() && self.ticket_keys().active().is_none() {
            return Err(NO_LEADER.into());
        }
        let time_limit = Duration::from_millis(submission.propose_within_ms.min(PROPOSE_WITHIN_MS_MAX));
        let deadline = Instant::now() + time_limit;
        let invocation = match self.authenticate(submission).await? {
            Ok(invocation) => invocation,
            // A stored reply is final, and `WrongShard` is only a redirect.
            Err(stored) if stored.log_index > 0 || matches!(stored.reply, Err(Rejection::WrongShard)) => {
                return Ok(stored);
            }
            // Not final either: a retry with a fresh nonce is checked against the current state.
            Err(stale)
                if matches!(stale.reply, Err(Rejection::NonceStale { .. })) && !may_become_suspension(submission) =>
            {
                return Ok(stale);
            }
            Err(_) => {
                // The rejection was based on locally applied state. Confirm that it is current, then check again.
                self.read_index().await?;
                if self.lacks_ticket_key(&submission.envelope.command) {
                    self.refresh_keys().await?;
                }
                match Box::pin(self.authenticate(submission)).await? {
                    Ok(invocation) => invocation,
                    Err(committed) => return Ok(committed),
                }
            }
        };
        // Internal commands bypass this check, because ticks are what frees space.
        if !self.disk_space.has_room_for(&invocation.command) {
            return Err(ShardError::DiskFull.into());
        }
        let span = self.span("raft commit");
        span.set_variant("kindred.command", &invocation.command);
        let committed = Holder(self).decide(invocation, deadline).await.inspect_err(|error| error.record(&span))?;
        span.set_number("kindred.log_index", committed.log_index);
        let nonce = self.authentication_context(&self.ticket_keys(), committed.shard_time_ms).next_nonce(submission);
        Ok(CommitResult { nonce, ..committed })
    }

    fn span(&self, name: &'static str) -> Span {
        let span = Span::internal(name);
        span.set_number("kindred.shard", self.shard().0.into());
        span
    }

    fn ticket_keys(&self) -> Arc<TicketKeys> {
        self.keyring.tickets(self.home)
    }

    /// Whether the scanned QR reference or code derives from a ticket key that this node lacks.
    fn lacks_ticket_key(&self, command: &Command) -> bool {
        let (Command::Scan { ticket, .. } | Command::ScanCode { ticket, .. }) = command else { return false };
        let keys = self.ticket_keys();
        let found =
            self.state.read(|view, _| Holder(self).read(view, Some(ticket), |it| it.get(&Key::Ticket(*ticket))));
        matches!(found, Ok(Some(Record::Ticket(ticket))) if keys.is_key_removed(&ticket))
    }

    /// Reloads the region keys. Call this before reporting a key as removed, since the local copy may be stale.
    async fn refresh_keys(&self) -> Result<(), RequestError> {
        if Box::pin(self.keyring.refresh()).await { Ok(()) } else { Err(NO_LEADER.into()) }
    }

    fn authentication_context<'a>(&'a self, keys: &'a TicketKeys, now_ms: u64) -> AuthenticationContext<'a> {
        AuthenticationContext { cluster: &self.cluster, shard: self.shard(), keys, now_ms }
    }

    /// Checks a submission and returns the command to propose, or a stored reply or rejection. No lock is held while
    /// verifying signatures; `apply` rechecks anything that changed meanwhile.
    async fn authenticate(&self, submission: &Submission) -> Result<Result<Invocation, CommitResult>, RequestError> {
        let keys = self.ticket_keys();
        let examined = self.state.read(|view, live| {
            let context = self.authentication_context(&keys, self.state.estimate_time_ms(live));
            let ticket = holding::ticket_of(&submission.envelope.command);
            Holder(self).read(view, ticket, |view| examine(view, &context, submission))
        });
        Ok(match self.ok_or_unavailable(examined)? {
            Ok(pending) => {
                let valid = self.verifier.verify(pending.signatures()).await;
                pending.decide(&valid).map_err(|refused| *refused)
            }
            Err(stored) => Err(stored),
        })
    }

    /// On a read error, logs it, records any corruption and returns `None`.
    pub fn ok_or_report<T>(&self, read: Result<T, ReadError>) -> Option<T> {
        read.map_err(|error| {
            tracing::error!(shard = self.shard().0, %error, "cannot read record");
            self.state.health().record_error(&error.into());
        })
        .ok()
    }

    fn ok_or_unavailable<T>(&self, read: Result<T, ReadError>) -> Result<T, RequestError> {
        self.ok_or_report(read).ok_or_else(|| ShardError::Unavailable { retry_after_ms: 1_000 }.into())
    }

    /// Proposes a verified command and waits for the result.
    pub async fn propose(&self, invocation: Invocation, deadline: Instant) -> Result<CommitResult, RequestError> {
        // Submitters check the cluster version too, but this node may not have recorded it yet (I25).
        if invocation.command.required_version() > self.identity.cluster_version() {
            return Err(NO_LEADER.into());
        }
        let (reply, decided) = oneshot::channel();
        let delay = deferral::delay_of(self, &invocation.command);
        let proposal = Proposal { invocation, queued_at: Instant::now(), deadline, delay, reply };
        if self.proposals.try_send(proposal).is_err() {
            return Err(queue_error(&self.raft).into());
        }
        match timeout_at(deadline + COMMIT_TIMEOUT, decided).await {
            Ok(Ok(result)) => result,
            // The proposer stopped or timed out, and the command may be in the log.
            Ok(Err(_)) | Err(_) => Err(ShardError::OutcomeUnknown.into()),
        }
    }

    /// ReadIndex: confirms that this replica is the leader and has applied everything committed before the call.
    pub async fn read_index(&self) -> Result<(), RequestError> {
        let audit = Audit::begin(self);
        self.confirm_leadership().await?;
        audit.end(|| Step::ReadConfirmed(self.state.read(|_, live| live.applied)));
        Ok(())
    }

    async fn confirm_leadership(&self) -> Result<(), RequestError> {
        mutant! { if self.lease.skips_read_index(self) { return Ok(()) } }
        self.read_index.confirm().await.map_err(|error| match error {
            Unconfirmed::NotLeader => self.not_leader(),
            Unconfirmed::Unavailable => NO_LEADER.into(),
        })?;
        mutant!(self.lease.record_confirmation());
        Ok(())
    }

    /// Answers a query after a ReadIndex round. Fails unless this replica is the leader.
    pub async fn query_linearizable(&self, query: &Query) -> Result<ReadResult, RequestError> {
        if !self.is_leader() {
            return Err(self.not_leader());
        }
        let span = self.span("raft read");
        span.set_variant("kindred.query", query);
        self.read_index().await.inspect_err(|error| error.record(&span))?;
        if matches!(query, Query::Sessions(_)) {
            self.batch_queue.wait_turn().await;
        }
        let observed = self.run_query(query, 0)?;
        if matches!(&observed.answer, Answer::Ticket(Some(ticket)) if ticket.is_keyless) {
            self.refresh_keys().await?;
            return self.run_query(query, 0);
        }
        Ok(observed)
    }

    /// Reads local state and reports its staleness.
    pub fn query_local(&self, query: &Query) -> Result<ReadResult, RequestError> {
        let Some(age_ms) = self.age_ms() else {
            return Err(NO_LEADER.into());
        };
        mutant!(let age_ms = crate::mutants::zero_leader_age(self, age_ms));
        self.run_query(query, age_ms)
    }

    /// Reads local state if the replica has a live leader, as in [`Self::has_live_leader`].
    pub(crate) fn query_applied(&self, query: &Query) -> Option<ReadResult> {
        self.run_query(query, self.age_ms_ignoring(2).filter(|age_ms| *age_ms < 2 * TICK_INTERVAL_MS)?).ok()
    }

    pub(crate) fn run_query(&self, query: &Query, age_ms: u64) -> Result<ReadResult, RequestError> {
        let keys = self.ticket_keys();
        let result = self.state.read(|view, live| {
            let now_ms = self.state.estimate_time_ms(live);
            let ticket = if let Query::Ticket(id) = query { Some(id) } else { None };
            let answer = Holder(self).read(view, ticket, |view| answer(view, &keys, now_ms, query))?;
            let applied_index = live.applied.map_or(0, |id| id.index);
            Ok(ReadResult { shard: self.shard(), answer, age_ms, shard_time_ms: now_ms, applied_index })
        });
        let observed = self.ok_or_unavailable(result)?;
        Ok(match query {
            Query::Sign { key, encrypted, message } => {
                ReadResult { answer: Answer::Signed(self.keyring.sign(self.home, key, encrypted, message)), ..observed }
            }
            _ => observed,
        })
    }

    /// Upper bound on the state's staleness. `None` if there has been no leader contact since startup.
    pub(crate) fn age_ms(&self) -> Option<u64> {
        self.age_ms_ignoring(0)
    }

    /// Like [`Self::age_ms`], but a leader may have this many `unapplied` committed entries.
    fn age_ms_ignoring(&self, unapplied: u64) -> Option<u64> {
        let ack = QuorumAck::latest(&self.raft);
        let applied_index = self.state.applied_index();
        match ack.and_then(|ack| ack.confirms(applied_index + unapplied)) {
            Some(at) => Some(at_most_ms(at.elapsed())),
            None => self.freshness.age_ms(applied_index),
        }
    }

    /// Records a leader's age, so that the replica still knows it after it has stopped leading.
    fn record_leader_age(&self) {
        let now_ms = self.freshness.now_ms();
        if let Some(at_ms) = self.age_ms().and_then(|age_ms| now_ms.checked_sub(age_ms)) {
            let applied_index = self.state.applied_index();
            self.freshness.record_append(at_ms, applied_index, applied_index);
        }
    }

    /// Whether the replica has caught up with a leader since it started, and so knows its age.
    pub(crate) fn is_readable(&self) -> bool {
        self.age_ms_ignoring(2).is_some()
    }

    /// Whether a leader with a quorum made contact within [`LEADER_CONTACT_MAX_MS`].
    pub fn has_recent_leader_contact(&self) -> bool {
        // A busy leader is often between committing an entry and applying it, which must not make its node unready.
        self.age_ms_ignoring(2).is_some_and(|age_ms| age_ms < LEADER_CONTACT_MAX_MS)
    }

    /// Like [`Self::has_recent_leader_contact`], but within two ticks. Peers are told this, so it has lapsed everywhere
    /// by the time that a node misses its own contact.
    pub(crate) fn has_live_leader(&self) -> bool {
        self.age_ms_ignoring(2).is_some_and(|age_ms| age_ms < 2 * TICK_INTERVAL_MS)
    }

    /// Whether a leader made contact within the last two ticks.
    pub fn has_active_leader(&self) -> bool {
        self.age_ms().is_some_and(|age_ms| age_ms < 2 * TICK_INTERVAL_MS)
    }

    /// Stops Raft and keeps the log and state.
    pub async fn stop(&self) {
        self.proposer.abort();
        let _ = self.raft.shutdown().await;
    }
}

/// Whether this is a signed unlink, which another region may turn into a suspension (docs/design/sharding.md). The
/// client then has that region's nonce, and a leader without a quorum must not keep demanding its own.
fn may_become_suspension(submission: &Submission) -> bool {
    submission.proof.is_some() && matches!(submission.envelope.command, Command::Unlink { .. })
}
