//! A rollout whose policy breaks linking for its cohort. The guardrail must roll it back.
//!
//! The cohort is a platform of its own. The policy forbids QR codes, demands a number match, lowers the companion limit
//! or raises the minimum app version. Under the last two some links succeed, so live sessions stem from the policy.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kindred_core::model::Device as DeviceInfo;
use kindred_recorder::driver::{LinkOptions, Route, TestAccount, device_info};
use kindred_wire::pb::admin::v1 as pb;
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::sleep;

use super::operator::Operator;
use super::{DrillResult, reach};
use crate::workload::clients::Clients;
use crate::workload::run_state::Phase;
use crate::workload::spec::WorkloadSpec;

const ROLLED_BACK: &str = "guardrail_rollback";
const UNDER_FAULTS: &str = "guardrail_rollback_under_faults";
const RECOVERED: &str = "cohort_recovered";
pub(super) const MILESTONES: [&str; 3] = [ROLLED_BACK, UNDER_FAULTS, RECOVERED];

const RNG_STREAM: u64 = 1_510;
const PLATFORM: &str = "tv";
const OLD_APP: &str = "2.9";
const NEW_APP: &str = "2.10";
const NEW_APP_RATIO: f64 = 0.2;
const COHORT_ACCOUNTS: usize = 12;
/// An account of the cohort unlinks its oldest companion beyond this number.
const COMPANIONS_KEPT: usize = 2;
/// Tickets that the old app must get from each node after the rollback. The policy would apply to half of them.
const RECOVERY_TICKETS: usize = 4;

pub(super) async fn run(clients: &Arc<Clients>, spec: &WorkloadSpec) -> DrillResult {
    let mut operator = Operator::new(clients, spec);
    operator.pause(1_000..6_000).await;
    let [first, second, third] = operator.shuffled_tasks();
    let is_first_before = operator.rng.random_bool(0.3);
    if is_first_before {
        operator.perform(first).await?;
    }
    let cohort = (0..COHORT_ACCOUNTS).map(|index| link_repeatedly(clients, index, spec.rng(RNG_STREAM + index as u64)));
    tokio::select! {
        biased;
        result = roll_out_bad_policy(clients, &mut operator) => result?,
        _ = join_all(cohort) => {}
    }
    for task in [first, second, third].into_iter().skip(usize::from(is_first_before)) {
        if clients.run_state.phase() == Phase::Faults {
            operator.perform(task).await?;
        }
    }
    Ok(())
}

async fn roll_out_bad_policy(clients: &Clients, operator: &mut Operator<'_>) -> DrillResult {
    let plan = bad_plan(&mut operator.rng);
    let version = operator.start(&plan).await?;
    let rollout = operator.await_end(version).await;
    if !rollout.events.last().is_some_and(|event| event.action == "rolled back" && event.is_automatic) {
        return Err(format!("the guardrail did not roll back policy {version}: {:?}", rollout.events));
    }
    reach(clients, ROLLED_BACK);
    if clients.run_state.phase() == Phase::Faults {
        reach(clients, UNDER_FAULTS);
    }
    // The cohort keeps pairing while the rollback spreads.
    operator.pause(2_000..4_000).await;
    Ok(())
}

fn bad_plan(rng: &mut StdRng) -> pb::RolloutPlan {
    let mut policy = pb::LinkingPolicy::default();
    let mut platforms = vec![PLATFORM.to_owned()];
    match rng.random_range(0..6_u32) {
        0 => policy.methods = vec!["code".to_owned()],
        // The cohort's apps cannot show a number.
        1 => policy.step_up = pb::StepUp::Always.into(),
        2 | 3 => policy.companions_max = 1,
        kind => {
            policy.min_app_versions = [(PLATFORM.to_owned(), NEW_APP.to_owned())].into();
            // The random load then links under both policies too.
            platforms.extend((kind == 4).then(|| "web".to_owned()));
        }
    }
    // The first stage may pass unnoticed. The last one outlasts the run, so only the guardrail can end the rollout.
    let stages = [(rng.random_range(10..40), 2_000), (50, 3_600_000)].map(|(percent, bake_ms)| pb::RolloutStage {
        platforms: platforms.clone(),
        percent,
        bake_ms,
        ..pb::RolloutStage::default()
    });
    pb::RolloutPlan { policy: Some(policy), stages: stages.into(), expected_reasons: Vec::new() }
}

/// Links one device of the cohort after another to an account. Never returns.
async fn link_repeatedly(clients: &Clients, index: usize, mut rng: StdRng) {
    for round in 0_u32.. {
        let name = format!("cohort{index}.{round}");
        let Some(account) = TestAccount::register(&clients.driver, &name, index % clients.regions.len()).await else {
            continue;
        };
        // Links whose replies were lost may fill an account, so each is used only for a while.
        while account.companions_created() < 30 {
            sleep(Duration::from_millis(rng.random_range(200..800))).await;
            let nodes = clients.node_count();
            let app = if rng.random_bool(NEW_APP_RATIO) { NEW_APP } else { OLD_APP };
            let options = LinkOptions::via(rng.random_range(0..nodes), rng.random_range(0..nodes));
            link(clients, &account, app, &options).await;
            let companions = account.companions();
            if companions.len() > COMPANIONS_KEPT {
                let route = Route::write(options.primary_at);
                account.unlink(&account.actor("phone"), &account.primary(), companions[0].session, route).await;
            }
        }
    }
}

fn app(version: &str) -> DeviceInfo {
    DeviceInfo { app_version: version.to_owned(), ..device_info(PLATFORM, "living room") }
}

async fn link(clients: &Clients, account: &TestAccount, version: &str, options: &LinkOptions) -> Option<()> {
    let actor = account.actor("phone");
    let displayed = account.open_with(clients.device(), app(version), options.companion_at).await?;
    let signed = account.sign(&actor, displayed, options).await?;
    account.finish(&actor, &signed, options).await.map(drop)
}

/// The old app gets tickets from every node again, and links.
pub(super) async fn check_recovery(clients: &Arc<Clients>) -> DrillResult {
    if clients.run_state.is_vacuous() {
        return Ok(());
    }
    // Nodes poll the registry of their converged replicas.
    sleep(Duration::from_secs(1)).await;
    let account = TestAccount::register(&clients.driver, "cohort-after", 0).await;
    let account = account.ok_or("an account cannot be registered after the rollback")?;
    for node in clients.run_state.members() {
        let opens = (0..RECOVERY_TICKETS).map(|_| account.open_with(clients.device(), app(OLD_APP), node));
        if join_all(opens).await.iter().any(Option::is_none) {
            return Err(format!("node {node} still refuses the cohort after the rollback"));
        }
    }
    link(clients, &account, OLD_APP, &LinkOptions::via(1, 2))
        .await
        .ok_or("the cohort cannot link after the rollback")?;
    reach(clients, RECOVERED);
    Ok(())
}
