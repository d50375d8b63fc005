//! Routes a request to an account's home region. Accounts migrate, so a cached home region may be stale. A former home
//! region redirects to the next one; if it is unreachable, the directory shard is consulted.
//!
//! **Invariant:** a migration in progress or an unreachable former home region is never reported as "account not
//! found".

use std::time::Duration;

use kindred_core::command::{Answer, Committed, Query, Submission};
use kindred_core::id::{AccountId, RegionIndex, ShardId};
use kindred_core::model::{DirectoryEntry, DirectoryState, Rejection};
use kindred_core::moving::Whereabouts;
use tokio::time::{Instant, sleep, timeout};

use crate::shards::{Consistency, Observed, ShardError, Shards};

/// Maximum number of redirects that one search follows.
const NOTES_MAX: u8 = 4;
/// Poll interval while an account is migrating.
const LOOK_EVERY: Duration = Duration::from_millis(40);
const DIRECTORY_WITHIN: Duration = Duration::from_secs(5);

/// What a shard's response to a query or command says about the account's location.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Said {
    /// The shard owns the account, so the response is final.
    Here,
    /// The shard has no record of the account.
    Nothing,
    /// The account has migrated away or is migrating.
    Elsewhere(Whereabouts),
    /// The shard did not answer.
    Silent,
}

impl Said {
    pub fn of_query(told: &Result<Observed, ShardError>) -> Self {
        match told.as_ref().map(|observed| &observed.answer) {
            Ok(Answer::Elsewhere(whereabouts)) => Self::Elsewhere(*whereabouts),
            Ok(
                Answer::Account(None)
                | Answer::Session { set_version: None, .. }
                | Answer::Changes { account: None, .. }
                | Answer::Reconcile(None),
            ) => Self::Nothing,
            Ok(_) => Self::Here,
            Err(_) => Self::Silent,
        }
    }

    pub fn of_command(told: &Result<Committed, ShardError>) -> Self {
        match told.as_ref().map(|committed| &committed.reply) {
            Ok(Err(Rejection::AccountElsewhere(whereabouts))) => Self::Elsewhere(*whereabouts),
            Ok(Err(Rejection::AccountNotFound)) => Self::Nothing,
            Ok(_) => Self::Here,
            Err(_) => Self::Silent,
        }
    }
}

/// The state of one search for an account's home region.
pub struct Search<'a> {
    shards: &'a dyn Shards,
    account: &'a AccountId,
    home: RegionIndex,
    /// The directory shard has not been consulted yet.
    is_guess: bool,
    /// A redirect or the directory shard has shown that the account exists.
    is_led: bool,
    notes_left: u8,
    until: Instant,
}

impl<'a> Search<'a> {
    /// Starts at the cached region `home`. Waits up to `migration_wait` for a migrating account.
    pub fn new(shards: &'a dyn Shards, account: &'a AccountId, home: RegionIndex, patience: Duration) -> Self {
        let until = Instant::now() + patience;
        Self { shards, account, home, is_guess: true, is_led: false, notes_left: NOTES_MAX, until }
    }

    /// Starts at the home region in `entry` instead.
    #[must_use]
    pub fn as_told(self, entry: &DirectoryEntry) -> Self {
        Self { home: entry.home, is_guess: false, is_led: exists(entry), ..self }
    }

    /// The region to try next.
    pub fn home(&self) -> RegionIndex {
        self.home
    }

    /// The account's shard in that region. `None` if the region does not exist.
    pub fn shard(&self) -> Option<ShardId> {
        self.shards.map().account(self.home, self.account)
    }

