//! `kindred bench`: measures throughput and latency of a local three-node cluster. The subcommands compare it with
//! etcd, PostgreSQL and Redis (`compare`), and measure connected devices behind the public gateway (`fleet`), gateway
//! token checks (`edge`), gateways during a total outage (`outage`), idle cost (`idle`), a storm of new pairings
//! (`overload`), backups (`backup`) and costs as nodes and accounts grow (`scale`). Server crates must not depend on
//! this crate. Start reading at `bench` below.
//!
//! ```text
//!   args ─► harness (cluster, test data) ─► workloads ─► loadgen (closed or open loop, statistics) ─► report
//! ```
//!
//! Except in `fleet`, measured calls are not retried: a failure is counted as an error. A result is valid only if every
//! replica of every shard applied every entry.

mod args;
mod backup;
mod compare;
mod edge;
mod fleet;
mod harness;
mod idle;
mod loadgen;
mod outage;
mod overload;
mod page;
mod report;
mod scale;
mod workloads;

use kindred_config::Admission;
use kindred_core::env::Env;
use kindred_process::interrupted;
use kindred_process::output::{self, Exit, Output};
use kindred_wire::pb::session::v1::Level;

use self::args::{Args, BenchCommand, Operation};
use self::harness::fixtures::TicketOrigin;
use self::harness::webhook::WebhookEndpoint;
use self::harness::{ClusterArgs, Harness, Measurement, count_new_terms, print_status};
use self::loadgen::driver::Pace;
use self::report::{ClusterHealth, Point};
use self::workloads::validate::KeyDistribution;
use self::workloads::watch::FanOut;

pub fn main() -> std::process::ExitCode {
    kindred_process::run_tool(run(kindred_process::output::parse_args()))
}

async fn run(args: Args) -> anyhow::Result<()> {
    let work = async {
        match &args.command {
            None => bench(&args).await,
            Some(BenchCommand::Backup(backup)) => backup::run(backup).await,
            Some(BenchCommand::Compare(compare)) => compare::run(compare).await,
            Some(BenchCommand::Edge(edge)) => edge::run(edge).await,
            Some(BenchCommand::Fleet(fleet)) => fleet::run(fleet).await,
            Some(BenchCommand::Outage(outage)) => outage::run(outage).await,
            Some(BenchCommand::Idle(idle)) => idle::run(idle).await,
            Some(BenchCommand::Overload(overload)) => overload::run(overload).await,
            Some(BenchCommand::Scale(scale)) => Box::pin(scale::run(scale)).await,
        }
    };
    tokio::select! {
        biased;
        () = interrupted() => Err(Exit::failed("interrupted; all started servers were stopped")),
        result = work => result,
    }
}

async fn bench(args: &Args) -> anyhow::Result<()> {
    let env = kindred_client::env::real();
    let mut harness = start_cluster(args, &env).await?;
    let before = harness.wait_caught_up().await?;
    let terms = harness.terms().await;
    let mut points = Vec::new();
    for operation in &args.operations {
        for pace in args.paces() {
            let measurement = run_operation(args, &harness, *operation, &pace).await?;
            let point = Point { operation: *operation, pace, measurement };
            print_status(&point.summary());
            points.push(point);
            if matches!(operation, Operation::Watch | Operation::Revocation) {
                // These workloads ignore the pace, so one run is enough.
                break;
            }
        }
    }
    let entries = harness.check_all_applied(&before).await?;
    let webhook_events = harness.webhook.as_ref().map(WebhookEndpoint::received);
    let health = ClusterHealth { entries, new_terms: count_new_terms(&terms, &harness.terms().await), webhook_events };
    harness.cluster.kill_all();
    match args.output {
        Output::Json => output::json(&report::to_json(args, &points, health))?,
        Output::Table => report::print(args, &points, health),
    }
    match points.iter().map(|point| point.measurement.stats.failed()).sum() {
        0_u64 if webhook_events == Some(0) => {
            Err(Exit::failed("no event reached the webhook endpoint; run again with --data, and read the nodes' logs"))
        }
        0_u64 => Ok(()),
        failed => Err(Exit::failed(format!("{failed} calls failed; see the errors above"))),
    }
}

async fn start_cluster<'a>(args: &Args, env: &'a Env) -> anyhow::Result<Harness<'a>> {
    if !args.node_defaults {
        let local = ClusterArgs { has_webhook: args.webhook, ..args.local.clone() };
        return Harness::start(env, &local, "kindred", args.homes, args.shards).await;
    }
    // 0 means one thread per core.
    let local = ClusterArgs { threads: Some(0), ..args.local.clone() };
    Harness::start_with(env, &local, "kindred", args.homes, args.shards, Admission::default()).await
}

async fn run_operation(
    args: &Args,
    harness: &Harness<'_>,
    operation: Operation,
    pace: &Pace,
) -> anyhow::Result<Measurement> {
    let links = args.links as usize;
    let duration = args.duration();
    let popularity = KeyDistribution { zipf: args.zipf, seed: args.seed };
    use Operation::{Mixed, Validate, ValidateLocal, ValidateStream};
    if matches!(operation, Validate | ValidateStream | ValidateLocal | Mixed) {
        harness.populate().await?;
    }
    match operation {
        Operation::Link => harness.links(TicketOrigin::HomeRegion, links, pace).await,
        Operation::LinkStream => harness.batched_links(links, pace).await,
        Operation::LinkAbroad => harness.links(TicketOrigin::OtherRegion, links, pace).await,
        Operation::LinkShard => harness.shard_links(links, pace).await,
        Operation::Validate => harness.validations(Level::Linearizable, duration, pace, popularity).await,
        Operation::ValidateStream => harness.streamed_validations(duration, pace, popularity).await,
        Operation::ValidateLocal => harness.validations(Level::Local, duration, pace, popularity).await,
        Operation::Mixed => harness.mixed(args.mix, duration, pace, popularity).await,
        Operation::Pairing => harness.pairings(links / 4, pace).await,
        Operation::Revocation => harness.revocations(args.gateways as usize, args.changes as usize).await,
        Operation::Watch => {
            let watchers = args.watchers as usize;
            let accounts = args.watched as usize;
            harness.fan_out(FanOut { watchers, accounts, changes: args.changes as usize }).await
        }
    }
}

impl Harness<'_> {
    /// Ensures that there are primary and companion sessions to validate.
    async fn populate(&self) -> anyhow::Result<()> {
        if self.live_sessions.borrow().len() < self.batch_size {
            self.links(TicketOrigin::HomeRegion, self.batch_size, &Pace::Closed(64)).await?;
        }
        Ok(())
    }
}
