//! `kindred chaos regions`: three regions that are far apart lose one of them, again and again, while people link, unlink and are asked
//! about in all of them. What it costs is measured; the history is judged like any other.
//!
//! ```text
//!   taker ──SIGKILL──► node in a namespace ◄──VXLAN── sea (delays, losses) ──VXLAN──► node in another
//!     └──cuts──► sea          ▲ near                                             near ▲
//!                             └── households, gateways (life) ──history──► kindred-check ──► outcome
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

/// A run ends within this time for each loss, and [`ENDS_WITHIN`] besides, or fails.
const EACH_WITHIN: Duration = Duration::from_secs(90);
const ENDS_WITHIN: Duration = Duration::from_secs(300);

/// Flags of `chaos regions`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// How often a region is lost: each in turn, killed, cut off both ways, and one way. Of 12, each region in each way.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    losses: u32,
    /// What a packet takes from one region to another, ms: between the first and the second, the second and the third, the third and the first.
    #[arg(long, value_delimiter = ',', default_values_t = [40, 120, 80],
          value_parser = clap::value_parser!(u64).range(0..=500))]
    delays: Vec<u64>,
    #[command(flatten)]
    run: RunArgs,
}

/// Loses regions, then lets the history be judged. Fails on any violation, on any session that was not found valid, and if links wait too long.
pub(super) async fn run(args: &Args) -> anyhow::Result<()> {
    let &[first, second, third] = args.delays.as_slice() else {
        return Err(Exit::error(exit::USAGE, "--delays: give three numbers"));
    };
    let delays_ms = [first, second, third];
    // Before anything else: without them there is nothing to see.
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

/// Starts a node in each region, takes regions away while life goes on, and asks about everybody at the end.
async fn play(args: &Args, run: &Run<'_>, apart: &Apart, played: &mut Played) -> anyhow::Result<()> {
    eprintln!("starting three nodes in three regions that are far apart");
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
            eprintln!("asking about {} sessions", world.session_count());
            ask_all(&world, &doors).await
        }
        Err(error) => Err(error),
    };
    played.report.panics = panics(&cluster);
    // What is to be kept is on the disks.
    cluster.kill_all();
    world.recorder.finish()?;
    settled
}

async fn take(taker: &mut Taker<'_>, count: usize, losses: &mut Vec<Lost>) -> anyhow::Result<()> {
    for number in 0..count {
        let lost = taker.lose(number).await?;
        let (region, how, gap_ms) = (lost.region, lost.how.words(), lost.link_gap_ms.max(lost.unlink_gap_ms));
        eprintln!("{} of {count}: {region} was {how}; the others waited {gap_ms} ms at most", number + 1);
        losses.push(lost);
    }
    Ok(())
}
