//! Measures the current stage of a rollout, for the controller and for operators.

use kindred_core::linking::Linking;
use kindred_health::guardrail;
use kindred_health::guardrail::Counts;
use kindred_health::trials::ArmCounts;
use kindred_wire::pb::admin::v1::RolloutProgress;

use crate::status::cluster::ClusterHealth;

pub(super) enum Decision {
    Wait,
    Advance,
    RollBack,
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
    let (candidate_attempts, candidate_failures) = tally(&trial.candidate, &rollout.plan.expected_reasons);
    let (control_attempts, control_failures) = tally(&trial.control, &rollout.plan.expected_reasons);
    let counts = Counts { candidate_attempts, candidate_failures, control_attempts, control_failures };
    let stages = u32::try_from(rollout.plan.stages.len()).unwrap_or(u32::MAX);
    let verdict = guardrail::evaluate(counts, stage.percent, stages);
    let missing = stage.min_attempts.saturating_sub(candidate_attempts);
    let more_attempts = || (missing > 0).then(|| format!("{missing} more attempts with the new policy"));
    let (decision, waiting_for) = match linking.blocker(now_ms).or_else(more_attempts) {
        _ if verdict.is_breached => (Decision::RollBack, "the automatic rollback".to_owned()),
        Some(blocker) => (Decision::Wait, blocker),
        None => (Decision::Advance, String::new()),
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
    };
    Some((progress, decision))
}

/// Attempts and failures. An expected failure counts as neither, or it would dilute the unexpected ones.
fn tally(arm: &ArmCounts, expected_reasons: &[String]) -> (u64, u64) {
    let unexpected = arm.failures.iter().filter(|(reason, _)| !expected_reasons.contains(reason));
    let failures = unexpected.fold(0u64, |sum, (_, count)| sum.saturating_add(*count));
    (arm.linked.saturating_add(failures), failures)
}
