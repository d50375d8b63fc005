use kindred_wire::reason::Reason;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::funnel::Segment;
use crate::latency;
use crate::limits::*;
use crate::steps::LossReason;
use crate::steps::labels::{UNKNOWN, label};

const SUCCESS: StepResult = StepResult::Succeeded(None);
const FAILED: StepResult = StepResult::Lost(LossReason::Refused(Reason::ClientOutdated));

fn record(recorder: &mut Recorder, now_ms: u64, version: &str, step: Step, result: StepResult) {
    let labels = Labels::from_iter([("app_version", version), ("platform", "web"), ("policy_version", "0")]);
    recorder.record(now_ms, &labels, step, result, &Attempt::default());
}

fn snapshot(recorder: &Recorder, now_ms: u64, window_seconds: u32) -> Snapshot {
    recorder.windows().snapshot(now_ms, window_seconds).with_funnel(Windows::interval_seconds(window_seconds))
}

#[test]
fn a_count_stays_for_the_window_and_leaves_within_one_interval() {
    for (window, interval) in [(10, 10), (25, 15), (300, 10), (301, 119), (3_600, 60)] {
        for at_ms in [0, 9_999, 59_999, 7_200_000] {
            let mut recorder = Recorder::default();
            record(&mut recorder, at_ms, "1", Step::Open, SUCCESS);
            record(&mut recorder, at_ms, "1", Step::SignOut, StepResult::Lost(LossReason::SignedOut("SELF_LOGOUT")));
            for (after_seconds, expected) in [(0, 1), (window, 1), (window + interval, 0)] {
                let now_ms = at_ms + 1_000 * u64::from(after_seconds);
                record(&mut recorder, now_ms, "1", Step::Scan, SUCCESS);
                let funnel = snapshot(&recorder, now_ms, window).funnel;
                let counts = (Segment::total(&funnel.segments).opened, funnel.sign_outs.values().sum());
                assert_eq!(counts, (expected, expected), "window {window}, at {at_ms}, after {after_seconds}");
            }
        }
    }
}

#[test]
fn the_series_has_every_interval_oldest_first() {
    let mut recorder = Recorder::default();
    record(&mut recorder, 105_000, "1", Step::Open, SUCCESS);
    record(&mut recorder, 105_000, "1", Step::Open, FAILED);
    record(&mut recorder, 121_000, "2", Step::Link, SUCCESS);
    record(&mut recorder, 121_000, "2", Step::History, FAILED);
    let series = snapshot(&recorder, 125_000, 30).funnel.series;
    let rows: Vec<_> = series.iter().map(|row| (row.age_seconds, row.opened, row.linked, row.failed)).collect();
    assert_eq!(rows, [(20, 1, 0, 1), (10, 0, 0, 0), (0, 0, 1, 0)]);
}

#[test]
fn a_flood_of_invented_versions_loses_no_count_and_leaves_those_that_link_named() {
    let mut recorder = Recorder::default();
    for number in 0..45_000 {
        record(&mut recorder, 2 * number, &format!("v{number}"), Step::Open, FAILED);
        if number % 500 == 499 {
            record(&mut recorder, 2 * number, "real", Step::Link, SUCCESS);
        }
    }
    for window in [300, 3_600] {
        let segments = snapshot(&recorder, 90_000, window).funnel.segments;
        assert!(segments.len() <= SNAPSHOT_GROUPS_MAX + 1);
        assert_eq!(Segment::total(&segments).failed(), 45_000);
        assert_eq!(segments.iter().find(|it| it.app_version == "real").unwrap().linked, 90);
    }
}

#[test]
fn old_intervals_are_dropped() {
    let mut recorder = Recorder::default();
    (0..8_000).for_each(|second| record(&mut recorder, second * 1_000, "1", Step::Open, SUCCESS));
    assert_eq!((recorder.windows.short.0.len(), recorder.windows.long.0.len()), (31, 61));
}

