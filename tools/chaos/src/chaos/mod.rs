//! `kindred chaos`: kills and freezes nodes under load, at random moments and at the pairing saga's failpoints, then
//! checks the client history. `chaos regions` takes out whole regions instead, `chaos upgrade` changes binaries,
//! `chaos scale` adds and removes nodes, `chaos events` checks the delivery of events, and `chaos load` runs only the
//! workload, against an existing cluster.
//!
//! ```text
//!  plan ──► injector ──SIGKILL, SIGSTOP──► three node processes ◄──calls── workload
//!                                                                             └──history──► kindred-check ──► outcome
//! ```

mod edge;
mod events;
mod failpoint_kill;
mod final_checks;
mod injector;
mod load;
mod outcome;
mod plan;
mod progress;
mod regions;
mod report;
mod scale;
mod upgrade;
mod workload;
mod world;

use std::collections::BTreeMap;
use std::time::Duration;

use kindred_launcher::cluster::Topology;
use kindred_launcher::failpoints::FailpointClients;
use kindred_recorder::driver::Timing;

use self::injector::Injector;
use self::outcome::{Outcome, RunRecord, RunStats};
use self::plan::{KILLS_PER_DECK, Plan};
use self::progress::Progress;
use self::report::{longest_stall_ms, panics};
use self::world::World;
use crate::harness::{Run, RunArgs, millis, supervise};

/// Log entries between snapshots; few enough that snapshots and log purges overlap with the faults.
const SNAPSHOT_EVERY_ENTRIES: u64 = 500;
/// How long the workload continues after the last fault.
const COOLDOWN: Duration = Duration::from_secs(2);
/// A run times out after this much time per kill, plus [`BASE_TIMEOUT`].
const TIMEOUT_PER_KILL: Duration = Duration::from_secs(12);
const BASE_TIMEOUT: Duration = Duration::from_secs(240);

/// Kill the nodes of a local cluster repeatedly under load, then check the client history.
#[derive(Debug, clap::Parser)]
#[command(name = "chaos", bin_name = "kindred chaos", max_term_width = 110)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Args {
    #[command(subcommand)]
    what: Option<Mode>,
    /// Number of processes to kill. Freezes (SIGSTOP) do not count. Every run injects each kind of fault at least once;
    /// the minimum is 24.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(KILLS_PER_DECK..=1_000_000))]
    kills: u64,
    /// Seed for the fault sequence and the clients' choices. Timing is not reproducible.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of concurrently active accounts.
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u16).range(1..=64))]
    accounts: u16,
    #[command(flatten)]
    run: RunArgs,
}

#[derive(Debug, clap::Subcommand)]
enum Mode {
    /// Take out one of three distant regions repeatedly, and measure link delays and validation failures elsewhere.
    ///
    /// Requires root and the `ip` command (iproute2).
    ///
    /// Exit codes: 0 passed; 1 a guarantee was violated or clients waited too long; 2 invalid arguments, or network
    /// namespaces are unavailable.
    Regions(regions::Args),
    /// Upgrade a cluster of the last release node by node under load, roll it back, upgrade it again and finalize.
    Upgrade(upgrade::Args),
    /// Grow a cluster from three nodes to nine and back under load, while every node validates sessions.
    ///
    /// Exit codes: 0 passed; 1 a guarantee was violated, a validation got no verdict, or the cluster did not balance;
    /// 2 invalid arguments.
    Scale(scale::Args),
    /// Link and unlink devices while nodes are killed, and check that no event is lost.
    ///
    /// One consumer is a webhook endpoint that is down for a while. The other resumes the event stream at each node in
    /// turn. Both must get the event of every acknowledged change, and no account's sequence numbers may have a gap.
    ///
    /// Exit codes: 0 passed; 1 an event is missing or the run failed; 2 invalid arguments.
    Events(events::Args),
    /// Run the recorded workload against an existing cluster until told to stop, then check the client history.
    ///
    /// It registers accounts named load-* and leaves them behind, so use a test cluster. It prints {"done":"start"}
    /// once faults may begin, and stops at the line `stop` on standard input, at the end of the input or at a signal.
    /// Before it stops, it continues briefly, so that every kind of operation can succeed. The last line of output is
    /// the result, as JSON.
    ///
    /// To span a restore or a disaster recovery, send `checkpoint` before the backup, `pause` before the disaster and
    /// `resume` after it, each after the previous one is acknowledged, and `stop` once the cluster is back.
    Load(load::Args),
}

