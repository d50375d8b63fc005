//! What the gateway refuses from any caller: methods, origins, forged headers and excess. Also its protocols and TLS.

use std::io::Write as _;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use kindred_client::{Client, LinkedDevice};
use kindred_launcher::Signal;
use kindred_tests::http::send_request;
use kindred_tests::run_test;
use kindred_wire::convert::raw;
use kindred_wire::net::Tcp;
use kindred_wire::pb::account::v1::account_client::AccountClient;
use kindred_wire::pb::account::v1::{DeleteRequest, GetClusterReply, GetClusterRequest};
use kindred_wire::pb::pairing::v1::pairing_client::PairingClient;
use kindred_wire::pb::pairing::v1::{ApproveTicketRequest, OpenTicketRequest};
use kindred_wire::pb::session::v1::UnlinkRequest;
use kindred_wire::pb::session::v1::session_client::SessionClient;
use prost::Message as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::Status;
use tonic::body::Body;

use super::browser::{Browser, refusal};
use super::site::{Gateway, Site};
use crate::support::wait_for;

const GET_CLUSTER: &str = "/kindred.account.v1.Account/GetCluster";
const APPROVE: &str = "/kindred.pairing.v1.Pairing/ApproveTicket";
/// For tests that count their calls, or that use a client without DPoP.
const OPEN_WITH_BEARER_TOKENS: &str = "--open-registration --allow-bearer-tokens";
const EMPTY_MESSAGE: [u8; 5] = [0; 5];

fn post(path: &str, body: impl Into<Bytes>) -> Request<Body> {
    Request::post(path).header("content-type", "application/grpc-web").body(Body::new(Full::new(body.into()))).unwrap()
}

async fn send(browser: &Browser, request: Request<Body>) -> Response<Incoming> {
    browser.clone().send(request).await.unwrap()
}

async fn refusal_of(browser: &Browser, request: Request<Body>) -> String {
    refusal(Status::from_header_map(send(browser, request).await.headers()).map_or(Ok(()), Err))
}

async fn get_cluster(browser: &Browser) -> Result<(), Status> {
    AccountClient::new(browser.service()).get_cluster(GetClusterRequest {}).await.map(drop)
}

pub(super) fn frame(is_compressed: bool, message: &[u8]) -> Vec<u8> {
    [&[u8::from(is_compressed)][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), message].concat()
}

#[tokio::test]
async fn only_device_methods_are_reachable_even_if_the_node_allows_everything() {
    run_test(async {
        let site = Site::start_unprotected().await;
        let gateway = site.gateway("--open-registration").await;
        let phone = site.register("ann").await;
        let browser = gateway.browser();
        let files = prost_types::FileDescriptorSet::decode(kindred_wire::pb::FILE_DESCRIPTOR_SET).unwrap().file;
        let mut paths: Vec<_> =
            "account.v1.Account/Lock account.v1.Account/Unlock session.v1.Session/AcquireConnection \
            session.v1.Session/ValidateStream pairing.v1.Pairing/ApproveStream testing.v1.Points/List \
            status.v1.Status/GetHealth status.v1.Status/GetTicket account.v1.Logins/SetName \
            status.v1.Inspection/GetHistory status.v1.Inspection/GetPairings status.v1.Inspection/PostNotice \
            status.v1.Inspection/FindPairings \
            status.v1.Gateways/ListGateways status.v1.Gateways/ReportGateway \
            account.v1.Account/GetCluster/../Lock account.v1.Account/%4Cock account.v1.Account/GetCluster/ \
            account.v1.Account/Lock?/kindred.account.v1.Account/GetCluster account.v1.account/getcluster"
                .split(' ')
                .map(|path| format!("/kindred.{path}"))
                .collect();
        paths.extend(
            ["/grpc.health.v1.Health/Check", "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", "/"]
                .map(String::from),
        );
        for (file, service) in files.iter().flat_map(|file| file.service.iter().map(move |service| (file, service))) {
            if matches!(service.name(), "Accounts" | "Admin" | "Linking" | "Revocations") {
                paths.extend(
                    service.method.iter().map(|rpc| format!("/{}.{}/{}", file.package(), service.name(), rpc.name())),
                );
            }
        }
        assert!(paths.len() > 30);
        for path in &paths {
            for browser in [&browser, &browser.http2()] {
                assert_eq!(refusal_of(browser, post(path, &EMPTY_MESSAGE[..])).await, "CALLER_NOT_ALLOWED", "{path}");
            }
        }
        for path in ["/metrics", "/readyz", "/"] {
            assert_eq!(kindred_tests::http::get(&gateway.address, path).await.unwrap().0, 404);
        }

        // Without a proof, the node would run these as an operator.
        let account = raw(phone.account.as_bytes());
        let request_id = raw(site.users.request_id().as_bytes());
        let delete = DeleteRequest { account: account.clone(), request_id: request_id.clone(), ..Default::default() };
        assert_eq!(refusal(AccountClient::new(browser.service()).delete(delete).await), "CALLER_NOT_ALLOWED");
        let unlink =
            UnlinkRequest { account, request_id, session: raw(phone.session.as_bytes()), ..Default::default() };
        assert_eq!(refusal(SessionClient::new(browser.service()).unlink(unlink).await), "CALLER_NOT_ALLOWED");
        assert_eq!(site.operator.sessions(&phone.account, "").await.unwrap().sessions.len(), 1);

        let narrowed = site.gateway("--open-registration --allow-method Pairing,Account/GetCluster").await;
        get_cluster(&narrowed.browser()).await.unwrap();
        assert_eq!(refusal(narrowed.browser().list(&phone).await), "CALLER_NOT_ALLOWED");
    })
    .await;
}

