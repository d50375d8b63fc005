//! State shared by all services, and helpers that reach a ticket's or account's shard. Every wait has a timeout.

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

/// A submission is dropped if no leader has proposed it within this time.
pub(crate) const PROPOSE_WITHIN_MS: u64 = 5_000;
/// After this time a submission's outcome is unknown.
const SUBMIT_WITHIN: Duration = Duration::from_secs(10);
const QUERY_WITHIN: Duration = Duration::from_secs(5);
/// How long a request waits for a migrating account.
const PATIENCE: Duration = Duration::from_secs(2);
/// Retry delay suggested for a migrating account.
const MOVING_RETRY_MS: u64 = 100;
/// The linking policy version. There is only one policy.
pub(crate) const POLICY_VERSION: u64 = 0;

const _: () = assert!(PROPOSE_WITHIN_MS <= PROPOSE_WITHIN_MS_MAX);

/// State shared by all services. Clones are cheap handles.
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
    /// Limits concurrent `Await` calls.
    waiting: Semaphore,
    bulk: Turnstile,
}

/// A device's proof, and the key that it claims to be signed by.
pub(crate) struct Asked {
    pub(crate) proof: DeviceProof,
    pub(crate) key: DeviceKey,
}

impl Asked {
    pub(crate) fn account(&self) -> Result<AccountId, Failure> {
        self.proof.account.clone().ok_or_else(|| invalid("proof.account"))
    }

    pub(crate) fn session(&self) -> Result<SessionId, Failure> {
        self.proof.session.ok_or_else(|| invalid("proof.session"))
    }

