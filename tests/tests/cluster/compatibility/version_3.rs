//! Data directories and backups at cluster version 3, with their events and the cursors of two consumers.
//!
//! A running node deletes a health history that is over eight days old, so `health_files.rs` tests that one.

use std::collections::BTreeSet;

use kindred_tests::dev::DevCluster;
use kindred_tests::run_long_test;
use serde_json::{Value, json};

use super::fixtures::{Fixtures, assert_contains, start_with};
use super::restore::{restore, start_restored};
use super::{assert_content, version_2};
use crate::api::backend::Backend;
use crate::api::backend::receiver::Receiver;

const RELEASE: &str = "0.3.0";

fn ids(events: &[Value]) -> BTreeSet<&str> {
    events.iter().filter_map(|event| event["id"].as_str()).collect()
}

#[track_caller]
fn assert_has_events(actual: &[Value], expected: &[Value]) {
    assert!(!expected.is_empty() && actual.iter().all(|event| event["type"] != "events.gap"), "{actual:?}");
    for event in expected {
        assert_contains(actual.iter().find(|it| it["id"] == event["id"]).unwrap_or(&Value::Null), event, &[]);
    }
}

/// Reads the backend API's stream until it has sent the expected events, and returns its lines.
pub async fn read_events(dev: &DevCluster, request: Value, expected: &[Value]) -> Vec<Value> {
    let api = &dev.info["backend"];
    let backend = Backend::new(api["urls"][0].as_str().unwrap(), api["key"].as_str().unwrap(), &[]);
    let mut stream = backend.stream("events", request).await;
    let mut lines = Vec::new();
    while !ids(expected).is_subset(&ids(&lines)) {
        lines.push(stream.next().await.unwrap_or_else(|| panic!("the stream ended after {lines:?}")));
    }
    assert_has_events(&lines, expected);
    lines
}

/// The webhook and a reader of the stream had both received the events in `delivered`, and no others.
pub async fn assert_consumers_resume(fixtures: &Fixtures, dev: &DevCluster, receiver: &Receiver) {
    let delivered = fixtures.answers("delivered");
    let mut pending = fixtures.answers("events");
    pending.retain(|event| !delivered.contains(event));
    let streamed = read_events(dev, json!({ "cursor": fixtures.answers("checkpoint")[0]["cursor"] }), &pending).await;
    for event in &pending {
        receiver.wait(1, |it| it["id"] == event["id"]).await;
    }
    for received in [streamed, receiver.wait(0, |_| true).await] {
        assert_has_events(&received, &pending);
        assert!(ids(&received).is_disjoint(&ids(&delivered)), "a cursor has gone back: {received:?}");
    }
    receiver.assert_signed_by(&[&fixtures.text("cluster/webhook-secret")]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn released_data_directories_open() {
    run_long_test(2, async {
        let fixtures = Fixtures::copy(RELEASE);
        let receiver = Receiver::start().await;
        let dev = start_with(&fixtures, &["--webhook", &format!("{}/live", receiver.url)]).await;
        assert_content(&fixtures, &dev);
        version_2::assert_added_content(&fixtures, &dev);
        assert_eq!(fixtures.json(&dev, "ctl upgrade status")["cluster_version"], 4);
        read_events(&dev, json!({ "since_ms": 0 }), &fixtures.answers("events")).await;
        assert_consumers_resume(&fixtures, &dev, &receiver).await;

        // Grace has registered and signed out. She needs no waiting period, and her sequence numbers continue.
        assert_eq!(fixtures.json(&dev, "phone --keys grace.json recover grace")["status"], "recovered");
        assert_eq!(receiver.wait(1, |event| event["data"]["account"] == "grace").await[0]["data"]["sequence"], 3);

        fixtures.json(&dev, "ctl upgrade finalize");
        assert_keeps_renewal_interval(&fixtures, &dev);
        assert_eq!(fixtures.json(&dev, "ctl webhook refused dev"), json!({ "events": [] }));
        dev.stop().await.unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn released_backups_are_restored() {
    run_long_test(2, async {
        restore(&Fixtures::copy(RELEASE), "backups", 3);
        let fixtures = Fixtures::copy(RELEASE);
        let dev = start_restored(&fixtures, "per-shard", 3).await;
        read_events(&dev, json!({ "since_ms": 0 }), &fixtures.answers("delivered")).await;
        assert_keeps_renewal_interval(&fixtures, &dev);
        dev.stop().await.unwrap();
    })
    .await;
}

fn assert_keeps_renewal_interval(fixtures: &Fixtures, dev: &DevCluster) {
    let token = fixtures.json(dev, "token --keys devices/alice-tablet.json");
    assert!((8 * 60_000..=12 * 60_000).contains(&token["renew_after_ms"].as_u64().unwrap()), "{token}");
}
