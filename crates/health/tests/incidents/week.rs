//! A healthy week, minute by minute, and then each symptom in a share of the users.

use std::collections::VecDeque;
use std::f64::consts::TAU;

use kindred_health::analysis::Analysis;
use kindred_health::anomalies::detect;
use kindred_health::history::History;
use kindred_health::merge::merge;
use kindred_health::outcome::Outcome;
use kindred_health::snapshot::{Anomaly, Baseline, Cohort, SessionCount, SessionEvent, Snapshot, Stage};
use kindred_health::summary::{Condition, summarize_faults};
use rand::SeedableRng as _;
use rand::rngs::StdRng;

use crate::world::{Fault, Group, STALLED, Scope, UNFINISHED, World, binomial};

const DAY: u64 = 1_440;
/// The mean of a day. The night has a quarter of the afternoon's traffic.
const SCANS_PER_MINUTE: f64 = 100.0;
const ACTIVE_SESSIONS: f64 = 20_000.0;
const NODE: &str = "a";
const NEW_PHONE: (&str, &str) = ("ios", "8.2.0");

#[derive(Clone)]
struct Cluster {
    minute: u64,
    history: History,
    baseline: Baseline,
    expected_renewals: Vec<SessionCount>,
    /// The latest first.
    recent: VecDeque<Snapshot>,
}

/// A phone release that `share` of the users have, and that has this outcome for all of them.
#[derive(Clone, Copy)]
struct Symptom {
    outcome: Outcome,
    share: f64,
}

/// Of the scans 30 % are abandoned, and `windows` always fails four times as often as the other platforms.
fn world(minute: u64, new_share: f64) -> World {
    let apps =
        [("web", "5.1.0", 0.015), ("web", "5.2.0", 0.015), ("macos", "1.3.0", 0.015), ("windows", "2.0.0", 0.06)];
    let phones = [(("ios", "8.1.0"), 0.4 * (1.0 - new_share)), (("android", "7.4.0"), 0.6 * (1.0 - new_share))];
    let mut groups = Vec::new();
    for (region, offset) in [("amsterdam", 0), ("boston", 6 * 60)] {
        for (platform, version, background) in apps {
            let phones = phones.into_iter().chain([(NEW_PHONE, new_share)]).filter(|(_, share)| *share > 0.0);
            groups.extend(phones.map(|(phone, share)| Group {
                region,
                platform,
                version: version.into(),
                cohort: Cohort::None,
                phone,
                home: region,
                weight: share * cycle(minute + offset),
                background,
                // People also give up a little more often at some times of day.
                unfinished: 0.3 + 0.03 * (cycle(minute + offset + 300) - 1.0),
                stalled: 0.02,
            }));
        }
    }
    World { groups }
}

fn cycle(minute: u64) -> f64 {
    1.0 + 0.6 * (TAU * minute as f64 / DAY as f64).sin()
}

fn sessions(rng: &mut StdRng, minute: u64, symptom: Option<Symptom>) -> Vec<SessionCount> {
    let share_of = |outcome| symptom.filter(|it| it.outcome == outcome).map_or(0.0, |it| it.share);
    let active = ACTIVE_SESSIONS * cycle(minute);
    let mut count = |event, reason: &str, (platform, version): (&str, &str), per_minute: f64| SessionCount {
        event,
        reason: reason.into(),
        platform: platform.into(),
        app_version: version.into(),
        count: binomial(rng, active as u64, per_minute),
        ..SessionCount::default()
    };
    let unlinked = "USER_UNLINKED_FROM_PRIMARY";
    let mut counts = vec![
        count(SessionEvent::Renewed, "", ("web", "5.2.0"), 0.1 * (1.0 - share_of(Outcome::RenewalStopped))),
        count(SessionEvent::SignedOut, "SELF_LOGOUT", ("web", "5.2.0"), 0.000_5),
        count(SessionEvent::SignedOut, unlinked, ("android", "7.4.0"), 0.000_2),
        // The release takes an hour to unlink its users' companions.
        count(SessionEvent::SignedOut, unlinked, NEW_PHONE, share_of(Outcome::SignedOut) / 60.0),
    ];
    counts.retain(|it| it.count > 0);
    counts
}

