//! What no well-behaved client does, as events of the plan: requests that are too large, tokens that nobody was given, watchers who
//! read slowly, and floods of them.

use std::time::Duration;

use futures::future::join_all;
use kindred_recorder::Watcher;
use kindred_recorder::driver::LinkOptions;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use tokio::time::{sleep, timeout};

use super::household::Household;

/// More than a node takes in one request.
const OVERSIZED_BYTES: usize = 200 * 1024;
/// Messages that a slow reader takes.
const READS: usize = 4;
/// Nobody waits longer for one.
const TOLD_WITHIN: Duration = Duration::from_secs(3);
/// A flood stays for so long once it is there.
const FLOODS_FOR: Duration = Duration::from_secs(1);

impl Household {
    /// An approval that is too large, and then the one that was meant.
    pub(super) async fn send_oversized(&self, at: usize) -> bool {
        let who = self.actor("phone o");
        let Some(shown) = self.open(at).await else { return false };
        let way = LinkOptions::via(at, at);
        let Some(signed) = self.sign(&who, shown, &way).await else { return false };
        let mut huge = signed.asked.clone();
        huge.message.envelope = vec![1; OVERSIZED_BYTES].into();
        let name = format!("{}/too much", self.name);
        let _ = self.people.ask(at, &name).approve(&huge).await;
        self.finish(&who, &signed, &way).await;
        true
    }

    /// A token of this household names a key of another region; a node and a gateway are shown it.
    pub(super) async fn show_foreign_token(&self, at: usize, chance: &mut StdRng) -> bool {
        let households = self.people.households();
        let abroad = households.iter().filter(|other| other.home != self.home);
        let foreign: Vec<_> = abroad.flat_map(|other| other.old_tokens()).collect();
        let tokens = self.old_tokens();
        let (Some((session, token)), Some((_, other))) = (tokens.choose(chance), foreign.choose(chance)) else {
            return false;
        };
        let Some(forged) = token.under(other) else { return false };
        let name = format!("{}/forger", self.name);
        let _ = self.people.ask(at, &name).judge((&self.account, *session), &forged).await;
        self.people.check_at_the_edge((&self.account, *session), &forged);
        true
    }

    /// Somebody watches the account and takes a message in a while. What waits meanwhile must come to him all the same, and hold up
    /// nobody else.
    pub(super) async fn read_slowly(&self, at: usize, pause: Duration) -> bool {
        let who = format!("{}/slow reader", self.name);
        let client = self.people.client(at);
        let mut watch = Watcher::new(&self.people.stage.recorder, &who, &self.account, (client, 0));
        let mut is_told = false;
        for _ in 0..READS {
            is_told |= timeout(TOLD_WITHIN, watch.next()).await.is_ok_and(|told| told.is_ok());
            sleep(pause).await;
        }
        is_told
    }

    /// So many watches of the account begin at one node, read their first message, and go. Hundreds of equal answers are not
    /// written down.
    pub(super) async fn flood(&self, at: usize, streams: u64) -> bool {
        let client = self.people.client(at);
        let mut watches: Vec<_> = (0..streams).map(|_| client.watch_account(&self.account, 0, "")).collect();
        let begun = join_all(watches.iter_mut().map(|watch| timeout(TOLD_WITHIN, watch.next()))).await;
        sleep(FLOODS_FOR).await;
        begun.iter().any(|told| matches!(told, Ok(Ok(_))))
    }
}
