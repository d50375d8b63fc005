//! One replica of one shard: submissions, reads, candidacy and leadership transfer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kindred_core::cluster::membership;
use kindred_core::crypto::ticket_keys::TicketKeys;
use kindred_core::env::Env;
use kindred_core::id::{ClusterId, RegionIndex, ShardId};
use kindred_core::limits::{PROPOSALS_QUEUED_MAX, PROPOSE_WITHIN_MS_MAX, TICK_INTERVAL_MS};
use kindred_core::model::Rejection;
use kindred_core::state_machine::admit::{AdmissionContext, examine};
use kindred_core::state_machine::command::{Command, Envelope, Submission};
use kindred_core::state_machine::outcome::CommitResult;
use kindred_core::state_machine::query::{Answer, Query, answer};
use kindred_core::state_machine::state::{Key, ReadError, Record, View as _};
use kindred_wire::routing::bulk_throttle::BulkThrottle;
use kindred_wire::shards::{ReadResult, ShardError};
use kindred_wire::trace::Span;
use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver as _;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use crate::cluster::identity::Identity;
use crate::cluster::membership::JoinQueue;
use crate::error::{Error, NO_LEADER, RequestError};
use crate::host::batch_verifier::BatchVerifier;
use crate::host::disk_space::DiskSpace;
use crate::host::region_keys::Keyring;
use crate::raft::election::{ALIVE_WITHIN, ElectionTimer};
use crate::raft::freshness::Freshness;
use crate::raft::log_store::LogStore;
use crate::raft::network::{Network, leader_age_ms};
use crate::raft::proposer::{Proposal, Proposer};
use crate::raft::read_index::{ReadIndex, Unconfirmed};
use crate::raft::snapshot::SnapshotReceiver;
use crate::raft::state_machine::{Raft, StateMachine};
use crate::raft::types::Member;
use crate::state::State;
use crate::transport::client::{CallError, PeerPool};
use crate::transport::frames::{Frame, Kind};

/// A proposal that has not committed this long after its deadline is reported as having an unknown outcome.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Staleness at which a replica has lost contact with its leader. Spans several election timeouts.
const LEADER_CONTACT_MAX_MS: u64 = 5_000;
/// Timeout for asking a voter whether it would accept leadership.
const WOULD_LEAD_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum lag, in entries, of a leadership transfer target.
const TRANSFER_LAG_MAX: u64 = 16;

pub struct Replica {
    /// The Raft id of this replica. It is random and never reused.
    pub id: u64,
    pub raft: Raft,
    pub state: Arc<State>,
    pub freshness: Freshness,
    pub election_timer: ElectionTimer,
    pub snapshot_receiver: SnapshotReceiver,
    pub(crate) join_queue: JoinQueue,
    home: Option<RegionIndex>,
    stepping_down: AtomicBool,
    /// Throttles bulk session reads, since one ReadIndex round wakes all waiters at once.
    bulk_throttle: BulkThrottle,
    cluster: ClusterId,
    keyring: Arc<Keyring>,
    identity: Arc<Identity>,
    disk_space: Arc<DiskSpace>,
    read_index: ReadIndex,
    proposals: mpsc::Sender<Proposal>,
    proposer: tokio::task::JoinHandle<()>,
    verifier: BatchVerifier,
    #[cfg(kindred_mutants)]
    confirmed: parking_lot::Mutex<Option<Instant>>,
    #[cfg(kindred_mutants)]
    peers: Arc<PeerPool>,
}

/// A voter as a potential leadership transfer target.
struct Candidate {
    id: u64,
    member: Member,
    matched: u64,
    is_eligible: bool,
}

pub struct ReplicaParts {
    pub id: u64,
    /// The shard's home region; `None` for the directory shard.
    pub home: Option<RegionIndex>,
    pub cluster: ClusterId,
    pub(crate) keyring: Arc<Keyring>,
    pub env: Env,
    pub log: LogStore,
    pub state: Arc<State>,
    pub identity: Arc<Identity>,
    pub(crate) disk_space: Arc<DiskSpace>,
    pub verifier: BatchVerifier,
}