#[test]
fn merging_nodes_equals_counting_on_one() {
    for (seed, versions) in [(1, 5), (2, 40), (3, 5_000)] {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut single = Recorder::default();
        let mut nodes = <[Recorder; 3]>::default();
        for now_ms in (0..200_000).step_by(50) {
            let version = rng.random_range(0..versions).to_string();
            let step = [Step::Open, Step::Scan, Step::Link, Step::History][rng.random_range(0..4)];
            let result = [FAILED, StepResult::Succeeded(Some(rng.random_range(0..100_000)))][rng.random_range(0..2)];
            record(&mut single, now_ms, &version, step, result);
            record(&mut nodes[rng.random_range(0..3)], now_ms, &version, step, result);
        }
        let of = |recorder: &Recorder| recorder.windows().snapshot(200_000, 300);
        let merged = merge::merge(nodes.iter().map(of));
        assert_eq!(merged, merge::merge(nodes.iter().rev().map(of)), "seed {seed}");
        assert_eq!(merged.step_series, of(&single).step_series, "seed {seed}");
        let [merged, single] = [merged, of(&single)].map(|it| it.with_funnel(10).funnel.segments);
        assert_eq!(Segment::total(&merged), Segment::total(&single), "seed {seed}");
        assert!(versions > GROUPS_MAX || merged == single, "seed {seed}");
    }
}

#[test]
fn a_saved_minute_comes_back() {
    let mut recorder = Recorder::default();
    record(&mut recorder, 160_000, "1", Step::Link, SUCCESS);
    assert_eq!([(); 2].map(|()| recorder.take_changed_minutes()), [vec![2], vec![]]);
    let mut restarted = Recorder::default();
    record(&mut restarted, 170_000, "1", Step::Link, SUCCESS);
    restarted.restore(170_000, recorder.windows().minute(2));
    assert_eq!([300, 3_600].map(|window| snapshot(&restarted, 170_000, window).succeeded(Step::Link)), [2, 2]);
}

#[test]
fn an_attempt_is_due_once_at_its_deadline() {
    let mut deadlines = Deadlines::default();
    deadlines.insert('a', 45, "silent");
    deadlines.insert('b', 20, "silent");
    deadlines.insert('c', 10, "removed");
    assert_eq!([deadlines.insert('b', 1, "repeat"), deadlines.remove(&'c')], [Some("repeat"), Some("removed")]);
    *deadlines.get_mut(&'a').unwrap() = "answered";
    let due = [19, 50, 50, 50].map(|now_ms| deadlines.take_due(now_ms));
    assert_eq!(due, [None, Some((20, 'b', "silent")), Some((45, 'a', "answered")), None]);
}

#[test]
fn labels_are_short_printable_and_stable() {
    for (text, expected) in [
        ("2.24.1 (beta)", "2.24.1 (beta)"),
        (" 1.0β\n", "1.0β"),
        ("", UNKNOWN),
        (" \t", UNKNOWN),
        ("\u{1b}[2J1\r\n2", "?[2J1??2"),
        ("a\u{202e}b\u{200b}", "a?b?"),
    ] {
        assert_eq!(label(text), expected);
    }
    let mut rng = StdRng::seed_from_u64(4);
    for _ in 0..2_000 {
        let highest = [0x21, 0x80, 0x3000, 0x11_0000][rng.random_range(0..4)];
        let length = rng.random_range(0..100);
        let text: String = (0..length).filter_map(|_| char::from_u32(rng.random_range(0..highest))).collect();
        let safe = label(&text);
        assert!((1..=LABEL_BYTES_MAX).contains(&safe.len()) && !safe.contains(char::is_control), "{text:?}");
        assert_eq!(label(&safe), safe, "{text:?}");
    }
}

#[test]
fn quantiles_are_within_a_factor_of_two() {
    assert_eq!([0, 1, 2, 3, 4, 5, 1_024, 1_025, u64::MAX].map(latency::bucket), [0, 0, 1, 2, 2, 3, 10, 11, 23]);
    assert_eq!(latency::quantile_ms(&[0, 0], 0.5), None);
    assert!(latency::quantile_ms(&[u64::MAX; 100], 0.99).is_some());
    let mut rng = StdRng::seed_from_u64(5);
    for _ in 0..200 {
        let count = rng.random_range(1..200);
        let scale = 2_u64 << rng.random_range(0..20);
        let mut samples: Vec<u64> = (0..count).map(|_| rng.random_range(1..scale)).collect();
        samples.sort_unstable();
        let mut buckets = [0; latency::BUCKETS];
        samples.iter().for_each(|ms| buckets[latency::bucket(*ms)] += 1);
        for q in [0.5, 0.95, 0.99, 1.0] {
            let exact = samples[(q * samples.len() as f64).ceil() as usize - 1];
            let estimate = latency::quantile_ms(&buckets, q).unwrap();
            assert!(estimate <= 2 * exact && exact <= 2 * estimate, "{estimate} for {exact} at {q}");
        }
    }
}
