//! The `OTEL_*` variables and the exporter, in a sidecar whose node never answers.

use std::ffi::OsString;
use std::net::TcpListener;
use std::os::unix::ffi::OsStringExt as _;
use std::sync::Arc;

use kindred_launcher::free_ports;
use kindred_telemetry::Settings;
use kindred_tests::http::{get, send_request};
use kindred_tests::run_test;
use kindred_wire::net::{Tcp, channel};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::server::WebPkiClientVerifier;
use tokio_rustls::TlsAcceptor;

use super::collector::Collector;
use super::server::{Server, wait_sum};
use crate::gateway::sidecar::plain;
use crate::support::temp_dir;

const PROTOCOLS: [&str; 2] = ["grpc", "http/protobuf"];
const TRACEPARENT: &str = "00-0000000000000000000000000000beef-0707070707070707-01";

/// A port on which connections open, but nothing is ever read.
fn silent_port() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

async fn sidecar(flags: &str, variables: &[(&str, String)]) -> (Server, TcpListener) {
    let (node, address) = silent_port();
    (Server::start(&format!("edge --plaintext --address {address}{flags}"), variables).await, node)
}

/// Writes a certificate and its key for both ends, and returns an acceptor that requires them.
fn mutual_tls(dir: &std::path::Path) -> TlsAcceptor {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    std::fs::write(dir.join("tls.crt"), format!("\u{feff}{}", made.cert.pem())).unwrap();
    std::fs::write(dir.join("tls.key"), made.signing_key.serialize_pem()).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut roots = rustls::RootCertStore::empty();
    roots.add(made.cert.der().clone()).unwrap();
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone()).build().unwrap();
    let builder = rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let chain = vec![made.cert.der().clone()];
    let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
    let mut config = builder.with_client_cert_verifier(verifier).with_single_cert(chain, key.into()).unwrap();
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Arc::new(config).into()
}

#[tokio::test]
async fn both_protocols_carry_headers_and_resource_attributes_over_mutual_tls() {
    run_test(async {
        for protocol in PROTOCOLS {
            let dir = temp_dir();
            let collector = Collector::start(Some(mutual_tls(dir.path()))).await;
            let path = |name: &str| dir.path().join(name).display().to_string();
            let mut variables = collector.variables(protocol);
            variables.extend([
                ("OTEL_EXPORTER_OTLP_CERTIFICATE", path("tls.crt")),
                ("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", path("tls.crt")),
                ("OTEL_EXPORTER_OTLP_CLIENT_KEY", path("tls.key")),
                ("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip".to_owned()),
                ("OTEL_EXPORTER_OTLP_HEADERS", "authorization=Bearer%20collector-secret, x-tenant=a".to_owned()),
                ("OTEL_RESOURCE_ATTRIBUTES", "team=chat%2Cweb,service.name=loses".to_owned()),
                ("OTEL_SERVICE_NAME", "wins".to_owned()),
            ]);
            let (mut sidecar, _node) = sidecar(" --log debug", &variables).await;
            let headers = format!("traceparent: {TRACEPARENT}\r\nauthorization: Bearer device-secret\r\n");
            send_request(&sidecar.address, "GET /chat?code=path-secret", &headers).await.unwrap();
            sidecar.stop().await;

            let [span] = &collector.spans()[..] else { panic!("{protocol}: {:?}", collector.spans()) };
            assert_eq!((span.otlp.name.as_str(), span.trace_id()), ("check token", 0xbeef));
            assert_eq!([span.get("service.name"), span.get("team")], ["wins", "chat,web"]);
            assert!(!span.get("kindred.verdict").is_empty() && !span.get("service.version").is_empty(), "{span:?}");
            let credentials: Vec<_> = span.headers.get_all("authorization").iter().collect();
            assert_eq!(credentials, ["Bearer collector-secret"]);
            assert_eq!(span.headers["x-tenant"], "a");
            assert_eq!(span.headers["content-type"].to_str().unwrap().contains("grpc"), protocol == "grpc");
            assert!(!collector.has_seen(b"secret") && !sidecar.log().contains("secret"));
        }
    })
    .await;
}

