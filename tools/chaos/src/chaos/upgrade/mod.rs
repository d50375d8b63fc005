//! `kindred chaos upgrade`: upgrades a cluster node by node under load, rolls it back, upgrades it again and finalizes.
//!
//! ```text
//!  rollout ──restarts with either binary──► three node processes ◄──calls── workload, old_cli
//!     └──reads──► metrics                                                └──history──► kindred-check ──► outcome
//! ```

mod cli;
mod metrics;
mod old_cli;
mod outcome;
mod rollout;

use std::path::{Path, PathBuf};
use std::time::Duration;

use kindred_launcher::cluster::Topology;
use kindred_process::output::Exit;
use kindred_process::server_binary;
use kindred_recorder::driver::Timing;

use self::cli::Cli;
use self::old_cli::OldCli;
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
    /// The `kindred` binary of the earlier release.
    #[arg(long, value_name = "BINARY")]
    from: PathBuf,
    /// Seed for the clients' choices. Timing is not reproducible.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[command(flatten)]
    run: RunArgs,
}

pub(super) async fn run(args: &Args) -> anyhow::Result<()> {
    let old = std::path::absolute(&args.from)?;
    if !old.is_file() {
        let path = args.from.display();
        return Err(Exit::usage(format!(
            "--from {path}: no such file; `make upgrade-test` builds the earlier release"
        )));
    }
    let mut run = Run::new(&args.run, "kindred-upgrade-")?;
    run.binary = Some(old.clone());
    let mut record = RunRecord::default();
    record.error = supervise(TIMEOUT, run_rollout(&run, &old, args.seed, &mut record)).await?;
    record.report.close(&run, record.error.is_some());
    let outcome = Outcome::new(record, &kindred_check::read_file(&run.history)?);
    run.conclude(&outcome, Outcome::table, outcome.failure())
}

async fn run_rollout(run: &Run<'_>, old: &Path, seed: u64, record: &mut RunRecord) -> anyhow::Result<()> {
    eprintln!("starting three nodes of the earlier release");
    // With the default snapshot interval every replica applies every entry itself, so that equal checksums show that
    // both releases compute the same state.
    let (mut cluster, failpoints, harness) = run.start(Topology::Loopback, None, Timing::DEFAULT).await?;
    let world = World::new(harness)?;
    let old = Cli::new(old, &cluster);
    let new = Cli::new(&server_binary()?, &cluster);
    let old_cli = OldCli::new(&old, &world)?;
    let mut injector = Injector::new(&world, &mut cluster, failpoints, seed);
    let mut follower = edge::follower(&world);
    let rollout = async {
        let rollout = Rollout { injector: &mut injector, old: &old, new: &new, old_cli: &old_cli, record };
        let rollout = async { rollout.run().await.map(|()| world.end()) };
        let result = tokio::try_join!(rollout, old_cli.run());
        world.end();
        result
    };
    let under_load = async { tokio::join!(rollout, workload::run(&world, ACCOUNTS, seed), longest_stall_ms(&world)) };
    let (rolled_out, (), stall_ms) = edge::while_following(&mut follower, under_load).await;
    let verify = async {
        rolled_out?;
        eprintln!("verifying {} sessions after a power loss", world.session_count());
        verify_after_power_loss(&mut injector).await?;
        old_cli.audit().await?;
        metrics::collect(&injector.cluster.nodes, &mut record.counters).await
    };
    let verified = edge::while_following(&mut follower, verify).await;
    (record.report.stood_still_ms, record.watch_gaps) = (stall_ms, world.gaps.take());
    record.report.panics = panics(&cluster);
    world.shut_down(&mut cluster)?;
    verified
}