/// The location that `phone` is shown for a ticket that `browser` opens, signing the location `test`.
async fn location(site: &Site, phone: &mut LinkedDevice, browser: &Browser) -> String {
    let ticket = site.users.open(&browser.client()).await.unwrap();
    let scanned = site.operator.scan(phone, &ticket.qr.reference, site.users.request_id()).await.unwrap();
    scanned.requester.unwrap().location
}

#[tokio::test]
async fn origins_and_forwarding_headers_are_believed_only_as_configured() {
    run_test(async {
        let site = Site::start().await;
        let flags = "--open-registration --allow-origin https://app.example --location-header x-city --trusted-proxy";
        let direct = site.gateway(&format!("{flags} 10.0.0.0/8")).await;
        let proxied = site.gateway(&format!("{flags} 10.0.0.0/8,127.0.0.1")).await;
        let mut phone = site.register("ann").await;
        let forwarded = direct.browser().with("x-forwarded-for", "198.51.100.9, 203.0.113.7, 10.1.2.3");
        let forwarded =
            forwarded.with("kindred-location-bin", &STANDARD.encode("Home")).with("forwarded", "for=192.0.2.1");
        assert_eq!(location(&site, &mut phone, &forwarded.with("x-city", "Paris")).await, "via 127.0.0.0/24");
        let forwarded = forwarded.at(&proxied.address);
        assert_eq!(location(&site, &mut phone, &forwarded).await, "via 203.0.113.0/24");
        let forwarded = proxied.browser().with("x-forwarded-for", "203.0.113.7, 10.1.2.3");
        assert_eq!(location(&site, &mut phone, &forwarded).await, "203.0.113.0/24");
        assert_eq!(location(&site, &mut phone, &forwarded.with("x-city", "São Paulo")).await, "São Paulo");

        let preflight = || Request::options(GET_CLUSTER).header("access-control-request-headers", "authorization,dpop");
        let preflight = || preflight().header("access-control-request-method", "POST").body(Body::empty()).unwrap();
        for origin in ["https://evil.example", "https://app.example.evil.example", "http://app.example", "null"] {
            for request in [preflight(), post(GET_CLUSTER, &EMPTY_MESSAGE[..])] {
                let response = send(&direct.browser().with("origin", origin), request).await;
                assert_eq!(response.status(), StatusCode::FORBIDDEN, "{origin}");
                assert!(!response.headers().contains_key("access-control-allow-origin"));
            }
        }
        get_cluster(&direct.browser().with("origin", &format!("http://{}", direct.address))).await.unwrap();
        get_cluster(&direct.browser().http2().with("origin", &format!("http://{}", direct.address))).await.unwrap();
        let listed = direct.browser().with("origin", "https://app.example");
        assert_eq!(send(&listed, preflight()).await.headers()["access-control-allow-headers"], "authorization,dpop");
        for path in [GET_CLUSTER, "/kindred.admin.v1.Admin/ListNodes"] {
            let response = send(&listed, post(path, &EMPTY_MESSAGE[..])).await;
            let headers = response.headers();
            assert!(headers["access-control-allow-origin"] == "https://app.example" && headers.contains_key("date"));
            let exposed = "date,dpop-nonce,kindred-nonce-bin,grpc-status,grpc-message,grpc-status-details-bin";
            assert_eq!(headers["access-control-expose-headers"], exposed);
        }
    })
    .await;
}

