//! The documented getting-started steps: `kindred dev` and the example gateway.

use std::process::Stdio;

use kindred_tests::dev::DevCluster;
use kindred_tests::{REGIONS, binary, run_test};
use kindred_wire::token::Audience;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::Command;

use crate::support::{ctl, start_with_users};

#[tokio::test]
async fn phone_registers_with_the_dev_cluster() {
    run_test(async {
        let dir = tempfile::tempdir().unwrap();
        let dev = DevCluster::start(&[]).await.unwrap();
        let mut phone = Command::from(dev.command().unwrap());
        phone.args(["phone", "--keys"]).arg(dir.path().join("phone.json")).args(["register", "alice"]);
        let output = phone.output().await.unwrap();
        assert!(output.status.success(), "{output:?}");
        dev.stop().await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn example_gateway_handles_takeover_key_rotation_and_outage() {
    run_test(async {
        let (mut cluster, client, users) = start_with_users().await;
        let phone = users.register(&client, "ann", REGIONS[0]).await.unwrap();
        let renewed = client.renew_token(&phone, Audience::Edge, || 0, users.request_id()).await.unwrap();
        let token = renewed.token.unwrap().jwt + "\n";
        let before = ctl(&cluster, &["keys", "list"]).await.unwrap().unwrap();
        assert_ne!(ctl(&cluster, &["keys", "rotate", "--now"]).await.unwrap().unwrap(), before);

        let mut example = Command::new(binary().unwrap().with_file_name("examples/gateway"));
        example.env("KINDRED_ADDRESS", &cluster.nodes[0].gateway).env("KINDRED_TLS", cluster.tls_dir());
        let mut example = example.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
        let mut devices = example.stdin.take().unwrap();
        let mut lines = BufReader::new(example.stdout.take().unwrap()).lines();
        let accepted = format!("accepted: ann, session {}", phone.session);
        for _ in 0..2 {
            devices.write_all(token.as_bytes()).await.unwrap();
            assert_eq!(lines.next_line().await.unwrap().unwrap(), accepted);
        }
        let replaced = lines.next_line().await.unwrap().unwrap();
        assert!(replaced.ends_with("; the session is still valid"), "{replaced}");
        cluster.kill_all();
        devices.write_all(token.as_bytes()).await.unwrap();
        assert_eq!(lines.next_line().await.unwrap().unwrap(), accepted);
    })
    .await;
}
