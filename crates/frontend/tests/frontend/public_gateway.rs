//! Account watches through a public gateway. Its clock is the test cluster's, so a heartbeat or an expiry takes no
//! time.

use std::io;
use std::sync::Arc;

use futures::channel::mpsc;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use kindred_client::LinkedDevice;
use kindred_core::id::RegionIndex;
use kindred_core::model::Requester;
use kindred_frontend::middleware::router::{Router, Services};
use kindred_gateway::{Config, Ownership, PublicGateway};
use kindred_wire::calls::calls;
use kindred_wire::convert::raw;
use kindred_wire::net::{Listener, Net, Stream, Tcp};
use kindred_wire::pb::edge::v1::multiplex_request::Action;
use kindred_wire::pb::edge::v1::watches_server::{Watches, WatchesServer};
use kindred_wire::pb::edge::v1::{MultiplexReply, MultiplexRequest, RelayReply, RelayRequest};
use kindred_wire::pb::pairing::v1::WatchTicketRequest;
use kindred_wire::pb::pairing::v1::pairing_client::PairingClient;
use kindred_wire::pb::pairing::v1::watch_ticket_request::Access;
use kindred_wire::pb::session::v1::session_client::SessionClient;
use kindred_wire::pb::session::v1::watch_account_reply::Event;
use kindred_wire::pb::session::v1::{WatchAccountReply, WatchAccountRequest};
use kindred_wire::reason::Reason;
use kindred_wire::shards::BoxFuture;
use kindred_wire::token::{Audience, LEEWAY_S};
use tokio::sync::watch;
use tonic::{Request, Response, Status, Streaming};
use tonic_health::ServingStatus;
use tonic_health::server::{HealthReporter, health_reporter};

use crate::support::{Cluster, MemoryShards, routes, serve};

const HEARTBEAT_MS: u64 = 30_000;
/// More than the gateway resumes at once.
const WATCHES: usize = 150;

/// Starts a gateway for the node in the north, and returns its address.
async fn start_gateway(cluster: &Cluster, net: Arc<dyn Net>) -> String {
    start_gateway_for(cluster, net, &["north".to_owned()]).await
}

async fn start_gateway_for(cluster: &Cluster, net: Arc<dyn Net>, nodes: &[String]) -> String {
    let mut config = Config::new(Ownership::OpenRegistration);
    // These tests move the clock by hours, which only the token is meant to notice.
    config.dpop.required = false;
    // A session may have a sixteenth as many watches.
    config.limits.requests_per_address_max = 16 * WATCHES;
    let gateway = PublicGateway::new(config, net, nodes, &cluster.env).unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(gateway.serve(listener, Default::default(), std::future::pending()));
    address
}

async fn short_token(cluster: &Cluster, device: &LinkedDevice) -> String {
    let renewed = cluster.client(&["north"]).renew_token(device, Audience::JwtOnly, || 0, cluster.request()).await;
    renewed.unwrap().token.unwrap().jwt
}

async fn open_watch(gateway: &str, device: &LinkedDevice, token: &str) -> Streaming<WatchAccountReply> {
    try_watch(gateway, device, token).await.unwrap()
}

async fn try_watch(gateway: &str, device: &LinkedDevice, token: &str) -> Result<Streaming<WatchAccountReply>, Status> {
    let account = raw(device.account.as_bytes());
    let mut request = Request::new(WatchAccountRequest { account, from_set_version: 1, ..Default::default() });
    request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
    Ok(SessionClient::new(calls(Arc::new(Tcp), gateway).unwrap()).watch_account(request).await?.into_inner())
}

/// Advances the clock, and returns the error that takes the place of the watch's next heartbeat, if one does.
async fn heartbeat_after(cluster: &Cluster, ms: u64, watch: &mut Streaming<WatchAccountReply>) -> Result<(), Status> {
    cluster.advance(ms);
    while !matches!(watch.message().await?.unwrap().event, Some(Event::Heartbeat(_))) {}
    Ok(())
}

#[tokio::test]
async fn a_watch_ends_at_the_first_heartbeat_after_its_token_expires() {
    let (cluster, phone) = Cluster::with_account("north").await;
    let gateway = start_gateway(&cluster, cluster.net.clone()).await;
    let mut watch = open_watch(&gateway, &phone, &short_token(&cluster, &phone).await).await;
    heartbeat_after(&cluster, Audience::JwtOnly.ttl_ms(), &mut watch).await.unwrap();
    assert_eq!(cluster.calls("Validate"), 0, "the start includes its validation");

    let error = heartbeat_after(&cluster, LEEWAY_S * 1_000, &mut watch).await.unwrap_err();
    assert_eq!((Reason::of(&error), cluster.calls("Validate")), (Some(Reason::ProofInvalid), 1), "{error}");
    assert!(error.message().contains("expired"), "{error}");
}

