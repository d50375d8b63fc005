//! Reaches an account's shard. It finds the home region and follows the account when it migrates.

use std::sync::Arc;
use std::time::Duration;

use kindred_core::id::{AccountId, ClaimId, RegionIndex, RequestId, SessionId, ShardId};
use kindred_core::model::{Account, DirectoryEntry, Rejection, Stub};
use kindred_core::mutant;
use kindred_core::outcome::{CommitResult, Outcome};
use kindred_core::state_machine::command::{Command, Invocation, Principal, Submission};
use kindred_core::state_machine::query::{Answer, Query, SessionStatus};
use kindred_wire::convert;
use kindred_wire::reason::Reason;
use kindred_wire::routing::account_routing;
use kindred_wire::routing::account_routing::{HomeSearch, Lookup};
use kindred_wire::shards::{Consistency, ReadResult, ShardError};
use kindred_wire::status::{DELETED, Failure};

use super::home_cache::HomeCache;
use super::{MIGRATION_RETRY_MS, SUBMIT_TIMEOUT, ShardRouter, query_nearest};
use crate::request::reply::unexpected;
use crate::request::submission::{calling_session, trusted_submission, unsigned_submission};

/// How long a request waits for a migrating account.
const MIGRATION_WAIT: Duration = Duration::from_secs(2);

pub(crate) struct AccountRouter {
    pub(crate) router: Arc<ShardRouter>,
    home_cache: HomeCache,
}

impl AccountRouter {
    pub(crate) fn new(router: &Arc<ShardRouter>) -> Self {
        Self { router: router.clone(), home_cache: HomeCache::default() }
    }

