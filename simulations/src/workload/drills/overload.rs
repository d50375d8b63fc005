//! Slows every disk and sends one node more calls of every priority than its shard can serve. It must shed the least
//! valuable ones first (P7).

use std::time::Duration;

use futures::future::join_all;
use kindred_check::{Level, STORM_CLIENT_PREFIX};
use kindred_client::{Client, Error, LinkedDevice, RetryPolicy, request_id};
use kindred_core::model::Requester;
use kindred_recorder::driver::{LinkOptions, TestAccount, device_info};
use kindred_recorder::{DisplayedTicket, RecordingClient, throttle};
use rand::RngExt as _;
use tokio::time::sleep;

use super::{DrillResult, reach};
use crate::faults::Injection;
use crate::trace;
use crate::workload::clients::Clients;
use crate::workload::run_state::WorldCommand;
use crate::workload::spec::WorkloadSpec;

const PAIRINGS_SHED: &str = "new_pairings_shed";
const LISTINGS_SHED: &str = "listings_shed";
pub(super) const MILESTONES: [&str; 2] = [PAIRINGS_SHED, LISTINGS_SHED];
pub const SHED_OUT_OF_ORDER: &str = "shed_out_of_order";

const RNG_STREAM: u64 = 1_850;
const SYNC_MS_MAX: u64 = 400;
const SLOW_DISKS_MS: u64 = 5_000;
/// Longer than any call waits in a queue, or for its refusal.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(12);
/// The share of a class that may be served out of order, at the start and the end of the overload.
const TOLERANCE: f64 = 0.25;
/// Each has a ticket of its own, because the cancellation of an ended ticket skips admission control.
const CANCELLATIONS: u32 = 16;

/// The classes, from the highest priority to the lowest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    Validate,
    Unlink,
    Renew,
    InProgress,
    NewPairing,
    Listing,
}

/// The time in ms during which every class sends calls.
const SHARED_MS: u64 = 1_000;

/// Each class with its number of calls, and the time in ms over which it sends them. The new pairings last longest, so
/// that the others meet a full queue for as long as they wait.
const CALLS: [(Class, u32, u64); 6] = [
    (Class::Validate, 8, SHARED_MS),
    (Class::Unlink, 8, SHARED_MS),
    (Class::Renew, 8, SHARED_MS),
    (Class::InProgress, CANCELLATIONS, SHARED_MS),
    (Class::NewPairing, 500, 2 * SHARED_MS),
    (Class::Listing, 16, SHARED_MS),
];

/// The shares of a class's calls. The others failed for another reason.
#[derive(Debug)]
struct Shares {
    class: Class,
    served: f64,
    shed: f64,
    /// Like `shed`, but only of the calls sent within [`SHARED_MS`] if many of those failed, as during an election.
    /// Calls that fail form no queue, so the later ones then met a queue that no other class met.
    comparable_shed: f64,
    /// Refused by an incident's throttle.
    throttled: f64,
}

impl Shares {
    /// `results` are those of calls that were sent at equal intervals over `duration`, in that order.
    fn of(class: Class, results: &[Outcome], duration: Duration) -> Self {
        let share = |of: &[Outcome], outcome| of.iter().filter(|it| **it == outcome).count() as f64 / of.len() as f64;
        let early = &results[..(results.len() * SHARED_MS as usize / duration.as_millis() as usize).min(results.len())];
        let comparable = if share(early, Outcome::Failed) > TOLERANCE { early } else { results };
        Self {
            class,
            served: share(results, Outcome::Served),
            shed: share(results, Outcome::Shed),
            comparable_shed: share(comparable, Outcome::Shed),
            throttled: share(results, Outcome::Throttled),
        }
    }

    fn has_overtaken(&self, higher: &Self) -> bool {
        higher.comparable_shed + self.served > 1.0 + TOLERANCE
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Served,
    Shed,
    Throttled,
    Failed,
}

impl Outcome {
    fn of(result: Result<(), Error>) -> Self {
        let Err(error) = result else { return Self::Served };
        match throttle(&error).and_then(|it| it.scope).as_deref() {
            Some("shard" | "node") => Self::Shed,
            Some("incident") => Self::Throttled,
            _ => Self::Failed,
        }
    }
}

/// An account and at least one ticket in the node's own region.
struct Overload<'a> {
    clients: &'a Clients,
    caller: RecordingClient<'a>,
    primary: LinkedDevice,
    companion: LinkedDevice,
    tickets: Vec<DisplayedTicket>,
}