impl Replica {
    pub async fn start(parts: ReplicaParts, config: Arc<openraft::Config>, network: Network) -> Result<Self, Error> {
        let machine = StateMachine::new(parts.state.clone());
        #[cfg(kindred_mutants)]
        let peers = network.peers.clone();
        let (raft_cell, is_proposing) = (network.raft.clone(), network.is_proposing.clone());
        let started = Raft::new(parts.id, config, network, parts.log, machine).await;
        let raft: Raft = started.map_err(|error| Error::Raft(error.to_string()))?;
        let _ = raft_cell.set(raft.clone());
        let (proposals, queue) = mpsc::channel(PROPOSALS_QUEUED_MAX);
        let proposer =
            Proposer::new(raft.clone(), parts.state.clone(), parts.env.clone(), parts.identity.clone(), is_proposing);
        Ok(Self {
            id: parts.id,
            read_index: ReadIndex::of(raft.clone()),
            raft,
            freshness: Freshness::new(parts.env.clone()),
            election_timer: ElectionTimer::default(),
            snapshot_receiver: SnapshotReceiver::default(),
            join_queue: JoinQueue::default(),
            home: parts.home,
            stepping_down: AtomicBool::new(false),
            bulk_throttle: BulkThrottle::default(),
            cluster: parts.cluster,
            keyring: parts.keyring,
            identity: parts.identity,
            disk_space: parts.disk_space,
            state: parts.state,
            proposals,
            proposer: tokio::spawn(proposer.run(queue)),
            verifier: parts.verifier,
            #[cfg(kindred_mutants)]
            confirmed: parking_lot::Mutex::default(),
            #[cfg(kindred_mutants)]
            peers,
        })
    }

    pub fn shard(&self) -> ShardId {
        self.state.shard
    }