    /// Processes the result from [`Self::home`]. Returns true if the caller should try again at [`Self::home`], which
    /// may have changed. Returns false if the result is final; the account may then still be migrating (see
    /// `is_on_its_way`).
    pub async fn goes_on(&mut self, said: Said) -> Result<bool, ShardError> {
        match said {
            Said::Here => return Ok(false),
            Said::Elsewhere(Whereabouts::Moved(moved)) if self.notes_left > 0 => {
                self.notes_left -= 1;
                (self.home, self.is_led) = (moved.home, true);
                return Ok(true);
            }
            _ => {}
        }
        // A redirect is fresher than the directory entry. After one, consult the directory shard only if the chain ends
        // at an unreachable region, which the account may also have left, or exceeds the redirect limit.
        let is_lost = matches!(said, Said::Silent | Said::Elsewhere(Whereabouts::Moved(_)));
        if (is_lost || !self.is_led) && std::mem::take(&mut self.is_guess) {
            match entry(self.shards, self.account).await {
                Ok(Some(entry)) if entry.home != self.home => {
                    (self.home, self.is_led) = (entry.home, self.is_led || exists(&entry));
                    return Ok(true);
                }
                // If the account exists here, a replica without a record of it is only lagging.
                Ok(Some(entry)) => self.is_led |= exists(&entry),
                // An unreachable directory shard does not confirm that the account is missing.
                Err(error) if said == Said::Nothing => return Err(error),
                _ => {}
            }
        }
        if !self.is_on_its_way(said) || Instant::now() >= self.until {
            return Ok(false);
        }
        sleep(LOOK_EVERY).await;
        Ok(true)
    }

    /// Returns true if the result from [`Self::home`] means that the account is between two regions.
    pub fn is_on_its_way(&self, said: Said) -> bool {
        // A replica that has no record of an account known to exist is only lagging.
        matches!(said, Said::Elsewhere(_)) || (said == Said::Nothing && self.is_led)
    }
}

/// Returns true if the entry records a registered account and not just a claim on the id.
fn exists(entry: &DirectoryEntry) -> bool {
    matches!(entry.state, DirectoryState::Home { .. })
}

/// Reads an account's directory entry. A stale entry from the nearest replica is enough, because the region that it
/// names can redirect. Only a missing entry is confirmed with the leader.
pub async fn entry(shards: &dyn Shards, account: &AccountId) -> Result<Option<DirectoryEntry>, ShardError> {
    let Some(shard) = shards.map().directory(account) else { return Ok(None) };
    for level in [Consistency::Local, Consistency::Linearizable] {
        let asked = shards.query(shard, Query::Directory(account.clone()), level);
        let late = ShardError::Unavailable { retry_after_ms: 500 };
        match timeout(DIRECTORY_WITHIN, asked).await.unwrap_or(Err(late)) {
            Ok(Observed { answer: Answer::Directory(Some(entry)), .. }) => return Ok(Some(entry)),
            Err(error) if level == Consistency::Linearizable => return Err(error),
            _ => {}
        }
    }
    Ok(None)
}

/// Submits a command to the account's home region, starting at the cached `home` and following redirects. The reply is
/// `AccountElsewhere` if a migration outlasts `migration_wait`.
pub async fn submit(
    shards: &dyn Shards,
    (account, home): (&AccountId, RegionIndex),
    submission: &Submission,
    patience: Duration,
) -> Result<Committed, ShardError> {
    let mut search = Search::new(shards, account, home, patience);
    submit_along(&mut search, |shard| shards.submit(shard, submission.clone())).await
}

