//! Drills: outages that are played on top of the random load and faults, and from which the cluster must recover.
//!
//! A drill that the faults hold up continues after healing, so every run reaches its verdict. It records *milestones*,
//! and a sweep passes its gate only if each was reached in some run.

mod archive;
mod bad_policy;
mod budgets;
mod credit;
mod lone_fault;
mod lost_writes;
mod operator;
mod overload;
mod refused_approvals;
mod retry_storm;
mod strangers;
mod total_loss;
mod trust;
mod victim;

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use serde::Deserialize;
use tokio::time::sleep;

use super::clients::Clients;
use super::run_state::Phase;
use super::spec::WorkloadSpec;
use crate::summary::Violation;

/// The rule that a drill breaks if the cluster does not react or recover as it must.
const RULE: &str = "drill";
/// The checks of drills whose cases are counted.
pub const COUNTED: [&str; 4] =
    [budgets::OVERCHARGED, budgets::UNDERCHARGED, overload::SHED_OUT_OF_ORDER, lost_writes::REPAIRED];
/// Simulated time after healing in which a drill must finish.
const FINISH_TIMEOUT: Duration = Duration::from_secs(90);
/// The same for a storm, whose tickets may have to expire first.
const STORM_FINISH_TIMEOUT: Duration = Duration::from_secs(230);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Drill {
    /// Clients open tickets and retry without backoff, and strangers attack an account's budget.
    RetryStorm,
    /// A rollout breaks linking for its cohort, among harmless rollouts and incidents.
    BadPolicy,
    /// Only the harmless rollouts and incidents.
    PolicyChanges,
    /// A client spends its budgets, and counts what they allow.
    Budgets,
    /// A node gets more calls of every priority than it can serve, and then a crowd through gateways with credit.
    Overload,
    /// Approvals fail until a webhook announces the fault. It needs `events`.
    RefusedApprovals,
    /// An operator admits, replaces and removes machines, and refuses certificates.
    Trust,
    /// The cluster is restored from its archived log, while nodes lose their access to the backup location.
    Archive,
    /// At the end of the run, an older disk is restored, a handoff loses its quorum or a migration its destination.
    LoneFault,
    /// At the end of the run, a disaster recovery loses the latest writes.
    LostWrites,
    /// At the end of the run, every node and the gateway are destroyed under load, and the cluster is restored.
    TotalLoss,
}

impl Drill {
    /// Whether the drill begins after the final checks.
    pub fn is_last(self) -> bool {
        matches!(self, Self::LoneFault | Self::LostWrites | Self::TotalLoss)
    }

    /// The simulated time that the drill may add to the final checks.
    pub fn recovery_time(self) -> Duration {
        if self == Self::RefusedApprovals { refused_approvals::END_TIMEOUT } else { Duration::ZERO }
    }

    /// The names of the history steps that this drill records.
    pub fn milestones(self) -> Vec<&'static str> {
        match self {
            Self::RetryStorm => [&retry_storm::MILESTONES[..], &strangers::MILESTONES[..]].concat(),
            Self::BadPolicy => [&bad_policy::MILESTONES[..], &operator::MILESTONES[..]].concat(),
            Self::PolicyChanges => operator::MILESTONES.to_vec(),
            Self::Budgets => budgets::MILESTONES.to_vec(),
            Self::RefusedApprovals => refused_approvals::MILESTONES.to_vec(),
            Self::Archive => archive::MILESTONES.to_vec(),
            Self::TotalLoss => total_loss::MILESTONES.to_vec(),
            Self::Trust => trust::MILESTONES.to_vec(),
            Self::Overload => [&overload::MILESTONES[..], &credit::MILESTONES[..]].concat(),
            Self::LoneFault | Self::LostWrites => Vec::new(),
        }
    }
}

/// Plays the run's drills at the same time.
pub async fn run(clients: &Arc<Clients>, spec: &WorkloadSpec) {
    join_all(spec.drills.iter().map(|drill| play(clients, spec, *drill))).await;
}

async fn play(clients: &Arc<Clients>, spec: &WorkloadSpec, drill: Drill) {
    let play = async {
        match drill {
            Drill::RetryStorm => Box::pin(retry_storm::run(clients, spec)).await,
            Drill::BadPolicy => Box::pin(bad_policy::run(clients, spec)).await,
            Drill::PolicyChanges => Box::pin(operator::run(clients, spec)).await,
            Drill::Budgets => Box::pin(budgets::run(clients, spec)).await,
            Drill::RefusedApprovals => Box::pin(refused_approvals::run(clients)).await,
            Drill::Archive => Box::pin(archive::run(clients, spec)).await,
            Drill::Trust => Box::pin(trust::run(clients, spec)).await,
            Drill::Overload => {
                Box::pin(overload::run(clients, spec)).await?;
                Box::pin(credit::run(clients, spec)).await
            }
            Drill::LoneFault | Drill::LostWrites | Drill::TotalLoss => Ok(()),
        }
    };
    let limit = if drill == Drill::RetryStorm { STORM_FINISH_TIMEOUT } else { FINISH_TIMEOUT };
    let overdue = async {
        clients.run_state.wait(Phase::Heal).await;
        sleep(limit).await;
    };
    tokio::select! {
        biased;
        result = play => result.unwrap_or_else(|problem| fail(clients, problem)),
        () = overdue => {
            let goal = clients.run_state.drill_goal();
            let seconds = limit.as_secs();
            fail(clients, format!("{seconds} s after healing, the drill still waits for {goal}"));
        }
    }
}

/// Checks that the cluster has recovered from the drill. Runs after the replicas have converged.
pub async fn check_recovery(clients: &Arc<Clients>, spec: &WorkloadSpec) {
    for drill in &spec.drills {
        let result = match drill {
            Drill::RetryStorm => Box::pin(retry_storm::check_recovery(clients)).await,
            Drill::BadPolicy => Box::pin(bad_policy::check_recovery(clients)).await,
            Drill::RefusedApprovals => Box::pin(refused_approvals::check_recovery(clients)).await,
            Drill::PolicyChanges
            | Drill::Budgets
            | Drill::Overload
            | Drill::Trust
            | Drill::Archive
            | Drill::LoneFault
            | Drill::LostWrites
            | Drill::TotalLoss => Ok(()),
        };
        result.unwrap_or_else(|problem| fail(clients, problem));
    }
}

/// Plays the drill that must come last, if the run has it.
pub async fn play_last(clients: &Clients, spec: &WorkloadSpec) {
    let Some(drill) = spec.drills.iter().find(|drill| drill.is_last()) else { return };
    clients.run_state.wait(Phase::Disaster).await;
    let result = match drill {
        Drill::LostWrites => Box::pin(lost_writes::run(clients, spec)).await,
        Drill::TotalLoss => Box::pin(total_loss::run(clients, spec)).await,
        _ => return Box::pin(lone_fault::run(clients, spec)).await,
    };
    result.unwrap_or_else(|problem| fail(clients, problem));
}

/// The error describes what the cluster did wrong.
type DrillResult<T = ()> = Result<T, String>;

fn fail(clients: &Clients, problem: String) {
    clients.run_state.report_violation(Violation::new(RULE, problem));
}

fn reach(clients: &Clients, milestone: &str) {
    clients.run_state.record_step("drill", milestone, Duration::ZERO);
}