#[tokio::test]
async fn a_watch_ends_at_the_first_heartbeat_after_its_unlink_is_suspended() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let (laptop, _) = cluster.link("west", &mut phone).await;
    let gateway = start_gateway(&cluster, cluster.net.clone()).await;
    let mut suspended = open_watch(&gateway, &laptop, &short_token(&cluster, &laptop).await).await;
    let mut sibling = open_watch(&gateway, &phone, &short_token(&cluster, &phone).await).await;

    // The home region returns, but has not received the unlink, so the account's record does not show it.
    let home = cluster.groups.account_shard("west", &phone.account);
    cluster.groups.set_auto_deliver(false);
    cluster.groups.set_leaderless(home, Some(6_000));
    let unlinked = cluster.client(&["east"]).unlink(&phone, &laptop.session, cluster.request()).await;
    assert!(unlinked.unwrap().suspension.is_some());
    cluster.groups.set_leaderless(home, None);

    let error = heartbeat_after(&cluster, HEARTBEAT_MS, &mut suspended).await.unwrap_err();
    assert_eq!(Reason::of(&error), Some(Reason::ShardUnavailable), "{error}");
    assert!(error.message().contains("the session is suspended"), "{error}");
    heartbeat_after(&cluster, 0, &mut sibling).await.unwrap();
}

/// Starts a further node in the north, which answers health checks.
async fn start_node(cluster: &Cluster, address: &'static str) -> (Arc<MemoryShards>, HealthReporter) {
    let shards = Arc::new(MemoryShards::at(cluster.groups.clone(), RegionIndex(0)));
    let (reporter, health) = health_reporter();
    reporter.set_service_status("allow-degraded", ServingStatus::Serving).await;
    let services = routes(shards.clone(), cluster.failpoints.clone(), &cluster.env).with(health);
    serve(&*cluster.net, address, Router::without_authz(&services, &cluster.env), Arc::default()).await;
    (shards, reporter)
}

async fn final_error<T>(mut watch: Streaming<T>) -> Status {
    loop {
        match watch.message().await {
            Ok(event) => assert!(event.is_some(), "the watch ended without an error"),
            Err(error) => return error,
        }
    }
}

#[tokio::test]
async fn watches_that_a_proxy_has_kept_open_make_room_for_their_device() {
    let (cluster, mut phone) = Cluster::with_account("north").await;
    let (laptop, _) = cluster.link("north", &mut phone).await;
    let gateway = start_gateway(&cluster, cluster.net.clone()).await;
    let mut sibling = open_watch(&gateway, &phone, &short_token(&cluster, &phone).await).await;
    let token = short_token(&cluster, &laptop).await;
    let mut abandoned = Vec::new();
    for _ in 0..WATCHES {
        abandoned.push(open_watch(&gateway, &laptop, &token).await);
    }
    let refusal = try_watch(&gateway, &laptop, &token).await.unwrap_err();
    assert_eq!(Reason::of(&refusal), Some(Reason::RateLimited), "{refusal}");

    heartbeat_after(&cluster, HEARTBEAT_MS, &mut sibling).await.unwrap();
    for watch in abandoned {
        let error = final_error(watch).await;
        let metadata = kindred_wire::status::metadata(&error);
        assert_eq!(metadata["reconnect"], "now", "{error}");
        assert!(metadata["why"].contains("too many watches"), "{error}");
    }
    let mut watch = open_watch(&gateway, &laptop, &token).await;
    for _ in 0..2 {
        heartbeat_after(&cluster, HEARTBEAT_MS, &mut watch).await.unwrap();
        heartbeat_after(&cluster, 0, &mut sibling).await.unwrap();
    }
}

