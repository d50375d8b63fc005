//! The active linking policy and the recent rollouts.

use std::cmp::Ordering;
use std::sync::Arc;

use axum::extract::State;
use http::Uri;
use kindred_core::limits::{CODE_TICKET_TTL_MS, CODE_TRIES_MAX, QR_TICKET_TTL_MS};
use kindred_health::guardrail::REFUSED_SHARE_MAX;
use kindred_health::outcome::Outcome;
use kindred_reports::health::capitalized;
use kindred_wire::pb::admin::v1::{LinkingPolicy, Rollout, RolloutProgress, RolloutStage, RolloutState, StepUp};

use super::{author, incidents};
use crate::nodes::Nodes;
use crate::view::Tone;
use crate::view::blocks::{Empty, Facts, Heading, Notice};
use crate::view::charts::{Bar, Bars};
use crate::view::page::{Page, Section};
use crate::view::table::{Cell, Table};
use crate::view::text::{count, duration, or, percent, sentence, share};

pub(super) async fn page(State(nodes): State<Arc<Nodes>>, uri: Uri) -> Page {
    let mut page = Page::live("Rollouts", &uri);
    let linking = match nodes.linking().await {
        Ok(linking) => linking,
        Err(error) => {
            page.push(Notice::failed("the rollouts", &error));
            return page;
        }
    };
    if linking.is_stale {
        page.push(Notice::stale("the metadata shard"));
    }
    for incident in linking.incidents.iter().filter(|incident| incident.closed.is_none()) {
        page.push(incidents::notice(incident.id, &incident.region, &incident.message));
    }
    let active = linking.active.clone().unwrap_or_default();
    let name = format!("v{}{}", active.version, if active.version == 0 { ", built in" } else { "" });
    let section = Section::new("Active policy").badge(Tone::Neutral, &name);
    page.push(section.hint("It applies to every new link outside a rollout's candidate cohort.").with(rules(&active)));
    if linking.rollouts.is_empty() {
        let text = "No policy has been rolled out yet. To check a plan before you start it:";
        page.push(Section::new("Recent rollouts").with(Empty { text, command: "kindred ctl rollout plan --help" }));
    }
    for (index, rollout) in linking.rollouts.iter().enumerate() {
        page.push(rollout_section(rollout, linking.progress.as_ref().filter(|_| index == 0)));
    }
    page
}

pub(super) fn version(rollout: &Rollout) -> u64 {
    rollout.plan.as_ref().and_then(|plan| plan.policy.as_ref()).map_or(0, |policy| policy.version)
}

pub(super) fn state(rollout: &Rollout) -> (Tone, &'static str) {
    match rollout.state() {
        RolloutState::Running => (Tone::Good, "running"),
        RolloutState::Halted => (Tone::Warning, "halted"),
        RolloutState::Completed => (Tone::Good, "completed"),
        RolloutState::RolledBack => (Tone::Bad, "rolled back"),
        RolloutState::Unspecified => (Tone::Neutral, "unknown"),
    }
}

pub(super) fn rollout_section(rollout: &Rollout, progress: Option<&RolloutProgress>) -> Section {
    let plan = rollout.plan.clone().unwrap_or_default();
    let (tone, state) = state(rollout);
    let mut section = Section::new(&format!("Rollout of policy v{}", version(rollout))).badge(tone, state);
    if let Some(last) = rollout.events.last().filter(|_| matches!(tone, Tone::Warning | Tone::Bad)) {
        let title = sentence(&format!("{} by {}", last.action, author(last)));
        section = section.with(Notice::new(tone, title.trim_end_matches('.'), &last.note));
    }
    let labels = ["Stage", "Status", "Selects", ">Candidate share", ">Bake time", ">Minimum attempts"];
    let stages = (0..).zip(&plan.stages).map(|(index, stage)| stage_row(rollout, index, stage));
    section = section.with(Table::new("Stages", labels, stages));
    if let Some(progress) = progress {
        section = with_progress(section, progress);
    }
    let mut policy = rules(&plan.policy.clone().unwrap_or_default());
    if !plan.expected_reasons.is_empty() {
        policy = policy.with("Expected refusals", Cell::code(plan.expected_reasons.join(", ")));
    }
    let events = rollout.events.iter().rev().map(|event| {
        [Cell::time(event.wall_ms), Cell::name(&event.action), Cell::text(author(event)), Cell::text(&event.note)]
    });
    section.with(Heading { text: "New policy" }).with(policy).with(Heading { text: "History" }).with(Table::new(
        "History",
        ["Time", "Change", "By", "Note"],
        events,
    ))
}

