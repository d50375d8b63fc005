//! `kindred bench compare`: runs the same workload against Kindred, etcd, PostgreSQL and Redis. The systems alternate
//! within one run, so background load affects all of them. Each has three processes on loopback and syncs a write
//! before acknowledging it.
//!
//! ```text
//!   start all ─► load data, restart etcd ─► rounds × concurrency × (link, read) × system ─► Kindred-only workloads
//!             ─► leader kills ─► 16 Raft groups ─► ratios
//! ```

mod etcd;
mod failover;
mod figures;
mod markdown;
mod postgres;
mod process;
mod redis;
mod report;
mod store;
mod targets;

use std::path::{Path, PathBuf};
use std::time::Duration;

use kindred_cli::output::{Exit, Output, exit};
use kindred_core::env::Env;
use kindred_wire::pb::session::v1::Level;
use tokio::time::Instant;

use self::etcd::Etcd;
use self::failover::Gaps;
use self::figures::{Figures, Point, Sample, System, Work};
use self::postgres::Postgres;
use self::redis::Redis;
use self::report::{Report, is_ours_alone};
use self::store::{Peer, Store};
use self::targets::{Calm, USUAL_IN_FLIGHT};
use super::args::{Local, Mix};
use super::drive::Pace;
use super::lab::{Lab, Measured, tell, terms_begun};
use super::prepare::Opened;
use super::schedule::{Arrivals, Schedule};
use super::validate::Popularity;
use super::watch::FanOut;

/// Gives 16 Raft groups: five in each of three regions, plus the directory shard.
const MANY_SHARDS_PER_REGION: u32 = 5;
/// Batch size multiplier with 16 groups, where only one ticket in five is in its account's shard.
const MANY_GROUPS_ROUND: u32 = 5;

/// The default mix of `kindred bench`.
const MIX: Mix = Mix { validate: 90, link: 5, list: 5 };
const ZIPF: f64 = 0.99;
/// Pairings per measurement.
const PAIRINGS: usize = 1_000;
const FAN_OUT: FanOut = FanOut { watchers: 100, accounts: 4, changes: 50 };

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Systems to compare with, comma separated.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [Other::Etcd, Other::Postgres, Other::Redis])]
    peers: Vec<Other>,
    /// Number of concurrent calls. Give several values for a sweep.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 16, 64, 256],
          value_parser = clap::value_parser!(u32).range(1..=1024))]
    in_flight: Vec<u32>,
    /// Samples per measurement point. The systems alternate.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Duration of each measurement. Kindred's link measurements instead make --round links.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=600))]
    seconds: u32,
    /// Number of leader kills for each of Kindred and etcd. 0 skips the failover test.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(0..=1000))]
    kills: u32,
    /// Writes per leader kill.
    #[arg(long, default_value_t = 4_000, value_parser = clap::value_parser!(u32).range(1000..=20_000))]
    kill_writes: u32,
    /// Skip the cluster with 16 Raft groups.
    #[arg(long)]
    one_group: bool,
    /// Also write the results to this file as Markdown.
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    #[command(flatten)]
    local: Local,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: Output,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Other {
    /// Three members.
    Etcd,
    /// A primary and two standbys, ANY 1 synchronous.
    Postgres,
    /// A master and two replicas, appendfsync always, WAIT 1.
    Redis,
}

/// Executable of each selected system.
struct Programs {
    etcd: Option<PathBuf>,
    postgres: Option<PathBuf>,
    redis: Option<PathBuf>,
}

/// The running systems other than Kindred.
struct Peers {
    etcd: Option<Peer<Etcd>>,
    postgres: Option<Peer<Postgres>>,
    redis: Option<Peer<Redis>>,
}

