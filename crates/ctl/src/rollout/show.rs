//! Tables and JSON for policies and rollouts. Stages are numbered from 1 in both.

use kindred_core::linking::duration;
use kindred_health::guardrail::REFUSED_SHARE_MAX;
use kindred_health::outcome::Outcome;
use kindred_process::output::{self, fields, lines, table, thousands, timestamp};
use kindred_process::text::printable;
use kindred_reports::records::json_list;
use kindred_wire::pb::admin::v1 as pb;
use serde_json::{Value, json};

use super::plan_file::STEP_UP_NAMES;

pub(crate) const STALE_WARNING: &str = "The metadata shard's leader did not answer, so this may be out of date.";

pub(super) fn version(rollout: &pb::Rollout) -> u64 {
    rollout.plan.as_ref().and_then(|plan| plan.policy.as_ref()).map_or(0, |policy| policy.version)
}

fn stage_list(rollout: &pb::Rollout) -> &[pb::RolloutStage] {
    rollout.plan.as_ref().map(|plan| plan.stages.as_slice()).unwrap_or_default()
}

fn state_name(rollout: &pb::Rollout) -> &'static str {
    match rollout.state() {
        pb::RolloutState::Running => "running",
        pb::RolloutState::Halted => "halted",
        pb::RolloutState::Completed => "completed",
        pb::RolloutState::RolledBack => "rolled back",
        pb::RolloutState::Unspecified => "unknown",
    }
}

fn step_up_name(policy: &pb::LinkingPolicy) -> &'static str {
    STEP_UP_NAMES.iter().find(|(_, rule)| *rule == policy.step_up()).map_or("unknown", |(name, _)| *name)
}

fn list_or(items: &[String], empty: &str) -> String {
    if items.is_empty() { empty.to_owned() } else { printable(&items.join(", ")) }
}

pub(crate) fn author(event: &pb::LinkingEvent) -> String {
    match event.operator.as_str() {
        _ if event.is_automatic => "(automatic)".to_owned(),
        "" => "(anonymous)".to_owned(),
        name => printable(name),
    }
}

pub(super) fn summary(rollout: &pb::Rollout) -> String {
    let version = version(rollout);
    let state = state_name(rollout);
    format!("Rollout of policy {version}: {state}, stage {} of {}.", rollout.stage + 1, stage_list(rollout).len())
}

