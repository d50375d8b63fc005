//! The phases of one round with a Kindred cluster, its gateway and the fleet.

mod costs;
mod faults;
mod steady;

use std::time::Duration;

use super::args::{Args, Build, Phase};
use super::cluster::{StoredCluster, start_control};
use super::gateway::Gateway;
use super::meter::{Meter, Timings, arrivals};
use super::network::{Network, Sharing};
use super::population::Population;
use super::report::{Figure, Round};
use crate::harness::{Harness, count_new_terms};
use crate::loadgen::stats::CallStats;

/// The time between two pages if their opening is not measured.
const PAGE_INTERVAL: Duration = Duration::from_millis(5);

pub(super) async fn measure(
    args: &Args,
    build: &Build,
    cluster: &mut StoredCluster<'_>,
    round: &mut Round,
) -> anyhow::Result<()> {
    let env = cluster.harness.fixtures.env;
    let control = async {
        if args.has(Phase::Steady) { start_control(args, env, &build.local).await.map(Some) } else { Ok(None) }
    };
    let ((), control) = futures::try_join!(cluster.start(), control)?;
    let harness = &cluster.harness;
    let fixtures = &harness.fixtures;
    let gateway = Gateway::start(args, build, harness).await?;
    let sharing = Sharing::Fixed(args.devices_per_connection);
    let network = Network::new(fixtures.env, build.sdk, gateway.endpoint.clone(), fixtures.cluster, sharing);
    let terms = harness.terms().await;
    let meter = Meter::new(harness.pids(), gateway.server.pid());

    let mut run = Run { args, build, cluster, meter, gateway, population: Population::new(network), round };
    let mut result = run.phases(control).await;
    if result.is_ok() {
        run.round.record(Figure::FalseFailovers, run.gateway.hung_connections().await?);
    }
    // The elections of the hang are intended.
    run.round.record(Figure::Elections, count_new_terms(&terms, &run.cluster.harness.terms().await) as f64);
    if result.is_ok() && args.has(Phase::Hang) {
        result = run.hang().await;
    }
    run.count("last phase");
    run.gateway.server.check()?;
    result
}

struct Run<'a, 'env> {
    args: &'a Args,
    build: &'a Build,
    cluster: &'a mut StoredCluster<'env>,
    meter: Meter,
    gateway: Gateway,
    population: Population,
    round: &'a mut Round,
}

/// The latencies of the mixed load.
struct Latencies {
    pairing: CallStats,
    unlink_reply: CallStats,
    delivery: CallStats,
}

impl Run<'_, '_> {
    async fn phases(&mut self, control: Option<Harness<'_>>) -> anyhow::Result<()> {
        let args = self.args;
        self.meter.control = control.iter().flat_map(Harness::pids).collect();
        let empty = if args.has_any(&[Phase::Idle, Phase::Steady]) { Some(self.empty().await?) } else { None };
        let (fleet, _) = self.meter.measure("connect", self.population.connect(self.cluster.fleet.clone())).await;
        self.population.fleet = fleet?;
        self.count("connect");
        if args.has_any(&Phase::COSTS) {
            self.costs(empty).await?;
        }
        drop(control);
        self.meter.control.clear();
        if !args.has_any(&Phase::UNDER_LOAD) {
            return Ok(());
        }
        let spare = self.cluster.spare[args.hang_unlinks()..args.spare_accounts()].to_vec();
        self.population.spare = self.population.connect(spare).await?;
        if !args.has(Phase::Pages) {
            self.population.open_pages(args.pages, PAGE_INTERVAL * args.pages).await?;
        }
        self.count("connect");
        if args.has(Phase::Unlink) {
            self.unlinks().await?;
        }
        if args.has(Phase::Restart) {
            self.restart().await?;
        }
        if args.has(Phase::Drain) {
            self.drain().await?;
        }
        Ok(())
    }

    async fn unlinks(&mut self) -> anyhow::Result<()> {
        let (latencies, usage) = self.meter.measure("unlink", self.mixed_load(|_| true)).await;
        let Latencies { pairing, delivery, .. } = latencies?;
        self.round.record_latency([Figure::DeliveryP50, Figure::DeliveryP99], &delivery);
        self.round.record_latency([Figure::PairingP50, Figure::PairingP99], &pairing);
        self.round.record_cost(Figure::LoadCores, usage.cpu_us_per_s.per(1e6));
        self.round.record_cost(Figure::LoadMemory, usage.memory_kib.per(1024.0));
        self.round.record(Figure::LoadGeneratorCores, usage.generator_cores);
        self.count("unlink");
        Ok(())
    }

    /// Renewals at their real rate, pairings and unlinks, while `goes_on` and for one phase at most.
    async fn mixed_load(&self, goes_on: impl Fn(Duration) -> bool) -> anyhow::Result<Latencies> {
        let args = self.args;
        let population = &self.population;
        let is_due = |at| at < args.phase_length() && goes_on(at);
        let pairing = Timings::new()?;
        let unlink_reply = Timings::new()?;
        let delivery = Timings::new()?;
        let renew = async |_| _ = population.renew().await;
        let pair = async |from| _ = population.pair(|| pairing.record_since(from)).await;
        let unlink =
            async |from| population.unlink(|| unlink_reply.record_since(from), || delivery.record_since(from)).await;
        futures::join!(
            arrivals(f64::from(args.devices) / population.renewal_interval().as_secs_f64(), 1, is_due, renew),
            arrivals(args.pairings.into(), 2, is_due, pair),
            arrivals(args.unlinks.into(), 3, is_due, unlink),
        );
        Ok(Latencies { pairing: pairing.stats(), unlink_reply: unlink_reply.stats(), delivery: delivery.stats() })
    }

    /// The fleet has only just connected. Real devices have their DPoP nonce from a renewal, and a gateway up to 0.3
    /// accepts it for half the time until the next one.
    fn age_nonces(&self) {
        if !self.gateway.accepts_old_nonces() {
            let population = &self.population;
            (0..self.args.devices as usize).step_by(2).for_each(|number| population.device(number).forget_dpop_nonce());
        }
    }

    /// Attributes the devices' latest retries and failures to a phase.
    fn count(&mut self, phase: &str) {
        self.round.count(phase, self.population.take_counts());
    }
}