/// Runs the comparison and prints the report. Fails if any measurement was rejected.
pub(super) async fn run(args: &Args) -> anyhow::Result<()> {
    let programs = Programs::find(&args.peers)?;
    let env = kindred_client::env::real();
    let (mut figures, mut gaps) = (Figures::default(), Gaps::default());
    let calm = {
        // Declared before the servers so that it is dropped after them.
        let temporary = tempfile::Builder::new().prefix("kindred-peers-").tempdir()?;
        let dir = args.local.data.clone().map_or_else(|| temporary.path().to_owned(), |dir| dir.join("peers"));
        let is_used = std::fs::read_dir(&dir).is_ok_and(|mut entries| entries.next().is_some());
        if is_used {
            return Err(Exit::error(exit::USAGE, format!("{} is not empty; pass a different --data directory", dir.display())));
        }
        std::fs::create_dir_all(&dir)?;
        // PostgreSQL may run as another user, which must be able to traverse this directory.
        std::fs::set_permissions(&dir, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
        let mut lab = Lab::start(&env, &args.local, "one-group", 1, 1).await?;
        let mut peers = Peers::start(&programs, &dir, args.local.connections as usize).await?;
        lab.populate().await?;
        let (terms, began) = (lab.terms().await, Instant::now());
        for round in 1..=args.rounds {
            for in_flight in &args.in_flight {
                tell(&format!("round {round} of {}, {in_flight} in flight", args.rounds));
                take_turns(args, &lab, &mut peers, &mut figures, *in_flight as usize).await?;
            }
            tell(&format!("round {round} of {}, Kindred-only workloads", args.rounds));
            ours_alone(args, &lab, &mut figures).await?;
        }
        // The run so far had constant load and no faults, so no leader should have changed.
        let calm = Calm { lasted: began.elapsed(), terms_begun: terms_begun(&terms, &lab.terms().await) };
        kills(args, &mut lab, &mut peers, &mut gaps).await?;
        lab.cluster.kill_all();
        calm
    };
    if !args.one_group {
        many_groups(args, &env, &mut figures).await?;
    }
    let report = Report::new(args, &programs, &env, (figures, gaps, calm));
    report.print(args.output)?;
    if let Some(file) = &args.report {
        std::fs::write(file, markdown::text(&report))?;
        tell(&format!("wrote {}", file.display()));
    }
    match report.rejected() {
        0 => Ok(()),
        rejected => Err(Exit::error(exit::FAILED, format!("{rejected} measurements were rejected; see the reasons above"))),
    }
}

/// Measures links and reads once on each system.
async fn take_turns(
    args: &Args,
    lab: &Lab<'_>,
    peers: &mut Peers,
    figures: &mut Figures,
    in_flight: usize,
) -> anyhow::Result<()> {
    let span = Duration::from_secs(u64::from(args.seconds));
    let pace = Pace::Closed(in_flight);
    let popularity = Popularity { zipf: 0.0, seed: u64::from(args.rounds) };
    for work in [Work::Link, Work::LinkStream, Work::LinkShard, Work::Read, Work::ReadStream] {
        let before = lab.level().await?;
        let measured = match work {
            Work::LinkStream => lab.links_together(lab.round, &pace).await?,
            Work::LinkShard => lab.links_at_shard(lab.round, &pace).await?,
            Work::Read => lab.validations(Level::Linearizable, span, &pace, popularity).await?,
            Work::ReadStream => lab.streamed(span, &pace, popularity).await?,
            _ => lab.links(Opened::AtHome, lab.round, &pace).await?,
        };
        let check = lab.all_took_part(&before, work).await;
        note(figures, Point { work, in_flight, system: System::Kindred }, &measured, &check);
        if !is_ours_alone(work) {
            peers.take_turns(figures, work, in_flight, span).await?;
        }
    }
    Ok(())
}

/// Measures the mixed workload, pairings, watch fan-out and open-loop links.
async fn ours_alone(args: &Args, lab: &Lab<'_>, figures: &mut Figures) -> anyhow::Result<()> {
    let (span, pace) = (Duration::from_secs(u64::from(args.seconds)), Pace::Closed(USUAL_IN_FLIGHT));
    let at = |work| Point { work, in_flight: USUAL_IN_FLIGHT, system: System::Kindred };
    let half = figures.summary(at(Work::Link)).map_or(1_000.0, |summary| summary.per_second / 2.0);
    for work in [Work::Mixed, Work::Pairing, Work::Watch, Work::LinkOpen] {
        let before = lab.level().await?;
        let measured = match work {
            Work::Mixed => lab.mixed(MIX, span, &pace, Popularity { zipf: ZIPF, seed: 1 }).await?,
            Work::Pairing => lab.pairings(PAIRINGS, &pace).await?,
            Work::Watch => lab.fan_out(FAN_OUT).await?,
            _ => {
                let pace = Pace::Open(Schedule::new(Arrivals::Poisson, half, 1));
                lab.links(Opened::AtHome, lab.round, &pace).await?
            }
        };
        let check = lab.all_took_part(&before, work).await;
        note(figures, at(work), &measured, &check);
    }
    Ok(())
}

fn note(figures: &mut Figures, point: Point, measured: &Measured, check: &anyhow::Result<()>) {
    let sample = Sample::new(measured, check);
    let name = point.system.name();
    let rejected = sample.rejected.as_ref().map_or_else(String::new, |why| format!(", REJECTED: {why}"));
    tell(&format!(
        "  {name:<10} {:<45} {:>7.0}/s, p99 {:>6.1} ms{rejected}",
        point.work.name(point.system),
        sample.per_second,
        sample.p99_ms
    ));
    figures.add(point, sample);
}

/// Kills Kindred's leader and etcd's leader alternately.
async fn kills(args: &Args, lab: &mut Lab<'_>, peers: &mut Peers, gaps: &mut Gaps) -> anyhow::Result<()> {
    let Some(etcd) = &mut peers.etcd else { return Ok(()) };
    let writes = args.kill_writes as usize;
    let Gaps { ours_ms, etcd_ms, rejected } = gaps;
    for number in 1..=args.kills {
        Gaps::keep(ours_ms, rejected, failover::kill_ours(lab, writes).await);
        Gaps::keep(etcd_ms, rejected, failover::kill_etcd(etcd, writes).await);
        let last = |gaps: &[f64]| gaps.last().copied().unwrap_or(f64::NAN);
        let (ours, theirs) = (last(ours_ms), last(etcd_ms));
        tell(&format!("kill {number} of {}: write gap {ours:.0} ms for Kindred, {theirs:.0} ms for etcd", args.kills));
    }
    Ok(())
}

/// Measures links on a cluster with 16 Raft groups. The other systems must be stopped.
async fn many_groups(args: &Args, env: &Env, figures: &mut Figures) -> anyhow::Result<()> {
    tell("16 Raft groups");
    let mut lab = Lab::start(env, &args.local, "many-groups", 3, MANY_SHARDS_PER_REGION).await?;
    let pace = Pace::Closed(USUAL_IN_FLIGHT);
    for _ in 0..args.rounds {
        for work in [Work::LinkManyGroups, Work::LinkShardManyGroups] {
            let before = lab.level().await?;
            let round = args.local.round;
            let measured = if work == Work::LinkManyGroups {
                lab.links(Opened::AtHome, round as usize, &pace).await?
            } else {
                lab.round = (MANY_GROUPS_ROUND * round) as usize;
                lab.links_at_shard(lab.round, &pace).await?
            };
            let check = lab.all_took_part(&before, work).await;
            note(figures, Point { work, in_flight: USUAL_IN_FLIGHT, system: System::Kindred }, &measured, &check);
        }
    }
    lab.cluster.kill_all();
    Ok(())
}

impl Lab<'_> {
    /// Fails unless all nodes are running and all replicas applied the same entries. Read workloads write only ticks,
    /// so for them the replicas need only converge.
    async fn all_took_part(&self, before: &kindred_cli::points::Replicas, work: Work) -> anyhow::Result<()> {
        match work {
            Work::Read | Work::ReadStream => self.level().await.map(drop),
            _ => self.all_applied(before).await.map(drop),
        }
    }
}

