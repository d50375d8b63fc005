use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::retries::{GraceQueue, RecentKeys, RecentValues};
use super::*;
use crate::limits::*;
use crate::snapshot::Cohort;

const FAILED: Observation = Observation::Failed(Stage::Open, "CLIENT_OUTDATED");

fn key(platform: &str, app_version: &str) -> SegmentKey {
    SegmentKey::new("eu", (platform, app_version), 0, Cohort::None)
}

fn total(snapshot: &Snapshot) -> Segment {
    merge::total(&snapshot.segments)
}

fn named(recorder: &Recorder, now_ms: u64, window_seconds: u32, app_version: &str) -> Segment {
    let segments = recorder.windows().snapshot(now_ms, window_seconds).segments;
    segments.into_iter().find(|segment| segment.app_version == app_version).unwrap_or_default()
}

fn random_observation(rng: &mut StdRng) -> Observation {
    let stage = [Stage::Open, Stage::Scan, Stage::Link, Stage::History][rng.random_range(0..4)];
    let reason = ["A", "B", "C"][rng.random_range(0..3)];
    [
        Observation::Opened,
        Observation::Scanned,
        Observation::Approved,
        Observation::Linked,
        Observation::HistoryComplete,
        Observation::Failed(stage, reason),
        Observation::Declined(stage, reason),
        Observation::Latency { stage, ms: rng.random_range(0..100_000) },
    ][rng.random_range(0..8)]
}

#[test]
fn a_count_stays_for_the_window_and_leaves_within_one_interval() {
    for (window, interval) in [(10, 10), (25, 15), (300, 10), (301, 119), (3_600, 60)] {
        for at_ms in [0, 9_999, 59_999, 7_200_000] {
            let mut recorder = Recorder::default();
            recorder.record(at_ms, &key("web", "1"), &[Observation::Opened]);
            recorder.record_sign_out(at_ms, "SELF_LOGOUT");
            for (after_seconds, expected) in [(0, 1), (window, 1), (window + interval, 0)] {
                let now_ms = at_ms + 1_000 * u64::from(after_seconds);
                recorder.record(now_ms, &key("web", "1"), &[Observation::Scanned]);
                let snapshot = recorder.windows().snapshot(now_ms, window);
                let counts = (total(&snapshot).opened, snapshot.sign_outs.values().sum());
                assert_eq!(counts, (expected, expected), "window {window}, at {at_ms}, after {after_seconds}");
            }
        }
    }
}

#[test]
fn the_series_has_every_interval_oldest_first() {
    let mut recorder = Recorder::default();
    recorder.record(105_000, &key("web", "1"), &[Observation::Opened, FAILED]);
    recorder.record(121_000, &key("ios", "1"), &[Observation::Linked, Observation::Failed(Stage::History, "X")]);
    let series = recorder.windows().snapshot(125_000, 30).series;
    let rows: Vec<_> = series.iter().map(|row| (row.age_seconds, row.opened, row.linked, row.failed)).collect();
    assert_eq!(rows, [(30, 0, 0, 0), (20, 1, 0, 1), (10, 0, 0, 0), (0, 0, 1, 0)]);
}

#[test]
fn a_flood_of_invented_strings_leaves_real_segments_named() {
    let mut recorder = Recorder::default();
    let mut invented = 0;
    // 500 invented segments a second fill the table first. Each real one has one event a second.
    for second in 0..90 {
        for _ in 0..500 {
            invented += 1;
            recorder.record(second * 1_000, &key(&format!("p{invented}"), &format!("v{invented}")), &[FAILED]);
        }
        recorder.record(second * 1_000, &key("web", "busy"), &[Observation::Linked]);
        if second >= 50 {
            recorder.record(second * 1_000, &key("web", "new"), &[FAILED]);
        }
    }
    assert!(named(&recorder, 89_000, 300, "busy").linked >= 88);
    assert_eq!(named(&recorder, 89_000, 10, "new").failed(), 20, "a new version that only fails gets in");
    let slices = recorder.windows.short.0.iter().chain(&recorder.windows.long.0);
    assert!(slices.into_iter().all(|(_, slice)| slice.segments.len() <= SEGMENTS_TRACKED_MAX + 2));
    for window in [300, 3_600] {
        let snapshot = recorder.windows().snapshot(89_000, window);
        assert!(snapshot.segments.len() <= SNAPSHOT_SEGMENTS_MAX + 2);
        assert_eq!((total(&snapshot).failed(), total(&snapshot).linked), (invented + 40, 90));
    }
}

#[test]
fn a_past_flood_loses_its_place() {
    let mut recorder = Recorder::default();
    for number in 0..100 * SEGMENTS_TRACKED_MAX {
        recorder.record(0, &key("web", &(number % SEGMENTS_TRACKED_MAX).to_string()), &[Observation::Opened]);
    }
    recorder.record(1_000, &key("Web", "quiet"), &[Observation::Opened]);
    let other = named(&recorder, 1_000, 10, OTHER);
    assert_eq!((other.platform.as_str(), other.region.as_str(), other.opened), ("web", "eu", 1));
    recorder.record(480_000, &key("Web", "quiet"), &[Observation::Opened]);
    assert_eq!(named(&recorder, 480_000, 10, "quiet").opened, 1);
}

