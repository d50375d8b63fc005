//! Account watches that disconnect, switch nodes and resume throughout the run. Every update is recorded in the
//! history. After healing, each watch must converge (L2).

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

const CHANCE: u64 = 800;
/// Bound on the delivery of a change, including detection of a dead stream. Simulated time.
const TOLD_WITHIN: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(100);

/// Runs a watch for about 70% of the accounts.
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

/// Checks that the account's watch, if any, reaches the latest set version in time.
pub async fn is_told(household: &Household) {
    let (people, who) = (&household.people, household.actor("auditor of watches"));
    let told = people.retry(&who, Route::read(household.home), async |ask| ask.list(&household.account).await);
    let Reply::Ok(now) = told.await else { return };
    let deadline = Instant::now() + TOLD_WITHIN;
    while let Some(heard) = household.heard().filter(|heard| *heard < now.set_version) {
        if Instant::now() >= deadline {
            let text = format!("watch is stuck at version {heard}, but the account is at version {}", now.set_version);
            let violation = Violation::new("liveness", text);
            return people.stage.violates(Violation { account: Some(household.name.clone()), ..violation });
        }
        sleep(PAUSE).await;
    }
}
