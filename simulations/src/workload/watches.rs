//! Watches of accounts, from the first registration on until it is all over: cut off, moved to other nodes, resumed. Each step
//! goes into the history; once nothing is broken any more, they hear of everything soon (L2).

use std::time::Duration;

use futures::future::join_all;
use kindred_recorder::Watcher;
use kindred_recorder::driver::{Reply, Route};
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep, timeout};

use super::design::Design;
use super::household::Household;
use super::people::People;
use crate::summary::Violation;

/// Their draws, apart from all others.
const CHANCE: u64 = 800;
/// A change is told within this time, a stream that died unnoticed included; simulated time.
const TOLD_WITHIN: Duration = Duration::from_secs(30);
/// Between two looks.
const PAUSE: Duration = Duration::from_millis(100);

/// All of them, for ever.
pub async fn follow(people: &People, design: &Design) {
    join_all((0..design.accounts).map(|index| one(people, index, design.chance(CHANCE + index as u64)))).await;
}

async fn one(people: &People, index: usize, mut chance: StdRng) {
    if chance.random_bool(0.3) {
        return;
    }
    let household = loop {
        match people.households().iter().find(|household| household.index == index) {
            Some(household) => break household.clone(),
            None => sleep(PAUSE).await,
        }
    };
    let (who, mut version) = (format!("{}/watch", household.name), 0);
    household.hears(version);
    loop {
        let client = if chance.random_bool(0.5) { &people.any_node } else { people.client(chance.random_range(0..64)) };
        let lasts = Duration::from_millis(chance.random_range(500..20_000));
        let mut watch = Watcher::new(&people.stage.recorder, &who, &household.account, (client, version));
        let followed = async {
            while watch.next().await.is_ok() {
                household.hears(watch.version());
            }
        };
        let _ = timeout(lasts, followed).await;
        version = watch.version();
        sleep(PAUSE).await;
    }
}

/// Whoever watches the account hears of its latest version, soon.
pub async fn is_told(household: &Household) {
    let (people, who) = (&household.people, household.actor("auditor of watches"));
    let told = people.retry(&who, Route::read(household.home), async |ask| ask.list(&household.account).await);
    let Reply::Ok(now) = told.await else { return };
    let deadline = Instant::now() + TOLD_WITHIN;
    while let Some(heard) = household.heard().filter(|heard| *heard < now.set_version) {
        if Instant::now() >= deadline {
            let text = format!("its watch knows version {heard}, and it has been at {} for long", now.set_version);
            let violation = Violation::new("liveness", text);
            return people.stage.violates(Violation { account: Some(household.name.clone()), ..violation });
        }
        sleep(PAUSE).await;
    }
}