pub fn main() -> std::process::ExitCode {
    kindred_process::run_tool(run(kindred_process::output::parse_args()))
}

async fn run(args: Args) -> anyhow::Result<()> {
    match &args.what {
        Some(Mode::Regions(regions)) => return regions::run(regions).await,
        Some(Mode::Upgrade(upgrade)) => return upgrade::run(upgrade).await,
        Some(Mode::Scale(scale)) => return Box::pin(scale::run(scale)).await,
        Some(Mode::Events(events)) => return Box::pin(events::run(events)).await,
        Some(Mode::Load(load)) => return Box::pin(load::run(load)).await,
        None => {}
    }
    let run = Run::new(&args.run, "kindred-chaos-")?;
    let progress = Progress::new(args.kills);
    let mut stats = RunStats::default();
    let limit = BASE_TIMEOUT + TIMEOUT_PER_KILL.saturating_mul(u32::try_from(args.kills).unwrap_or(u32::MAX));
    let error = supervise(limit, run_faults(&args, &run, &progress, &mut stats)).await;
    progress.clear();
    let error = error?;
    progress.print("checking the history");
    stats.report.close(&run, error.is_some());
    let record = RunRecord { seed: args.seed, kills_wanted: args.kills, stats: &stats, error };
    let outcome = Outcome::new(record, &kindred_check::read_file(&run.history)?);
    run.conclude(&outcome, Outcome::table, outcome.failure())
}

async fn run_faults(args: &Args, run: &Run<'_>, progress: &Progress, stats: &mut RunStats) -> anyhow::Result<()> {
    progress.print("starting three nodes in three regions");
    let (mut cluster, failpoints, harness) =
        run.start(Topology::Loopback, Some(SNAPSHOT_EVERY_ENTRIES), Timing::DEFAULT).await?;
    let world = World::new(harness)?;
    let terms_before = terms(&failpoints).await;
    let mut injector = Injector::new(&world, &mut cluster, failpoints, args.seed);
    let started = tokio::time::Instant::now();
    progress.print(&format!("{} kills, seed {}", args.kills, args.seed));
    let injecting = async {
        let injected = injector.run(args.kills, &mut Plan::new(args.seed), &mut stats.tallies, progress).await;
        tokio::time::sleep(COOLDOWN).await;
        world.end();
        injected
    };
    let clients = workload::run(&world, usize::from(args.accounts), args.seed);
    let fault_phase = async { tokio::join!(injecting, clients, longest_stall_ms(&world)) };
    let mut follower = edge::follower(&world);
    let (injected, (), stall_ms) = edge::while_following(&mut follower, fault_phase).await;
    stats.report.stood_still_ms = stall_ms;
    stats.fault_phase_ms = millis(started.elapsed());
    let verified = match injected {
        Ok(()) => {
            progress.print(&format!("fault phase finished; verifying {} sessions", world.session_count()));
            edge::while_following(&mut follower, final_checks::verify_after_power_loss(&mut injector)).await
        }
        Err(error) => Err(error),
    };
    stats.terms = terms(&injector.failpoints).await.saturating_sub(terms_before);
    (stats.gaps, stats.accounts) = (world.gaps.take(), world.accounts.borrow().len() as u64);
    stats.report.panics = panics(&cluster);
    world.shut_down(&mut cluster)?;
    verified
}

/// The sum of every shard's highest Raft term. Each leader change increases it.
async fn terms(failpoints: &FailpointClients) -> u64 {
    let mut highest: BTreeMap<u32, u64> = BTreeMap::new();
    for shard in failpoints.status().await.into_iter().flatten().flatten() {
        let term = highest.entry(shard.shard).or_default();
        *term = (*term).max(shard.term);
    }
    highest.values().sum()
}

#[test]
fn references_are_current() {
    kindred_references::commands::check_tool::<Args>("chaos");
}
