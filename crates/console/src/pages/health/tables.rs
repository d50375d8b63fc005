//! Success by step, and by group of users.

use kindred_health::latency::quantile_ms;
use kindred_health::snapshot::Snapshot;
use kindred_health::steps::{GatewayRefusal, Loss, Step, StepCount};
use kindred_reports::health::breakdown::{GroupRow, anomalies};
use kindred_reports::health::dimension::Filter;
use kindred_reports::health::{percent, success};
use kindred_wire::reason::Reason;

use crate::limits::REASONS_MAX;
use crate::pages::account;
use crate::view::Tone;
use crate::view::table::{Cell, Table};
use crate::view::text::{duration, sentence};

pub(crate) const STEPS_HINT: &str = "A user counts as lost once at each step, however often they retry. Durations are \
    accurate within a factor of two. Reports are what clients told Diagnose.";
pub(crate) const GROUPS_HINT: &str = "Worst first. Success is the share of users who get through every step.";

pub(crate) fn steps(snapshot: &Snapshot, filter: &Filter) -> Table {
    let reasons = |losses: &[Loss]| Cell::lines(&success::reasons(losses, REASONS_MAX));
    let median = |buckets: &[u64]| quantile_ms(buckets, 0.5).map(duration);
    let rows = success::steps(snapshot, filter).into_iter().map(|it| {
        let is_affected = filter.is_empty() && anomalies(snapshot).any(|anomaly| anomaly.step == it.count.step);
        let took = median(&it.count.durations);
        let usually = took.as_ref().and(median(&it.usual_durations)).map(|usual| format!("usually {usual}"));
        [
            Cell::name(it.count.step.title()),
            success_cell(it.share, is_affected),
            Cell::text(percent(it.usual)),
            Cell::text(success::lost(&it.count)),
            Cell::text(took.unwrap_or_default()).note(usually.unwrap_or_default()),
            reasons(&it.count.losses).note(sentence(meaning(&it.count))),
            reasons(&it.count.reports),
        ]
    });
    let labels = ["Step", "Success", ">Usual", ">Lost", ">Median time", "Top reasons", "Users' reports"];
    Table::new("Steps", labels, rows).or_empty("No user matches in this period.")
}

/// Explains a step's main reason.
fn meaning(count: &StepCount) -> &'static str {
    let reason = success::main_reason(count);
    if count.step == Step::SignOut {
        return account::explain(reason);
    }
    let of_gateway = GatewayRefusal::from_name(reason).map(GatewayRefusal::meaning);
    of_gateway.or(Reason::from_name(reason).map(|reason| reason.advice())).unwrap_or_default()
}

pub(crate) fn groups(groups: &[GroupRow], href: impl Fn(&GroupRow) -> String) -> Table {
    let rows = groups.iter().map(|it| {
        let worst = it.worst_step.as_ref();
        let lost = worst.map(|count| format!("lost {}", success::lost(count))).unwrap_or_default();
        [
            Cell::name(&it.name).link(href(it)),
            success_cell(it.share, it.is_affected),
            Cell::text(percent(it.usual)),
            Cell::number(it.linked),
            Cell::number(it.lost),
            Cell::number(it.sign_outs),
            Cell::text(worst.map_or("", |count| count.step.title())).note(lost),
            Cell::code(worst.map_or("", success::main_reason)),
        ]
    });
    let labels = ["Group", "Success", ">Usual", ">Linked", ">Lost users", ">Sign-outs", "Worst step", "Main reason"];
    Table::new("Groups", labels, rows).or_empty("This period has no counts by this dimension.")
}

fn success_cell(share: Option<f64>, is_affected: bool) -> Cell {
    match share {
        None if is_affected => Cell::badge(Tone::Bad, "affected"),
        None => Cell::text(""),
        Some(_) if is_affected => Cell::badge(Tone::Bad, format!("{} · affected", percent(share))),
        Some(value) => Cell::name(percent(share)).meter(Tone::Neutral, value),
    }
}
