//! `kindred ctl account list`.

use kindred_tests::{Cluster, REGIONS, run_long_test};
use serde_json::{Value, json};

use crate::support::{ctl, ctl_command, json_output, start_with_users};

fn list(cluster: &Cluster, options: &[&str]) -> Value {
    json_output(&ctl_command(cluster, &[&["account", "list"], options].concat()).output().unwrap())
}

fn ids(page: &Value) -> Vec<String> {
    page["accounts"].as_array().unwrap().iter().map(|account| account["account"].as_str().unwrap().into()).collect()
}

/// Follows `next` to the end.
fn all_pages(cluster: &Cluster, limit: &str) -> Vec<String> {
    let mut all = Vec::new();
    let mut after = String::new();
    loop {
        let page = list(cluster, &["--limit", limit, "--after", &after]);
        all.extend(ids(&page));
        let Some(next) = page["next"].as_str() else { return all };
        next.clone_into(&mut after);
    }
}

#[tokio::test]
async fn accounts_are_listed_in_order_across_regions_splits_and_merges() {
    run_long_test(2, async {
        let (cluster, client, users) = start_with_users().await;
        assert_eq!(list(&cluster, &[]), json!({ "accounts": [], "next": null }));
        let mut expected: Vec<_> = (0..60).map(|number| format!("user-{number:02}")).collect();
        for (number, id) in expected.iter().enumerate() {
            users.register(&client, id, REGIONS[usize::from(number % 4 == 0)]).await.unwrap();
        }
        let mut phone = users.register(&client, "007", REGIONS[2]).await.unwrap();
        users.link(&mut phone, &client, &client).await.unwrap();
        for id in ["list", "show", "z\u{1b}[2J", "deleted"] {
            users.register(&client, id, REGIONS[2]).await.unwrap();
        }
        ctl(&cluster, &["account", "deleted", "delete", "--yes"]).await.unwrap().unwrap();
        // An account may be named like the command.
        ctl(&cluster, &["account", "list", "lock"]).await.unwrap().unwrap();
        expected.splice(0..0, ["007", "list", "show"].map(String::from));
        expected.push("0x7a1b5b324a".into());

        let page = list(&cluster, &["--limit", "2"]);
        let first = json!({
            "account": "007", "home_region": REGIONS[2], "shard": 300, "sessions": 2, "companions": 1, "locked": false,
            "moving": false, "name": "",
        });
        assert_eq!((&page["accounts"][0], &page["accounts"][1]["locked"]), (&first, &json!(true)));
        assert_eq!(page["next"], "list");
        assert_eq!(ids(&list(&cluster, &["--prefix", "show"])), ["show"]);
        assert_eq!(ids(&list(&cluster, &["--prefix", "0x7a1b"])), ["0x7a1b5b324a"]);
        assert_eq!(ids(&list(&cluster, &["--prefix", "user-1", "--region", REGIONS[1]])), ["user-12", "user-16"]);
        assert_eq!(list(&cluster, &["--limit", "64"])["next"], Value::Null);

        for change in [&["shard", "split", "100"][..], &["shard", "merge", "10000", "--into", "100"]] {
            let running = ctl(&cluster, change);
            while !running.is_finished() {
                assert_eq!(ids(&list(&cluster, &[])), expected, "during {change:?}");
            }
            running.await.unwrap().unwrap();
            assert_eq!(all_pages(&cluster, "7"), expected, "after {change:?}");
        }

        let long = "x".repeat(65);
        for (arguments, code, text) in [
            (&["list", "--region", "atlantis"][..], 3, "one of: amsterdam, boston, chennai"),
            (&["list", "--prefix", &long], 2, "--prefix"),
            (&["list", "--limit", "0"], 2, "--limit"),
            (&["ann", "list"], 2, "list takes no account id"),
            (&["show"], 2, "no account given"),
        ] {
            let output = ctl_command(&cluster, &[&["account"], arguments].concat()).output().unwrap();
            let error = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.code() == Some(code) && error.contains(text), "{arguments:?}: {output:?}");
        }
    })
    .await;
}
