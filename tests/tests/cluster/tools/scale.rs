//! A short run of `kindred chaos scale`.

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
