//! The phases of one round with a Kindred cluster, its gateway and the fleet.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use kindred_cli::cluster::Layout;
use kindred_cli::cluster::convergence::BalanceWatch;
use kindred_cli::config::Admission;
use kindred_client::KeyType;
use kindred_core::env::Env;
use kindred_core::limits::{COMPANION_LIMIT_MAX, TOKEN_RENEW_MS};
use tokio::time::{Instant, sleep, timeout};

use super::args::{Args, DEVICES_PER_ACCOUNT, Phase, Sdk};
use super::gateway::Gateway;
use super::meter::{Meter, Usage, arrivals};
use super::population::{Network, Population};
use super::report::{Figure, Round};
use crate::harness::bulk_import::{AccountShape, TestAccount};
use crate::harness::{ClusterArgs, Harness, count_new_terms, restart_with};
use crate::loadgen::stats::CallStats;

const NODES: usize = 3;
const BALANCE_TIMEOUT: Duration = Duration::from_secs(120);
const RETURN_TIMEOUT: Duration = Duration::from_secs(600);
/// The load after a restart lasts at least this long, even if the devices are back sooner.
const RESTART_LOAD_MIN: Duration = Duration::from_secs(1);
/// The time between two pages if their opening is not measured.
const PAGE_INTERVAL: Duration = Duration::from_millis(5);
/// The limit leaves room for the browsers of the pairings.
const ACCOUNT: AccountShape =
    AccountShape { sessions: DEVICES_PER_ACCOUNT, tombstones: 0, companion_limit: COMPANION_LIMIT_MAX };

pub(super) async fn measure(
    args: &Args,
    env: &Env,
    local: &ClusterArgs,
    sdk: Sdk,
    name: &str,
    round: &mut Round,
) -> anyhow::Result<()> {
    // 0 means one thread per core.
    let local = ClusterArgs { threads: local.threads.or(Some(0)), ..local.clone() };
    let layout = Layout::OneRegion { nodes: NODES, started: NODES };
    let mut harness = Harness::launch(env, &local, name, layout, 1, args.shards, Admission::default()).await?;
    harness.fixtures.key_type = KeyType::P256;
    let accounts = harness.import(&vec![ACCOUNT; args.accounts() + args.spare_accounts()]).await?;
    // The nodes free the import's memory at unknown times, which would be credited to the devices. So they start again
    // without it.
    harness.wait_caught_up().await?;
    restart_nodes(&mut harness).await?;
    harness.wait_caught_up().await?;
    BalanceWatch::new(harness.cluster.operator()?).wait(NODES, BALANCE_TIMEOUT).await?;
    let gateway = Gateway::start(args, &local, &harness).await?;
    let network =
        Network::new(env, sdk, gateway.endpoint.clone(), harness.fixtures.cluster, args.devices_per_connection);
    let terms = harness.terms().await;
    let meter = Meter { nodes: harness.pids(), gateway: gateway.server.pid() };

    let mut run = Run { args, meter, gateway, population: Population::new(network), round };
    let result = run.phases(accounts, &mut harness).await;
    run.count("last phase");
    run.gateway.server.check()?;
    for node in &mut harness.cluster.nodes {
        ensure!(node.is_running(), "node {} has exited; run again with --data, and read its log", node.name);
    }
    run.round.record(Figure::Elections, count_new_terms(&terms, &harness.terms().await) as f64);
    result
}

/// The nodes' allocator gets its background thread, without which an idle process keeps freed pages.
async fn restart_nodes(harness: &mut Harness<'_>) -> anyhow::Result<()> {
    restart_with(&mut harness.cluster, "MALLOC_CONF", "background_thread:true").await
}

struct Run<'a> {
    args: &'a Args,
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

