//! `kindred setup status` and `kindred setup backup`, and the wait at the end of every setup.

use std::net::TcpListener;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use kindred_cli::output::{Exit, Output, fields, timestamp};
use kindred_cli::records::printable;
use kindred_wire::caller::Role;
use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::install::Service;
use crate::agent::status::{Status, Task};
use crate::deployment::bundle::{Bundle, PROBE_OVERRIDES};
use crate::deployment::files::{self, Access};
use crate::deployment::layout::Layout;
use crate::deployment::limits::{START_TIMEOUT, TASK_TIMEOUT};
use crate::deployment::{Deployment, Port, cluster, now_s, program};
use crate::probe::{http_client, read_body};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for the proxy to get its certificate.
const PUBLIC_URL_TIMEOUT: Duration = Duration::from_secs(30);
/// A backup is overdue after this many intervals.
const BACKUP_INTERVALS_MAX: u64 = 3;
/// The check that depends on DNS and on the proxy, which may be set up afterwards.
pub(super) const PUBLIC_URL: &str = "public_url";

#[derive(clap::Args)]
pub(super) struct Args {
    /// Wait for up to 3 minutes until the checks pass.
    #[arg(long)]
    wait: bool,
}

#[derive(Serialize)]
pub(super) struct Check {
    pub(super) name: &'static str,
    pub(super) ok: bool,
    detail: String,
    /// The cluster serves, but has a problem such as a lost machine.
    #[serde(skip)]
    pub(super) is_degraded: bool,
}

impl Check {
    fn new(name: &'static str, result: anyhow::Result<String>) -> Self {
        Self {
            name,
            ok: result.is_ok(),
            detail: printable(&result.unwrap_or_else(|error| format!("{error:#}"))),
            is_degraded: false,
        }
    }
}

pub(super) fn table(checks: &[Check]) -> String {
    let row = |check: &Check| (check.name, format!("{:6}  {}", if check.ok { "ok" } else { "FAILED" }, check.detail));
    fields(&checks.iter().map(row).collect::<Vec<_>>())
}

pub(super) async fn run(layout: &Layout, args: &Args, output: Output) -> anyhow::Result<()> {
    let deployment = Deployment::load(layout)?;
    // For its advice about sudo.
    Status::read(layout)?;
    let checks = Checker { layout, deployment: &deployment }.all(|_| args.wait).await;
    let listed = async { cluster::connect(layout, Role::Operator).ok()?.machines().await.ok() };
    let machines = timeout(REQUEST_TIMEOUT, listed).await.ok().flatten().unwrap_or_default();
    let mut text = table(&checks);
    for machine in &machines {
        text += &format!("\nMachine {} is at {}.", printable(&machine.name), printable(&machine.address));
    }
    let machines: Vec<_> = machines.iter().map(|it| json!({ "name": it.name, "address": it.address })).collect();
    let ok = checks.iter().all(|check| check.ok);
    output.print(&json!({ "ok": ok, "checks": checks, "machines": machines }), text.trim_end())?;
    if ok { Ok(()) } else { Err(Exit::failed("a check failed")) }
}

/// The agent saves the backup, so that it is tested with the user and the sandbox of the scheduled ones.
pub(super) async fn back_up(layout: &Layout, output: Output) -> anyhow::Result<()> {
    let deployment = Deployment::load(layout)?;
    let until_idle = async || loop {
        require_agent(layout, &deployment).await?;
        if !layout.backup_request().exists() {
            return anyhow::Ok(());
        }
        Status::read(layout)?.outcome(Task::Machines).unwrap_or(Ok(())).map_err(Exit::unavailable)?;
        sleep(POLL_INTERVAL / 4).await;
    };
    // The backup for an earlier request may lack the latest writes.
    timeout(TASK_TIMEOUT, until_idle()).await??;
    files::write(&layout.backup_request(), "", Access::PRIVATE)?;
    timeout(TASK_TIMEOUT, until_idle()).await??;
    let status = Status::read(layout)?;
    outcome(&status, Task::Backup)?;
    let backup = status.backup.context("the agent has recorded no backup")?;
    let location = deployment.shared.backup_location(layout);
    output.print(&backup, format!("Saved and verified {} in {location}.", backup.name))
}

pub(super) async fn require_agent(layout: &Layout, deployment: &Deployment) -> anyhow::Result<()> {
    let checked = Checker { layout, deployment }.service(&http_client(None)?, Service::Agent).await;
    checked.map(drop).map_err(|error| Exit::unavailable(format!("the agent is needed, but {error}")))
}

fn outcome(status: &Status, task: Task) -> anyhow::Result<()> {
    status.outcome(task).context("it has not finished since the agent started")?.map_err(|cause| anyhow!(cause))
}

pub(super) struct Checker<'a> {
    pub(super) layout: &'a Layout,
    pub(super) deployment: &'a Deployment,
}

