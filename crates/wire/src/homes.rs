//! Finding an account. Homes move (docs/decisions/0052), so what anybody remembers of one may be old: an old home says where the
//! account went, and the directory knows where to ask when that home is silent.
//!
//! **Invariant:** that an account is on its way, or its old home down, never becomes "no such account".

use std::time::Duration;

use kindred_core::command::{Answer, Committed, Query, Submission};
use kindred_core::id::{AccountId, RegionIndex, ShardId};
use kindred_core::model::{DirectoryEntry, DirectoryState, Rejection};
use kindred_core::moving::Whereabouts;
use tokio::time::{Instant, sleep, timeout};

use crate::shards::{Consistency, Observed, ShardError, Shards};

/// Notes of old homes that one search follows.
const NOTES_MAX: u8 = 4;
/// Between two looks at an account that is on its way.
const LOOK_EVERY: Duration = Duration::from_millis(40);
/// After this long the directory counts as silent.
const DIRECTORY_WITHIN: Duration = Duration::from_secs(5);

/// What became of a question about an account, or of a command, at one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Said {
    /// The shard has the account, and this is the answer.
    Here,
    /// It knows of no such account.
    Nothing,
    /// It has had the account, or is about to have it.
    Elsewhere(Whereabouts),
    /// It gave no answer.
    Silent,
}

impl Said {
    /// In the answer to a query.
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

    /// In the answer to a command.
    pub fn of_command(told: &Result<Committed, ShardError>) -> Self {
        match told.as_ref().map(|committed| &committed.reply) {
            Ok(Err(Rejection::AccountElsewhere(whereabouts))) => Self::Elsewhere(*whereabouts),
            Ok(Err(Rejection::AccountNotFound)) => Self::Nothing,
            Ok(_) => Self::Here,
            Err(_) => Self::Silent,
        }
    }
}

/// One search for one account.
pub struct Search<'a> {
    shards: &'a dyn Shards,
    account: &'a AccountId,
    home: RegionIndex,
    /// The directory has not been asked yet.
    is_guess: bool,
    /// An old home or the directory has sent us there, so the account exists.
    is_led: bool,
    notes_left: u8,
    until: Instant,
}

impl<'a> Search<'a> {
    /// Begins where somebody remembers that the account lives. One that is on its way is waited for as long as this.
    pub fn new(shards: &'a dyn Shards, account: &'a AccountId, home: RegionIndex, patience: Duration) -> Self {
        let until = Instant::now() + patience;
        Self { shards, account, home, is_guess: true, is_led: false, notes_left: NOTES_MAX, until }
    }

    /// Begins where this entry of the directory says.
    #[must_use]
    pub fn as_told(self, entry: &DirectoryEntry) -> Self {
        Self { home: entry.home, is_guess: false, is_led: exists(entry), ..self }
    }

    /// Where the account is to be asked for next.
    pub fn home(&self) -> RegionIndex {
        self.home
    }

    /// The shard there; none for a region that there is not.
    pub fn shard(&self) -> Option<ShardId> {
        self.shards.map().account(self.home, self.account)
    }

    /// Takes what was said at [`Self::home`]. True: ask once more, there or wherever that is now. False: what was said stands,
    /// though it may be that the account [`Self::is_on_its_way`].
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
        // Whoever was sent by an old home knows better than an entry that may be old; unless the way ends at a home that is down, which
        // the account may have left too, or at one note too many.
        let is_lost = matches!(said, Said::Silent | Said::Elsewhere(Whereabouts::Moved(_)));
        if (is_lost || !self.is_led) && std::mem::take(&mut self.is_guess) {
            match entry(self.shards, self.account).await {
                Ok(Some(entry)) if entry.home != self.home => {
                    (self.home, self.is_led) = (entry.home, self.is_led || exists(&entry));
                    return Ok(true);
                }
                // A replica that knows nothing of who lives there is late.
                Ok(Some(entry)) => self.is_led |= exists(&entry),
                // Whoever cannot be asked has not said that there is none.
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

    /// Whether what was said at [`Self::home`] means that the account is between two homes.
    pub fn is_on_its_way(&self, said: Said) -> bool {
        // A replica that was led to and has heard nothing of the account is only late.
        matches!(said, Said::Elsewhere(_)) || (said == Said::Nothing && self.is_led)
    }
}

/// Whether the directory knows more than that somebody wanted to register the id.
fn exists(entry: &DirectoryEntry) -> bool {
    matches!(entry.state, DirectoryState::Home { .. })
}

/// The directory's entry of an account. That of the nearest replica will do, however old: the home that it names knows what came
/// later. Only that there is none is asked of the leader.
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

/// Submits a command at the home of an account that somebody remembers at `home`, wherever that is by now. The answer may be that
/// the account is on its way for longer than `patience`.
pub async fn submit(
    shards: &dyn Shards,
    (account, home): (&AccountId, RegionIndex),
    submission: &Submission,
    patience: Duration,
) -> Result<Committed, ShardError> {
    let mut search = Search::new(shards, account, home, patience);
    submit_along(&mut search, |shard| shards.submit(shard, submission.clone())).await
}

/// The same along a search that somebody has begun, with their own way to submit.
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
        // An old home may have done it before the account left. Only who has the account, and with it all answers, can tell.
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
    use std::sync::{Arc, Mutex};

    use kindred_core::command::{Aggregate, Command, Envelope, Outcome, Proven};
    use kindred_core::id::{ClaimId, ClusterId, RequestId};
    use kindred_core::map::ShardMap;
    use kindred_core::moving::Moved;

    use super::*;
    use crate::gateways::Gateways;
    use crate::shards::BoxFuture;

    const SILENT: ShardError = ShardError::Unavailable { retry_after_ms: 1 };

    /// Three regions, each with what it says of ann; the last thing for good. The directory says where she lives, if it says anything.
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

        /// Where a command for ann, remembered in the first region, comes to; and whom it has asked on its way.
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
            (Said::of_command(&told), std::mem::take(&mut *self.asked.lock().unwrap()))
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
            self.asked.lock().unwrap().push(shard.0);
            let mut said = self.said.lock().unwrap();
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
        // Two homes that name each other: nobody goes round for ever.
        let world = World::new(Ok(Some(0)), [&[moved(1)], &[moved(0)], &[Said::Nothing]]);
        assert!(matches!(world.found().await.0, Said::Elsewhere(_)));
    }

    #[tokio::test(start_paused = true)]
    async fn an_old_home_that_is_down_hides_nobody_who_has_left_it() {
        let world = World::new(Ok(Some(2)), [&[Said::Silent], &[Said::Nothing], &[Said::Here]]);
        assert_eq!(world.found().await, (Said::Here, vec![100, 300]));
        // And is the answer where she still lives there.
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
            "who has the account has all its answers"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn that_there_is_no_account_is_said_only_if_the_directory_says_so() {
        const NOWHERE: [&[Said]; 3] = [&[Said::Nothing], &[Said::Nothing], &[Said::Nothing]];
        assert_eq!(World::new(Ok(None), NOWHERE).found().await, (Said::Nothing, vec![100]));
        assert_eq!(World::new(Err(SILENT), NOWHERE).found().await, (Said::Silent, vec![100]));
    }
}