#[test]
fn old_intervals_are_dropped() {
    let mut recorder = Recorder::default();
    for second in 0..8_000 {
        recorder.record(second * 1_000, &key("web", "1"), &[Observation::Opened]);
    }
    assert_eq!((recorder.windows.short.0.len(), recorder.windows.long.0.len()), (31, 61));
}

#[test]
fn merging_nodes_equals_counting_on_one() {
    for (seed, versions) in [(1, 5), (2, 40), (3, 5_000)] {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut single = Recorder::default();
        let mut nodes = <[Recorder; 3]>::default();
        let mut expected = Segment::default();
        for now_ms in (0..200_000).step_by(50) {
            let key = key(["web", "ios"][rng.random_range(0..2)], &rng.random_range(0..versions).to_string());
            let observations = [Observation::Opened, random_observation(&mut rng)];
            observations.iter().for_each(|observation| observation.add_to(&mut expected, &[]));
            single.record(now_ms, &key, &observations);
            nodes[rng.random_range(0..3)].record(now_ms, &key, &observations);
        }
        let snapshot = |recorder: &Recorder| recorder.windows().snapshot(200_000, 300);
        let merged = merge::merge(nodes.iter().map(snapshot));
        let single = snapshot(&single);
        assert_eq!(merged, merge::merge(nodes.iter().rev().map(snapshot)), "seed {seed}");
        assert_eq!((total(&merged), &merged.series), (expected, &single.series), "seed {seed}");
        assert!(merged.segments.len() <= SNAPSHOT_SEGMENTS_MAX + 2, "seed {seed}");
        assert!(versions > SEGMENTS_TRACKED_MAX || merged.segments == single.segments, "seed {seed}");
    }
}

#[test]
fn approvers_split_only_the_finer_list_and_a_flood_of_companions_leaves_them_named() {
    let mut recorder = Recorder::default();
    for number in 0..4_000 {
        recorder.record(0, &key("web", &number.to_string()), &[FAILED, FAILED]);
        let approver = key("ios", "1").with_approver("us", Some(("android", ["8.0", "8.1"][number % 2])));
        recorder.record(0, &approver, &[Observation::Approved]);
    }
    assert_eq!(named(&recorder, 0, 10, "1").approved, 4_000);
    let mut finest = recorder.windows().snapshot(0, 10).approver_segments;
    finest.retain(|segment| segment.home_region == "us");
    let rows: Vec<_> = finest.iter().map(|it| (it.approver_app_version.as_str(), it.approved)).collect();
    assert_eq!(rows, [("8.0", 2_000), ("8.1", 2_000)]);
}

#[test]
fn a_delayed_count_appears_when_it_is_due_and_a_saved_minute_comes_back() {
    let mut recorder = Recorder::default();
    recorder.record_after(0, 160_000, &key("web", "1"), &[Observation::ScanDue], &[]);
    assert_eq!([159_000, 160_000, 240_000].map(|now_ms| named(&recorder, now_ms, 60, "1").scans_due), [0, 1, 0]);
    assert_eq!([200_000, 200_000].map(|now_ms| recorder.take_changed_minutes(now_ms)), [vec![2], vec![]]);

    let mut restarted = Recorder::default();
    restarted.record(170_000, &key("web", "1"), &[Observation::ScanDue]);
    restarted.restore(170_000, &recorder.windows().minute(2));
    assert_eq!([300, 3_600].map(|window| named(&restarted, 170_000, window, "1").scans_due), [2, 2]);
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

#[test]
fn a_recent_key_is_new_again_after_its_time_or_at_the_limit() {
    let mut keys = RecentKeys::new(100);
    assert_eq!([0, 50, 99, 100, 150].map(|now_ms| keys.insert(now_ms, 7)), [true, false, false, true, false]);
    assert!((0..RECENT_KEYS_MAX as u64).all(|key| keys.insert(150, 100 + key)));
    assert_eq!((keys.contains(150, 7), keys.contains(150, 100)), (false, true));
}

#[test]
fn the_oldest_value_makes_room() {
    let mut values = RecentValues::default();
    (0..=FOLLOWED_MAX).chain([1]).for_each(|key| *values.entry(key) = key);
    values.remove(&FOLLOWED_MAX);
    assert_eq!((values.get(&0), values.newest_first().next()), (None, Some(&(FOLLOWED_MAX - 1))));
    assert_eq!(values.newest_first().count(), FOLLOWED_MAX - 1);
}

#[test]
fn a_deferred_error_is_due_once_unless_it_is_removed() {
    let mut queue = GraceQueue::default();
    assert_eq!([queue.defer(0, 1, "first"), queue.defer(5, 1, "retry"), queue.defer(5, 2, "overcome")], [None; 3]);
    assert_eq!((queue.remove(2), queue.take_due(RETRY_GRACE_MS - 1)), (Some("overcome"), None));
    assert_eq!((queue.take_due(RETRY_GRACE_MS), queue.take_due(u64::MAX)), (Some("first"), None));
    assert!(queue.is_empty());

    let mut queue = GraceQueue::default();
    let early: Vec<_> = (0..GRACE_ERRORS_MAX as u64 + 2).filter_map(|key| queue.defer(key, key, key)).collect();
    assert_eq!(early, [0, 1]);
}
