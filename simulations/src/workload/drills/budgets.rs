//! Spends one budget at one node, and checks that exactly the requests that succeeded were charged, each once (I17).

use std::net::Ipv4Addr;
use std::time::Duration;

use kindred_check::STORM_CLIENT_PREFIX;
use kindred_client::{Device, Error, request_id};
use kindred_core::crypto::canonical::sha256;
use kindred_core::id::RequestId;
use kindred_core::model::Requester;
use kindred_recorder::driver::{NodeSelector as _, TestAccount, device_info};
use kindred_recorder::{RecordingClient, throttle};
use kindred_wire::reason::{Reason, Retry};
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep, timeout};

use super::{DrillResult, reach};
use crate::faults::Injection;
use crate::workload::clients::Clients;
use crate::workload::run_state::{Phase, WorldCommand};
use crate::workload::spec::WorkloadSpec;

const SPENT: &str = "budget_spent";
const REFUNDED: &str = "budget_spent_after_refund";
pub(super) const MILESTONES: [&str; 2] = [SPENT, REFUNDED];
/// The names under which the two directions are counted.
pub const OVERCHARGED: &str = "budget_overcharged";
pub const UNDERCHARGED: &str = "budget_undercharged";

const RNG_STREAM: u64 = 1_800;
/// A higher limit refills faster than one client spends it.
const LIMIT_MAX: u32 = 60;
const FAILURES_MAX: u32 = 20;
const FAILURE_DELAY: Duration = Duration::from_millis(100);
const CUT_AFTER: Duration = Duration::from_secs(2);
const CUT_MS: u64 = 2_000;
const REPEAT_RATIO: f64 = 0.3;

/// One budget at one node.
struct Budget<'a> {
    clients: &'a Clients,
    scope: &'static str,
    per_minute: u32,
    node: usize,
}

/// The least that a budget has left, if only the requests that succeeded were charged.
struct Balance {
    per_minute: f64,
    left: f64,
    at: Instant,
}

impl Balance {
    /// The refill allows for a slow clock.
    fn now(&self) -> f64 {
        (self.left + self.at.elapsed().as_secs_f64() / 60.0 * self.per_minute * 0.99).min(self.per_minute)
    }

    fn charge(&mut self) {
        (self.left, self.at) = (self.now() - 1.0, Instant::now());
    }
}

/// Spends one new budget after another, and the last one after healing.
pub(super) async fn run(clients: &Clients, spec: &WorkloadSpec) -> DrillResult {
    let mut rng = spec.rng(RNG_STREAM);
    for round in 0_u32.. {
        let pause = Duration::from_millis(rng.random_range(1_000..6_000));
        let is_last = timeout(pause, clients.run_state.wait(Phase::Heal)).await.is_ok();
        let node = rng.random_range(0..clients.node_count());
        match rng.random_range(0..10) {
            0..4 => spend_scans(clients, spec.admission.account_per_minute, (node, round), &mut rng).await?,
            4..6 if clients.relays_addresses() => {
                spend_address(clients, spec.admission.address_per_minute, (node, round), &mut rng).await?
            }
            _ => spend_tickets(clients, spec.admission.device_per_minute, node, &mut rng).await?,
        }
        if is_last {
            break;
        }
    }
    Ok(())
}

async fn spend_tickets(clients: &Clients, per_minute: u32, node: usize, rng: &mut StdRng) -> DrillResult {
    let device = clients.device();
    let requester = Requester { device: device_info("web", "spender"), location: "somewhere".into() };
    let open = async |caller: RecordingClient<'_>, request| caller.open(&device, &requester, request).await.map(drop);
    Budget { clients, scope: "device", per_minute, node }.spend(open, rng).await
}

/// Each request is from another device.
async fn spend_address(
    clients: &Clients,
    per_minute: u32,
    (node, round): (usize, u32),
    rng: &mut StdRng,
) -> DrillResult {
    let relays = clients.connect_from(Ipv4Addr::new(198, 18, round as u8, 1)).map_err(|error| error.to_string())?;
    let client = &relays[clients.run_state.select(node)];
    let cluster = clients.device().cluster();
    let requester = Requester { device: device_info("web", "spender"), location: "somewhere".into() };
    let open = async |caller: RecordingClient<'_>, request: RequestId| {
        let device = Device::new(&sha256(&[&request.0]).0, cluster);
        RecordingClient { client, ..caller }.open(&device, &requester, request).await.map(drop)
    };
    Budget { clients, scope: "address", per_minute, node }.spend(open, rng).await
}

