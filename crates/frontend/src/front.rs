//! What all services share: reaching the shard of a ticket or an account, with a bound on every wait.

use std::sync::Arc;
use std::time::Duration;

use kindred_core::canonical::{DeviceProof, proof_bytes};
use kindred_core::command::{Answer, Command, Committed, Envelope, Outcome, Proven, Query, SessionStatus, Submission};
use kindred_core::env::Env;
use kindred_core::id::{AccountId, DeviceKey, Digest, RegionIndex, SessionId, ShardId, TicketId};
use kindred_core::limits::PROPOSE_WITHIN_MS_MAX;
use kindred_core::model::{Account, DirectoryEntry, Rejection, Stub, Ticket};
use kindred_core::signatures::verify;
use kindred_wire::convert;
use kindred_wire::homes::{self, Said, Search};
use kindred_wire::nonce;
use kindred_wire::pb::session::v1::ShardPosition;
use kindred_wire::reason::Reason;
use kindred_wire::shards::{Consistency, Observed, Points, ShardError, Shards};
use kindred_wire::status::Failure;
use kindred_wire::turnstile::Turnstile;
use tokio::sync::Semaphore;
use tonic::{Response, Status};

use crate::homes::Homes;
use crate::presence::Seen;
use crate::revocations::position;
use crate::signing::Signing;
use crate::suspensions::Silences;

/// A submission that no leader has proposed after this long is dropped.
pub(crate) const PROPOSE_WITHIN_MS: u64 = 5_000;
/// After this long a submission's outcome counts as unknown.
const SUBMIT_WITHIN: Duration = Duration::from_secs(10);
/// After this long a read counts as unanswered.
const QUERY_WITHIN: Duration = Duration::from_secs(5);
/// An account that is on its way to another home is waited for as long as this.
const PATIENCE: Duration = Duration::from_secs(2);
/// Hint for callers that come upon such an account.
const MOVING_RETRY_MS: u64 = 100;
/// Linking policy in force; there is one until policies come.
pub(crate) const POLICY_VERSION: u64 = 0;

const _: () = assert!(PROPOSE_WITHIN_MS <= PROPOSE_WITHIN_MS_MAX);

/// The services' common state; a clone is another handle.
#[derive(Clone)]
pub(crate) struct Front(Arc<Inner>);

struct Inner {
    shards: Arc<dyn Shards>,
    points: Arc<dyn Points>,
    env: Env,
    homes: Homes,
    seen: Seen,
    signing: Arc<Signing>,
    silences: Silences,
    call_within: Duration,
    /// Callers of Await.
    waiting: Semaphore,
    bulk: Turnstile,
}

/// A device's request for a command: its proof and the key that it claims to be by.
pub(crate) struct Asked {
    pub(crate) proof: DeviceProof,
    pub(crate) key: DeviceKey,
}

impl Asked {
    /// The account in the proof.
    pub(crate) fn account(&self) -> Result<AccountId, Failure> {
        self.proof.account.clone().ok_or_else(|| invalid("proof.account"))
    }

    /// The caller's session in the proof.
    pub(crate) fn session(&self) -> Result<SessionId, Failure> {
        self.proof.session.ok_or_else(|| invalid("proof.session"))
    }

    /// The command with this proof. Who is behind it is a claim until the leader has verified it.
    pub(crate) fn submission(&self, command: Command) -> Submission {
        let proven = match self.proof.session {
            Some(session) => Proven::Session { session, key: self.key, auth_epoch: self.proof.auth_epoch },
            None => Proven::Key(self.key),
        };
        let envelope = Envelope { request: self.proof.request, policy_version: POLICY_VERSION, proven, command };
        let (proof, within) = (Some(self.proof.clone()), PROPOSE_WITHIN_MS);
        Submission { envelope, proof, possession: None, reference: None, propose_within_ms: within }
    }
}

/// A command of the cluster's own.
pub(crate) fn by_cluster(envelope: Envelope) -> Submission {
    Submission { envelope, proof: None, possession: None, reference: None, propose_within_ms: PROPOSE_WITHIN_MS }
}

/// A reply, with the nonce for the caller's next proof.
pub(crate) type Answered<T> = Result<(T, Vec<u8>), Failure>;

/// The reply as it leaves.
pub(crate) fn reply<T>(answer: Answered<T>) -> Result<Response<T>, Status> {
    let (message, next) = answer?;
    Ok(nonce::reply(message, &next))
}

pub(crate) fn invalid(field: &'static str) -> Failure {
    Failure::from(convert::Invalid(field))
}

