//! Tests listener limits and authentication over real sockets.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod support;

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt as _;
use kindred_node::{Limits, Plaintext};
use kindred_wire::caller::{Caller, Role};
use kindred_wire::net::{Net as _, Stream, Tcp, channel};
use kindred_wire::pb::account::v1::account_client::AccountClient;
use kindred_wire::pb::account::v1::{GetAccountRequest, GetClusterRequest};
use kindred_wire::reason::Reason;
use support::{Alone, Handshake, SOON, answers, eventually};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tonic::{Code, Request};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

const SHORT: Duration = Duration::from_millis(200);

/// Reads until the server closes the connection.
async fn closed(stream: &mut Stream) {
    let mut rest = Vec::new();
    let read = tokio::time::timeout(SOON, stream.read_to_end(&mut rest)).await;
    assert!(read.is_ok(), "the connection was not closed");
}

#[tokio::test]
async fn whoever_says_nothing_is_not_kept_and_holds_up_nobody() {
    let alone = Alone::start(Limits { handshake_within: SHORT, ..Limits::default() }).await;
    for said in [&b""[..], b"PRI * HTTP/2.0\r\n"] {
        let mut silent = Tcp.dial(alone.gateway.clone()).await.unwrap();
        silent.write_all(said).await.unwrap();
        answers(&alone.client()).await.unwrap();
        closed(&mut silent).await;
    }
}

#[tokio::test]
async fn a_node_that_is_the_whole_cluster_serves() {
    let plaintext = Some(Plaintext { gateway: Role::Gateway });
    let alone = Alone::start_beside(&[], Limits::default(), Handshake::None, plaintext).await;
    let mut health = HealthClient::new(alone.client());
    eventually("the node to serve", async || {
        let told = health.check(HealthCheckRequest::default()).await.unwrap().into_inner();
        told.status() == ServingStatus::Serving
    })
    .await;
}

#[tokio::test]
async fn a_handshake_that_does_not_end_is_cut() {
    let limits = Limits { handshake_within: SHORT, ..Limits::default() };
    let alone = Alone::start_with(limits, Handshake::Stalls, None).await;
    let mut streams = Vec::new();
    for _ in 0..3 {
        streams.push(Tcp.dial(alone.gateway.clone()).await.unwrap());
    }
    for stream in &mut streams {
        closed(stream).await;
    }
}

#[tokio::test]
async fn one_connection_too_many_is_closed_and_there_is_room_again_when_another_goes() {
    let alone = Alone::start(Limits { connections_max: 2, ..Limits::default() }).await;
    let (first, second) = (alone.client(), alone.client());
    answers(&first).await.unwrap();
    answers(&second).await.unwrap();
    let mut third = Tcp.dial(alone.gateway.clone()).await.unwrap();
    closed(&mut third).await;
    answers(&second).await.unwrap();
    drop(first);
    eventually("a free connection slot", async || answers(&alone.client()).await.is_ok()).await;
}

#[tokio::test]
async fn a_handshake_under_way_takes_a_place() {
    let limits = Limits { connections_max: 1, ..Limits::default() };
    let alone = Alone::start_with(limits, Handshake::Stalls, None).await;
    let _under_way = Tcp.dial(alone.gateway.clone()).await.unwrap();
    let mut another = Tcp.dial(alone.gateway.clone()).await.unwrap();
    closed(&mut another).await;
}

#[tokio::test]
async fn an_old_connection_goes_away_and_its_client_does_not_notice() {
    let limits = Limits { connection_age: SHORT, connection_grace: SOON, ..Limits::default() };
    let alone = Alone::start(limits).await;
    let client = alone.client();
    let before = alone.accepted.load(Ordering::SeqCst);
    // A stream on the first connection must survive GOAWAY.
    let mut watch = HealthClient::new(client.clone()).watch(HealthCheckRequest::default()).await.unwrap().into_inner();
    watch.message().await.unwrap().unwrap();
    eventually("three connections", async || {
        answers(&client).await.unwrap();
        alone.accepted.load(Ordering::SeqCst) >= before + 3
    })
    .await;
    let next = futures::poll!(std::pin::pin!(watch.message()));
    assert!(next.is_pending(), "the watch was cut during the grace period: {next:?}");
}

#[tokio::test]
async fn a_stream_that_outlives_the_grace_is_cut() {
    let limits = Limits { connection_age: SHORT, connection_grace: SHORT, ..Limits::default() };
    let alone = Alone::start(limits).await;
    let mut watch = HealthClient::new(alone.client()).watch(HealthCheckRequest::default()).await.unwrap().into_inner();
    watch.message().await.unwrap().unwrap();
    let end = tokio::time::timeout(SOON, watch.message()).await.expect("the stream was not closed");
    assert!(!matches!(end, Ok(Some(_))), "{end:?}");
}

