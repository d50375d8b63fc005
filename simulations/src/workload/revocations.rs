//! Gateways that follow the revocations, one for each node of the beginning, from the first session on until it is all over: cut off, moved
//! to other nodes, resumed. What they hear goes into the history, where it is judged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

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

/// Their draws, apart from all others.
const CHANCE: u64 = 700;
/// An end that has not been heard everywhere is waited for so long; a little more than it may take. Simulated time.
const WAITS_FOR: Duration = Duration::from_secs(12);
/// Between two looks.
const PAUSE: Duration = Duration::from_millis(50);

/// What each gateway has heard.
#[derive(Default)]
pub struct Heard(Mutex<BTreeMap<usize, BTreeSet<SessionId>>>);

impl Heard {
    /// How many gateways have heard of its end.
    fn of(&self, session: &SessionId) -> usize {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.values().filter(|heard| heard.contains(session)).count()
    }

    fn hears(&self, gateway: usize, news: &News) {
        if let News::Ended { sessions, .. } | News::Snapshot { sessions, .. } = news {
            let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            all.entry(gateway).or_default().extend(sessions.iter().map(|ended| ended.session));
        }
    }
}

/// All of them, for ever.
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
                // It may follow the node that has left, and know no other.
                _ = serving.changed() => break,
            };
            let Ok(news) = news else { break };
            crate::trace::line(format_args!("{who}: {news:?}"));
            people.heard.hears(gateway, &news);
        }
        follower.resume(if chance.random_bool(0.5) { &people.any_node } else { people.client(gateway) });
    }
}

/// Waits until every gateway has heard that this one has ended, or has had its time for it, which began at that moment.
pub async fn has_ended(people: &People, known: &KnownSession, since: Instant) {
    let deadline = since + WAITS_FOR;
    while people.heard.of(&known.session) < people.gateways && Instant::now() < deadline {
        sleep(PAUSE).await;
    }
}
