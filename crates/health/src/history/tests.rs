use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::funnel::Segment;
use crate::recorder::Recorder;
use crate::steps::{Attempt, LossReason, Step, StepResult};

const START_MS: u64 = 1_000 * QUARTER_MS;
const DAY_MS: u64 = 86_400_000;

fn key(version: &str) -> Labels {
    Labels::from_iter([
        ("app_version", version),
        ("approver_app_version", version),
        ("platform", "web"),
        ("policy_version", "0"),
    ])
}

fn total(snapshot: &Snapshot) -> Segment {
    Segment::total(&snapshot.funnel.segments)
}

/// Saves a minute with one link for each of `versions`, and one failure of version `bad`.
fn save_minute(history: &mut History, node: &str, at_ms: u64, versions: usize) {
    let mut recorder = Recorder::default();
    for number in 0..versions {
        recorder.record(
            at_ms,
            &key(&format!("{number:060}")),
            Step::Link,
            StepResult::Succeeded(None),
            &Attempt::default(),
        );
    }
    let lost = StepResult::Lost(LossReason::Refused(kindred_wire::reason::Reason::ProofInvalid));
    recorder.record(at_ms, &key("bad"), Step::Approve, lost, &Attempt::new(&[7], &[]));
    for minute in recorder.take_changed_minutes() {
        history.save(node, &recorder.windows().minute(minute));
    }
}

fn query(holders: &[&History], period: Range<u64>, now_ms: u64) -> Snapshot {
    let period = align(period, now_ms);
    combine(holders.iter().flat_map(|holder| holder.by_node(period.clone())), &period)
        .with_funnel(step_seconds(&period))
}

#[test]
fn downsampling_keeps_every_count_for_eight_days() {
    let mut history = History::default();
    let end_ms = START_MS + 9 * DAY_MS;
    for at_ms in (START_MS..end_ms).step_by(5 * MINUTE_MS as usize) {
        save_minute(&mut history, "a", at_ms, 2);
        history.compact("a", at_ms);
    }
    history.compact("a", end_ms);
    assert_eq!(history.records().len(), 8 * 96 - 8 + 24);
    for (period, minutes) in [(end_ms - 8 * DAY_MS..end_ms, 8 * 288), (end_ms - 60 * MINUTE_MS..end_ms, 12), (0..1, 0)]
    {
        let found = query(&[&history], period, end_ms);
        let all = total(&found);
        let charted = sum(found.funnel.series.iter().map(|interval| interval.linked));
        assert_eq!((all.linked, charted, all.failed()), (2 * minutes, 2 * minutes, minutes));
        assert!(found.funnel.series.len() as u64 <= SERIES_MAX);
    }
    let baseline = history.baseline("a", end_ms, Default::default());
    assert_eq!((baseline.seconds, totals(&baseline.groups).last().unwrap().succeeded), (7 * 86_400, 2 * 7 * 288));
}

#[test]
fn a_busy_minute_fits_its_record_with_its_failures_named_and_without_sources() {
    let mut history = History::default();
    save_minute(&mut history, "a", START_MS, 500);
    let found = query(&[&history], START_MS..START_MS + 1, START_MS);
    let bad = found.funnel.approver_segments.iter().find(|segment| segment.approver_app_version == "bad").unwrap();
    assert!(bad.failures[0].sources.is_empty() && found.funnel.approver_segments.len() < 250);
    assert_eq!(total(&found).linked, 500);
}

#[test]
fn copies_count_once_and_stand_in_for_a_lost_node() {
    let [mut a, mut b, mut wiped] = <[History; 3]>::default();
    (0..20).for_each(|minute| save_minute(&mut a, "a", START_MS + minute * MINUTE_MS, 1));
    save_minute(&mut b, "b", START_MS, 1);
    save_minute(&mut wiped, "a", START_MS + 19 * MINUTE_MS, 1);
    let minutes = a.records().clone();
    let now_ms = START_MS + DAY_MS;
    a.compact("a", now_ms);
    // The quarters arrive between two deliveries of their minutes.
    for record in minutes.values().chain(a.records().values()).chain(minutes.values()) {
        assert!(b.insert(&record.bytes));
    }
    for holders in [&[&a, &b][..], &[&b], &[&b, &wiped]] {
        let found = query(holders, START_MS..now_ms, now_ms);
        assert_eq!((total(&found).linked, found.nodes_reporting.concat()), (21, "ab".into()));
    }
}

#[test]
fn copies_beyond_the_limit_go_oldest_first() {
    let mut history = History::default();
    save_minute(&mut history, "own", START_MS, 1);
    for number in 0..3_500 {
        let nodes_reporting = vec![format!("n{}", number % 7)];
        let nodes_missing = vec!["x".repeat(32_000)];
        let taken_at_ms = START_MS + (number + 1) * MINUTE_MS;
        let window_seconds = 60;
        let copy = pb::Snapshot { taken_at_ms, window_seconds, nodes_reporting, nodes_missing, ..Default::default() };
        assert!(history.insert(&copy.encode_to_vec()));
    }
    history.compact("own", START_MS);
    let records = history.records();
    assert!(records.values().map(|record| record.bytes.len()).sum::<usize>() <= HISTORY_BYTES_MAX);
    assert!(records.keys().all(|id| (id.start_ms < START_MS + 300 * MINUTE_MS) == (id.node == "own")));
    assert!(records.len() > 3_000 && records.keys().any(|id| id.node == "own"));
}

#[test]
fn a_damaged_record_is_refused_or_harmless() {
    let mut original = History::default();
    let mut rng = StdRng::seed_from_u64(1);
    save_minute(&mut original, "a", START_MS, 2);
    let mut refused = 0;
    for _ in 0..3_000 {
        let mut bytes = original.records().values().next().unwrap().bytes.to_vec();
        let at = rng.random_range(..bytes.len());
        if rng.random_bool(0.8) {
            bytes[at] = rng.random()
        } else {
            bytes.truncate(at)
        }
        let mut history = History::default();
        refused += u32::from(!history.insert(&bytes));
        history.compact("a", START_MS + DAY_MS);
        history.baseline("a", START_MS + DAY_MS, Default::default());

        assert!(
            query(&[&history], START_MS..START_MS + DAY_MS, START_MS + DAY_MS).funnel.series.len() as u64 <= SERIES_MAX
        );
    }
    assert!(refused > 500, "{refused}");
}
