//! One replica: its Raft, its state, and what a leader does with submissions and reads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kindred_core::admit::{Gate, examine};
use kindred_core::command::{Answer, Command, Committed, Envelope, Query, Submission};
use kindred_core::env::Env;
use kindred_core::id::{ClusterId, RegionIndex, ShardId};
use kindred_core::limits::{PROPOSALS_QUEUED_MAX, PROPOSE_WITHIN_MS_MAX, TICK_INTERVAL_MS};
use kindred_core::model::Rejection;
use kindred_core::query::answer;
use kindred_core::state::{Key, ReadError, Record, View as _};
use kindred_core::ticket_keys::TicketKeys;
use kindred_wire::shards::{Observed, ShardError};
use kindred_wire::turnstile::Turnstile;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::{Instant as _, ReadPolicy};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

use crate::frames::{Frame, Kind};
use crate::freshness::Freshness;
use crate::link::{CallError, Links};
use crate::log_store::LogStore;
use crate::members::Places;
use crate::network::leader_age_ms;
use crate::proposer::{Proposal, Proposer};
use crate::pulse::Pulse;
use crate::region_keys::Keyring;
use crate::snapshot::Receiver;
use crate::state::State;
use crate::types::{Member, Raft, Types};
use crate::verifier::Verifier;

/// A proposed command that is not decided after this long has an unknown outcome for its caller.
const DECIDE_WITHIN: Duration = Duration::from_secs(5);
/// A read index that a quorum has not confirmed after this long is given up.
const READ_WITHIN: Duration = Duration::from_secs(2);
/// A voter that acknowledged a heartbeat within this time may be given leadership.
pub(crate) const ALIVE_WITHIN: Duration = Duration::from_secs(1);
/// A replica whose state may be older than this is out of touch; several elections fit in.
const IN_TOUCH_MS: u64 = 5_000;
/// A voter is asked for so long whether it would lead.
const ASK_WITHIN: Duration = Duration::from_millis(500);
/// A voter this many entries behind, at most, may be given leadership.
const BEHIND_MAX: u64 = 16;
/// Hint for callers while a shard has no leader.
pub const NO_LEADER_RETRY_MS: u64 = 150;

/// Why a replica did not answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal {
    /// It does not lead; nothing happened. Names who leads, if known.
    NotLeader(Option<String>),
    /// Anything else.
    Shard(ShardError),
}

impl From<ShardError> for Refusal {
    fn from(error: ShardError) -> Self {
        Self::Shard(error)
    }
}

/// One replica of one shard.
pub struct Replica {
    /// Its random id; never reused.
    pub id: u64,
    /// Its consensus.
    pub raft: Raft,
    /// Its state.
    pub state: Arc<State>,
    /// What it knows of how old its state is.
    pub freshness: Freshness,
    /// When it last heard of a leader, for the clock that all replicas of a node share.
    pub pulse: Pulse,
    /// Where snapshots from other replicas arrive.
    pub receiver: Receiver,
    /// What it is asked for while it leads.
    pub(crate) places: Places,
    home: Option<RegionIndex>,
    stepping_down: AtomicBool,
    /// For reads of many sessions: one confirmation wakes all that wait.
    bulk: Turnstile,
    cluster: ClusterId,
    keyring: Arc<Keyring>,
    full: Arc<AtomicBool>,
    proposals: mpsc::Sender<Proposal>,
    proposer: tokio::task::JoinHandle<()>,
    verifier: Verifier,
    #[cfg(kindred_mutants)]
    confirmed: std::sync::Mutex<Option<Instant>>,
    #[cfg(kindred_mutants)]
    links: Arc<Links>,
}

/// A voter, as the leader sees it.
struct Candidate {
    id: u64,
    member: Member,
    matched: u64,
    is_fit: bool,
}

