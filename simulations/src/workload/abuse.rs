//! Client faults that test limits: oversized requests, forged tokens, slow watchers and floods of watch streams.

use std::time::Duration;

use futures::future::join_all;
use kindred_recorder::Watcher;
use kindred_recorder::driver::LinkOptions;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use tokio::time::{sleep, timeout};

use super::household::Household;

/// Exceeds a node's request size limit.
const OVERSIZED_BYTES: usize = 200 * 1024;
/// Number of messages that a slow reader reads.
const READS: usize = 4;
const TOLD_WITHIN: Duration = Duration::from_secs(3);
/// How long a flood keeps its streams open.
const FLOODS_FOR: Duration = Duration::from_secs(1);

impl Household {
    /// Sends an oversized approval, then the valid one.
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

    /// Presents a token of this account that names another region's key to a node and to the gateway.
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

    /// Watches the account and pauses after each message. The backlog must still arrive and must not block other
    /// clients.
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

    /// Opens `streams` watches on one node, reads the first message of each, then closes them. The identical replies
    /// are not recorded.
    pub(super) async fn flood(&self, at: usize, streams: u64) -> bool {
        let client = self.people.client(at);
        let mut watches: Vec<_> = (0..streams).map(|_| client.watch_account(&self.account, 0, "")).collect();
        let begun = join_all(watches.iter_mut().map(|watch| timeout(TOLD_WITHIN, watch.next()))).await;
        sleep(FLOODS_FOR).await;
        begun.iter().any(|told| matches!(told, Ok(Ok(_))))
    }
}
