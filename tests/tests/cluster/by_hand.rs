//! The documented getting-started steps: `kindred dev` and the example gateway.

use std::process::Stdio;

use kindred_tests::{Cluster, Options, People, REGIONS, binary, kindred, story};
use kindred_wire::token::Audience;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::Command;

use crate::ctl;

#[tokio::test]
async fn dev_makes_its_own_authority_and_a_phone_registers_with_what_it_prints() {
    story(async {
        let dir = tempfile::tempdir().unwrap();
        let mut dev = Command::from(kindred().unwrap());
        dev.args(["dev", "--output", "json", "--data"]).arg(dir.path().join("data"));
        let mut dev = dev.stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
        let (mut printed, mut text) = (BufReader::new(dev.stdout.take().unwrap()), String::new());
        let told: Value = loop {
            assert!(printed.read_line(&mut text).await.unwrap() > 0, "`kindred dev` exited early: {text}");
            if let Ok(told) = serde_json::from_str(&text) {
                break told;
            }
        };
        let mut phone = Command::from(kindred().unwrap());
        phone
            .env("KINDRED_ADDRESS", told["nodes"][0]["gateway"].as_str().unwrap())
            .env("KINDRED_TLS", told["tls"].as_str().unwrap());
        let ran = phone
            .args(["phone", "--keys"])
            .arg(dir.path().join("phone.json"))
            .args(["register", "alice"])
            .output()
            .await
            .unwrap();
        assert!(ran.status.success(), "{ran:?}");
    })
    .await;
}

#[tokio::test]
async fn the_example_gateway_hands_a_connection_over_and_lets_people_in_with_new_keys_and_no_nodes() {
    story(async {
        let mut cluster = Cluster::start(Options::default()).await.unwrap();
        let client = cluster.client(&[0, 1, 2]).unwrap();
        let people = People::new(&client).await.unwrap();
        let phone = people.register(&client, "ann", REGIONS[0]).await.unwrap();
        let token = format!(
            "{}\n",
            client.renew_token(&phone, Audience::Edge, || 0, people.request()).await.unwrap().token.unwrap().jwt
        );
        let before = ctl(&cluster, &["keys", "list"]).await.unwrap().unwrap();
        assert_ne!(ctl(&cluster, &["keys", "rotate", "--now"]).await.unwrap().unwrap(), before);

        let mut example = Command::new(binary().unwrap().with_file_name("examples/gateway"));
        example.env("KINDRED_ADDRESS", &cluster.nodes[0].gateway).env("KINDRED_TLS", cluster.tls());
        let mut example = example.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
        let (mut devices, mut said) =
            (example.stdin.take().unwrap(), BufReader::new(example.stdout.take().unwrap()).lines());
        let let_in = format!("accepted: ann, session {}", phone.session);
        for _ in 0..2 {
            devices.write_all(token.as_bytes()).await.unwrap();
            assert_eq!(said.next_line().await.unwrap().unwrap(), let_in);
        }
        let replaced = said.next_line().await.unwrap().unwrap();
        assert!(replaced.ends_with("; the session is still valid"), "{replaced}");
        cluster.kill_all();
        devices.write_all(token.as_bytes()).await.unwrap();
        assert_eq!(said.next_line().await.unwrap().unwrap(), let_in);
    })
    .await;
}