#[tokio::test]
async fn watches_leave_a_node_that_is_cut_off_from_its_peers() {
    let (cluster, mut phone) = Cluster::with_account("north").await;
    let (laptop, _) = cluster.link("north", &mut phone).await;
    let (first, first_health) = start_node(&cluster, "first").await;
    let (_, second_health) = start_node(&cluster, "second").await;
    // The watches then start at the first node, whichever is checked sooner.
    second_health.set_service_status("", ServingStatus::NotServing).await;
    second_health.set_service_status("allow-degraded", ServingStatus::NotServing).await;
    let gateway = start_gateway_for(&cluster, cluster.net.clone(), &["first", "second"].map(str::to_owned)).await;
    let account_watch = open_watch(&gateway, &laptop, &short_token(&cluster, &laptop).await).await;
    let client = cluster.client(&["north"]);
    let opened = client.open(&cluster.device(), &Requester::default(), cluster.request()).await.unwrap();
    let request = WatchTicketRequest { ticket: opened.ticket, access: Some(Access::WatchSecret(opened.watch_secret)) };
    let mut pairing = PairingClient::new(calls(Arc::new(Tcp), &gateway).unwrap());
    let ticket_watch = pairing.watch_ticket(request).await.unwrap().into_inner();

    first.cut_off();
    first_health.set_service_status("", ServingStatus::NotServing).await;
    second_health.set_service_status("", ServingStatus::Serving).await;
    client.unlink(&phone, &laptop.session, cluster.request()).await.unwrap();

    // A watch that stayed would end with the first node's SHARD_UNAVAILABLE.
    let error = final_error(account_watch).await;
    assert_eq!(Reason::of(&error), Some(Reason::SignedOut), "{error}");
    let error = final_error(ticket_watch).await;
    assert_eq!(Reason::of(&error), Some(Reason::ShardUnavailable), "{error}");
    assert!(error.message().contains("the gateway lost its node"), "{error}");
}

/// Connects every address to the current target, and cuts its connections when the target changes.
struct LoadBalancer {
    net: Arc<dyn Net>,
    target: watch::Sender<&'static str>,
}

impl Net for LoadBalancer {
    fn dial(&self, _: String) -> BoxFuture<'static, io::Result<Stream>> {
        let mut target = self.target.subscribe();
        let dialled = self.net.dial((*target.borrow()).to_owned());
        Box::pin(async move {
            let mut far = dialled.await?;
            let (near, mut middle) = tokio::io::duplex(1 << 16);
            tokio::spawn(async move {
                tokio::select! {
                    _ = tokio::io::copy_bidirectional(&mut middle, &mut far) => {}
                    _ = target.changed() => {}
                }
            });
            Ok(Stream::new(near))
        })
    }

    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        self.net.listen(address)
    }
}

/// A node on which no watch ever starts. It passes on the requests that it receives.
struct StuckNode(mpsc::UnboundedSender<MultiplexRequest>);

#[tonic::async_trait]
impl Watches for StuckNode {
    type MultiplexStream = BoxStream<'static, Result<MultiplexReply, Status>>;
    type RelayStream = BoxStream<'static, Result<RelayReply, Status>>;

    async fn multiplex(
        &self,
        _: Request<Streaming<MultiplexRequest>>,
    ) -> Result<Response<Self::MultiplexStream>, Status> {
        Err(Status::unimplemented("the gateway calls only Relay"))
    }

    async fn relay(&self, request: Request<Streaming<RelayRequest>>) -> Result<Response<Self::RelayStream>, Status> {
        let received = self.0.clone();
        let replies = request.into_inner().try_filter_map(move |request| {
            _ = received.unbounded_send(request.watch.unwrap());
            std::future::ready(Ok(None))
        });
        Ok(Response::new(replies.boxed()))
    }
}

#[tokio::test]
async fn resumptions_that_hang_do_not_hold_back_the_others() {
    let (cluster, phone) = Cluster::with_account("north").await;
    let (received, requests) = mpsc::unbounded();
    let stuck = Services::default().with(WatchesServer::new(StuckNode(received)));
    serve(&*cluster.net, "stuck", Router::without_authz(&stuck, &cluster.env), Arc::default()).await;
    let balancer = Arc::new(LoadBalancer { net: cluster.net.clone(), target: watch::Sender::new("north") });
    let gateway = start_gateway(&cluster, balancer.clone()).await;
    let token = short_token(&cluster, &phone).await;
    let mut watches = Vec::new();
    for _ in 0..WATCHES {
        watches.push(open_watch(&gateway, &phone, &token).await);
    }

    balancer.target.send_replace("stuck");
    // If a resumption kept its turn, the gateway would give up and cancel the first ones before it started the last.
    let is_start = |request: &MultiplexRequest| std::future::ready(matches!(request.action, Some(Action::Account(_))));
    assert_eq!(requests.take_while(is_start).take(WATCHES).count().await, WATCHES);
}