fn stage_row(rollout: &Rollout, index: u32, stage: &RolloutStage) -> [Cell; 6] {
    let (tone, status) = match (index.cmp(&rollout.stage), rollout.state()) {
        (Ordering::Less, _) | (_, RolloutState::Completed) => (Tone::Neutral, "passed"),
        (Ordering::Equal, _) => state(rollout),
        (Ordering::Greater, RolloutState::RolledBack) => (Tone::Neutral, "not reached"),
        (Ordering::Greater, _) => (Tone::Neutral, "waiting"),
    };
    let versions = match (stage.min_app_version.as_str(), stage.max_app_version.as_str()) {
        ("", "") => "all versions".to_owned(),
        (min, "") => format!("versions from {min}"),
        ("", max) => format!("versions up to {max}"),
        (min, max) => format!("versions {min} to {max}"),
    };
    let regions = stage.regions.join(", ");
    let platforms = stage.platforms.join(", ");
    [
        Cell::name(index + 1),
        Cell::badge(tone, status),
        Cell::text(format!("{} · {} · {versions}", or(&regions, "all regions"), or(&platforms, "all platforms"))),
        Cell::text(format!("{}%", stage.percent)),
        Cell::text(duration(stage.bake_ms)),
        Cell::number(stage.min_attempts),
    ]
}

fn with_progress(mut section: Section, progress: &RolloutProgress) -> Section {
    let arm = |label: &str, failures: u64, attempts: u64| {
        let note = format!("{} in {}", count(failures, "failure"), count(attempts, "attempt"));
        Bar::new(label, &percent(failures, attempts), share(failures, attempts), Tone::Bad).note(&note)
    };
    // Evidence multiplies, so progress towards the threshold is linear in its logarithm.
    let evidence = progress.e_value;
    let threshold = progress.e_value_threshold;
    let reached = if threshold > 1.0 { evidence.max(1.0).ln() / threshold.ln() } else { 0.0 };
    let value = if evidence < 1e6 { format!("{evidence:.1}") } else { format!("{evidence:.1e}") };
    let guardrail = Bar::new("Guardrail", &format!("{value} of {threshold:.0}"), reached, Tone::Warning)
        .note("Evidence that the candidate does more harm (e-value, log scale). A full bar rolls back.");
    let mut bars = vec![
        arm("Candidate failure rate", progress.candidate_failures, progress.candidate_attempts),
        arm("Control failure rate", progress.control_failures, progress.control_attempts),
    ];
    if progress.expected_refusals > 0 {
        let devices = count(progress.expected_refusals, "device");
        let limit = 100.0 * REFUSED_SHARE_MAX;
        let value = format!("{:.1}%", 100.0 * progress.refused_share);
        let bar = Bar::new("Expected refusals", &value, progress.refused_share, Tone::Warning);
        bars.push(bar.note(&format!("{devices} in the candidate cohort. The guardrail allows {limit:.0}%.")));
    }
    bars.push(guardrail);
    let outcomes = progress.outcomes.iter().map(|it| {
        let rate = |count, total| Cell::text(percent(count, total)).note(format!("{count} of {total}"));
        let name = Cell::name(
            Outcome::from_name(&it.outcome).map_or_else(|| it.outcome.clone(), |it| capitalized(it.title())),
        );
        [name, rate(it.candidate_count, it.candidate_total), rate(it.control_count, it.control_total)]
    });
    let outcomes = Table::new("Other outcomes", ["Other outcome", ">Candidate", ">Control"], outcomes);
    section = section.with(Heading { text: "Candidate against control in this stage" });
    if !progress.nodes_missing.is_empty() {
        section = section.with(Notice::nodes_missing(&progress.nodes_missing));
    }
    section
        .with(Bars::new(bars))
        .with(outcomes)
        .with(Facts::default().with("Waiting for", Cell::text(&progress.waiting_for)))
}

fn rules(policy: &LinkingPolicy) -> Facts {
    let or_default = |value: u64, default: u64| if value == 0 { default } else { value };
    let minimums: Vec<_> = policy.min_app_versions.iter().map(|(platform, min)| format!("{platform} {min}")).collect();
    let step_up = match policy.step_up() {
        StepUp::Unspecified => "never",
        StepUp::DifferentContext => "if the locations differ",
        StepUp::Always => "always",
    };
    let companions = match policy.companions_max {
        0 => "the account's own".to_owned(),
        max => max.to_string(),
    };
    Facts::default()
        .with("Methods", Cell::text(or(&policy.methods.join(", "), "qr, code")))
        .with("Minimum app versions", Cell::text(or(&minimums.join(", "), "none")))
        .with("Number match for QR", Cell::text(step_up))
        .with("Companion limit", Cell::text(companions))
        .with("QR ticket lifetime", Cell::text(duration(or_default(policy.qr_ticket_ttl_ms, QR_TICKET_TTL_MS))))
        .with("Code lifetime", Cell::text(duration(or_default(policy.code_ticket_ttl_ms, CODE_TICKET_TTL_MS))))
        .with("Wrong codes to lock", Cell::number(or_default(policy.code_tries_max.into(), CODE_TRIES_MAX.into())))
}