impl Programs {
    /// Locates the selected systems. The error names the packages to install.
    fn find(peers: &[Other]) -> anyhow::Result<Self> {
        let mut missing = Vec::new();
        let mut wanted = |other: Other, name: &'static str, package: &'static str, more: &[PathBuf]| {
            let found = peers.contains(&other).then(|| process::find(name, more));
            if found == Some(None) {
                missing.push((name, package));
            }
            found.flatten()
        };
        let etcd = wanted(Other::Etcd, "etcd", "etcd-server", &[]);
        let postgres = wanted(Other::Postgres, "initdb", "postgresql", &postgres::directories());
        let redis = wanted(Other::Redis, "redis-server", "redis-server", &[]);
        // Resolve symlinks: the other PostgreSQL programs are beside the real `initdb`.
        let postgres = postgres.map(|program| std::fs::canonicalize(&program).unwrap_or(program));
        if missing.is_empty() { Ok(Self { etcd, postgres, redis }) } else { Err(process::missing(&missing)) }
    }
}

impl Peers {
    /// Starts each system and loads its records. etcd is restarted after loading.
    async fn start(programs: &Programs, dir: &Path, connections: usize) -> anyhow::Result<Self> {
        let mut peers = Self { etcd: None, postgres: None, redis: None };
        if let Some(program) = &programs.etcd {
            tell("starting etcd");
            let etcd = Etcd::start(program, &dir.join("etcd"), 3 * connections).await?;
            let mut peer = Peer::load(etcd).await?;
            peer.store.restart().await?;
            peers.etcd = Some(peer);
        }
        if let Some(bin) = programs.postgres.as_ref().and_then(|program| program.parent()) {
            tell("starting PostgreSQL");
            let postgres = Postgres::start(bin, &dir.join("postgres"), postgres::user()?).await?;
            peers.postgres = Some(Peer::load(postgres).await?);
        }
        if let Some(program) = &programs.redis {
            tell("starting Redis");
            peers.redis = Some(Peer::load(Redis::start(program, &dir.join("redis")).await?).await?);
        }
        Ok(peers)
    }

    /// Measures the workload once on each system.
    async fn take_turns(
        &mut self,
        figures: &mut Figures,
        work: Work,
        in_flight: usize,
        span: Duration,
    ) -> anyhow::Result<()> {
        let at = |system| Point { work, in_flight, system };
        turn(&mut self.etcd, figures, at(System::Etcd), span).await?;
        turn(&mut self.postgres, figures, at(System::Postgres), span).await?;
        turn(&mut self.redis, figures, at(System::Redis), span).await
    }
}

/// Measures one system once. If its health check then fails, the point is rejected and the system is dropped from the
/// rest of the run.
async fn turn(
    peer: &mut Option<Peer<impl Store>>,
    figures: &mut Figures,
    point: Point,
    span: Duration,
) -> anyhow::Result<()> {
    let Some(running) = peer else { return Ok(()) };
    let measured = match point.work {
        Work::Read => running.reads(point.in_flight, span).await?,
        _ => running.links(point.in_flight, span).await?,
    };
    let check = running.store.check().await;
    note(figures, point, &measured, &check);
    if check.is_err() {
        *peer = None;
    }
    Ok(())
}
