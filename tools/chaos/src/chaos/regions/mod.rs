//! `kindred chaos regions`: repeatedly takes out one of three distant regions while clients in all of them link, unlink
//! and validate. It measures the clients' delays and checks the history.
//!
//! ```text
//!  outage ──SIGKILL──► node in a namespace ◄──VXLAN── wan (delay, loss) ──VXLAN──► node in another
//!     └──cuts──► wan          ▲                                                    ▲
//!                             └──────────────────── workload ──────────────────────┘
//!                                                       └──history──► kindred-check ──► outcome
//! ```

mod netns;
mod outage;
mod outcome;
mod wan;
mod workload;

use std::time::Duration;

use kindred_launcher::cluster::Topology;
use kindred_process::output::{Exit, exit};
use kindred_recorder::driver::Timing;

use self::netns::Namespaces;
use self::outage::{Outage, OutageInjector};
use self::outcome::{Outcome, RunRecord};
use self::workload::Workload;
use super::final_checks::verify_all;
use super::report::{longest_stall_ms, panics};
use super::world::World;
use crate::harness::{Run, RunArgs, supervise};

/// A run times out after this much time per outage, plus [`BASE_TIMEOUT`].
const TIMEOUT_PER_OUTAGE: Duration = Duration::from_secs(90);
const BASE_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Number of region outages. They cycle through the regions and through four kinds: killed, or cut off in both
    /// directions, inbound only or outbound only. 12 cover every combination.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    losses: u32,
    /// One-way delays between regions 1 and 2, 2 and 3, and 3 and 1. A bare number is in milliseconds.
    #[arg(long, value_delimiter = ',', default_values_t = [40, 120, 80],
          value_parser = kindred_process::duration::millis_in(0..=500))]
    delays: Vec<u64>,
    #[command(flatten)]
    run: RunArgs,
}

pub(super) async fn run(args: &Args) -> anyhow::Result<()> {
    let &[first, second, third] = args.delays.as_slice() else {
        return Err(Exit::error(exit::USAGE, "--delays takes exactly three values, such as 40,120,80"));
    };
    let delays_ms = [first, second, third];
    // Done first, so that a machine without namespaces fails before any file is created.
    let namespaces = Namespaces::create(delays_ms.map(Duration::from_millis))?;
    let run = Run::new(&args.run, "kindred-regions-")?;
    let mut record = RunRecord { wanted: args.losses as usize, delays_ms, ..RunRecord::default() };
    let limit = BASE_TIMEOUT + TIMEOUT_PER_OUTAGE.saturating_mul(args.losses);
    record.error = supervise(limit, run_scenario(args, &run, &namespaces, &mut record)).await?;
    record.packets = (namespaces.wan.min_forwarded(), namespaces.wan.dropped());
    drop(namespaces);
    record.report.close(&run, record.error.is_some());
    let outcome = Outcome::new(record, &kindred_check::read_file(&run.history)?);
    run.conclude(&outcome, Outcome::table, outcome.failure())
}

async fn run_scenario(
    args: &Args,
    run: &Run<'_>,
    namespaces: &Namespaces,
    record: &mut RunRecord,
) -> anyhow::Result<()> {
    eprintln!("starting three nodes in three regions with emulated WAN delays");
    let (mut cluster, failpoints, harness) =
        run.start(Topology::Namespaces(namespaces.networks.clone()), None, Timing::DEFAULT).await?;
    let world = World::new(harness)?;
    let clients = Workload::start(&world).await?;
    let injecting = async {
        let mut injector = OutageInjector {
            world: &world,
            workload: &clients,
            cluster: &mut cluster,
            failpoints: &failpoints,
            wan: &namespaces.wan,
        };
        let injected = inject_outages(&mut injector, args.losses as usize, &mut record.losses).await;
        world.end();
        injected
    };
    let (injected, (), stall_ms) = tokio::join!(injecting, clients.run(), longest_stall_ms(&world));
    (record.report.stood_still_ms, record.verdicts) = (stall_ms, clients.verdicts());
    let verified = match injected {
        Ok(()) => {
            eprintln!("verifying {} sessions", world.session_count());
            verify_all(&world, &failpoints).await
        }
        Err(error) => Err(error),
    };
    record.report.panics = panics(&cluster);
    world.shut_down(&mut cluster)?;
    verified
}

async fn inject_outages(
    injector: &mut OutageInjector<'_>,
    count: usize,
    outages: &mut Vec<Outage>,
) -> anyhow::Result<()> {
    for number in 0..count {
        let outage = injector.run_outage(number).await?;
        let region = outage.region;
        let how = outage.how.label();
        let gap_ms = outage.link_gap_ms.max(outage.unlink_gap_ms);
        eprintln!("outage {} of {count}: {region} was {how}; other regions waited up to {gap_ms} ms", number + 1);
        outages.push(outage);
    }
    Ok(())
}