async fn assert_sizes_are_limited(gateway: &Gateway) {
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(&vec![0; 4 << 20]).unwrap();
    let bomb = frame(true, &gzip.finish().unwrap());
    let large = frame(false, &vec![0; 1 << 20]);
    for browser in [gateway.browser(), gateway.browser().http2()] {
        let chunks: Vec<_> = large.chunks(8_192).map(|chunk| Ok::<_, Status>(Frame::data(raw(chunk)))).collect();
        let chunked = post(GET_CLUSTER, "").map(|_| Body::new(StreamBody::new(futures::stream::iter(chunks))));
        for request in [post(GET_CLUSTER, large.clone()), chunked, post(APPROVE, frame(false, &vec![0; 200 << 10]))] {
            assert_eq!(refusal_of(&browser, request).await, "INVALID_REQUEST size");
        }
        // Only a method that carries an envelope takes a body of that size, and so gets to the check of its proof.
        let envelope = ApproveTicketRequest { envelope: vec![0; 64 << 10].into(), ..Default::default() };
        for (path, expected) in [(APPROVE, "CALLER_NOT_ALLOWED"), (GET_CLUSTER, "INVALID_REQUEST size")] {
            assert_eq!(refusal_of(&browser, post(path, frame(false, &envelope.encode_to_vec()))).await, expected);
        }
        assert_eq!(
            refusal_of(&browser.with("grpc-encoding", "gzip"), post(GET_CLUSTER, bomb.clone())).await,
            "INVALID_REQUEST size"
        );
        for malformed in [vec![], vec![0; 3], vec![0; 10], frame(true, b"x")] {
            assert_eq!(refusal_of(&browser, post(GET_CLUSTER, malformed)).await, "INVALID_REQUEST");
        }
    }
    let (head, body) =
        send_request(&gateway.address, "GET /", &format!("x-long: {}\r\n", "a".repeat(20_000))).await.unwrap();
    assert!(head.starts_with("HTTP/1.1 431") && body.contains("16384; the largest is `x-long`"), "{head}{body}");
}

/// Sends `bytes` and returns all that arrives until the gateway closes the connection.
async fn read_until_closed(gateway: &Gateway, bytes: &str) -> String {
    let mut stream = TcpStream::connect(&gateway.address).await.unwrap();
    let mut response = Vec::new();
    let _ = stream.write_all(bytes.as_bytes()).await;
    let _ = stream.read_to_end(&mut response).await;
    String::from_utf8_lossy(&response).into_owned()
}

