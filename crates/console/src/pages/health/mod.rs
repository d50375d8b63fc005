//! Pairing health: the funnel, its trend, the segments, and the reasons for failures and sign-outs.

pub(super) mod segments;

use std::cmp::Reverse;
use std::sync::Arc;

use axum::extract::State;
use http::{StatusCode, Uri};
use kindred_cli::output::{thousands, timestamp};
use kindred_health::latency::quantile_ms;
use kindred_health::limits::{SHORT_INTERVAL_SECONDS, WINDOW_SECONDS_DEFAULT, WINDOW_SECONDS_MAX};
use kindred_health::snapshot::{ReasonCount, Segment, Snapshot, Stage};
use kindred_wire::pb::session::v1::EndReason;
use kindred_wire::reason::Reason;

use self::segments::{DIMENSIONS, Dimension};
use super::{account, incidents, refuse};
use crate::nodes::Nodes;
use crate::query::Query;
use crate::view::Tone;
use crate::view::blocks::{Choices, Empty, Figure, Figures, Link, Notice};
use crate::view::charts::{Bar, Bars, FunnelStep, SmallFunnel, Trend};
use crate::view::page::{Page, Section};
use crate::view::table::{Cell, Table};
use crate::view::text::{count, duration, or, percent, sentence, share};

const WINDOW_CHOICES: [u32; 4] = [60, WINDOW_SECONDS_DEFAULT, 900, WINDOW_SECONDS_MAX];
const PATH: &str = "/health";

