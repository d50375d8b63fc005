//! `kindred chaos regions`: repeatedly takes out one of three distant regions while clients in all of them link, unlink
//! and validate. It measures the clients' delays and checks the history.
//!
//! ```text
//!  outage ──SIGKILL──► node in a namespace ◄──VXLAN── wan (delay, loss) ──VXLAN──► node in another
//!     └──cuts──► wan          ▲                                                    ▲
//!                             └──────────────────── workload ──────────────────────┘
//!                                                       └──history──► kindred-check ──► outcome
//! ```

mod apart;
mod life;
mod loss;
mod outcome;
mod sea;

use std::time::Duration;

use kindred_cli::cluster::Ground;
use kindred_cli::output::{self, Exit, Output, exit};
use kindred_recorder::driver::Timing;

use self::apart::Apart;
use self::life::Life;
use self::loss::{Lost, Taker};
use self::outcome::{Outcome, Played};
use super::settle::ask_all;
use super::world::World;
use super::{panics, stood_still};
use crate::harness::{Run, RunArgs, supervise};

/// A run times out after this much time per outage, plus [`BASE_TIMEOUT`].
const EACH_WITHIN: Duration = Duration::from_secs(90);
const ENDS_WITHIN: Duration = Duration::from_secs(300);

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Number of region outages. They cycle through the regions and through four kinds: killed, or cut off in both
    /// directions, inbound only or outbound only. 12 cover every combination.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    losses: u32,
    /// One-way delays in milliseconds between regions 1 and 2, 2 and 3, and 3 and 1.
    #[arg(long, value_delimiter = ',', default_values_t = [40, 120, 80],
          value_parser = clap::value_parser!(u64).range(0..=500))]
    delays: Vec<u64>,
    #[command(flatten)]
    run: RunArgs,
}

/// Runs the outages and checks the history. Fails on any violation, failed validation or excessive link delay.
pub(super) async fn run(args: &Args) -> anyhow::Result<()> {
    let &[first, second, third] = args.delays.as_slice() else {
        return Err(Exit::error(exit::USAGE, "--delays takes exactly three values, such as 40,120,80"));
    };
    let delays_ms = [first, second, third];
    // Done first, so that a machine without namespaces fails before any file is created.
    let apart = Apart::make(delays_ms.map(Duration::from_millis))?;
    let run = Run::new(&args.run, "kindred-regions-")?;
    let mut played = Played { wanted: args.losses as usize, delays_ms, ..Played::default() };
    let limit = ENDS_WITHIN + EACH_WITHIN.saturating_mul(args.losses);
    played.error = supervise(limit, play(args, &run, &apart, &mut played)).await?;
    played.packets = (apart.sea.carried_least(), apart.sea.lost());
    drop(apart);
    played.report.close(&run, played.error.is_some());
    let outcome = Outcome::new(played, &kindred_check::read_file(&run.history)?);
    match args.run.output {
        Output::Json => output::json(&outcome)?,
        Output::Table => print!("{}", outcome.table()),
    }
    outcome.complaint().map_or(Ok(()), |reason| Err(run.fail(&reason)))
}

/// Starts a node in each region, injects outages while the workload runs, then runs the final checks.
async fn play(args: &Args, run: &Run<'_>, apart: &Apart, played: &mut Played) -> anyhow::Result<()> {
    eprintln!("starting three nodes in three regions with emulated WAN delays");
    let (mut cluster, doors, harness) = run.start(Ground::Apart(apart.sites.clone()), None, Timing::DEFAULT).await?;
    let world = World::new(harness)?;
    let life = Life::begin(&world).await?;
    let taking = async {
        let mut taker = Taker { world: &world, life: &life, cluster: &mut cluster, doors: &doors, sea: &apart.sea };
        let taken = take(&mut taker, args.losses as usize, &mut played.losses).await;
        world.end();
        taken
    };
    let (taken, (), stood_still_ms) = tokio::join!(taking, life.run(), stood_still(&world));
    (played.report.stood_still_ms, played.verdicts) = (stood_still_ms, life.verdicts());
    let settled = match taken {
        Ok(()) => {
            eprintln!("verifying {} sessions", world.session_count());
            ask_all(&world, &doors).await
        }
        Err(error) => Err(error),
    };
    played.report.panics = panics(&cluster);
    // No graceful shutdown is needed: everything acknowledged is on disk.
    cluster.kill_all();
    world.recorder.finish()?;
    settled
}

async fn take(taker: &mut Taker<'_>, count: usize, losses: &mut Vec<Lost>) -> anyhow::Result<()> {
    for number in 0..count {
        let lost = taker.lose(number).await?;
        let (region, how, gap_ms) = (lost.region, lost.how.words(), lost.link_gap_ms.max(lost.unlink_gap_ms));
        eprintln!("outage {} of {count}: {region} was {how}; other regions waited up to {gap_ms} ms", number + 1);
        losses.push(lost);
    }
    Ok(())
}
