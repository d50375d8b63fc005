//! `kindred chaos scale`: grows a one-region cluster from three nodes and shrinks it again, under load.
//!
//! ```text
//!  Operator ──starts, decommissions──► three to nine node processes ◄──calls── workload, validators
//!                                                                                 └──history──► kindred-check
//! ```

mod outcome;
mod validators;

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::StreamExt as _;
use kindred_connect::RpcContext as _;
use kindred_launcher::cluster::convergence::BalanceWatch;
use kindred_launcher::cluster::{Cluster, Layout, Topology};
use kindred_launcher::failpoints::FailpointClients;
use kindred_process::output::duration;
use kindred_recorder::driver::Timing;
use kindred_wire::pb::admin::v1::NodeState;
use tokio::time::{sleep, timeout};

use self::outcome::{Outcome, Phase, RunRecord};
use self::validators::Validators;
use super::final_checks::verify_all;
use super::report::{longest_stall_ms, panics};
use super::world::World;
use super::{edge, workload};
use crate::harness::{Run, RunArgs, supervise};

const INITIAL_NODES: usize = 3;
const BALANCE_TIMEOUT: Duration = Duration::from_secs(300);
/// Bounds the whole run, in addition to three times `--hold`.
const TIMEOUT: Duration = Duration::from_secs(1_500);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const REGISTER_CONCURRENCY: usize = 16;
/// An attempt outlasts the 5 s for which a frontend waits for a read, so that the node decides whether it is answered.
/// Skipping a node costs no time, because most nodes are down for much of the run.
const TIMING: Timing = Timing { attempt: Duration::from_secs(6), skip: Duration::from_millis(1), ..Timing::DEFAULT };

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Number of nodes to grow to.
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u16).range(4..=16))]
    nodes: u16,
    /// Number of shards for accounts.
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u32).range(1..=64))]
    shards: u32,
    /// Number of concurrently active accounts.
    #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u16).range(1..=64))]
    accounts: u16,
    /// Accounts to register first, so that every shard has state to move. They are only validated.
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    idle_accounts: u16,
    /// Validations per second at each node, at most.
    #[arg(long, default_value_t = 40, value_name = "PER_SECOND",
          value_parser = clap::value_parser!(u32).range(1..=500))]
    rate: u32,
    /// How long the load continues on each balanced cluster.
    #[arg(long, default_value_t = 5, value_parser = kindred_process::duration::seconds_in::<u32>(1..=3600))]
    hold: u32,
    /// Seed for the clients' choices. Timing is not reproducible.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[command(flatten)]
    run: RunArgs,
}

pub(super) async fn run(args: &Args) -> anyhow::Result<()> {
    let run = Run::new(&args.run, "kindred-scale-")?;
    let mut record = RunRecord::default();
    let limit = TIMEOUT + Duration::from_secs(3 * u64::from(args.hold));
    record.error = supervise(limit, run_phases(args, &run, &mut record)).await?;
    record.report.close(&run, record.error.is_some());
    let outcome = Outcome::new(record, &kindred_check::read_file(&run.history)?);
    run.conclude(&outcome, Outcome::table, outcome.failure())
}

async fn run_phases(args: &Args, run: &Run<'_>, record: &mut RunRecord) -> anyhow::Result<()> {
    eprintln!("starting {INITIAL_NODES} nodes with {} shards in one region", args.shards);
    let layout = Layout::OneRegion { nodes: args.nodes.into(), started: INITIAL_NODES };
    let (mut cluster, _, harness) =
        run.start_with_layout(layout, args.shards, Topology::Loopback, None, TIMING).await?;
    let world = World::new(harness)?;
    register_idle_accounts(&world, args.idle_accounts).await?;
    let validators = Validators::new(&world);
    let mut follower = edge::follower(&world);
    let watch = BalanceWatch::new(cluster.operator()?);
    let hold = Duration::from_secs(args.hold.into());
    let phases = &mut record.phases;
    let mut operator = Operator { cluster: &mut cluster, world: &world, validators: &validators, watch, hold, phases };
    let scaling = async {
        let result = operator.run().await;
        world.end();
        result
    };
    let clients = workload::run_without_validations(&world, args.accounts.into(), args.seed);
    let under_load =
        async { tokio::join!(scaling, clients, validators.run(args.rate, args.seed), longest_stall_ms(&world)) };
    let (scaled, (), (), stall_ms) = edge::while_following(&mut follower, under_load).await;
    (record.report.stood_still_ms, record.validations) = (stall_ms, validators.tally());
    let verify = async {
        scaled?;
        eprintln!("verifying {} sessions", world.session_count());
        let remaining = cluster.nodes[..INITIAL_NODES].iter().map(|node| (&*node.name, &*node.gateway));
        verify_all(&world, &FailpointClients::new(&cluster.net, remaining)?).await
    };
    let verified = edge::while_following(&mut follower, verify).await;
    (record.sessions, record.watch_gaps) = (world.session_count(), world.gaps.take());
    record.report.panics = panics(&cluster);
    world.shut_down(&mut cluster)?;
    verified
}

