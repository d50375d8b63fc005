//! Writes that are sent only once. A caller who gives up after SHARD_UNAVAILABLE relies on its promise that the request
//! had no effect, and a retry would hide a broken promise.

use std::sync::Arc;
use std::time::Duration;

use kindred_client::{Operator, request_id};
use kindred_model::conformance::State;
use kindred_model::spec::Subject;
use kindred_recorder::driver::{Driver, TestAccount};
use kindred_wire::reason::Reason;
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::timeout;

use crate::workload::checks::replies::{Claim, Expectation, Span};
use crate::workload::clients::Clients;
use crate::workload::run_state::Phase;

pub const RULE: &str = "unavailable_with_effect";

/// Runs until the fault phase ends.
pub async fn run(clients: &Clients, driver: &Arc<Driver>, mut rng: StdRng) -> Option<()> {
    let run_state = &clients.run_state;
    let home = rng.random_range(0..driver.regions.len());
    let primary = TestAccount::register(driver, "hasty", home).await?.primary();
    let node = home + 1;
    // Another region's node forwards the writes.
    let client = clients.connect_once(node % clients.node_count()).ok()?;
    while timeout(Duration::from_millis(rng.random_range(100..900)), run_state.wait(Phase::Heal)).await.is_err() {
        let request = request_id(&driver.env);
        let called_us = run_state.now_us();
        let duplication = run_state.disturbances.duplication();
        let operator = Operator { client: &client, account: &primary.account, request };
        let result = operator.set_limit(rng.random_range(1..7)).await;
        if result.is_err_and(|error| error.reason() == Some(Reason::ShardUnavailable))
            && run_state.judges(RULE, run_state.disturbances.has_duplicated_since(duplication))
        {
            let has_reply = move |state: Option<&State>| match state {
                Some(State::Account(account)) => account.replies.contains_key(&request),
                _ => false,
            };
            run_state.push_expectation(Expectation {
                span: Span { called_us, done_us: run_state.now_us() },
                text: format!("the only attempt of SetLimit {request} got SHARD_UNAVAILABLE"),
                claim: Claim::Never {
                    rule: RULE,
                    subject: Subject::Account(primary.account.clone()),
                    is_match: Box::new(has_reply),
                },
            });
        }
    }
    Some(())
}