#[tokio::test]
async fn the_sidecar_follows_the_sampling_decision_of_grpc_callers_only() {
    run_test(async {
        let collector = Collector::start(None).await;
        let grpc = format!("127.0.0.1:{}", free_ports(1).unwrap()[0]);
        let mut variables = collector.variables("http/protobuf");
        variables.push(("OTEL_TRACES_SAMPLER", "ParentBased_Always_Off".to_owned()));
        let (mut sidecar, _node) = sidecar(&format!(" --listen-grpc {grpc}"), &variables).await;
        send_request(&sidecar.address, "GET /", &format!("traceparent: {TRACEPARENT}\r\n")).await.unwrap();
        let mut client = plain::checks_client::ChecksClient::new(channel(Arc::new(Tcp), &grpc).unwrap());
        let malformed = [
            "00-beef-07-01".to_owned(),
            TRACEPARENT.to_uppercase(),
            TRACEPARENT.replace("beef", "0000"),
            TRACEPARENT.replacen("00", "ff", 1),
            format!("{TRACEPARENT},{TRACEPARENT}"),
            format!("{TRACEPARENT}{}", "-0".repeat(1_000)),
        ];
        for traceparent in malformed.iter().map(String::as_str).chain([TRACEPARENT]) {
            let mut request = tonic::Request::new(plain::CheckRequest::default());
            request.metadata_mut().insert("traceparent", traceparent.parse().unwrap());
            client.check(request).await.unwrap();
        }
        sidecar.stop().await;
        let spans: Vec<_> = collector.spans().iter().map(|span| (span.otlp.name.clone(), span.trace_id())).collect();
        assert_eq!(spans, [("kindred.sidecar.v1.Checks/Check".to_owned(), 0xbeef)]);
    })
    .await;
}

#[tokio::test]
async fn a_collector_that_hangs_blocks_neither_requests_nor_the_exit() {
    run_test(async {
        for protocol in PROTOCOLS {
            let (_collector, address) = silent_port();
            let variables = [
                ("OTEL_EXPORTER_OTLP_ENDPOINT", format!("http://{address}")),
                ("OTEL_EXPORTER_OTLP_PROTOCOL", protocol.to_owned()),
                // Whatever waited for an export would outlast the test.
                ("OTEL_EXPORTER_OTLP_TIMEOUT", "3600000".to_owned()),
                ("OTEL_BSP_MAX_QUEUE_SIZE", "4".to_owned()),
            ];
            let (mut sidecar, _node) = sidecar("", &variables).await;
            for _ in 0..50 {
                assert_eq!(get(&sidecar.address, "/").await.unwrap().0, 401);
            }
            sidecar.stop().await;
            assert!(sidecar.log().contains("the last spans were not exported"), "{protocol}");
        }
    })
    .await;
}

#[tokio::test]
async fn failed_exports_are_counted_and_logged_once() {
    run_test(async {
        let (_collector, address) = silent_port();
        let variables = [
            ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", format!("http://{address}")),
            ("OTEL_EXPORTER_OTLP_TIMEOUT", "100".to_owned()),
            ("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", "1".to_owned()),
        ];
        let (mut sidecar, _node) = sidecar("", &variables).await;
        for _ in 0..3 {
            get(&sidecar.address, "/").await.unwrap();
        }
        wait_sum(&[&sidecar.operations], ("kindred_process_spans_total", "outcome=\"failed\""), |sum| sum == 3.0).await;
        sidecar.stop().await;
        assert_eq!(sidecar.log().matches("cannot export spans").count(), 1);
    })
    .await;
}

#[tokio::test]
async fn tracing_can_be_switched_off_although_an_endpoint_is_set() {
    run_test(async {
        let collector = Collector::start(None).await;
        for (name, value) in [("OTEL_SDK_DISABLED", "TRUE"), ("OTEL_TRACES_EXPORTER", "none")] {
            let variables = [collector.variables("grpc"), vec![(name, value.to_owned())]].concat();
            let (mut sidecar, _node) = sidecar("", &variables).await;
            get(&sidecar.address, "/").await.unwrap();
            sidecar.stop().await;
            assert!(collector.spans().is_empty(), "{name}");
        }
    })
    .await;
}