async fn register_idle_accounts(world: &World, count: u16) -> anyhow::Result<()> {
    let register = async |number: u16| world.register(&format!("idle.{number}"), 0).await.is_some();
    let results: Vec<_> =
        futures::stream::iter(0..count).map(register).buffer_unordered(REGISTER_CONCURRENCY).collect().await;
    let failed = results.iter().filter(|is_registered| !**is_registered).count();
    ensure!(failed == 0, "{failed} of {count} accounts could not be registered before the load began");
    Ok(())
}

/// Changes the number of nodes as an operator would.
struct Operator<'a> {
    cluster: &'a mut Cluster,
    world: &'a World,
    validators: &'a Validators<'a>,
    watch: BalanceWatch,
    hold: Duration,
    phases: &'a mut Vec<Phase>,
}

impl Operator<'_> {
    async fn run(&mut self) -> anyhow::Result<()> {
        let added = INITIAL_NODES..self.cluster.nodes.len();
        let operator = self.cluster.operator()?;
        self.phase("start", INITIAL_NODES, 0..0).await?;

        self.cluster.nodes[added.clone()].iter_mut().try_for_each(|node| node.spawn())?;
        self.phase("grow", added.end, added.clone()).await?;

        for node in added.clone() {
            self.validators.set_leaving(node);
            let name = &self.cluster.nodes[node].name;
            operator.set_node_state(name, NodeState::Leaving).await.rpc_context("decommission a node")?;
        }
        self.phase("shrink", INITIAL_NODES, 0..0).await
    }

    /// Waits until the cluster is balanced on `nodes` nodes, and lets the load continue on it. Each of the `joining`
    /// nodes gets calls as soon as it is ready, and a leaving one until it is decommissioned.
    async fn phase(&mut self, name: &'static str, nodes: usize, joining: Range<usize>) -> anyhow::Result<()> {
        let world = self.world;
        let cluster = &*self.cluster;
        let sessions = world.session_count();
        let validations = self.validators.tally().total;
        let admit = async |node: usize| {
            let process = &cluster.nodes[node];
            let ready = async {
                while process.health(cluster.net.clone()).await.is_err() {
                    sleep(POLL_INTERVAL).await;
                }
            };
            let ready = timeout(BALANCE_TIMEOUT, ready).await;
            ready.map(|()| world.set_up(node, true)).with_context(|| format!("node {} is not ready", process.name))
        };
        let admitted = futures::future::try_join_all(joining.map(admit));
        let (convergence, _) = tokio::try_join!(self.watch.wait(nodes, BALANCE_TIMEOUT), admitted)?;
        let took = duration(convergence.duration_ms);
        let moved = convergence.replicas_moved;
        eprintln!("{name}: balanced on {nodes} nodes after {took}; {moved} new replicas");
        for (node, process) in self.cluster.nodes.iter_mut().enumerate() {
            if node >= nodes {
                world.set_up(node, false);
                process.kill();
            } else {
                ensure!(process.is_running(), "node {} has exited", process.name);
            }
        }
        sleep(self.hold).await;
        let sessions = world.session_count() - sessions;
        let validations = self.validators.tally().total - validations;
        self.phases.push(Phase { name, nodes, sessions, validations, convergence });
        Ok(())
    }
}
