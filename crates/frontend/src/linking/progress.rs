//! Measures the current stage of a rollout, for the controller and for operators.

use kindred_core::linking::Linking;
use kindred_health::guardrail::{Breach, Counts, StagePlan, assess};
use kindred_health::outcome::Outcome;
use kindred_wire::pb::admin::v1::{OutcomeComparison, RolloutProgress};

use crate::health::cluster::ClusterHealth;

#[derive(Clone, Copy)]
pub(super) enum Decision {
    Wait,
    Advance,
    RollBack(Breach),
}

/// Assesses the rollout in progress, if there is one. `now_ms` is the metadata shard's time.
pub(super) async fn assess_rollout(
    health: &ClusterHealth,
    linking: &Linking,
    now_ms: u64,
) -> Option<(RolloutProgress, Decision)> {
    let rollout = linking.rollout()?;
    let stage = rollout.current_stage()?;
    let trial = health.trial_counts(rollout.version(), rollout.stage).await;
    let plan = StagePlan {
        percent: stage.percent,
        stages: u32::try_from(rollout.plan.stages.len()).unwrap_or(u32::MAX),
        expected_reasons: &rollout.plan.expected_reasons,
        selects_old_versions: stage.max_app_version.is_some(),
    };
    let verdict = assess(&trial, &plan);
    let [(_, links), others @ ..] = verdict.outcomes;
    let Counts { candidate_attempts, candidate_failures, control_attempts, control_failures } = links;
    let missing = stage.min_attempts.saturating_sub(candidate_attempts);
    let more_attempts = || (missing > 0).then(|| format!("{missing} more attempts with the new policy"));
    let (decision, waiting_for) = match (verdict.breach, linking.blocker(now_ms).or_else(more_attempts)) {
        (Some(breach), _) => (Decision::RollBack(breach), "the automatic rollback".to_owned()),
        (None, Some(blocker)) => (Decision::Wait, blocker),
        (None, None) => (Decision::Advance, String::new()),
    };
    let progress = RolloutProgress {
        candidate_attempts,
        candidate_failures,
        control_attempts,
        control_failures,
        e_value: verdict.e_value,
        e_value_threshold: verdict.threshold,
        bake_left_ms: rollout.bake_left_ms(now_ms),
        waiting_for,
        nodes_missing: trial.nodes_missing,
        expected_refusals: verdict.expected_refusals,
        refused_share: verdict.refused_share,
        outcomes: others.map(comparison).into(),
    };
    Some((progress, decision))
}

fn comparison((outcome, counts): (Outcome, Counts)) -> OutcomeComparison {
    OutcomeComparison {
        outcome: outcome.name().to_owned(),
        candidate_count: counts.candidate_failures,
        candidate_total: counts.candidate_attempts,
        control_count: counts.control_failures,
        control_total: counts.control_attempts,
    }
}
