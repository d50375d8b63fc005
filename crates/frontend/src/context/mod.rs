//! State shared by all services, and helpers that reach a ticket's or account's shard. Every wait has a timeout.

mod activity_tracker;
mod home_cache;
pub(crate) mod nearby;
mod unreachable_shards;
mod version_gates;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kindred_core::crypto::canonical::{DeviceProof, proof_bytes};
use kindred_core::crypto::signatures::verify;
use kindred_core::disaster_recovery::incarnation;
use kindred_core::env::Env;
use kindred_core::id::{AccountId, Digest, PublicKey, RegionIndex, RequestId, SessionId, ShardId, TicketId};
use kindred_core::limits::PROPOSE_WITHIN_MS_MAX;
use kindred_core::model::{Account, DirectoryEntry, Rejection, Stub, Ticket};
use kindred_core::state_machine::command::{Command, Invocation, Principal, Submission};
use kindred_core::state_machine::outcome::{CommitResult, Outcome};
use kindred_core::state_machine::query::{Answer, Query, SessionStatus};
use kindred_wire::convert;
use kindred_wire::expected::one_of;
use kindred_wire::nonce;
use kindred_wire::pb::session::v1::{self as pb, Position, ShardPosition};
use kindred_wire::reason::Reason;
use kindred_wire::routing::account_routing::{self, HomeSearch, Lookup};
use kindred_wire::routing::bulk_throttle::BulkThrottle;
use kindred_wire::shards::{Consistency, FailpointHook, ReadResult, ShardError, Shards};
use kindred_wire::status::{DELETED, Failure};
use tokio::sync::Semaphore;
use tonic::{Response, Status};

use self::activity_tracker::ActivityTracker;
use self::home_cache::HomeCache;
use self::unreachable_shards::UnreachableShards;
use crate::ServiceLimits;
use crate::admission::Admission;
use crate::edge::feed_reads::FeedReads;
use crate::edge::signing::TokenSigner;
use crate::status::Monitor;

/// A submission is dropped if no leader has proposed it within this time.
pub(crate) const PROPOSE_WITHIN_MS: u64 = 5_000;
/// How long to wait for a submitted command's result before reporting its outcome as unknown.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(10);
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request waits for a migrating account.
const MIGRATION_WAIT: Duration = Duration::from_secs(2);
const MIGRATION_RETRY_MS: u64 = 100;
/// Maximum concurrent `Await` calls per node. Each holds a query open at every other node.
const CONCURRENT_AWAITS_MAX: usize = 256;
/// The version of the device-linking policy that is recorded in every command. There is only one policy.
pub(crate) const POLICY_VERSION: u64 = 0;

const _: () = assert!(PROPOSE_WITHIN_MS <= PROPOSE_WITHIN_MS_MAX);

/// State shared by all services. Clones are cheap handles.
#[derive(Clone)]
pub(crate) struct ServiceContext(Arc<Inner>);

struct Inner {
    shards: Arc<dyn Shards>,
    failpoints: Arc<dyn FailpointHook>,
    env: Env,
    home_cache: HomeCache,
    activity: ActivityTracker,
    signing: Arc<TokenSigner>,
    unreachable_shards: UnreachableShards,
    /// The shards of which no replica answers.
    unreadable_shards: UnreachableShards,
    feed_reads: FeedReads,
    call_timeout: Duration,
    await_permits: Semaphore,
    bulk_throttle: BulkThrottle,
    admission: Option<Admission>,
    monitor: Arc<Monitor>,
    link_seconds: OnceLock<::metrics::Histogram>,
}

/// A device's proof, and the key that it claims to be signed by.
pub(crate) struct SignedRequest {
    pub(crate) proof: DeviceProof,
    pub(crate) key: PublicKey,
}

impl SignedRequest {
    pub(crate) fn decode(proof: Option<pb::DeviceProof>) -> Result<Self, Failure> {
        let (proof, key) = convert::decode_proof(proof)?;
        Ok(Self { proof, key })
    }

    pub(crate) fn account(&self) -> Result<AccountId, Failure> {
        self.proof.account.clone().ok_or_else(|| invalid("proof.account"))
    }

    pub(crate) fn session(&self) -> Result<SessionId, Failure> {
        self.proof.session.ok_or_else(|| invalid("proof.session"))
    }

