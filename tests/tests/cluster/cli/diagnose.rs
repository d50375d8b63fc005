//! `kindred ctl health` and `kindred ctl diagnose`.

use std::path::Path;
use std::process::Output;

use kindred_core::model::{Device, Requester};
use kindred_tests::{REGIONS, kindred, run_test};
use serde_json::json;

use crate::support::{ctl, json_output, start_with_users, temp_dir, wait_for};

/// The code blocks of the guide's example: the snapshot, the report and the text output.
fn example() -> [String; 3] {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/how-to/incidents-and-rollouts.md");
    let page = std::fs::read_to_string(page).unwrap();
    let (_, page) = page.split_once("## Diagnose a report").unwrap();
    let blocks =
        page.split("```").skip(1).step_by(2).filter(|block| block.starts_with("json") || block.starts_with("text"));
    let blocks: Vec<_> = blocks.map(|block| block.split_once('\n').unwrap().1.to_owned()).collect();
    blocks.try_into().unwrap()
}

/// Runs `ctl diagnose` without a cluster, an address or a certificate.
fn diagnose_offline(snapshot: impl AsRef<[u8]>, report: impl AsRef<[u8]>, output: &str) -> Output {
    let dir = temp_dir();
    std::fs::write(dir.path().join("snapshot.json"), snapshot).unwrap();
    std::fs::write(dir.path().join("report.json"), report).unwrap();
    let args = ["ctl", "diagnose", "--snapshot", "snapshot.json", "--report", "report.json", "--output", output];
    kindred().unwrap().current_dir(&dir).args(args).output().unwrap()
}

#[test]
fn the_documented_example_gives_the_documented_output() {
    let [snapshot, report, text] = example();
    assert_eq!(String::from_utf8(diagnose_offline(&snapshot, &report, "table").stdout).unwrap(), text);
    let expected = json!({
        "cause": "APP_VERSION",
        "subject": "2.4.0",
        "advice": ["KEEP_SESSION", "UPDATE"],
        "message": "Linking is failing with this app version: 181 of 450 recent attempts failed. Update the app. \
                    Do not sign out of any device.",
        "evidence": [
            {"dimension": "app_version", "value": "2.4.0", "attempts": 450, "failures": 181,
             "other_attempts": 736, "other_failures": 0, "score": 85.2},
            {"dimension": "region", "value": "eu", "attempts": 498, "failures": 160,
             "other_attempts": 688, "other_failures": 21, "score": 0.0},
            {"dimension": "platform", "value": "web", "attempts": 989, "failures": 181,
             "other_attempts": 197, "other_failures": 0, "score": 0.0},
            {"dimension": "all", "value": "", "attempts": 1186, "failures": 181,
             "other_attempts": 0, "other_failures": 0, "score": 0.0},
        ],
        "incidents": [],
        "is_partial": false,
        "device": "companion",
        "steps": [],
    });
    assert_eq!(json_output(&diagnose_offline(&snapshot, &report, "json")), expected);

    // As PowerShell and Notepad save them.
    let windows = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf16: Vec<_> = windows(&snapshot).encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(json_output(&diagnose_offline(utf16, windows(&report), "json")), expected);
}

#[test]
fn a_bad_file_is_a_usage_error_that_names_the_file_and_field() {
    let [snapshot, report, ..] = example();
    for (snapshot, report, expected) in [
        (r#"{"segments":[{"linked":"9"}]}"#, report.as_str(), "--snapshot snapshot.json: `segments[0].linked`"),
        (snapshot.as_str(), r#"{"clock_offset_ms":"5s"}"#, "--report report.json: `clock_offset_ms`"),
        (report.as_str(), snapshot.as_str(), "--report report.json: this is a snapshot"),
        ("", report.as_str(), "--snapshot snapshot.json: the file is empty"),
    ] {
        let output = diagnose_offline(snapshot, report, "table");
        assert_eq!((output.status.code(), output.stdout.len()), (Some(2), 0), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(expected), "{output:?}");
    }
}

#[tokio::test]
async fn a_saved_snapshot_gives_the_same_diagnosis_as_the_cluster() {
    run_test(async {
        let (mut cluster, _, users) = start_with_users().await;
        let client = cluster.client(&[0]).unwrap();
        for account in 0..30 {
            let mut phone = users.register(&client, &format!("user-{account}"), REGIONS[0]).await.unwrap();
            users.link(&mut phone, &client, &client).await.unwrap();
        }
        let device = Device { platform: "web".into(), app_version: "2\u{1b}[2J".into(), display_name: Vec::new() };
        let requester = Requester { device, location: "test".into() };
        client.open(&users.new_device(), &requester, users.request_id()).await.unwrap();

        // A step may wait a moment for its approver's app.
        let snapshot = wait_for("all links to be counted", async || {
            let snapshot = ctl(&cluster, &["health", "--window", "10m"]).await.unwrap()?;
            let linked = snapshot["segments"].as_array().unwrap().iter().filter_map(|it| it["linked"].as_u64());
            if linked.sum::<u64>() == 30 { Ok(snapshot) } else { Err(snapshot.to_string()) }
        })
        .await;
        let total = |key: &str| -> u64 {
            snapshot["segments"].as_array().unwrap().iter().map(|segment| segment[key].as_u64().unwrap()).sum()
        };
        assert_eq!((total("opened"), total("linked"), &snapshot["window_seconds"]), (31, 30, &json!(600)));
        assert_eq!((&snapshot["success"]["linking"]["share"], &snapshot["faults"]), (&json!(1.0), &json!([])));
        let report = json!({"error": "NETWORK", "region": REGIONS[0], "platform": "web", "app_version": "1.0"});
        let replayed = diagnose_offline(snapshot.to_string(), report.to_string(), "json");
        assert!(replayed.stderr.is_empty(), "{replayed:?}");
        let replayed = json_output(&replayed);
        assert_eq!(replayed["cause"], "LOCAL_NETWORK", "{replayed}");
        let text =
            String::from_utf8(diagnose_offline(snapshot.to_string(), report.to_string(), "table").stdout).unwrap();
        assert!(text.contains("Safe steps for the user, in order:\n 1. "), "{text}");
        let file = cluster.root().join("report.json");
        std::fs::write(&file, report.to_string()).unwrap();
        wait_for("the cluster's diagnosis", async || {
            let live = ctl(&cluster, &["diagnose", "--report", file.to_str().unwrap()]).await.unwrap()?;
            if live == replayed { Ok(()) } else { Err(live.to_string()) }
        })
        .await;

        cluster.nodes[2].kill();
        let partial = format!("Partial: no answer from {}.", cluster.nodes[2].name);
        let text = wait_for("health to report the missing node", async || {
            let mut health = kindred().unwrap();
            health.args(["ctl", "health", "--by", "platform,app-version", "--address", &cluster.nodes[0].gateway]);
            let text = String::from_utf8(health.arg("--tls").arg(cluster.tls_dir()).output().unwrap().stdout).unwrap();
            if text.contains(&partial) { Ok(text) } else { Err(text) }
        })
        .await;
        assert!(text.contains("31 opened, 30 scanned, 30 approved, 30 linked"), "{text}");
        assert!(text.contains("100%") && text.contains("p99") && !text.contains('\u{1b}'), "{text}");
    })
    .await;
}
