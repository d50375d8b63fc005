//! `kindred bench fleet`: what connected devices cost in the deployed configuration, and how soon they learn of an
//! unlink.
//!
//! ```text
//!   devices ─► gRPC-Web, HTTP/2, TLS ─► kindred gateway ─► mutual TLS ─► three nodes in one region
//!
//!   one turn:  import ─► empty ─► connect ─► costs.rs ─► faults.rs, and on a new cluster: storm
//! ```
//!
//! Device keys are P-256, DPoP is required, and admission control is on. Nodes and gateway have their default settings,
//! except that the gateway's limits on connections and streams fit the fleet, and that it has the chart's drain time
//! and a key for DPoP nonces. Each account has a phone and a browser. Both are connected, from addresses in different
//! /24 networks.
//!
//! Each unlinked browser must get its own tombstone, no other device may get one, and no watch may skip a version.
//! Devices retry as the SDK does. The report lists every retry, and every call that a device made because a reply
//! lacked what it needed.

mod args;
mod costs;
mod faults;
mod gateway;
mod storm;

use kindred_client::KeyType;

pub(crate) use self::args::Args;
use self::args::{DEVICES_PER_ACCOUNT, Phase};
use self::gateway::Gateway;
use crate::devices::{Network, Population, Sharing};
use crate::harness::accounts::{Accounts, Shape};
use crate::harness::cluster::{Setup, TestCluster};
use crate::harness::meter::Meter;
use crate::harness::report::Round;
use crate::harness::rounds::{Benchmark, Turn};

#[tonic::async_trait(?Send)]
impl Benchmark for Args {
    fn check_machine(&self) -> anyhow::Result<()> {
        if self.has(Phase::GatewayStorm) {
            storm::check_processors()?;
        }
        gateway::check_open_files(self)
    }

    async fn measure(&self, turn: &Turn<'_>, round: &mut Round) -> anyhow::Result<()> {
        if self.has_fleet() {
            // Its devices must be gone before the storm.
            tokio::task::LocalSet::new().run_until(Box::pin(measure_fleet(self, turn, round))).await?;
        }
        if self.has(Phase::GatewayStorm) {
            Box::pin(storm::measure(self, turn, round)).await?;
        }
        Ok(())
    }
}

/// A cluster with the imported accounts.
struct Deployment {
    cluster: TestCluster,
    /// Accounts whose devices stay connected.
    fleet: Accounts,
    /// Accounts whose browsers are there to be unlinked.
    spare: Accounts,
    /// Those of `--stored-accounts`.
    stored: Accounts,
}

impl Deployment {
    async fn import(args: &Args, turn: &Turn<'_>, name: &str, spare: usize) -> anyhow::Result<Self> {
        let cluster = TestCluster::start(turn, name, Setup::with_shards(args.shards)).await?;
        let import = async |name, count, shares_keys| {
            let shape = Shape { name, count, sessions: DEVICES_PER_ACCOUNT, key_type: KeyType::P256, shares_keys };
            Accounts::import(&cluster, shape).await
        };
        let stored = import("stored", args.stored_accounts as usize, true).await?;
        let fleet = import("connected", args.accounts(), false).await?;
        let spare = import("spare", spare, false).await?;
        cluster.settle().await?;
        Ok(Self { cluster, fleet, spare, stored })
    }

    /// The phones of all but the spare accounts, starting with those that have no connected device.
    fn phones(&self) -> impl Iterator<Item = kindred_client::LinkedDevice> {
        self.stored.primaries().chain(self.fleet.primaries())
    }
}

/// The servers and the devices of one turn.
struct Fleet<'a> {
    args: &'a Args,
    turn: &'a Turn<'a>,
    deployment: Deployment,
    gateway: Gateway,
    meter: Meter,
    population: Population,
    round: &'a mut Round,
}

async fn measure_fleet(args: &Args, turn: &Turn<'_>, round: &mut Round) -> anyhow::Result<()> {
    let mut deployment = Deployment::import(args, turn, "fleet", args.spare_accounts()).await?;
    deployment.cluster.restart_with_admission().await?;
    let cluster = &deployment.cluster;
    let gateway = Gateway::start(args, turn, cluster).await?;
    let sharing = Sharing::Fixed(args.devices_per_connection);
    let population = Population::new(Network::new(turn.env, gateway.endpoint.clone(), cluster.id, sharing));
    let meter = Meter { gateway: gateway.server.pid(), ..cluster.meter() };

    let mut fleet = Fleet { args, turn, deployment, gateway, meter, population, round };
    let result = fleet.phases().await;
    fleet.count("last phase");
    // A server that has exited explains any other error.
    fleet.deployment.cluster.check_running()?;
    fleet.gateway.server.check()?;
    result
}

impl Fleet<'_> {
    async fn phases(&mut self) -> anyhow::Result<()> {
        let terms = self.deployment.cluster.terms().await;
        if self.args.has_any(&Phase::COSTS) {
            self.costs().await?;
        } else {
            self.connect().await?;
        }
        if self.args.has_any(&Phase::UNDER_LOAD) {
            self.under_load().await?;
        }
        self.gateway.record_false_failovers(self.round).await?;
        self.deployment.cluster.record_elections(&terms, self.round).await;
        if self.args.has(Phase::Hang) {
            self.hang().await?;
        }
        Ok(())
    }

    async fn connect(&mut self) -> anyhow::Result<()> {
        let (fleet, _) = self.meter.measure("connect", self.population.connect(self.deployment.fleet.pairs())).await;
        self.population.fleet = fleet?;
        self.count("connect");
        Ok(())
    }

    /// Attributes the devices' latest retries and failures to a phase.
    fn count(&mut self, phase: &str) {
        self.round.count(phase, self.population.take_incidents());
    }
}