pub(super) async fn run(clients: &Clients, spec: &WorkloadSpec) -> DrillResult {
    let mut rng = spec.rng(RNG_STREAM);
    sleep(Duration::from_millis(rng.random_range(1_000..spec.fault_phase_ms.max(4_000) / 2))).await;
    let members = clients.run_state.members();
    let node = members[rng.random_range(0..members.len())];
    let actor = format!("{STORM_CLIENT_PREFIX}crowd");
    let client = patient_client(clients, node)?;
    let Some(overload) = Overload::prepare(clients, &client, node, &actor, "crowded", CANCELLATIONS).await else {
        return Ok(());
    };
    for node in members {
        let slow_disk = Injection::SlowDisk { node, sync_ms_max: SYNC_MS_MAX, for_ms: SLOW_DISKS_MS };
        clients.run_state.send_command(WorldCommand::Inject(slow_disk)).await;
    }
    let began_us = clients.run_state.now_us();
    let all = join_all(CALLS.map(|(class, calls, ms)| overload.send(class, calls, Duration::from_millis(ms)))).await;
    trace::line(format_args!("overload: {all:?}"));

    // The order holds within a shard, and a client cannot tell which of a region's shards a call goes to.
    let topology = clients.client(node).topology().await.ok();
    let region = &clients.regions[node % clients.regions.len()];
    let has_one_shard = topology.is_some_and(|it| it.shards.iter().filter(|it| it.region == *region).count() == 1);
    // New pairings that wait for an incident's throttle hold back no other call.
    let is_comparable = has_one_shard && !clients.run_state.disturbances.has_had_incident_since(node, began_us);
    for (rank, higher) in all.iter().enumerate().filter(|(_, shares)| shares.shed > 0.0) {
        let is_protected =
            higher.class <= Class::Renew || (higher.class == Class::InProgress && higher.shed > TOLERANCE);
        let is_judged = clients.run_state.judges(SHED_OUT_OF_ORDER, !is_comparable && !is_protected);
        if is_protected || (is_judged && all[rank + 1..].iter().any(|lower| lower.has_overtaken(higher))) {
            return Err(format!("{} shed {:?} out of order: {all:?}", overload.caller.node, higher.class));
        }
        match higher.class {
            Class::NewPairing => reach(clients, PAIRINGS_SHED),
            Class::Listing => reach(clients, LISTINGS_SHED),
            _ => {}
        }
    }
    Ok(())
}

/// Asks a node for more tickets than an open incident allows. The history's checkers require that the throttle
/// refuses no other call. Returns whether it refused a ticket.
pub(super) async fn exceed_incident_rate(clients: &Clients, node: usize, per_second: u32) -> DrillResult<bool> {
    let client = patient_client(clients, node)?;
    let actor = format!("{STORM_CLIENT_PREFIX}throttled");
    let Some(overload) = Overload::prepare(clients, &client, node, &actor, "throttled", 1).await else {
        return Ok(false);
    };
    let calls = |class| if class == Class::NewPairing { 4 * per_second + 20 } else { 3 * per_second };
    let classes = [Class::Renew, Class::InProgress, Class::NewPairing];
    let all = join_all(classes.map(|class| overload.send(class, calls(class), Duration::from_millis(500)))).await;
    Ok(all.iter().any(|shares| shares.throttled > 0.0))
}

/// It has a gateway's role, because the listings of an operator are never shed.
fn patient_client(clients: &Clients, node: usize) -> DrillResult<Client> {
    let patient = RetryPolicy { attempts: 1, attempt: ATTEMPT_TIMEOUT, ..RetryPolicy::default() };
    Ok(clients.connect_as_gateway(node).map_err(|error| error.to_string())?.with_retry_policy(patient))
}

impl<'a> Overload<'a> {
    async fn prepare(
        clients: &'a Clients,
        client: &'a Client,
        node: usize,
        actor: &'a str,
        account: &str,
        tickets: u32,
    ) -> Option<Self> {
        let account = TestAccount::register(&clients.driver, account, node % clients.regions.len()).await?;
        account.link(&account.actor("phone"), &LinkOptions::via(node, node)).await?;
        let primary = account.primary();
        let companion = account.companions().pop()?;
        let caller = RecordingClient { client, ..clients.recording(node, actor) };
        let opened = join_all((0..tickets).map(async |_| {
            let device = clients.device();
            let reply = caller.open(&device, &requester(), request_id(&clients.env)).await.ok()?;
            DisplayedTicket::of(actor.to_owned(), device, reply)
        }));
        let tickets: Vec<_> = opened.await.into_iter().flatten().collect();
        (!tickets.is_empty()).then_some(Self { clients, caller, primary, companion, tickets })
    }

    async fn send(&self, class: Class, calls: u32, duration: Duration) -> Shares {
        let results = join_all((0..calls).map(async |number| {
            sleep(duration * number / calls).await;
            Outcome::of(Box::pin(self.call(class, number)).await)
        }));
        Shares::of(class, &results.await, duration)
    }

    /// Every unlink is a write, also after the first has succeeded.
    async fn call(&self, class: Class, number: u32) -> Result<(), Error> {
        let Self { clients, caller, primary, companion, tickets } = self;
        let displayed = &tickets[number as usize % tickets.len()];
        let request = request_id(&clients.env);
        match class {
            Class::Validate => {
                caller.validate((&primary.account, primary.session), Level::Linearizable).await.map(drop)
            }
            Class::Unlink => caller.unlink(primary, &companion.session, request).await.map(drop),
            Class::Renew => caller.renew(primary, request).await.map(drop),
            Class::InProgress => caller.cancel(&displayed.device, &displayed.ticket, request).await.map(drop),
            // A QR ticket may stay in memory, where a slow disk does not delay it.
            Class::NewPairing => {
                caller.open_code_without_account(&clients.device(), &requester(), request).await.map(drop)
            }
            Class::Listing => caller.list(&primary.account).await.map(drop),
        }
    }
}

fn requester() -> Requester {
    Requester { device: device_info("web", "crowd"), location: "somewhere".into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn served_listings_have_overtaken(pairings: [Outcome; 2]) -> bool {
        let shared = Duration::from_millis(SHARED_MS);
        let listings = Shares::of(Class::Listing, &[Outcome::Served; 4], shared);
        listings.has_overtaken(&Shares::of(Class::NewPairing, &pairings, 2 * shared))
    }

    #[test]
    fn queue_that_forms_after_an_outage_is_not_compared_with_earlier_calls() {
        assert!(served_listings_have_overtaken([Outcome::Served, Outcome::Shed]));
        assert!(served_listings_have_overtaken([Outcome::Shed, Outcome::Served]));
        assert!(!served_listings_have_overtaken([Outcome::Failed, Outcome::Shed]));
    }
}
