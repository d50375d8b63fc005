//! What strangers can make a gateway and its node hold, and the settings that keep unused pages out of memory.

use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr};

use futures::future::join_all;
use kindred_client::{Client, LinkedDevice};
use kindred_core::model::Requester;
use kindred_process::open_files;
use kindred_tests::users::device_info;
use kindred_tests::{run_long_test, run_test};
use kindred_wire::pb::pairing::v1::WatchTicketRequest;
use kindred_wire::pb::pairing::v1::watch_ticket_request::Access;
use prost::Message as _;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpSocket, TcpStream};

use super::http_rules::frame;
use super::site::{Gateway, Site};

const ADDRESSES: u8 = 100;
/// An idle gateway, its budget, and the half by which a burst may exceed that.
const GATEWAY_MIB_MAX: u64 = 64 + 256 + 128;
const NODE_MIB_MAX: u64 = 250;

const APPROVE: &str = "/kindred.pairing.v1.Pairing/ApproveTicket";
const UNLINK: &str = "/kindred.session.v1.Session/Unlink";
const GET_NONCE: &str = "/kindred.session.v1.Nonces/GetNonce";
const GET_SUMMARY: &str = "/kindred.status.v1.Status/GetSummary";
const WATCH_TICKET: &str = "/kindred.pairing.v1.Pairing/WatchTicket";

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const STREAMS: u32 = 128;

fn http2_frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// The start of a connection whose streams have no window, so that it takes no response's body.
fn http2_start() -> Vec<u8> {
    [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &http2_frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0])].concat()
}

/// What one address sends. It reads nothing.
struct Stranger(Ipv4Addr);

