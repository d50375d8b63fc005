//! `kindred bench`: measures throughput and latency of a local three-node cluster. The subcommands compare it with
//! etcd, PostgreSQL and Redis (`compare`), and measure gateway token checks (`edge`), gateways during a total outage
//! (`outage`) and idle cost (`idle`). Server crates must not depend on this crate. Start reading at `bench` below.
//!
//! ```text
//!   args ─► harness (cluster, test data) ─► workloads ─► loadgen (closed or open loop, statistics) ─► report
//! ```
//!
//! Measured calls are not retried: a failure is counted as an error. A result is valid only if every replica of every
//! shard applied every entry.

mod args;
mod compare;
mod cpu;
mod drive;
mod edge;
mod households;
mod idle;
mod lab;
mod link;
mod load;
mod outage;
mod people;
mod prepare;
mod raw;
mod replicas;
mod report;
mod revoked;
mod schedule;
mod shard;
mod streamed;
mod validate;
mod watch;

use kindred_cli::output::{self, Exit, Output, exit};
use kindred_cli::process::interrupted;
use kindred_wire::pb::session::v1::Level;

use self::args::{Args, Operation, What};
use self::drive::Pace;
use self::lab::{Lab, Measured, tell, terms_begun};
use self::prepare::Opened;
use self::report::{Point, Proof};
use self::validate::Popularity;
use self::watch::FanOut;

/// Entry point of `kindred-bench`.
pub fn main() -> std::process::ExitCode {
    kindred_cli::process::run_tool(run(clap::Parser::parse()))
}

async fn run(args: Args) -> anyhow::Result<()> {
    let work = async {
        match &args.what {
            None => bench(&args).await,
            Some(What::Compare(compare)) => compare::run(compare).await,
            Some(What::Edge(checks)) => edge::run(checks).await,
            Some(What::Outage(outage)) => outage::run(outage).await,
            Some(What::Idle(idle)) => idle::run(idle).await,
        }
    };
    tokio::select! {
        biased;
        () = interrupted() => Err(Exit::error(exit::FAILED, "interrupted; all started servers were stopped")),
        done = work => done,
    }
}

async fn bench(args: &Args) -> anyhow::Result<()> {
    let env = kindred_client::env::real();
    let mut lab = Lab::start(&env, &args.local, "kindred", args.homes, args.shards).await?;
    let (before, terms) = (lab.level().await?, lab.terms().await);
    let mut points = Vec::new();
    for operation in &args.operations {
        for pace in args.paces() {
            let measured = operate(args, &lab, *operation, &pace).await?;
            let point = Point { operation: *operation, pace, measured };
            tell(&point.line());
            points.push(point);
            if matches!(operation, Operation::Watch | Operation::Revocation) {
                // These workloads ignore the pace, so one run is enough.
                break;
            }
        }
    }
    let entries = lab.all_applied(&before).await?;
    let proof = Proof { entries, terms_begun: terms_begun(&terms, &lab.terms().await) };
    lab.cluster.kill_all();
    match args.output {
        Output::Json => output::json(&report::to_json(args, &points, proof))?,
        Output::Table => report::print(args, &points, proof),
    }
    match points.iter().map(|point| point.measured.load.failed()).sum() {
        0_u64 => Ok(()),
        failed => Err(Exit::error(exit::FAILED, format!("{failed} calls failed; see the errors above"))),
    }
}

async fn operate(args: &Args, lab: &Lab<'_>, operation: Operation, pace: &Pace) -> anyhow::Result<Measured> {
    let (links, span) = (args.links as usize, args.span());
    let popularity = Popularity { zipf: args.zipf, seed: args.seed };
    use Operation::{Mixed, Validate, ValidateLocal, ValidateStream};
    if matches!(operation, Validate | ValidateStream | ValidateLocal | Mixed) {
        lab.populate().await?;
    }
    match operation {
        Operation::Link => lab.links(Opened::AtHome, links, pace).await,
        Operation::LinkStream => lab.links_together(links, pace).await,
        Operation::LinkAbroad => lab.links(Opened::Elsewhere, links, pace).await,
        Operation::LinkShard => lab.links_at_shard(links, pace).await,
        Operation::Validate => lab.validations(Level::Linearizable, span, pace, popularity).await,
        Operation::ValidateStream => lab.streamed(span, pace, popularity).await,
        Operation::ValidateLocal => lab.validations(Level::Local, span, pace, popularity).await,
        Operation::Mixed => lab.mixed(args.mix, span, pace, popularity).await,
        Operation::Pairing => lab.pairings(links / 4, pace).await,
        Operation::Revocation => lab.revocations(args.gateways as usize, args.changes as usize).await,
        Operation::Watch => {
            let (watchers, accounts) = (args.watchers as usize, args.watched as usize);
            lab.fan_out(FanOut { watchers, accounts, changes: args.changes as usize }).await
        }
    }
}

impl Lab<'_> {
    /// Ensures that there are primary and companion sessions to validate.
    async fn populate(&self) -> anyhow::Result<()> {
        if self.live.borrow().len() < self.round {
            self.links(Opened::AtHome, self.round, &Pace::Closed(64)).await?;
        }
        Ok(())
    }
}