#[tokio::test]
async fn a_bad_variable_switches_tracing_off_and_is_named_without_revealing_credentials() {
    run_test(async {
        let (_listener, address) = silent_port();
        let with_password = format!("http://user:secret@{address}");
        for (name, value) in [
            ("OTEL_SDK_DISABLED", "yes"),
            ("OTEL_TRACES_EXPORTER", "zipkin"),
            ("OTEL_EXPORTER_OTLP_ENDPOINT", address.as_str()),
            ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", with_password.as_str()),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/json"),
            ("OTEL_EXPORTER_OTLP_HEADERS", "Bearer secret"),
            ("OTEL_EXPORTER_OTLP_TRACES_HEADERS", "key=secret%0A"),
            ("OTEL_EXPORTER_OTLP_TIMEOUT", "10s"),
            ("OTEL_EXPORTER_OTLP_COMPRESSION", "zstd"),
            ("OTEL_EXPORTER_OTLP_CERTIFICATE", "Cargo.toml"),
            ("OTEL_EXPORTER_OTLP_CLIENT_KEY", "Cargo.toml"),
            ("OTEL_RESOURCE_ATTRIBUTES", "team"),
            ("OTEL_TRACES_SAMPLER", "xray"),
            ("OTEL_TRACES_SAMPLER_ARG", "10%"),
            ("OTEL_BSP_MAX_QUEUE_SIZE", "0"),
        ] {
            let variables = [
                ("OTEL_EXPORTER_OTLP_ENDPOINT", format!("http://{address}")),
                ("OTEL_TRACES_SAMPLER", "traceidratio".to_owned()),
                (name, value.to_owned()),
            ];
            let (mut sidecar, _node) = sidecar("", &variables).await;
            assert_eq!(get(&sidecar.address, "/").await.unwrap().0, 401);
            sidecar.stop().await;
            let log = sidecar.log();
            assert!(log.lines().any(|line| line.contains("tracing is off") && line.contains(name)), "{name}");
            assert!(!log.contains("exporting traces") && !log.contains("secret"), "{name}");
        }
    })
    .await;
}

/// The endpoint for space-separated `NAME=value` pairs, whose names lack `OTEL_EXPORTER_OTLP_`. Nothing is contacted.
fn endpoint(variables: &str) -> Option<String> {
    let lookup = |name: &str| {
        let mut pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
        pairs.find(|(key, _)| name.trim_start_matches("OTEL_EXPORTER_OTLP_") == *key).map(|(_, value)| value.into())
    };
    Settings::read(&lookup).unwrap().map(|settings| settings.endpoint().to_owned())
}

#[test]
fn endpoints_resolve_as_the_specification_says() {
    for (variables, expected) in [
        ("", None),
        ("ENDPOINT= OTEL_SERVICE_NAME=chat", None),
        ("OTEL_TRACES_EXPORTER=otlp", Some("http://localhost:4318/v1/traces")),
        ("OTEL_TRACES_EXPORTER=otlp PROTOCOL=grpc", Some("http://localhost:4317")),
        ("ENDPOINT=https://c.example/otlp/", Some("https://c.example/otlp/v1/traces")),
        ("ENDPOINT=http://[::1]:4318", Some("http://[::1]:4318/v1/traces")),
        ("ENDPOINT=http://a.example TRACES_ENDPOINT=http://b.example", Some("http://b.example/")),
        ("ENDPOINT=c.example:4317 PROTOCOL=grpc", Some("https://c.example:4317")),
        ("ENDPOINT=c.example:4317 TRACES_PROTOCOL=grpc INSECURE=true", Some("http://c.example:4317")),
    ] {
        assert_eq!(endpoint(variables).as_deref(), expected, "{variables}");
    }
}

#[test]
fn a_fuzzed_variable_is_accepted_or_named() {
    for (name, sample) in [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", "https://[::1]:4318/otlp"),
        ("OTEL_EXPORTER_OTLP_HEADERS", "authorization=Basic%20YQ==,x-tenant=a"),
        ("OTEL_RESOURCE_ATTRIBUTES", "team=chat%2Cweb, zone = %C3%A9"),
    ] {
        kindred_test_support::fuzz::run(22, vec![sample.as_bytes().to_vec()], 2_000, |bytes| {
            let lookup = |asked: &str| match asked {
                "OTEL_TRACES_EXPORTER" => Some("otlp".into()),
                _ => (asked == name).then(|| OsString::from_vec(bytes.to_vec())),
            };
            match Settings::read(&lookup) {
                Ok(settings) => assert!(settings.unwrap().endpoint().ends_with("/v1/traces")),
                Err(error) => assert!(error.to_string().starts_with(name), "{error}"),
            }
        });
    }
}