pub(super) async fn page(State(nodes): State<Arc<Nodes>>, uri: Uri) -> Page {
    let (mut page, query) = (Page::live("Pairing health", &uri), Query::of(&uri));
    let window = query.get("window").map_or(Some(WINDOW_SECONDS_DEFAULT), |text| text.parse().ok());
    page.push(window_choices(&query, window));
    let Some(window) = window.filter(|seconds| (SHORT_INTERVAL_SECONDS..=WINDOW_SECONDS_MAX).contains(seconds)) else {
        let help = format!("It must be a number of seconds, {SHORT_INTERVAL_SECONDS} to {WINDOW_SECONDS_MAX}.");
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
    for Dimension { parameter, label, value } in &DIMENSIONS {
        let Some(wanted) = query.get(parameter) else { continue };
        snapshot.segments.retain(|segment| value(segment) == wanted);
        filters.push(Link::new(&format!("{label}: {wanted} ×"), &query.without(parameter).href(PATH), true));
    }
    let scope = if filters.is_empty() { "" } else { " All segments: filters do not apply." };
    if !filters.is_empty() {
        page.push(Choices { label: "Filters", links: filters });
    }
    push_notices(page, &snapshot);
    snapshot.segments.sort_by(segments::worst_first);
    if snapshot.segments.is_empty() {
        let text = "No pairing matches in this window. Choose a longer one, or link a device:";
        page.push(Section::new("Funnel").with(Empty { text, command: "kindred companion --keys laptop.json" }));
    } else {
        let all = segments::total(&snapshot.segments);
        page.push(figures(&all, &snapshot));
        let hint = "Attempts that passed or failed each step. Abandoned tickets are not failures.";
        page.push(Section::new("Funnel").half().hint(hint).with(Bars::funnel(&steps(&all))));
        let trend = Trend::new(&snapshot.series, snapshot.window_seconds);
        let hint = format!("Up to {}.{scope}", timestamp(snapshot.taken_at_ms));
        page.push(Section::new("Trend").half().hint(&hint).with(trend));
        let hint = "Worst first, allowing for sample size. Select a row's name to filter the page.";
        page.push(Section::new("Segments").hint(hint).with(segment_table(&snapshot.segments, query)));
        for dimension in &DIMENSIONS {
            page.push(breakdown(&snapshot.segments, dimension, query));
        }
        let failures = reasons(&all.failures, Tone::Bad).or_empty("Nothing failed in this window.");
        page.push(Section::new("Failure reasons").half().with(failures));
        let declined = reasons(&all.declined, Tone::Neutral).or_empty("Nothing was declined in this window.");
        let hint = "Ended by the user or by the account's own state.";
        page.push(Section::new("Declined").half().hint(hint).with(declined));
        let hint = "Includes the time that users take. Accurate within a factor of two.";
        page.push(Section::new("Latency").half().hint(hint).with(latencies(&all)));
    }
    let section = Section::new("Sign-outs").hint(scope).with(sign_outs(&snapshot));
    page.push(if snapshot.segments.is_empty() { section } else { section.half() });
}

fn push_notices(page: &mut Page, snapshot: &Snapshot) {
    if let Some(worst) = segments::worst_notice(&snapshot.segments) {
        page.push(worst);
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
    let (attempts, reporting) = (all.attempts(), snapshot.nodes_reporting.len());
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

fn steps(segment: &Segment) -> [FunnelStep; 5] {
    let step = |name: &'static str, passed: u64, stage: Stage| {
        let failures = segment.failures.iter().filter(|failure| failure.stage == stage);
        FunnelStep { name, passed, failed: failures.map(|failure| failure.count).fold(0, u64::saturating_add) }
    };
    [
        step("Opened", segment.opened, Stage::Open),
        step("Scanned", segment.scanned, Stage::Scan),
        step("Approved", segment.approved, Stage::Approve),
        step("Linked", segment.linked, Stage::Link),
        step("History complete", segment.history_complete, Stage::History),
    ]
}

fn failure_rate(segment: &Segment) -> Cell {
    let (failed, attempts) = (segment.failed(), segment.attempts());
    let tone = match segments::tone(segment) {
        Tone::Good => Tone::Neutral,
        tone => tone,
    };
    Cell::name(percent(failed, attempts)).meter(tone, share(failed, attempts))
}

fn segment_table(ranked: &[Segment], query: &Query) -> Table {
    let row = |segment: &Segment| {
        let only = DIMENSIONS.iter().fold(query.clone(), |query, by| query.with(by.parameter, &(by.value)(segment)));
        let name = Cell::name(format!("{} {}", segment.platform, segment.app_version)).link(only.href(PATH));
        let (tone, status) = match segments::tone(segment) {
            Tone::Bad => (Tone::Bad, "failing"),
            Tone::Warning => (Tone::Warning, "elevated"),
            Tone::Good => (Tone::Good, "normal"),
            Tone::Neutral => (Tone::Neutral, "few attempts"),
        };
        [
            name.note(format!("{} · policy {}", segment.region, segments::cohort(segment))),
            Cell::badge(tone, status),
            Cell::funnel(SmallFunnel::new(&steps(segment))),
            Cell::number(segment.linked),
            Cell::number(segment.failed()),
            failure_rate(segment),
            Cell::code(segments::top_failure(segment).map_or("", |failure| failure.reason.as_str())),
        ]
    };
    let labels = ["Segment", "Status", "Funnel", ">Linked", ">Failed", "Failure rate", "Main reason"];
    Table::new("Segments", labels, ranked.iter().map(row))
}

fn breakdown(all: &[Segment], dimension: &Dimension, query: &Query) -> Section {
    let rows = segments::group_by(all, dimension).into_iter().map(|(value, sum)| {
        let name = Cell::name(or(&value, "unknown")).link(query.with(dimension.parameter, &value).href(PATH));
        [name, Cell::number(sum.linked), Cell::number(sum.failed()), failure_rate(&sum)]
    });
    let table = Table::new(dimension.label, [dimension.label, ">Linked", ">Failed", "Failure rate"], rows);
    Section::new(&format!("By {}", dimension.label.to_lowercase())).half().with(table)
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
    Bars::new(counts.into_iter().map(|ReasonCount { stage, reason, count }| {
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
    Table::new("Latency", ["Stage", ">Median", ">p90", ">p99"], rows).or_empty("No stage was completed in this window.")
}

fn sign_outs(snapshot: &Snapshot) -> Bars {
    let mut counts: Vec<_> = snapshot.sign_outs.iter().collect();
    counts.sort_by_key(|(_, number)| Reverse(**number));
    let top = counts.first().map_or(0, |(_, number)| **number);
    let bars = counts.into_iter().map(|(name, number)| {
        let label = account::explain(EndReason::from_str_name(name).unwrap_or_default());
        Bar::new(label, &thousands(*number), share(*number, top), Tone::Neutral).note(name)
    });
    Bars::new(bars).or_empty("No device was signed out in this window.")
}