#[tokio::test]
async fn sizes_connections_streams_and_rates_are_limited() {
    run_test(async {
        let site = Site::start().await;
        let phone = site.register("ann").await;
        let token = site.token(&phone).await;
        assert_sizes_are_limited(&site.gateway("--open-registration").await).await;

        for flags in ["--max-connections 2 --trusted-proxy 127.0.0.1", "--max-connections-per-address 2"] {
            let gateway = site.gateway(&format!("--open-registration --read-timeout 5m {flags}")).await;
            let held = (TcpStream::connect(&gateway.address).await, TcpStream::connect(&gateway.address).await);
            assert_eq!(read_until_closed(&gateway, "GET / HTTP/1.0\r\n\r\n").await, "", "{flags}");
            drop(held);
            gateway.wait_metric("kindred_gateway_connections", "", 0.0).await;
            get_cluster(&gateway.browser()).await.unwrap();
        }

        let flags = "--max-requests 2 --max-streams 2 --max-requests-per-address 1 --anonymous-writes-per-minute 1 \
             --requests-per-minute 3";
        let gateway = site.gateway(&format!("{OPEN_WITH_BEARER_TOKENS} --trusted-proxy 127.0.0.1 {flags}")).await;
        let [first, second, third] = ["192.0.2.1", "192.0.2.2", "192.0.2.3"]
            .map(|client| gateway.browser().with("x-forwarded-for", client).bearer(&token));
        let first_watch = first.watch(&phone, 1).await.unwrap();
        assert_eq!(refusal(second.watch(&phone, 1).await), "RATE_LIMITED device");
        let bob = site.register("bob").await;
        let cy = site.register("cy").await;
        let from = |client, token: String| gateway.browser().with("x-forwarded-for", client).bearer(&token);
        // Sessions behind one address have a watch each, and watches never hold back a call.
        let second_watch = from("192.0.2.1", site.token(&bob).await).http2().watch(&bob, 1).await.unwrap();
        assert_eq!(refusal(from("192.0.2.3", site.token(&cy).await).watch(&cy, 1).await), "OVERLOADED gateway");
        get_cluster(&first).await.unwrap();
        drop((first_watch, second_watch));
        gateway.wait_metric("kindred_gateway_requests", "", 0.0).await;
        let open =
            async || refusal(PairingClient::new(second.service()).open_ticket(OpenTicketRequest::default()).await);
        assert_eq!([open().await, open().await], ["CALLER_NOT_ALLOWED", "RATE_LIMITED address"]);
        let limited =
            wait_for("the rate limit", async || get_cluster(&third).await.err().ok_or_else(String::new)).await;
        assert!(kindred_wire::status::retry_after(&limited).is_some());
        assert_eq!(refusal(Err::<(), _>(limited)), "RATE_LIMITED address");
        // An unlink has its own allowance, so it reaches the check of its proof.
        let unlink = UnlinkRequest::default();
        assert_eq!(refusal(SessionClient::new(third.service()).unlink(unlink).await), "CALLER_NOT_ALLOWED");

        let slow_body =
            format!("POST {GET_CLUSTER} HTTP/1.1\r\ncontent-type: application/grpc-web\r\ncontent-length: 5\r\n\r\n");
        let gateway = site.gateway("--open-registration --read-timeout 1s").await;
        let slow = ["", "POST / HT", &slow_body].map(|sent| read_until_closed(&gateway, sent));
        let responses = futures::future::join_all(slow).await;
        assert!(responses[..2] == ["", ""] && responses[2].contains("grpc-status: 14"), "{responses:?}");
    })
    .await;
}

#[tokio::test]
async fn waiting_new_pairings_leave_room_for_approvals() {
    run_test(async {
        let site = Site::start().await;
        for (flag, expected) in [("requests", "OVERLOADED gateway"), ("requests-per-address", "RATE_LIMITED address")] {
            let gateway = site.gateway(&format!("--open-registration --max-{flag} 1")).await;
            let mut client = PairingClient::new(gateway.browser().service());
            site.node.freeze();
            let request = OpenTicketRequest { proof: Some(Default::default()), ..Default::default() };
            let request = post("/kindred.pairing.v1.Pairing/OpenTicket", frame(false, &request.encode_to_vec()));
            let _held = tokio::spawn(gateway.browser().send(request));
            gateway.wait_metric("kindred_gateway_requests", "", 1.0).await;
            assert_eq!(refusal(client.open_ticket(OpenTicketRequest::default()).await), expected);
            // The approval reaches the check of its proof.
            assert_eq!(refusal(client.approve_ticket(ApproveTicketRequest::default()).await), "CALLER_NOT_ALLOWED");
            site.node.thaw();
        }
    })
    .await;
}

