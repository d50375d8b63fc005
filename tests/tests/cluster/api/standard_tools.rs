//! Standard tools work against a node and the sidecar: reflection, health, gzip and the Prometheus format.

use std::collections::BTreeMap;

use kindred_tests::http::get;
use kindred_tests::run_test;
use kindred_wire::net::channel;
use kindred_wire::reason::Reason;
use prost::Message;
use prost_types::FileDescriptorProto;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use tonic_reflection::pb::v1::{ServerReflectionRequest, ServerReflectionResponse};

use crate::gateway::sidecar::Sidecar;
use crate::support::{net, start, wait_for};

const HEALTH: &str = "grpc.health.v1.Health";
const CHECKS: &str = "kindred.sidecar.v1.Checks";
const ERROR_DETAILS: [&str; 3] = ["google.rpc.Status", "google.rpc.ErrorInfo", "google.rpc.RetryInfo"];
/// More than any method accepts. It compresses to less than the limit of every method of Kindred.
const OVERSIZED_BYTES: usize = (4 << 20) + 1;
/// The same for the sidecar, whose limits are lower.
const SIDECAR_OVERSIZED_BYTES: usize = 256 << 10;

/// Decodes as an empty request of any type.
#[derive(Clone, PartialEq, Message)]
struct Padding {
    #[prost(bytes = "vec", tag = "9999")]
    unknown: Vec<u8>,
}

/// Calls a method of any kind with one message, and returns the first reply.
async fn call<Q: Message + 'static, A: Message + Default + 'static>(
    channel: &Channel,
    method: &str,
    request: Q,
    is_compressed: bool,
) -> Result<Option<A>, Status> {
    let client = tonic::client::Grpc::new(channel.clone());
    let mut client = if is_compressed { client.send_compressed(Gzip) } else { client };
    client.ready().await.unwrap();
    let path = format!("/{method}").try_into().unwrap();
    let codec = tonic_prost::ProstCodec::default();
    client.server_streaming(Request::new(request), path, codec).await?.into_inner().message().await
}

/// A reflection client. The two protocol versions differ only in their package name.
struct Reflection<'a> {
    channel: &'a Channel,
    version: &'a str,
}

impl Reflection<'_> {
    async fn ask(&self, message: MessageRequest) -> MessageResponse {
        let method = format!("grpc.reflection.{}.ServerReflection/ServerReflectionInfo", self.version);
        let request = ServerReflectionRequest { host: String::new(), message_request: Some(message) };
        let reply: Option<ServerReflectionResponse> = call(self.channel, &method, request, true).await.unwrap();
        reply.unwrap().message_response.unwrap()
    }

    async fn file(&self, request: MessageRequest) -> FileDescriptorProto {
        let MessageResponse::FileDescriptorResponse(found) = self.ask(request).await else { panic!("not a file") };
        FileDescriptorProto::decode(&*found.file_descriptor_proto[0]).unwrap()
    }

    /// Returns the file that defines `symbol`, after fetching everything that it imports.
    async fn resolve(&self, symbol: &str) -> FileDescriptorProto {
        let file = self.file(MessageRequest::FileContainingSymbol(symbol.to_owned())).await;
        let mut imports = file.dependency.clone();
        while let Some(name) = imports.pop() {
            imports.extend(self.file(MessageRequest::FileByFilename(name)).await.dependency);
        }
        file
    }

    /// Returns the methods of each service.
    async fn services(&self) -> BTreeMap<String, Vec<String>> {
        let listed = self.ask(MessageRequest::ListServices(String::new())).await;
        let MessageResponse::ListServicesResponse(listed) = listed else { panic!("{listed:?}") };
        let mut services = BTreeMap::new();
        for name in listed.service.into_iter().map(|service| service.name) {
            let file = self.resolve(&name).await;
            let service = file.service.iter().find(|service| name == format!("{}.{}", file.package(), service.name()));
            let methods = service.unwrap().method.iter().map(|method| format!("{name}/{}", method.name())).collect();
            assert!(services.insert(name, methods).is_none(), "a service is listed twice");
        }
        services
    }
}

