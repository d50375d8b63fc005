//! Revocation latency: the time from an Unlink reply until each of many subscribed gateways receives the revocation.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use kindred_client::revocations::{Feed, FeedEvent};
use kindred_client::{Client, request_id};
use kindred_core::id::SessionId;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::harness::fixtures::Owner;
use crate::harness::{Harness, Measurement, progress, spinner};
use crate::loadgen::stats::{CallStats, error_label};

const FEEDS_PER_CLIENT: usize = 50;
/// Time allowed for all feeds to catch up, or to deliver a revocation.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);

enum GatewayEvent {
    /// The gateway has caught up with every shard.
    CaughtUp,
    Revoked(SessionId, Instant),
}

impl Harness<'_> {
    /// Unlinks sessions one at a time and records one latency per gateway for each. Gateways are spread over the nodes.
    pub(crate) async fn revocations(&self, gateways: usize, unlinks: usize) -> anyhow::Result<Measurement> {
        let (sender, mut events) = mpsc::unbounded_channel();
        let mut feeds = JoinSet::new();
        let addresses = self.cluster.gateways();
        for number in (0..gateways).step_by(FEEDS_PER_CLIENT) {
            let first = number / FEEDS_PER_CLIENT % addresses.len();
            let client = Client::connect(self.net.clone(), &[&addresses[first..], &addresses[..first]].concat())?;
            for _ in number..gateways.min(number + FEEDS_PER_CLIENT) {
                feeds.spawn(forward_events(Feed::follow(&client, BTreeMap::new()), sender.clone()));
            }
        }
        let bar = spinner("waiting for gateways to catch up");
        let mut ready = 0;
        while ready < gateways {
            let next = timeout(DELIVERY_TIMEOUT, events.recv()).await;
            let next = next.context("timed out waiting for the gateways to catch up")?;
            ready += usize::from(matches!(next, Some(GatewayEvent::CaughtUp)));
        }
        bar.finish_and_clear();

        let owners = self.register_owners(self.fixtures.homes).await?;
        let bar = progress(unlinks, "sessions unlinked");
        let run = async {
            let mut stats = CallStats::new()?;
            let started = Instant::now();
            for owner in owners.iter().cycle().take(unlinks) {
                match self.link_and_unlink(owner).await {
                    Ok(session) => record_latencies(&mut stats, &mut events, session, gateways).await?,
                    Err(error) => stats.record_error(error),
                }
                bar.inc(1);
            }
            stats.elapsed = started.elapsed();
            Ok(stats)
        };
        let measurement = self.measure(&bar, run).await?;
        ensure!(feeds.len() == gateways, "a revocation feed ended unexpectedly");
        Ok(measurement)
    }

    async fn link_and_unlink(&self, owner: &Owner) -> Result<SessionId, String> {
        let fixtures = &self.fixtures;
        let client = &self.fixtures.clients[owner.home];
        let message = fixtures.prepare_ticket(owner.primary.clone(), owner.home, owner.home).await;
        let message = message.map_err(|error| error.to_string())?;
        let session = client.send_approval(message).await.map_err(error_label)?.session;
        client.unlink(&owner.primary, &session, request_id(fixtures.env)).await.map_err(error_label)?;
        Ok(session)
    }
}

/// Records the time from the reply until each gateway received the revocation; 0 if it arrived before the reply.
async fn record_latencies(
    stats: &mut CallStats,
    events: &mut mpsc::UnboundedReceiver<GatewayEvent>,
    ended: SessionId,
    gateways: usize,
) -> anyhow::Result<()> {
    let replied_at = Instant::now();
    let mut received = 0;
    while received < gateways {
        let next = timeout(DELIVERY_TIMEOUT, events.recv()).await;
        let next = next.context("timed out waiting for the revocation to reach all gateways")?;
        if let Some(GatewayEvent::Revoked(session, at)) = next
            && session == ended
        {
            stats.record(at.saturating_duration_since(replied_at), None);
            received += 1;
        }
    }
    Ok(())
}

/// Forwards the events of one gateway's feed until the task is aborted.
async fn forward_events(mut feed: Feed, sender: mpsc::UnboundedSender<GatewayEvent>) {
    let mut caught_up = BTreeSet::new();
    let mut is_ready = false;
    loop {
        let event = feed.next().await;
        feed.applied();
        match event {
            FeedEvent::Ended { sessions, .. } => {
                let now = Instant::now();
                sessions.iter().for_each(|ended| _ = sender.send(GatewayEvent::Revoked(ended.session, now)));
            }
            FeedEvent::Alive { shard, .. } if !is_ready => {
                caught_up.insert(shard);
                is_ready = caught_up == *feed.shards();
                if is_ready {
                    let _ = sender.send(GatewayEvent::CaughtUp);
                }
            }
            FeedEvent::Alive { .. } | FeedEvent::Snapshot { .. } | FeedEvent::Suspended { .. } => {}
        }
    }
}
