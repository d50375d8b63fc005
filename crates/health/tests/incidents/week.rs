//! A healthy week, minute by minute, and then each symptom in a share of the users.

use std::f64::consts::TAU;

use kindred_health::analysis::Analysis;
use kindred_health::faults::{self, Fault as Record};
use kindred_health::history::History;
use kindred_health::outcome::Outcome;
use kindred_health::recorder::Recorder;
use kindred_health::snapshot::{Baseline, Cohort, Snapshot, Stage};
use kindred_health::sources;
use kindred_health::steps::{Attempt, Labels, LossReason, Step, StepResult};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::recording::{NODE, record, record_batch, successes};
use crate::world::{Fault, Group, STALLED, Scope, UNFINISHED, World, binomial};

const DAY: u64 = 1_440;
/// The mean of a day. The night has a quarter of the afternoon's traffic.
const SCANS_PER_MINUTE: f64 = 100.0;
const ACTIVE_SESSIONS: f64 = 20_000.0;
/// The companions, which are equally common, with the share of their links that fails.
const APPS: [(&str, &str, f64); 4] =
    [("web", "5.1.0", 0.015), ("web", "5.2.0", 0.015), ("macos", "1.3.0", 0.015), ("windows", "2.0.0", 0.06)];
const NEW_PHONE: (&str, &str) = ("ios", "8.2.0");

#[derive(Clone)]
struct Cluster {
    minute: u64,
    history: History,
    baseline: Baseline,
    recorder: Recorder,
    records: Vec<Record>,
}

/// A phone release that `share` of the users have, and that has this outcome for all of them.
#[derive(Clone, Copy)]
struct Symptom {
    outcome: Outcome,
    share: f64,
}

/// Of the scans 30 % are abandoned, and `windows` always fails four times as often as the other platforms.
fn world(minute: u64, new_share: f64) -> World {
    let phones = [(("ios", "8.1.0"), 0.4 * (1.0 - new_share)), (("android", "7.4.0"), 0.6 * (1.0 - new_share))];
    let mut groups = Vec::new();
    for (region, offset) in [("amsterdam", 0), ("boston", 6 * 60)] {
        for (platform, version, background) in APPS {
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

fn record_sessions(recorder: &mut Recorder, rng: &mut StdRng, minute: u64, symptom: Option<Symptom>) {
    let now_ms = 60_000 * minute;
    let active = (ACTIVE_SESSIONS * cycle(minute)) as u64;
    let app = |(platform, version)| Labels::from_iter([("app_version", version), ("platform", platform)]);
    record_batch(recorder, now_ms, &app(("web", "5.2.0")), vec![successes(Step::Connect, binomial(rng, active, 0.1))]);
    let unlinked = "USER_UNLINKED_FROM_PRIMARY";
    // The release takes an hour to unlink its users' companions.
    let by_release = symptom.filter(|it| it.outcome == Outcome::SignedOut).map_or(0.0, |it| it.share / 60.0);
    let logouts = APPS.map(|(platform, version, _)| ("SELF_LOGOUT", (platform, version), 0.000_125));
    let unlinks = [(unlinked, ("android", "7.4.0"), 0.000_2), (unlinked, NEW_PHONE, by_release)];
    for (reason, actor, per_minute) in logouts.into_iter().chain(unlinks) {
        for _ in 0..binomial(rng, active, per_minute) {
            let attempt = Attempt::new(&[sources::account(rng.random()), sources::address(rng.random())], &[]);
            recorder.record(
                now_ms,
                &app(actor),
                Step::SignOut,
                StepResult::Lost(LossReason::SignedOut(reason)),
                &attempt,
            );
        }
    }
}

impl Cluster {
    /// Lets a minute pass, and returns the records of faults.
    fn step(&mut self, rng: &mut StdRng, symptom: Option<Symptom>) -> &[Record] {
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
        record(&mut self.recorder, now_ms, &counts, Some(rng));
        record_sessions(&mut self.recorder, rng, minute, symptom);
        let windows = self.recorder.windows();
        self.history.save(NODE, &windows.minute(minute));
        // The baseline changes ever more slowly as it grows.
        if minute.is_multiple_of((self.baseline.seconds / 600).max(1)) {
            self.history.compact(NODE, now_ms);
            self.baseline = self.history.baseline(NODE, now_ms, Default::default());
        }
        // The window of a minute would otherwise reach the minute before.
        let now_ms = now_ms + 10_000;
        let windows = [60, 300, 900].map(|seconds| {
            Analysis::new(Snapshot { baseline: self.baseline.clone(), ..windows.snapshot(now_ms, seconds) })
        });
        let windows = windows.each_ref();
        faults::update(&mut self.records, &[], &windows, now_ms);
        &self.records
    }
}

#[test]
fn a_healthy_week_is_quiet_and_every_symptom_after_it_is_found() {
    let mut rng = StdRng::seed_from_u64(crate::seed());
    let (history, baseline, recorder, records) = Default::default();
    let mut cluster = Cluster { minute: 20 * DAY, history, baseline, recorder, records };
    let mut alarms = std::collections::BTreeMap::new();
    for _ in 0..7 * DAY {
        alarms.extend(
            cluster
                .step(&mut rng, None)
                .iter()
                .map(|it| (it.id.clone(), (it.cause.clone(), it.symptoms[0].to_string()))),
        );
    }
    println!("false alarms: {}", alarms.len());
    assert!(alarms.len() <= 1, "{alarms:?}");

    let outcomes = [Outcome::LinkFailed, Outcome::ScanUnfinished, Outcome::HandoffStalled, Outcome::SignedOut];
    let symptoms = outcomes.into_iter().flat_map(|outcome| [0.05, 0.5].map(|share| Symptom { outcome, share }));
    for symptom in symptoms {
        let is_named =
            |it: &Record| it.symptoms.iter().any(|it| it.outcome == symptom.outcome && it.value == NEW_PHONE.1);
        let mut minutes = [(); 9].map(|()| {
            let mut cluster = cluster.clone();
            (1..=30).find(|_| cluster.step(&mut rng, Some(symptom)).iter().any(is_named)).unwrap_or(u32::MAX)
        });
        minutes.sort_unstable();
        let title = symptom.outcome.title();
        let percent = 100.0 * symptom.share;
        println!("{title} in {percent} % of users: named after {} min, at most {}", minutes[4], minutes[8]);
        assert!(minutes[8] <= 15, "{title} in {percent} % of users: {minutes:?} simulated minutes");
    }
}