/// Checks both versions of reflection, and returns every method except theirs.
async fn reflected_methods(channel: &Channel, service: &str, error_details: &[&str]) -> Vec<String> {
    let [v1, v1alpha] = ["v1", "v1alpha"].map(|version| Reflection { channel, version });
    let services = v1.services().await;
    assert_eq!(v1alpha.services().await, services);
    assert!(services.contains_key(HEALTH) && services.contains_key(service), "{services:?}");
    for symbol in ERROR_DETAILS.iter().chain(error_details) {
        assert_eq!(v1.resolve(symbol).await, v1alpha.resolve(symbol).await);
    }
    services.into_values().flatten().filter(|method| !method.starts_with("grpc.reflection.")).collect()
}

/// Asserts that a method accepts gzip. Returns its refusal of a message that is too large once decompressed.
async fn assert_accepts_gzip(channel: &Channel, method: &str, oversized_bytes: usize) -> Status {
    let send = async |bytes, is_compressed| {
        call::<_, ()>(channel, method, Padding { unknown: vec![0; bytes] }, is_compressed).await
    };
    let outcome = |result: Result<_, Status>| result.map_err(|status| (status.code(), status.message().to_owned()));
    let plain = outcome(send(100, false).await);
    assert!(!matches!(plain, Err((Code::Unimplemented, _))), "{method} is listed but not served");
    assert_eq!(outcome(send(100, true).await), plain, "{method}");
    let refusal = send(oversized_bytes, true).await.unwrap_err();
    assert!(refusal.message().contains("limit"), "{method}: {refusal:?}");
    refusal
}

async fn health(channel: Channel, service: &str) -> Result<ServingStatus, String> {
    let reply = HealthClient::new(channel).check(HealthCheckRequest { service: service.to_owned() }).await;
    reply.map(|reply| reply.get_ref().status()).map_err(|status| status.to_string())
}

/// The rule of `promtool check metrics` that the tests of the metric names do not cover.
async fn assert_metrics_have_help(operations: &str) {
    let (_, text) = get(operations, "/metrics").await.unwrap();
    assert!(text.contains("# TYPE kindred_node_connections "), "{text}");
    for name in text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()) {
        assert!(text.contains(&format!("# HELP {name} ")), "{name} has no help text");
    }
}

#[tokio::test]
async fn node_and_sidecar_work_with_standard_tools() {
    run_test(async {
        let mut cluster = start().await;
        let node = channel(net(&cluster.tls_dir(), "operator"), &cluster.nodes[0].gateway).unwrap();
        for method in reflected_methods(&node, "kindred.admin.v1.Admin", &["kindred.session.v1.Tombstone"]).await {
            let refusal = assert_accepts_gzip(&node, &method, OVERSIZED_BYTES).await;
            if method.starts_with("kindred.") {
                assert_eq!(Reason::of(&refusal), Some(Reason::InvalidRequest), "{method}: {refusal:?}");
            }
        }
        assert_metrics_have_help(&cluster.nodes[0].operations).await;

        let sidecar = Sidecar::start(&cluster, &cluster.root().join("edge"));
        for service in ["", CHECKS, "envoy.service.auth.v3.Authorization"] {
            let is_serving = async || match health(sidecar.channel(), service).await? {
                ServingStatus::Serving => Ok(()),
                other => Err(format!("{other:?}")),
            };
            wait_for("the sidecar to serve", is_serving).await;
        }
        for method in reflected_methods(&sidecar.channel(), CHECKS, &[]).await {
            assert_accepts_gzip(&sidecar.channel(), &method, SIDECAR_OVERSIZED_BYTES).await;
        }
        let refusal = sidecar.check_grpc("", b"short").await.unwrap_err();
        assert_eq!(Reason::of(&refusal), Some(Reason::InvalidRequest));
        assert_metrics_have_help(&sidecar.operations).await;

        cluster.kill_all();
        let stateless = Sidecar::start(&cluster, &cluster.root().join("nothing"));
        let status = wait_for("the sidecar without state", async || health(stateless.channel(), "").await).await;
        assert_eq!(status, ServingStatus::NotServing);
    })
    .await;
}
