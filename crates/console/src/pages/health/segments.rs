//! The segments of a snapshot and their groups, worst first.

use kindred_health::merge::group_by;
use kindred_health::outcome::Outcome;
use kindred_health::snapshot::{Cohort, ReasonCount, Segment, Snapshot, Stage, failure_score};

use super::PATH;
use crate::query::Query;
use crate::view::Tone;
use crate::view::charts::{FunnelStep, SmallFunnel};
use crate::view::page::Section;
use crate::view::table::{Cell, Table};
use crate::view::text::{percent, share};

const FAILING_SCORE: f64 = 0.05;
const ELEVATED_SCORE: f64 = 0.015;

pub(crate) struct Dimension {
    /// The query parameter that filters by it.
    pub(super) parameter: &'static str,
    pub(super) label: &'static str,
    /// Empty for what happened before the value was known.
    pub(super) value: fn(&Segment) -> String,
    /// Its names in an anomaly.
    names: &'static [&'static str],
}

/// The first four identify a row of [`table`].
pub(crate) static DIMENSIONS: [Dimension; 6] = [
    Dimension { parameter: "region", label: "Region", value: |it| it.region.clone(), names: &["region"] },
    Dimension { parameter: "platform", label: "Platform", value: |it| it.platform.clone(), names: &["platform"] },
    Dimension {
        parameter: "version",
        label: "App version",
        value: |it| it.app_version.clone(),
        names: &["app_version"],
    },
    Dimension { parameter: "cohort", label: "Policy cohort", value: cohort, names: &["policy_version"] },
    Dimension { parameter: "home", label: "Home region", value: |it| it.home_region.clone(), names: &["home_region"] },
    Dimension {
        parameter: "approver",
        label: "Approving app",
        value: |it| format!("{} {}", it.approver_platform, it.approver_app_version).trim().to_owned(),
        names: &["approver_platform", "approver_app_version"],
    },
];

fn cohort(segment: &Segment) -> String {
    let part = match segment.cohort {
        Cohort::None => "",
        Cohort::Candidate => " candidate",
        Cohort::Control => " control",
    };
    format!("v{}{part}", segment.policy_version)
}

fn score(segment: &Segment) -> f64 {
    failure_score(segment.failed(), segment.attempts())
}

pub(crate) fn tone(segment: &Segment) -> Tone {
    match score(segment) {
        score if score >= FAILING_SCORE => Tone::Bad,
        score if score >= ELEVATED_SCORE => Tone::Warning,
        // Too few attempts to call it good or bad.
        _ if segment.attempts() == 0 || segment.failed() > segment.attempts() / 20 => Tone::Neutral,
        _ => Tone::Good,
    }
}

pub(super) fn top_failure(segment: &Segment) -> Option<&ReasonCount> {
    segment.failures.iter().max_by_key(|failure| failure.count)
}

pub(super) fn steps(segment: &Segment) -> [FunnelStep; 5] {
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
    let failed = segment.failed();
    let attempts = segment.attempts();
    let tone = match tone(segment) {
        Tone::Good => Tone::Neutral,
        tone => tone,
    };
    Cell::name(percent(failed, attempts)).meter(tone, share(failed, attempts))
}

fn rate(outcome: Outcome, segment: &Segment) -> Cell {
    Cell::text(percent(outcome.count(segment), outcome.total(segment)))
}

pub(super) fn table(ranked: &[Segment], query: &Query) -> Table {
    let row = |segment: &Segment| {
        let only =
            DIMENSIONS[..4].iter().fold(query.clone(), |query, by| query.with(by.parameter, &(by.value)(segment)));
        let name = Cell::name(format!("{} {}", segment.platform, segment.app_version)).link(only.href(PATH));
        [
            name.note(format!("{} · policy {}", segment.region, cohort(segment))),
            Cell::funnel(SmallFunnel::new(&steps(segment))),
            Cell::number(segment.linked),
            Cell::number(segment.failed()),
            failure_rate(segment),
            rate(Outcome::ScanUnfinished, segment),
            rate(Outcome::HandoffStalled, segment),
            Cell::code(top_failure(segment).map_or("", |failure| failure.reason.as_str())),
        ]
    };
    let labels = ["Segment", "Funnel", ">Linked", ">Failed", "Failure rate", ">Unfinished", ">Stalled", "Main reason"];
    Table::new("Segments", labels, ranked.iter().map(row))
}

/// A section for each dimension, first those that an anomaly names. With a query, each value links to its filter.
pub(crate) fn breakdowns(snapshot: &Snapshot, query: Option<&Query>) -> Vec<Section> {
    let mut of_pairings = snapshot.anomalies.clone();
    of_pairings.retain(|anomaly| Outcome::OF_PAIRINGS.contains(&anomaly.outcome));
    let is_named = |by: &Dimension| of_pairings.iter().any(|anomaly| by.names.contains(&anomaly.dimension.as_str()));
    let mut dimensions: Vec<_> = DIMENSIONS.iter().collect();
    dimensions.sort_by_key(|by| !is_named(by));
    let section = |by: &Dimension| {
        let groups = group_by(snapshot.finest_segments(), |it| Some((by.value)(it)).filter(|value| !value.is_empty()));
        let rows = groups.into_iter().map(|(value, sum)| {
            let href = query.map(|query| query.with(by.parameter, &value).href(PATH)).unwrap_or_default();
            let [unfinished, stalled] = [Outcome::ScanUnfinished, Outcome::HandoffStalled].map(|it| rate(it, &sum));
            [Cell::name(value).link(href), Cell::number(sum.linked), failure_rate(&sum), unfinished, stalled]
        });
        let table = Table::new(by.label, [by.label, ">Linked", "Failure rate", ">Unfinished", ">Stalled"], rows);
        let section = Section::new(&format!("By {}", by.label.to_lowercase())).half().with(table);
        if is_named(by) { section.badge(Tone::Bad, "unusual") } else { section }
    };
    dimensions.into_iter().map(section).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn segment(platform: &str, failed: u64, attempts: u64) -> Segment {
        let failures = vec![ReasonCount::new(Stage::Open, "OVERLOADED", failed)];
        Segment { platform: platform.into(), linked: attempts - failed, failures, ..Segment::default() }
    }

    #[test]
    fn a_single_failure_does_not_outrank_a_fault() {
        let segments = [
            segment("healthy", 0, 5_000),
            segment("unlucky", 1, 1),
            segment("slightly-faulty", 20, 1_000),
            segment("background", 5, 10_000),
            segment("broken", 7, 7),
            segment("faulty", 100, 1_000),
            segment("broken", 5, 5),
        ];
        let ranked = group_by(&segments, |segment| Some(segment.platform.clone()));
        let ranked: Vec<_> = ranked.iter().map(|(name, sum)| (name.as_str(), sum.failed(), tone(sum))).collect();
        let expected = [
            ("broken", 12, Tone::Bad),
            ("faulty", 100, Tone::Bad),
            ("slightly-faulty", 20, Tone::Good),
            ("unlucky", 1, Tone::Neutral),
            ("background", 5, Tone::Good),
            ("healthy", 0, Tone::Good),
        ];
        assert_eq!(ranked, expected);
    }
}
