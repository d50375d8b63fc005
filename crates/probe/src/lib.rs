//! `kindred probe`: does what a user does, through the public URL (docs/how-to/monitor.md).
//!
//! [`journey`] has the user's steps. It uses the ordinary Rust client, with [`transport`] in the place of a browser.

mod cors;
mod facts;
mod flags;
mod http_client;
mod journey;
pub mod limits;
mod login;
pub mod metrics;
mod problem;
pub mod report;
mod round;
mod transport;

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use kindred_client::{Client, Device, request_id};
use kindred_connect::RpcContext as _;
use kindred_core::cluster::version::Build;
use kindred_core::id::AccountId;
use kindred_health::facts::Fact;
use kindred_node::readiness::Answer;
use kindred_process::output::Exit;
use kindred_process::signals::{self, Hangup};
use kindred_process::{task_panicked, watch_parent};
use kindred_telemetry::{metrics_port, server};
use kindred_wire::caller::Role;
use kindred_wire::net::{Net as _, Tcp};
use kindred_wire::reason::Reason;
use kindred_wire::tasks::CriticalTasks;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

pub use self::flags::Args;
use self::flags::Config;
pub use self::http_client::{http_client, read_body};
use self::round::Round;

pub fn run(args: Args, build: Build) -> anyhow::Result<()> {
    kindred_process::runtime(1)?.block_on(probe(args, build))
}

async fn probe(args: Args, build: Build) -> anyhow::Result<()> {
    signals::install(Hangup::Stops)?;
    let config = args.config().map_err(Exit::usage)?;
    if args.lifeline {
        watch_parent();
    }
    let Some(interval) = args.interval.map(Duration::from_secs) else { return run_once(&args, &config).await };
    let tasks = CriticalTasks::default();
    if let Some(address) = &args.listen_operations {
        let render = server::metrics(&tasks, server::Component::Probe, &build)?;
        metrics::describe();
        let listener = Tcp.listen(address.clone()).await;
        let listener = listener.map_err(|error| Exit::usage(format!("cannot listen on {address}: {error}")))?;
        // Failed rounds leave the probe ready, or an outage would block the deployment that fixes it.
        let ready = || Answer { why: Vec::new(), degraded: Vec::new() };
        tasks.spawn("operations listener", metrics_port::serve(listener, ready, render, config.env.clone()));
    }
    let fact = watch::Sender::new(None);
    if !args.address.is_empty() {
        let nodes = Client::connect(args.tls.net(Role::Gateway)?, &args.address)
            .map_err(|error| Exit::usage(format!("--address: {error}")))?;
        tasks.spawn("fact reporter", facts::report(nodes, config.env.clone(), fact.subscribe()));
    }
    tokio::select! {
    task = tasks.panicked() => Err(task_panicked(task)),
            result = run_continuously(&args, &config, interval, &fact) => result,
        }
}

pub fn check(args: &Args) -> anyhow::Result<()> {
    args.config().map_err(Exit::usage)?;
    args.output.print(&true, "valid")
}

/// Registers the default account for `--registered`, directly at a node, which asks for no login.
pub async fn register(node: &Client, key_file: &Path) -> anyhow::Result<()> {
    let (cluster, _) = node.cluster().await.rpc_context("get cluster info")?;
    let device = Device::new(&flags::read_seed(key_file)?, cluster);
    let account = AccountId::new(flags::ACCOUNT_DEFAULT.as_bytes()).context("the probe's account id")?;
    let request = request_id(&kindred_client::env::real());
    match node.register(&device, &account, &journey::device_info(), "", request).await {
        Err(error) if error.reason() == Some(Reason::AccountExists) => Ok(()),
        result => result.map(drop).rpc_context("register the probe's account"),
    }
}

async fn run_once(args: &Args, config: &Config) -> anyhow::Result<()> {
    let mut round = Round::new(config);
    let report = signals::unless_interrupted(round.run()).await;
    round.clean_up().await;
    let report = report.ok_or_else(|| Exit::failed("the probe was interrupted"))?;
    args.output.print(&report, report.table())?;
    report.failure.map_or(Ok(()), |failure| Err(Exit::failed(format!("the probe failed at {}", failure.step.name()))))
}

async fn run_continuously(
    args: &Args,
    config: &Config,
    interval: Duration,
    fact: &watch::Sender<Option<Fact>>,
) -> anyhow::Result<()> {
    let mut failures = 0_u32;
    let mut failing_since = Instant::now();
    loop {
        let started = Instant::now();
        let mut round = Round::new(config);
        if let Some(report) = signals::unless_interrupted(round.run()).await {
            failures = if report.ok { 0 } else { failures.saturating_add(1) };
            metrics::record(&report, failures);
            let origin = config.url.origin().ascii_serialization();
            failing_since = if failures == 1 { started } else { failing_since };
            let confirmed = report.failure.as_ref().filter(|_| failures > 1);
            fact.send_replace(confirmed.map(|failure| facts::fact(&origin, failure, failing_since.elapsed())));
            args.output.print(&report, report.line())?;
        }
        round.clean_up().await;
        // The alert waits for a second failure, and ends only with a round that passes.
        let wait = match failures {
            0 => interval,
            _ => interval.min(limits::CONFIRMATION_INTERVAL.saturating_mul(failures)),
        };
        tokio::select! {
            biased;
            () = signals::interrupted() => return Ok(()),
            () = sleep_until(started + wait) => {}
        }
    }
}
