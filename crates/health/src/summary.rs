//! The public summary of a snapshot, in plain language.
//!
//! **Invariant:** the message has no text that a client supplied. It names only regions and common platforms.

use std::collections::BTreeMap;

use crate::recorder::{OTHER, UNKNOWN, common_platform};
use crate::snapshot::{Segment, Snapshot};

/// Attempts below which a failure rate says nothing.
pub const ATTEMPTS_MIN: u64 = 10;
/// Failures below which the service counts as working, whatever the rate.
const FAILURES_MIN: u64 = 3;
const DEGRADED_RATE: f64 = 0.05;
const OUTAGE_RATE: f64 = 0.5;
/// A region or platform is named if this share of its attempts fails, and that is twice the rate of the others.
const AFFECTED_RATE: f64 = 0.2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// There were too few attempts to tell.
    Unknown,
    Operational,
    Degraded,
    Outage,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    pub condition: Condition,
    pub message: String,
}

#[derive(Clone, Copy, Default)]
struct Tally {
    attempts: u64,
    failed: u64,
}

impl Tally {
    fn plus(self, segment: &Segment) -> Self {
        let attempts = self.attempts.saturating_add(segment.attempts());
        Self { attempts, failed: self.failed.saturating_add(segment.failed()) }
    }

    fn rate(self) -> f64 {
        self.failed as f64 / self.attempts.max(1) as f64
    }

    fn reaches(self, rate: f64) -> bool {
        self.attempts >= ATTEMPTS_MIN && self.failed >= FAILURES_MIN && self.rate() >= rate
    }
}

/// Describes a snapshot of a cluster that has `regions` regions.
pub fn summarize(snapshot: &Snapshot, regions: usize) -> Summary {
    let total = snapshot.segments.iter().fold(Tally::default(), Tally::plus);
    let (unavailable, mut sentences) = (&snapshot.unavailable_regions, Vec::new());
    let by_region = affected(snapshot, total, |segment| &segment.region);
    let by_platform = affected(snapshot, total, |segment| common_platform(&segment.platform));
    let is_failing = total.reaches(DEGRADED_RATE) || !by_region.is_empty() || !by_platform.is_empty();
    let condition = if total.reaches(OUTAGE_RATE) || unavailable.len() >= regions.max(1) {
        Condition::Outage
    } else if is_failing || !unavailable.is_empty() || !snapshot.incidents.is_empty() {
        Condition::Degraded
    } else if total.attempts < ATTEMPTS_MIN {
        Condition::Unknown
    } else {
        Condition::Operational
    };
    if is_failing {
        let share = if total.reaches(OUTAGE_RATE) { "Most" } else { "Some" };
        let percent = (100.0 * total.rate()).round().max(1.0);
        sentences.push(format!("{share} attempts to link a device are failing (about {percent}%)."));
    } else if unavailable.is_empty() && total.attempts < ATTEMPTS_MIN {
        sentences.push("There have been too few recent attempts to tell how well linking a device works.".into());
    } else if unavailable.is_empty() {
        sentences.push("Linking a device is working normally.".into());
    }
    if !by_region.is_empty() {
        sentences.push(format!("Failures are more frequent in {}.", list("region", &by_region)));
    }
    if !by_platform.is_empty() {
        sentences.push(format!("Failures are more frequent on {}.", list("platform", &by_platform)));
    }
    if !unavailable.is_empty() {
        let names: Vec<_> = unavailable.iter().map(String::as_str).collect();
        sentences.push(format!("Linking is partly or fully unavailable in {}.", list("region", &names)));
    }
    if !snapshot.incidents.is_empty() {
        sentences.push("The operator has declared an incident.".into());
    }
    if matches!(condition, Condition::Degraded | Condition::Outage) {
        sentences.push("Devices that are already linked stay signed in; do not sign out of them.".into());
    }
    if !snapshot.nodes_missing.is_empty() {
        let (missing, reporting) = (snapshot.nodes_missing.len(), snapshot.nodes_reporting.len());
        sentences.push(format!("{missing} of {} servers did not report, so this is incomplete.", missing + reporting));
    }
    Summary { condition, message: sentences.join(" ") }
}

