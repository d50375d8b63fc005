//! Clients that open tickets and retry without backoff. The nodes must refuse them, and recover once they stop.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kindred_admission::Config;
use kindred_check::{STORM_CLIENT_PREFIX, Throttle};
use kindred_client::{Client, Error, request_id};
use kindred_core::limits::QR_TICKET_TTL_MS;
use kindred_core::model::{Device as DeviceInfo, Requester};
use kindred_recorder::driver::{LinkOptions, TestAccount, device_info};
use kindred_recorder::{RecordingClient, throttle};
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep};

use super::budgets::UNDERCHARGED;
use super::{DrillResult, reach, strangers};
use crate::workload::clients::Clients;
use crate::workload::run_state::Phase;
use crate::workload::spec::WorkloadSpec;

const BY_DEVICE: &str = "refused_by_device_limit";
const BY_ADDRESS: &str = "refused_by_address_limit";
const BY_GATEWAY: &str = "refused_by_gateway_limit";
const BY_TICKETS: &str = "refused_by_open_tickets";
const RECOVERED: &str = "storm_recovered";
pub(super) const MILESTONES: [&str; 5] = [BY_DEVICE, BY_ADDRESS, BY_GATEWAY, BY_TICKETS, RECOVERED];

const RNG_STREAM: u64 = 1_600;
const STORM_CLIENTS: u8 = 24;
/// A host in the storm's first address prefix that takes no part in it.
const NEIGHBOUR: u8 = 254;
/// The storm lasts until it was refused this often, however long the faults keep the nodes from answering.
const REFUSALS_MIN: u64 = 1_000;
/// The delay after a failure other than a refusal, without which a node that is down would stop simulated time.
const FAILURE_DELAY: Duration = Duration::from_millis(50);
/// Share of refusals after which a client starts over, so that some requests are never anything but refused.
const START_OVER_RATIO: f64 = 0.1;
/// Time in which the budgets refill enough for a few tickets.
const REFILL: Duration = Duration::from_secs(5);

struct Storm<'a> {
    clients: &'a Clients,
    /// The number of address prefixes. With few the address limit holds the storm; with many, the gateway's
    /// and the bound on open tickets.
    prefixes: u8,
    refusals: Cell<u64>,
    limits: &'a Config,
    issued: RefCell<Issued>,
    /// The milestones of the limits that have refused a call.
    scopes: [(&'static str, &'static str, Cell<bool>); 4],
}

/// The tickets that each node has issued to the storm since `since`, in which time no budget was reset.
struct Issued {
    by_node: BTreeMap<usize, u32>,
    since: Instant,
    resets: u64,
}

impl Issued {
    fn new(resets: u64) -> Self {
        Self { by_node: BTreeMap::new(), since: Instant::now(), resets }
    }
}

pub(super) async fn run(clients: &Arc<Clients>, spec: &WorkloadSpec) -> DrillResult {
    let mut rng = spec.rng(RNG_STREAM);
    sleep(Duration::from_millis(rng.random_range(1_000..25_000))).await;
    let scopes = [("device", BY_DEVICE), ("address", BY_ADDRESS), ("gateway", BY_GATEWAY), ("tickets", BY_TICKETS)];
    let storm = Storm {
        clients,
        prefixes: if rng.random_bool(0.25) { STORM_CLIENTS } else { 2 },
        refusals: Cell::new(0),
        limits: &spec.admission,
        issued: RefCell::new(Issued::new(clients.run_state.disturbances.budget_resets())),
        scopes: scopes.map(|(scope, milestone)| (scope, milestone, Cell::new(false))),
    };
    let duration = Duration::from_millis(rng.random_range(8_000..14_000));
    let until_refused = async {
        sleep(duration).await;
        while storm.refusals.get() < REFUSALS_MIN {
            let goal = format!("the storm to be refused {REFUSALS_MIN} times, after {}", storm.refusals.get());
            clients.run_state.set_drill_goal(goal);
            sleep(Duration::from_millis(250)).await;
        }
    };
    let floods = (0..STORM_CLIENTS).map(|number| storm.flood(number, spec.rng(RNG_STREAM + 1 + u64::from(number))));
    let flooding = async {
        tokio::select! {
            biased;
            () = until_refused => Ok(()),
            result = futures::future::try_join_all(floods) => result.map(drop),
        }
    };
    let (flooded, attacked) = tokio::join!(flooding, Box::pin(strangers::run(clients, spec)));
    if storm.prefixes == STORM_CLIENTS {
        // So many addresses can take all places for open tickets, which only expiry frees.
        sleep(Duration::from_millis(QR_TICKET_TTL_MS)).await;
    }
    await_room_for_tickets(clients).await?;
    flooded.and(attacked)
}

/// Waits until no node holds so many open tickets that it refuses the storm's address. Opens whose outcome the faults
/// left unknown count too, so even a storm from few addresses can get that far.
async fn await_room_for_tickets(clients: &Clients) -> DrillResult {
    clients.run_state.set_drill_goal("the storm's tickets to expire".to_owned());
    clients.run_state.wait(Phase::Heal).await;
    for (node, client) in connect(clients, 0, NEIGHBOUR)?.iter().enumerate() {
        let actor = format!("{STORM_CLIENT_PREFIX}probe");
        let caller = RecordingClient { client, ..clients.recording(node, &actor) };
        while probe(clients, caller).await.is_some_and(|throttle| throttle.is_budget()) {
            sleep(REFILL).await;
        }
    }
    Ok(())
}

