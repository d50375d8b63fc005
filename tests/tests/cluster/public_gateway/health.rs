//! What gateways report, as `kindred ctl status` and health show it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kindred_launcher::Signal;
use kindred_tests::http::send_request;
use kindred_tests::run_test;
use kindred_wire::metrics::{LISTENER_EXPIRING, LISTENER_EXPIRY};
use kindred_wire::pb::status::v1::{Snapshot, Step};
use kindred_wire::token::Audience;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep_until};

use super::site::{Gateway, Site};
use crate::support::wait_for;

const OPEN: &str = "/kindred.pairing.v1.Pairing/OpenTicket";

async fn wait_states(site: &Site, expected: &[&str]) -> Value {
    wait_for("the gateways' reports", async || {
        let status = site.ctl("status --nodes 1 --wait");
        let states = Vec::from_iter(status["gateways"].as_array().into_iter().flatten().map(|it| it["state"].clone()));
        if states == expected { Ok(status) } else { Err(status.to_string()) }
    })
    .await
}

async fn from_foreign_page(gateway: &Gateway, path: &str, headers: &str) {
    let headers = format!("origin: https://app.example.com\r\n{headers}");
    let (head, _) = send_request(&gateway.address, &format!("OPTIONS {path}"), &headers).await.unwrap();
    assert!(head.starts_with("HTTP/1.1 403"), "{head}");
}

/// The step, reason, users and labels of each loss.
fn losses(snapshot: &Snapshot) -> Vec<String> {
    let mut rows = Vec::new();
    for group in &snapshot.groups {
        let labels = group.labels.trim().replace('\n', " ");
        for count in &group.steps {
            let step = count.step();
            rows.extend(
                count.losses.iter().map(|it| format!("{step:?} {} {} {labels}", it.reason, it.user_hashes.len())),
            );
        }
    }
    rows.sort();
    rows
}

#[tokio::test]
async fn refusals_labels_and_restarts_reach_health() {
    run_test(async {
        let site = Site::start().await;
        let mut gateway = site.gateway("--open-registration --name edge --trusted-proxy 127.0.0.1").await;
        for address in ["192.0.2.1", "192.0.2.1", "203.0.113.1"] {
            from_foreign_page(&gateway, OPEN, &format!("x-forwarded-for: {address}\r\n")).await;
        }
        from_foreign_page(&gateway, "/api/kindred.pairing.v1.Pairing/ScanTicket", "").await;
        from_foreign_page(&gateway, "/junk", "").await;
        from_foreign_page(&gateway, OPEN, "kindred-app: kindred-probe/1\r\n").await;
        let phone = site.register("ann").await;
        let browser = gateway.browser().with("kindred-app", "ios/8").with("kindred-labels", "os=iOS&BAD=1");
        let browser = browser.with("kindred-gateway", "other");
        browser.bearer("garbled").list(&phone).await.unwrap_err();
        for _ in 0..5 {
            browser.client().renew_token(&phone, Audience::Edge, || 0, site.users.request_id()).await.unwrap();
        }
        gateway.signal(Signal::TERM);
        wait_for("the exit", async || gateway.process.0.try_wait().unwrap().ok_or_else(String::new)).await;
        let status = wait_states(&site, &["stopped"]).await;
        let refusal = &status["gateways"][0]["refusals"][0];
        assert!(refusal["count"] == 6 && refusal["latest"] == "\"https://app.example.com\"", "{status}");

        let _restarted = site.gateway("--open-registration --name edge").await;
        wait_states(&site, &["live"]).await;
        let snapshot = site.operator.health(300).await.unwrap();
        let expected = [
            "Connect GATEWAY_RENEWALS 1 platform=ios app_version=8 gateway=edge os=iOS",
            "Connect GATEWAY_TOKEN 1 platform=ios app_version=8 gateway=edge os=iOS",
            "Open GATEWAY_ORIGIN 2 platform=web gateway=edge",
            "Scan GATEWAY_ORIGIN 1 approver_platform=web approver_gateway=edge",
        ];
        assert_eq!(losses(&snapshot), expected);
        // The node counts the renewals of one session once, with the labels that the gateway forwards.
        let mut forwarded =
            snapshot.groups.iter().filter(|it| it.labels.contains("gateway=edge") && it.labels.contains("os=iOS"));
        assert!(forwarded.any(|group| group.steps.iter().any(|count| count.succeeded == 1)), "{snapshot:?}");
        let markers = snapshot.markers.iter().filter(|marker| marker.subject == "gateway edge");
        let changes: Vec<_> = markers.map(|marker| marker.change.as_str()).collect();
        assert_eq!(changes[1..], ["stopped", &format!("{}, and changed its --trusted-proxy", changes[0])]);
    })
    .await;
}

#[tokio::test]
async fn a_proxy_that_is_limited_as_one_user_is_a_fact() {
    run_test(async {
        let site = Site::start().await;
        let gateway = site.gateway("--open-registration --requests-per-minute 1").await;
        let headers = "x-forwarded-for: 192.0.2.1\r\ncontent-length: 0\r\n";
        wait_for("the fact", async || {
            send_request(&gateway.address, &format!("POST {OPEN}"), headers).await.unwrap();
            let faults = site.operator.health(300).await.unwrap().faults;
            faults.iter().any(|it| it.fact == "gateway_limits_proxy").then_some(()).ok_or(format!("{faults:?}"))
        })
        .await;
    })
    .await;
}

