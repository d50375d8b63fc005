//! `kindred demo` with its default settings.

use std::time::Duration;

use serde_json::Value;

use crate::support::temp_dir;

/// Time limit for the demo: startup, three kills and a power failure on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(180);

#[tokio::test]
async fn demo_passes_and_its_history_is_clean() {
    let dir = temp_dir();
    let history = dir.path().join("history.jsonl");
    let (_, summary) = super::run(&["demo", "--history", history.to_str().unwrap()], dir.path(), TIMEOUT).await;
    for counter in ["siblings_lost", "duplicate_sessions", "signed_out_without_tombstone"] {
        assert_eq!(summary[counter], 0, "{counter} in {summary}");
    }
    assert_eq!((&summary["nodes"], &summary["regions"]), (&Value::from(3), &Value::from(3)));
    assert_eq!(summary["durable_after_power_loss"], true, "{summary}");
    assert_eq!(summary["links_completed"], summary["links_attempted"], "{summary}");
    assert!(summary["failover_ms"].as_u64().is_some_and(|ms| ms > 0), "{summary}");
    let kills = summary["steps"].as_array().unwrap().iter().filter_map(|step| step["kills"].as_array()).flatten();
    let points: Vec<_> = kills.map(|kill| kill["point"].as_str().unwrap_or_default()).collect();
    for point in ["ticket.approved", "link.committed", "ticket.settled", "power_loss"] {
        assert!(points.contains(&point), "no node was killed at {point}: {points:?}");
    }

    // Checking the history file independently gives the same result.
    let report = kindred_check::check_history(&kindred_check::read_file(&history).unwrap());
    assert!(report.is_clean(), "{:?}", report.violations);
    assert_eq!(report.durable_after_power_loss, Some(true));
    assert_eq!(summary["links_attempted"], report.links_attempted);
    assert!(report.links_attempted >= 6, "{report:?}");
    assert_eq!(summary["failover_ms"], report.failover_ms.unwrap());
    assert_eq!(summary["operations"], report.operations);
}

#[tokio::test]
async fn story_names_every_fault_and_loses_no_session() {
    let dir = temp_dir();
    let (_, story) = super::run(&["demo", "--story"], dir.path(), 4 * TIMEOUT).await;
    let count = |pointer: &str| story.pointer(pointer).and_then(Value::as_u64).expect(pointer);
    let steps: Vec<_> = story["steps"].as_array().unwrap().iter().map(|step| step["name"].as_str().unwrap()).collect();
    assert_eq!(steps[5..].join(" "), "normal_traffic rollout failures diagnose rollback recovery sessions");
    let named = story["symptoms"].as_array().unwrap().iter().map(|it| {
        let anomaly = &it["anomaly"];
        let diagnosis = &it["diagnosis"];
        [&anomaly["outcome"], &anomaly["value"], &diagnosis["cause"]].map(|text| text.as_str().unwrap()).join(" ")
    });
    let expected = [
        "signed_out 8.1.0 APP_VERSION",
        "scan_unfinished 8.1.0 APP_VERSION",
        "link_failed 8.1.0 APP_VERSION",
        "handoff_stalled windows PLATFORM",
    ];
    assert_eq!(named.collect::<Vec<_>>(), expected, "{story}");
    assert!(count("/sessions_unlinked") >= 10, "{story}");
    assert!(count("/candidate/attempts") >= 10 && count("/candidate/linked") == 0, "{story}");
    assert!(count("/control/linked") > 0 && count("/recovered/linked") >= 100, "{story}");
    assert_eq!(story["diagnosis"]["cause"], "ROLLOUT", "{story}");
    assert_eq!(story["diagnosis"]["subject"], count("/policy_version").to_string(), "{story}");
    assert_eq!(story["rollback"]["is_automatic"], true, "{story}");
    assert_eq!(count("/refused_devices_linked"), count("/devices_refused"), "{story}");
    assert!(count("/sessions_validated") > count("/sessions_before_rollout") + 100, "{story}");
    assert_eq!((count("/sessions_lost"), &story["ok"]), (0, &Value::from(true)), "{story}");
}