/// What a replica is made of.
pub struct Parts {
    /// Its id.
    pub id: u64,
    /// The shard's home; none for the directory.
    pub home: Option<RegionIndex>,
    /// Its cluster.
    pub cluster: ClusterId,
    /// The keys of the regions that this node may have.
    pub(crate) keyring: Arc<Keyring>,
    /// Time and chance.
    pub env: Env,
    /// Its log.
    pub log: LogStore,
    /// Its state.
    pub state: Arc<State>,
    /// Raised while the node's disk has too little space for writes.
    pub full: Arc<AtomicBool>,
    /// The node's verifier of signatures.
    pub verifier: Verifier,
}

impl Replica {
    /// Starts it over its stored log and state.
    pub async fn start(
        parts: Parts,
        config: Arc<openraft::Config>,
        network: crate::network::Network,
    ) -> Result<Self, crate::error::Error> {
        let machine = crate::machine::Machine::new(parts.state.clone());
        #[cfg(kindred_mutants)]
        let links = network.links.clone();
        let itself = network.raft.clone();
        let started = Raft::new(parts.id, config, network, parts.log, machine).await;
        let raft: Raft = started.map_err(|error| crate::error::Error::Raft(error.to_string()))?;
        let _ = itself.set(raft.clone());
        let (proposals, queue) = mpsc::channel(PROPOSALS_QUEUED_MAX);
        let proposer = Proposer::new(raft.clone(), parts.state.clone(), parts.env.clone());
        Ok(Self {
            id: parts.id,
            raft,
            freshness: Freshness::new(parts.env.clone()),
            pulse: Pulse::default(),
            receiver: Receiver::default(),
            places: Places::default(),
            home: parts.home,
            stepping_down: AtomicBool::new(false),
            bulk: Turnstile::default(),
            cluster: parts.cluster,
            keyring: parts.keyring,
            full: parts.full,
            state: parts.state,
            proposals,
            proposer: tokio::spawn(proposer.run(queue)),
            verifier: parts.verifier,
            #[cfg(kindred_mutants)]
            confirmed: std::sync::Mutex::default(),
            #[cfg(kindred_mutants)]
            links,
        })
    }

    /// The shard.
    pub fn shard(&self) -> ShardId {
        self.state.shard
    }

    /// Its home; none for the directory.
    pub fn home(&self) -> Option<RegionIndex> {
        self.home
    }