/// The policy's settings under their keys in a plan file.
fn settings(policy: &pb::LinkingPolicy) -> [(&'static str, String); 7] {
    let minimums: Vec<_> = policy.min_app_versions.iter().map(|(name, version)| format!("{name} {version}")).collect();
    let companions = if policy.companions_max == 0 { "none".to_owned() } else { policy.companions_max.to_string() };
    [
        ("qr_ticket_ttl", duration(policy.qr_ticket_ttl_ms)),
        ("code_ticket_ttl", duration(policy.code_ticket_ttl_ms)),
        ("methods", list_or(&policy.methods, "all")),
        ("min_app_versions", list_or(&minimums, "none")),
        ("step_up", step_up_name(policy).to_owned()),
        ("companions_max", companions),
        ("code_tries_max", policy.code_tries_max.to_string()),
    ]
}

/// The active policy, and beside it what `new` changes.
pub(super) fn policies(active: &pb::LinkingPolicy, new: Option<&pb::LinkingPolicy>) -> String {
    let mut header = vec!["setting".to_owned(), format!("policy {} (active)", active.version)];
    header.extend(new.map(|new| format!("policy {} (new)", new.version)));
    let mut rows = table(&header.iter().map(String::as_str).collect::<Vec<_>>());
    let new = new.map(settings);
    for (index, (key, value)) in settings(active).into_iter().enumerate() {
        let changed = new.as_ref().map(|new| if new[index].1 == value { "unchanged" } else { new[index].1.as_str() });
        rows.add_row([key, value.as_str()].into_iter().chain(changed).collect::<Vec<_>>());
    }
    lines(&rows)
}

pub(super) fn stages(rollout: &pb::Rollout, marks_current: bool) -> String {
    let mut rows = table(&[">stage", "regions", "platforms", "app versions", ">share", ">bake", ">min attempts"]);
    for (index, stage) in (0..).zip(stage_list(rollout)) {
        let versions = match (stage.min_app_version.as_str(), stage.max_app_version.as_str()) {
            ("", "") => "all".to_owned(),
            (min, "") => format!("from {min}"),
            ("", max) => format!("up to {max}"),
            (min, max) => format!("{min} to {max}"),
        };
        rows.add_row([
            format!("{}{}", if marks_current && index == rollout.stage { "> " } else { "" }, index + 1),
            list_or(&stage.regions, "all"),
            list_or(&stage.platforms, "all"),
            printable(&versions),
            format!("{}%", stage.percent),
            duration(stage.bake_ms),
            thousands(stage.min_attempts),
        ]);
    }
    let expected = rollout.plan.as_ref().map(|plan| list_or(&plan.expected_reasons, "")).filter(|it| !it.is_empty());
    let limit =
        format!("The guardrail allows {:.0}% of each platform's devices to be refused with", 100.0 * REFUSED_SHARE_MAX);
    lines(&rows)
        + expected
            .map(|reasons| format!("{limit} {reasons}, unless a stage has max_app_version.\n"))
            .unwrap_or_default()
            .as_str()
}

fn measurements(progress: &pb::RolloutProgress) -> String {
    let arm = |failures: u64, attempts: u64| {
        let share = 100.0 * failures as f64 / attempts.max(1) as f64;
        format!("{} of {} attempts failed ({share:.1}%)", thousands(failures), thousands(attempts))
    };
    let mut rows = vec![
        ("new policy", arm(progress.candidate_failures, progress.candidate_attempts)),
        ("control", arm(progress.control_failures, progress.control_attempts)),
    ];
    if progress.expected_refusals > 0 {
        let devices = thousands(progress.expected_refusals);
        let share = 100.0 * progress.refused_share;
        rows.push(("expected refusals", format!("{devices} devices ({share:.1}% of those with the new policy)")));
    }
    for it in progress.outcomes.iter().filter(|it| it.candidate_count > 0 || it.control_count > 0) {
        let [new, of_new, old, of_old] =
            [it.candidate_count, it.candidate_total, it.control_count, it.control_total].map(thousands);
        let title = Outcome::from_name(&it.outcome).map_or("other outcome", Outcome::title);
        rows.push((title, format!("{new} of {of_new} with the new policy, {old} of {of_old} in the control")));
    }
    rows.extend([
        ("guardrail", format!("e-value {:.2}; rolls back at {:.0}", progress.e_value, progress.e_value_threshold)),
        ("bake time left", output::duration(progress.bake_left_ms)),
    ]);
    if !progress.waiting_for.is_empty() {
        rows.push(("waiting for", printable(&progress.waiting_for)));
    }
    if !progress.nodes_missing.is_empty() {
        rows.push(("nodes not counted", list_or(&progress.nodes_missing, "")));
    }
    fields(&rows)
}

fn history(rollouts: &[pb::Rollout]) -> String {
    let mut rows = table(&[">policy", "time", "action", "by", "note"]);
    // All events of the latest rollout, and how each earlier one ended.
    for (age, rollout) in rollouts.iter().enumerate().rev() {
        let skipped = if age == 0 { 0 } else { rollout.events.len().saturating_sub(1) };
        for event in &rollout.events[skipped..] {
            let policy = version(rollout).to_string();
            let time = timestamp(event.wall_ms);
            rows.add_row([policy, time, printable(&event.action), author(event), printable(&event.note)]);
        }
    }
    lines(&rows)
}

pub(super) fn status(state: &pb::GetLinkingReply) -> String {
    let active = state.active.clone().unwrap_or_default();
    let mut parts = match state.rollouts.first() {
        None => vec!["No rollout has been started.\n".to_owned(), policies(&active, None)],
        Some(latest) => {
            let new = latest.plan.as_ref().and_then(|plan| plan.policy.as_ref());
            let mut parts = vec![format!("{}\n", summary(latest))];
            parts.extend(state.progress.as_ref().map(measurements));
            parts.push(policies(&active, new.filter(|_| state.progress.is_some())));
            parts.extend(state.progress.as_ref().map(|_| stages(latest, true)));
            parts.push(history(&state.rollouts));
            parts
        }
    };
    parts.extend(state.is_stale.then(|| format!("{STALE_WARNING}\n")));
    parts.join("\n")
}

pub(super) fn policy_json(policy: &pb::LinkingPolicy) -> Value {
    json!({
        "version": policy.version,
        "qr_ticket_ttl_ms": policy.qr_ticket_ttl_ms,
        "code_ticket_ttl_ms": policy.code_ticket_ttl_ms,
        "methods": policy.methods,
        "min_app_versions": policy.min_app_versions,
        "step_up": step_up_name(policy),
        "companions_max": (policy.companions_max != 0).then_some(policy.companions_max),
        "code_tries_max": policy.code_tries_max,
    })
}

fn stage_json(stage: &pb::RolloutStage) -> Value {
    json!({
        "regions": stage.regions,
        "platforms": stage.platforms,
        "min_app_version": Some(&stage.min_app_version).filter(|version| !version.is_empty()),
        "max_app_version": Some(&stage.max_app_version).filter(|version| !version.is_empty()),
        "percent": stage.percent,
        "bake_ms": stage.bake_ms,
        "min_attempts": stage.min_attempts,
    })
}

pub(crate) fn event_json(event: &pb::LinkingEvent) -> Value {
    json!({
        "action": event.action.replace(' ', "_"),
        "operator": (!event.is_automatic).then_some(&event.operator),
        "automatic": event.is_automatic,
        "wall_ms": event.wall_ms,
        "note": event.note,
    })
}

pub(super) fn rollout_json(rollout: &pb::Rollout) -> Value {
    json!({
        "policy_version": version(rollout),
        "state": state_name(rollout).replace(' ', "_"),
        "stage": rollout.stage + 1,
        "policy": rollout.plan.as_ref().and_then(|plan| plan.policy.as_ref()).map(policy_json),
        "stages": json_list(stage_list(rollout), stage_json),
        "expected_reasons": rollout.plan.as_ref().map(|plan| &plan.expected_reasons),
        "events": json_list(&rollout.events, event_json),
    })
}

pub(super) fn progress_json(progress: &pb::RolloutProgress) -> Value {
    json!({
        "candidate": { "attempts": progress.candidate_attempts, "failures": progress.candidate_failures },
        "control": { "attempts": progress.control_attempts, "failures": progress.control_failures },
        "expected_refusals": progress.expected_refusals,
        "refused_share": progress.refused_share,
        "outcomes": json_list(&progress.outcomes, |it| json!({
            "outcome": it.outcome,
            "candidate": { "count": it.candidate_count, "total": it.candidate_total },
            "control": { "count": it.control_count, "total": it.control_total },
        })),
        "e_value": progress.e_value,
        "e_value_threshold": progress.e_value_threshold,
        "bake_left_ms": progress.bake_left_ms,
        "waiting_for": progress.waiting_for,
        "nodes_missing": progress.nodes_missing,
    })
}
