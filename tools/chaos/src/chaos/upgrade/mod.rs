//! `kindred chaos upgrade`: upgrades a cluster node by node under load, rolls it back, upgrades it again and finalizes.
//!
//! ```text
//!  rollout ──restarts with either binary──► node processes ◄────────calls── workload
//!     └──reads──► metrics                                                └──history──► kindred-check ──► outcome
//! ```

mod cli;
mod metrics;
mod origin;
mod outcome;
mod rollout;

use std::path::{Path, PathBuf};
use std::time::Duration;

use kindred_launcher::cluster::{Layout, Topology};
use kindred_process::output::Exit;
use kindred_process::server_binary;
use kindred_recorder::driver::Timing;

use self::cli::Cli;
use self::origin::Origin;
use self::outcome::{Outcome, RunRecord};
use self::rollout::Rollout;
use super::final_checks::verify_after_power_loss;
use super::injector::Injector;
use super::report::{longest_stall_ms, panics};
use super::world::World;
use super::{edge, workload};
use crate::harness::{Run, RunArgs, supervise};

/// One account with its home in each region.
const ACCOUNTS: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(1_800);

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The `kindred` binary of the last release.
    #[arg(long, value_name = "BINARY")]
    from: PathBuf,
    /// Use five nodes that began with this `kindred` binary of the oldest release, instead of three of a new cluster.
    #[arg(long, value_name = "BINARY")]
    began_with: Option<PathBuf>,
    /// Seed for the clients' choices. Timing is not reproducible.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[command(flatten)]
    run: RunArgs,
}

pub(super) async fn run(args: &Args) -> anyhow::Result<()> {
    let old = binary("--from", &args.from)?;
    let first = args.began_with.as_ref().map(|path| binary("--began-with", path)).transpose()?;
    let mut run = Run::new(&args.run, "kindred-upgrade-")?;
    run.binary = Some(old.clone());
    let mut record = RunRecord::default();
    record.error = supervise(TIMEOUT, run_rollout(&run, &old, first.as_deref(), args.seed, &mut record)).await?;
    record.report.close(&run, record.error.is_some());
    let outcome = Outcome::new(record, &kindred_check::read_file(&run.history)?);
    run.conclude(&outcome, Outcome::table, outcome.failure())
}

fn binary(flag: &str, path: &Path) -> anyhow::Result<PathBuf> {
    if !path.is_file() {
        let path = path.display();
        return Err(Exit::usage(format!(
            "{flag} {path}: no such file; `make upgrade-test` builds the earlier releases"
        )));
    }
    Ok(std::path::absolute(path)?)
}

async fn run_rollout(
    run: &Run<'_>,
    old: &Path,
    first: Option<&Path>,
    seed: u64,
    record: &mut RunRecord,
) -> anyhow::Result<()> {
    eprintln!("starting the nodes of the last release");
    let layout = if first.is_some() { Layout::OneRegion { nodes: 5, started: 5 } } else { Layout::ThreeRegions };
    // With the default snapshot interval every replica applies every entry itself, so that equal checksums show that
    // both releases compute the same state.
    let mut cluster = run.start_cluster(layout, 1, Topology::Loopback, None).await?;
    let old = Cli::new(old, &cluster);
    let new = Cli::new(&server_binary()?, &cluster);
    if let Some(first) = first {
        Origin { cluster: &mut cluster, first, old: &old, new: &new }.run().await?;
    }
    let (failpoints, harness) = run.connect(&cluster, layout, 1, Timing::DEFAULT).await?;
    let world = World::new(harness)?;
    let mut injector = Injector::new(&world, &mut cluster, failpoints, seed);
    let mut follower = edge::follower(&world);
    let rollout = async {
        let rollout = Rollout { injector: &mut injector, old: &old, new: &new, record };
        let result = rollout.run().await;
        world.end();
        result
    };
    let under_load = async { tokio::join!(rollout, workload::run(&world, ACCOUNTS, seed), longest_stall_ms(&world)) };
    let (rolled_out, (), stall_ms) = edge::while_following(&mut follower, under_load).await;
    let verify = async {
        rolled_out?;
        eprintln!("verifying {} sessions after a power loss", world.session_count());
        verify_after_power_loss(&mut injector).await?;
        metrics::collect(&injector.cluster.nodes, &mut record.counters).await
    };
    let verified = edge::while_following(&mut follower, verify).await;
    (record.report.stood_still_ms, record.watch_gaps) = (stall_ms, world.gaps.take());
    record.report.panics = panics(&cluster);
    world.shut_down(&mut cluster)?;
    verified
}
