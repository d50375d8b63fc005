//! Measures one cluster at one number of accounts.

use std::time::Duration;

use anyhow::ensure;
use kindred_core::env::Env;
use kindred_launcher::cluster::convergence::{BalanceWatch, Spread};
use kindred_process::output::thousands;
use kindred_wire::pb::session::v1::Level;
use tokio::time::{Instant, sleep};

use super::Args;
use super::load::{self, Load};
use super::report::{Cost, Stage};
use crate::harness::turn::wait_idle;
use crate::harness::{Harness, count_new_terms, disk_bytes, print_status};
use crate::loadgen::cpu::{CpuTimer, ProcessTimers, anonymous_bytes, resident_bytes};
use crate::loadgen::driver::Pace;
use crate::loadgen::stats::CallStats;
use crate::workloads::link::encode_approval;

const BALANCE_TIMEOUT: Duration = Duration::from_secs(180);
const RESTART_TIMEOUT: Duration = Duration::from_secs(120);
const RESTART_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Restarts per stage, each of another node.
const RESTARTS: usize = 3;
/// After the last write, nodes flush and free their log's disk space within this time.
const LOG_RECLAIM_WAIT: Duration = Duration::from_secs(6);
/// A link's last two commands follow its reply. Work within this time after a batch counts towards it.
const OUTBOX_WAIT: Duration = Duration::from_secs(1);

pub(super) struct Subject<'a> {
    args: &'a Args,
    harness: Harness<'a>,
    load: Load,
    watch: BalanceWatch,
    started: Instant,
    /// The accounts imported so far.
    accounts: u64,
    empty_resident_bytes: Vec<u64>,
}

/// One measurement of links. See [`Stage`] for the fields.
struct Links {
    cost: Cost,
    saga_share: f64,
    open_and_scan_us: f64,
}

impl<'a> Subject<'a> {
    /// Starts an empty cluster and waits until it is balanced.
    pub(super) async fn start(args: &'a Args, env: &'a Env, nodes: usize) -> anyhow::Result<Self> {
        print_status(&format!("{nodes} nodes: starting"));
        let started = Instant::now();
        let name = format!("scale-{nodes}");
        let harness = Harness::start_in_one_region(env, &args.local, &name, nodes, args.shards).await?;
        let load = Load::new(&harness, args.large_accounts().into(), args.sessions.into());
        let mut watch = BalanceWatch::new(harness.cluster.operator()?);
        watch.wait(nodes, BALANCE_TIMEOUT).await?;
        let empty_resident_bytes = harness.memory(resident_bytes)?;
        Ok(Self { args, harness, load, watch, started, accounts: 0, empty_resident_bytes })
    }

    fn nodes(&self) -> usize {
        self.harness.cluster.nodes.len()
    }

    fn status(&self, text: &str) {
        print_status(&format!("{} nodes, after {} s: {text}", self.nodes(), self.started.elapsed().as_secs()));
    }

    /// Imports up to `accounts` accounts, and measures the load on them.
    pub(super) async fn measure(&mut self, accounts: u64) -> anyhow::Result<Stage> {
        let (spread, import_per_second) = self.import(accounts).await?;
        let empty_resident_bytes = self.empty_resident_bytes.clone();
        let mut stage = Stage {
            nodes: self.nodes(),
            accounts,
            spread,
            import_per_second,
            empty_resident_bytes,
            ..Stage::default()
        };
        let harness = &self.harness;
        let time = Duration::from_secs(self.args.seconds.into());
        stage.idle_cores = harness.idle_cores(time).await;

        let before = harness.wait_caught_up().await?;
        let terms = harness.terms().await;
        let args = self.args;
        let idle_cores = stage.idle_cores.clone();
        let links = self.measure_links(&self.pick_accounts(args.links, 0), &args.closed_loop(), &idle_cores).await?;
        (stage.link, stage.saga_share, stage.open_and_scan_us) = (links.cost, links.saga_share, links.open_and_scan_us);
        let reclaimed_at = Instant::now() + LOG_RECLAIM_WAIT;
        self.status(&format!("links: {}", stage.link));
        for (level, cost) in [(Level::Linearizable, &mut stage.validation), (Level::Local, &mut stage.local_validation)]
        {
            let timers = ProcessTimers::start(harness.pids());
            let stats = self.load.validate(harness, accounts, level, &args.closed_loop(), time).await?;
            *cost = Cost::new(&stats, timers.stop());
            self.status(&format!("validations, {}: {cost}", level.as_str_name()));
        }
        stage.resident_bytes = harness.memory(resident_bytes)?;
        stage.anonymous_bytes = harness.memory(anonymous_bytes)?;
        tokio::time::sleep_until(reclaimed_at).await;
        let disks = harness.cluster.nodes.iter().map(|node| disk_bytes(&node.dir.join("data")));
        stage.disk_bytes = disks.collect::<anyhow::Result<_>>()?;

        let others = self.pick_accounts(args.open_loop_links(), 1);
        stage.link_at_rate = self.measure_links(&others, &args.open_loop(), &idle_cores).await?.cost;
        self.status(&format!("links at a fixed rate: {}", stage.link_at_rate));
        stage.elections = count_new_terms(&terms, &harness.terms().await);
        stage.rejected = harness.check_all_applied(&before).await.err().map(|error| format!("{error:#}"));
        Ok(stage)
    }

