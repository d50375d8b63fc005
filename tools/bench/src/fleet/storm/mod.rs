//! A storm of new pairings through the gateway. The nodes have one processor, and the gateway and the load generator
//! share the others.
//!
//! ```text
//!   capacity ─► calm ─► storm ─► backlog
//! ```
//!
//! - **Capacity** is the better rate of a small and a large closed loop of pairings. It is the nodes' only if they used
//!   their whole processor.
//! - **Calm** is 80 % of that rate, and **the storm** `--factor` times it. Unlinks run beside both, and count from
//!   their scheduled start until the device knows.
//! - **The backlog** has no new users. It ends when all are served, or after `--backlog-seconds`.
//! - **The load was offered** if the new users match `--factor` and the generator's delay is short. A round counts as
//!   saturated if users started late, or if the generator had no processor time to spare. The figures then describe
//!   the gateway's processors rather than the nodes. More `--shards` lower the capacity, and with it the load.

mod probe;
mod users;

use std::collections::BTreeSet;
use std::rc::Rc;

use tokio::time::timeout;

use self::probe::Probe;
use self::users::Users;
use super::args::{Args, Build};
use super::cluster::{STORED_PHONES_MAX, StoredCluster};
use super::gateway::Gateway;
use super::meter::Meter;
use super::network::{Network, Sharing};
use super::report::{Figure, Round};
use crate::harness::{count_new_terms, print_status};
use crate::loadgen::affinity::CpuSplit;
use crate::overload::{CALM_SHARE, GENERATOR_CORES_MAX};

/// The pairings in flight at capacity: first the minimum, and then enough to fill each shard's batches.
const IN_FLIGHT_MIN: usize = 64;
const IN_FLIGHT_PER_SHARD: usize = 32;
const START_DELAY_MS_MAX: f64 = 1_000.0;

pub(super) async fn measure(
    args: &Args,
    build: &Build,
    cluster: &mut StoredCluster<'_>,
    round: &mut Round,
) -> anyhow::Result<()> {
    let cpus = CpuSplit::new()?;
    cpus.enter_cluster()?;
    cluster.start().await?;
    cpus.enter_generator()?;
    let harness = &cluster.harness;
    let fixtures = &harness.fixtures;
    let mut gateway = Gateway::start(args, build, harness).await?;
    let network = Network::new(fixtures.env, build.sdk, gateway.endpoint.clone(), fixtures.cluster, Sharing::Pooled);
    let users = Rc::new(Users::new(network, cluster.phones(STORED_PHONES_MAX as usize)?));
    let probe = Probe::start(args, build.sdk, &gateway.endpoint, cluster).await?;
    let meter = Meter::new(harness.pids(), gateway.server.pid());
    let terms = harness.terms().await;

    let mut run = Run { args, cpus, meter, users, probe, round };
    let result = run.phases().await;
    run.round.count("storm's backlog", run.users.take_counts());
    run.round.record(Figure::GatewayElections, count_new_terms(&terms, &harness.terms().await) as f64);
    gateway.server.check()?;
    run.round.record(Figure::GatewayFalseFailovers, gateway.hung_connections().await?);
    result
}

struct Run<'a> {
    args: &'a Args,
    cpus: CpuSplit,
    meter: Meter,
    users: Rc<Users>,
    probe: Probe,
    round: &'a mut Round,
}

impl Run<'_> {
    async fn phases(&mut self) -> anyhow::Result<()> {
        let length = self.args.phase_length();
        let capacity = self.capacity().await?;
        self.users.prepare((CALM_SHARE + f64::from(self.args.scale.factor)) * capacity * length.as_secs_f64())?;

        let calm = self.meter.measure("calm", self.users.arrive(CALM_SHARE * capacity, length));
        let ((crowd, _), unlinks) = futures::join!(calm, self.probe.measure());
        // Users who are left would count for the storm.
        let _ = timeout(length, crowd?.wait_served()).await;
        self.round.count("calm", self.users.take_counts());
        unlinks?.record(self.round, "calm", Figure::GatewayCalmUnlink);
        self.storm(capacity).await
    }

    async fn capacity(&mut self) -> anyhow::Result<f64> {
        let mut capacity = 0.0;
        let most = IN_FLIGHT_MIN.max(IN_FLIGHT_PER_SHARD * self.args.scale.shards as usize);
        for in_flight in BTreeSet::from([IN_FLIGHT_MIN, most]) {
            let (rate, usage) =
                self.meter.measure("capacity", self.users.capacity(in_flight, self.args.phase_length())).await;
            self.round.count("capacity", self.users.take_counts());
            let rate = rate?;
            print_status(&format!("{rate:.0} pairings per second with {in_flight} in flight"));
            if rate > capacity {
                capacity = rate;
                self.round.record(Figure::GatewayCapacity, capacity);
                self.round.record_cost(Figure::GatewayCapacityCores, usage.cpu_us_per_s.per(1e6));
            }
        }
        Ok(capacity)
    }

    async fn storm(&mut self, capacity: f64) -> anyhow::Result<()> {
        let Self { args, cpus, meter, users, probe, round } = self;
        let load = async {
            let requests = users.requests();
            let arrive = users.arrive(f64::from(args.scale.factor) * capacity, args.phase_length());
            let (crowd, usage) = meter.measure("storm", arrive).await;
            let crowd = crowd?;
            let served = crowd.served();
            round.count("storm", users.take_counts());
            round.record(
                Figure::GatewayOffered,
                crowd.start_delays.stats().succeeded() as f64 / usage.seconds / capacity,
            );
            round.record(Figure::GatewayCalls, (users.requests() - requests) as f64 / usage.seconds);
            round.record(Figure::GatewayCompleted, served / usage.seconds / capacity);
            let (_, backlog) = meter.measure("backlog", timeout(args.backlog_length(), crowd.wait_served())).await;
            round.record(Figure::GatewayBacklog, (crowd.served() - served) / backlog.seconds / capacity);
            crowd.record(round);
            anyhow::Ok((usage, crowd.start_delays.stats().quantile_ms(0.99)))
        };
        let ((usage, start_delay_ms), unlinks) = futures::try_join!(load, probe.measure())?;
        unlinks.record(round, "storm", Figure::GatewayUnlink);
        round.record_ratio(Figure::GatewayUnlinkRatio, Figure::GatewayUnlink, Figure::GatewayCalmUnlink);

        let cores = usage.cpu_us_per_s.per(1e6);
        let shared_load = (cores.gateway + usage.generator_cores) / f64::from(cpus.generator_processors());
        let is_busy = shared_load.max(usage.generator_cores) > GENERATOR_CORES_MAX;
        round.record_cost(Figure::GatewayCores, cores);
        round.record(Figure::GatewayGeneratorCores, usage.generator_cores);
        round.record(Figure::GatewayStartDelay, start_delay_ms);
        round.record(Figure::GatewaySaturated, (is_busy || start_delay_ms > START_DELAY_MS_MAX).into());
        Ok(())
    }
}
