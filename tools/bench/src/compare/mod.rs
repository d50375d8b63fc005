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
mod markdown;
mod postgres;
mod process;
mod redis;
mod report;
mod results;
mod store;
mod targets;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use kindred_cli::failpoints::Replicas;
use kindred_cli::output::{Exit, Output};
use kindred_core::env::Env;
use kindred_wire::pb::session::v1::Level;
use tokio::time::Instant;

use self::etcd::Etcd;
use self::failover::Gaps;
use self::postgres::Postgres;
use self::redis::Redis;
use self::report::{Report, is_kindred_only};
use self::results::{Point, Results, Sample, System, Workload};
use self::store::{Peer, Store};
use self::targets::{DEFAULT_IN_FLIGHT, LeaderStability};

use crate::harness::fixtures::TicketOrigin;
use crate::harness::{ClusterArgs, Harness, Measurement, count_new_terms, print_status};
use crate::loadgen::driver::Pace;
use crate::loadgen::schedule::{Arrivals, Schedule};
use crate::workloads::validate::{KeyDistribution, Mix};
use crate::workloads::watch::FanOut;

/// Shards per region for the cluster with 16 Raft groups: five in each of three regions, plus the directory shard.
const MANY_SHARDS_PER_REGION: u32 = 5;
/// Batch size multiplier with 16 groups, where only one ticket in five is in its account's shard.
const MANY_GROUPS_BATCH_FACTOR: u32 = 5;

/// The default mix of `kindred bench`.
const MIX: Mix = Mix { validate: 90, link: 5, list: 5 };
const ZIPF: f64 = 0.99;
const PAIRINGS: usize = 1_000;
const FAN_OUT: FanOut = FanOut { watchers: 100, accounts: 4, changes: 50 };

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Systems to compare with, comma separated.
    #[arg(long, value_enum, value_delimiter = ',',
          default_values_t = [PeerSystem::Etcd, PeerSystem::Postgres, PeerSystem::Redis])]
    peers: Vec<PeerSystem>,
    /// Number of calls to keep in flight. Give several values, comma separated, to measure each.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 16, 64, 256],
          value_parser = clap::value_parser!(u32).range(1..=1024))]
    in_flight: Vec<u32>,
    /// How many times to repeat each measurement. The systems take turns.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Duration of each measurement. Kindred's link measurements instead run one batch of links; see --round.
    #[arg(long, default_value_t = 3, value_parser = kindred_cli::duration::seconds_in::<u32>(1..=600))]
    seconds: u32,
    /// Number of leader kills for each of Kindred and etcd. 0 skips the failover test.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(0..=1000))]
    kills: u32,
    /// Writes per leader kill.
    #[arg(long, default_value_t = 4_000, value_parser = clap::value_parser!(u32).range(1000..=20_000))]
    kill_writes: u32,
    /// Skip the measurements on a second Kindred cluster with 16 Raft groups.
    #[arg(long)]
    one_group: bool,
    /// Also write the results to this file as Markdown.
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    #[command(flatten)]
    local: ClusterArgs,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: Output,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum PeerSystem {
    /// An etcd cluster of three members.
    Etcd,
    /// A PostgreSQL primary and two standbys. Each commit waits for one standby.
    Postgres,
    /// A Redis master and two replicas. Each write is synced to disk and waits for one replica.
    Redis,
}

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

