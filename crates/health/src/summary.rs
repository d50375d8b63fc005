//! The public summary of a snapshot, in plain language.
//!
//! **Invariant:** the message has no text that a client supplied. It names only regions and common platforms.

use std::collections::BTreeSet;

use crate::analysis::{Analysis, poisson_gain};
use crate::anomalies::detect;
use crate::limits::WINDOW_SECONDS_DEFAULT;
use crate::outcome::Outcome;
use crate::recorder::{OTHER, UNKNOWN, common_platform};
use crate::snapshot::{Anomaly, Snapshot};

/// Attempts below which a failure rate says nothing.
pub const ATTEMPTS_MIN: u64 = 10;
/// Failures below which the service counts as working, whatever the rate.
const FAILURES_MIN: u64 = 3;
const DEGRADED_RATE: f64 = 0.05;
/// The log-likelihood with which that rate must stand out from half of it.
const DEGRADED_GAIN_MIN: f64 = 4.5;
const OUTAGE_RATE: f64 = 0.5;
/// Attempts with which a window is long enough for the failure rate. With fewer, the summary looks further back.
const ENOUGH_ATTEMPTS: u64 = 100;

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

/// Describes a snapshot of a cluster that has `regions` regions.
pub fn summarize(snapshot: &Snapshot, regions: usize) -> Summary {
    let windows = [&Analysis::new(snapshot.clone())];
    summarize_recent(&windows, &detect(&windows), regions)
}

/// Describes a cluster that has `regions` regions, from its recent `windows`, shortest first, and their `anomalies`.
pub fn summarize_recent(windows: &[&Analysis], anomalies: &[Anomaly], regions: usize) -> Summary {
    let empty = Analysis::default();
    let snapshot = &windows.first().copied().unwrap_or(&empty).snapshot;
    let tally = |window: &Analysis| window.model(Outcome::LinkFailed).sample.tally(|_| true);
    let is_enough = |window: &&&Analysis| {
        window.snapshot.window_seconds >= WINDOW_SECONDS_DEFAULT || tally(window).shown().1 >= ENOUGH_ATTEMPTS
    };
    let window = windows.iter().find(is_enough).or(windows.last()).copied().unwrap_or(&empty);
    let counted = tally(window);
    let (failed, attempts) = tally(window).shown();
    let rate = failed as f64 / attempts.max(1) as f64;
    let is_sampled = attempts >= ATTEMPTS_MIN && failed >= FAILURES_MIN;
    let is_outage = is_sampled && rate >= OUTAGE_RATE;
    // Once the usual rates are known, only an anomaly counts.
    let is_high = !window.model(Outcome::LinkFailed).knows_usual
        && counted.rate() >= DEGRADED_RATE
        && poisson_gain(counted.failures, counted.attempts * DEGRADED_RATE / 2.0) >= DEGRADED_GAIN_MIN;
    // Sessions also stop renewing when an office closes.
    let anomalies: Vec<_> = anomalies.iter().filter(|it| it.outcome != Outcome::RenewalStopped).collect();
    let is_failing =
        is_outage || (is_sampled && is_high) || anomalies.iter().any(|it| it.outcome == Outcome::LinkFailed);
    let unavailable = &snapshot.unavailable_regions;
    let mut sentences = Vec::new();
    let is_impaired = is_failing || !anomalies.is_empty() || !unavailable.is_empty();
    let condition = if is_outage || unavailable.len() >= regions.max(1) {
        Condition::Outage
    } else if is_impaired || !snapshot.incidents.is_empty() {
        Condition::Degraded
    } else if attempts < ATTEMPTS_MIN {
        Condition::Unknown
    } else {
        Condition::Operational
    };
    if is_failing {
        let share = if is_outage { "Most" } else { "Some" };
        let percent = (100.0 * rate).round().max(1.0);
        sentences.push(format!("{share} attempts to link a device are failing (about {percent}%)."));
    } else if !is_impaired && attempts < ATTEMPTS_MIN {
        sentences.push("There have been too few recent attempts to tell how well linking a device works.".into());
    } else if !is_impaired {
        sentences.push("Linking a device is working normally.".into());
    }
    sentences.extend(symptoms(&anomalies));
    if !unavailable.is_empty() {
        let names: Vec<_> = unavailable.iter().map(String::as_str).collect();
        sentences.push(format!("Linking is partly or fully unavailable in {}.", list("region", &names)));
    }
    if !snapshot.incidents.is_empty() {
        sentences.push("The operator has declared an incident.".into());
    }
    if anomalies.iter().any(|anomaly| anomaly.outcome == Outcome::SignedOut) {
        sentences.push("Do not sign out of a device that still works.".into());
    } else if matches!(condition, Condition::Degraded | Condition::Outage) {
        sentences.push("Devices that are already linked stay signed in; do not sign out of them.".into());
    }
    if !snapshot.nodes_missing.is_empty() {
        let missing = snapshot.nodes_missing.len();
        let reporting = snapshot.nodes_reporting.len();
        sentences.push(format!("{missing} of {} servers did not report, so this is incomplete.", missing + reporting));
    }
    Summary { condition, message: sentences.join(" ") }
}

