//! The account budget during a storm: a stranger must not be able to spend it, and an owner who has spent it keeps
//! every call of an existing session. The history checkers judge both.

use std::sync::Arc;
use std::time::Duration;

use kindred_check::{Answer, Level, Operation, STORM_CLIENT_PREFIX};
use kindred_client::{LinkedDevice, request_id};
use kindred_core::model::Requester;
use kindred_recorder::driver::{LinkOptions, Route, device_info};
use kindred_recorder::{DisplayedTicket, RecordingClient, throttle};
use rand::RngExt as _;
use tokio::time::sleep;

use super::{DrillResult, reach, retry_storm};
use crate::workload::clients::Clients;
use crate::workload::clients::account::SimAccount;
use crate::workload::run_state::Phase;
use crate::workload::spec::WorkloadSpec;

const OWNER_LINKED: &str = "owner_linked_under_attack";
const CODE_KEPT: &str = "owner_code_kept";
const BUDGET_SPENT: &str = "served_without_budget";
pub(super) const MILESTONES: [&str; 3] = [OWNER_LINKED, CODE_KEPT, BUDGET_SPENT];

const RNG_STREAM: u64 = 1_700;
/// How often the stranger tries, as a multiple of the account's limit. The owner tries twice as often, to outlast a
/// restart.
const ATTEMPTS_PER_LIMIT: u32 = 2;
/// The stranger's address prefix, which no client of the storm has.
const STRANGER_PREFIX: u8 = 200;
/// Time for a typed code to reach its account.
const ATTACH_DELAY: Duration = Duration::from_millis(500);

pub(super) async fn run(clients: &Arc<Clients>, spec: &WorkloadSpec) -> DrillResult {
    let mut rng = spec.rng(RNG_STREAM);
    let home = rng.random_range(0..clients.regions.len());
    let node = rng.random_range(0..clients.node_count());
    let attempts = spec.admission.account_per_minute.min(100) * ATTEMPTS_PER_LIMIT;
    let attacked = async {
        let Some(victim) = SimAccount::register(clients, "victim", home, usize::MAX).await else { return Ok(()) };
        attack(&victim, node, attempts).await
    };
    let spent = async {
        spend_budget(&*SimAccount::register(clients, "eager", home, usize::MAX).await?, node, 2 * attempts).await
    };
    tokio::join!(attacked, spent).0
}

/// A stranger who knows the account and its primary's session id forges scans and requests typed codes. The owner then
/// links through the same node.
async fn attack(victim: &SimAccount, node: usize, attempts: u32) -> DrillResult {
    let clients = &victim.clients;
    let actor = format!("{STORM_CLIENT_PREFIX}stranger");
    let Some(displayed) = victim.open(node).await else { return Ok(()) };
    let nodes = retry_storm::connect(clients, STRANGER_PREFIX, 1)?;
    let caller = RecordingClient { client: &nodes[node], ..clients.recording(node, &actor) };
    let mut forger = LinkedDevice { device: clients.device(), ..victim.primary() };
    let requester = Requester { device: device_info("desktop", "stranger"), location: "elsewhere".into() };
    for _ in 0..attempts {
        let op = Operation::ForgedScan { account: victim.account.to_string() };
        let scan = caller.client.scan(&mut forger, &displayed.qr.reference, request_id(&clients.env));
        if caller.attempt(op, scan, |_| Answer::default()).await.is_ok() {
            return Err("a scan with a forged proof was accepted".to_owned());
        }
        if clients.run_state.phase() != Phase::Faults {
            break;
        }
        _ = caller.open_code(&clients.device(), &victim.account, &requester, request_id(&clients.env)).await;
    }
    if victim.link(&victim.actor("phone"), &LinkOptions::via(node + 1, node)).await.is_some() {
        reach(clients, OWNER_LINKED);
    }
    Ok(())
}

/// Without faults, a stranger's requests for typed codes leave the owner's code valid.
pub(super) async fn check_owner_code(clients: &Arc<Clients>) -> DrillResult {
    let owner = SimAccount::register(clients, "code-owner", 0, usize::MAX).await.ok_or("registration failed")?;
    let displayed = owner.open_code(1).await.ok_or("the owner got no typed code")?;
    let requester = Requester { device: device_info("desktop", "stranger"), location: "elsewhere".into() };
    for node in clients.run_state.members() {
        sleep(ATTACH_DELAY).await;
        let actor = format!("stranger {node}");
        let device = clients.device();
        _ = clients
            .recording(node, &actor)
            .open_code(&device, &owner.account, &requester, request_id(&clients.env))
            .await;
    }
    sleep(ATTACH_DELAY).await;
    let actor = owner.actor("phone");
    let options = LinkOptions::via(1, 2);
    let typed = owner.type_code(&actor, (&displayed.code, false), options.primary_at).await;
    let (signer, key) = typed.ok_or("a stranger's requests for codes voided the owner's")?;
    let signed = owner.sign_with_number(displayed, signer, key, &options);
    owner.finish(&actor, &signed, &options).await.ok_or("the owner's code did not link after a stranger's requests")?;
    reach(clients, CODE_KEPT);
    Ok(())
}

/// Scans until the account's budget on `node` is spent, and then uses a companion's session through that node.
async fn spend_budget(account: &SimAccount, node: usize, attempts: u32) -> Option<()> {
    let clients = &account.clients;
    let actor = account.actor("phone");
    account.link(&actor, &LinkOptions::via(node, node)).await?;
    let companion = account.companions().pop()?;
    for _ in 0..attempts {
        let displayed = account.open(node + 1).await?;
        if is_over_budget(account, &displayed, node).await {
            let pinned = Route { is_pinned: true, ..Route::write(node) };
            account.validate(&actor, companion.session, (Level::Linearizable, node)).await;
            account.new_token(&actor, &companion, node).await?;
            account.unlink(&actor, &account.primary(), companion.session, pinned).await?;
            account.why_signed_out(&actor, companion.session, node).await;
            reach(clients, BUDGET_SPENT);
            break;
        }
        if clients.run_state.phase() != Phase::Faults {
            break;
        }
        sleep(Duration::from_millis(10)).await;
    }
    Some(())
}

async fn is_over_budget(account: &SimAccount, displayed: &DisplayedTicket, node: usize) -> bool {
    let actor = format!("{} is scanned", displayed.name);
    let request = request_id(&account.clients.env);
    let caller = account.clients.recording(node, &actor);
    let primary = account.primary();
    let result = caller.scan(&primary, (&displayed.ticket, &displayed.qr.reference), request).await;
    result.err().as_ref().and_then(throttle).is_some_and(|throttle| throttle.scope.as_deref() == Some("account"))
}