    /// Attaches this proof to `command`. The principal is unverified until the leader checks the proof.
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

/// Builds a submission without a device proof, for a principal that this node vouches for.
pub(crate) fn by_cluster(envelope: Envelope) -> Submission {
    Submission { envelope, proof: None, possession: None, reference: None, propose_within_ms: PROPOSE_WITHIN_MS }
}

/// A reply and the nonce for the caller's next proof.
pub(crate) type Answered<T> = Result<(T, Vec<u8>), Failure>;

/// Builds the response, with the nonce in its metadata.
pub(crate) fn reply<T>(answer: Answered<T>) -> Result<Response<T>, Status> {
    let (message, next) = answer?;
    Ok(nonce::reply(message, &next))
}

pub(crate) fn invalid(field: &'static str) -> Failure {
    Failure::from(convert::Invalid(field))
}

/// Logs and reports a shard reply of the wrong type, as a node of another version might send.
pub(crate) fn unexpected() -> Failure {
    tracing::error!("shard reply has an unexpected type for the request");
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

    pub(crate) fn waiting(&self) -> &Semaphore {
        &self.0.waiting
    }

    /// The throttle for batch work on streams.
    pub(crate) fn bulk(&self) -> &Turnstile {
        &self.0.bulk
    }

    pub(crate) fn shards(&self) -> &dyn Shards {
        self.0.shards.as_ref()
    }

    pub(crate) fn env(&self) -> &Env {
        &self.0.env
    }

    /// The maximum duration of one call.
    pub(crate) fn call_within(&self) -> Duration {
        self.0.call_within
    }

    pub(crate) async fn reach(&self, point: &'static str, account: &AccountId, log_index: u64) {
        self.0.points.reach(point, account, log_index).await;
    }

    /// Returns a region's name, or an empty string if it is not in the shard map.
    pub(crate) fn region_name(&self, region: RegionIndex) -> String {
        let map = self.shards().map();
        map.regions.get(usize::from(region.0)).map(|r| r.name.clone()).unwrap_or_default()
    }

    /// Returns true if `key` signed `proof` for `method` and `arguments`.
    pub(crate) fn verifies(&self, key: &DeviceKey, method: &str, proof: &DeviceProof, arguments: &Digest) -> bool {
        let Some(cluster) = self.shards().cluster() else { return false };
        verify(key, &proof_bytes(&cluster, method, proof, arguments), &proof.signature)
    }

    pub(crate) async fn submit(&self, shard: ShardId, submission: Submission) -> Result<Committed, ShardError> {
        let submit = self.shards().submit(shard, submission);
        let committed = tokio::time::timeout(SUBMIT_WITHIN, submit).await.unwrap_or(Err(ShardError::OutcomeUnknown))?;
        Ok(Committed { shard: committed.shard.or(Some(shard)), ..committed })
    }

    /// Queries a specific shard. If the account has migrated away, the shard is reported as unavailable.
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

    /// Submits a cluster command to an account's home region, starting at `home` and following redirects.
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

    /// Submits a command whose reply is the ticket.
    pub(crate) async fn submit_ticket(
        &self,
        ticket: &TicketId,
        submission: Submission,
    ) -> Result<(Ticket, Committed), Failure> {
        let caller = caller(&submission);
        let committed = self.submit(self.ticket_shard(ticket)?, submission).await?;
        Ok((ticket_in(&committed, caller.as_ref())?.clone(), committed))
    }

    /// Submits a command to an account's home region. A stale `hint` is corrected by following redirects.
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

    /// Queries an account's home region. A stale `hint` is corrected by following redirects.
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

    /// Starts a search at the hinted or cached home region, or else at the one in the directory shard.
    async fn search<'a>(&'a self, account: &'a AccountId, hint: &str) -> Result<Search<'a>, Failure> {
        if let Some(home) = self.hinted(account, hint) {
            return Ok(Search::new(self.shards(), account, home, PATIENCE));
        }
        let entry = self.directory(account).await?;
        Ok(Search::new(self.shards(), account, entry.home, PATIENCE).as_told(&entry))
    }

    /// Reads the account linearizably.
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

    /// Like [`Self::account`], but returns SIGNED_OUT to a `caller` whose account was deleted.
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

    /// Replaces `failure` with SIGNED_OUT if only a stub remains of the caller's session, because the account was
    /// deleted or the session ended long ago. A stub has no key to verify the proof with. None is needed: a stub
    /// reveals only how the session ended, which any gateway may query.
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
                // The tombstone is about to be reduced to a stub.
                SessionStatus::Ended(tombstone) if is_gone => Stub::from(&*tombstone),
                _ => return refused,
            },
            // The status cannot be read now, so have the caller retry.
            Err(unread) if unread.retry_after_ms.is_some() => return unread,
            _ => return refused,
        };
        Failure::signed_out(convert::stub(&stub))
    }

    /// Checks `nonce` at `shard` and returns the next one, or fails with NONCE_STALE. For proofs that no leader
    /// verifies.
    pub(crate) async fn fresh(&self, shard: ShardId, nonce: &[u8]) -> Result<Vec<u8>, Failure> {
        let query = Query::Nonce(shard, nonce.to_vec());
        match self.query(shard, query, Consistency::Linearizable).await?.answer {
            // This replica lacks the region keys. A retry may reach one that has them.
            Answer::Nonce { next, .. } if next.is_empty() => Err(Failure::new(Reason::ShardUnavailable)),
            Answer::Nonce { is_fresh: true, next } => Ok(next),
            Answer::Nonce { is_fresh: false, next } => Err(nonce::stale(&next)),
            _ => Err(unexpected()),
        }
    }

    /// Builds the failure for a session that is not live: SIGNED_OUT if it has ended and the proof matches its key (or
    /// only a stub remains), otherwise PROOF_INVALID.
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

    /// Reads the account's directory entry. It may be stale, but the region that it names can redirect.
    pub(crate) async fn directory(&self, account: &AccountId) -> Result<DirectoryEntry, Failure> {
        let entry = homes::entry(self.shards(), account).await?;
        let entry = entry.ok_or_else(|| Failure::new(Reason::AccountNotFound))?;
        self.0.homes.put(account, entry.home);
        Ok(entry)
    }

    /// The account's probable shard. `None` if there is no hint or cached home region.
    pub(crate) fn likely_shard(&self, account: &AccountId, hint: &str) -> Option<ShardId> {
        let home = self.hinted(account, hint)?;
        self.shards().map().account(home, account)
    }

    /// The home region from the caller's hint or, without a hint, from the cache.
    fn hinted(&self, account: &AccountId, hint: &str) -> Option<RegionIndex> {
        let map = self.shards().map();
        if hint.is_empty() { self.0.homes.get(account) } else { map.region(hint) }
    }
}

/// The position of a committed command in the revocation feed.
pub(crate) fn position_of(committed: &Committed) -> Option<ShardPosition> {
    Some(ShardPosition { shard: committed.shard?.0, position: Some(position(committed.log_index)) })
}

/// Extracts the ticket from a command's reply.
pub(crate) fn ticket_in<'a>(committed: &'a Committed, caller: Option<&SessionId>) -> Result<&'a Ticket, Failure> {
    match &committed.reply {
        Ok(Outcome::Ticket(ticket)) => Ok(ticket),
        Ok(_) => Err(unexpected()),
        Err(rejection) => Err(Failure::rejected(rejection, caller)),
    }
}

/// The session that made the submission, if any.
fn caller(submission: &Submission) -> Option<SessionId> {
    match &submission.envelope.proven {
        Proven::Session { session, .. } | Proven::Token(session) => Some(*session),
        _ => None,
    }
}