#[tokio::test]
async fn returning_devices_are_paced_and_other_calls_are_not() {
    run_test(async {
        let site = Site::start().await;
        let phone = site.register("ann").await;
        let gateway = site.gateway("--open-registration --max-reconnects 1 --requests-per-minute 1000000").await;
        let browser = gateway.browser().session(&phone, &site.token(&phone).await);
        let refused = wait_for("a refusal", async || {
            let listings = futures::future::join_all((0..240).map(|_| browser.list(&phone)));
            let others = futures::future::join_all((0..100).map(|_| get_cluster(&browser)));
            let (listings, others) = tokio::join!(listings, others);
            assert!(others.iter().all(Result::is_ok) && listings.iter().any(Result::is_ok));
            listings.into_iter().find_map(Result::err).ok_or_else(String::new)
        })
        .await;
        assert!(kindred_wire::status::retry_after(&refused).is_some());
        assert_eq!(refusal(Err::<(), _>(refused)), "OVERLOADED gateway");
        browser.watch(&phone, 1).await.unwrap();
    })
    .await;
}

fn issue_certificate(site: &Site) -> rcgen::Certificate {
    let issued = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    std::fs::write(site.path("public.key"), issued.signing_key.serialize_pem()).unwrap();
    std::fs::write(site.path("public.pem"), format!("\u{feff}{}", issued.cert.pem().replace('\n', "\r\n"))).unwrap();
    issued.cert
}

#[tokio::test]
async fn every_protocol_works_with_and_without_tls() {
    run_test(async {
        let site = Site::start().await;
        let mut phone = site.register("ann").await;
        let certificate = issue_certificate(&site);
        let flags = "--max-requests-per-address 20000 --trusted-proxy 127.0.0.1";
        let plain = site.gateway(&format!("{OPEN_WITH_BEARER_TOKENS} {flags}")).await;
        let files = "--public-certificate public.pem --public-key public.key";
        let secure = site.gateway(&format!("{OPEN_WITH_BEARER_TOKENS} {files}")).await;
        let native = Client::connect(Arc::new(Tcp), std::slice::from_ref(&plain.address)).unwrap();
        assert_eq!(native.cluster().await.unwrap().0, site.users.cluster());

        let text = plain.browser().with("content-type", "application/grpc-web-text; charset=utf-8");
        let body =
            send(&text, post(GET_CLUSTER, STANDARD.encode(EMPTY_MESSAGE))).await.collect().await.unwrap().to_bytes();
        // Each frame is padded on its own.
        let body: Vec<u8> = body.chunks(4).flat_map(|group| STANDARD.decode(group).unwrap()).collect();
        assert_eq!(GetClusterReply::decode(&body[5..5 + usize::from(body[4])]).unwrap().regions, ["eu"]);
        assert!(body.ends_with(b"grpc-status:0\r\n"));

        let token = site.token(&phone).await;
        let browser = plain.browser().bearer(&token);
        let tls = browser.at(&secure.address);
        let mut watches = Vec::new();
        for browser in [browser.http2(), tls.trusting(&certificate), tls.http2().trusting(&certificate), browser] {
            watches.push(browser.watch(&phone, 1).await.unwrap());
        }
        // More streams than a node serves on one connection.
        for _ in 0..11 {
            let client = SessionClient::new(kindred_wire::net::channel(Arc::new(Tcp), &plain.address).unwrap());
            let watch = |_| {
                let mut request = tonic::Request::new(kindred_wire::pb::session::v1::WatchAccountRequest {
                    account: raw(phone.account.as_bytes()),
                    from_set_version: 1,
                    ..Default::default()
                });
                request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
                let mut client = client.clone();
                async move { client.watch_account(request).await.unwrap().into_inner() }
            };
            watches.extend(futures::future::join_all((0..100).map(watch)).await);
        }
        site.users.link(&mut phone, &native, &native).await.unwrap();
        for watch in &mut watches {
            while !format!("{:?}", watch.message().await.unwrap().unwrap()).contains("Change") {}
        }

        assert!(get_cluster(&secure.browser()).await.is_err(), "plain HTTP on the TLS port");
        std::fs::write(site.path("public.key"), rcgen::KeyPair::generate().unwrap().serialize_pem()).unwrap();
        secure.signal(Signal::HUP);
        secure.wait_logged("the previous ones stay in use").await;
        get_cluster(&secure.browser().trusting(&certificate)).await.unwrap();
        let renewed = secure.browser().trusting(&issue_certificate(&site));
        secure.signal(Signal::HUP);
        wait_for("the new certificate", async || get_cluster(&renewed).await.map_err(|error| error.to_string())).await;
    })
    .await;
}
