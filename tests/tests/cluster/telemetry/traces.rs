//! Trace context from a caller to a shard's commit.

use std::collections::BTreeSet;
use std::sync::Arc;

use kindred_client::Client;
use kindred_launcher::Signal;
use kindred_tests::{Cluster, Options, REGIONS, TestUsers, WAIT_TIMEOUT, run_test};
use kindred_wire::net::Tcp;
use kindred_wire::token::Audience;
use opentelemetry::Context;
use opentelemetry::context::FutureExt as _;
use opentelemetry::trace::{SpanContext, SpanId, TraceContextExt as _, TraceFlags, TraceId, TracerProvider as _};
use serde_json::Value;
use tracing::Instrument as _;
use tracing_opentelemetry::OpenTelemetrySpanExt as _;
use tracing_subscriber::layer::SubscriberExt as _;

use super::collector::{Collector, Span};
use super::server::Server;
use crate::support::{slow_elections, wait_logged, wait_ready};

const CALLER_SPAN: [u8; 8] = [7; 8];
/// Every attribute that a span of a node or a public gateway may have.
const ATTRIBUTES: &str = "error.type kindred.command kindred.leader kindred.log_index kindred.node_address \
    kindred.query kindred.reason kindred.shard rpc.grpc.status_code rpc.method rpc.service rpc.system";

/// The context of a caller that samples this trace.
fn caller(trace_id: u128) -> Context {
    let trace = TraceId::from_bytes(trace_id.to_be_bytes());
    let span = SpanId::from_bytes(CALLER_SPAN);
    let state = "vendor=caller".parse().unwrap();
    Context::new().with_remote_span_context(SpanContext::new(trace, span, TraceFlags::SAMPLED, false, state))
}

/// A cluster with JSON logs, whose second node exports over HTTP and the others over gRPC.
async fn start_cluster(collector: &Collector, sampler: &str) -> Cluster {
    let started = Cluster::start_with(Options::default(), |node| {
        let protocol = if node.region == REGIONS[1] { "http/protobuf" } else { "grpc" };
        collector.variables(protocol).iter().for_each(|(name, value)| node.set_env(name, value));
        node.set_env("OTEL_TRACES_SAMPLER", sampler);
        node.set_env("OTEL_TRACES_SAMPLER_ARG", "1e-12");
        node.set_env("KINDRED_TELEMETRY__LOG_FORMAT", "json");
        slow_elections(node);
    });
    started.await.unwrap()
}

/// A public gateway that calls only the first node, and a client of it.
async fn start_gateway(cluster: &Cluster, variables: &[(&str, String)]) -> (Server, Client) {
    let node = &cluster.nodes[0].gateway;
    let tls = cluster.tls_dir();
    let flags = format!("--address {node} --tls {} --log info,kindred_gateway=debug", tls.display());
    let gateway = Server::start(&format!("gateway --open-registration {flags}"), variables).await;
    wait_ready(&gateway.operations).await.unwrap();
    let client = Client::connect(Arc::new(Tcp), std::slice::from_ref(&gateway.address)).unwrap();
    (gateway, client)
}

/// Stops the nodes, which makes them export their spans.
async fn stop(cluster: &mut Cluster) {
    for node in &mut cluster.nodes {
        node.signal(Signal::TERM).unwrap();
        assert!(node.wait_exit(WAIT_TIMEOUT).await.unwrap().success());
    }
}

/// `leaf` and its ancestors, from the root down.
fn path_to<'a>(spans: &'a [Span], leaf: &'a Span) -> Vec<&'a Span> {
    let parent = |child: &&'a Span| spans.iter().find(|span| span.otlp.span_id == child.otlp.parent_span_id);
    let mut path: Vec<_> = std::iter::successors(Some(leaf), parent).collect();
    path.reverse();
    path
}

fn describe(span: &Span) -> String {
    let process = [span.get("service.name"), span.get("service.instance.id")].join(" ");
    format!("{}: {}", process.trim(), span.otlp.name.rsplit('/').next().unwrap())
}

