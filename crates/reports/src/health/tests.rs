use kindred_health::snapshot::Snapshot;
use kindred_health::steps::Step;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::answer::{Answer, Scope};
use super::breakdown::breakdown;
use super::series::Series;
use super::{dimension, percent, timeline};

fn snapshot(mut fields: Value) -> Snapshot {
    fields["taken_at_ms"] = json!(600_000);
    fields["window_seconds"] = json!(300);
    serde_json::from_value(fields).unwrap()
}

fn group(labels: Value, step: &str, succeeded: u64, lost: u64) -> Value {
    let losses = json!([{"reason": "TIMED_OUT", "count": lost, "other_users": lost}]);
    json!({"labels": labels, "steps": [{"step": step, "succeeded": succeeded, "losses": losses}]})
}

fn fault(cause: &str, severity: &str, state: &str) -> Value {
    json!({
        "cause": cause, "severity": severity, "state": state, "users": 30, "symptoms": [{"step": "history"}],
        "started_ms": 60_000, "detected_ms": 90_000, "ended_ms": if state == "ended" { 420_000 } else { 0 },
    })
}

fn ranking(snapshot: &Snapshot, by: &str) -> Vec<String> {
    let rows = breakdown(snapshot, &[by.to_owned()], &[]);
    rows.iter().map(|row| format!("{} {}", row.name, percent(row.share))).collect()
}

#[test]
fn a_fault_whose_users_never_arrived_leaves_no_rate_of_100_percent() {
    let faults = json!([{"journeys": ["linking"], "last_loss_ms": 500_000}]);
    let snapshot = snapshot(json!({"groups": [group(json!({}), "link", 90, 0)], "faults": faults}));
    assert_eq!(super::success::journeys(&snapshot)[0].share, None);
}

#[test]
fn the_headline_claims_only_what_the_snapshot_shows() {
    let links = |succeeded, lost| json!([group(json!({}), "link", succeeded, lost)]);
    let ended = fault("Links fail", "outage", "ended");
    let both = json!({"faults": [ended, fault("History is slow", "warning", "active")]});
    let during = |cause: &str, severity: &str, started_ms: u64| {
        let end_ms = started_ms + 90_000;
        json!({
            "cause": cause, "severity": severity, "journeys": ["linking"], "started_ms": started_ms,
            "last_seen_ms": end_ms,
        })
    };
    let two = json!({"faults": [during("First", "warning", 60_000), during("Second", "outage", 450_000)]});
    let mut node_down = during("A node is down", "notice", 200_000);
    node_down["journeys"] = json!([]);
    let mut over = during("First", "outage", 60_000);
    over["state"] = json!("ended");
    for (fields, scope, expected) in [
        (json!({"faults": [over, node_down]}), Scope::Incident(250_000..280_000), "A node is down"),
        (json!({"groups": links(9, 0)}), Scope::Present, "There are too few users"),
        (
            json!({"groups": links(50, 1)}),
            Scope::Present,
            "Nothing is wrong with linking a device. There are not enough",
        ),
        (json!({"groups": links(50, 0)}), Scope::History, "No fault was found with linking a device."),
        (json!({"groups": links(0, 5)}), Scope::History, "but linking a device succeeded for 0% of users"),
        (json!({"groups": links(10, 40)}), Scope::Present, "but linking a device succeeded for 20.0% of users"),
        (json!({"groups": links(50, 0), "nodes_missing": ["a"]}), Scope::Present, "some nodes did not answer"),
        (
            json!({"groups": links(50, 0), "faults": [ended]}),
            Scope::Present,
            "device. The last fault ended at 00:07:00",
        ),
        (both.clone(), Scope::Present, "History is slow, since 00:01:00 UTC. It has affected 30 users."),
        (both.clone(), Scope::Incident(0..30_000), "No fault was recorded until"),
        (two.clone(), Scope::Incident(100_000..200_000), "First"),
        (two, Scope::Incident(500_000..550_000), "Second"),
        (both, Scope::History, "Links fail, from 00:01:00 to 00:07:00 UTC. It affected 30 users."),
    ] {
        let snapshot = snapshot(fields);
        let answer = Answer::new(&snapshot, scope);
        assert!(format!("{} {}", answer.headline, answer.detail).contains(expected), "{expected}: {answer:?}");
        assert_eq!(answer.other_faults.len() + usize::from(answer.fault.is_some()), snapshot.faults.len());
    }
}