    /// Name of the node that leads the shard, as far as this replica knows.
    pub fn leader(&self) -> Option<String> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        if metrics.running_state.is_err() {
            return None;
        }
        let leader = metrics.current_leader?;
        metrics.membership_config.membership().get_node(&leader).map(|member| member.name.clone())
    }

    /// True while this replica believes that it leads.
    pub fn leads(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.running_state.is_ok() && metrics.current_leader == Some(self.id) && metrics.state.is_leader()
    }

    /// The latest term that it knows of.
    pub fn term(&self) -> u64 {
        let metrics = self.raft.metrics();
        metrics.borrow_watched().current_term
    }

    /// Why it stopped; none while it runs.
    pub fn stopped(&self) -> Option<String> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.running_state.as_ref().err().map(ToString::to_string)
    }

    fn not_leader(&self) -> Refusal {
        Refusal::NotLeader(self.leader())
    }

    /// Verifies, proposes, and waits for the decision.
    pub async fn submit(&self, submission: &Submission) -> Result<Committed, Refusal> {
        if !self.leads() {
            return Err(self.not_leader());
        }
        // Without the region's keys nobody here can tell whether a nonce is good; another replica can.
        if submission.proof.is_some() && self.ticket_keys().present().is_none() {
            return Err(ShardError::Unavailable { retry_after_ms: NO_LEADER_RETRY_MS }.into());
        }
        let within = Duration::from_millis(submission.propose_within_ms.min(PROPOSE_WITHIN_MS_MAX));
        let deadline = Instant::now() + within;
        let envelope = match self.admit(submission).await? {
            Ok(envelope) => envelope,
            // A kept answer stands, and "wrong shard" decides nothing.
            Err(kept) if kept.log_index > 0 || matches!(kept.reply, Err(Rejection::WrongShard)) => return Ok(kept),
            // It decides nothing, and whoever sends the same again with a good nonce is answered from the present state.
            Err(stale) if matches!(stale.reply, Err(Rejection::NonceStale { .. })) && !may_be_held(submission) => {
                return Ok(stale);
            }
            Err(_) => {
                // What was refused was refused on what is applied here; make sure that this is the present.
                self.confirm().await?;
                if self.misses_key(&submission.envelope.command) {
                    self.learn_keys().await?;
                }
                match self.admit(submission).await? {
                    Ok(envelope) => envelope,
                    Err(committed) => return Ok(committed),
                }
            }
        };
        // The cluster's own bookkeeping goes on: ticks are what frees space.
        if self.full.load(Ordering::Relaxed) {
            return Err(ShardError::DiskFull.into());
        }
        let committed = self.propose(envelope, deadline).await?;
        let nonce = self.gate(&self.ticket_keys(), committed.shard_time_ms).next_nonce(submission);
        Ok(Committed { nonce, ..committed })
    }

    fn ticket_keys(&self) -> Arc<TicketKeys> {
        self.keyring.tickets(self.home)
    }

    /// True if what somebody has read off a screen follows from a key that is not here.
    fn misses_key(&self, command: &Command) -> bool {
        let (Command::Scan { ticket, .. } | Command::ScanCode { ticket, .. }) = command else { return false };
        let (keys, found) = (self.ticket_keys(), self.state.read(|view, _| view.get(&Key::Ticket(*ticket))));
        matches!(found, Ok(Some(Record::Ticket(ticket))) if keys.lost(&ticket))
    }

    /// Before anybody is told that a key is gone: it may only be newer than what is known here.
    async fn learn_keys(&self) -> Result<(), Refusal> {
        let unavailable = ShardError::Unavailable { retry_after_ms: NO_LEADER_RETRY_MS };
        if self.keyring.learn().await { Ok(()) } else { Err(unavailable.into()) }
    }

    fn gate<'a>(&'a self, keys: &'a TicketKeys, now_ms: u64) -> Gate<'a> {
        Gate { cluster: &self.cluster, shard: self.shard(), keys, now_ms }
    }

    /// Nothing is locked while signatures are verified; what an entry has changed meanwhile `apply` sees.
    async fn admit(&self, submission: &Submission) -> Result<Result<Envelope, Committed>, Refusal> {
        let keys = self.ticket_keys();
        let examined = self.state.read(|view, live| {
            let gate = self.gate(&keys, self.state.estimate(live));
            examine(view, &gate, submission)
        });
        Ok(match self.readable(examined)? {
            Ok(pending) => {
                let hold = self.verifier.hold(pending.signatures()).await;
                pending.decide(&hold).map_err(|refused| *refused)
            }
            Err(kept) => Err(kept),
        })
    }

    /// What was read; nothing, and a note of why, if it could not be.
    pub fn noted<T>(&self, read: Result<T, ReadError>) -> Option<T> {
        match read {
            Ok(read) => Some(read),
            Err(error) => {
                tracing::error!(shard = self.shard().0, %error, "a record cannot be read");
                self.state.health().note(&error.into());
                None
            }
        }
    }

    fn readable<T>(&self, read: Result<T, ReadError>) -> Result<T, Refusal> {
        self.noted(read).ok_or_else(|| ShardError::Unavailable { retry_after_ms: 1_000 }.into())
    }

    /// Proposes a verified command and waits for its decision.
    pub async fn propose(&self, envelope: Envelope, deadline: Instant) -> Result<Committed, Refusal> {
        let (reply, decided) = oneshot::channel();
        let proposal = Proposal { envelope, deadline, reply };
        if self.proposals.try_send(proposal).is_err() {
            metrics::counter!(crate::metrics::PROPOSALS_SHED).increment(1);
            return Err(ShardError::Overloaded { retry_after_ms: 100 }.into());
        }
        let wait = deadline.saturating_duration_since(Instant::now()) + DECIDE_WITHIN;
        match timeout(wait, decided).await {
            Ok(Ok(result)) => result,
            // The proposer is gone with it, or has not answered: it may be in the log.
            Ok(Err(_)) | Err(_) => Err(ShardError::OutcomeUnknown.into()),
        }
    }

    /// Confirms by a read index that this replica leads and has applied all that was decided before.
    pub async fn confirm(&self) -> Result<(), Refusal> {
        #[cfg(kindred_mutants)]
        if self.is_confirmed_by_mistake() {
            return Ok(());
        }
        let confirmed = timeout(READ_WITHIN, async {
            let linearizer = self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await?;
            Ok(linearizer.await_ready(&self.raft).await)
        });
        match confirmed.await {
            Ok(Ok(Ok(_))) => {
                #[cfg(kindred_mutants)]
                self.confirmed.lock().unwrap_or_else(std::sync::PoisonError::into_inner).replace(Instant::now());
                Ok(())
            }
            Ok(Err(error)) => {
                let error: RaftError<Types, openraft::errors::LinearizableReadError<Types>> = error;
                match error.forward_to_leader() {
                    Some(_) => Err(self.not_leader()),
                    None => Err(ShardError::Unavailable { retry_after_ms: NO_LEADER_RETRY_MS }.into()),
                }
            }
            Ok(Ok(Err(_))) | Err(_) => Err(ShardError::Unavailable { retry_after_ms: NO_LEADER_RETRY_MS }.into()),
        }
    }

    #[cfg(kindred_mutants)]
    fn is_confirmed_by_mistake(&self) -> bool {
        let before = *self.confirmed.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let is_recent = before.is_some_and(|at| at.elapsed() < Duration::from_secs(5));
        let trusts = kindred_core::mutants::is("read-from-role")
            || (kindred_core::mutants::is("read-index-reused") && is_recent)
            || (kindred_core::mutants::is("lease-read-in-transfer") && self.has_lease_by_mistake())
            || (kindred_core::mutants::is("lease-from-reply") && self.has_lease_from_replies());
        trusts && self.leads()
    }

    /// A lease by which a leader may read that nobody else can lead by now; but it may have asked somebody to.
    #[cfg(kindred_mutants)]
    fn has_lease_by_mistake(&self) -> bool {
        leader_age_ms(&self.raft).is_some_and(|age_ms| age_ms < self.raft.config().election_timeout_max)
    }

    /// A lease as long as followers wait for their leader; but they wait from when they were asked, not from when their answers came.
    #[cfg(kindred_mutants)]
    fn has_lease_from_replies(&self) -> bool {
        let lease = Duration::from_millis(self.raft.config().election_timeout_max);
        let followed_at = |c: &Candidate| self.links.get(&c.member.name)?.followed_at(self.shard().0);
        let candidates = self.candidates();
        let follows = |c: &&Candidate| c.id == self.id || followed_at(c).is_some_and(|at| at.elapsed() < lease);
        candidates.iter().filter(follows).count() * 2 > candidates.len()
    }

    /// A read that sees everything decided before it was asked. Leader only.
    pub async fn query_linearizable(&self, query: &Query) -> Result<Observed, Refusal> {
        if !self.leads() {
            return Err(self.not_leader());
        }
        self.confirm().await?;
        if matches!(query, Query::Sessions(_)) {
            self.bulk.pass().await;
        }
        let observed = self.look(query, 0)?;
        if matches!(&observed.answer, Answer::Ticket(Some(ticket)) if ticket.is_keyless) {
            self.learn_keys().await?;
            return self.look(query, 0);
        }
        Ok(observed)
    }

    /// A read of what this replica has, with its age.
    pub fn query_local(&self, query: &Query) -> Result<Observed, Refusal> {
        let Some(age_ms) = self.age_ms() else {
            return Err(ShardError::Unavailable { retry_after_ms: NO_LEADER_RETRY_MS }.into());
        };
        self.look(query, age_ms)
    }

    fn look(&self, query: &Query, age_ms: u64) -> Result<Observed, Refusal> {
        let keys = self.ticket_keys();
        let looked = self.state.read(|view, live| {
            let now_ms = self.state.estimate(live);
            let answer = answer(view, &keys, now_ms, query)?;
            let applied_index = live.applied.map_or(0, |id| id.index);
            Ok(Observed { shard: self.shard(), answer, age_ms, shard_time_ms: now_ms, applied_index })
        });
        let observed = self.readable(looked)?;
        Ok(match query {
            Query::Sign { key, sealed, message } => {
                Observed { answer: Answer::Signed(self.keyring.sign(self.home, (key, sealed), message)), ..observed }
            }
            _ => observed,
        })
    }

    /// How old the state may be; none if this replica has never heard from a leader since it started.
    fn age_ms(&self) -> Option<u64> {
        let metrics = self.raft.metrics();
        let leads_and_applied = {
            let metrics = metrics.borrow_watched();
            // Before a new leader has committed an entry of its own term it does not know what was acknowledged before it.
            let committed = metrics.local_committed.filter(|id| id.leader_id.term == metrics.current_term);
            metrics.current_leader == Some(self.id)
                && committed.is_some_and(|committed| self.state.applied_index() >= committed.index)
        };
        match leads_and_applied {
            true => leader_age_ms(&self.raft),
            false => self.freshness.age_ms(self.state.applied_index()),
        }
    }

    /// True if a leader with a quorum was heard of lately.
    pub fn is_in_touch(&self) -> bool {
        self.age_ms().is_some_and(|age_ms| age_ms < IN_TOUCH_MS)
    }

    /// True once this node gives leadership away and takes none.
    pub fn is_stepping_down(&self) -> bool {
        self.stepping_down.load(Ordering::Relaxed)
    }

    /// True if this node has the keys of the shard's region, without which a leader can take no proof.
    pub fn may_lead(&self) -> bool {
        self.keyring.may_lead(self.home)
    }

    /// True unless this replica would have to judge proofs, now or at the next election, and cannot yet.
    pub fn has_keys(&self) -> bool {
        let is_concerned = self.home.is_some() && (self.leads() || self.may_lead());
        !is_concerned || self.ticket_keys().present().is_some()
    }

    /// True if a leader was heard of since about the last tick.
    pub fn hears_a_leader(&self) -> bool {
        self.age_ms().is_some_and(|age_ms| age_ms < 2 * TICK_INTERVAL_MS)
    }

    /// Whoever may not lead stands for no election, unless the shard is `orphaned`: then it may have what the others lack to be
    /// elected. It fills them, and gives leadership away ([`crate::members`]).
    pub fn stand(&self, is_orphaned: bool) {
        let stands = !self.is_stepping_down() && (is_orphaned || self.may_lead());
        self.raft.runtime_config().elect(stands);
    }

    /// Gives leadership to the first of these voters that is alive, not behind, and willing. False if there is none.
    pub(crate) async fn give_leadership(&self, links: &Links, to: &[u64]) -> bool {
        let candidates = self.candidates();
        for candidate in to.iter().filter_map(|id| candidates.iter().find(|c| c.id == *id && c.is_fit)) {
            if self.leads() && self.would_lead(links, candidate).await {
                tracing::info!(shard = self.shard().0, to = candidate.member.name, "giving leadership away");
                return self.raft.trigger().transfer_leader(candidate.id).await.is_ok();
            }
        }
        false
    }

    /// All voters, as the leader sees them.
    fn candidates(&self) -> Vec<Candidate> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let candidate = |id: u64| {
            let acked = metrics.heartbeat.as_ref().and_then(|acked| acked.get(&id).copied().flatten());
            let matched = metrics.replication.as_ref().and_then(|progress| progress.get(&id).copied().flatten());
            let matched = matched.map_or(0, |id| id.index);
            let is_alive = acked.is_some_and(|at| (*at).elapsed() < ALIVE_WITHIN);
            let is_fit = is_alive && matched + BEHIND_MAX >= metrics.last_log_index.unwrap_or(0);
            Some(Candidate { id, member: membership.get_node(&id)?.clone(), matched, is_fit })
        };
        membership.voter_ids().filter_map(candidate).collect()
    }

    /// openraft cannot take a transfer back: a leader whose successor refuses leads nothing until it is deposed. So the
    /// successor is asked first.
    async fn would_lead(&self, links: &Links, candidate: &Candidate) -> bool {
        self.ask_to_lead(links, &candidate.member.name, candidate.id).await.is_ok()
    }

    /// Asks the replica of that id, on that node, whether it would lead. An answer that it gives itself is [`CallError::Failed`].
    pub(crate) async fn ask_to_lead(&self, links: &Links, node: &str, id: u64) -> Result<(), CallError> {
        let link = links.get(node).ok_or(CallError::NotSent)?;
        let frame = Frame::request(self.shard().0, id, Kind::WouldLead, bytes::Bytes::new());
        link.call(frame, ASK_WITHIN).await.map(drop)
    }

    /// True if a majority of the voters, this leader among them, is alive and not behind without that replica.
    pub fn is_well_without(&self, id: u64) -> bool {
        let candidates = self.candidates();
        // One that does not vote is missed by nobody.
        let voters = candidates.len();
        let fit = candidates.iter().filter(|c| c.id != id && (c.is_fit || c.id == self.id)).count();
        self.leads() && id != self.id && fit > voters / 2
    }

    /// Hands leadership to a voter that is alive and willing, one at home if there is one; true once another replica
    /// leads, or if this one did not.
    pub async fn hand_over(&self, links: &Links, within: Duration) -> bool {
        self.stepping_down.store(true, Ordering::Relaxed);
        self.raft.runtime_config().elect(false);
        if !self.leads() {
            return true;
        }
        let mut others: Vec<_> = self.candidates().into_iter().filter(|c| c.id != self.id && c.is_fit).collect();
        let is_home = |c: &Candidate| self.home.is_some_and(|home| c.member.region == home.0);
        others.sort_by_key(|c| std::cmp::Reverse((is_home(c), c.matched)));
        for candidate in others {
            if self.would_lead(links, &candidate).await
                && self.raft.trigger().transfer_leader(candidate.id).await.is_ok()
            {
                return self.is_led_by_another(within).await;
            }
        }
        false
    }

    /// Waits until another replica leads; false if that takes too long.
    pub(crate) async fn is_led_by_another(&self, within: Duration) -> bool {
        let mut metrics = self.raft.metrics();
        let led = async {
            while metrics.borrow_watched().current_leader.is_none_or(|leader| leader == self.id) {
                if metrics.changed().await.is_err() {
                    return false;
                }
            }
            true
        };
        timeout(within, led).await.unwrap_or(false)
    }

    /// Stops it; its log and state stay.
    pub async fn stop(&self) {
        self.proposer.abort();
        let _ = self.raft.shutdown().await;
    }
}

/// What became of a proposed entry, for each of its commands.
pub fn write_refusal(error: &RaftError<Types, ClientWriteError<Types>>) -> Refusal {
    match error {
        // openraft's word that the entry was not appended.
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
            Refusal::NotLeader(forward.leader_node.as_ref().map(|member| member.name.clone()))
        }
        _ => ShardError::OutcomeUnknown.into(),
    }
}

/// Whether another region holds this while its home cannot decide (docs/decisions/0055). Its sender has a nonce of that region then, and a
/// leader that has lost its majority must not send it back and forth for one of its own.
fn may_be_held(submission: &Submission) -> bool {
    submission.proof.is_some() && matches!(submission.envelope.command, Command::Unlink { .. })
}