    /// Submits a command to an account's home region. A stale `hint` is corrected by following redirects.
    pub(crate) async fn submit(
        &self,
        account: &AccountId,
        hint: &str,
        submission: Submission,
    ) -> Result<(Outcome, CommitResult), Failure> {
        let caller = calling_session(&submission);
        let mut search = self.search(account, hint).await?;
        let committed =
            account_routing::submit_with_search(&mut search, |shard| self.router.submit(shard, submission.clone()))
                .await?;
        match &committed.reply {
            Ok(outcome) => {
                self.home_cache.put(account, search.home());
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

    /// Submits a cluster command to an account's home region, starting at `home` and following redirects.
    pub(crate) async fn submit_home(
        &self,
        account: &AccountId,
        home: RegionIndex,
        invocation: Invocation,
    ) -> Result<CommitResult, ShardError> {
        let submission = unsigned_submission(invocation);
        let submit = account_routing::submit(self.router.shards(), (account, home), &submission, MIGRATION_WAIT);
        let committed =
            tokio::time::timeout(SUBMIT_TIMEOUT, submit).await.unwrap_or(Err(ShardError::OutcomeUnknown))?;
        match committed.reply {
            Err(Rejection::AccountElsewhere(_)) => Err(ShardError::Unavailable { retry_after_ms: MIGRATION_RETRY_MS }),
            _ => Ok(committed),
        }
    }

    /// Queries an account's home region. A stale `hint` is corrected by following redirects.
    pub(crate) async fn query(
        &self,
        account: &AccountId,
        hint: &str,
        query: Query,
        level: Consistency,
    ) -> Result<(RegionIndex, ReadResult), Failure> {
        let mut search = self.search(account, hint).await?;
        loop {
            let shard = self.router.account_shard(search.home(), account)?;
            let result = self.router.query_once(shard, query.clone(), level).await;
            let lookup = Lookup::from_query(&result);
            if search.advance(lookup).await? {
                continue;
            }
            if search.is_migrating(lookup) {
                return Err(Failure::new(Reason::AccountMoving).after(MIGRATION_RETRY_MS));
            }
            if lookup == Lookup::Found {
                self.home_cache.put(account, search.home());
            }
            return Ok((search.home(), result?));
        }
    }

    pub(crate) async fn read(
        &self,
        account: &AccountId,
        hint: &str,
    ) -> Result<(RegionIndex, Arc<Account>, ReadResult), Failure> {
        let query = Query::Account(account.clone());
        let level = Consistency::Linearizable;
        mutant!(let level = crate::mutants::read_account_locally(level));
        let (home, read) = self.query(account, hint, query, level).await?;
        match &read.answer {
            Answer::Account(Some(found)) => Ok((home, found.clone(), read)),
            Answer::Account(None) => Err(Failure::new(Reason::AccountNotFound)),
            Answer::Deleted(_) => Err(Failure::new(Reason::AccountNotFound).deleted()),
            _ => Err(unexpected()),
        }
    }

    /// Like [`Self::read`], but returns SIGNED_OUT to a `caller` whose account was deleted.
    pub(crate) async fn read_for_caller(
        &self,
        caller: Option<&SessionId>,
        account: &AccountId,
        hint: &str,
    ) -> Result<(RegionIndex, Arc<Account>, ReadResult), Failure> {
        match self.read(account, hint).await {
            Err(failure) => Err(self.or_signed_out(failure, account, caller).await),
            found => found,
        }
    }

    /// Marks `failure` if the account was deleted. A shard rejects deleted and unknown accounts alike.
    pub(crate) async fn or_deleted(&self, failure: Failure, account: &AccountId) -> Failure {
        match Box::pin(self.read(account, "")).await {
            Err(missing) if missing.metadata.contains_key(DELETED) => failure.deleted(),
            _ => failure,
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
        let stub = match Box::pin(self.query(account, "", query, Consistency::Linearizable)).await {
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

    /// Looks up the account's home region in the directory shard. If the entry is stale, the region it names redirects.
    pub(crate) async fn directory_entry(&self, account: &AccountId) -> Result<DirectoryEntry, Failure> {
        let entry = account_routing::directory_entry(self.router.shards(), account).await?;
        let entry = entry.ok_or_else(|| Failure::new(Reason::AccountNotFound))?;
        self.home_cache.put(account, entry.home);
        Ok(entry)
    }

    /// Claims the account id and returns its entry, whose home region an earlier attempt may have chosen.
    pub(crate) async fn claim(
        &self,
        account: &AccountId,
        claim: ClaimId,
        home: RegionIndex,
        request: RequestId,
    ) -> Result<DirectoryEntry, Failure> {
        let shard = self.router.shards().map().directory(account).ok_or_else(unexpected)?;
        let command = Command::Claim { account: account.clone(), claim, home };
        match self.router.submit(shard, trusted_submission(request, Principal::Cluster, command)).await?.reply {
            Ok(Outcome::Claimed(entry)) if entry.claim == claim => Ok(entry),
            Ok(Outcome::Claimed(_)) => Err(Failure::new(Reason::AccountExists)),
            Ok(_) => Err(unexpected()),
            Err(rejection) => Err(Failure::from(&rejection)),
        }
    }

    /// The account's shard in the home region that `hint` names, or else in the cached one. `None` if neither is known.
    pub(crate) fn likely_shard(&self, account: &AccountId, hint: &str) -> Option<ShardId> {
        let home = self.likely_home(account, hint)?;
        self.router.shards().map().account(home, account)
    }

    /// The home region from the caller's hint or, without a hint, from the cache.
    fn likely_home(&self, account: &AccountId, hint: &str) -> Option<RegionIndex> {
        if hint.is_empty() { self.home_cache.get(account) } else { self.router.shards().map().region(hint) }
    }

    /// Starts a search at the hinted or cached home region, or else at the one in the directory shard.
    async fn search<'a>(&'a self, account: &'a AccountId, hint: &str) -> Result<HomeSearch<'a>, Failure> {
        if let Some(home) = self.likely_home(account, hint) {
            return Ok(HomeSearch::new(self.router.shards(), account, home, MIGRATION_WAIT));
        }
        match Box::pin(self.directory_entry(account)).await {
            Ok(entry) => {
                Ok(HomeSearch::new(self.router.shards(), account, entry.home, MIGRATION_WAIT).with_entry(&entry))
            }
            // The metadata shard has a replica on this node, but a directory shard may have none within reach.
            Err(failure)
                if failure.reason == Reason::ShardUnavailable
                    && self.router.shards().map().is_directory_partitioned() =>
            {
                let home = Box::pin(self.guess_home(account)).await.ok_or(failure)?;
                Ok(HomeSearch::new(self.router.shards(), account, home, MIGRATION_WAIT))
            }
            Err(failure) => Err(failure),
        }
    }

    /// The region whose nearest replica has the latest record of the account. It is only as good as a caller's hint.
    async fn guess_home(&self, account: &AccountId) -> Option<RegionIndex> {
        let map = self.router.shards().map();
        let shards =
            (0..).map(RegionIndex).take(map.regions.len()).filter_map(|home| Some((home, map.account(home, account)?)));
        let reads: Vec<_> = shards
            .map(|(home, shard)| async move {
                match query_nearest(self.router.shards(), shard, Query::Account(account.clone())).await?.answer {
                    Answer::Account(Some(record)) => Some((record.home_epoch, home)),
                    _ => None,
                }
            })
            .collect();
        futures::future::join_all(reads).await.into_iter().flatten().max().map(|(_, home)| home)
    }
}