impl Stranger {
    fn http1(&self, framing: &str, body: &[u8]) -> Vec<u8> {
        let headers = format!("content-type: application/grpc-web\r\nx-forwarded-for: {}\r\n{framing}", self.0);
        [format!("POST {APPROVE} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes(), body].concat()
    }

    /// A connection with all its streams. Without a `body`, their requests stay unfinished.
    fn http2(&self, path: &str, encoding: &str, body: Option<&[u8]>) -> Vec<u8> {
        let address = self.0.to_string();
        let target = [(":method", "POST"), (":scheme", "http"), (":path", path), (":authority", "localhost")];
        let others = [
            ("content-type", "application/grpc-web"),
            ("grpc-encoding", encoding),
            ("x-forwarded-for", address.as_str()),
        ];
        let literal = |(name, value): (&str, &str)| {
            [&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat()
        };
        let block: Vec<u8> = target.into_iter().chain(others).flat_map(literal).collect();
        let request = |stream| {
            let data = body.map(|body| http2_frame(DATA, END_STREAM, stream, body));
            [http2_frame(HEADERS, END_HEADERS, stream, &block), data.unwrap_or_default()].concat()
        };
        http2_start().into_iter().chain((0..STREAMS).flat_map(|number| request(2 * number + 1))).collect()
    }

    /// Each kind of excess: the bytes of a connection, and the number of such connections.
    fn excesses(&self, watch: &[u8]) -> [(Vec<u8>, usize); 7] {
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
        gzip.write_all(&[0; 128 << 10]).unwrap();
        let compressed = frame(true, &gzip.finish().unwrap());
        [
            (self.http1("content-length: 262144", &[0; 262_143]), 20),
            (self.http1("transfer-encoding: chunked", &b"1\r\nx\r\n".repeat(2_000)), 1),
            (self.http2(UNLINK, "identity", None), 2),
            (self.http2(APPROVE, "identity", None), 2),
            (self.http2(GET_SUMMARY, "identity", Some(&frame(false, &[]))), 1),
            (self.http2(GET_NONCE, "gzip", Some(&compressed)), usize::from(self.0.octets()[3] < 20)),
            (self.http2(WATCH_TICKET, "identity", Some(watch)), 2),
        ]
    }

    /// The gateway may close a connection at any time, which is no failure.
    async fn send(&self, from: Ipv4Addr, gateway: &Gateway, bytes: &[u8], connections: usize) -> Vec<TcpStream> {
        let mut held = Vec::new();
        for _ in 0..connections {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(SocketAddr::from((from, 0))).unwrap();
            let mut stream = socket.connect(gateway.address.parse().unwrap()).await.unwrap();
            let _ = stream.write_all(bytes).await;
            held.push(stream);
        }
        held
    }
}

fn strangers() -> impl Iterator<Item = Stranger> {
    (0..ADDRESSES).map(|number| Stranger(Ipv4Addr::new(127, 0, 1, number)))
}

fn peak_mib(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim_end_matches("kB").trim().parse::<u64>().unwrap() / 1024
}

async fn link_and_unlink(site: &Site, phone: &LinkedDevice, client: &Client) {
    let mut phone = phone.clone();
    let companion = site.users.link(&mut phone, client, client).await.unwrap().companion;
    client.unlink(&phone, &companion.session, site.users.request_id()).await.unwrap();
}

/// With `proxy`, all connections come from that address, and name their clients in a header.
async fn check_excesses(proxy: Option<Ipv4Addr>) {
    let mut sockets = 8_000;
    assert_eq!(open_files::fit(0, &mut [("connections", &mut sockets)]).unwrap(), None);
    let site = Site::start().await;
    // No timeout comes to the gateway's help.
    let gateway = site.gateway("--open-registration --read-timeout 5m --trusted-proxy 127.0.0.2").await;
    let client = gateway.browser().client();
    let requester = Requester { device: device_info("web"), location: String::new() };
    let opened = site.operator.open(&site.users.new_device(), &requester, site.users.request_id()).await.unwrap();
    let watch = WatchTicketRequest { ticket: opened.ticket, access: Some(Access::WatchSecret(opened.watch_secret)) };
    let watch = frame(false, &watch.encode_to_vec());
    let mut excesses: Vec<_> = strangers().map(|stranger| (stranger.excesses(&watch).to_vec(), stranger)).collect();
    if proxy.is_none() {
        // Each byte stands for a header of HPACK's static table.
        let open_header_block = [http2_start(), http2_frame(HEADERS, 0, 1, &[0x93; 800])].concat();
        excesses.iter_mut().for_each(|(kinds, _)| kinds.push((open_header_block.clone(), 30)));
    }
    let mut held = Vec::new();
    for kind in 0..excesses[0].0.len() {
        let phone = site.register(&format!("user-{kind}")).await;
        let flood = join_all(excesses.iter().map(|(kinds, stranger)| {
            let (bytes, connections) = &kinds[kind];
            stranger.send(proxy.unwrap_or(stranger.0), &gateway, bytes, *connections)
        }));
        held.push(tokio::join!(flood, link_and_unlink(&site, &phone, &client)).0);
        link_and_unlink(&site, &phone, &client).await;
        let peaks = [gateway.process.0.id(), site.node.pid().unwrap()].map(peak_mib);
        eprintln!("after excess {kind}, the gateway and the node have had {peaks:?} MiB");
        assert!(peaks[0] <= GATEWAY_MIB_MAX && peaks[1] <= NODE_MIB_MAX, "{peaks:?}");
    }
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
async fn a_hundred_addresses_cost_bounded_memory_and_stop_no_user() {
    run_long_test(2, check_excesses(None)).await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
async fn a_hundred_addresses_behind_a_proxy_cost_bounded_memory_and_stop_no_user() {
    run_long_test(2, check_excesses(Some(Ipv4Addr::new(127, 0, 0, 2)))).await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs all of 127.0.0.0/8")]
async fn idle_strangers_take_no_connection_from_a_device_or_a_newcomer() {
    run_test(async {
        let site = Site::start().await;
        let phone = site.register("ann").await;
        let gateway = site.gateway("--open-registration --read-timeout 5m --max-connections 500").await;
        let mut watch = gateway.browser().session(&phone, &site.token(&phone).await).watch(&phone, 1).await.unwrap();
        let strangers: Vec<_> = strangers().collect();
        let _held = join_all(strangers.iter().map(|stranger| stranger.send(stranger.0, &gateway, b"", 8))).await;
        link_and_unlink(&site, &phone, &gateway.browser().client()).await;
        while !format!("{:?}", watch.message().await.unwrap().unwrap()).contains("Change") {}
    })
    .await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
async fn a_gateway_takes_no_transparent_huge_pages() {
    run_test(async {
        let site = Site::start().await;
        let gateway = site.gateway("--open-registration").await;
        let status = std::fs::read_to_string(format!("/proc/{}/status", gateway.process.0.id())).unwrap();
        assert!(!status.contains("THP_enabled:\t1"), "{status}");
    })
    .await;
}
