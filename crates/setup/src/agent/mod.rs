//! `kindred agent`: the recurring work on a machine that `kindred setup` has prepared.
//!
//! The tasks run independently, so that certificates are renewed while the cluster or the bucket is unreachable.

mod backups;
mod invitations;
mod membership;
mod provider_state;
pub mod status;

use std::time::Duration;

use kindred_core::cluster::version::Build;
use kindred_node::readiness::Answer;
use kindred_process::output::Exit;
use kindred_process::signals::{self, Hangup};
use kindred_process::{task_panicked, watch_parent};
use kindred_reports::idle::Sweep;
use kindred_telemetry::{metrics_port, server};
use kindred_wire::net::{Net as _, Tcp};
use kindred_wire::tasks::CriticalTasks;
use serde::de::DeserializeOwned;
use tokio::time::sleep;

use self::status::{Recorder, Task};
use crate::deployment::layout::Layout;
use crate::deployment::limits::{DAY_SECONDS, TASK_TIMEOUT};
use crate::deployment::{Deployment, Port, authority, now_s, program};

/// Tasks compare the wall clock this often, because a timer would miss a corrected clock or a suspended machine.
const TICK: Duration = Duration::from_secs(1);
const SWEEP_RETRY_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// A sweep may end this many sessions, and one more for every [`ACCOUNTS_PER_ENDED_SESSION`] accounts.
const ENDED_SESSIONS_BASE: u64 = 100;
const ACCOUNTS_PER_ENDED_SESSION: u64 = 10;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    layout: Layout,
    /// Exit when standard input closes, so that the process does not outlive its parent.
    #[arg(long, hide = true)]
    lifeline: bool,
}

struct Agent {
    layout: Layout,
    deployment: Deployment,
    status: Recorder,
    /// Held while the list of machines is read and saved, so that an older list never replaces a newer one.
    machine_list: tokio::sync::Mutex<()>,
}

pub fn run(args: Args, build: Build) -> anyhow::Result<()> {
    kindred_process::runtime(1)?.block_on(serve(args, build))
}

async fn serve(Args { layout, lifeline }: Args, build: Build) -> anyhow::Result<()> {
    signals::install(Hangup::Stops)?;
    let deployment = Deployment::load(&layout)?;
    server::init(&Default::default(), server::Component::Agent, &build, None)?;
    if lifeline {
        watch_parent();
    }
    let tasks = CriticalTasks::default();
    let render = server::metrics(&tasks, server::Component::Agent, &build)?;
    // The port also keeps a second agent from running.
    let address = deployment.machine.listen(Port::AgentMetrics);
    let listener = Tcp.listen(address.to_string()).await;
    let listener = listener.map_err(|error| Exit::usage(format!("cannot listen on {address}: {error}")))?;
    let status = Recorder::start(&layout);
    let agent = Agent { layout, deployment, status, machine_list: Default::default() };
    let ready = || Answer { why: Vec::new(), degraded: Vec::new() };
    tasks.spawn("operations listener", metrics_port::serve(listener, ready, render, kindred_client::env::real()));
    let work = async {
        tokio::join!(
            biased;
            renew_certificates(&agent),
            Box::pin(membership::follow(&agent)),
            Box::pin(invitations::serve(&agent)),
            Box::pin(backups::schedule(&agent)),
            Box::pin(sweep_idle_sessions(&agent)),
        )
    };
    tokio::select! {
        task = tasks.panicked() => Err(task_panicked(task)),
        _ = signals::unless_interrupted(work) => Ok(()),
    }
}

/// Whether `interval_s` has passed since `last_s`, or the clock has been set back to before it.
fn is_due(last_s: u64, interval_s: u64, now_s: u64) -> bool {
    now_s.checked_sub(last_s).is_none_or(|age_s| age_s >= interval_s)
}

/// Renews at the start, and after a third of the lifetime, which leaves two thirds to repair a failure.
async fn renew_certificates(Agent { layout, deployment, status, .. }: &Agent) {
    let mut renewed_s = u64::MAX;
    loop {
        let now_s = now_s();
        if is_due(renewed_s, deployment.shared.certificate_lifetime_s / 3, now_s)
            && status.record(Task::Certificates, authority::renew(layout, deployment, now_s))
        {
            tracing::info!("renewed the certificates");
            renewed_s = now_s;
        }
        sleep(TICK).await;
    }
}

async fn sweep_idle_sessions(agent: &Agent) {
    if !agent.deployment.shared.idle_sweep {
        return;
    }
    let sweep = async || {
        let Sweep { accounts, .. } = agent.ctl(&["idle"]).await?;
        let max = ENDED_SESSIONS_BASE + accounts / ACCOUNTS_PER_ENDED_SESSION;
        let Sweep { done, .. } = agent.ctl(&["idle", "--apply", "--max", &max.to_string()]).await?;
        tracing::info!(sessions = %serde_json::json!(done), "finished the idle sweep");
        agent.status.update(|status| status.swept_s = now_s());
        Ok(())
    };
    loop {
        let status = agent.status.get();
        if status.has_passed(Task::Machines)
            && is_due(status.swept_s, DAY_SECONDS, now_s())
            && !agent.status.record(Task::IdleSweep, sweep().await)
        {
            sleep(SWEEP_RETRY_INTERVAL).await;
        }
        sleep(TICK).await;
    }
}

impl Agent {
    fn ctl_command(&self, arguments: &[&str]) -> anyhow::Result<tokio::process::Command> {
        let timeout = TASK_TIMEOUT.as_secs().to_string();
        program::ctl(&self.layout, &[arguments, &["--timeout", &timeout]].concat())
    }

    async fn ctl<Report: DeserializeOwned>(&self, arguments: &[&str]) -> anyhow::Result<Report> {
        program::run(&mut self.ctl_command(arguments)?).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_is_repeated_after_its_interval_and_after_the_clock_is_set_back() {
        assert_eq!([99, 100, 109, 110].map(|now_s| is_due(100, 10, now_s)), [true, false, false, true]);
    }
}