pub(super) async fn run(args: &Args) -> anyhow::Result<()> {
    let programs = Programs::find(&args.peers)?;
    let env = kindred_client::env::real();
    let (mut results, mut gaps) = (Results::default(), Gaps::default());
    let stability = {
        // Declared before the servers so that it is dropped after them.
        let temporary = tempfile::Builder::new().prefix("kindred-peers-").tempdir()?;
        let dir = args.local.data.clone().map_or_else(|| temporary.path().to_owned(), |dir| dir.join("peers"));
        let is_used = std::fs::read_dir(&dir).is_ok_and(|mut entries| entries.next().is_some());
        if is_used {
            return Err(Exit::usage(format!("{} is not empty; pass a different --data directory", dir.display())));
        }
        std::fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
        // PostgreSQL may run as another user, which must be able to traverse this directory.
        std::fs::set_permissions(&dir, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
        let mut harness = Harness::start(&env, &args.local, "one-group", 1, 1).await?;
        let mut peers = Peers::start(&programs, &dir, args.local.connections as usize).await?;
        harness.populate().await?;
        let (terms, started) = (harness.terms().await, Instant::now());
        for round in 1..=args.rounds {
            for in_flight in &args.in_flight {
                print_status(&format!("round {round} of {}, {in_flight} in flight", args.rounds));
                measure_all(args, &harness, &mut peers, &mut results, *in_flight as usize).await?;
            }
            print_status(&format!("round {round} of {}, Kindred-only workloads", args.rounds));
            measure_kindred_only(args, &harness, &mut results).await?;
        }
        // The run so far had constant load and no faults, so no leader should have changed.
        let stability =
            LeaderStability { duration: started.elapsed(), new_terms: count_new_terms(&terms, &harness.terms().await) };
        measure_failovers(args, &mut harness, &mut peers, &mut gaps).await?;
        harness.cluster.kill_all();
        stability
    };
    if !args.one_group {
        measure_many_groups(args, &env, &mut results).await?;
    }
    let report = Report::new(args, &programs, &env, (results, gaps, stability));
    report.print(args.output)?;
    if let Some(file) = &args.report {
        std::fs::write(file, markdown::render(&report)).with_context(|| format!("write {}", file.display()))?;
        print_status(&format!("wrote {}", file.display()));
    }
    match report.rejected() {
        0 => Ok(()),
        rejected => Err(Exit::failed(format!("{rejected} measurements were rejected; see the reasons above"))),
    }
}

async fn measure_all(
    args: &Args,
    harness: &Harness<'_>,
    peers: &mut Peers,
    results: &mut Results,
    in_flight: usize,
) -> anyhow::Result<()> {
    let duration = Duration::from_secs(u64::from(args.seconds));
    let pace = Pace::Closed(in_flight);
    let popularity = KeyDistribution { zipf: 0.0, seed: u64::from(args.rounds) };
    for workload in [Workload::Link, Workload::LinkStream, Workload::LinkShard, Workload::Read, Workload::ReadStream] {
        let before = harness.wait_caught_up().await?;
        let measurement = match workload {
            Workload::LinkStream => harness.batched_links(harness.batch_size, &pace).await?,
            Workload::LinkShard => harness.shard_links(harness.batch_size, &pace).await?,
            Workload::Read => harness.validations(Level::Linearizable, duration, &pace, popularity).await?,
            Workload::ReadStream => harness.streamed_validations(duration, &pace, popularity).await?,
            _ => harness.links(TicketOrigin::HomeRegion, harness.batch_size, &pace).await?,
        };
        let check = harness.check_replicas(&before, workload).await;
        record_sample(results, Point { workload, in_flight, system: System::Kindred }, &measurement, &check);
        if !is_kindred_only(workload) {
            let at = |system| Point { workload, in_flight, system };
            measure_peer(&mut peers.etcd, results, at(System::Etcd), duration).await?;
            measure_peer(&mut peers.postgres, results, at(System::Postgres), duration).await?;
            measure_peer(&mut peers.redis, results, at(System::Redis), duration).await?;
        }
    }
    Ok(())
}

async fn measure_kindred_only(args: &Args, harness: &Harness<'_>, results: &mut Results) -> anyhow::Result<()> {
    let (duration, pace) = (Duration::from_secs(u64::from(args.seconds)), Pace::Closed(DEFAULT_IN_FLIGHT));
    let at = |workload| Point { workload, in_flight: DEFAULT_IN_FLIGHT, system: System::Kindred };
    let half = results.summary(at(Workload::Link)).map_or(1_000.0, |summary| summary.per_second / 2.0);
    for workload in [Workload::Mixed, Workload::Pairing, Workload::Watch, Workload::LinkOpen] {
        let before = harness.wait_caught_up().await?;
        let measurement = match workload {
            Workload::Mixed => harness.mixed(MIX, duration, &pace, KeyDistribution { zipf: ZIPF, seed: 1 }).await?,
            Workload::Pairing => harness.pairings(PAIRINGS, &pace).await?,
            Workload::Watch => harness.fan_out(FAN_OUT).await?,
            _ => {
                let pace = Pace::Open(Schedule::new(Arrivals::Poisson, half, 1));
                harness.links(TicketOrigin::HomeRegion, harness.batch_size, &pace).await?
            }
        };
        let check = harness.check_replicas(&before, workload).await;
        record_sample(results, at(workload), &measurement, &check);
    }
    Ok(())
}

fn record_sample(results: &mut Results, point: Point, measurement: &Measurement, check: &anyhow::Result<()>) {
    let sample = Sample::new(measurement, check);
    let name = point.system.name();
    let rejected = sample.rejected.as_ref().map_or_else(String::new, |reason| format!(", REJECTED: {reason}"));
    print_status(&format!(
        "  {name:<10} {:<45} {:>7.0}/s, p99 {:>6.1} ms{rejected}",
        point.workload.name(point.system),
        sample.per_second,
        sample.p99_ms
    ));
    results.add(point, sample);
}

async fn measure_failovers(
    args: &Args,
    harness: &mut Harness<'_>,
    peers: &mut Peers,
    gaps: &mut Gaps,
) -> anyhow::Result<()> {
    let Some(etcd) = &mut peers.etcd else { return Ok(()) };
    let writes = args.kill_writes as usize;
    let Gaps { kindred_ms, etcd_ms, rejected } = gaps;
    for number in 1..=args.kills {
        Gaps::record(kindred_ms, rejected, failover::kill_kindred(harness, writes).await);
        Gaps::record(etcd_ms, rejected, failover::kill_etcd(etcd, writes).await);
        let last = |gaps: &[f64]| gaps.last().copied().unwrap_or(f64::NAN);
        let (kindred_gap, etcd_gap) = (last(kindred_ms), last(etcd_ms));
        print_status(&format!(
            "kill {number} of {}: write gap {kindred_gap:.0} ms for Kindred, {etcd_gap:.0} ms for etcd",
            args.kills
        ));
    }
    Ok(())
}

/// Measures links on a cluster with 16 Raft groups. The other systems must be stopped.
async fn measure_many_groups(args: &Args, env: &Env, results: &mut Results) -> anyhow::Result<()> {
    print_status("16 Raft groups");
    let mut harness = Harness::start(env, &args.local, "many-groups", 3, MANY_SHARDS_PER_REGION).await?;
    let pace = Pace::Closed(DEFAULT_IN_FLIGHT);
    for _ in 0..args.rounds {
        for workload in [Workload::LinkManyGroups, Workload::LinkShardManyGroups] {
            let before = harness.wait_caught_up().await?;
            let round = args.local.round;
            let measurement = if workload == Workload::LinkManyGroups {
                harness.links(TicketOrigin::HomeRegion, round as usize, &pace).await?
            } else {
                harness.batch_size = (MANY_GROUPS_BATCH_FACTOR * round) as usize;
                harness.shard_links(harness.batch_size, &pace).await?
            };
            let check = harness.check_replicas(&before, workload).await;
            let point = Point { workload, in_flight: DEFAULT_IN_FLIGHT, system: System::Kindred };
            record_sample(results, point, &measurement, &check);
        }
    }
    harness.cluster.kill_all();
    Ok(())
}

impl Harness<'_> {
    /// Fails unless all nodes are running and all replicas applied the same entries. Read workloads write only ticks,
    /// so for them the replicas need only converge.
    async fn check_replicas(&self, before: &Replicas, workload: Workload) -> anyhow::Result<()> {
        match workload {
            Workload::Read | Workload::ReadStream => self.wait_caught_up().await.map(drop),
            _ => self.check_all_applied(before).await.map(drop),
        }
    }
}

