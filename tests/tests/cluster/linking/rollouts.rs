//! Rollouts and incident mode, driven by `kindred ctl`.

use kindred_tests::dev::DevCluster;
use kindred_tests::http::{get, metric};
use kindred_tests::{Cluster, run_long_test, run_test};
use kindred_wire::reason::Reason;
use serde_json::{Value, json};

use crate::support::{TestAccount, client_as, ctl, start, start_with_users, temp_dir, wait_for};

const GUIDE: &str = include_str!("../../../../docs/how-to/incidents-and-rollouts.md");

/// Runs `kindred ctl rollout plan` or `start` on a file with this text.
async fn submit(cluster: &Cluster, command: &str, plan: &str) -> Result<Value, String> {
    let file = cluster.root().join("plan.toml");
    std::fs::write(&file, plan).unwrap();
    ctl(cluster, &["rollout", command, file.to_str().unwrap()]).await.unwrap()
}

async fn run(cluster: &Cluster, line: &str) -> Value {
    ctl(cluster, &line.split(' ').collect::<Vec<_>>()).await.unwrap().unwrap()
}

fn actions(rollout: &Value) -> Vec<&str> {
    rollout["events"].as_array().unwrap().iter().map(|event| event["action"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn guide_plan_is_checked_started_halted_and_rolled_back() {
    run_test(async {
        let cluster = start().await;
        let plan = GUIDE.split("```toml\n").nth(1).unwrap().split("```").next().unwrap();
        for (from, to, error) in [
            ("percent = 50", "percent = 100", "stages[1].percent: must be from 1 to 95"),
            (r#""2m""#, r#""10m""#, "policy.qr_ticket_ttl: must be from 1s to 160s"),
            (r#"["amsterdam"]"#, r#"["mars"]"#, "stages[0].regions: "),
            ("CLIENT_OUTDATED", "TOO_OLD", "expected_reasons: "),
            ("step_up", "stepup", "policy.stepup: unknown field"),
        ] {
            let refusal = submit(&cluster, "start", &plan.replace(from, to)).await.unwrap_err();
            assert!(refusal.contains(error), "{refusal}");
        }
        let planned = submit(&cluster, "plan", &format!("\u{feff}{}", plan.replace('\n', "\r\n"))).await.unwrap();
        assert_eq!(planned["rollout"]["policy"]["qr_ticket_ttl_ms"], 120_000);
        assert_eq!(run(&cluster, "rollout status").await["rollouts"], json!([]));

        assert_eq!(submit(&cluster, "start", plan).await.unwrap()["rollout"]["policy_version"], 1);
        assert!(submit(&cluster, "start", plan).await.unwrap_err().contains("policy 1 is running"));
        run(&cluster, "rollout halt --note looking").await;
        assert_eq!(run(&cluster, "rollout status").await["progress"]["waiting_for"], "an operator to resume it");
        run(&cluster, "rollout resume").await;
        let ended = run(&cluster, "rollout rollback").await;
        assert_eq!(actions(&ended["rollout"]), ["started", "halted", "resumed", "rolled_back"]);
        assert_eq!(submit(&cluster, "start", plan).await.unwrap()["rollout"]["policy_version"], 2);
    })
    .await;
}

#[tokio::test]
async fn rollout_and_incident_survive_the_loss_of_the_directory_leader() {
    run_long_test(2, async {
        let (mut cluster, _, users) = start_with_users().await;
        let stage = "[[stages]]\npercent = 50\nbake = \"1s\"\n";
        let plan = format!("[policy]\ncompanions_max = 2\n{stage}min_attempts = 1\n{stage}min_attempts = 0\n");
        submit(&cluster, "start", &plan).await.unwrap();
        run(&cluster, "incident open --message slow").await;

        let topology = client_as(&cluster, "operator").topology().await.unwrap();
        let directory = topology.shards.iter().find(|shard| shard.shard == cluster.shard_map().directory[0].0).unwrap();
        let leader = cluster.nodes.iter().position(|node| node.name == directory.leader).unwrap();
        // `ctl` talks to the first node.
        cluster.nodes[leader].kill();
        cluster.nodes.swap(leader, 2);
        let state = wait_for("a new directory leader", async || {
            let state = run(&cluster, "rollout status").await;
            if state["stale"] == false { Ok(state) } else { Err(state.to_string()) }
        })
        .await;
        assert_eq!(state["progress"]["waiting_for"], "incident 1 to be closed");
        assert_eq!(run(&cluster, "incident close").await["incident"]["message"], "slow");

        let client = cluster.client(&[0, 1]).unwrap();
        let mut accounts = 0..;
        let state = wait_for("the rollout to complete", async || {
            let name = format!("user-{}", accounts.next().unwrap());
            let mut phone = users.register(&client, &name, "").await.unwrap();
            users.link(&mut phone, &client, &client).await.unwrap();
            let state = run(&cluster, "rollout status").await;
            if state["active"]["version"] == 1 { Ok(state) } else { Err(state.to_string()) }
        })
        .await;
        assert_eq!(actions(&state["rollouts"][0]), ["started", "advanced", "completed"]);
        run(&cluster, "rollout rollback").await;
        assert_eq!(run(&cluster, "rollout status").await["active"]["version"], 0);
    })
    .await;
}

#[tokio::test]
async fn bad_policy_is_rolled_back_without_an_operator_and_ends_no_session() {
    run_long_test(2, async {
        let (cluster, client, users) = start_with_users().await;
        let mut ann = TestAccount::new(users.register(&client, "ann", "").await.unwrap());
        ann.link(&users, &cluster, &[0], &[1]).await;
        ann.link(&users, &cluster, &[2], &[1]).await;
        let plan =
            "[policy]\ncompanions_max = 1\nmin_app_versions.web = \"9\"\n[[stages]]\npercent = 30\nbake = \"1h\"\n";
        submit(&cluster, "start", plan).await.unwrap();

        let nodes = [0, 1, 2].map(|node| cluster.client(&[node]).unwrap());
        let mut accounts = 0..;
        let state = wait_for("the automatic rollback", async || {
            // Spread over the nodes, so that the leader needs their counts.
            for node in nodes.iter().cycle().take(12) {
                match users.open(node).await {
                    Ok(pending) => {
                        let name = format!("user-{}", accounts.next().unwrap());
                        let mut phone = users.register(node, &name, "").await.unwrap();
                        node.scan(&mut phone, &pending.qr.reference, users.request_id()).await.unwrap();
                        node.approve(&phone, &pending.approve().unwrap(), users.request_id()).await.unwrap();
                    }
                    Err(error) => assert_eq!(error.reason(), Some(Reason::ClientOutdated)),
                }
            }
            let state = run(&cluster, "rollout status").await;
            if state["rollouts"][0]["state"] == "rolled_back" { Ok(state) } else { Err(state.to_string()) }
        })
        .await;
        assert_eq!(actions(&state["rollouts"][0]), ["started", "halted", "rolled_back"]);
        let event = &state["rollouts"][0]["events"][2];
        assert!(event["automatic"] == true && event["note"].as_str().unwrap().contains(", 0 of "), "{event}");

        for (node, client) in cluster.nodes.iter().zip(&nodes) {
            wait_for("the node to see the rollback", async || {
                let (_, text) = get(&node.operations, "/metrics").await?;
                let aborted = metric(&text, "kindred_frontend_rollout_aborted", "");
                if aborted == Some(1.0) { Ok(()) } else { Err(format!("{aborted:?}")) }
            })
            .await;
            for _ in 0..10 {
                users.open(client).await.unwrap();
            }
        }
        ann.assert_valid(&cluster, &[0, 1, 2]).await;
    })
    .await;
}

#[tokio::test]
async fn incident_asks_for_confirmation_on_the_command_line() {
    run_test(async {
        let dev = DevCluster::start(&["--port", "0", "--recovery-wait", "1s"]).await.unwrap();
        let dir = temp_dir();
        let expect = |code: i32, line: &str| {
            let output = dev.command().unwrap().current_dir(dir.path()).args(line.split(' ')).output().unwrap();
            let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            assert_eq!(output.status.code(), Some(code), "{line}: {text}");
            text
        };
        expect(0, "phone register ann");
        expect(0, "ctl incident open --message Störung");
        assert!(expect(3, "ctl incident open --message again").contains("incident 1 is already open"));
        for line in [
            "phone unlink-others",
            "phone replace second.json --companions keep",
            "ctl account ann replace-primary third.json --companions keep",
            "phone --keys fourth.json recover ann --wait",
        ] {
            let refusal = expect(3, line);
            assert!(refusal.contains("(Störung)") && refusal.contains("--confirm-incident 1"), "{refusal}");
            expect(0, &format!("{line} --confirm-incident 1"));
        }
        expect(0, "ctl incident update --message Besser");
        expect(0, "ctl incident close --note fixed");
        assert!(expect(3, "ctl incident update 1 --message late").contains("incident 1 is closed"));
        assert!(expect(0, "ctl incident list").contains(": Besser"));
        expect(0, "phone --keys fourth.json unlink-others");
        let listed: Value = serde_json::from_str(&expect(0, "ctl incident list --output json")).unwrap();
        assert_eq!(listed["incidents"][0]["updates"][0]["note"], "Besser");
        let closed = &listed["incidents"][0]["closed"];
        assert!(closed["note"] == "fixed" && closed["operator"].is_string(), "{listed}");
        dev.stop().await.unwrap();
    })
    .await;
}