#[test]
fn a_loss_at_any_step_ranks_a_group_but_a_single_loss_does_not() {
    let app = |platform: &str, version: &str| json!({"platform": platform, "app_version": version});
    let snapshot = snapshot(json!({"groups": [
            group(app("web", "1"), "answer", 850, 150),
    group(app("web", "1"), "link", 850, 0),
    group(app("web", "2"), "connect", 500, 0),
    group(app("web", "3"), "open", 48, 0),
    group(app("web", "3"), "connect", 9, 0),
            group(app("web", "2"), "link", 500, 0),
            group(app("web", "2"), "stay_linked", 100, 400),
            group(app("windows", "1"), "link", 5, 0),
            group(app("windows", "1"), "history", 0, 5),
            group(app("linux", "1"), "link", 0, 1),
            group(app("macos", "1"), "link", 900, 0),
        ]}));
    let expected = ["web 2 20.0%", "windows 1 0%", "web 1 85.0%", "linux 1 0%", "macos 1 100%", "web 3 -"];
    assert_eq!(ranking(&snapshot, "app_version"), expected);
    let web = breakdown(&snapshot, &["app_version".into()], &[("platform".into(), "web".into())]);
    let worst: Vec<_> =
        web.iter().take(2).map(|row| (row.worst_step.as_ref().unwrap().step, row.is_affected)).collect();
    assert_eq!(worst, [(Step::StayLinked, true), (Step::Answer, false)]);
}

#[test]
fn history_is_broken_down_by_its_label_totals() {
    let snapshot = snapshot(json!({
        "groups": [group(json!({"platform": "web"}), "link", 10, 10)],
        "label_totals": [group(json!({"gateway": "a"}), "link", 10, 0), group(json!({"gateway": "b"}), "link", 0, 10)],
    }));
    assert_eq!(dimension::present(&snapshot), ["gateway", "platform"]);
    assert_eq!(ranking(&snapshot, "gateway"), ["b 0%", "a 100%"]);
    assert_eq!(ranking(&snapshot, "platform"), ["web 50.0%"]);
}

#[test]
fn the_series_follows_the_faults_step_and_smooths_only_sparse_intervals() {
    let at = |age: u32, succeeded: u64, lost: u64| {
        let total = json!({"step": "history", "succeeded": succeeded, "lost": lost});
        json!({"age_seconds": age, "steps": [total]})
    };
    let series = [30, 20, 10, 0].map(|age| json!({"age_seconds": age}));
    let snapshot = snapshot(json!({
        "counts_steps": true,
        "faults": [fault("History is slow", "warning", "active")],
        "groups": [group(json!({}), "history", 500, 21)],
        "baseline": {"groups": [group(json!({}), "history", 75, 25)]},
        "series": series,
        "step_series": [at(30, 500, 0), at(10, 0, 1), at(0, 0, 20)],
    }));
    let series = Series::new(&snapshot, &Answer::new(&snapshot, Scope::Present));
    assert_eq!(series.points.iter().map(|it| percent(it.share)).collect::<Vec<_>>(), ["100%", "-", "90.0%", "0%"]);
    assert_eq!((series.title, series.usual, series.fault), ("Loading history", Some(0.75), Some(300_000..600_000)));
}

#[test]
fn the_timeline_puts_changes_among_the_faults() {
    let snapshot = snapshot(json!({
        "faults": [fault("Links fail", "critical", "ended")],
        "markers": [{"wall_ms": 50_000, "subject": "gateway a", "change": "started"}],
        "operator_actions": [{"wall_ms": 99_000, "operator": "ann", "method": "a.B/OpenIncident", "outcome": "OK"}],
    }));
    let texts: Vec<_> = timeline::events(&snapshot).into_iter().map(|event| event.text).collect();
    assert_eq!(texts, ["Gateway a started", "Links fail", "Links fail", "OpenIncident by ann", "Links fail"]);
    assert_eq!(timeline::clock(1_000, 86_400_000), "1970-01-01 00:00:01");
}

#[test]
fn every_spelling_of_a_dimension_has_one_canonical_name() {
    let released = "region home-region platform app-version version approver-platform approver-app-version \
                    approver-version policy cohort policy-version policy_version";
    assert!(released.split(' ').all(|name| dimension::is_known(&dimension::canonical(name))));
    assert_eq!(dimension::canonical("approver-label.a-b"), "approver_label.a-b");
    let parts = ["approver", "version", "label", "policy", "home", "-", "_", ".", "é"];
    let mut rng = StdRng::seed_from_u64(1);
    for _ in 0..2_000 {
        let text: String = (0..rng.random_range(0..5)).map(|_| parts[rng.random_range(..parts.len())]).collect();
        let name = dimension::canonical(&text);
        assert_eq!(dimension::canonical(&name), name, "{text}");
    }
}