    /// The shard's home region; `None` for the directory shard.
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
        let envelope = match self.admit(submission).await? {
            Ok(envelope) => envelope,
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
                match Box::pin(self.admit(submission)).await? {
                    Ok(envelope) => envelope,
                    Err(committed) => return Ok(committed),
                }
            }
        };
        // Internal commands bypass this check, because ticks are what frees space.
        if !self.disk_space.admits(&envelope.command) {
            return Err(ShardError::DiskFull.into());
        }
        let span = self.span("raft commit");
        span.set_variant("kindred.command", &envelope.command);
        let committed = self.propose(envelope, deadline).await.inspect_err(|error| error.record(&span))?;
        span.set_number("kindred.log_index", committed.log_index);
        let nonce = self.admission_context(&self.ticket_keys(), committed.shard_time_ms).next_nonce(submission);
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
        let (keys, found) = (self.ticket_keys(), self.state.read(|view, _| view.get(&Key::Ticket(*ticket))));
        matches!(found, Ok(Some(Record::Ticket(ticket))) if keys.is_key_removed(&ticket))
    }

    /// Reloads the region keys. Call this before reporting a key as removed, since the local copy may be stale.
    async fn refresh_keys(&self) -> Result<(), RequestError> {
        if Box::pin(self.keyring.refresh()).await { Ok(()) } else { Err(NO_LEADER.into()) }
    }

    fn admission_context<'a>(&'a self, keys: &'a TicketKeys, now_ms: u64) -> AdmissionContext<'a> {
        AdmissionContext { cluster: &self.cluster, shard: self.shard(), keys, now_ms }
    }

    /// Checks a submission and returns the command to propose, or a stored reply or rejection. No lock is held while
    /// verifying signatures; `apply` rechecks anything that changed meanwhile.
    async fn admit(&self, submission: &Submission) -> Result<Result<Envelope, CommitResult>, RequestError> {
        let keys = self.ticket_keys();
        let examined = self.state.read(|view, live| {
            let context = self.admission_context(&keys, self.state.estimate_time_ms(live));
            examine(view, &context, submission)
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
    pub async fn propose(&self, envelope: Envelope, deadline: Instant) -> Result<CommitResult, RequestError> {
        // Submitters check the cluster version too, but this node may not have recorded it yet (I25).
        if envelope.command.required_version() > self.identity.cluster_version() {
            return Err(NO_LEADER.into());
        }
        let (reply, decided) = oneshot::channel();
        let proposal = Proposal { envelope, deadline, reply };
        if self.proposals.try_send(proposal).is_err() {
            metrics::counter!(crate::metrics::PROPOSALS_SHED).increment(1);
            return Err(ShardError::Overloaded { retry_after_ms: 100 }.into());
        }
        match timeout_at(deadline + COMMIT_TIMEOUT, decided).await {
            Ok(Ok(result)) => result,
            // The proposer stopped or timed out, and the command may be in the log.
            Ok(Err(_)) | Err(_) => Err(ShardError::OutcomeUnknown.into()),
        }
    }

    /// ReadIndex: confirms that this replica is the leader and has applied everything committed before the call.
    pub async fn read_index(&self) -> Result<(), RequestError> {
        #[cfg(kindred_mutants)]
        if self.mutant_skips_read_index() {
            return Ok(());
        }
        self.read_index.confirm().await.map_err(|error| match error {
            Unconfirmed::NotLeader => self.not_leader(),
            Unconfirmed::Unavailable => NO_LEADER.into(),
        })?;
        #[cfg(kindred_mutants)]
        self.confirmed.lock().replace(Instant::now());
        Ok(())
    }

    #[cfg(kindred_mutants)]
    fn mutant_skips_read_index(&self) -> bool {
        let before = *self.confirmed.lock();
        let is_recent = before.is_some_and(|at| at.elapsed() < Duration::from_secs(5));
        let trusts = kindred_core::mutants::is("read-from-role")
            || (kindred_core::mutants::is("read-index-reused") && is_recent)
            || (kindred_core::mutants::is("lease-read-in-transfer") && self.mutant_has_lease())
            || (kindred_core::mutants::is("lease-from-reply") && self.mutant_has_lease_from_replies());
        trusts && self.is_leader()
    }

    /// Mutant: a read lease that ignores leadership transfers.
    #[cfg(kindred_mutants)]
    fn mutant_has_lease(&self) -> bool {
        leader_age_ms(&self.raft).is_some_and(|age_ms| age_ms < self.raft.config().election_timeout_max)
    }

    /// Mutant: a read lease measured from when responses arrived instead of when requests were sent.
    #[cfg(kindred_mutants)]
    fn mutant_has_lease_from_replies(&self) -> bool {
        let lease = Duration::from_millis(self.raft.config().election_timeout_max);
        let followed_at = |c: &Candidate| self.peers.get(&c.member.name)?.append_acked_at(self.shard().0);
        let candidates = self.candidates();
        let follows = |c: &&Candidate| c.id == self.id || followed_at(c).is_some_and(|at| at.elapsed() < lease);
        candidates.iter().filter(follows).count() * 2 > candidates.len()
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
            self.bulk_throttle.wait_turn().await;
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
        #[cfg(kindred_mutants)]
        let age_ms = if self.is_leader() && kindred_core::mutants::is("leader-age-is-zero") { 0 } else { age_ms };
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
            let answer = answer(view, &keys, now_ms, query)?;
            let applied_index = live.applied.map_or(0, |id| id.index);
            Ok(ReadResult { shard: self.shard(), answer, age_ms, shard_time_ms: now_ms, applied_index })
        });
        let observed = self.ok_or_unavailable(result)?;
        Ok(match query {
            Query::Sign { key, encrypted, message } => ReadResult {
                answer: Answer::Signed(self.keyring.sign(self.home, (key, encrypted), message)),
                ..observed
            },
            _ => observed,
        })
    }

    /// Upper bound on the state's staleness. `None` if there has been no leader contact since startup.
    pub(crate) fn age_ms(&self) -> Option<u64> {
        self.age_ms_ignoring(0)
    }

    /// Like [`Self::age_ms`], but a leader may have this many `unapplied` committed entries.
    fn age_ms_ignoring(&self, unapplied: u64) -> Option<u64> {
        let metrics = self.raft.metrics();
        let leads_and_applied = {
            let metrics = metrics.borrow_watched();
            // A new leader does not know all acknowledged writes until it commits an entry in its own term.
            let committed = metrics.local_committed.filter(|id| id.leader_id.term == metrics.current_term);
            metrics.current_leader == Some(self.id)
                && committed.is_some_and(|committed| self.state.applied_index() + unapplied >= committed.index)
        };
        match leads_and_applied {
            true => leader_age_ms(&self.raft),
            false => self.freshness.age_ms(self.state.applied_index()),
        }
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

    /// Whether the replica is giving up leadership and refusing it, because the node is shutting down.
    pub fn is_stepping_down(&self) -> bool {
        self.stepping_down.load(Ordering::Relaxed)
    }

    /// Whether this node is so low on disk space that it avoids leading.
    pub(crate) fn is_short_of_disk(&self) -> bool {
        #[cfg(kindred_mutants)]
        if kindred_core::mutants::is("leader-keeps-a-full-disk") {
            return false;
        }
        self.disk_space.is_low()
    }

    /// Whether this node can decrypt the region keys, which a leader needs to verify proofs.
    pub fn may_lead(&self) -> bool {
        self.keyring.may_lead(self.home)
    }

    /// Whether the ticket keys are loaded. Always true for a replica that does not need them to lead.
    pub fn has_keys(&self) -> bool {
        let needs_keys = self.home.is_some() && (self.is_leader() || self.may_lead());
        !needs_keys || self.ticket_keys().active().is_some()
    }

    /// Whether a leader made contact within the last two ticks.
    pub fn has_active_leader(&self) -> bool {
        self.age_ms().is_some_and(|age_ms| age_ms < 2 * TICK_INTERVAL_MS)
    }

    /// Whether this replica campaigns as soon as its shard needs a leader.
    pub(crate) fn wants_to_lead(&self) -> bool {
        !self.is_stepping_down() && self.may_lead() && !self.is_short_of_disk()
    }

    /// Enables or disables campaigning. A replica that lacks the region keys or disk space campaigns only if the shard
    /// `is_leaderless`, since it may be the only one with an up-to-date log. It then catches the others up and
    /// transfers leadership ([`crate::cluster::membership`]).
    pub fn update_candidacy(&self, is_leaderless: bool) {
        let campaigns = self.wants_to_lead() || (is_leaderless && !self.is_stepping_down());
        self.raft.runtime_config().elect(campaigns);
    }

    /// Transfers leadership to the first of these voters that is alive, caught up and willing. False if there is none.
    pub(crate) async fn transfer_leadership_to(&self, peers: &PeerPool, to: &[u64]) -> bool {
        let candidates = self.candidates();
        for candidate in to.iter().filter_map(|id| candidates.iter().find(|c| c.id == *id && c.is_eligible)) {
            if self.is_leader() && self.would_lead(peers, candidate).await {
                tracing::info!(shard = self.shard().0, to = candidate.member.name, "transferring leadership");
                return self.raft.trigger().transfer_leader(candidate.id).await.is_ok();
            }
        }
        false
    }

    fn candidates(&self) -> Vec<Candidate> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let candidate = |id: u64| {
            let acked = metrics.heartbeat.as_ref().and_then(|acked| acked.get(&id).copied().flatten());
            let matched = metrics.replication.as_ref().and_then(|progress| progress.get(&id).copied().flatten());
            let matched = matched.map_or(0, |id| id.index);
            let is_alive = acked.is_some_and(|at| (*at).elapsed() < ALIVE_WITHIN);
            let is_eligible = is_alive && matched + TRANSFER_LAG_MAX >= metrics.last_log_index.unwrap_or(0);
            Some(Candidate { id, member: membership.get_node(&id)?.clone(), matched, is_eligible })
        };
        membership.voter_ids().filter_map(candidate).collect()
    }

    /// Whether the candidate would accept leadership. openraft cannot cancel a transfer, so a refused one would leave
    /// the shard unavailable until the next election.
    async fn would_lead(&self, peers: &PeerPool, candidate: &Candidate) -> bool {
        self.ask_to_lead(peers, &candidate.member.name, candidate.id).await.is_ok()
    }

    /// Asks a replica whether it would accept leadership. A refusal is [`CallError::Peer`].
    pub(crate) async fn ask_to_lead(&self, peers: &PeerPool, node: &str, id: u64) -> Result<(), CallError> {
        let connection = peers.get(node).ok_or(CallError::NotSent)?;
        let frame = Frame::request(self.shard().0, id, Kind::WouldLead, bytes::Bytes::new());
        connection.call(frame, WOULD_LEAD_TIMEOUT).await.map(drop)
    }

    /// Whether a majority of voters, including this leader, is alive and caught up without replica `id`.
    pub fn has_quorum_without(&self, id: u64) -> bool {
        let candidates = self.candidates();
        // Learners do not count toward the quorum.
        let voters = candidates.len();
        let eligible = candidates.iter().filter(|c| c.id != id && (c.is_eligible || c.id == self.id)).count();
        self.is_leader() && id != self.id && eligible > voters / 2
    }

    /// Stops campaigning and transfers leadership to an eligible voter, preferring the home region. Returns true once
    /// another replica leads, or if this one was not the leader.
    pub async fn step_down(&self, peers: &PeerPool, time_limit: Duration) -> bool {
        self.stepping_down.store(true, Ordering::Relaxed);
        self.raft.runtime_config().elect(false);
        if !self.is_leader() {
            return true;
        }
        let mut others: Vec<_> = self.candidates().into_iter().filter(|c| c.id != self.id && c.is_eligible).collect();
        let is_home = |c: &Candidate| self.home.is_some_and(|home| c.member.region == home.0);
        others.sort_by_key(|c| std::cmp::Reverse((is_home(c), c.matched)));
        for candidate in others {
            if self.would_lead(peers, &candidate).await
                && self.raft.trigger().transfer_leader(candidate.id).await.is_ok()
            {
                return self.wait_for_new_leader(time_limit).await;
            }
        }
        false
    }

    /// Waits until another replica is the leader. Returns false on timeout.
    pub(crate) async fn wait_for_new_leader(&self, time_limit: Duration) -> bool {
        let mut metrics = self.raft.metrics();
        let elected = async {
            while metrics.borrow_watched().current_leader.is_none_or(|leader| leader == self.id) {
                if metrics.changed().await.is_err() {
                    return false;
                }
            }
            true
        };
        timeout(time_limit, elected).await.unwrap_or(false)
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
