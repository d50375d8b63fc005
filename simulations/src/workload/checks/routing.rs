//! Once the faults are healed, every node answers for every account, whether or not it has the account's shard (I38).
//! The history's checkers judge the answers and their ages.

use std::time::Duration;

use futures::future::join_all;
use kindred_check::Level;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use tokio::time::{Instant, sleep};

use crate::summary::Violation;
use crate::workload::clients::Clients;
use crate::workload::clients::account::SimAccount;

pub const RULE: &str = "node_not_serving";
/// Simulated time for a node's first definite verdict. A split or a leadership transfer may be in progress.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Validates each account's primary on each node. A local read goes to any replica, a linearizable one to the leader.
pub async fn check_every_node(clients: &Clients) {
    let sim_accounts = clients.sim_accounts();
    let check_node = async |node: usize| {
        for sim_account in &sim_accounts {
            for level in [Level::Local, Level::Linearizable] {
                if clients.run_state.judges(RULE, false) && !is_answered(sim_account, node, level).await {
                    let name = clients.run_state.node_name(node);
                    let seconds = ANSWER_TIMEOUT.as_secs();
                    let text = format!("{name} gives no verdict at level {level:?} within {seconds} s after healing");
                    let account = Some(sim_account.account.to_string());
                    return clients.run_state.report_violation(Violation { account, ..Violation::new(RULE, text) });
                }
            }
        }
    };
    join_all(clients.run_state.members().into_iter().map(check_node)).await;
}

async fn is_answered(sim_account: &SimAccount, node: usize, level: Level) -> bool {
    let deadline = Instant::now() + ANSWER_TIMEOUT;
    let actor = format!("auditor of node {node}");
    while Instant::now() < deadline {
        let caller = sim_account.clients.recording(node, &actor);
        let session = sim_account.primary().session;
        let verdict = caller.validate((&sim_account.account, session), level).await.ok().and_then(|it| it.verdict);
        if !matches!(verdict, None | Some(Verdict::Undetermined(_))) {
            return true;
        }
        sleep(RETRY_INTERVAL).await;
    }
    false
}