/// A reply of a kind that the command or query does not have: another version of the cluster, say.
pub(crate) fn unexpected() -> Failure {
    tracing::error!("a shard gave an answer of another kind than the question");
    Failure::new(Reason::OutcomeUnknown)
}

impl Front {
    pub(crate) fn new(
        shards: Arc<dyn Shards>,
        points: Arc<dyn Points>,
        env: Env,
        signing: Arc<Signing>,
        call_within: Duration,
    ) -> Self {
        let waiting = Semaphore::new(crate::heard::WAITING_MAX);
        let (homes, seen, silences) = (Homes::default(), Seen::default(), Silences::default());
        let bulk = Turnstile::default();
        Self(Arc::new(Inner { shards, points, env, homes, seen, signing, silences, call_within, waiting, bulk }))
    }

    pub(crate) fn signing(&self) -> &Signing {
        &self.0.signing
    }

    pub(crate) fn seen(&self) -> &Seen {
        &self.0.seen
    }

    pub(crate) fn silences(&self) -> &Silences {
        &self.0.silences
    }

    /// A place for each caller of Await.
    pub(crate) fn waiting(&self) -> &Semaphore {
        &self.0.waiting
    }

    /// What the work of streams passes.
    pub(crate) fn bulk(&self) -> &Turnstile {
        &self.0.bulk
    }

    pub(crate) fn shards(&self) -> &dyn Shards {
        self.0.shards.as_ref()
    }

    pub(crate) fn env(&self) -> &Env {
        &self.0.env
    }

    /// Longest work on what somebody asks for.
    pub(crate) fn call_within(&self) -> Duration {
        self.0.call_within
    }

    pub(crate) async fn reach(&self, point: &'static str, account: &AccountId, log_index: u64) {
        self.0.points.reach(point, account, log_index).await;
    }

    /// Name of a region; empty for one that the map does not have.
    pub(crate) fn region_name(&self, region: RegionIndex) -> String {
        let map = self.shards().map();
        map.regions.get(usize::from(region.0)).map(|r| r.name.clone()).unwrap_or_default()
    }

    /// True if `proof` is by `key`, for `method` and these arguments.
    pub(crate) fn verifies(&self, key: &DeviceKey, method: &str, proof: &DeviceProof, arguments: &Digest) -> bool {
        let Some(cluster) = self.shards().cluster() else { return false };
        verify(key, &proof_bytes(&cluster, method, proof, arguments), &proof.signature)
    }

    pub(crate) async fn submit(&self, shard: ShardId, submission: Submission) -> Result<Committed, ShardError> {
        let submit = self.shards().submit(shard, submission);
        let committed = tokio::time::timeout(SUBMIT_WITHIN, submit).await.unwrap_or(Err(ShardError::OutcomeUnknown))?;
        Ok(Committed { shard: committed.shard.or(Some(shard)), ..committed })
    }

    /// Asks a shard by its name. One from which an account has gone since it was found there says nothing of it.
    pub(crate) async fn query(&self, shard: ShardId, query: Query, level: Consistency) -> Result<Observed, ShardError> {
        match self.query_once(shard, query, level).await {
            Ok(Observed { answer: Answer::Elsewhere(_), .. }) => {
                Err(ShardError::Unavailable { retry_after_ms: MOVING_RETRY_MS })
            }
            told => told,
        }
    }

    async fn query_once(&self, shard: ShardId, query: Query, level: Consistency) -> Result<Observed, ShardError> {
        let query = self.shards().query(shard, query, level);
        let late = ShardError::Unavailable { retry_after_ms: 500 };
        tokio::time::timeout(QUERY_WITHIN, query).await.unwrap_or(Err(late))
    }

    /// Submits a command of the cluster's own at the home of an account, wherever that is by now.
    pub(crate) async fn submit_home(
        &self,
        account: &AccountId,
        home: RegionIndex,
        envelope: Envelope,
    ) -> Result<Committed, ShardError> {
        let submission = by_cluster(envelope);
        let submit = homes::submit(self.shards(), (account, home), &submission, PATIENCE);
        let committed = tokio::time::timeout(SUBMIT_WITHIN, submit).await.unwrap_or(Err(ShardError::OutcomeUnknown))?;
        match committed.reply {
            Err(Rejection::AccountElsewhere(_)) => Err(ShardError::Unavailable { retry_after_ms: MOVING_RETRY_MS }),
            _ => Ok(committed),
        }
    }

