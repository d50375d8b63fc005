//! A storm of new pairings through the gateway. The nodes have one processor, and the gateway and the load generator
//! share the others.
//!
//! ```text
//!   capacity ─► calm ─► storm ─► backlog
//! ```
//!
//! - **Capacity** is the better rate of a small and a large closed loop of pairings.
//! - **Calm** is 80% of that rate, and **the storm** `--factor` times it. Unlinks run beside both, and count from
//!   their scheduled start until the device knows.
//! - **The backlog** has no new users. It ends when all are served, or after `--backlog-seconds`.
//! - A round counts as **saturated** if users started late, or if the generator had no processor time to spare. The
//!   figures then describe the gateway's processors rather than the nodes. More `--shards` lower the capacity, and with
//!   it the load.

mod affinity;
mod probe;
mod users;

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::timeout;

use self::affinity::CpuSplit;
use self::probe::Probe;
use self::users::Users;
use super::gateway::Gateway;
use super::{Args, Deployment};
use crate::devices::{Network, Sharing};
use crate::harness::meter::Meter;
use crate::harness::report::{Figure, Round, Unit};
use crate::harness::rounds::Turn;

/// The calm load, as a share of capacity.
const CALM_SHARE: f64 = 0.8;
/// The pairings in flight at capacity: first the minimum, and then enough to fill each shard's batches.
const IN_FLIGHT_MIN: usize = 64;
const IN_FLIGHT_PER_SHARD: usize = 32;
const PHONES_MAX: usize = 30_000;
const START_DELAY_MAX: Duration = Duration::from_secs(1);
/// A generator that uses more of its processor holds back the admitted pairings, and so relieves the cluster.
const GENERATOR_CORES_MAX: f64 = 0.9;

const CAPACITY: Figure = Figure::new("gateway_storm_capacity_per_s", "Capacity for pairings", Unit::PerSecond);
const CALM_UNLINK: Figure =
    Figure::new("gateway_storm_calm_unlink_p99_ms", "At 80% of it: until an unlinked device knows, p99", Unit::Millis);
const STORM_UNLINK: Figure =
    Figure::new("gateway_storm_unlink_p99_ms", "Storm: until an unlinked device knows, p99", Unit::Millis);
const COMPLETED: Figure =
    Figure::new("gateway_storm_completed_ratio", "Storm: completed pairings, of capacity", Unit::Share);
const BACKLOG: Figure =
    Figure::new("gateway_storm_backlog_ratio", "Afterwards: completed pairings, of capacity", Unit::Share);
const SATURATED: Figure =
    Figure::new("gateway_storm_saturated_rounds", "Rounds with a saturated load generator", Unit::Disturbances);

pub(super) fn check_processors() -> anyhow::Result<()> {
    CpuSplit::new().map(drop)
}

pub(super) async fn measure(args: &Args, turn: &Turn<'_>, round: &mut Round) -> anyhow::Result<()> {
    let mut deployment = Deployment::import(args, turn, "storm", 2 * args.unlinks_per_phase()).await?;
    let cpus = CpuSplit::new()?;
    cpus.enter_cluster()?;
    deployment.cluster.restart_with_admission().await?;
    cpus.enter_generator()?;
    let cluster = &deployment.cluster;
    let mut gateway = Gateway::start(args, turn, cluster).await?;
    let network = Network::new(turn.env, gateway.endpoint.clone(), cluster.id, Sharing::Pooled);
    let users = Rc::new(Users::new(network, deployment.phones().take(PHONES_MAX).collect()));
    let probe = Probe::start(args, &gateway.endpoint, &deployment).await?;
    let meter = Meter { gateway: gateway.server.pid(), ..cluster.meter() };
    let terms = cluster.terms().await;

    let storm = Storm { args, cpus, meter, users, probe };
    let result = storm.phases(round).await;
    round.count("storm's backlog", storm.users.take_incidents());
    cluster.record_elections(&terms, round).await;
    deployment.cluster.check_running()?;
    gateway.server.check()?;
    gateway.record_false_failovers(round).await?;
    result
}

struct Storm<'a> {
    args: &'a Args,
    cpus: CpuSplit,
    meter: Meter,
    users: Rc<Users>,
    probe: Probe,
}

impl Storm<'_> {
    async fn phases(&self, round: &mut Round) -> anyhow::Result<()> {
        let length = self.args.phase_length();
        let capacity = self.capacity(round).await?;
        self.users.prepare((CALM_SHARE + f64::from(self.args.factor)) * capacity * length.as_secs_f64())?;

        let calm = self.meter.measure("calm", self.users.arrive(CALM_SHARE * capacity, length));
        let ((crowd, _), unlinks) = futures::join!(calm, self.probe.measure());
        // Users who are left would count for the storm.
        let _ = timeout(length, crowd.wait_served()).await;
        round.count("calm", self.users.take_incidents());
        unlinks?.record(round, "calm", CALM_UNLINK);

        let ((), unlinks) = futures::join!(self.storm(capacity, round), self.probe.measure());
        unlinks?.record(round, "storm", STORM_UNLINK);
        Ok(())
    }

    async fn capacity(&self, round: &mut Round) -> anyhow::Result<f64> {
        let mut capacity = 0.0_f64;
        let most = IN_FLIGHT_MIN.max(IN_FLIGHT_PER_SHARD * self.args.shards as usize);
        for in_flight in BTreeSet::from([IN_FLIGHT_MIN, most]) {
            let load = self.users.capacity(in_flight, self.args.phase_length());
            let (rate, _) = self.meter.measure("capacity", load).await;
            round.count("capacity", self.users.take_incidents());
            capacity = capacity.max(rate?);
        }
        round.record(CAPACITY, capacity);
        Ok(capacity)
    }

    async fn storm(&self, capacity: f64, round: &mut Round) {
        let Self { args, cpus, meter, users, .. } = self;
        let arrive = users.arrive(f64::from(args.factor) * capacity, args.phase_length());
        let (crowd, usage) = meter.measure("storm", arrive).await;
        let served = crowd.served();
        round.count("storm", users.take_incidents());
        round.record(COMPLETED, served / usage.seconds / capacity);
        let (_, backlog) = meter.measure("backlog", timeout(args.backlog_length(), crowd.wait_served())).await;
        round.record(BACKLOG, (crowd.served() - served) / backlog.seconds / capacity);
        crowd.record(round);

        let shared_cores = usage.cpu_us_per_s.gateway / 1e6 + usage.generator_cores;
        let shared_load = shared_cores / f64::from(cpus.generator_processors());
        let is_busy = shared_load.max(usage.generator_cores) > GENERATOR_CORES_MAX;
        round.record(SATURATED, (is_busy || crowd.start_delays.quantile(0.99) > Some(START_DELAY_MAX)).into());
    }
}
