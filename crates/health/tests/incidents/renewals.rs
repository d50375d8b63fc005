//! Devices that renew when their tokens say so, at any interval and across a change of it.

use kindred_health::analysis::Analysis;
use kindred_health::anomalies::detect;
use kindred_health::history::{History, RenewalSchedule};
use kindred_health::merge::merge;
use kindred_health::outcome::Outcome;
use kindred_health::snapshot::{Baseline, Segment, SessionCount, SessionEvent, Snapshot};
use kindred_health::steps::Step;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

const MINUTE_MS: u64 = 60_000;
const NODE: &str = "a";
const DEVICES: usize = 12_000;
/// One link and one sign-out a minute for every so many devices.
const DEVICES_PER_LINK: usize = 200;

struct Fleet {
    rng: StdRng,
    now_ms: u64,
    interval_ms: u64,
    changed_ms: Option<u64>,
    /// When each device renews next.
    due_ms: Vec<u64>,
    extra_sign_outs: usize,
    history: History,
    minutes: Vec<Snapshot>,
}

impl Fleet {
    /// A quiet night and then a busy morning, so that sign-outs are well above the baseline's rate.
    fn new(interval_minutes: u64) -> Self {
        let mut fleet = Self {
            rng: StdRng::seed_from_u64(crate::seed()),
            now_ms: 30_000 * MINUTE_MS,
            interval_ms: interval_minutes * MINUTE_MS,
            changed_ms: None,
            due_ms: Vec::new(),
            extra_sign_outs: 0,
            history: History::default(),
            minutes: Vec::new(),
        };
        for (devices, minutes) in [(DEVICES / 4, 360), (DEVICES, 90)] {
            fleet.due_ms.resize_with(devices, || fleet.now_ms + fleet.rng.random_range(0..fleet.interval_ms));
            (0..minutes).for_each(|_| fleet.pass_minute());
        }
        fleet
    }

    fn set_interval(&mut self, minutes: u64) {
        self.interval_ms = minutes * MINUTE_MS;
        self.changed_ms = Some(self.now_ms);
    }

    fn schedule(&self) -> RenewalSchedule {
        RenewalSchedule::new(self.interval_ms, self.interval_ms / 5, self.changed_ms)
    }

    fn pass_minute(&mut self) {
        self.now_ms += MINUTE_MS;
        let mut renewals = 0;
        for due_ms in &mut self.due_ms {
            while *due_ms < self.now_ms {
                *due_ms += self.rng.random_range(self.interval_ms * 4 / 5..=self.interval_ms * 6 / 5);
                renewals += 1;
            }
        }
        let count = |event, reason: &str, count: usize| SessionCount {
            event,
            reason: reason.into(),
            platform: "web".into(),
            app_version: "1".into(),
            count: count as u64,
            ..SessionCount::default()
        };
        let links = self.due_ms.len() / DEVICES_PER_LINK;
        let sessions = vec![
            count(SessionEvent::Renewed, "", renewals),
            count(SessionEvent::SignedOut, "SELF_LOGOUT", links + self.extra_sign_outs),
        ];
        let segments = vec![Segment { platform: "web".into(), linked: links as u64, ..Segment::default() }];
        let counts = merge([Snapshot { sessions, segments, ..Snapshot::default() }]);
        let counts = Snapshot { taken_at_ms: self.now_ms, window_seconds: 60, ..counts };
        self.history.save(NODE, &counts);
        self.history.compact(NODE, self.now_ms);
        self.minutes.push(counts);
    }

    /// Lets time pass until something is unusual, and returns that.
    fn first_anomaly(&mut self, minutes: u64) -> Option<Outcome> {
        (0..minutes / 5).find_map(|_| {
            (0..5).for_each(|_| self.pass_minute());
            let baseline = Baseline {
                expected_renewals: self.history.expected_renewals(NODE, self.now_ms, self.schedule()),
                ..self.history.baseline(NODE, self.now_ms, self.schedule())
            };
            let hourly_renewals = self.history.hourly_renewals(NODE, self.now_ms, self.schedule());
            let windows = [1, 5, 15].map(|minutes: u32| {
                let counts = merge(self.minutes.iter().rev().take(minutes as usize).cloned());
                let snapshot = Snapshot { window_seconds: 60 * minutes, baseline: baseline.clone(), ..counts };
                Analysis::new(snapshot).with_hourly_renewals(hourly_renewals)
            });
            detect(&windows.each_ref()).first().map(|anomaly| anomaly.outcome)
        })
    }
}

#[test]
fn stopped_renewals_are_found_as_soon_at_any_interval() {
    for minutes in [1, 10, 15, 30, 60] {
        let mut fleet = Fleet::new(minutes);
        assert_eq!(fleet.first_anomaly(30), None, "{minutes} min");
        fleet.due_ms.truncate(DEVICES / 2);
        assert_eq!(fleet.first_anomaly(15), Some(Outcome::RenewalStopped), "{minutes} min");
    }
}

#[test]
fn a_change_of_the_interval_is_no_fault_and_hides_none() {
    for (from, to) in [(10, 60), (60, 10), (1, 10), (10, 20)] {
        let mut fleet = Fleet::new(from);
        fleet.set_interval(to);
        assert_eq!(fleet.first_anomaly(180), None, "from {from} to {to} min");
        fleet.extra_sign_outs = 2 * DEVICES / DEVICES_PER_LINK;
        assert_eq!(fleet.first_anomaly(5), Some(Outcome::SignedOut), "from {from} to {to} min");
    }
}

#[test]
fn the_lulls_between_waves_of_renewals_are_no_fault() {
    let mut fleet = Fleet::new(60);
    // After an outage of over an hour, every token is due.
    fleet.now_ms += 90 * MINUTE_MS;
    fleet.due_ms.fill(fleet.now_ms);
    assert_eq!(fleet.first_anomaly(180), None);
}

#[test]
fn a_longer_interval_lowers_the_usual_number_of_connections() {
    let mut fleet = Fleet::new(10);
    let usual = |fleet: &Fleet| -> u64 {
        let groups = fleet.history.baseline(NODE, fleet.now_ms, fleet.schedule()).groups;
        groups.iter().flat_map(|it| &it.steps).filter(|it| it.step == Step::Connect).map(|it| it.succeeded).sum()
    };
    let before = usual(&fleet);
    fleet.set_interval(60);
    assert!((before / 6..before / 5).contains(&usual(&fleet)));
}
