//! `kindred setup status` and `kindred setup backup`, and the wait at the end of every setup.

mod backups;
mod checker;
mod sign_in;

use std::time::Duration;

use anyhow::{Context as _, anyhow};
use kindred_process::output::{Exit, Output, fields};
use kindred_process::text::printable;
use kindred_wire::caller::Role;
use serde::Serialize;
use serde_json::json;
use tokio::time::{sleep, timeout};

pub(super) use self::checker::Checker;
pub(super) use self::sign_in::probe;
use super::install::Service;
use crate::agent::status::{Status, Task};
use crate::deployment::files::{self, Access};
use crate::deployment::layout::Layout;
use crate::deployment::limits::TASK_TIMEOUT;
use crate::deployment::{Deployment, cluster};
use kindred_probe::http_client;

pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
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
    #[serde(skip)]
    pub(super) failure: Failure,
}

/// What a failed check means to `kindred setup`. Every kind fails `kindred setup status`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Failure {
    /// Setup waits, and fails if it lasts.
    Temporary,
    /// The cluster serves, but has a problem such as a lost machine.
    Degraded,
    /// Setup fails without waiting.
    Lasting,
    /// Setup has done its work, and only shows the check.
    Reported,
}

impl Check {
    fn new(name: &'static str, result: anyhow::Result<String>) -> Self {
        Self {
            name,
            ok: result.is_ok(),
            detail: printable(&result.unwrap_or_else(|error| format!("{error:#}"))),
            failure: Failure::Temporary,
        }
    }

    fn with(self, failure: Failure) -> Self {
        Self { failure, ..self }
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