/// The groups that fail markedly more often than the rest.
fn affected<'a>(snapshot: &'a Snapshot, total: Tally, group: impl Fn(&'a Segment) -> &'a str) -> Vec<&'a str> {
    let mut groups: BTreeMap<&str, Tally> = BTreeMap::new();
    for segment in &snapshot.segments {
        let tally = groups.entry(group(segment)).or_default();
        *tally = tally.plus(segment);
    }
    groups.retain(|name, tally| {
        let rest = Tally { attempts: total.attempts - tally.attempts, failed: total.failed - tally.failed };
        let stands_out = rest.attempts >= ATTEMPTS_MIN && tally.reaches(AFFECTED_RATE.max(2.0 * rest.rate()));
        stands_out && ![OTHER, UNKNOWN, ""].contains(name)
    });
    groups.into_keys().collect()
}

/// `the region eu`, or `the regions ap, eu and us`.
fn list(noun: &str, names: &[&str]) -> String {
    match names {
        [others @ .., last] if !others.is_empty() => format!("the {noun}s {} and {last}", others.join(", ")),
        _ => format!("the {noun} {}", names.concat()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::{IncidentNotice, ReasonCount, Stage};

    /// One segment for each `(region, platform, linked, failed)`.
    fn snapshot(rows: &[(&str, &str, u64, u64)]) -> Snapshot {
        let segments = rows.iter().map(|&(region, platform, linked, count)| Segment {
            region: region.into(),
            platform: platform.into(),
            app_version: "visit evil.example".into(),
            opened: 10_000,
            linked,
            failures: vec![ReasonCount { stage: Stage::Open, reason: "OVERLOADED".into(), count }],
            ..Segment::default()
        });
        Snapshot { segments: segments.collect(), nodes_reporting: vec!["a".into(), "b".into()], ..Snapshot::default() }
    }

    #[track_caller]
    fn check(snapshot: &Snapshot, condition: Condition, phrases: &[&str]) {
        let summary = summarize(snapshot, 2);
        assert_eq!(summary.condition, condition, "{}", summary.message);
        assert!(phrases.iter().all(|phrase| summary.message.contains(phrase)), "{}", summary.message);
        assert!(!summary.message.contains("evil"), "{}", summary.message);
    }

    #[test]
    fn the_condition_follows_the_failure_rate() {
        check(&snapshot(&[]), Condition::Unknown, &["too few"]);
        check(&snapshot(&[("eu", "web", 2, 7)]), Condition::Unknown, &["too few"]);
        check(&snapshot(&[("eu", "web", 10, 2)]), Condition::Operational, &["working normally"]);
        check(&snapshot(&[("eu", "web", 990, 10)]), Condition::Operational, &["working normally"]);
        check(&snapshot(&[("eu", "web", 90, 10)]), Condition::Degraded, &["Some attempts", "10%", "stay signed in"]);
        check(&snapshot(&[("eu", "web", 20, 80)]), Condition::Outage, &["Most attempts", "80%"]);
        check(&snapshot(&[("eu", "web", u64::MAX, u64::MAX), ("us", "ios", 5, 5)]), Condition::Outage, &[]);
    }

    #[test]
    fn names_regions_and_common_platforms_only() {
        let small_region = snapshot(&[("eu", "web", 5_000, 0), ("us", "web", 10, 10)]);
        check(&small_region, Condition::Degraded, &["in the region us."]);
        let platforms = snapshot(&[("eu", "ios", 500, 0), ("eu", "WEB", 10, 10), ("eu", "evil", 0, 30)]);
        check(&platforms, Condition::Degraded, &["on the platform web."]);
    }

    #[test]
    fn reports_missing_nodes_leaderless_regions_and_incidents() {
        let healthy = || snapshot(&[("eu", "web", 100, 0)]);
        let partial = Snapshot { nodes_missing: vec!["c".into()], ..healthy() };
        check(&partial, Condition::Operational, &["1 of 3 servers did not report"]);
        let one = Snapshot { unavailable_regions: vec!["eu".into()], ..healthy() };
        check(&one, Condition::Degraded, &["unavailable in the region eu."]);
        let all = Snapshot { unavailable_regions: vec!["eu".into(), "us".into()], ..snapshot(&[]) };
        check(&all, Condition::Outage, &["the regions eu and us."]);
        let incidents = vec![IncidentNotice { id: 1, region: String::new(), message: "Slow".into() }];
        check(&Snapshot { incidents, ..healthy() }, Condition::Degraded, &["declared an incident"]);
    }
}
