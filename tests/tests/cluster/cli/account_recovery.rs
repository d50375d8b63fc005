//! Replacing a lost phone by CLI.

use std::path::Path;

use kindred_tests::dev::DevCluster;
use kindred_tests::run_test;
use serde_json::Value;

use crate::support::temp_dir;

/// Runs `kindred` in `dir`. Returns the exit code, and standard output followed by standard error.
fn run(dev: &DevCluster, dir: &Path, line: &str) -> (i32, String) {
    let output = dev.command().unwrap().current_dir(dir).args(line.split(' ')).output().unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[tokio::test]
async fn owner_recovers_the_account_unless_a_device_objects() {
    run_test(async {
        let dev = DevCluster::start(&["--port", "0", "--recovery-wait", "2s"]).await.unwrap();
        let dir = temp_dir();
        let text = |line: &str| {
            let (code, text) = run(&dev, dir.path(), line);
            assert_eq!(code, 0, "{line}: {text}");
            text
        };
        let json = |line: &str| -> Value {
            serde_json::from_str(text(&format!("{line} --output json")).lines().last().unwrap()).unwrap()
        };
        let refusal = |line: &str| {
            let (code, text) = run(&dev, dir.path(), line);
            assert_eq!(code, 3, "{line}: {text}");
            text
        };
        text("phone --keys old.json register ann");
        assert!(refusal("phone --keys old.json object").contains("no pending recovery"));

        // A recovery stays pending after its waiting period, so these steps do not depend on timing.
        let started = json("phone --keys stranger.json recover ann --companions end");
        assert_eq!((&started["status"], &started["recovery"]["end_companions"]), (&"waiting".into(), &true.into()));
        assert_eq!(json("ctl account ann show")["recovery"]["id"], started["recovery"]["id"]);
        assert!(text("phone --keys old.json list").contains("kindred phone object"));
        text("phone --keys old.json object");
        assert!(refusal("phone --keys stranger.json recover ann").contains("objected"));

        let recovered = json("phone --keys new.json recover ann --wait");
        assert_eq!(recovered["status"], "recovered");
        assert_eq!(json("phone --keys new.json list")["sessions"][0]["session"], recovered["session"]);
        assert!(text("phone --keys old.json why").contains("PRIMARY_REPLACED"));
        let timeline = text("ctl account ann timeline");
        for step in ["recovery started", "recovery objected to", "recovery completed"] {
            assert!(timeline.contains(step), "{timeline}");
        }
        dev.stop().await.unwrap();
    })
    .await;
}