    pub(crate) fn ticket_shard(&self, ticket: &TicketId) -> Result<ShardId, Failure> {
        self.shards().map().ticket(ticket).ok_or_else(|| Failure::new(Reason::TicketNotFound))
    }

    pub(crate) fn account_shard(&self, home: RegionIndex, account: &AccountId) -> Result<ShardId, Failure> {
        self.shards().map().account(home, account).ok_or_else(|| Failure::new(Reason::AccountNotFound))
    }

    /// Submits a command that answers with the ticket.
    pub(crate) async fn submit_ticket(
        &self,
        ticket: &TicketId,
        submission: Submission,
    ) -> Result<(Ticket, Committed), Failure> {
        let caller = caller(&submission);
        let committed = self.submit(self.ticket_shard(ticket)?, submission).await?;
        Ok((ticket_in(&committed, caller.as_ref())?.clone(), committed))
    }

    /// Submits a command of an account at its home; where the hint is old, that is found out.
    pub(crate) async fn submit_account(
        &self,
        account: &AccountId,
        hint: &str,
        submission: Submission,
    ) -> Result<(Outcome, Committed), Failure> {
        let caller = caller(&submission);
        let mut search = self.search(account, hint).await?;
        let committed = homes::submit_along(&mut search, |shard| self.submit(shard, submission.clone())).await?;
        match &committed.reply {
            Ok(outcome) => {
                self.0.homes.put(account, search.home());
                Ok((outcome.clone(), committed))
            }
            Err(rejection) => {
                let refused = Failure::rejected(rejection, caller.as_ref());
                Err(self.or_signed_out(refused, account, caller.as_ref()).await)
            }
        }
    }

    /// Reads an account's records at its home; where the hint is old, that is found out.
    pub(crate) async fn query_account(
        &self,
        account: &AccountId,
        hint: &str,
        query: Query,
        level: Consistency,
    ) -> Result<(RegionIndex, Observed), Failure> {
        let mut search = self.search(account, hint).await?;
        loop {
            let shard = self.account_shard(search.home(), account)?;
            let told = self.query_once(shard, query.clone(), level).await;
            let said = Said::of_query(&told);
            if search.goes_on(said).await? {
                continue;
            }
            if search.is_on_its_way(said) {
                return Err(Failure::new(Reason::AccountMoving).after(MOVING_RETRY_MS));
            }
            if said == Said::Here {
                self.0.homes.put(account, search.home());
            }
            return Ok((search.home(), told?));
        }
    }

    /// Looks for an account where it probably lives, else where the directory says.
    async fn search<'a>(&'a self, account: &'a AccountId, hint: &str) -> Result<Search<'a>, Failure> {
        if let Some(home) = self.hinted(account, hint) {
            return Ok(Search::new(self.shards(), account, home, PATIENCE));
        }
        let entry = self.directory(account).await?;
        Ok(Search::new(self.shards(), account, entry.home, PATIENCE).as_told(&entry))
    }

    /// The account, linearizably.
    pub(crate) async fn account(
        &self,
        account: &AccountId,
        hint: &str,
    ) -> Result<(RegionIndex, Account, Observed), Failure> {
        let query = Query::Account(account.clone());
        let level = Consistency::Linearizable;
        #[cfg(kindred_mutants)]
        let level = if kindred_core::mutants::is("account-reads-locally") { Consistency::Local } else { level };
        let (home, observed) = self.query_account(account, hint, query, level).await?;
        match &observed.answer {
            Answer::Account(Some(found)) => Ok((home, found.as_ref().clone(), observed)),
            Answer::Account(None) | Answer::Deleted(_) => Err(Failure::new(Reason::AccountNotFound)),
            _ => Err(unexpected()),
        }
    }

    /// The same for a session that asks something of it: one that the account has taken along is told so.
    pub(crate) async fn account_for(
        &self,
        caller: Option<&SessionId>,
        account: &AccountId,
        hint: &str,
    ) -> Result<(RegionIndex, Account, Observed), Failure> {
        match self.account(account, hint).await {
            Err(refused) => Err(self.or_signed_out(refused, account, caller).await),
            found => found,
        }
    }

