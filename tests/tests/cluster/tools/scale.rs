//! Short versions of `make bench-scale` and `kindred chaos scale`. The measured costs are not checked.

use std::time::Duration;

use serde_json::{Value, json};

use crate::support::temp_dir;

const TIMEOUT: Duration = Duration::from_secs(600);

fn counts(list: &Value) -> Vec<u64> {
    list.as_array().unwrap().iter().map(|count| count.as_u64().unwrap()).collect()
}

#[tokio::test]
async fn growing_and_shrinking_answers_every_validation() {
    let dir = temp_dir();
    let arguments = "chaos scale --nodes 5 --shards 5 --accounts 4 --idle-accounts 40 --rate 10 --hold 4";
    let (_, summary) = super::run(&arguments.split(' ').collect::<Vec<_>>(), dir.path(), TIMEOUT).await;
    assert_eq!((&summary["ok"], &summary["violations"]), (&json!(true), &json!([])), "{summary}");
    assert_eq!(summary["validations"]["unanswered"], 0, "{summary}");
    let phases = summary["phases"].as_array().unwrap();
    let replicas: Vec<_> = phases.iter().map(|phase| counts(&phase["account_replicas"])).collect();
    assert_eq!(replicas, [vec![5; 3], vec![3; 5], vec![5; 3]]);
    assert!(phases[1..].iter().all(|phase| phase["replicas_moved"].as_u64().unwrap() >= 6), "{summary}");
}

#[tokio::test]
async fn scale_bench_measures_every_ratio_and_writes_its_page() {
    let dir = temp_dir();
    let [saved, page, again] = ["saved.json", "page.md", "again.md"].map(|name| dir.path().join(name));
    let [saved_path, page_path, again_path] = [&saved, &page, &again].map(|path| path.to_str().unwrap());
    let sizes = "bench scale --nodes 3,4 --shards 4 --accounts 200 --links 100 --seconds 1 --in-flight 8";
    let arguments: Vec<_> = sizes.split(' ').chain(["--save", saved_path, "--report", page_path]).collect();
    let (_, report) = super::run(&arguments, dir.path(), TIMEOUT).await;
    let stages = report["stages"].as_array().unwrap();
    let size = |stage: &Value| (stage["accounts"].as_u64().unwrap(), counts(&stage["spread"]["account_replicas"]));
    assert_eq!(Vec::from_iter(stages.iter().map(size)), [(200, vec![3; 4]), (200, vec![4; 3]), (2_000, vec![4; 3])]);
    assert!(stages.iter().all(|stage| stage["link"]["calls"] == 100), "{report}");
    assert!(stages.iter().all(|stage| stage["link_at_rate"]["calls"] == 17), "{report}");
    let targets = report["targets"].as_array().unwrap();
    assert_eq!(targets.len(), 10, "{report}");
    assert!(targets.iter().all(|target| target["verdict"] == "PASS" || target["verdict"] == "MISS"), "{report}");
    assert_eq!(report["capacity"]["estimates"][1]["accounts"], 2_000_000_000_u64);

    super::run(&["bench", "scale", "--from", saved_path, "--report", again_path], dir.path(), TIMEOUT).await;
    assert_eq!(std::fs::read_to_string(again).unwrap(), std::fs::read_to_string(page).unwrap());
}
