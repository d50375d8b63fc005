//! Routes a request to an account's home region. Accounts migrate, so a cached home region may be stale. A former home
//! region redirects to the next one; if it is unreachable, the directory shard is consulted.
//!
//! **Invariant:** a migration in progress or an unreachable former home region is never reported as "account not
//! found".

use std::time::Duration;

use kindred_core::id::{AccountId, RegionIndex, ShardId};
use kindred_core::model::{DirectoryEntry, DirectoryState, Redirect, Rejection};
use kindred_core::outcome::CommitResult;
use kindred_core::state_machine::command::Submission;
use kindred_core::state_machine::query::{Answer, Query};
use tokio::time::{Instant, sleep, timeout};

use crate::shards::{Consistency, ReadResult, ShardData, ShardError};

const REDIRECTS_MAX: u8 = 4;
const POLL_INTERVAL: Duration = Duration::from_millis(40);
const DIRECTORY_TIMEOUT: Duration = Duration::from_secs(5);

/// What a shard's response to a query or command says about the account's location.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// The shard owns the account, so the response is final.
    Found,
    /// The shard has no record of the account.
    NotFound,
    /// The account has migrated away or is migrating.
    Redirect(Redirect),
    Unavailable,
}

impl Lookup {
    pub fn from_query(result: &Result<ReadResult, ShardError>) -> Self {
        match result.as_ref().map(|read| &read.answer) {
            Ok(Answer::Redirect(redirect)) => Self::Redirect(*redirect),
            Ok(
                Answer::Account(None)
                | Answer::Session { set_version: None, .. }
                | Answer::Changes { account: None, .. }
                | Answer::Reconcile(None),
            ) => Self::NotFound,
            Ok(_) => Self::Found,
            Err(_) => Self::Unavailable,
        }
    }

    pub fn from_command(result: &Result<CommitResult, ShardError>) -> Self {
        match result.as_ref().map(|committed| &committed.reply) {
            Ok(Err(Rejection::AccountElsewhere(redirect))) => Self::Redirect(*redirect),
            Ok(Err(Rejection::AccountNotFound)) => Self::NotFound,
            Ok(_) => Self::Found,
            Err(_) => Self::Unavailable,
        }
    }
}

/// The state of one search for an account's home region.
pub struct HomeSearch<'a> {
    shards: &'a dyn ShardData,
    account: &'a AccountId,
    home: RegionIndex,
    /// True until the directory shard has been asked for the home region.
    is_guess: bool,
    /// True once a redirect or the directory shard has shown that the account exists.
    known_to_exist: bool,
    redirects_left: u8,
    deadline: Instant,
}

impl<'a> HomeSearch<'a> {
    /// Starts a search at the cached region `home`. The search waits up to `migration_wait` for a migrating account.
    pub fn new(shards: &'a dyn ShardData, account: &'a AccountId, home: RegionIndex, migration_wait: Duration) -> Self {
        let deadline = Instant::now() + migration_wait;
        Self { shards, account, home, is_guess: true, known_to_exist: false, redirects_left: REDIRECTS_MAX, deadline }
    }

    /// Makes the search start at the home region in the directory shard's `entry`.
    #[must_use]
    pub fn with_entry(self, entry: &DirectoryEntry) -> Self {
        Self { home: entry.home, is_guess: false, known_to_exist: exists(entry), ..self }
    }

    /// The region to try next.
    pub fn home(&self) -> RegionIndex {
        self.home
    }

    /// The account's shard in the region to try next. `None` if that region does not exist.
    pub fn shard(&self) -> Option<ShardId> {
        self.shards.map().account(self.home, self.account)
    }

    /// Processes the result from [`Self::home`]. Returns true if the caller should try again at [`Self::home`], which
    /// may have changed. Returns false if the result is final; the account may then still be migrating (see
    /// `is_migrating`).
    pub async fn advance(&mut self, lookup: Lookup) -> Result<bool, ShardError> {
        match lookup {
            Lookup::Found => return Ok(false),
            Lookup::Redirect(Redirect::Moved(moved)) if self.redirects_left > 0 => {
                self.redirects_left -= 1;
                (self.home, self.known_to_exist) = (moved.home, true);
                return Ok(true);
            }
            _ => {}
        }
        // Boxed, because few calls get here and every call's future would have to hold the state.
        Box::pin(self.search_further(lookup)).await
    }

