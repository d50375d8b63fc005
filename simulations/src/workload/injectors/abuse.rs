//! Client faults that test limits: oversized requests, forged tokens, slow watchers and floods of watch streams.

use std::time::Duration;

use futures::future::join_all;
use kindred_recorder::Watcher;
use kindred_recorder::driver::LinkOptions;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use tokio::time::{sleep, timeout};

use crate::workload::clients::account::SimAccount;

/// A payload size that exceeds a node's request size limit.
const OVERSIZED_BYTES: usize = 200 * 1024;
/// Number of messages that a slow reader reads.
const READS: usize = 4;
const READ_TIMEOUT: Duration = Duration::from_secs(3);
const FLOOD_DURATION: Duration = Duration::from_secs(1);

impl SimAccount {
    /// Sends an oversized approval, then the valid one.
    pub(super) async fn send_oversized(&self, node: usize) -> bool {
        let actor = self.actor("phone o");
        let Some(displayed) = self.open(node).await else { return false };
        let options = LinkOptions::via(node, node);
        let Some(signed) = self.sign(&actor, displayed, &options).await else { return false };
        let mut huge = signed.approval.clone();
        huge.message.envelope = vec![1; OVERSIZED_BYTES].into();
        let name = format!("{}/too much", self.name);
        let _ = self.clients.recording(node, &name).approve(&huge).await;
        self.finish(&actor, &signed, &options).await;
        true
    }

    /// Forges a token of this account to name another region's key, and presents it to a node and to the gateway.
    pub(super) async fn present_foreign_token(&self, node: usize, rng: &mut StdRng) -> bool {
        let sim_accounts = self.clients.sim_accounts();
        let other_regions = sim_accounts.iter().filter(|other| other.home != self.home);
        let foreign: Vec<_> = other_regions.flat_map(|other| other.old_tokens()).collect();
        let tokens = self.old_tokens();
        let (Some((session, token)), Some((_, other))) = (tokens.choose(rng), foreign.choose(rng)) else {
            return false;
        };
        let Some(forged) = token.with_header_of(other) else { return false };
        let name = format!("{}/forger", self.name);
        let _ = self.clients.recording(node, &name).validate_token((&self.account, *session), &forged).await;
        self.clients.check_at_gateway((&self.account, *session), &forged);
        true
    }

    /// Watches the account and pauses after each message. The backlog must still arrive and must not block other
    /// clients.
    pub(super) async fn read_slowly(&self, node: usize, pause: Duration) -> bool {
        let actor = format!("{}/slow reader", self.name);
        let client = self.clients.client(node);
        let mut watch = Watcher::new(&self.clients.run_state.recorder, &actor, &self.account, (client, 0));
        let mut has_received = false;
        for _ in 0..READS {
            has_received |= timeout(READ_TIMEOUT, watch.next()).await.is_ok_and(|result| result.is_ok());
            sleep(pause).await;
        }
        has_received
    }

    /// Opens `streams` watches on one node, reads the first message of each, then closes them. The identical replies
    /// are not recorded.
    pub(super) async fn flood_streams(&self, node: usize, streams: u64) -> bool {
        let client = self.clients.client(node);
        let mut watches: Vec<_> = (0..streams).map(|_| client.watch_account(&self.account, 0, "")).collect();
        let first_messages = join_all(watches.iter_mut().map(|watch| timeout(READ_TIMEOUT, watch.next()))).await;
        sleep(FLOOD_DURATION).await;
        first_messages.iter().any(|result| matches!(result, Ok(Ok(_))))
    }
}
