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

use std::path::{Path, PathBuf};
use std::time::Duration;

use kindred_check::Recorder;
use kindred_cli::cluster::{Cluster, Ground, Options, REGIONS};
use kindred_cli::output::{self, Exit, Output, exit};
use kindred_cli::points::Doors;
use kindred_cli::process::interrupted;
use kindred_core::map::ShardMap;
use tokio::time::{Instant, timeout};

use self::apart::Apart;
use self::life::{Life, Verdicts};
use self::loss::{Lost, Taker};
use self::outcome::{Outcome, Played};
use super::settle::ask_all;
use super::world::World;
use super::{empty, panics, stood_still};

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
    /// Write every call and answer here, as JSON lines (docs/history.md).
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
    /// Keep the nodes' data and logs here; must be empty. Without it they are gone after a run that succeeds.
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Log filter of the nodes.
    #[arg(long, default_value = "warn,openraft=error")]
    log: String,
    /// No TLS between the nodes, nor to them.
    #[arg(long)]
    plaintext: bool,
    /// How to print; json is one line.
    #[arg(long, value_enum, default_value_t)]
    output: Output,
}

/// How far it came.
#[derive(Default)]
struct Course {
    losses: Vec<Lost>,
    verdicts: Verdicts,
    packets: (u64, u64),
    stood_still_ms: u64,
    panics: Vec<String>,
}

/// Loses regions, then lets the history be judged. Fails on any violation, on any session that was not found valid, and if links wait too long.
pub(super) async fn run(args: &Args) -> anyhow::Result<()> {
    let temporary = match &args.data {
        Some(data) => empty(data).map(|()| None)?,
        None => Some(tempfile::Builder::new().prefix("kindred-regions-").tempdir()?),
    };
    let root = args.data.clone().or_else(|| temporary.as_ref().map(|dir| dir.path().to_owned())).unwrap_or_default();
    let history = args.history.clone().unwrap_or_else(|| root.join("history.jsonl"));
    let &[first, second, third] = args.delays.as_slice() else {
        return Err(Exit::error(exit::USAGE, "--delays: give three numbers"));
    };
    let delays_ms = [first, second, third];
    // Before anything else: without them there is nothing to see.
    let apart = Apart::make(delays_ms.map(Duration::from_millis))?;
    let started = Instant::now();
    let now_us = move || u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX);
    let recorder = Recorder::to_file(&history, now_us)?;
    let mut course = Course::default();
    let told = tokio::select! {
        biased;
        () = interrupted() => None,
        told = timeout(
            ENDS_WITHIN + EACH_WITHIN.saturating_mul(args.losses),
            play(args, &root, &apart, recorder, &mut course),
        ) => Some(told.unwrap_or_else(|_| Err(anyhow::anyhow!("it did not come to an end; the nodes are stopped")))),
    };
    course.packets = (apart.sea.carried_least(), apart.sea.lost());
    drop(apart);
    let Some(told) = told else { return Err(Exit::error(exit::FAILED, "interrupted; the nodes are stopped")) };
    let error = told.err().map(|error| format!("{error:#}"));
    let Course { losses, verdicts, packets, stood_still_ms, panics } = course;
    let played = Played {
        wanted: args.losses as usize,
        delays_ms,
        losses,
        verdicts,
        packets,
        stood_still_ms,
        duration: started.elapsed(),
        panics,
        history: (args.history.is_some() || args.data.is_some() || error.is_some()).then_some(history.as_path()),
        error,
    };
    let outcome = Outcome::new(played, &kindred_check::read_file(&history)?);
    match args.output {
        Output::Json => output::json(&outcome)?,
        Output::Table => print!("{}", outcome.table()),
    }
    let Some(complaint) = outcome.complaint() else { return Ok(()) };
    if let Some(temporary) = temporary {
        let _ = temporary.keep();
    }
    let (history, root) = (history.display(), root.display());
    Err(Exit::error(exit::FAILED, format!("{complaint}\n  history: {history}\n  node logs: {root}/*/node.log")))
}

/// Starts a node in each region, takes regions away while life goes on, and asks about everybody at the end.
async fn play(args: &Args, root: &Path, apart: &Apart, recorder: Recorder, course: &mut Course) -> anyhow::Result<()> {
    let env = kindred_client::env::real();
    let options = Options {
        binary: kindred_cli::process::server_binary()?,
        data: Some(root.to_owned()),
        points: true,
        log: args.log.clone(),
        shards_per_region: 1,
        snapshot_every_entries: None,
        is_plaintext: args.plaintext,
        worker_threads: 1,
        ground: Ground::Apart(apart.sites.clone()),
    };
    eprintln!("starting three nodes in three regions that are far apart");
    let mut cluster = Cluster::start(options, &env).await?;
    let net = cluster.net.clone();
    let nodes: Vec<_> = cluster.nodes.iter().map(|n| (n.name.clone(), n.gateway.clone())).collect();
    let doors = Doors::new(&net, nodes.iter().map(|(name, gateway)| (name.as_str(), gateway.as_str())))?;
    let world = World::new(recorder, env, ShardMap::fixed(&REGIONS.map(String::from), 1), (&net, &nodes)).await?;
    let life = Life::begin(&world).await?;
    let taking = async {
        let mut taker = Taker { world: &world, life: &life, cluster: &mut cluster, doors: &doors, sea: &apart.sea };
        let taken = take(&mut taker, args.losses as usize, &mut course.losses).await;
        world.end();
        taken
    };
    let (taken, (), stood_still_ms) = tokio::join!(taking, life.run(), stood_still(&world));
    (course.stood_still_ms, course.verdicts) = (stood_still_ms, life.verdicts());
    let settled = match taken {
        Ok(()) => {
            eprintln!("asking about {} sessions", world.known_count());
            ask_all(&world, &doors).await
        }
        Err(error) => Err(error),
    };
    course.panics = panics(cluster.nodes.iter().map(|node| node.dir.join("node.log")));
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