    async fn search_further(&mut self, lookup: Lookup) -> Result<bool, ShardError> {
        // A redirect is fresher than the directory entry. After one, consult the directory shard only if the chain ends
        // at an unreachable region, which the account may also have left, or exceeds the redirect limit.
        let is_dead_end = matches!(lookup, Lookup::Unavailable | Lookup::Redirect(Redirect::Moved(_)));
        if (is_dead_end || !self.known_to_exist) && std::mem::take(&mut self.is_guess) {
            match directory_entry(self.shards, self.account).await {
                Ok(Some(entry)) if entry.home != self.home => {
                    (self.home, self.known_to_exist) = (entry.home, self.known_to_exist || exists(&entry));
                    return Ok(true);
                }
                // If the account exists here, a replica without a record of it is only lagging.
                Ok(Some(entry)) => self.known_to_exist |= exists(&entry),
                // An unreachable directory shard does not confirm that the account is missing.
                Err(error) if lookup == Lookup::NotFound => return Err(error),
                _ => {}
            }
        }
        if !self.is_migrating(lookup) || Instant::now() >= self.deadline {
            return Ok(false);
        }
        sleep(POLL_INTERVAL).await;
        Ok(true)
    }

    /// Returns true if the result from [`Self::home`] means that the account is between two regions.
    pub fn is_migrating(&self, lookup: Lookup) -> bool {
        // A replica that has no record of an account known to exist is only lagging.
        matches!(lookup, Lookup::Redirect(_)) || (lookup == Lookup::NotFound && self.known_to_exist)
    }
}

/// Returns true if the entry records a registered account and not just a claim on the id.
fn exists(entry: &DirectoryEntry) -> bool {
    matches!(entry.state, DirectoryState::Home { .. })
}

/// Reads an account's directory entry. A stale entry from the nearest replica is enough, because the region that it
/// names can redirect. Only a missing entry is confirmed with the leader of the slot's owner (I39).
pub async fn directory_entry(
    shards: &dyn ShardData,
    account: &AccountId,
) -> Result<Option<DirectoryEntry>, ShardError> {
    let unavailable = || ShardError::Unavailable { retry_after_ms: 500 };
    for level in [Consistency::Local, Consistency::Linearizable] {
        let shard = shards.map().directory(account).ok_or_else(unavailable)?;
        let request = shards.query(shard, Query::Directory(account.clone()), level);
        match timeout(DIRECTORY_TIMEOUT, request).await.unwrap_or_else(|_| Err(unavailable())) {
            Ok(ReadResult { answer: Answer::Directory(Some(entry)), .. }) => return Ok(Some(entry)),
            _ if level == Consistency::Local => {}
            Ok(ReadResult { answer: Answer::Directory(None), .. }) => return Ok(None),
            Ok(_) => {}
            Err(error) => return Err(error),
        }
    }
    Err(unavailable())
}

/// Submits a command to the account's home region, starting at the cached `home` and following redirects. The reply is
/// `AccountElsewhere` if a migration outlasts `migration_wait`.
pub async fn submit(
    shards: &dyn ShardData,
    (account, home): (&AccountId, RegionIndex),
    submission: &Submission,
    migration_wait: Duration,
) -> Result<CommitResult, ShardError> {
    let mut search = HomeSearch::new(shards, account, home, migration_wait);
    submit_with_search(&mut search, |shard| shards.submit(shard, submission.clone())).await
}

