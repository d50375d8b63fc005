//! The gateway carries its watches on one stream, and validates no token while nothing changes.

use futures::future::join_all;
use kindred_client::LinkedDevice;
use kindred_tests::http::{get, metric};
use kindred_tests::run_test;
use kindred_wire::convert::raw;
use kindred_wire::pb::pairing::v1::WatchTicketRequest;
use kindred_wire::pb::pairing::v1::pairing_client::PairingClient;
use kindred_wire::pb::session::v1::session_client::SessionClient;
use kindred_wire::pb::session::v1::watch_account_reply::Event;
use kindred_wire::pb::session::v1::{WatchAccountReply, WatchAccountRequest};
use tonic::Streaming;

use super::browser::{refusal, until_error};
use super::site::Site;
use crate::support::wait_for;

const RELAY: &str = "kindred.edge.v1.Watches/Relay";
const VALIDATE: &str = "kindred.session.v1.Session/Validate";

/// How often gateways have called the node's `method`.
async fn calls(site: &Site, method: &str) -> f64 {
    let (_, text) = get(&site.node.operations, "/metrics").await.unwrap();
    let labels = format!("method=\"{method}\",role=\"gateway\"");
    metric(&text, "kindred_frontend_call_seconds_count", &labels).unwrap_or_default()
}

async fn next_change(watch: &mut Streaming<WatchAccountReply>) -> u64 {
    loop {
        if let Some(Event::Change(change)) = watch.message().await.unwrap().unwrap().event {
            return change.version;
        }
    }
}

/// Unlinks a new companion that watches the account, and lets it try to watch again.
async fn assert_sign_out_arrives(site: &Site, gateway: &super::site::Gateway, phone: &mut LinkedDevice) {
    let laptop = site.link(phone).await;
    let browser = gateway.browser().session(&laptop, &site.token(&laptop).await);
    let mut watch = browser.watch(phone, 1).await.unwrap();
    browser.client().unlink(phone, &laptop.session, site.users.request_id()).await.unwrap();
    assert_eq!(refusal(Err::<(), _>(until_error(&mut watch).await.1)), "SIGNED_OUT");
    assert_eq!(refusal(browser.watch(phone, 1).await), "SIGNED_OUT");
}

#[tokio::test]
async fn watches_share_one_stream_to_the_node() {
    run_test(async {
        let site = Site::start().await;
        let gateway = site.gateway("--open-registration").await;
        let mut phone = site.register("ann").await;
        let browser = gateway.browser().session(&phone, &site.token(&phone).await);
        let mut watches = join_all((0..10).map(|_| async { browser.watch(&phone, 1).await.unwrap() })).await;
        assert_sign_out_arrives(&site, &gateway, &mut phone).await;
        for watch in &mut watches {
            assert_eq!([next_change(watch).await, next_change(watch).await], [2, 3]);
        }
        assert_eq!(calls(&site, RELAY).await, 1.0);
        assert_eq!(calls(&site, VALIDATE).await, 0.0);

        // The node counts each watch as a call, also one that it refuses.
        let refused = PairingClient::new(browser.service()).watch_ticket(WatchTicketRequest::default()).await;
        assert_eq!(refusal(refused), "INVALID_REQUEST ticket");
        assert_eq!(calls(&site, "kindred.session.v1.Session/WatchAccount").await, 12.0);
        assert_eq!(calls(&site, "kindred.pairing.v1.Pairing/WatchTicket").await, 1.0);
    })
    .await;
}

#[tokio::test]
async fn a_watch_outlasts_the_connections_to_its_node_and_misses_no_change_or_heartbeat() {
    run_test(async {
        let site = Site::start_configured("limits = { connection_age = '1s', connection_grace = '1s' }").await;
        let gateway = site.gateway("--open-registration").await;
        let mut phone = site.register("ann").await;
        let mut watch = gateway.browser().session(&phone, &site.token(&phone).await).watch(&phone, 1).await.unwrap();
        for version in [2, 3] {
            let before = calls(&site, RELAY).await;
            let has_moved = async || (calls(&site, RELAY).await > before).then_some(()).ok_or_else(String::new);
            wait_for("a new stream", has_moved).await;
            site.link(&mut phone).await;
            assert_eq!(next_change(&mut watch).await, version);
        }
        // No connection lasts as long as the time between two heartbeats.
        let event = watch.message().await.unwrap().unwrap().event;
        assert!(matches!(&event, Some(Event::Heartbeat(heartbeat)) if heartbeat.set_version == 3), "{event:?}");
    })
    .await;
}

#[tokio::test]
async fn a_caller_that_asks_for_no_records_gets_none_but_loses_its_watch_with_its_key() {
    run_test(async {
        let site = Site::start().await;
        let gateway = site.gateway("--open-registration").await;
        let phone = site.register("ann").await;
        let browser = gateway.browser().session(&phone, &site.token(&phone).await);
        let request = WatchAccountRequest {
            account: raw(phone.account.as_bytes()),
            from_set_version: 1,
            from_record_version: u64::MAX,
            ..Default::default()
        };
        let mut watch = SessionClient::new(browser.service()).watch_account(request).await.unwrap().into_inner();
        browser.client().set_limit(&phone, 7, site.users.request_id()).await.unwrap();
        browser.client().rotate_key(&phone, &site.users.new_device(), site.users.request_id()).await.unwrap();
        let (events, error) = until_error(&mut watch).await;
        assert_eq!(refusal(Err::<(), _>(error)), "PROOF_INVALID token");
        assert!(events.iter().all(|reply| matches!(reply.event, Some(Event::Heartbeat(_)))), "{events:?}");
    })
    .await;
}
