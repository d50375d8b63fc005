//! A short version of `make region-loss`.

use std::time::Duration;

use serde_json::Value;

/// Covers startup, two region outages and the final checks on a busy machine.
const TAKES_AT_MOST: Duration = Duration::from_secs(300);

/// Needs root and network namespaces. Without them the test fails instead of being skipped.
#[tokio::test]
async fn who_lives_elsewhere_goes_on_when_a_region_is_lost_and_nobody_is_found_signed_out() {
    let dir = tempfile::Builder::new().prefix("kindred-test-").tempdir().unwrap();
    let (pid, line) = super::run(&["chaos", "regions", "--losses", "2"], dir.path(), TAKES_AT_MOST).await;
    assert_eq!((&line["ok"], &line["violations"]), (&Value::from(true), &Value::from(Vec::<Value>::new())), "{line}");
    let losses = line["losses"].as_array().unwrap().iter();
    let losses: Vec<_> = losses.map(|lost| (lost["region"].as_str().unwrap(), lost["how"].as_str().unwrap())).collect();
    assert_eq!(losses, [("amsterdam", "killed"), ("boston", "cut_off")]);
    // The faults took effect: packets were dropped and links waited for an election.
    assert!(line["packets_lost"].as_u64().unwrap() > 0, "{line}");
    assert!(line["link_gap_ms"]["max"].as_u64().unwrap() > 0, "{line}");
    for zero in ["validations_unanswered", "validation_gap_ms", "siblings_lost"] {
        assert_eq!(line[zero], 0, "{zero} in {line}");
    }

    let left = std::process::Command::new("ip").args(["netns", "list"]).output().unwrap();
    let left = String::from_utf8_lossy(&left.stdout);
    assert!(!left.contains(&format!("kindred-{pid}-")), "network namespaces were not removed: {left}");
}