/// Like [`submit`], but with an existing search and a custom submit function.
pub async fn submit_with_search<F>(
    search: &mut HomeSearch<'_>,
    submit: impl Fn(ShardId) -> F,
) -> Result<CommitResult, ShardError>
where
    F: Future<Output = Result<CommitResult, ShardError>>,
{
    let mut is_in_doubt = false;
    loop {
        let Some(shard) = search.shard() else { return Err(ShardError::Unavailable { retry_after_ms: 1_000 }) };
        let result = submit(shard).await;
        is_in_doubt |= result == Err(ShardError::OutcomeUnknown);
        let lookup = Lookup::from_command(&result);
        let retry = search.advance(lookup).await;
        // A former home region may have committed the command before the account left. Only the current owner has the
        // idempotency records to tell.
        if is_in_doubt && lookup != Lookup::Found && !matches!(retry, Ok(true)) {
            return Err(ShardError::OutcomeUnknown);
        }
        if !retry? {
            return result;
        }
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use kindred_core::cluster::shard_map::ShardMap;
    use kindred_core::id::{ClaimId, RequestId};
    use kindred_core::model::ForwardingRecord;
    use kindred_core::outcome::Outcome;
    use kindred_core::state_machine::command::{Command, Invocation, Principal};

    use super::Lookup::{Found, NotFound, Unavailable};
    use super::*;
    use crate::shards::BoxFuture;

    const MIGRATING: Lookup = Lookup::Redirect(Redirect::Moving);
    const UNAVAILABLE: ShardError = ShardError::Unavailable { retry_after_ms: 1 };

    /// Three regions, each with a script of results for one account; the last result repeats. `directory` is the home
    /// region that the directory shard reports.
    struct FakeShards {
        scripts: Mutex<BTreeMap<ShardId, Vec<Lookup>>>,
        directory: Result<Option<u16>, ShardError>,
        error: ShardError,
        visited: Mutex<Vec<u32>>,
    }

    impl FakeShards {
        fn new(directory: Result<Option<u16>, ShardError>, scripts: [&[Lookup]; 3]) -> Self {
            let scripts = [100, 200, 300].map(ShardId).into_iter().zip(scripts.map(<[Lookup]>::to_vec)).collect();
            Self { scripts: Mutex::new(scripts), directory, error: UNAVAILABLE, visited: Mutex::default() }
        }

        /// Submits a command, starting at the first region. Returns the final result and the shards visited.
        async fn route(&self) -> (Lookup, Vec<u32>) {
            let invocation = Invocation {
                request: RequestId([0; 16]),
                policy_version: 0,
                principal: Principal::Cluster,
                command: Command::Tick,
            };
            let submission = Submission {
                envelope: invocation,
                proof: None,
                possession: None,
                reference: None,
                propose_within_ms: 1,
            };
            let ann = AccountId::new(b"ann").unwrap();
            let result = submit(self, (&ann, RegionIndex(0)), &submission, Duration::from_secs(1)).await;
            (Lookup::from_command(&result), std::mem::take(&mut *self.visited.lock()))
        }
    }

    fn moved(home: u16) -> Lookup {
        Lookup::Redirect(Redirect::Moved(ForwardingRecord { home: RegionIndex(home), home_epoch: 2 }))
    }

    impl ShardData for FakeShards {
        fn map(&self) -> Arc<ShardMap> {
            Arc::new(ShardMap::initial(&["north".to_owned(), "east".to_owned(), "west".to_owned()], 1))
        }

        fn region(&self) -> RegionIndex {
            RegionIndex(0)
        }

        fn submit(&self, shard: ShardId, _: Submission) -> BoxFuture<'_, Result<CommitResult, ShardError>> {
            self.visited.lock().push(shard.0);
            let mut scripts = self.scripts.lock();
            let left = scripts.get_mut(&shard).unwrap();
            let now = if left.len() > 1 { left.remove(0) } else { left[0] };
            let reply = match now {
                Lookup::Found => Ok(Outcome::Done),
                Lookup::NotFound => Err(Rejection::AccountNotFound),
                Lookup::Redirect(redirect) => Err(Rejection::AccountElsewhere(redirect)),
                Lookup::Unavailable => return Box::pin(std::future::ready(Err(self.error))),
            };
            let committed = CommitResult { reply, log_index: 1, shard_time_ms: 1, nonce: Vec::new(), shard: None };
            Box::pin(std::future::ready(Ok(committed)))
        }

        fn query(&self, _: ShardId, query: Query, _: Consistency) -> BoxFuture<'_, Result<ReadResult, ShardError>> {
            let Query::Directory(account) = query else { panic!("{query:?}") };
            let read = self.directory.map(|home| {
                let state = DirectoryState::Home { home_epoch: 1 };
                let entry = home.map(|home| DirectoryEntry {
                    account,
                    claim: ClaimId([1; 16]),
                    home: RegionIndex(home),
                    state,
                    logins_revoked_wall_ms: 0,
                });
                ReadResult {
                    answer: Answer::Directory(entry),
                    age_ms: 0,
                    shard_time_ms: 1,
                    applied_index: 1,
                    shard: ShardId(1),
                }
            });
            Box::pin(std::future::ready(read))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn redirect_is_followed_without_directory() {
        let shards = FakeShards::new(Err(UNAVAILABLE), [&[moved(1)], &[moved(2)], &[Found]]);
        assert_eq!(shards.route().await, (Found, vec![100, 200, 300]));
    }

    #[tokio::test(start_paused = true)]
    async fn waits_for_migrating_account() {
        let shards =
            FakeShards::new(Ok(Some(0)), [&[MIGRATING, MIGRATING, moved(1)], &[MIGRATING, Found], &[NotFound]]);
        assert_eq!(shards.route().await, (Found, vec![100, 100, 100, 200, 200]));
    }

    #[tokio::test(start_paused = true)]
    async fn timeout_reports_migrating_not_missing() {
        let shards = FakeShards::new(Ok(Some(0)), [&[MIGRATING], &[NotFound], &[NotFound]]);
        assert_eq!(shards.route().await.0, MIGRATING);
        // Two regions that redirect to each other must not cause an endless loop.
        let shards = FakeShards::new(Ok(Some(0)), [&[moved(1)], &[moved(0)], &[NotFound]]);
        assert!(matches!(shards.route().await.0, Lookup::Redirect(_)));
    }

    #[tokio::test(start_paused = true)]
    async fn unreachable_former_home_falls_back_to_directory() {
        let shards = FakeShards::new(Ok(Some(2)), [&[Unavailable], &[NotFound], &[Found]]);
        assert_eq!(shards.route().await, (Found, vec![100, 300]));
        // If the account is still there, the result is that it is unavailable.
        let shards = FakeShards::new(Ok(Some(0)), [&[Unavailable], &[NotFound], &[NotFound]]);
        assert_eq!(shards.route().await, (Unavailable, vec![100]));
    }

    #[tokio::test(start_paused = true)]
    async fn dead_end_or_redirect_loop_falls_back_to_directory() {
        let shards = FakeShards::new(Ok(Some(2)), [&[moved(1)], &[Unavailable], &[Found]]);
        assert_eq!(shards.route().await, (Found, vec![100, 200, 300]));
        let shards = FakeShards::new(Ok(Some(2)), [&[moved(1)], &[moved(0)], &[Found]]);
        assert_eq!(shards.route().await, (Found, vec![100, 200, 100, 200, 100, 300]));
    }

    #[tokio::test(start_paused = true)]
    async fn waits_for_lagging_replica() {
        let shards = FakeShards::new(Ok(Some(0)), [&[NotFound, Found], &[NotFound], &[NotFound]]);
        assert_eq!(shards.route().await, (Found, vec![100, 100]));
    }

    #[tokio::test(start_paused = true)]
    async fn unknown_outcome_at_former_home_is_preserved() {
        let doubtful = |new: &'static [Lookup]| FakeShards {
            error: ShardError::OutcomeUnknown,
            ..FakeShards::new(Ok(Some(2)), [&[Unavailable], &[NotFound], new])
        };
        assert_eq!(doubtful(&[MIGRATING]).route().await.0, Unavailable);
        assert_eq!(doubtful(&[NotFound]).route().await.0, Unavailable);
        assert_eq!(
            doubtful(&[MIGRATING, Found]).route().await.0,
            Found,
            "the current owner has the idempotency records"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn not_found_needs_directory_confirmation() {
        const NOWHERE: [&[Lookup]; 3] = [&[NotFound], &[NotFound], &[NotFound]];
        assert_eq!(FakeShards::new(Ok(None), NOWHERE).route().await, (NotFound, vec![100]));
        assert_eq!(FakeShards::new(Err(UNAVAILABLE), NOWHERE).route().await, (Unavailable, vec![100]));
    }
}
