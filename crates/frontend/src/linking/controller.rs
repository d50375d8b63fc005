//! The task that advances a rollout, or rolls it back when the guardrail is breached.
//!
//! Every node runs it, and the metadata shard's leader acts. It keeps no state: a step names the rollout and stage
//! that were measured, so a step from a former leader is harmless.

use std::sync::Arc;
use std::time::Duration;

use kindred_core::cluster::registry::RegistryStep;
use kindred_core::linking::{EventKind, Linking, LinkingStep};
use kindred_core::state_machine::command::Command;
use kindred_health::guardrail::{Breach, REFUSED_SHARE_MAX};
use kindred_health::outcome::Outcome;
use kindred_wire::pb::admin::v1::RolloutProgress;
use kindred_wire::shards::Consistency;
use kindred_wire::status::Failure;

use super::progress::{Decision, assess_rollout};
use crate::health::cluster::ClusterHealth;
use crate::metrics;
use crate::request::submission::cluster_submission;
use crate::routing::ShardRouter;
use crate::routing::metadata::Metadata;
use crate::subsystems::Subsystems;

const INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct RolloutController {
    router: Arc<ShardRouter>,
    metadata: Arc<Metadata>,
    health: Arc<ClusterHealth>,
}

impl RolloutController {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        Self { router: shared.router.clone(), metadata: shared.metadata.clone(), health: shared.health.clone() }
    }

    pub(crate) async fn run(self) {
        for action in ["advance", "rollback"] {
            ::metrics::counter!(metrics::ROLLOUT_STEPS, "action" => action).increment(0);
        }
        let mut reported = None;
        loop {
            let registry = self.router.shards().registry();
            if reported != Some(registry.version) {
                export_gauges(&registry.linking);
                reported = Some(registry.version);
            }
            if registry.linking.rollout().is_some()
                && self.metadata.shard().is_ok_and(|shard| self.router.shards().is_leader(shard))
                && let Err(failure) = self.drive_rollout().await
            {
                tracing::debug!(reason = failure.reason.name(), "failed to evaluate or change the rollout; will retry");
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    async fn drive_rollout(&self) -> Result<(), Failure> {
        let (linking, now_ms) = self.metadata.linking(Consistency::Linearizable).await?;
        let Some((progress, decision)) = assess_rollout(&self.health, &linking, now_ms).await else { return Ok(()) };
        let Some((rollout, stage)) = linking.rollout().map(|now| (now.version(), now.stage)) else { return Ok(()) };
        let figures = figures(stage, &progress, decision);
        let (step, action) = match decision {
            Decision::Wait => return Ok(()),
            Decision::Advance => (LinkingStep::Advance { rollout, stage, note: figures.clone() }, "advance"),
            Decision::RollBack(_) => (LinkingStep::Abort { rollout, stage, note: figures.clone() }, "rollback"),
        };
        let command = Command::Registry(RegistryStep::Linking(step));
        let committed = self.router.submit(self.metadata.shard()?, cluster_submission(command)).await?;
        committed.reply.map_err(|rejection| Failure::from(&rejection))?;
        ::metrics::counter!(metrics::ROLLOUT_STEPS, "action" => action).increment(1);
        if matches!(decision, Decision::RollBack(_)) {
            tracing::warn!(policy_version = rollout, figures, "guardrail breached; rolled back the linking policy");
        } else {
            tracing::info!(policy_version = rollout, figures, "rollout stage passed");
        }
        Ok(())
    }
}

/// The note of an automatic step.
fn figures(stage: u8, progress: &RolloutProgress, decision: Decision) -> String {
    let stage = u32::from(stage) + 1;
    let failures = progress.candidate_failures;
    let attempts = progress.candidate_attempts;
    let failed =
        || (format!("{failures} of {attempts} attempts failed"), progress.control_failures, progress.control_attempts);
    let (candidate, control, control_total) = match decision {
        Decision::RollBack(Breach::Refusals) => {
            let refused = progress.expected_refusals;
            let share = 100.0 * progress.refused_share;
            let limit = 100.0 * REFUSED_SHARE_MAX;
            return format!(
                "stage {stage}: the new policy refused {refused} devices for an expected reason, which is {share:.0}% \
                 of them; the limit is {limit:.0}% on each platform"
            );
        }
        Decision::RollBack(Breach::Harm(outcome)) if outcome != Outcome::LinkFailed => {
            progress.outcomes.iter().find(|it| it.outcome == outcome.name()).map_or_else(failed, |it| {
                let text = format!("{} {} of {}", it.candidate_count, outcome.title(), it.candidate_total);
                (text, it.control_count, it.control_total)
            })
        }
        _ => failed(),
    };
    let number = |value: f64| if value < 1e6 { format!("{value:.1}") } else { format!("{value:.1e}") };
    let e_value = number(progress.e_value);
    let threshold = number(progress.e_value_threshold);
    format!(
        "stage {stage}: {candidate} with the new policy, {control} of {control_total} in the control; \
         e-value {e_value}, threshold {threshold}"
    )
}

fn export_gauges(linking: &Linking) {
    let is_aborted = linking.rollouts.last().and_then(|rollout| rollout.events.last());
    let is_aborted = is_aborted.is_some_and(|event| event.kind == EventKind::RolledBack && event.operator.is_none());
    let percent = linking.rollout().and_then(|rollout| rollout.current_stage()).map_or(0, |stage| stage.percent);
    ::metrics::gauge!(metrics::POLICY_VERSION).set(linking.active.version as f64);
    ::metrics::gauge!(metrics::ROLLOUT_PERCENT).set(f64::from(percent));
    ::metrics::gauge!(metrics::ROLLOUT_ABORTED).set(f64::from(u8::from(is_aborted)));
    ::metrics::gauge!(metrics::INCIDENTS_OPEN).set(linking.open_incidents().count() as f64);
}

#[cfg(test)]
mod tests {
    use kindred_core::linking::limits::TEXT_BYTES_MAX;
    use kindred_wire::pb::admin::v1::OutcomeComparison;

    use super::*;

    /// A longer note would be refused, and the rollback with it.
    #[test]
    fn largest_figures_fit_in_a_note() {
        let progress = RolloutProgress {
            candidate_attempts: u64::MAX,
            candidate_failures: u64::MAX,
            control_attempts: u64::MAX,
            control_failures: u64::MAX,
            e_value: f64::MAX,
            e_value_threshold: 999_999.0,
            expected_refusals: u64::MAX,
            refused_share: 1.0,
            outcomes: vec![OutcomeComparison {
                outcome: Outcome::ScanUnfinished.name().into(),
                candidate_count: u64::MAX,
                candidate_total: u64::MAX,
                control_count: u64::MAX,
                control_total: u64::MAX,
            }],
            ..RolloutProgress::default()
        };
        for breach in [Breach::Harm(Outcome::LinkFailed), Breach::Harm(Outcome::ScanUnfinished), Breach::Refusals] {
            assert!(figures(u8::MAX, &progress, Decision::RollBack(breach)).len() <= TEXT_BYTES_MAX);
        }
    }
}
