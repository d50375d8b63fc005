//! The time from an unlink's reply until each of many subscribed verifiers has the revocation.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Context as _;
use kindred_client::revocations::{Feed, FeedEvent};
use kindred_client::{Client, request_id};
use kindred_connect::RpcContext as _;
use kindred_core::id::SessionId;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::harness::load::Latencies;
use crate::harness::report::{Figure, Round, Unit};
use crate::stores::kindred::Kindred;

const UNLINKS: usize = 50;
const FEEDS_PER_CLIENT: usize = 50;
/// Time allowed for the next feed to catch up, or to deliver a revocation.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);

const DELAY: Figure = Figure::new("revocation_p99_ms", "Time until a verifier has a revocation, p99", Unit::Millis);

#[derive(PartialEq)]
enum Event {
    /// The verifier has caught up with every shard.
    CaughtUp,
    Revoked(SessionId),
}

/// Unlinks companions one at a time. The verifiers are spread over the nodes.
pub(super) async fn measure(kindred: &Kindred, verifiers: usize, round: &mut Round) -> anyhow::Result<()> {
    let (sender, mut events) = mpsc::unbounded_channel();
    let mut feeds = JoinSet::new();
    let mut addresses = kindred.cluster.local.gateways();
    for first in (0..verifiers).step_by(FEEDS_PER_CLIENT) {
        addresses.rotate_left(1);
        let client = Client::connect(kindred.cluster.local.net.clone(), &addresses)?;
        for _ in first..verifiers.min(first + FEEDS_PER_CLIENT) {
            feeds.spawn(forward_events(Feed::follow(&client, BTreeMap::new()), sender.clone()));
        }
    }
    // Returns when each verifier had the event.
    let mut arrivals = async |expected: Event| {
        let mut times = Vec::new();
        while times.len() < verifiers {
            let next = timeout(DELIVERY_TIMEOUT, events.recv()).await.context("a verifier's feed has stalled")?;
            times.extend(next.filter(|(event, _)| *event == expected).map(|(_, at)| at));
        }
        anyhow::Ok(times)
    };
    arrivals(Event::CaughtUp).await?;

    let latencies = Latencies::default();
    for account in 0..UNLINKS {
        let primary = kindred.accounts.device(account, 0);
        let companion = kindred.accounts.session(account, 1);
        let request = request_id(&kindred.cluster.env);
        kindred.client(account).unlink(&primary, &companion, request).await.rpc_context("unlink")?;
        let replied = Instant::now();
        for at in arrivals(Event::Revoked(companion)).await? {
            latencies.record(at.saturating_duration_since(replied));
        }
    }
    round.record_quantile(DELAY, &latencies, 0.99);
    Ok(())
}

/// Forwards the events of one verifier's feed until the task is aborted.
async fn forward_events(mut feed: Feed, sender: mpsc::UnboundedSender<(Event, Instant)>) {
    let send = |event| _ = sender.send((event, Instant::now()));
    let mut caught_up = BTreeSet::new();
    loop {
        let event = feed.next().await;
        feed.applied();
        match event {
            FeedEvent::Ended { sessions, .. } => sessions.iter().for_each(|ended| send(Event::Revoked(ended.session))),
            FeedEvent::Alive { shard, .. } if caught_up.insert(shard) && caught_up == *feed.shards() => {
                send(Event::CaughtUp);
            }
            FeedEvent::Alive { .. } | FeedEvent::Snapshot { .. } | FeedEvent::Suspended { .. } => {}
        }
    }
}