/// Opens one ticket, and returns the refusal if it was throttled.
async fn probe(clients: &Clients, caller: RecordingClient<'_>) -> Option<Throttle> {
    let requester = Requester { device: device_info("web", "neighbour"), location: "somewhere".into() };
    throttle(&caller.open(&clients.device(), &requester, request_id(&clients.env)).await.err()?)
}

impl Storm<'_> {
    /// Opens tickets and abandons them. One client in four keeps its device key. Returns only an error.
    async fn flood(&self, number: u8, mut rng: StdRng) -> DrillResult {
        let clients = self.clients;
        let actor = format!("{STORM_CLIENT_PREFIX}{number}");
        let nodes = connect(clients, number % self.prefixes, number)?;
        let device = DeviceInfo { app_version: "6.6.6".to_owned(), ..device_info("web", &actor) };
        let requester = Requester { device, location: "somewhere".into() };
        let mut device = clients.device();
        let mut request = request_id(&clients.env);
        let mut node = rng.random_range(0..nodes.len());
        loop {
            let caller = RecordingClient { client: &nodes[node], ..clients.recording(node, &actor) };
            let called = Instant::now();
            match caller.open(&device, &requester, request).await {
                Ok(_) => self.count_ticket(node, called)?,
                Err(error) if !self.count_refusal(&error) => {
                    node = (node + 1) % nodes.len();
                    sleep(FAILURE_DELAY).await;
                    continue;
                }
                Err(_) if rng.random_bool(START_OVER_RATIO) => {}
                Err(_) => continue,
            }
            request = request_id(&clients.env);
            if !number.is_multiple_of(4) {
                device = clients.device();
            }
        }
    }

    /// Fails if the node has issued more tickets than the gateway's budget or the bound on open tickets allows.
    fn count_ticket(&self, node: usize, called: Instant) -> DrillResult {
        let mut issued = self.issued.borrow_mut();
        let run_state = &self.clients.run_state;
        // Half of a ticket's life allows for a fast clock.
        let may_have_expired = issued.since.elapsed() > Duration::from_millis(QR_TICKET_TTL_MS / 2);
        if may_have_expired || issued.resets != run_state.disturbances.budget_resets() {
            *issued = Issued::new(run_state.disturbances.budget_resets());
        }
        if !run_state.judges(UNDERCHARGED, called < issued.since) {
            return Ok(());
        }
        let elapsed = issued.since.elapsed();
        let count = issued.by_node.entry(node).or_default();
        *count += 1;
        let Config { gateway_per_minute, open_tickets_max, .. } = *self.limits;
        let budget = f64::from(gateway_per_minute) * (1.001 + elapsed.as_secs_f64() / 60.0);
        if [budget, open_tickets_max.into()].into_iter().any(|limit| limit > 0.0 && f64::from(*count) > limit) {
            return Err(format!(
                "{} issued {count} tickets in {elapsed:?}, with {gateway_per_minute} per minute for the gateway and \
                 {open_tickets_max} open ones allowed",
                run_state.node_name(node)
            ));
        }
        Ok(())
    }

    /// Returns false if the error is not a refusal by a limit or a queue.
    fn count_refusal(&self, error: &Error) -> bool {
        let Some(throttle) = throttle(error) else { return false };
        self.refusals.set(self.refusals.get() + 1);
        for (scope, milestone, is_reached) in &self.scopes {
            if throttle.scope.as_deref() == Some(*scope) && !is_reached.replace(true) {
                reach(self.clients, milestone);
            }
        }
        true
    }
}

/// One client per node, whose calls come from a host in one of the /24 networks reserved for benchmarks.
pub(super) fn connect(clients: &Clients, prefix: u8, host: u8) -> DrillResult<Vec<Client>> {
    clients.connect_from(Ipv4Addr::new(198, 18, prefix, host)).map_err(|error| format!("cannot connect: {error}"))
}

/// No rate limit or queue refuses the storm's address any more, and a new account links through each node.
pub(super) async fn check_recovery(clients: &Arc<Clients>) -> DrillResult {
    sleep(REFILL).await;
    for (node, client) in connect(clients, 0, NEIGHBOUR)?.iter().enumerate() {
        let actor = format!("neighbour {node}");
        let caller = RecordingClient { client, ..clients.recording(node, &actor) };
        // The storm's own tickets may still count against its address.
        let refusal = probe(clients, caller).await.filter(|it| it.scope.as_deref() != Some("tickets"));
        if let Some(throttle) = refusal {
            return Err(format!("{} still refuses tickets after the storm: {throttle}", caller.node));
        }
    }
    let links = clients.run_state.members().into_iter().map(async |node| {
        let account = TestAccount::register(&clients.driver, &format!("after-storm{node}"), node).await?;
        account.link(&account.actor("phone"), &LinkOptions::via(node, node + 1)).await
    });
    if join_all(links).await.iter().any(Option::is_none) {
        return Err("a new account cannot link after the storm".to_owned());
    }
    reach(clients, RECOVERED);
    strangers::check_owner_code(clients).await
}