impl Run<'_> {
    async fn phases(&mut self, mut accounts: Vec<TestAccount>, harness: &mut Harness<'_>) -> anyhow::Result<()> {
        let args = self.args;
        let spare = accounts.split_off(self.args.accounts());
        let empty = if args.has(Phase::Idle) { Some(self.rest("empty").await) } else { None };
        let (fleet, _) = self.meter.measure("connect", self.population.connect(accounts)).await;
        self.population.fleet = fleet?;
        self.count("connect");
        if args.has_any(&[Phase::Idle, Phase::Renewal, Phase::Pairing, Phase::Pages]) {
            self.costs(empty).await?;
        }
        if !args.has_any(&[Phase::Unlink, Phase::Restart]) {
            return Ok(());
        }
        self.population.spare = self.population.connect(spare).await?;
        if !args.has(Phase::Pages) {
            self.population.open_pages(args.pages, PAGE_INTERVAL * args.pages).await?;
        }
        self.count("connect");
        if args.has(Phase::Unlink) {
            self.unlinks().await?;
        }
        if args.has(Phase::Restart) {
            self.restart(harness).await?;
        }
        Ok(())
    }

    async fn costs(&mut self, empty: Option<Usage>) -> anyhow::Result<()> {
        let idle = self.rest("idle").await;
        self.count("idle");
        if let Some(empty) = empty {
            self.round.record_idle(&empty, &idle, DEVICES_PER_ACCOUNT * self.population.fleet.len());
        }
        if self.args.has(Phase::Renewal) {
            let renew = async |_| self.population.renew().await;
            let (count, usage) = self.at_rate("renewal", self.args.renewals, renew).await?;
            self.round.record_cost(Figure::RenewalCpu, usage.cpu_us_above(&idle).per(count));
            self.count("renewal");
        }
        if self.args.has(Phase::Pairing) {
            let pair = async |_| self.population.pair(|| {}).await;
            let (count, usage) = self.at_rate("pairing", self.args.pairings, pair).await?;
            self.round.record_cost(Figure::PairingCpu, usage.cpu_us_above(&idle).per(count));
            self.count("pairing");
        }
        if self.args.has(Phase::Pages) {
            self.pages(&idle).await?;
        }
        Ok(())
    }

    async fn rest(&self, name: &str) -> Usage {
        self.meter.rest(name, self.args.settling_time(), self.args.phase_length()).await
    }

    /// Runs an operation at a fixed rate for one phase. Returns how many succeeded.
    async fn at_rate(
        &self,
        name: &str,
        per_second: u32,
        operation: impl AsyncFn(Instant) -> bool,
    ) -> anyhow::Result<(f64, Usage)> {
        let length = self.args.phase_length();
        let succeeded = Cell::new(0_u32);
        let counted = async |scheduled| {
            let has_succeeded = operation(scheduled).await;
            succeeded.update(|count| count + u32::from(has_succeeded));
        };
        let load = async { futures::join!(arrivals(per_second.into(), 1, |at| at < length, counted), sleep(length)) };
        let (_, usage) = self.meter.measure(name, load).await;
        ensure!(succeeded.get() > 0, "no {name} succeeded");
        Ok((succeeded.get().into(), usage))
    }

    async fn pages(&mut self, idle: &Usage) -> anyhow::Result<()> {
        // The previous phase's deferred work and freed memory would otherwise count for the pages.
        sleep(self.args.settling_time()).await;
        let args = self.args;
        let memory_kib = self.meter.memory_kib();
        let count = f64::from(self.args.pages);
        let open = self.population.open_pages(args.pages, args.phase_length());
        let (opened, opening) = self.meter.measure("opening pages", open).await;
        opened?;
        let held = self.meter.rest("pages", Duration::ZERO, args.page_length()).await;
        let per_second = held.cpu_us_per_s.minus(idle.cpu_us_per_s).per(count);
        // On average, a page was already open for half of the opening phase.
        let to_open = opening.cpu_us_above(idle).per(count).minus(per_second.times(opening.seconds / 2.0));
        self.round.record_cost(Figure::PageCpu, per_second);
        self.round.record_cost(Figure::PageMemory, held.memory_kib.minus(memory_kib).per(count));
        self.round.record_cost(Figure::PageOpenCpu, to_open);
        self.count("pages");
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

    async fn restart(&mut self, harness: &mut Harness<'_>) -> anyhow::Result<()> {
        let killed = Instant::now();
        if self.args.restart_nodes {
            self.gateway.server.kill();
            restart_nodes(harness).await?;
            self.meter.nodes = harness.pids();
        }
        self.gateway.restart().await?;
        self.meter.gateway = self.gateway.server.pid();
        let returned = Cell::new(None);
        let wait = async {
            let waited = timeout(RETURN_TIMEOUT, self.population.wait_returned(killed)).await;
            returned.set(waited.ok().map(|()| killed.elapsed()));
        };
        let load = self.mixed_load(|at| at < RESTART_LOAD_MIN || returned.get().is_none());
        let ((latencies, ()), usage) = self.meter.measure("restart", async { futures::join!(load, wait) }).await;
        let Latencies { pairing, unlink_reply, delivery } = latencies?;
        self.round.record_latency([Figure::RestartReplyP50, Figure::RestartReplyP99], &unlink_reply);
        self.round.record_latency([Figure::RestartDeliveryP50, Figure::RestartDeliveryP99], &delivery);
        self.round.record_latency([Figure::RestartPairingP50, Figure::RestartPairingP99], &pairing);
        self.round.record(Figure::RestartGeneratorCores, usage.generator_cores);
        self.count("restart");
        let late = || format!("some devices had not returned {} s after the restart", RETURN_TIMEOUT.as_secs());
        self.round.record(Figure::RestartReturn, returned.get().with_context(late)?.as_secs_f64());
        Ok(())
    }

    /// Renewals at their real rate, pairings and unlinks, while `goes_on` and for one phase at most.
    async fn mixed_load(&self, goes_on: impl Fn(Duration) -> bool) -> anyhow::Result<Latencies> {
        let args = self.args;
        let population = &self.population;
        let is_due = |at| at < args.phase_length() && goes_on(at);
        let new = || CallStats::new().map(RefCell::new);
        let pairing = new()?;
        let unlink_reply = new()?;
        let delivery = new()?;
        let record = |stats: &RefCell<CallStats>, from: Instant| stats.borrow_mut().record(from.elapsed(), None);
        let renew = async |_| _ = population.renew().await;
        let pair = async |from| _ = population.pair(|| record(&pairing, from)).await;
        let unlink = async |from| population.unlink(|| record(&unlink_reply, from), || record(&delivery, from)).await;
        futures::join!(
            arrivals(f64::from(args.devices) * 1e3 / TOKEN_RENEW_MS as f64, 1, is_due, renew),
            arrivals(args.pairings.into(), 2, is_due, pair),
            arrivals(args.unlinks.into(), 3, is_due, unlink),
        );
        Ok(Latencies {
            pairing: pairing.into_inner(),
            unlink_reply: unlink_reply.into_inner(),
            delivery: delivery.into_inner(),
        })
    }

    /// Attributes the devices' latest retries and failures to a phase.
    fn count(&mut self, phase: &str) {
        let (retries, failures) = self.population.take_counts();
        self.round.retries.add_all(phase, retries);
        self.round.failures.add_all(phase, failures);
    }
}
