//! The backend API and the webhook of `kindred dev`.

use std::path::Path;
use std::sync::Arc;

use kindred_backend::pb::SignOutAllRequest;
use kindred_backend::pb::accounts_client::AccountsClient;
use kindred_tests::dev::DevCluster;
use kindred_tests::{kindred, run_test};
use kindred_wire::net::{Tcp, channel};
use serde_json::json;

use super::receiver::Receiver;
use super::{Backend, KEY};
use crate::support::{json_output, temp_dir};

#[tokio::test]
async fn dev_serves_the_backend_privately_and_forwards_events() {
    run_test(async {
        let data = temp_dir();
        use_backend_and_webhook(data.path()).await;
        assert!(std::fs::read_to_string(data.path().join("boston-0/kindred.toml")).unwrap().contains("[backend]"));
    })
    .await;
}

async fn use_backend_and_webhook(data: &Path) {
    let receiver = Receiver::start().await;
    let dir = temp_dir();
    let mut command = kindred().unwrap();
    command.env("KINDRED_BACKEND_KEY", format!("{KEY}\n")).env("KINDRED_BACKEND_URL", "http://127.0.0.1:1");
    let webhook = receiver.url.clone() + "/live";
    let data = data.to_str().unwrap();
    let flags = ["--port=0", "--reuse-deleted-ids", "--recovery-wait=0s", "--webhook", &webhook, "--data", data];
    let dev = DevCluster::start_as(command, &flags).await.unwrap();
    assert_eq!(dev.info["backend"]["key"], KEY);
    let backend = Backend::new(dev.info["backend"]["urls"][2].as_str().unwrap(), KEY, b"");
    let register = |keys: &str| {
        let mut phone = dev.command().unwrap();
        phone.current_dir(&dir).args(["phone", "--output", "json", "--keys", keys, "register", "ann"]);
        json_output(&phone.output().unwrap())["session"].clone()
    };
    let session = register("first.json");
    let change = json!({ "account": "ann", "reason": "left" });

    let public = Backend { url: dev.info["url"].as_str().unwrap().to_owned(), ..backend.clone() };
    assert!(public.send("delete-account", &change).await.status().is_client_error());
    let address = public.url.replace("http://localhost", "127.0.0.1");
    let mut request =
        tonic::Request::new(SignOutAllRequest { account: "ann".into(), reason: "left".into(), ..Default::default() });
    request.metadata_mut().insert("authorization", format!("Bearer {KEY}").parse().unwrap());
    assert!(AccountsClient::new(channel(Arc::new(Tcp), &address).unwrap()).sign_out_all(request).await.is_err());

    assert_eq!(backend.ok("delete-account", change).await, json!({ "sessions": [session] }));
    assert_ne!(register("second.json"), session);
    receiver.wait(2, |event| event["type"] == "account.registered").await;
    receiver.assert_signed_by(&[dev.info["webhook"]["secret"].as_str().unwrap()]);
    dev.stop().await.unwrap();
}
