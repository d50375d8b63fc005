//! Revocation feed subscribers, one per initial node. They disconnect, switch nodes and resume throughout the run.
//! Their events are recorded in the history and checked there.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use futures::future::join_all;
use kindred_client::revocations::News;
use kindred_core::id::SessionId;
use kindred_recorder::Follower;
use kindred_recorder::driver::KnownSession;
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep, timeout_at};

use super::design::Design;
use super::people::People;

const CHANCE: u64 = 700;
/// How long to wait for a revocation to reach every subscriber. Slightly above the allowed bound.
const WAITS_FOR: Duration = Duration::from_secs(12);
const PAUSE: Duration = Duration::from_millis(50);

/// The revoked sessions that each subscriber has received.
#[derive(Default)]
pub struct Heard(Mutex<BTreeMap<usize, BTreeSet<SessionId>>>);

impl Heard {
    /// Number of subscribers that have received the session's revocation.
    fn of(&self, session: &SessionId) -> usize {
        let all = self.0.lock();
        all.values().filter(|heard| heard.contains(session)).count()
    }

    fn hears(&self, gateway: usize, news: &News) {
        if let News::Ended { sessions, .. } | News::Snapshot { sessions, .. } = news {
            let mut all = self.0.lock();
            all.entry(gateway).or_default().extend(sessions.iter().map(|ended| ended.session));
        }
    }
}

/// Runs all subscribers. Never returns.
pub async fn follow(people: &People, design: &Design) {
    let gateway = |gateway| gateway_at(people, gateway, design.chance(CHANCE + gateway as u64));
    join_all((0..people.gateways).map(gateway)).await;
}

async fn gateway_at(people: &People, gateway: usize, mut chance: StdRng) {
    let who = format!("follower {gateway}");
    let mut follower = Follower::new(&people.stage.recorder, &who, people.client(gateway));
    let mut serving = people.stage.watch_serving();
    loop {
        let until = Instant::now() + Duration::from_millis(chance.random_range(500..20_000));
        loop {
            let news = tokio::select! {
                biased;
                news = timeout_at(until, follower.next()) => news,
                // The subscriber may know only the node that has just left.
                _ = serving.changed() => break,
            };
            let Ok(news) = news else { break };
            crate::trace::line(format_args!("{who}: {news:?}"));
            people.heard.hears(gateway, &news);
        }
        follower.resume(if chance.random_bool(0.5) { &people.any_node } else { people.client(gateway) });
    }
}

/// Waits until every subscriber has received the session's revocation, or until the timeout counted from `since`.
pub async fn has_ended(people: &People, known: &KnownSession, since: Instant) {
    let deadline = since + WAITS_FOR;
    while people.heard.of(&known.session) < people.gateways && Instant::now() < deadline {
        sleep(PAUSE).await;
    }
}