    /// Also waits until the cluster is balanced and has finished the work that the import left. Returns accounts/s.
    async fn import(&mut self, accounts: u64) -> anyhow::Result<(Spread, f64)> {
        let count = accounts - self.accounts;
        let started = Instant::now();
        self.status(&format!("importing {} accounts", thousands(count)));
        self.load.accounts.import(&self.harness, self.accounts..accounts).await?;
        self.accounts = accounts;
        let per_second = count as f64 / started.elapsed().as_secs_f64();
        self.status(&format!("imported {} accounts/s", thousands(per_second as u64)));
        let nodes = self.nodes();
        let (convergence, ()) = tokio::join!(self.watch.wait(nodes, BALANCE_TIMEOUT), sleep(LOG_RECLAIM_WAIT));
        wait_idle(&self.harness.pids()).await;
        Ok((convergence?.spread, per_second))
    }

    /// `count` accounts that are spread evenly over all, starting at `first`.
    fn pick_accounts(&self, count: u32, first: u64) -> Vec<u64> {
        let count = u64::from(count);
        (0..count).map(|index| (first + index * self.accounts / count) % self.accounts).collect()
    }

    /// Links one companion to each of the accounts.
    async fn measure_links(&self, accounts: &[u64], pace: &Pace, idle_cores: &[f64]) -> anyhow::Result<Links> {
        let harness = &self.harness;
        let mut stats = CallStats::new()?;
        let mut node_cpu_s = vec![0.0; self.nodes()];
        let mut sagas = 0;
        let mut prepare_s = 0.0;
        for batch in accounts.chunks(harness.batch_size) {
            let timer = CpuTimer::start(harness.pids());
            let approvals = self.load.prepare_links(harness, batch).await?;
            prepare_s += timer.stop().servers_s;
            sagas += load::count_sagas(harness, &approvals);
            let approvals: Vec<_> = approvals.into_iter().map(encode_approval).collect();
            let timers = ProcessTimers::start(harness.pids());
            stats.add(&load::link(harness, &approvals, pace).await?)?;
            sleep(OUTBOX_WAIT).await;
            for ((total, used), idle) in node_cpu_s.iter_mut().zip(timers.stop()).zip(idle_cores) {
                *total += (used - idle * OUTBOX_WAIT.as_secs_f64()).max(0.0);
            }
        }
        let cost = Cost::new(&stats, node_cpu_s);
        let count = accounts.len() as f64;
        Ok(Links { cost, saga_share: sagas as f64 / count, open_and_scan_us: prepare_s * 1e6 / count })
    }

    /// Kills nodes one at a time. Returns the ms from each one's start until it is ready and has validated a session.
    pub(super) async fn measure_restarts(&mut self) -> anyhow::Result<Vec<f64>> {
        let mut times = Vec::new();
        for node in 0..RESTARTS {
            self.harness.cluster.nodes[node].kill();
            let started = Instant::now();
            self.harness.cluster.nodes[node].spawn()?;
            while !self.is_serving(node).await {
                let process = &mut self.harness.cluster.nodes[node];
                ensure!(process.is_running(), "node {} exited after its restart", process.name);
                ensure!(started.elapsed() < RESTART_TIMEOUT, "node {} is not ready after its restart", process.name);
                sleep(RESTART_POLL_INTERVAL).await;
            }
            times.push(started.elapsed().as_secs_f64() * 1e3);
            self.harness.wait_caught_up().await?;
        }
        self.status(&format!("restarts took {times:.0?} ms"));
        Ok(times)
    }

    async fn is_serving(&self, node: usize) -> bool {
        self.harness.cluster.nodes[node].health(self.harness.net.clone()).await.is_ok()
            && self.load.validate_one(&self.harness, 0, node, 0, Level::Linearizable).await.is_ok()
    }
}