#[tokio::test]
async fn a_request_that_is_too_large_is_refused_with_a_reason() {
    let alone = Alone::start(Limits::default()).await;
    let mut client = AccountClient::new(alone.client());
    let request = |bytes: usize| GetAccountRequest { account: vec![b'a'; bytes].into(), ..Default::default() };
    let status = client.get_account(request(128 * 1024)).await.unwrap_err();
    assert_eq!((status.code(), Reason::of(&status)), (Code::InvalidArgument, Some(Reason::InvalidRequest)));
    // The connection is still usable.
    let status = client.get_cluster(GetClusterRequest::default()).await.unwrap_err();
    assert_eq!(Reason::of(&status), Some(Reason::ShardUnavailable));
}

#[tokio::test]
async fn headers_that_are_too_large_are_refused() {
    let alone = Alone::start(Limits { header_bytes_max: 4_096, ..Limits::default() }).await;
    let client = alone.client();
    let call = async |bytes: usize| {
        let mut request = Request::new(HealthCheckRequest::default());
        request.metadata_mut().insert("x-large", "a".repeat(bytes).parse().unwrap());
        HealthClient::new(client.clone()).check(request).await
    };
    assert!(call(1_000).await.is_ok());
    assert!(call(8_000).await.is_err());
    assert!(call(1_000).await.is_ok());
}

#[tokio::test]
async fn a_stream_too_many_waits_for_another_to_end() {
    let alone = Alone::start(Limits { streams_per_connection_max: 2, ..Limits::default() }).await;
    let client = alone.client();
    // The client learns the limit from the first response.
    answers(&client).await.unwrap();
    let watch = async || {
        let mut watch =
            HealthClient::new(client.clone()).watch(HealthCheckRequest::default()).await.unwrap().into_inner();
        watch.message().await.unwrap().unwrap();
        watch
    };
    let (first, _second) = (watch().await, watch().await);
    let mut third = Box::pin(answers(&client));
    // Calls on other connections complete while this one waits.
    for _ in 0..20 {
        assert!(futures::poll!(third.as_mut()).is_pending());
        answers(&alone.client()).await.unwrap();
    }
    drop(first);
    third.await.unwrap();
}

#[tokio::test]
async fn without_a_certificate_nobody_is_let_in_unless_plaintext_was_asked_for() {
    let alone = Alone::start_with(Limits::default(), Handshake::None, None).await;
    let mut stream = Tcp.dial(alone.gateway.clone()).await.unwrap();
    closed(&mut stream).await;
    assert!(answers(&alone.client()).await.is_err());
}

#[tokio::test]
async fn a_role_reaches_what_is_its_own_on_every_listener() {
    for (role, gateway_reason, peer_is_allowed) in [
        (Role::Gateway, Some(Reason::ShardUnavailable), false),
        (Role::Operator, Some(Reason::ShardUnavailable), false),
        (Role::Node, Some(Reason::CallerNotAllowed), true),
    ] {
        let caller = Caller { role, name: "b".into() };
        let alone = Alone::start_with(Limits::default(), Handshake::Proves(caller), None).await;
        answers(&alone.client()).await.unwrap();
        let status = AccountClient::new(alone.client()).get_cluster(GetClusterRequest::default()).await.unwrap_err();
        assert_eq!(Reason::of(&status), gateway_reason, "{role:?}");
        let met = hello(&alone, "b").await;
        assert_eq!(met.is_ok(), peer_is_allowed, "{role:?}: {met:?}");
        if let Err(status) = met {
            assert_eq!(Reason::of(&status), Some(Reason::CallerNotAllowed), "{role:?}");
        }
    }
}

#[tokio::test]
async fn a_node_that_claims_another_name_than_its_certificates_is_told_nothing() {
    let caller = |name: &str| Caller { role: Role::Node, name: name.into() };
    let honest = Alone::start_with(Limits::default(), Handshake::Proves(caller("b")), None).await;
    let answer = hello(&honest, "b").await.unwrap();
    assert_eq!((answer.failure, answer.payload.is_empty()), (0, false), "{answer:?}");
    let liar = Alone::start_with(Limits::default(), Handshake::Proves(caller("c")), None).await;
    let answer = hello(&liar, "b").await.unwrap();
    assert_eq!((answer.failure, answer.payload.is_empty()), (REFUSED, true), "{answer:?}");
}

/// FAILURE_REFUSED of peer.proto.
const REFUSED: i32 = 7;
/// Frame kinds that need no payload: HELLO, PING and STANDING.
const BARE: [i32; 3] = [1, 2, 21];