#[tokio::test]
async fn a_call_is_timed_by_the_gateway_and_the_node_but_counted_once() {
    run_test(async {
        let site = Site::start().await;
        let mut gateway = site.gateway("--open-registration").await;
        site.users.register(&gateway.browser().client(), "ann", "").await.unwrap();
        gateway.signal(Signal::TERM);
        wait_for("the exit", async || gateway.process.0.try_wait().unwrap().ok_or_else(String::new)).await;
        wait_states(&site, &["stopped"]).await;
        let groups = site.operator.health(300).await.unwrap().groups;
        let sign_ins = || groups.iter().flat_map(|group| &group.steps).filter(|count| count.step() == Step::SignIn);
        assert_eq!(sign_ins().map(|count| count.succeeded).sum::<u64>(), 1, "{groups:?}");
        assert_eq!(sign_ins().flat_map(|count| &count.durations).sum::<u64>(), 2, "{groups:?}");
    })
    .await;
}

#[tokio::test]
async fn a_differing_gateway_and_its_expired_certificate_are_notices() {
    run_test(async {
        let site = Site::start().await;
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(2020, 1, 1);
        std::fs::write(site.path("public.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
        std::fs::write(site.path("public.key"), key.serialize_pem()).unwrap();
        let _plain = site.gateway("--open-registration").await;
        let flags = "--open-registration --allow-bearer-tokens --public-certificate public.pem --public-key public.key";
        let expired = site.gateway(flags).await;
        expired.wait_metric(LISTENER_EXPIRY, "listener=\"public\"", 1_577_836_800.0).await;
        expired.wait_metric(LISTENER_EXPIRING, "listener=\"public\"", 1.0).await;

        let status = wait_states(&site, &["live", "live"]).await;
        let kinds = status["notices"].as_array().unwrap().iter().map(|notice| notice["kind"].as_str().unwrap());
        assert_eq!(Vec::from_iter(kinds), ["gateways_differ", "gateway_certificate"]);
        assert_eq!(status["gateways"][0]["differences"][0], "--allow-bearer-tokens");
        assert_eq!(status["gateways"][0]["certificates"][0]["purpose"], "cluster");
        assert_eq!(status["nodes"][0]["clock_offset_ms"], 0);
    })
    .await;
}

#[tokio::test]
async fn a_node_reports_its_own_pause() {
    run_test(async {
        let site = Site::start().await;
        // A pause is a gap between two observations, which are a second apart.
        tokio::time::sleep(Duration::from_secs(3)).await;
        site.node.freeze();
        tokio::time::sleep(Duration::from_secs(12)).await;
        site.node.signal(Signal::CONT).unwrap();
        wait_for("the fault", async || {
            let faults = site.operator.health(300).await.map_err(|error| error.to_string())?.faults;
            let pause = faults.iter().find(|fault| fault.fact == "no_quorum" && fault.cause.contains("was paused"));
            pause.map(drop).ok_or_else(|| format!("{faults:?}"))
        })
        .await;
    })
    .await;
}

async fn copy_with_delay(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, delay_ms: Arc<AtomicU64>) {
    let (sender, mut receiver) = tokio::sync::mpsc::channel::<(Instant, Vec<u8>)>(4_096);
    tokio::spawn(async move {
        while let Some((due, bytes)) = receiver.recv().await {
            sleep_until(due).await;
            _ = to.write_all(&bytes).await;
        }
    });
    let mut buffer = vec![0; 64 * 1024];
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        let due = Instant::now() + Duration::from_millis(delay_ms.load(Ordering::Relaxed));
        _ = sender.send((due, buffer[..length].to_vec())).await;
    }
}

#[tokio::test]
async fn a_gateway_whose_node_answers_late_is_slow_and_not_cut_off() {
    run_test(async {
        let site = Site::start().await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let flags = format!("--open-registration --address {}", listener.local_addr().unwrap());
        let delay_ms = Arc::new(AtomicU64::new(0));
        let (node, delay) = (site.node.gateway.clone(), delay_ms.clone());
        tokio::spawn(async move {
            while let (Ok((near, _)), Ok(far)) = (listener.accept().await, TcpStream::connect(&node).await) {
                let ((requests, to_gateway), (replies, to_node)) = (near.into_split(), far.into_split());
                tokio::spawn(copy_with_delay(requests, to_node, Arc::default()));
                tokio::spawn(copy_with_delay(replies, to_gateway, delay.clone()));
            }
        });
        let _gateway = site.gateway(&flags).await;
        wait_states(&site, &["live"]).await;
        delay_ms.store(3_500, Ordering::Relaxed);
        let summary = wait_for("the fault", async || {
            let summary = site.operator.health_summary().await.map_err(|error| error.to_string())?;
            if summary.message.contains("slower than usual") { Ok(summary) } else { Err(summary.message) }
        })
        .await;
        assert_eq!((summary.message.matches("slower").count(), summary.message.contains("failing")), (3, false));
    })
    .await;
}