impl Cluster {
    /// Lets a minute pass, and returns what is unusual and the public condition.
    fn step(&mut self, rng: &mut StdRng, symptom: Option<Symptom>) -> (Vec<Anomaly>, Condition) {
        self.minute += 1;
        let minute = self.minute;
        let now_ms = 60_000 * self.minute;
        let fault = symptom.and_then(|it| match it.outcome {
            Outcome::LinkFailed => Some((Stage::Approve, "PROOF_INVALID")),
            Outcome::ScanUnfinished => Some(UNFINISHED),
            Outcome::HandoffStalled => Some(STALLED),
            _ => None,
        });
        let fault =
            fault.map(|(stage, reason)| Fault { scope: Scope::PhoneVersion(NEW_PHONE.1), loss: 1.0, stage, reason });
        let scans = binomial(rng, 10_000, SCANS_PER_MINUTE * cycle(minute) / 10_000.0);
        let counts = world(minute, symptom.map_or(0.0, |it| it.share)).observe(rng, scans, fault.as_slice());
        let counts = merge([Snapshot { sessions: sessions(rng, minute, symptom), ..counts }]);
        let counts = Snapshot { taken_at_ms: now_ms, window_seconds: 60, ..counts };
        self.history.save(NODE, &counts);
        self.recent.push_front(counts);
        self.recent.truncate(15);
        // The baseline changes ever more slowly as it grows.
        if minute.is_multiple_of((self.baseline.seconds / 600).max(1)) {
            self.history.compact(NODE, now_ms);
            self.baseline = self.history.baseline(NODE, now_ms, Default::default());
        }
        // So do the expected renewals, which take long to compute.
        if minute.is_multiple_of(5) {
            self.expected_renewals = self.history.expected_renewals(NODE, now_ms, Default::default());
        }
        self.baseline.expected_renewals.clone_from(&self.expected_renewals);
        let windows = [1, 5, 15].map(|minutes: u32| {
            let counts = merge(self.recent.iter().take(minutes as usize).cloned());
            Analysis::new(Snapshot { window_seconds: 60 * minutes, baseline: self.baseline.clone(), ..counts })
        });
        let windows = windows.each_ref();
        let anomalies = detect(&windows);
        let fault = |anomaly: &Anomaly| {
            let mut fault = kindred_health::faults::Fault::default();
            fault.severity = anomaly.severity;
            fault.symptoms = vec![anomaly.clone()];
            fault
        };
        let condition = summarize_faults(&windows, &Vec::from_iter(anomalies.iter().map(fault)), 2).condition;
        (anomalies, condition)
    }
}

#[test]
fn a_healthy_week_is_quiet_and_every_symptom_after_it_is_found() {
    let mut rng = StdRng::seed_from_u64(crate::seed());
    let (history, baseline, expected_renewals, recent) = Default::default();
    let mut cluster = Cluster { minute: 20 * DAY, history, baseline, expected_renewals, recent };
    let mut alarms = Vec::<(u64, Vec<Anomaly>, Condition)>::new();
    let mut last_alarm = 0;
    for _ in 0..7 * DAY {
        let (anomalies, condition) = cluster.step(&mut rng, None);
        if !anomalies.is_empty() || matches!(condition, Condition::Degraded | Condition::Outage) {
            // One chance cluster of events stays in the longest window for 15 minutes.
            alarms.extend((cluster.minute > last_alarm + 15).then_some((
                cluster.minute - 20 * DAY,
                anomalies,
                condition,
            )));
            last_alarm = cluster.minute;
        }
    }
    println!("false alarms: {}", alarms.len());
    assert!(alarms.len() <= 1, "{alarms:?}");

    let outcomes = [Outcome::LinkFailed, Outcome::ScanUnfinished, Outcome::HandoffStalled, Outcome::SignedOut];
    let symptoms = outcomes.into_iter().flat_map(|outcome| [0.05, 0.5].map(|share| Symptom { outcome, share }));
    for symptom in symptoms.chain([Symptom { outcome: Outcome::RenewalStopped, share: 0.5 }]) {
        let is_named = |it: &Anomaly| {
            it.outcome == symptom.outcome && (it.value == NEW_PHONE.1 || it.outcome == Outcome::RenewalStopped)
        };
        let mut minutes = [(); 9].map(|()| {
            let mut cluster = cluster.clone();
            (1..=30).find(|_| cluster.step(&mut rng, Some(symptom)).0.iter().any(is_named)).unwrap_or(u32::MAX)
        });
        minutes.sort_unstable();
        let title = symptom.outcome.title();
        let percent = 100.0 * symptom.share;
        println!("{title} in {percent} % of users: named after {} min, at most {}", minutes[4], minutes[8]);
        assert!(minutes[8] <= 15, "{title} in {percent} % of users: {minutes:?} simulated minutes");
    }
}
