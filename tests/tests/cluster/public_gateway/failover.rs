//! The gateway's own failures and those of its nodes are retryable, and never a sign-out.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kindred_client::RetryPolicy;
use kindred_launcher::Signal;
use kindred_tests::http::{get, metric};
use kindred_tests::run_test;
use kindred_wire::pb::session::v1::watch_account_reply::Event;
use kindred_wire::reason::Reason;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::browser::{refusal, until_error};
use super::site::{Site, addresses};
use crate::support::{wait_for, wait_ready, wait_unready};

/// Relays plaintext connections to `node`. Once the flag is set, it cuts the next connection on which a request
/// contains `marker`, after it has delivered that request.
async fn unreliable_link(node: String, marker: &'static [u8]) -> (String, Arc<AtomicBool>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let is_armed = Arc::new(AtomicBool::new(false));
    let armed = is_armed.clone();
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let (Ok(mut far), armed) = (TcpStream::connect(&node).await, armed.clone()) else { continue };
            tokio::spawn(async move {
                let (mut requests, mut to_gateway) = near.split();
                let (mut replies, mut to_node) = far.split();
                let forward = async {
                    let mut buffer = vec![0; 64 * 1024];
                    while let Ok(length @ 1..) = requests.read(&mut buffer).await {
                        let _ = to_node.write_all(&buffer[..length]).await;
                        let is_marked = buffer[..length].windows(marker.len()).any(|bytes| bytes == marker);
                        if is_marked && armed.swap(false, Ordering::Relaxed) {
                            break;
                        }
                    }
                };
                tokio::select! {
                    () = forward => {}
                    _ = tokio::io::copy(&mut replies, &mut to_gateway) => {}
                }
            });
        }
    });
    (address, is_armed)
}

#[tokio::test]
async fn node_failures_and_shutdown_are_retryable() {
    run_test(async {
        let mut site = Site::start_unprotected().await;
        let phone = site.register("marked-account").await;
        let [dead] = addresses();
        let (link, is_armed) = unreliable_link(site.node.gateway.clone(), b"marked-account").await;
        let mut gateway =
            site.gateway(&format!("--open-registration --address {dead},{link},{}", site.node.gateway)).await;
        let browser = gateway.browser().session(&phone, &site.token(&phone).await);
        let once = browser.client().with_retry_policy(RetryPolicy { attempts: 1, ..RetryPolicy::default() });

        gateway.wait_metric("kindred_gateway_serving_nodes", "", 2.0).await;
        is_armed.store(true, Ordering::Relaxed);
        let request = site.users.request_id();
        assert_eq!(refusal(once.set_limit(&phone, 7, request).await), "OUTCOME_UNKNOWN");
        browser.client().set_limit(&phone, 7, request).await.unwrap();
        // A read moves on to the next node by itself.
        wait_for("a read over the cut link", async || {
            is_armed.store(true, Ordering::Relaxed);
            assert_eq!(browser.list(&phone).await.unwrap().companion_limit, 7);
            if is_armed.load(Ordering::Relaxed) { Err("the link is not in use".to_owned()) } else { Ok(()) }
        })
        .await;

        let direct = site.gateway("--open-registration").await;
        let at_direct = direct.browser().session(&phone, &site.token(&phone).await);
        let mut watch = at_direct.watch(&phone, 1).await.unwrap();
        site.node.kill();
        assert_eq!(Reason::of(&until_error(&mut watch).await.1), Some(Reason::ShardUnavailable));
        wait_unready(&direct.operations, "no node is serving").await;
        assert_eq!(refusal(browser.list(&phone).await), "SHARD_UNAVAILABLE");
        let once = at_direct.client().with_retry_policy(RetryPolicy { attempts: 1, ..RetryPolicy::default() });
        assert_eq!(
            refusal(once.set_limit(&phone, 8, site.users.request_id()).await),
            "SHARD_UNAVAILABLE",
            "it was never sent"
        );

        site.node.spawn().unwrap();
        wait_ready(&site.node.operations).await.unwrap();
        let mut watch =
            wait_for("a watch", async || browser.watch(&phone, 1).await.map_err(|error| error.to_string())).await;
        gateway.signal(Signal::TERM);
        assert_eq!(Reason::of(&until_error(&mut watch).await.1), Some(Reason::ShardUnavailable));
        let exit =
            wait_for("the gateway to exit", async || gateway.process.0.try_wait().unwrap().ok_or_else(String::new))
                .await;
        assert!(exit.success());
    })
    .await;
}

#[tokio::test]
async fn no_call_fails_when_the_node_replaces_a_connection_that_has_a_watch() {
    run_test(async {
        let site = Site::start_configured("limits = { connection_age = '1s' }").await;
        let mut phone = site.register("alice").await;
        site.link(&mut phone).await;
        let gateway = site.gateway("--open-registration").await;
        let browser = gateway.browser().session(&phone, &site.token(&phone).await);
        let once = RetryPolicy { attempts: 1, ..RetryPolicy::default() };
        let aged = async || {
            let text = get(&site.node.operations, "/metrics").await.unwrap().1;
            metric(&text, "kindred_node_connections_aged_total", "listener=\"gateway\"").unwrap_or_default()
        };
        for limit in 5..8 {
            let mut direct = site.operator.clone().with_retry_policy(once).watch_account(&phone.account, 1, "");
            direct.next().await.unwrap();
            let _relayed = browser.watch(&phone, 1).await.unwrap();
            let before = aged().await;
            wait_for("both GOAWAYs", async || (aged().await >= before + 2.0).then_some(()).ok_or_else(String::new))
                .await;
            for client in [site.operator.clone(), browser.client()] {
                client.with_retry_policy(once).set_limit(&phone, limit, site.users.request_id()).await.unwrap();
            }
        }
        assert!(!gateway.log().contains("node failed"));
    })
    .await;
}

/// To the gateway, the node's second address is a node that has joined later.
#[tokio::test]
async fn gateway_moves_to_an_address_that_is_added_while_it_runs() {
    run_test(async {
        let site = Site::start().await;
        let mut phone = site.register("alice").await;
        let first = &site.node.gateway;
        let second = first.replace("127.0.0.1", "127.0.0.2");
        let write = |name, text: &str| std::fs::write(site.path(name), text).unwrap();
        let gateway = site.gateway("--open-registration --address-file addresses").await;
        gateway.wait_logged("has the recent sign-outs").await;
        let browser = gateway.browser().session(&phone, &site.token(&phone).await);
        let mut watch = browser.watch(&phone, 1).await.unwrap();

        let streams = async || {
            let text = get(&site.node.operations, "/metrics").await.unwrap().1;
            ["Revocations/Watch", "Watches/Relay"].map(|method| {
                let labels = format!(r#"method="kindred.edge.v1.{method}",role="gateway""#);
                metric(&text, "kindred_frontend_call_seconds_count", &labels).unwrap()
            })
        };

        write("hosts", "127.0.0.2");
        write("addresses", &format!("{second}\n{first}"));
        gateway.wait_metric("kindred_gateway_serving_nodes", "", 2.0).await;
        let before = streams().await;
        write("addresses", &second);
        wait_for("the revocation feed and the watch to move", async || {
            let now = streams().await;
            if now[0] > before[0] && now[1] > before[1] { Ok(()) } else { Err(format!("{now:?}")) }
        })
        .await;
        site.link(&mut phone).await;
        while !matches!(watch.message().await.unwrap().unwrap().event, Some(Event::Change(_))) {}
        assert_eq!(browser.list(&phone).await.unwrap().sessions.len(), 2);
    })
    .await;
}
