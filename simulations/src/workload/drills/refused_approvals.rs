//! Approvals are refused until the webhook endpoint is told of a fault. It must then be told of the end too (I48).

use std::time::Duration;

use futures::future::join_all;
use kindred_client::request_id;
use kindred_recorder::driver::{LinkOptions, Route, TestAccount, device_info};
use tokio::time::{Instant, sleep};

use super::{DrillResult, reach};
use crate::workload::clients::Clients;

const STARTED: &str = "fault_announced";
const ENDED: &str = "fault_ended";
pub(super) const MILESTONES: [&str; 2] = [STARTED, ENDED];

const USERS_PER_ROUND: usize = 12;
const INTERVAL: Duration = Duration::from_secs(5);
/// A small fault is detected for 15 minutes, and takes as long to end.
pub(super) const END_TIMEOUT: Duration = Duration::from_secs(32 * 60);

pub(super) async fn run(clients: &Clients) -> DrillResult {
    clients.run_state.set_drill_goal("a fault to be announced".to_owned());
    refuse_until_announced(clients).await;
    reach(clients, STARTED);
    Ok(())
}

async fn refuse_until_announced(clients: &Clients) {
    let mut users = 0..;
    while open_faults(clients).is_empty() {
        join_all(users.by_ref().take(USERS_PER_ROUND).map(|user| approve_too_late(clients, user))).await;
        sleep(INTERVAL).await;
    }
}

/// Signing out all other devices voids the approval that was signed before.
async fn approve_too_late(clients: &Clients, user: usize) -> Option<()> {
    let home = user % clients.regions.len();
    let account = TestAccount::register(&clients.driver, &format!("refused{user}"), home).await?;
    let actor = account.actor("phone");
    let options = LinkOptions::via(home, home);
    let displayed = account.open_with(clients.device(), device_info("tv", "living room"), home).await?;
    let signed = account.sign(&actor, displayed, &options).await?;
    let primary = account.primary();
    let request = request_id(&clients.env);
    clients
        .retry(&actor, Route::write(home), async |caller| caller.unlink_others(&primary, request).await)
        .await
        .ok()?;
    account.finish(&actor, &signed, &options).await.map(drop)
}

pub(super) async fn check_recovery(clients: &Clients) -> DrillResult {
    let deadline = Instant::now() + END_TIMEOUT;
    for id in open_faults(clients) {
        while open_faults(clients).contains(&id) {
            if Instant::now() > deadline {
                return Err(format!("the webhook endpoint was not told that fault {id} has ended"));
            }
            sleep(INTERVAL).await;
        }
    }
    reach(clients, ENDED);
    Ok(())
}

fn open_faults(clients: &Clients) -> Vec<String> {
    clients.run_state.events.faults.lock().open()
}
