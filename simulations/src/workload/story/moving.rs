//! Steps for account migration.

use std::time::Duration;

use kindred_client::request_id;
use kindred_recorder::driver::{Actor, Reply, Route};
use tokio::time::{Instant, sleep};

use super::{Story, came};
use crate::workload::household::Household;
use crate::workload::steps::{Step, Verb};

/// Used if the step sets no timeout. Simulated time.
const WITHIN: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_millis(250);

impl Story<'_> {
    pub(super) async fn home(&self, home: &Household, step: &Step) -> String {
        let (who, people) = (Actor::new("operator of homes"), self.people);
        if step.verb == Verb::Move {
            let (to, request) = (step.home.clone().unwrap_or_default(), request_id(&people.env));
            let route = Route::write(step.through);
            let told = people.retry(&who, route, async |ask| ask.move_home(&home.account, &to, request).await);
            return came(told.await, |()| "ok".into());
        }
        let within = if step.for_ms > 0 { Duration::from_millis(step.for_ms) } else { WITHIN };
        let deadline = Instant::now() + within;
        while Instant::now() < deadline {
            let route = Route::read(step.through);
            let told = people.retry(&who, route, async |ask| ask.client.account(&home.account, "").await).await;
            let found = match told {
                Reply::Ok(found) => found,
                other => return came(other, |_| String::new()),
            };
            if found.moves.is_none_or(|moves| moves.under_way.is_none()) {
                return found.home_region;
            }
            sleep(LOOK_EVERY).await;
        }
        "ON_ITS_WAY".into()
    }
}