impl Programs {
    /// Locates the selected systems. The error names the packages to install.
    fn find(peers: &[PeerSystem]) -> anyhow::Result<Self> {
        let mut missing = Vec::new();
        let mut locate = |system: PeerSystem, name: &'static str, package: &'static str, extra_dirs: &[PathBuf]| {
            let found = peers.contains(&system).then(|| process::find(name, extra_dirs));
            if found == Some(None) {
                missing.push((name, package));
            }
            found.flatten()
        };
        let etcd = locate(PeerSystem::Etcd, "etcd", "etcd-server", &[]);
        let postgres = locate(PeerSystem::Postgres, "initdb", "postgresql", &postgres::bin_directories());
        let redis = locate(PeerSystem::Redis, "redis-server", "redis-server", &[]);
        // Resolve symlinks: the other PostgreSQL programs are beside the real `initdb`.
        let postgres = postgres.map(|program| std::fs::canonicalize(&program).unwrap_or(program));
        if missing.is_empty() {
            Ok(Self { etcd, postgres, redis })
        } else {
            Err(process::missing_programs_error(&missing))
        }
    }
}

impl Peers {
    async fn start(programs: &Programs, dir: &Path, connections: usize) -> anyhow::Result<Self> {
        let mut peers = Self { etcd: None, postgres: None, redis: None };
        if let Some(program) = &programs.etcd {
            print_status("starting etcd");
            let etcd = Etcd::start(program, &dir.join("etcd"), 3 * connections).await?;
            let mut peer = Peer::load(etcd).await?;
            peer.store.restart().await?;
            peers.etcd = Some(peer);
        }
        if let Some(bin) = programs.postgres.as_ref().and_then(|program| program.parent()) {
            print_status("starting PostgreSQL");
            let postgres = Postgres::start(bin, &dir.join("postgres"), postgres::user()?).await?;
            peers.postgres = Some(Peer::load(postgres).await?);
        }
        if let Some(program) = &programs.redis {
            print_status("starting Redis");
            peers.redis = Some(Peer::load(Redis::start(program, &dir.join("redis")).await?).await?);
        }
        Ok(peers)
    }
}

/// Measures one system once. If its health check then fails, the point is rejected and the system is dropped from the
/// rest of the run.
async fn measure_peer(
    peer: &mut Option<Peer<impl Store>>,
    results: &mut Results,
    point: Point,
    duration: Duration,
) -> anyhow::Result<()> {
    let Some(running) = peer else { return Ok(()) };
    let measurement = match point.workload {
        Workload::Read => running.reads(point.in_flight, duration).await?,
        _ => running.links(point.in_flight, duration).await?,
    };
    let check = running.store.check().await;
    record_sample(results, point, &measurement, &check);
    if check.is_err() {
        *peer = None;
    }
    Ok(())
}