    /// Attaches this proof to `command`. The principal is unverified until the leader checks the proof.
    pub(crate) fn submission(&self, command: Command) -> Submission {
        let principal = match self.proof.session {
            Some(session) => Principal::Session { session, key: self.key, auth_epoch: self.proof.auth_epoch },
            None => Principal::Key(self.key),
        };
        Submission { proof: Some(self.proof.clone()), ..trusted_submission(self.proof.request, principal, command) }
    }
}

/// Builds a submission without a device proof, for a principal that this node vouches for.
pub(crate) fn trusted_submission(request: RequestId, principal: Principal, command: Command) -> Submission {
    unsigned_submission(Invocation { request, policy_version: POLICY_VERSION, principal, command })
}

fn unsigned_submission(invocation: Invocation) -> Submission {
    Submission { invocation, proof: None, possession: None, reference: None, propose_within_ms: PROPOSE_WITHIN_MS }
}

pub(crate) fn operator_submission(request: RequestId, name: &str, command: Command) -> Submission {
    trusted_submission(request, Principal::Operator(name.to_owned()), command)
}

/// A reply and the nonce for the caller's next proof.
pub(crate) type NonceResult<T> = Result<(T, Vec<u8>), Failure>;

pub(crate) fn reply<T>(answer: NonceResult<T>) -> Result<Response<T>, Status> {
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

impl ServiceContext {
    pub(crate) fn new(
        shards: Arc<dyn Shards>,
        failpoints: Arc<dyn FailpointHook>,
        env: Env,
        signing: Arc<TokenSigner>,
        limits: &ServiceLimits,
    ) -> Self {
        Self(Arc::new(Inner {
            admission: Admission::new(&limits.admission, &env),
            monitor: Monitor::start(&shards, &env),
            shards,
            failpoints,
            env,
            home_cache: HomeCache::default(),
            activity: ActivityTracker::default(),
            signing,
            unreachable_shards: UnreachableShards::default(),
            unreadable_shards: UnreachableShards::default(),
            feed_reads: FeedReads::default(),
            call_timeout: limits.call_timeout,
            await_permits: Semaphore::new(CONCURRENT_AWAITS_MAX),
            bulk_throttle: BulkThrottle::default(),
            link_seconds: OnceLock::new(),
        }))
    }

    pub(crate) fn signing(&self) -> &TokenSigner {
        &self.0.signing
    }

    pub(crate) fn monitor(&self) -> &Arc<Monitor> {
        &self.0.monitor
    }

    pub(crate) fn link_seconds(&self) -> &::metrics::Histogram {
        self.0.link_seconds.get_or_init(|| ::metrics::histogram!(crate::metrics::LINK_SECONDS))
    }

    /// `None` if admission control is turned off.
    pub(crate) fn admission(&self) -> Option<&Admission> {
        self.0.admission.as_ref()
    }

    pub(crate) fn activity(&self) -> &ActivityTracker {
        &self.0.activity
    }

    pub(crate) fn unreachable_shards(&self) -> &UnreachableShards {
        &self.0.unreachable_shards
    }

    pub(crate) fn unreadable_shards(&self) -> &UnreachableShards {
        &self.0.unreadable_shards
    }

    pub(crate) fn feed_reads(&self) -> &FeedReads {
        &self.0.feed_reads
    }

    pub(crate) fn await_permits(&self) -> &Semaphore {
        &self.0.await_permits
    }

    /// The throttle for batch work on streams.
    pub(crate) fn bulk_throttle(&self) -> &BulkThrottle {
        &self.0.bulk_throttle
    }

    pub(crate) fn shards(&self) -> &dyn Shards {
        self.0.shards.as_ref()
    }

    pub(crate) fn env(&self) -> &Env {
        &self.0.env
    }

    pub(crate) fn call_timeout(&self) -> Duration {
        self.0.call_timeout
    }

    pub(crate) async fn failpoint(&self, point: &'static str, account: &AccountId, log_index: u64) {
        self.0.failpoints.reach(point, account, log_index).await;
    }

    /// Returns a region's name, or an empty string if it is not in the shard map.
    pub(crate) fn region_name(&self, region: RegionIndex) -> String {
        let map = self.shards().map();
        map.regions.get(usize::from(region.0)).map(|r| r.name.clone()).unwrap_or_default()
    }

    /// Looks up the region that `field` names. The failure lists the valid names.
    pub(crate) fn known_region(&self, name: &str, field: &'static str) -> Result<RegionIndex, Failure> {
        let map = self.shards().map();
        map.region(name).ok_or_else(|| invalid(field).expecting(one_of(map.regions.iter().map(|region| &region.name))))
    }

    /// Returns true if `key` signed `proof` for `method` and `arguments`.
    pub(crate) fn is_valid_proof(
        &self,
        key: &PublicKey,
        method: &str,
        proof: &DeviceProof,
        arguments: &Digest,
    ) -> bool {
        let Some(cluster) = self.shards().cluster() else { return false };
        verify(key, &proof_bytes(&cluster, method, proof, arguments), &proof.signature)
    }

    pub(crate) async fn submit(&self, shard: ShardId, submission: Submission) -> Result<CommitResult, ShardError> {
        let submit = self.submit_measured(shard, submission);
        let committed =
            tokio::time::timeout(SUBMIT_TIMEOUT, submit).await.unwrap_or(Err(ShardError::OutcomeUnknown))?;
        Ok(CommitResult { shard: committed.shard.or(Some(shard)), ..committed })
    }

    /// Queries a specific shard. If the account has migrated away, the shard is reported as unavailable.
    pub(crate) async fn query(
        &self,
        shard: ShardId,
        query: Query,
        level: Consistency,
    ) -> Result<ReadResult, ShardError> {
        match self.query_once(shard, query, level).await {
            Ok(ReadResult { answer: Answer::Redirect(_), .. }) => {
                Err(ShardError::Unavailable { retry_after_ms: MIGRATION_RETRY_MS })
            }
            result => result,
        }
    }

    async fn query_once(&self, shard: ShardId, query: Query, level: Consistency) -> Result<ReadResult, ShardError> {
        let query = self.shards().query(shard, query, level);
        let timed_out = ShardError::Unavailable { retry_after_ms: 500 };
        tokio::time::timeout(QUERY_TIMEOUT, query).await.unwrap_or(Err(timed_out))
    }

    /// Submits a cluster command to an account's home region, starting at `home` and following redirects.
    pub(crate) async fn submit_home(
        &self,
        account: &AccountId,
        home: RegionIndex,
        invocation: Invocation,
    ) -> Result<CommitResult, ShardError> {
        let submission = unsigned_submission(invocation);
        let submit = account_routing::submit(self.shards(), (account, home), &submission, MIGRATION_WAIT);
        let committed =
            tokio::time::timeout(SUBMIT_TIMEOUT, submit).await.unwrap_or(Err(ShardError::OutcomeUnknown))?;
        match committed.reply {
            Err(Rejection::AccountElsewhere(_)) => Err(ShardError::Unavailable { retry_after_ms: MIGRATION_RETRY_MS }),
            _ => Ok(committed),
        }
    }

    pub(crate) fn ticket_shard(&self, ticket: &TicketId) -> Result<ShardId, Failure> {
        self.shards().map().ticket(ticket).ok_or_else(|| Failure::new(Reason::TicketNotFound))
    }

    pub(crate) fn account_shard(&self, home: RegionIndex, account: &AccountId) -> Result<ShardId, Failure> {
        self.shards().map().account(home, account).ok_or_else(|| Failure::new(Reason::AccountNotFound))
    }

    /// Submits a command to the ticket's shard and returns the resulting ticket.
    pub(crate) async fn submit_ticket(
        &self,
        ticket: &TicketId,
        submission: Submission,
    ) -> Result<(Arc<Ticket>, CommitResult), Failure> {
        self.check_key_types(&submission).await?;
        let caller = caller(&submission);
        let shard = self.ticket_shard(ticket)?;
        let permit = self.admit_step(shard, &submission).await?;
        let committed = self.submit(shard, submission).await?;
        drop(permit);
        if let Ok(Outcome::Ticket(ticket)) = &committed.reply {
            self.note_ticket_for_admission(ticket);
        }
        match &committed.reply {
            Ok(Outcome::Ticket(ticket)) => Ok((ticket.clone(), committed)),
            Ok(_) => Err(unexpected()),
            Err(rejection) => Err(Failure::rejected(rejection, caller.as_ref())),
        }
    }

    /// Submits a command to an account's home region. A stale `hint` is corrected by following redirects.
    pub(crate) async fn submit_account(
        &self,
        account: &AccountId,
        hint: &str,
        submission: Submission,
    ) -> Result<(Outcome, CommitResult), Failure> {
        self.check_key_types(&submission).await?;
        let caller = caller(&submission);
        let mut search = self.search(account, hint).await?;
        let committed =
            account_routing::submit_with_search(&mut search, |shard| self.submit(shard, submission.clone())).await?;
        match &committed.reply {
            Ok(outcome) => {
                self.0.home_cache.put(account, search.home());
                Ok((outcome.clone(), committed))
            }
            Err(rejection) => {
                let failure = Failure::rejected(rejection, caller.as_ref());
                let failure = self.or_signed_out(failure, account, caller.as_ref()).await;
                Err(if failure.reason == Reason::AccountNotFound {
                    self.or_deleted(failure, account).await
                } else {
                    failure
                })
            }
        }
    }

    /// Marks `failure` if the account was deleted. A shard rejects deleted and unknown accounts alike.
    pub(crate) async fn or_deleted(&self, failure: Failure, account: &AccountId) -> Failure {
        match Box::pin(self.account(account, "")).await {
            Err(missing) if missing.metadata.contains_key(DELETED) => failure.deleted(),
            _ => failure,
        }
    }

    /// Queries an account's home region. A stale `hint` is corrected by following redirects.
    pub(crate) async fn query_account(
        &self,
        account: &AccountId,
        hint: &str,
        query: Query,
        level: Consistency,
    ) -> Result<(RegionIndex, ReadResult), Failure> {
        let mut search = self.search(account, hint).await?;
        loop {
            let shard = self.account_shard(search.home(), account)?;
            let result = self.query_once(shard, query.clone(), level).await;
            let lookup = Lookup::from_query(&result);
            if search.advance(lookup).await? {
                continue;
            }
            if search.is_migrating(lookup) {
                return Err(Failure::new(Reason::AccountMoving).after(MIGRATION_RETRY_MS));
            }
            if lookup == Lookup::Found {
                self.0.home_cache.put(account, search.home());
            }
            return Ok((search.home(), result?));
        }
    }

    /// Starts a search at the hinted or cached home region, or else at the one in the directory shard.
    async fn search<'a>(&'a self, account: &'a AccountId, hint: &str) -> Result<HomeSearch<'a>, Failure> {
        if let Some(home) = self.likely_home(account, hint) {
            return Ok(HomeSearch::new(self.shards(), account, home, MIGRATION_WAIT));
        }
        match Box::pin(self.directory_entry(account)).await {
            Ok(entry) => Ok(HomeSearch::new(self.shards(), account, entry.home, MIGRATION_WAIT).with_entry(&entry)),
            // The metadata shard has a replica on this node, but a directory shard may have none within reach.
            Err(failure)
                if failure.reason == Reason::ShardUnavailable && self.shards().map().is_directory_partitioned() =>
            {
                let home = Box::pin(self.guess_home(account)).await.ok_or(failure)?;
                Ok(HomeSearch::new(self.shards(), account, home, MIGRATION_WAIT))
            }
            Err(failure) => Err(failure),
        }
    }

    pub(crate) async fn account(
        &self,
        account: &AccountId,
        hint: &str,
    ) -> Result<(RegionIndex, Arc<Account>, ReadResult), Failure> {
        let query = Query::Account(account.clone());
        let level = Consistency::Linearizable;
        #[cfg(kindred_mutants)]
        let level = if kindred_core::mutants::is("account-reads-locally") { Consistency::Local } else { level };
        let (home, read) = self.query_account(account, hint, query, level).await?;
        match &read.answer {
            Answer::Account(Some(found)) => Ok((home, found.clone(), read)),
            Answer::Account(None) => Err(Failure::new(Reason::AccountNotFound)),
            Answer::Deleted(_) => Err(Failure::new(Reason::AccountNotFound).deleted()),
            _ => Err(unexpected()),
        }
    }

    /// Like [`Self::account`], but returns SIGNED_OUT to a `caller` whose account was deleted.
    pub(crate) async fn account_for_caller(
        &self,
        caller: Option<&SessionId>,
        account: &AccountId,
        hint: &str,
    ) -> Result<(RegionIndex, Arc<Account>, ReadResult), Failure> {
        match self.account(account, hint).await {
            Err(failure) => Err(self.or_signed_out(failure, account, caller).await),
            found => found,
        }
    }

    /// Replaces `failure` with SIGNED_OUT if only a stub remains of the caller's session, because the account was
    /// deleted or the session ended long ago. A stub has no key to verify the proof with. None is needed: a stub
    /// reveals only how the session ended, which any gateway may query.
    pub(crate) async fn or_signed_out(
        &self,
        failure: Failure,
        account: &AccountId,
        caller: Option<&SessionId>,
    ) -> Failure {
        let account_missing = failure.reason == Reason::AccountNotFound;
        let Some(caller) = caller.filter(|_| account_missing || failure.reason == Reason::ProofInvalid) else {
            return failure;
        };
        let query = Query::Session(account.clone(), *caller);
        let stub = match Box::pin(self.query_account(account, "", query, Consistency::Linearizable)).await {
            Ok((_, ReadResult { answer: Answer::Session { status, .. }, .. })) => match status {
                SessionStatus::Stub(stub) => stub,
                // The tombstone is about to be reduced to a stub.
                SessionStatus::Ended(tombstone) if account_missing => Stub::from(&*tombstone),
                _ => return failure,
            },
            // The status cannot be read now, so have the caller retry.
            Err(read_error) if read_error.retry_after_ms.is_some() => return read_error,
            _ => return failure,
        };
        Failure::signed_out(convert::stub(&stub))
    }

    /// Checks `nonce` at `shard` and returns the next one, or fails with NONCE_STALE. Used for device proofs that the
    /// frontend verifies itself instead of passing them to a shard's leader.
    pub(crate) async fn check_nonce(&self, shard: ShardId, nonce: &[u8]) -> Result<Vec<u8>, Failure> {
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
    pub(crate) async fn not_live_failure(
        &self,
        home: RegionIndex,
        signed: &SignedRequest,
        method: &str,
        arguments: &Digest,
    ) -> Failure {
        let status = async {
            let (account, session) = (signed.account()?, signed.session()?);
            let shard = self.account_shard(home, &account)?;
            let query = Query::Session(account, session);
            Ok::<_, Failure>(self.query(shard, query, Consistency::Linearizable).await?.answer)
        };
        match status.await {
            Ok(Answer::Session { status: SessionStatus::Ended(tombstone), .. })
                if self.is_valid_proof(&tombstone.session.device_key, method, &signed.proof, arguments) =>
            {
                Failure::signed_out(convert::tombstone(&tombstone))
            }
            Ok(Answer::Session { status: SessionStatus::Stub(stub), .. }) => Failure::signed_out(convert::stub(&stub)),
            Ok(_) => Failure::new(Reason::ProofInvalid),
            Err(failure) => failure,
        }
    }

    /// Looks up the account's home region in the directory shard. If the entry is stale, the region it names redirects.
    pub(crate) async fn directory_entry(&self, account: &AccountId) -> Result<DirectoryEntry, Failure> {
        let entry = account_routing::directory_entry(self.shards(), account).await?;
        let entry = entry.ok_or_else(|| Failure::new(Reason::AccountNotFound))?;
        self.0.home_cache.put(account, entry.home);
        Ok(entry)
    }

    /// The account's shard in the home region that `hint` names, or else in the cached one. `None` if neither is known.
    pub(crate) fn likely_shard(&self, account: &AccountId, hint: &str) -> Option<ShardId> {
        let home = self.likely_home(account, hint)?;
        self.shards().map().account(home, account)
    }

    /// The home region from the caller's hint or, without a hint, from the cache.
    fn likely_home(&self, account: &AccountId, hint: &str) -> Option<RegionIndex> {
        if hint.is_empty() { self.0.home_cache.get(account) } else { self.shards().map().region(hint) }
    }
}

pub(crate) fn position_to_proto(log_index: u64) -> Position {
    Position { incarnation: incarnation::of(log_index), log_index, ..Position::default() }
}

/// The position of a committed command in the revocation feed.
pub(crate) fn feed_position(committed: &CommitResult) -> Option<ShardPosition> {
    Some(ShardPosition { shard: committed.shard?.0, position: Some(position_to_proto(committed.log_index)) })
}

fn caller(submission: &Submission) -> Option<SessionId> {
    match &submission.invocation.principal {
        Principal::Session { session, .. } | Principal::Token(session) => Some(*session),
        _ => None,
    }
}
