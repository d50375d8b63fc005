//! `kindred bench scale`: measures how the costs of a one-region cluster change with its nodes and its accounts.
//! One machine cannot show throughput growing, because all nodes share its cores, so capacity is derived from costs.
//!
//! ```text
//!   for each size, largest first: start ─► balance ─► import ─► load ─► costs
//!   on the smallest:                                  restarts ─► import the rest ─► load ─► costs ─► restarts
//! ```
//!
//! Calls go to the nodes in turn, wherever their shard is. A ticket's shard follows from a random key, so with nine
//! shards eight links in nine are sagas of four commands, and cost more than in `compare`. Validations pick sessions
//! uniformly, which is the worst case for caches. The stores fit in the page cache, so reads from the disk do not show.
//!
//! Each figure is one measurement, and stages run minutes apart. On a shared machine, ratios of CPU and restart time
//! therefore differ up to twofold between runs; those of disk and memory repeat within a tenth.

mod capacity;
mod load;
mod output;
mod report;
mod stage;
mod targets;

use std::path::PathBuf;

use kindred_core::env::Env;
use kindred_process::output::{Exit, Output, duration};
use tokio::time::Instant;

use self::report::Report;
use self::stage::Subject;
use crate::harness::{ClusterArgs, print_status};
use crate::loadgen::driver::Pace;
use crate::loadgen::schedule::{Arrivals, Schedule};
use crate::page;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Run only these sections, comma separated.
    #[arg(long, value_enum, value_delimiter = ',', default_values = ["nodes", "accounts"], hide_default_value = true)]
    only: Vec<Section>,
    /// Cluster sizes, comma separated. The `accounts` section uses the smallest.
    #[arg(long, value_delimiter = ',', default_values_t = [3, 6, 9],
          value_parser = clap::value_parser!(u16).range(3..=32))]
    nodes: Vec<u16>,
    /// Shards for accounts, at every size.
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u32).range(1..=100))]
    shards: u32,
    /// Accounts in every cluster.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(100..=100_000_000))]
    accounts: u32,
    /// Accounts at the end of the `accounts` section [default: ten times --accounts].
    #[arg(long, value_parser = clap::value_parser!(u32).range(100..=1_000_000_000))]
    large_accounts: Option<u32>,
    /// Sessions in each imported account, including the primary's.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=16))]
    sessions: u32,
    /// Links with --in-flight calls in flight, each to another account; at most --accounts. A sixth as many run at
    /// --rate.
    #[arg(long, default_value_t = 6_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    links: u32,
    /// Duration of each measurement of validations and of idle nodes. A flush or a checksum dominates a short one.
    #[arg(long, default_value_t = 15, value_parser = kindred_process::duration::seconds_in::<u32>(1..=3600))]
    seconds: u32,
    /// Number of calls to keep in flight in the whole cluster.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=1024))]
    in_flight: u32,
    /// Links per second in the measurement that gives every cluster the same rate. It must not saturate the machine.
    #[arg(long, value_name = "PER_SECOND", default_value_t = 100,
          value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: u32,
    /// Save the results as JSON in this file after every measurement.
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// Read the results from a saved file instead of measuring.
    #[arg(long, value_name = "FILE", conflicts_with = "save")]
    from: Option<PathBuf>,
    /// Write the results as a Markdown page, also after every measurement.
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    #[command(flatten)]
    local: ClusterArgs,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: Output,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Section {
    /// The same accounts and load on each cluster size.
    Nodes,
    /// The same load on few and on many accounts, and restarts.
    Accounts,
}

impl Args {
    fn large_accounts(&self) -> u32 {
        self.large_accounts.unwrap_or(10 * self.accounts)
    }

    fn closed_loop(&self) -> Pace {
        Pace::Closed(self.in_flight as usize)
    }

    fn open_loop(&self) -> Pace {
        Pace::Open(Schedule::new(Arrivals::Poisson, f64::from(self.rate), 1))
    }

    fn open_loop_links(&self) -> u32 {
        self.links.div_ceil(6)
    }

    /// The sizes to start, largest first, so that the long import comes last.
    fn cluster_sizes(&self) -> Vec<usize> {
        let mut sizes: Vec<_> = self.nodes.iter().copied().map(usize::from).collect();
        sizes.sort_unstable();
        sizes.dedup();
        if !self.only.contains(&Section::Nodes) {
            sizes.truncate(1);
        }
        sizes.reverse();
        sizes
    }

    fn check(&self) -> anyhow::Result<()> {
        let links = self.links;
        let accounts = self.accounts;
        if links > accounts {
            return Err(Exit::usage(format!(
                "--links {links} exceeds --accounts {accounts}; each link needs an account"
            )));
        }
        if self.large_accounts() <= accounts {
            return Err(Exit::usage(format!("--large-accounts must exceed --accounts {accounts}")));
        }
        if let Some(data) =
            self.local.data.as_ref().filter(|data| data.read_dir().is_ok_and(|mut it| it.next().is_some()))
        {
            return Err(Exit::usage(format!(
                "--data {} is not empty; choose an empty or new directory",
                data.display()
            )));
        }
        self.save.iter().chain(&self.report).try_for_each(|file| page::check_destination(file))
    }

    fn write_files(&self, report: &Report) -> anyhow::Result<()> {
        self.save.iter().try_for_each(|file| page::save(file, &report.to_json()))?;
        self.report.iter().try_for_each(|file| output::write_page(report, file))
    }
}

pub(super) async fn run(args: &Args) -> anyhow::Result<()> {
    let report = match &args.from {
        Some(file) => page::load(file, "scale")?,
        None => measure(args).await?,
    };
    match args.output {
        Output::Json => kindred_process::output::json(&report.to_json())?,
        Output::Table => output::print(&report),
    }
    args.write_files(&report)?;
    match report.problems().len() {
        0 => Ok(()),
        count => Err(Exit::failed(format!("{count} measurements had errors; see the reasons above"))),
    }
}

async fn measure(args: &Args) -> anyhow::Result<Report> {
    args.check()?;
    let env = kindred_client::env::real();
    let started = Instant::now();
    let sizes = args.cluster_sizes();
    let mut report = Report::new(args, &env)?;
    for nodes in &sizes {
        let grows = args.only.contains(&Section::Accounts) && Some(nodes) == sizes.last();
        if let Err(error) = measure_cluster(args, &env, *nodes, grows, &mut report).await {
            let failure = format!("{nodes} nodes: {error:#}");
            print_status(&failure);
            report.failures.push(failure);
        }
    }
    report.complete = true;
    report.facts.insert("duration".to_owned(), duration(started.elapsed().as_secs() * 1000));
    Ok(report)
}

async fn measure_cluster(args: &Args, env: &Env, nodes: usize, grows: bool, report: &mut Report) -> anyhow::Result<()> {
    let mut subject = Subject::start(args, env, nodes).await?;
    for accounts in [args.accounts].into_iter().chain(grows.then(|| args.large_accounts())) {
        report.stages.push(subject.measure(accounts.into()).await?);
        args.write_files(report)?;
        if grows && let Some(stage) = report.stages.last_mut() {
            stage.restart_ms = subject.measure_restarts().await?;
            args.write_files(report)?;
        }
    }
    Ok(())
}
