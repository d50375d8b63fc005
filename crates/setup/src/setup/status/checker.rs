//! Runs the checks, and has those of the services, the cluster and the files.

use std::net::TcpListener;
use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use kindred_node::operations::ReadyBody;
use kindred_probe::{http_client, read_body};
use kindred_reports::topology::status::{Level, Report};
use tokio::time::{Instant, sleep};

use super::{Check, Failure, POLL_INTERVAL, PUBLIC_URL, REQUEST_TIMEOUT, backups, outcome, sign_in};
use crate::agent::status::{Status, Task};
use crate::deployment::bundle::Bundle;
use crate::deployment::layout::Layout;
use crate::deployment::limits::START_TIMEOUT;
use crate::deployment::{Deployment, Port, files, program};
use crate::setup::install::{Generated, Service, overrides};

/// Time for the proxy to get its certificate.
const PUBLIC_URL_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Checker<'a> {
    pub layout: &'a Layout,
    pub deployment: &'a Deployment,
}

impl Checker<'_> {
    /// Repeats the checks for a while, until those pass that `is_awaited` selects.
    pub(in crate::setup) async fn all(&self, is_awaited: impl Fn(&Check) -> bool) -> Vec<Check> {
        let mut checks = until_passed(START_TIMEOUT, &is_awaited, async || self.private().await).await;
        let public = async || vec![Check::new(PUBLIC_URL, sign_in::public_url(self).await).with(Failure::Reported)];
        let is_started = checks.iter().all(|check| check.ok || !is_awaited(check));
        checks.extend(until_passed(PUBLIC_URL_TIMEOUT, |check| is_started && is_awaited(check), public).await);
        checks.push(Check::new("settings", self.settings()).with(Failure::Reported));
        checks.extend(self.edited_files().err().map(|cause| Check::new("edited_files", Err(cause))));
        checks.push(Check::new("recovery_file", self.recovery_file()));
        checks
    }

    pub async fn is_degraded(&self) -> bool {
        cluster_check(&self.report().await).failure == Failure::Degraded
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
                checks.push(Check::new("login_keys", sign_in::login_keys(self, &http).await));
            }
            Err(error) => checks.push(Check::new("services", Err(error))),
        }
        // Read after the agent has answered, because it clears its outcomes when it starts.
        let status = Status::read(self.layout).unwrap_or_default();
        let task = |task: Task, detail: &str| Check::new(task.name(), outcome(&status, task).map(|()| detail.into()));
        checks.push(task(Task::Certificates, "renewed on schedule"));
        checks.push(task(Task::Machines, "this machine is a member"));
        let report = self.report().await;
        checks.push(cluster_check(&report));
        checks.extend(report.as_ref().ok().and_then(|it| sign_in::users(it.faults.as_ref()?)));
        checks.extend(backups::checks(self, &status, report.as_ref().ok()).await);
        let has_failed = |it: &Task| status.outcome(*it).is_some_and(|outcome| outcome.is_err());
        checks.extend([Task::Invitations, Task::IdleSweep].into_iter().filter(has_failed).map(|it| task(it, "")));
        checks
    }

    pub(super) async fn service(&self, http: &reqwest::Client, service: Service) -> anyhow::Result<String> {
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
        if response.status().is_success() {
            return Ok("running".to_owned());
        }
        let body = read_body(response).await;
        let why = match serde_json::from_slice::<ReadyBody>(&body) {
            Ok(body) => body.why.join("; "),
            Err(_) => String::from_utf8_lossy(&body).into_owned(),
        };
        let has_lost_data = matches!(service, Service::Node)
            && !self.layout.pending_step().exists()
            && self.report().await.is_ok_and(|report| report.has_no_members());
        let restore = format!("kindred setup restore {} --reset", self.layout.recovery_file().display());
        // The node's own advice would form an empty cluster, whose backups would then be the newest.
        ensure!(
            !has_lost_data,
            "{} has no data; mount its volume, or run `{restore}`. Do not form a new cluster",
            self.layout.node_dir().display()
        );
        bail!("it is not ready: {why}")
    }

    /// What `kindred ctl status` prints.
    async fn report(&self) -> anyhow::Result<Report> {
        program::report(&mut program::ctl(self.layout, &["status", "--timeout", "8s"])?).await
    }

    fn settings(&self) -> anyhow::Result<String> {
        overrides::check(&Bundle::collect(self.layout, self.deployment.shared.clone())?)?;
        Ok("the .local files are valid".to_owned())
    }

    fn edited_files(&self) -> anyhow::Result<()> {
        let generated = Generated::load(self.layout)?;
        let Some(beside) = generated.unmerged().next() else { return Ok(()) };
        bail!(
            "{} has changes that are not in effect, because {} was edited; merge them and delete the first file, or \
             delete the second. Then run `kindred setup`",
            beside.display(),
            beside.with_extension("").display()
        )
    }

    fn recovery_file(&self) -> anyhow::Result<String> {
        let current = Bundle::collect(self.layout, self.deployment.shared.clone())?;
        // The operator may have moved the file off the machine.
        let is_current = files::read_json(&self.layout.recovery_file())?.is_none_or(|saved: Bundle| saved == current);
        ensure!(is_current, "a secret or setting has changed; run `kindred setup`, and copy the file again");
        Ok("current".to_owned())
    }
}

fn cluster_check(report: &anyhow::Result<Report>) -> Check {
    let report = match report {
        Ok(report) => report,
        Err(error) => return Check::new("cluster", Err(anyhow!("{error:#}"))),
    };
    let result = match report.problems.first() {
        Some(problem) => Err(anyhow!("{}; see `kindred ctl status`", problem.message)),
        None => Ok("healthy".to_owned()),
    };
    let failure = if report.status == Level::Degraded { Failure::Degraded } else { Failure::Temporary };
    Check::new("cluster", result).with(failure)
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