    /// What a refused session is told if nothing is left of it but a stub: its account was deleted, or it ended long ago. Then
    /// nobody has its key any more, and its proof cannot be verified. None is needed either: a stub says how this session
    /// ended and nothing of anybody, and every gateway may ask for that.
    pub(crate) async fn or_signed_out(
        &self,
        refused: Failure,
        account: &AccountId,
        caller: Option<&SessionId>,
    ) -> Failure {
        let is_gone = refused.reason == Reason::AccountNotFound;
        let Some(caller) = caller.filter(|_| is_gone || refused.reason == Reason::ProofInvalid) else { return refused };
        let query = Query::Session(account.clone(), *caller);
        let stub = match self.query_account(account, "", query, Consistency::Linearizable).await {
            Ok((_, Observed { answer: Answer::Session { status, .. }, .. })) => match status {
                SessionStatus::Stub(stub) => stub,
                // About to become one.
                SessionStatus::Ended(tombstone) if is_gone => Stub::from(&*tombstone),
                _ => return refused,
            },
            // Nobody can say just now; it is asked again.
            Err(unread) if unread.retry_after_ms.is_some() => return unread,
            _ => return refused,
        };
        Failure::signed_out(convert::stub(&stub))
    }

    /// The next nonce, if this one is good at `shard`; else NONCE_STALE. For proofs that no leader gets to see.
    pub(crate) async fn fresh(&self, shard: ShardId, nonce: &[u8]) -> Result<Vec<u8>, Failure> {
        let query = Query::Nonce(shard, nonce.to_vec());
        match self.query(shard, query, Consistency::Linearizable).await?.answer {
            // A replica without the region's keys cannot tell; another one can.
            Answer::Nonce { next, .. } if next.is_empty() => Err(Failure::new(Reason::ShardUnavailable)),
            Answer::Nonce { is_fresh: true, next } => Ok(next),
            Answer::Nonce { is_fresh: false, next } => Err(nonce::stale(&next)),
            _ => Err(unexpected()),
        }
    }

    /// Why a session that is not among the live ones may not act: it has ended, if it can prove that it was that session.
    pub(crate) async fn not_live(&self, home: RegionIndex, asked: &Asked, method: &str, arguments: &Digest) -> Failure {
        let status = async {
            let (account, session) = (asked.account()?, asked.session()?);
            let shard = self.account_shard(home, &account)?;
            let query = Query::Session(account, session);
            Ok::<_, Failure>(self.query(shard, query, Consistency::Linearizable).await?.answer)
        };
        match status.await {
            Ok(Answer::Session { status: SessionStatus::Ended(tombstone), .. })
                if self.verifies(&tombstone.session.device_key, method, &asked.proof, arguments) =>
            {
                Failure::signed_out(convert::tombstone(&tombstone))
            }
            Ok(Answer::Session { status: SessionStatus::Stub(stub), .. }) => Failure::signed_out(convert::stub(&stub)),
            Ok(_) => Failure::new(Reason::ProofInvalid),
            Err(failure) => failure,
        }
    }

    /// The directory's entry. It may be old: the home that it names knows where the account has gone.
    pub(crate) async fn directory(&self, account: &AccountId) -> Result<DirectoryEntry, Failure> {
        let entry = homes::entry(self.shards(), account).await?;
        let entry = entry.ok_or_else(|| Failure::new(Reason::AccountNotFound))?;
        self.0.homes.put(account, entry.home);
        Ok(entry)
    }

    /// The shard that probably has the account; none if nobody says and it was not seen lately.
    pub(crate) fn likely_shard(&self, account: &AccountId, hint: &str) -> Option<ShardId> {
        let home = self.hinted(account, hint)?;
        self.shards().map().account(home, account)
    }

    /// Where the account probably lives: as the caller says, else as seen lately.
    fn hinted(&self, account: &AccountId, hint: &str) -> Option<RegionIndex> {
        let map = self.shards().map();
        if hint.is_empty() { self.0.homes.get(account) } else { map.region(hint) }
    }
}

/// Where in the feed of revocations a decision stands.
pub(crate) fn position_of(committed: &Committed) -> Option<ShardPosition> {
    Some(ShardPosition { shard: committed.shard?.0, position: Some(position(committed.log_index)) })
}

/// The ticket that a command was answered with.
pub(crate) fn ticket_in<'a>(committed: &'a Committed, caller: Option<&SessionId>) -> Result<&'a Ticket, Failure> {
    match &committed.reply {
        Ok(Outcome::Ticket(ticket)) => Ok(ticket),
        Ok(_) => Err(unexpected()),
        Err(rejection) => Err(Failure::rejected(rejection, caller)),
    }
}

/// The session that asks.
fn caller(submission: &Submission) -> Option<SessionId> {
    match &submission.envelope.proven {
        Proven::Session { session, .. } | Proven::Token(session) => Some(*session),
        _ => None,
    }
}