#[derive(Clone, PartialEq, prost::Message)]
struct Frames {
    #[prost(message, repeated, tag = "1")]
    frames: Vec<Frame>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Frame {
    #[prost(uint32, tag = "1")]
    shard: u32,
    #[prost(fixed64, tag = "2")]
    replica: u64,
    #[prost(fixed64, tag = "3")]
    correlation: u64,
    #[prost(int32, tag = "4")]
    kind: i32,
    #[prost(bytes = "vec", tag = "5")]
    payload: Vec<u8>,
    #[prost(int32, tag = "6")]
    failure: i32,
}

/// A HELLO frame. `cluster` is empty for a node that has not joined one.
fn introduction(name: &str, cluster: &[u8]) -> Frame {
    // Format version, optional cluster id, node id, name.
    let mut payload = vec![0, 1, u8::from(!cluster.is_empty())];
    payload.extend_from_slice(cluster);
    payload.extend_from_slice(&7_u64.to_be_bytes());
    payload.push(u8::try_from(name.len()).unwrap());
    payload.extend_from_slice(name.as_bytes());
    Frame { kind: 1, payload, ..Frame::default() }
}

/// Sends `frames` to the node port in one message. Collects one reply per frame, or fewer if the node ends the stream.
async fn exchanged(alone: &Alone, frames: Vec<Frame>) -> Result<Vec<Frame>, tonic::Status> {
    let count = frames.len();
    let mut grpc = tonic::client::Grpc::new(channel(std::sync::Arc::new(Tcp), &alone.peer).unwrap());
    grpc.ready().await.unwrap();
    let codec = tonic_prost::ProstCodec::<Frames, Frames>::default();
    let path = http::uri::PathAndQuery::from_static("/kindred.raft.v1.Peer/Exchange");
    // Keep the stream open, as a peer does.
    let requests = futures::stream::iter([Frames { frames }]).chain(futures::stream::pending());
    let exchange = async {
        let mut answers = grpc.streaming(Request::new(requests), path, codec).await?.into_inner();
        let mut told = Vec::new();
        while told.len() < count
            && let Some(frames) = answers.message().await?
        {
            told.extend(frames.frames);
        }
        Ok(told)
    };
    tokio::time::timeout(SOON, exchange).await.expect("no reply")
}

/// Sends HELLO as a node that has no cluster.
async fn hello(alone: &Alone, name: &str) -> Result<Frame, tonic::Status> {
    Ok(exchanged(alone, vec![introduction(name, &[])]).await?.remove(0))
}

/// Covers the one RPC missing from crates/frontend/tests/frontend/bad_input, which only nodes may call.
#[tokio::test]
async fn whatever_a_peer_says_wrongly_is_refused_and_the_node_goes_on() {
    let plaintext = Some(Plaintext { gateway: Role::Gateway });
    let alone = Alone::start_beside(&[], Limits::default(), Handshake::None, plaintext).await;
    let mut client = AccountClient::new(alone.client());
    let mut cluster = Vec::new();
    eventually("a cluster", async || match client.get_cluster(GetClusterRequest::default()).await {
        Ok(reply) => {
            cluster = reply.into_inner().cluster.to_vec();
            true
        }
        Err(_) => false,
    })
    .await;

    // Bad first frames: a foreign cluster, a kind other than HELLO, a truncated payload and an empty frame.
    let foreign = introduction("b", &[9; 16]);
    let ping = Frame { kind: 2, ..introduction("b", &cluster) };
    let cut = Frame { payload: vec![0, 1, 1, 7], ..foreign.clone() };
    for first in [foreign, ping, cut, Frame::default()] {
        let told = exchanged(&alone, vec![first.clone(), introduction("b", &cluster)]).await.unwrap();
        assert!(matches!(&told[..], [Frame { failure: REFUSED, .. }]), "{first:?}: {told:?}");
    }

    // Known and unknown kinds, with empty or garbage payloads, addressed to missing replicas.
    let mut frames = vec![introduction("b", &cluster)];
    for kind in (-1..=30).chain([i32::MAX]) {
        for (payload, (shard, replica)) in [(vec![], (0, 0)), (vec![0xFF; 3], (100, 5)), (vec![0xFF; 3], (u32::MAX, 0))]
        {
            let correlation = u64::try_from(frames.len()).unwrap();
            frames.push(Frame { shard, replica, correlation, kind, payload, failure: 0 });
        }
    }
    let mut told = exchanged(&alone, frames.clone()).await.unwrap();
    told.sort_by_key(|answer| answer.correlation);
    assert_eq!(told.len(), frames.len());
    for (answer, asked) in told.iter().zip(&frames) {
        assert_eq!((answer.correlation, answer.kind), (asked.correlation, asked.kind), "one reply per frame");
        assert!(answer.failure != 0 || BARE.contains(&asked.kind), "{asked:?}: {answer:?}");
    }
    client.get_cluster(GetClusterRequest::default()).await.unwrap();
    assert_eq!(hello(&alone, "b").await.unwrap().failure, 0);
}
