//! A short run of `kindred chaos regions`.

use std::time::Duration;

use serde_json::json;

use crate::support::temp_dir;

/// Time limit for the run: startup, two region outages and the final checks on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(300);

/// Needs root and network namespaces. Without them the test fails instead of being skipped.
#[tokio::test]
async fn region_outage_spares_other_regions_and_ends_no_session() {
    let dir = temp_dir();
    let (pid, summary) = super::run(&["chaos", "regions", "--losses", "2"], dir.path(), TIMEOUT).await;
    assert_eq!((&summary["ok"], &summary["violations"]), (&json!(true), &json!([])), "{summary}");
    let losses = summary["losses"].as_array().unwrap().iter();
    let losses: Vec<_> = losses.map(|loss| (loss["region"].as_str().unwrap(), loss["how"].as_str().unwrap())).collect();
    assert_eq!(losses, [("amsterdam", "killed"), ("boston", "cut_off")]);
    // The faults took effect: packets were dropped and links waited for an election.
    assert!(summary["packets_lost"].as_u64().unwrap() > 0, "{summary}");
    assert!(summary["link_gap_ms"]["max"].as_u64().unwrap() > 0, "{summary}");
    for counter in ["validations_unanswered", "validation_gap_ms", "siblings_lost"] {
        assert_eq!(summary[counter], 0, "{counter} in {summary}");
    }

    let namespaces = std::process::Command::new("ip").args(["netns", "list"]).output().unwrap();
    let namespaces = String::from_utf8_lossy(&namespaces.stdout);
    assert!(!namespaces.contains(&format!("kindred-{pid}-")), "network namespaces were not removed: {namespaces}");
}
