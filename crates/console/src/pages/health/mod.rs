//! Pairing health: what is unusual, the funnel, its trend, the segments, and the reasons for failures and sign-outs.

pub(super) mod outcomes;
pub(super) mod segments;

use std::cmp::Reverse;
use std::sync::Arc;

use axum::extract::State;
use http::{StatusCode, Uri};
use kindred_cli::output::thousands;
use kindred_health::latency::quantile_ms;
use kindred_health::limits::{
    HISTORY_KEPT_SECONDS, SHORT_INTERVAL_SECONDS, WINDOW_SECONDS_DEFAULT, WINDOW_SECONDS_MAX,
};
use kindred_health::merge::{merge, total, worst_first};
use kindred_health::snapshot::{ReasonCount, Segment, Snapshot, Stage};
use kindred_wire::reason::Reason;

use self::segments::{DIMENSIONS, Dimension};
use super::{incidents, refuse, timeline};
use crate::nodes::Nodes;
use crate::query::Query;
use crate::view::Tone;
use crate::view::blocks::{Choices, Empty, Figure, Figures, Link, Notice};
use crate::view::charts::{Bar, Bars};
use crate::view::page::{Page, Section};
use crate::view::table::{Cell, Table};
use crate::view::text::{count, duration, percent, sentence, share};
use crate::view::trend::{self, Trend};

const WINDOW_CHOICES: [u32; 6] = [60, WINDOW_SECONDS_DEFAULT, 900, WINDOW_SECONDS_MAX, 86_400, 7 * 86_400];
const PATH: &str = "/health";

pub(super) async fn page(State(nodes): State<Arc<Nodes>>, uri: Uri) -> Page {
    let mut page = Page::live("Pairing health", &uri);
    let query = Query::of(&uri);
    let window = query.get("window").map_or(Some(WINDOW_SECONDS_DEFAULT), |text| text.parse().ok());
    page.push(window_choices(&query, window));
    let Some(window) = window.filter(|seconds| (SHORT_INTERVAL_SECONDS..=HISTORY_KEPT_SECONDS).contains(seconds))
    else {
        let help = format!("It must be a number of seconds, {SHORT_INTERVAL_SECONDS} to {HISTORY_KEPT_SECONDS}.");
        return refuse(page, StatusCode::BAD_REQUEST, "Invalid window", &help);
    };
    match nodes.health(window).await {
        Ok(snapshot) => push_snapshot(&mut page, snapshot, &query),
        Err(error) => page.push(Notice::failed("pairing health", &error)),
    }
    page
}

fn window_choices(query: &Query, current: Option<u32>) -> Choices {
    let link = |seconds: u32| {
        let href = query.with("window", &seconds.to_string()).href(PATH);
        Link::new(&duration(u64::from(seconds) * 1000), &href, current == Some(seconds))
    };
    Choices { label: "Window", links: WINDOW_CHOICES.map(link).into() }
}

fn push_snapshot(page: &mut Page, mut snapshot: Snapshot, query: &Query) {
    let mut filters = Vec::new();
    for Dimension { parameter, label, value, .. } in &DIMENSIONS {
        let Some(wanted) = query.get(parameter) else { continue };
        let approver_segments = snapshot.finest_segments().iter().filter(|it| value(it) == wanted).cloned().collect();
        let Snapshot { segments, approver_segments, .. } =
            merge([Snapshot { approver_segments, ..Snapshot::default() }]);
        snapshot = Snapshot { segments, approver_segments, ..snapshot };
        snapshot.baseline.segments.retain(|segment| value(segment) == wanted);
        filters.push(Link::new(&format!("{label}: {wanted} ×"), &query.without(parameter).href(PATH), true));
    }
    let scope = if filters.is_empty() { "" } else { "All segments: filters do not apply." };
    if !filters.is_empty() {
        page.push(Choices { label: "Filters", links: filters });
    }
    push_notices(page, &snapshot);
    snapshot.segments.sort_by(worst_first);
    let all = total(&snapshot.segments);
    if snapshot.segments.is_empty() {
        let text = "No pairing matches in this window. Choose a longer one, or link a device:";
        page.push(Section::new("Funnel").with(Empty { text, command: "kindred companion --keys laptop.json" }));
    } else {
        page.push(figures(&all, &snapshot));
        page.push(outcomes::rates(&snapshot));
        page.push(Section::new("Trend").half().hint(scope).with(Trend::new(&snapshot, trend::LINKS)));
        segments::breakdowns(&snapshot, Some(query)).into_iter().for_each(|section| page.push(section));
        let hint = "Companions, worst first. A segment also fails if its users' phones or home region do. Select a \
            name to filter the page.";
        page.push(Section::new("Segments").hint(hint).with(segments::table(&snapshot.segments, query)));
        let hint = "Attempts that passed or failed each step. Abandoned tickets are not failures.";
        page.push(Section::new("Funnel").half().hint(hint).with(Bars::funnel(&segments::steps(&all))));
        page.push(Section::new("Handoffs").half().hint(scope).with(Trend::new(&snapshot, trend::HANDOFFS)));
        push_reasons(page, &all);
    }
    page.push(outcomes::sign_outs(&snapshot).hint(scope));
    if !all.latency.is_empty() {
        let hint = "Includes the time that users take. Accurate within a factor of two.";
        page.push(Section::new("Latency").half().hint(hint).with(latencies(&all)));
    }
}

