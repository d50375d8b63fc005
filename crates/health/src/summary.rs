//! The public summary of a snapshot, in plain language.
//!
//! **Invariant:** the message has no text that a client supplied. It names only regions and common platforms. It
//! has no figures either, so it changes only when the records of faults do.

use std::collections::BTreeSet;

use crate::analysis::Analysis;
use crate::anomalies::find;
use crate::faults::{self, Fault, FaultState, Severity};
use crate::outcome::{Outcome, sum};
use crate::recorder::{OTHER, UNKNOWN, common_platform};
use crate::snapshot::{Anomaly, Snapshot};
use crate::steps::{Journey, Step};

/// Attempts below which the absence of a fault says nothing.
pub const ATTEMPTS_MIN: u64 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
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
    pub linking: Condition,
    pub history: Condition,
    pub sessions: Condition,
}

/// Describes a snapshot of a cluster that has `regions` regions.
pub fn summarize(snapshot: &Snapshot, regions: usize) -> Summary {
    let windows = [&Analysis::new(snapshot.clone())];
    let mut records = snapshot.faults.clone();
    faults::update(&mut records, &find(&windows), snapshot.taken_at_ms);
    summarize_faults(&windows, &records, regions)
}

/// Describes a cluster that has `regions` regions, from its recent `windows`, shortest first, and its `faults`.
pub fn summarize_faults(windows: &[&Analysis], faults: &[Fault], regions: usize) -> Summary {
    let empty = Analysis::default();
    let snapshot = &windows.first().copied().unwrap_or(&empty).snapshot;
    let longest = windows.last().copied().unwrap_or(&empty);
    let faults: Vec<_> = faults.iter().filter(|fault| fault.is_open() && fault.severity > Severity::Notice).collect();
    let unavailable = &snapshot.unavailable_regions;
    let of_regions = match unavailable.len() {
        0 => Condition::Unknown,
        count if count < regions => Condition::Degraded,
        _ => Condition::Outage,
    };
    let linking = component(longest, &faults, &[Step::Link], &[Step::Open, Step::Scan, Step::Answer, Step::Approve])
        .max(of_regions);
    let history = component(longest, &faults, &[Step::History], &[Step::HistoryStart]);
    let sessions = component(longest, &faults, &[Step::Connect, Step::SignIn], &[Step::StayLinked, Step::SignOut]);
    let is_impaired = !faults.is_empty() || !unavailable.is_empty();
    let condition =
        if is_impaired || !snapshot.incidents.is_empty() { linking.max(Condition::Degraded) } else { linking };
    let causes = faults.iter().filter_map(|fault| fault.symptoms.iter().find(|it| it.severity > Severity::Notice));
    let mut sentences = symptoms(&causes.collect::<Vec<_>>(), linking);
    if !is_impaired && linking == Condition::Unknown {
        sentences.push("There have been too few recent attempts to tell how well linking a device works.".into());
    } else if !is_impaired {
        sentences.push("Linking a device is working normally.".into());
    }
    if !unavailable.is_empty() {
        let names: Vec<_> = unavailable.iter().map(String::as_str).collect();
        sentences.push(format!("Linking is partly or fully unavailable in {}.", list("region", &names)));
    }
    if !snapshot.incidents.is_empty() {
        sentences.push("The operator has declared an incident.".into());
    }
    if sessions >= Condition::Degraded {
        sentences.push("Do not sign out of a device that still works.".into());
    } else if matches!(condition, Condition::Degraded | Condition::Outage) {
        sentences.push("Devices that are already linked stay signed in; do not sign out of them.".into());
    }
    // A node that stalls comes and goes, which must not change the description of a fault.
    if !snapshot.nodes_missing.is_empty() && faults.is_empty() {
        let missing = snapshot.nodes_missing.len();
        let reporting = snapshot.nodes_reporting.len();
        sentences.push(format!("{missing} of {} servers did not report, so this is incomplete.", missing + reporting));
    }
    Summary { condition, message: sentences.join(" "), linking, history, sessions }
}

/// The condition of some steps. Only successes at the `last` ones show that they work.
fn component(window: &Analysis, faults: &[&Fault], last: &[Step], others: &[Step]) -> Condition {
    let symptoms = faults.iter().flat_map(|fault| fault.symptoms.iter().map(|symptom| (fault.state, symptom)));
    let own = symptoms
        .filter(|(_, it)| it.severity > Severity::Notice && (last.contains(&it.step) || others.contains(&it.step)));
    let conditions = own.map(|(state, symptom)| match (state, symptom.severity) {
        (FaultState::Active, Severity::Outage) => Condition::Outage,
        _ => Condition::Degraded,
    });
    let successes = sum(last.iter().flat_map(|step| window.rows(*step)).map(|(_, count)| count.succeeded));
    conditions.max().unwrap_or(if successes < ATTEMPTS_MIN { Condition::Unknown } else { Condition::Operational })
}

/// What users see, and where.
fn symptoms(anomalies: &[&Anomaly], linking: Condition) -> Vec<String> {
    let symptoms: BTreeSet<_> = anomalies.iter().map(|anomaly| symptom(anomaly, linking)).collect();
    let mut sentences: Vec<_> = symptoms.into_iter().map(str::to_owned).collect();
    // With several faults, users could not tell which group has which.
    if anomalies.len() > 1 {
        return sentences;
    }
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

fn symptom(anomaly: &Anomaly, linking: Condition) -> &'static str {
    let is_slow = anomaly.reason == crate::analysis::measure::SLOW;
    match anomaly.step {
        Step::HistoryStart | Step::History => "Some newly linked devices are not getting their history in time.",
        step if is_slow && Journey::of(step) == Journey::Linking => "Linking a device is slower than usual.",
        _ if is_slow => "Signing in and connecting are slower than usual.",
        Step::SignIn => "Some users cannot sign in.",
        Step::Connect | Step::Unknown => "Some devices cannot connect or renew their sessions.",
        Step::StayLinked => "Some devices have to be linked again and again.",
        Step::SignOut => "Unusually many devices are being signed out.",
        _ if matches!(anomaly.outcome, Outcome::ScanUnfinished | Outcome::Denied) => {
            "Unusually many scanned codes do not end in a link."
        }
        _ if linking == Condition::Outage => "Most attempts to link a device are failing.",
        _ => "Some attempts to link a device are failing.",
    }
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
        Snapshot {
            segments: segments.collect(),
            window_seconds: 300,
            nodes_reporting: vec!["a".into(), "b".into()],
            ..Snapshot::default()
        }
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
        check(&snapshot(&[("eu", "web", 85, 15)]), Condition::Degraded, &["Some attempts", "stay signed in"]);
        check(&snapshot(&[("eu", "web", 20, 80)]), Condition::Outage, &["Most attempts"]);
        check(&snapshot(&[("eu", "web", u64::MAX, u64::MAX), ("us", "ios", 5, 5)]), Condition::Outage, &[]);
    }

    #[test]
    fn a_fault_that_is_too_small_to_be_named_is_still_reported() {
        let stalls = |platform: &str, count| {
            let failures = vec![ReasonCount::new(Stage::History, "NO_PROGRESS", count)];
            Segment {
                platform: platform.into(),
                linked: 20,
                history_complete: 20 - count,
                failures,
                ..Segment::default()
            }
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
        let platforms = snapshot(&[("eu", "ios", 500, 0), ("eu", "WEB", 10, 10)]);
        check(&snapshot(&[("eu", "ios", 500, 0), ("eu", "evil", 0, 30)]), Condition::Degraded, &["Some attempts"]);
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