/// Like [`submit`], but with an existing search and a custom submit function.
pub async fn submit_along<F>(search: &mut Search<'_>, submit: impl Fn(ShardId) -> F) -> Result<Committed, ShardError>
where
    F: Future<Output = Result<Committed, ShardError>>,
{
    let mut is_in_doubt = false;
    loop {
        let Some(shard) = search.shard() else { return Err(ShardError::Unavailable { retry_after_ms: 1_000 }) };
        let told = submit(shard).await;
        is_in_doubt |= told == Err(ShardError::OutcomeUnknown);
        let said = Said::of_command(&told);
        let goes_on = search.goes_on(said).await;
        // A former home region may have committed the command before the account left. Only the current owner has the
        // idempotency records to tell.
        if is_in_doubt && said != Said::Here && !matches!(goes_on, Ok(true)) {
            return Err(ShardError::OutcomeUnknown);
        }
        if !goes_on? {
            return told;
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use std::collections::BTreeMap;
    use std::sync::Arc;
    use parking_lot::Mutex;

    use kindred_core::command::{Aggregate, Command, Envelope, Outcome, Proven};
    use kindred_core::id::{ClaimId, ClusterId, RequestId};
    use kindred_core::map::ShardMap;
    use kindred_core::moving::Moved;

    use super::*;
    use crate::gateways::Gateways;
    use crate::shards::BoxFuture;

    const SILENT: ShardError = ShardError::Unavailable { retry_after_ms: 1 };

    /// Three regions, each with a script of results for one account; the last result repeats. `directory` is the home
    /// region that the directory shard reports.
    struct World {
        said: Mutex<BTreeMap<ShardId, Vec<Said>>>,
        directory: Result<Option<u16>, ShardError>,
        silence: ShardError,
        asked: Mutex<Vec<u32>>,
        gateways: Arc<Gateways>,
    }

    impl World {
        fn new(directory: Result<Option<u16>, ShardError>, said: [&[Said]; 3]) -> Self {
            let said = [100, 200, 300].map(ShardId).into_iter().zip(said.map(<[Said]>::to_vec)).collect();
            let (asked, gateways) = (Mutex::default(), Arc::default());
            Self { said: Mutex::new(said), directory, silence: SILENT, asked, gateways }
        }

        /// Submits a command, starting at the first region. Returns the final result and the shards visited.
        async fn found(&self) -> (Said, Vec<u32>) {
            let envelope = Envelope {
                request: RequestId([0; 16]),
                policy_version: 0,
                proven: Proven::Cluster,
                command: Command::Tick,
            };
            let submission =
                Submission { envelope, proof: None, possession: None, reference: None, propose_within_ms: 1 };
            let ann = AccountId::new(b"ann").unwrap();
            let told = submit(self, (&ann, RegionIndex(0)), &submission, Duration::from_secs(1)).await;
            (Said::of_command(&told), std::mem::take(&mut *self.asked.lock()))
        }
    }

    fn moved(home: u16) -> Said {
        Said::Elsewhere(Whereabouts::Moved(Moved { home: RegionIndex(home), home_epoch: 2 }))
    }

    impl Shards for World {
        fn cluster(&self) -> Option<ClusterId> {
            None
        }
        fn map(&self) -> Arc<ShardMap> {
            Arc::new(ShardMap::fixed(&["north".to_owned(), "east".to_owned(), "west".to_owned()], 1))
        }
        fn region(&self) -> RegionIndex {
            RegionIndex(0)
        }
        fn submit(&self, shard: ShardId, _: Submission) -> BoxFuture<'_, Result<Committed, ShardError>> {
            self.asked.lock().push(shard.0);
            let mut said = self.said.lock();
            let left = said.get_mut(&shard).unwrap();
            let now = if left.len() > 1 { left.remove(0) } else { left[0] };
            let reply = match now {
                Said::Here => Ok(Outcome::Done),
                Said::Nothing => Err(Rejection::AccountNotFound),
                Said::Elsewhere(whereabouts) => Err(Rejection::AccountElsewhere(whereabouts)),
                Said::Silent => return Box::pin(std::future::ready(Err(self.silence))),
            };
            let committed = Committed { reply, log_index: 1, shard_time_ms: 1, nonce: Vec::new(), shard: None };
            Box::pin(std::future::ready(Ok(committed)))
        }
        fn query(&self, _: ShardId, query: Query, _: Consistency) -> BoxFuture<'_, Result<Observed, ShardError>> {
            let Query::Directory(account) = query else { panic!("{query:?}") };
            let observed = self.directory.map(|home| {
                let state = DirectoryState::Home { home_epoch: 1 };
                let entry = home.map(|home| DirectoryEntry {
                    account,
                    claim: ClaimId([1; 16]),
                    home: RegionIndex(home),
                    state,
                });
                Observed {
                    answer: Answer::Directory(entry),
                    age_ms: 0,
                    shard_time_ms: 1,
                    applied_index: 1,
                    shard: ShardId(1),
                }
            });
            Box::pin(std::future::ready(observed))
        }
        fn changed(&self, _: ShardId, _: Aggregate, _: u64) -> BoxFuture<'static, ()> {
            Box::pin(std::future::pending())
        }
        fn gateways(&self) -> &Arc<Gateways> {
            &self.gateways
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_note_is_followed_without_asking_the_directory() {
        let world = World::new(Err(SILENT), [&[moved(1)], &[moved(2)], &[Said::Here]]);
        assert_eq!(world.found().await, (Said::Here, vec![100, 200, 300]));
    }

    #[tokio::test(start_paused = true)]
    async fn an_account_on_its_way_is_waited_for() {
        let way = Said::Elsewhere(Whereabouts::Moving);
        let world = World::new(Ok(Some(0)), [&[way, way, moved(1)], &[way, Said::Here], &[Said::Nothing]]);
        assert_eq!(world.found().await, (Said::Here, vec![100, 100, 100, 200, 200]));
    }

    #[tokio::test(start_paused = true)]
    async fn whoever_waits_in_vain_is_told_that_it_is_on_its_way_and_never_that_there_is_none() {
        let way = Said::Elsewhere(Whereabouts::Moving);
        let world = World::new(Ok(Some(0)), [&[way], &[Said::Nothing], &[Said::Nothing]]);
        assert_eq!(world.found().await.0, way);
        // Two regions that redirect to each other must not cause an endless loop.
        let world = World::new(Ok(Some(0)), [&[moved(1)], &[moved(0)], &[Said::Nothing]]);
        assert!(matches!(world.found().await.0, Said::Elsewhere(_)));
    }

    #[tokio::test(start_paused = true)]
    async fn an_old_home_that_is_down_hides_nobody_who_has_left_it() {
        let world = World::new(Ok(Some(2)), [&[Said::Silent], &[Said::Nothing], &[Said::Here]]);
        assert_eq!(world.found().await, (Said::Here, vec![100, 300]));
        // If the account is still there, the result is that it is unavailable.
        let world = World::new(Ok(Some(0)), [&[Said::Silent], &[Said::Nothing], &[Said::Nothing]]);
        assert_eq!(world.found().await, (Said::Silent, vec![100]));
    }

    #[tokio::test(start_paused = true)]
    async fn notes_that_end_at_a_home_that_is_down_or_never_end_hide_nobody() {
        let world = World::new(Ok(Some(2)), [&[moved(1)], &[Said::Silent], &[Said::Here]]);
        assert_eq!(world.found().await, (Said::Here, vec![100, 200, 300]));
        let world = World::new(Ok(Some(2)), [&[moved(1)], &[moved(0)], &[Said::Here]]);
        assert_eq!(world.found().await, (Said::Here, vec![100, 200, 100, 200, 100, 300]));
    }

    #[tokio::test(start_paused = true)]
    async fn who_is_known_to_live_there_is_waited_for_and_never_said_not_to_exist() {
        let world = World::new(Ok(Some(0)), [&[Said::Nothing, Said::Here], &[Said::Nothing], &[Said::Nothing]]);
        assert_eq!(world.found().await, (Said::Here, vec![100, 100]));
    }

    #[tokio::test(start_paused = true)]
    async fn what_an_old_home_may_have_done_is_never_said_to_have_come_to_nothing() {
        let doubtful = |new: &'static [Said]| World {
            silence: ShardError::OutcomeUnknown,
            ..World::new(Ok(Some(2)), [&[Said::Silent], &[Said::Nothing], new])
        };
        assert_eq!(doubtful(&[Said::Elsewhere(Whereabouts::Moving)]).found().await.0, Said::Silent);
        assert_eq!(doubtful(&[Said::Nothing]).found().await.0, Said::Silent);
        assert_eq!(
            doubtful(&[Said::Elsewhere(Whereabouts::Moving), Said::Here]).found().await.0,
            Said::Here,
            "the current owner has the idempotency records"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn that_there_is_no_account_is_said_only_if_the_directory_says_so() {
        const NOWHERE: [&[Said]; 3] = [&[Said::Nothing], &[Said::Nothing], &[Said::Nothing]];
        assert_eq!(World::new(Ok(None), NOWHERE).found().await, (Said::Nothing, vec![100]));
        assert_eq!(World::new(Err(SILENT), NOWHERE).found().await, (Said::Silent, vec![100]));
    }
}