#[tokio::test]
async fn one_trace_reaches_from_the_gateway_to_a_commit_on_another_node() {
    run_test(async {
        let collector = Collector::start(None).await;
        let mut cluster = start_cluster(&collector, "parentbased_always_off").await;
        let (mut gateway, public) = start_gateway(&cluster, &collector.variables("grpc")).await;
        let direct = cluster.client(&[0]).unwrap();
        let users = TestUsers::new(&direct).await.unwrap();
        let mut phone = users.register(&direct, "annika-account", REGIONS[1]).await.unwrap();

        let ticket = users.open(&public).await.unwrap();
        public.scan(&mut phone, &ticket.qr.reference, users.request_id()).await.unwrap();
        let approval = ticket.approve().unwrap();
        public.approve(&phone, &approval, users.request_id()).with_context(caller(0xa1)).await.unwrap();
        let renewed = direct.renew_token(&phone, Audience::Edge, || 0, users.request_id());
        let token = renewed.with_context(caller(0xa2)).await.unwrap().token.unwrap().jwt;
        // The node logs that a gateway may not call this.
        direct.health(60).with_context(caller(0xa3)).await.unwrap_err();
        let denial: Value = serde_json::from_str(&wait_logged(&cluster.nodes[0], "denied a call").await).unwrap();
        gateway.stop().await;
        stop(&mut cluster).await;

        let spans = collector.spans();
        let in_trace = |id: u128| spans.iter().filter(move |span| span.trace_id() == id);
        let commit = in_trace(0xa1).find(|span| span.get("kindred.command") == "Link").expect("the commit's span");
        let path = path_to(&spans, commit);
        let first = &cluster.nodes[0].name;
        let leader = &cluster.nodes[1].name;
        let expected = [
            "kindred-gateway: ApproveTicket".to_owned(),
            "kindred-gateway: ApproveTicket".to_owned(),
            format!("kindred-node {first}: ApproveTicket"),
            format!("kindred-node {first}: forward submit"),
            format!("kindred-node {leader}: serve submit"),
            format!("kindred-node {leader}: raft commit"),
        ];
        assert_eq!(path.iter().map(|span| describe(span)).collect::<Vec<_>>(), expected);
        assert_eq!(path[0].otlp.parent_span_id, CALLER_SPAN);
        assert!(commit.get("kindred.log_index").parse::<u64>().unwrap() > 0);
        assert!(path.iter().all(|span| span.otlp.trace_state.is_empty()), "an anonymous caller's state was kept");

        let read =
            in_trace(0xa2).find(|span| span.otlp.name == "raft read" && span.get("service.instance.id") == *leader);
        assert_eq!(read.expect("the leader's read").otlp.trace_state, "vendor=caller");
        assert!(spans.iter().all(|span| path_to(&spans, span)[0].get("rpc.system") == "grpc"), "{spans:#?}");

        let denied = in_trace(0xa3).next().unwrap();
        assert_eq!(denied.get("kindred.reason"), "CALLER_NOT_ALLOWED");
        assert_eq!(denial["trace_id"], format!("{:032x}", 0xa3));
        assert_eq!(denial["span_id"], denied.span_id());
        let keys: BTreeSet<_> = denial.as_object().unwrap().keys().map(String::as_str).collect();
        assert_eq!(keys, ["fields", "level", "span_id", "target", "timestamp", "trace_id"].into());
        let ids = format!("outcome=\"OK\" trace_id={:032x} span_id={}\n", 0xa1, path[0].span_id());
        assert!(gateway.log().contains(&ids), "{ids}");

        let mut keys = spans.iter().flat_map(|span| &span.otlp.attributes).map(|attribute| &attribute.key);
        assert_eq!(keys.find(|key| !ATTRIBUTES.split(' ').any(|allowed| allowed == key.as_str())), None);
        for secret in [&b"annika-account"[..], &ticket.qr.reference[..], &approval.envelope[..], token.as_bytes()] {
            assert!(!collector.has_seen(secret), "{secret:?}");
        }
    })
    .await;
}

#[tokio::test]
async fn a_caller_of_the_public_gateway_cannot_force_sampling() {
    run_test(async {
        let collector = Collector::start(None).await;
        // These nodes ignore the flag and sample by trace id. Any ratio includes the ids used here.
        let mut cluster = start_cluster(&collector, "traceidratio").await;
        let mut variables = collector.variables("grpc");
        variables.push(("OTEL_TRACES_SAMPLER", "parentbased_traceidratio".to_owned()));
        variables.push(("OTEL_TRACES_SAMPLER_ARG", "1e-12".to_owned()));
        let (mut gateway, public) = start_gateway(&cluster, &variables).await;
        for trace_id in 1..=20 {
            public.cluster().with_context(caller(trace_id)).await.unwrap();
        }
        cluster.client(&[0]).unwrap().cluster().with_context(caller(21)).await.unwrap();
        gateway.stop().await;
        stop(&mut cluster).await;
        assert_eq!(collector.spans().iter().map(Span::trace_id).collect::<Vec<_>>(), [21]);
    })
    .await;
}

#[tokio::test]
async fn the_context_of_a_tracing_span_is_propagated() {
    let provider = opentelemetry_sdk::trace::SdkTracerProvider::builder().build();
    let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer("app"));
    let _subscriber = tracing::subscriber::set_default(tracing_subscriber::registry().with(layer));
    let span = tracing::info_span!("request");
    let mut headers = http::HeaderMap::new();
    kindred_wire::trace::inject(&mut headers);
    assert!(headers.is_empty());
    async { kindred_wire::trace::inject(&mut headers) }.instrument(span.clone()).await;
    let ids = span.context().span().span_context().clone();
    assert_eq!(headers["traceparent"], format!("00-{}-{}-01", ids.trace_id(), ids.span_id()));
}
