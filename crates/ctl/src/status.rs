//! `kindred ctl status`: the cluster's health on one screen.

use std::time::Duration;

use kindred_connect::ClusterArgs;
use kindred_core::limits::NODES_MAX;
use kindred_health::limits::SHORT_INTERVAL_SECONDS;
use kindred_process::output::{self, Exit, Output, exit};
use kindred_process::text::escaped;
use kindred_reports::topology::status::{Level, Report};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::observe::{Observation, Observer};

const WAIT_DEFAULT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Without a quorum, a node answers from its own copy after 2 s.
const LINKING_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Wait until the cluster is healthy and balanced, for at most --timeout (default: 5m).
    #[arg(long)]
    wait: bool,
    /// Require at least this many active nodes. With 1 or 2, a shard counts as healthy with that many voters.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=NODES_MAX as i64))]
    nodes: Option<u32>,
}

pub(super) async fn run(nodes: &ClusterArgs, args: &Args, output: Output) -> anyhow::Result<()> {
    let observer = Observer::new(nodes)?;
    let time_limit = nodes.timeout().unwrap_or(WAIT_DEFAULT);
    let deadline = Instant::now() + time_limit;
    let mut last = Err(Exit::unavailable("get cluster status: no node answered within --timeout"));
    let mut printed = String::new();
    while let Ok(result) = timeout_at(deadline, read(&observer, args)).await {
        last = result;
        let cause = match &last {
            Ok(report) => {
                let unbalanced = || (!report.balance.balanced).then(|| report.balance.to_string());
                report.problems.first().map(|worst| escaped(&worst.message)).or_else(unbalanced)
            }
            Err(error) => is_unavailable(error).then(|| format!("{error:#}")),
        };
        let Some(cause) = cause.filter(|_| args.wait && Instant::now() + POLL_INTERVAL < deadline) else { break };
        if cause != printed {
            eprintln!("waiting: {cause}");
            printed = cause;
        }
        sleep(POLL_INTERVAL).await;
    }
    let report = last?;
    match output {
        Output::Json => output::json(&report)?,
        Output::Table => print!("{report}"),
    }
    let waited = output::duration(u64::try_from(time_limit.as_millis()).unwrap_or(u64::MAX));
    match report.status {
        Level::Healthy if args.wait && !report.balance.balanced => {
            Err(Exit::failed(format!("the cluster is healthy, but still rebalancing after {waited}")))
        }
        Level::Healthy => Ok(()),
        level if args.wait => Err(Exit::failed(format!("the cluster is still {level} after {waited}"))),
        level => Err(Exit::failed(format!("the cluster is {level}"))),
    }
}

async fn read(observer: &Observer, args: &Args) -> anyhow::Result<Report> {
    let Observation { status, client, damage } = observer.observe().await?;
    if status.topology.is_none() && !damage.is_empty() {
        return Ok(Report::new(&status, None, args.nodes).with_damage(&damage));
    }
    let health = timeout(LINKING_TIMEOUT, client.health(SHORT_INTERVAL_SECONDS));
    let gateways = timeout(LINKING_TIMEOUT, client.list_gateways());
    let (linking, health, gateways) = tokio::join!(timeout(LINKING_TIMEOUT, client.get_linking()), health, gateways);
    let mut report = Report::new(&status, linking.ok().and_then(Result::ok).as_ref(), args.nodes).with_damage(&damage);
    if let Ok(Ok(list)) = gateways {
        report = report.with_gateways(&list);
    }
    Ok(match health {
        Ok(Ok(snapshot)) => report.with_health(Ok(snapshot.into())),
        Ok(Err(error)) => report.with_health(Err(error.to_string())),
        Err(_) => report.with_health(Err(format!("no node answered in {} s", LINKING_TIMEOUT.as_secs()))),
    })
}

/// Whether the same call may succeed later.
pub(super) fn is_unavailable(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Exit>().is_some_and(|error| error.code == exit::UNAVAILABLE)
}
