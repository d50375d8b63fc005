//! Delivery, replay and gaps.

use kindred_launcher::free_ports;
use kindred_tests::run_test;
use serde_json::{Value, json};

use super::receiver::{Receiver, about};
use super::{App, SECRETS};
use crate::public_gateway::site::Site;
use crate::support::{temp_dir, wait_for};

#[tokio::test]
async fn webhooks_survive_broken_neighbours_and_a_leader_kill() {
    run_test(async {
        let receiver = Receiver::start().await;
        let closed = free_ports(1).unwrap()[0];
        let dead = format!("http://ann:hush1@127.0.0.1:{closed}/hush2?key=hush3");
        let endpoints =
            [("dead", dead), ("live", receiver.url.clone() + "/live"), ("moved", receiver.url.clone() + "/moved")];
        let mut app = App::start("72h", &endpoints).await;
        app.account::<1>("before").await;
        let before = receiver.wait(2, about("before")).await;
        assert_eq!([&before[0]["type"], &before[1]["type"]], ["account.registered", "session.linked"]);
        wait_for("the errors", async || match &app.operator.list_webhooks().await.unwrap()[..] {
            [dead, live, moved]
                if dead.error.contains("refused") && live.error.is_empty() && moved.error.contains("not followed") =>
            {
                assert!(!dead.error.contains("hush"), "{dead:?}");
                Ok(())
            }
            other => Err(format!("{other:?}")),
        })
        .await;

        let metadata = app.cluster.shard_map().shards().into_iter().find(|(_, home)| home.is_none()).unwrap().0;
        let leader = app.cluster.wait_converged(&[0, 1, 2]).await.unwrap()[0][&metadata.0].leader.clone();
        let killed = app.cluster.nodes.iter().position(|node| node.name == leader).unwrap();
        app.account::<0>("during").await;
        app.cluster.nodes[killed].kill();
        app.account::<0>("after").await;
        for account in ["during", "after"] {
            receiver.wait(1, about(account)).await;
        }

        app.cluster.nodes[killed].spawn().unwrap();
        app.cluster.wait_serving().await.unwrap();
        let is_first = |event: &Value| *event == before[0];
        let repeats = receiver.wait(1, is_first).await.len();
        app.operator.replay_webhook("live", 0).await.unwrap();
        receiver.wait(repeats + 1, is_first).await;
        receiver.assert_signed_by(&SECRETS);
        assert!(receiver.deliveries.lock().iter().all(|(uri, ..)| uri.path() != "/elsewhere"));
        let logs = app.logs();
        assert!(
            logs.contains("a webhook delivery failed") && !logs.contains("hush") && !logs.contains(&SECRETS[0][6..])
        );
    })
    .await;
}

#[tokio::test]
async fn consumers_behind_the_retention_are_told_about_the_gap() {
    run_test(async {
        let receiver = Receiver::start().await;
        let app = App::start("1s", &[("live", receiver.url.clone() + "/live")]).await;
        app.account::<0>("expired").await;
        let gap = wait_for("the event to expire", async || {
            let mut stream = app.backends[0].stream("events", json!({ "since_ms": 0 })).await;
            let first = stream.until(|line| line["type"] != "checkpoint").await.pop().unwrap();
            if first["type"] == "events.gap" { Ok(first) } else { Err(first.to_string()) }
        })
        .await;
        assert_eq!(gap["data"], json!({ "reason": "expired" }));
        wait_for("a replay", async || app.operator.replay_webhook("live", 0).await.map_err(|it| it.to_string())).await;
        receiver.wait(1, |event| *event == gap).await;
    })
    .await;
}

#[tokio::test]
async fn an_operator_sees_retries_and_drops_what_a_filtered_endpoint_refuses() {
    run_test(async {
        let receiver = Receiver::start().await;
        let dir = temp_dir();
        let secret = dir.path().join("secret");
        std::fs::write(&secret, SECRETS[0]).unwrap();
        let endpoint = format!("url = '{}/gone', secret = {secret:?}, types = ['session.*']", receiver.url);
        let site = Site::start_configured(&format!("webhooks.app = {{ {endpoint} }}")).await;
        site.link(&mut site.register("ann").await).await;
        for (attempts, action) in [(1, "retry"), (2, "drop")] {
            let event = wait_for("a refusal", async || {
                let is_listed = site.ctl("webhook list")["webhooks"][0]["refused"] == 1;
                let event = is_listed.then(|| site.ctl("webhook refused app")["events"][0].take());
                event.filter(|event| event["attempts"] == attempts).ok_or_else(String::new)
            })
            .await;
            assert_eq!(["account", "type", "answer"].map(|key| &event[key]), ["ann", "session.linked", "no such user"]);
            assert_eq!(site.ctl(&format!("webhook {action} app --account ann"))["count"], 1);
        }
        assert_eq!(site.ctl("webhook refused app")["events"], json!([]));
    })
    .await;
}