impl Checker<'_> {
    /// Repeats the checks for a while, until those pass that `is_awaited` selects.
    pub(super) async fn all(&self, is_awaited: impl Fn(&Check) -> bool) -> Vec<Check> {
        let mut checks = until_passed(START_TIMEOUT, &is_awaited, async || self.private().await).await;
        let public = async || vec![Check::new(PUBLIC_URL, self.public_url().await)];
        let is_started = checks.iter().all(|check| check.ok || !is_awaited(check));
        checks.extend(until_passed(PUBLIC_URL_TIMEOUT, |check| is_started && is_awaited(check), public).await);
        checks.push(Check::new("recovery_file", self.recovery_file()));
        checks
    }

    async fn private(&self) -> Vec<Check> {
        let mut checks = Vec::new();
        if let Some(lost) = self.deployment.machine.private_address.filter(|ip| TcpListener::bind((*ip, 0)).is_err()) {
            let cause = anyhow!("this machine no longer has {lost}; run `kindred setup --private-address IP`");
            checks.push(Check::new("private_address", Err(cause)));
        }
        match http_client(None) {
            Ok(http) => {
                for service in Service::of(self.deployment) {
                    checks.push(Check::new(service.name(), self.service(&http, service).await));
                }
            }
            Err(error) => checks.push(Check::new("services", Err(error))),
        }
        // Read after the agent has answered, because it clears its outcomes when it starts.
        let status = Status::read(self.layout).unwrap_or_default();
        let task = |task: Task, detail: &str| Check::new(task.name(), outcome(&status, task).map(|()| detail.into()));
        checks.push(task(Task::Certificates, "renewed on schedule"));
        checks.push(task(Task::Machines, "this machine is a member"));
        checks.push(self.cluster().await);
        checks.push(Check::new(Task::Backup.name(), self.backup(&status)));
        let has_failed = |it: &Task| status.outcome(*it).is_some_and(|outcome| outcome.is_err());
        checks.extend([Task::Invitations, Task::IdleSweep].into_iter().filter(has_failed).map(|it| task(it, "")));
        checks
    }

    async fn service(&self, http: &reqwest::Client, service: Service) -> anyhow::Result<String> {
        let address = self.deployment.machine.local(match service {
            Service::Agent => Port::AgentMetrics,
            Service::Node => Port::NodeMetrics,
            Service::Gateway => Port::GatewayMetrics,
            Service::Probe => Port::ProbeMetrics,
            Service::Oidc => Port::Oidc,
        });
        let Ok(response) = http.get(format!("http://{address}/readyz")).timeout(REQUEST_TIMEOUT).send().await else {
            bail!("it is not running; see `{}`", service.log_command(self.layout, self.deployment));
        };
        let is_ready = response.status().is_success();
        let why = String::from_utf8_lossy(&read_body(response).await).into_owned();
        // The node's own advice would form an empty cluster, whose backups would then be the newest.
        ensure!(
            !why.contains("ctl init") || self.layout.pending_step().exists(),
            "{} has no data; mount its volume, or run `kindred setup restore {} --reset`. Do not form a new cluster",
            self.layout.node_dir().display(),
            self.layout.recovery_file().display()
        );
        ensure!(is_ready, "it is not ready: {why}");
        Ok("running".to_owned())
    }

    pub(super) async fn cluster(&self) -> Check {
        let report = async { program::report(&mut program::ctl(self.layout, &["status", "--timeout", "8s"])?).await };
        let report = report.await;
        let is_degraded = report.as_ref().is_ok_and(|report| report["status"] == "degraded");
        let result = report.and_then(|report| match report["problems"][0]["message"].as_str() {
            Some(problem) if report["status"] != "healthy" => bail!("{problem}; see `kindred ctl status`"),
            _ => Ok("healthy".to_owned()),
        });
        Check { is_degraded, ..Check::new("cluster", result) }
    }

    fn backup(&self, status: &Status) -> anyhow::Result<String> {
        outcome(status, Task::Backup).map_err(|error| match error.to_string().contains("Permission denied") {
            true => anyhow!("{error}; the agent's user must be able to enter every directory of that path"),
            false => error,
        })?;
        let settings = &self.deployment.shared;
        let wall_ms = status.backup.as_ref().map_or(0, |backup| backup.wall_ms);
        let is_recent = now_s().saturating_sub(wall_ms / 1_000) <= BACKUP_INTERVALS_MAX * settings.backup_interval_s;
        ensure!(is_recent, "the newest is from {}; `kindred setup backup` shows why", timestamp(wall_ms));
        Ok(format!("verified, from {}, in {}", timestamp(wall_ms), settings.backup_location(self.layout)))
    }

    async fn public_url(&self) -> anyhow::Result<String> {
        let mut probe = program::command(&["probe"])?;
        for name in ["probe.env", PROBE_OVERRIDES] {
            probe.envs(files::read_variables(&self.layout.config(name))?);
        }
        probe.env_remove("KINDRED_PROBE_INTERVAL").env_remove("KINDRED_PROBE_LISTEN_OPERATIONS");
        let report = program::report(&mut probe).await?;
        let url = self.deployment.shared.url();
        let [cause, advice] = ["cause", "advice"].map(|field| report["failure"][field].as_str().unwrap_or_default());
        ensure!(report["ok"] == true, "{url}: {cause}. {advice}");
        Ok(format!("the probe linked and unlinked a browser through {url}"))
    }

    fn recovery_file(&self) -> anyhow::Result<String> {
        let current = Bundle::collect(self.layout, self.deployment.shared.clone())?;
        // The operator may have moved the file off the machine.
        let is_current = files::read_json(&self.layout.recovery_file())?.is_none_or(|saved: Bundle| saved == current);
        ensure!(is_current, "a secret or setting has changed; run `kindred setup`, and copy the file again");
        Ok("current".to_owned())
    }
}

async fn until_passed(
    limit: Duration,
    is_awaited: impl Fn(&Check) -> bool,
    run: impl AsyncFn() -> Vec<Check>,
) -> Vec<Check> {
    let started = Instant::now();
    let mut shown = String::new();
    loop {
        let checks = run().await;
        let has_time = started.elapsed() < limit;
        let Some(failed) = checks.iter().find(|it| has_time && !it.ok && is_awaited(it)) else { return checks };
        // A normal start passes through failures that would only alarm.
        if started.elapsed() > PUBLIC_URL_TIMEOUT / 2 && shown != failed.detail {
            eprintln!("Waiting for {}: {}", failed.name, failed.detail);
            shown.clone_from(&failed.detail);
        }
        sleep(POLL_INTERVAL).await;
    }
}