pub(super) fn push_reasons(page: &mut Page, all: &Segment) {
    let failures = reasons(&all.failures, Tone::Bad).or_empty("Nothing failed in this window.");
    page.push(Section::new("Failure reasons").half().with(failures));
    let declined = reasons(&all.declined, Tone::Neutral).or_empty("Nothing was declined in this window.");
    let hint = "Ended by the user or by the account's own state.";
    page.push(Section::new("Declined").half().hint(hint).with(declined));
}

fn push_notices(page: &mut Page, snapshot: &Snapshot) {
    if snapshot.window_seconds > WINDOW_SECONDS_MAX {
        page.push(Section::new("Anomalies").with(timeline::anomalies(&snapshot.anomalies)));
    } else {
        snapshot.anomalies.iter().for_each(|anomaly| page.push(outcomes::notice(anomaly)));
    }
    if !snapshot.unavailable_regions.is_empty() {
        let text = format!("Some pairings cannot proceed in {}.", snapshot.unavailable_regions.join(", "));
        page.push(Notice::new(Tone::Bad, "A shard has no leader", &text).link("See shards", "/"));
    }
    for incident in &snapshot.incidents {
        page.push(incidents::notice(incident.id, &incident.region, &incident.message));
    }
    if !snapshot.nodes_missing.is_empty() {
        page.push(Notice::nodes_missing(&snapshot.nodes_missing));
    }
}

fn figures(all: &Segment, snapshot: &Snapshot) -> Figures {
    let attempts = all.attempts();
    let reporting = snapshot.nodes_reporting.len();
    let reason = segments::top_failure(all).map_or("no failure", |failure| failure.reason.as_str());
    let nodes = format!("{reporting} of {}", reporting + snapshot.nodes_missing.len());
    let (coverage, tone) =
        if snapshot.nodes_missing.is_empty() { ("complete", Tone::Neutral) } else { ("incomplete", Tone::Warning) };
    let figures = vec![
        Figure::new("Link success", &percent(all.linked, attempts), &count(attempts, "attempt"), segments::tone(all)),
        Figure::new("Linked", &thousands(all.linked), &count(all.opened, "opened ticket"), Tone::Neutral),
        Figure::new("Failed", &thousands(all.failed()), reason, Tone::Neutral),
        Figure::new("Nodes reporting", &nodes, coverage, tone),
    ];
    Figures { figures }
}

fn stage_name(stage: Stage) -> &'static str {
    match stage {
        Stage::Open => "Opening",
        Stage::Scan => "Scanning",
        Stage::Approve => "Approving",
        Stage::Link => "Linking",
        Stage::History => "History handoff",
        Stage::Session => "Using a session",
        Stage::Unknown => "Unknown stage",
    }
}

fn reasons(counts: &[ReasonCount], tone: Tone) -> Bars {
    let mut counts: Vec<_> = counts.iter().collect();
    counts.sort_by_key(|reason| Reverse(reason.count));
    let top = counts.first().map_or(0, |reason| reason.count);
    Bars::new(counts.into_iter().map(|ReasonCount { stage, reason, count, .. }| {
        let meaning = Reason::from_name(reason).map(|reason| sentence(reason.advice())).unwrap_or_default();
        let bar = Bar::new(reason, &thousands(*count), share(*count, top), tone);
        bar.note(&format!("{}. {meaning}", stage_name(*stage)))
    }))
}

fn latencies(all: &Segment) -> Table {
    let rows = all.latency.iter().map(|(stage, buckets)| {
        let quantile = |q: f64| Cell::text(quantile_ms(buckets, q).map(duration).unwrap_or_default());
        let span = match stage {
            Stage::Open => "Opening a ticket",
            Stage::Scan => "Open to scan",
            Stage::Approve => "Scan to approval",
            Stage::Link => "Whole pairing",
            other => stage_name(*other),
        };
        [Cell::name(span), quantile(0.5), quantile(0.9), quantile(0.99)]
    });
    Table::new("Latency", ["Stage", ">Median", ">p90", ">p99"], rows)
}