/// What users see, and where.
fn symptoms(anomalies: &[&Anomaly]) -> Vec<String> {
    let symptoms: BTreeSet<_> = anomalies.iter().filter_map(|anomaly| symptom(anomaly.outcome)).collect();
    let mut sentences: Vec<_> = symptoms.into_iter().map(str::to_owned).collect();
    let values = |dimensions: [&str; 2], name: fn(&str) -> &str| {
        let affected = anomalies.iter().filter(|anomaly| dimensions.contains(&anomaly.dimension.as_str()));
        let names = affected.map(|anomaly| name(&anomaly.value)).filter(|name| ![OTHER, UNKNOWN, ""].contains(name));
        Vec::from_iter(names.collect::<BTreeSet<_>>())
    };
    let regions = values(["region", "home_region"], |name| name);
    let platforms = values(["platform", "approver_platform"], |name| common_platform(name));
    for (preposition, noun, names) in [("in", "region", regions), ("on", "platform", platforms)] {
        if !names.is_empty() {
            sentences.push(format!("Failures are more frequent {preposition} {}.", list(noun, &names)));
        }
    }
    for (dimension, app) in [("approver_app_version", "the phone app"), ("app_version", "an app")] {
        if anomalies.iter().any(|anomaly| anomaly.dimension == dimension) {
            sentences.push(format!("One version of {app} is affected."));
        }
    }
    sentences
}

fn symptom(outcome: Outcome) -> Option<&'static str> {
    Some(match outcome {
        Outcome::LinkFailed | Outcome::RenewalStopped => return None,
        Outcome::ScanUnfinished | Outcome::Denied => "Unusually many scanned codes do not end in a link.",
        Outcome::SignedOut => "Unusually many devices are being signed out.",
        Outcome::RenewalRefused => "Some devices cannot renew their sessions.",
        _ => "Some newly linked devices are not getting their history.",
    })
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
    use crate::snapshot::{IncidentNotice, ReasonCount, Segment, Stage};

    /// One segment for each `(region, platform, linked, failed)`.
    fn snapshot(rows: &[(&str, &str, u64, u64)]) -> Snapshot {
        let segments = rows.iter().map(|&(region, platform, linked, count)| Segment {
            region: region.into(),
            platform: platform.into(),
            app_version: "visit evil.example".into(),
            opened: 10_000,
            linked,
            failures: vec![ReasonCount::new(Stage::Open, "OVERLOADED", count)],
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
    fn a_fault_that_is_too_small_to_be_named_is_still_reported() {
        let stalls = |platform: &str, count| {
            let failures = vec![ReasonCount::new(Stage::History, "NO_PROGRESS", count)];
            Segment { platform: platform.into(), linked: 20, history_begun: 20, failures, ..Segment::default() }
        };
        let unfinished = vec![ReasonCount::new(Stage::Approve, "TICKET_EXPIRED", 30)];
        let half_approved = Segment { linked: 30, scans_due: 60, unfinished, ..Segment::default() };
        for (segments, phrase) in
            [(vec![stalls("windows", 14), stalls("web", 2)], "history"), (vec![half_approved], "scanned")]
        {
            check(&Snapshot { segments, window_seconds: 300, ..Snapshot::default() }, Condition::Degraded, &[phrase]);
        }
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