async fn spend_scans(clients: &Clients, per_minute: u32, (node, round): (usize, u32), rng: &mut StdRng) -> DrillResult {
    let driver = clients.with_retries(Duration::from_secs(5), Duration::from_secs(1));
    let is_cut = rng.random_bool(0.7);
    let home = if is_cut { node } else { rng.random_range(0..clients.regions.len()) } % clients.regions.len();
    let Some(account) = TestAccount::register(&driver, &format!("spender{round}"), home).await else { return Ok(()) };
    let Some(displayed) = account.open(node + 1).await else { return Ok(()) };
    let primary = account.primary();
    let ticket = (&displayed.ticket, &displayed.qr.reference[..]);
    let scan = async |caller: RecordingClient<'_>, request| caller.scan(&primary, ticket, request).await.map(drop);
    // A scan is charged once the account's shard has answered, so a refund needs a failure of the ticket's shard.
    let cut_off_ticket = async {
        sleep(CUT_AFTER).await;
        let nodes = vec![clients.run_state.select(node + 1)];
        let partition = Injection::Partition { nodes, clients: false, for_ms: CUT_MS };
        if is_cut {
            clients.run_state.send_command(WorldCommand::Inject(partition)).await;
        }
    };
    let budget = Budget { clients, scope: "account", per_minute, node };
    tokio::join!(budget.spend(scan, rng), cut_off_ticket).0
}

impl Budget<'_> {
    /// Makes new requests, and repeats some that succeeded, until the budget refuses one.
    async fn spend(
        &self,
        call: impl AsyncFn(RecordingClient<'_>, RequestId) -> Result<(), Error>,
        rng: &mut StdRng,
    ) -> DrillResult {
        let &Self { clients, scope, per_minute, node } = self;
        let run_state = &self.clients.run_state;
        if !(1..=LIMIT_MAX).contains(&per_minute) {
            return Ok(());
        }
        let actor = format!("{STORM_CLIENT_PREFIX}spender");
        let began = Instant::now();
        let resets = run_state.disturbances.budget_resets();
        let caller = clients.recording(node, &actor);
        let mut paid = 0;
        let mut unknown = 0;
        let mut refunded = 0;
        let mut last_paid = None;
        let mut balance = Balance { per_minute: per_minute.into(), left: per_minute.into(), at: began };
        while unknown + refunded < FAILURES_MAX {
            let left_at_call = balance.now();
            let duplication = run_state.disturbances.duplication();
            let repeated = last_paid.take().filter(|_| rng.random_bool(REPEAT_RATIO));
            let request = repeated.unwrap_or_else(|| request_id(&clients.env));
            let result = call(caller, request).await;
            // A new process has a full budget and has forgotten what was paid, and a clock jump does the same.
            let was_reset = run_state.disturbances.budget_resets() != resets;
            let spent = format!("{paid} requests and {refunded} failures of the server");
            match result {
                Ok(()) if repeated.is_some() => unknown += u32::from(was_reset),
                Ok(()) => {
                    (paid, last_paid) = (paid + 1, Some(request));
                    balance.charge();
                    let allowed = f64::from(per_minute) * (1.001 + began.elapsed().as_secs_f64() / 60.0);
                    if run_state.judges(UNDERCHARGED, was_reset) && f64::from(paid) > allowed {
                        return Err(format!("the {scope} budget of {per_minute} per minute allowed {spent}"));
                    }
                }
                Err(error) if throttle(&error).is_some_and(|it| it.scope.as_deref() == Some(scope)) => {
                    let had_room = left_at_call - f64::from(unknown) >= 1.0 || repeated.is_some();
                    let is_early = paid + unknown < per_minute || (had_room && !was_reset);
                    if run_state.judges(OVERCHARGED, unknown >= per_minute) && is_early {
                        let what = if repeated.is_some() { "a retry" } else { "a request" };
                        return Err(format!(
                            "the {scope} budget of {per_minute} per minute refused {what} after {spent}"
                        ));
                    }
                    reach(clients, if refunded > 0 { REFUNDED } else { SPENT });
                    break;
                }
                Err(error) => {
                    // Without a reply, the node may have served the request. It may also serve a duplicate.
                    let retry = error.reason().map(Reason::retry);
                    let is_servers = matches!(retry, Some(Retry::After | Retry::SameRequestId))
                        && !run_state.disturbances.has_duplicated_since(duplication);
                    *(if is_servers { &mut refunded } else { &mut unknown }) += 1;
                    sleep(FAILURE_DELAY).await;
                }
            }
        }
        Ok(())
    }
}
