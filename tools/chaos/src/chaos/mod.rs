//! `kindred chaos`: kills and freezes nodes under load, at random moments and at the pairing saga's failpoints, then
//! checks the client history. `chaos regions` takes out whole regions instead.
//!
//! ```text
//!  plan ──► injector ──SIGKILL, SIGSTOP──► three node processes ◄──calls── workload
//!                                                                             └──history──► kindred-check ──► outcome
//! ```

mod edge;
mod held;
mod life;
mod outcome;
mod plan;
mod regions;
mod report;
mod screen;
mod settle;
mod strike;
mod world;

use std::collections::BTreeMap;
use std::time::Duration;

use kindred_cli::cluster::{Cluster, Ground};
use kindred_cli::output::{self, Output};
use kindred_cli::points::Doors;
use kindred_recorder::driver::Timing;

use self::outcome::{Outcome, Played};
use self::plan::{Fault, KILLS_OF_A_DECK, Plan};
use self::report::Report;
use self::screen::Screen;
use self::strike::{Striker, Tally};
use self::world::World;
use crate::harness::{Run, RunArgs, supervise};

/// Low enough that snapshots and log purges overlap with the faults.
const SNAPSHOT_EVERY_ENTRIES: u64 = 500;
/// How long the workload continues after the last fault.
const CALM_AT_LAST: Duration = Duration::from_secs(2);
/// A run times out after this much time per kill, plus [`BASE_TIMEOUT`].
const EACH_KILL_WITHIN: Duration = Duration::from_secs(12);
const ENDS_WITHIN: Duration = Duration::from_secs(240);

/// How many panic lines are reported.
const PANICS_MAX: usize = 20;

/// Kill the nodes of a local cluster repeatedly under load, then check the client history.
#[derive(Debug, clap::Parser)]
#[command(name = "chaos", bin_name = "kindred chaos", max_term_width = 110)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Args {
    #[command(subcommand)]
    what: Option<What>,
    /// Number of processes to kill. Freezes (SIGSTOP) do not count. Every run injects each kind of fault at least once;
    /// the minimum is 24.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(KILLS_OF_A_DECK..=1_000_000))]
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
enum What {
    /// Take out one of three distant regions repeatedly, and measure link delays and validation failures elsewhere.
    ///
    /// Requires root and the `ip` command (iproute2).
    ///
    /// Exit codes: 0 passed; 1 a guarantee was violated or clients waited too long; 2 invalid arguments, or network
    /// namespaces are unavailable.
    Regions(regions::Args),
}

/// What a run has measured so far. It is reported even if the run aborts.
#[derive(Default)]
struct Course {
    tallies: BTreeMap<Fault, Tally>,
    storm_ms: u64,
    gaps: Vec<String>,
    report: Report,
    terms: u64,
    accounts: u64,
}

/// Entry point of `kindred-chaos`.
pub fn main() -> std::process::ExitCode {
    kindred_cli::process::run_tool(run(clap::Parser::parse()))
}

/// Injects the faults and checks the history. Fails on any violation, or if the run covered too little.
async fn run(args: Args) -> anyhow::Result<()> {
    if let Some(What::Regions(regions)) = &args.what {
        return regions::run(regions).await;
    }
    let run = Run::new(&args.run, "kindred-chaos-")?;
    let (screen, mut course) = (Screen::new(args.kills), Course::default());
    let limit = ENDS_WITHIN + EACH_KILL_WITHIN.saturating_mul(u32::try_from(args.kills).unwrap_or(u32::MAX));
    let error = supervise(limit, storm(&args, &run, &screen, &mut course)).await;
    screen.clear();
    let error = error?;
    screen.say("checking the history");
    course.report.close(&run, error.is_some());
    let played = Played { seed: args.seed, kills_wanted: args.kills, course: &course, error };
    let outcome = Outcome::new(played, &kindred_check::read_file(&run.history)?);
    match args.run.output {
        Output::Json => output::json(&outcome)?,
        Output::Table => print!("{}", outcome.table()),
    }
    outcome.complaint().map_or(Ok(()), |reason| Err(run.fail(&reason)))
}

/// Starts the cluster, injects faults while the workload runs, then runs the final checks.
async fn storm(args: &Args, run: &Run<'_>, screen: &Screen, course: &mut Course) -> anyhow::Result<()> {
    screen.say("starting three nodes in three regions");
    let (mut cluster, doors, harness) = run.start(Ground::Here, Some(SNAPSHOT_EVERY_ENTRIES), Timing::DEFAULT).await?;
    let world = World::new(harness)?;
    let terms_before = terms(&doors).await;
    let mut striker = Striker::new(&world, &mut cluster, doors, args.seed);
    let began = tokio::time::Instant::now();
    screen.say(&format!("{} kills, seed {}", args.kills, args.seed));
    let striking = async {
        let struck = striker.run(args.kills, &mut Plan::new(args.seed), &mut course.tallies, screen).await;
        tokio::time::sleep(CALM_AT_LAST).await;
        world.end();
        struck
    };
    let living = life::run(&world, usize::from(args.accounts), args.seed);
    let storm = async { tokio::join!(striking, living, stood_still(&world)) };
    let mut follower = edge::follower(&world);
    let (struck, (), stood_still_ms) = edge::beside(&mut follower, storm).await;
    course.report.stood_still_ms = stood_still_ms;
    course.storm_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
    let settled = match struck {
        Ok(()) => {
            screen.say(&format!("fault phase finished; verifying {} sessions", world.session_count()));
            edge::beside(&mut follower, settle::settle(&mut striker)).await
        }
        Err(error) => Err(error),
    };
    course.terms = terms(&striker.doors).await.saturating_sub(terms_before);
    (course.gaps, course.accounts) = (world.gaps.take(), world.accounts.borrow().len() as u64);
    course.report.panics = panics(&cluster);
    // No graceful shutdown is needed: everything acknowledged is on disk.
    cluster.kill_all();
    world.recorder.finish()?;
    settled
}

/// Measures the longest stall of this process in ms, as caused by a busy machine or a slow disk under the history file.
/// It is a lower bound for any delay measured in the cluster.
async fn stood_still(world: &World) -> u64 {
    let (turn, mut longest) = (Duration::from_millis(50), Duration::ZERO);
    while !world.is_over() {
        let slept = tokio::time::Instant::now();
        tokio::time::sleep(turn).await;
        longest = longest.max(slept.elapsed().saturating_sub(turn));
    }
    u64::try_from(longest.as_millis()).unwrap_or(u64::MAX)
}

/// The sum of every shard's highest Raft term. Each leader change increases it.
async fn terms(doors: &Doors) -> u64 {
    let mut highest: BTreeMap<u32, u64> = BTreeMap::new();
    for shard in doors.status().await.into_iter().flatten().flatten() {
        let term = highest.entry(shard.shard).or_default();
        *term = (*term).max(shard.term);
    }
    highest.values().sum()
}

/// Returns the lines of the node logs that report a panic or a broken invariant.
fn panics(cluster: &Cluster) -> Vec<String> {
    let texts = cluster.nodes.iter().filter_map(|node| std::fs::read(node.dir.join("node.log")).ok());
    let lines = texts.flat_map(|text| {
        let text = String::from_utf8_lossy(&text);
        let found = text.lines().filter(|line| line.contains("panicked at") || line.contains("invariant was broken"));
        found.map(str::to_owned).collect::<Vec<_>>()
    });
    lines.take(PANICS_MAX).collect()
}
