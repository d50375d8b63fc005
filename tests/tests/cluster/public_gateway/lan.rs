//! `kindred dev --lan`, with a computer and a phone in network namespaces. Without root these tests fail instead of
//! being skipped.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;

use http::{Request, StatusCode};
use http_body_util::BodyExt as _;
use kindred_client::Qr;
use kindred_core::crypto::canonical::sha256;
use kindred_core::id::hex;
use kindred_core::model::Requester;
use kindred_tests::dev::DevCluster;
use kindred_tests::namespace::Namespace;
use kindred_tests::users::PendingTicket;
use kindred_tests::{TestUsers, binary, run_test};
use kindred_wire::pb::pairing::v1::NetworkMatch;
use rustix::process::{Pid, Signal, kill_process};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};
use tonic::body::Body;

use super::browser::Browser;
use crate::support::{json_output, temp_dir, wait_for};

const COMPUTER: &str = "192.168.77.10";
const LAN: &str = "192.168.77.10:7450";
const PHONE_URL: &str = "https://192.168.77.10:7450/phone";
const LOCAL_ORIGIN: &str = "http://localhost:7480";
const WARNING: &str = "Anyone on this network can register or take over any account";

struct Network {
    computer: Arc<Namespace>,
    phone: Arc<Namespace>,
}

impl Network {
    /// Besides the phone's network, the computer has a container bridge and a public address with the default route.
    async fn create() -> Self {
        let [computer, phone] = [(); 2].map(|()| Arc::new(Namespace::create().unwrap()));
        computer.join(&phone, "docker0", ["172.17.0.1/16", "172.17.0.2/16"]).unwrap();
        computer.join(&phone, "eth0", ["198.51.100.7/24", "198.51.100.1/24"]).unwrap();
        computer.join(&phone, "wlan0", ["192.168.77.10/24", "192.168.77.20/24"]).unwrap();
        computer.run("ip route add default via 198.51.100.1").unwrap();
        wait_for("the interfaces to run", async || {
            let links = computer.run("ip link").unwrap();
            if links.matches("state UP").count() == 3 { Ok(()) } else { Err(links) }
        })
        .await;
        Self { computer, phone }
    }

    fn kindred(&self) -> std::process::Command {
        self.computer.command(binary().unwrap())
    }

    /// Starts `kindred dev` and returns what it prints for a person.
    async fn start(&self, flags: &[&str]) -> (Child, String) {
        let mut command = Command::from(self.kindred());
        let mut child = command.arg("dev").args(flags).stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
        let mut stdout = BufReader::new(child.stdout.take().unwrap());
        let mut text = String::new();
        while !text.contains("Ctrl-C stops") {
            assert_ne!(stdout.read_line(&mut text).await.unwrap(), 0, "`kindred dev` exited early: {text}");
        }
        (child, text)
    }

    fn local_browser(&self) -> Browser {
        Browser::new("127.0.0.1:7480").inside(&self.computer).with("origin", LOCAL_ORIGIN)
    }

    /// Asserts that only `expected` is bound beyond loopback, and that the phone reaches no other port in use.
    async fn assert_exposed(&self, expected: &[&str]) {
        let table = self.computer.run("ss --no-header --numeric --listening --tcp --udp").unwrap();
        let bound = table.lines().map(|line| line.split_whitespace().nth(4).unwrap());
        let (local, exposed): (BTreeSet<_>, BTreeSet<_>) = bound.partition(|it| it.starts_with("127.0.0.1:"));
        assert_eq!(Vec::from_iter(exposed), expected, "{table}");
        // Five ports for each node, the public gateway and the console.
        assert!(local.len() >= 17, "{table}");
        for address in local {
            let address: SocketAddr = address.replace("127.0.0.1", COMPUTER).parse().unwrap();
            let refused = self.phone.connect(address).await.unwrap_err();
            assert_eq!(refused.kind(), ErrorKind::ConnectionRefused, "{address}");
        }
    }
}

/// Reads the QR code as a camera would see it on a dark terminal, where a character is twice as high as wide.
fn decode_qr(text: &str) -> String {
    const PIXELS: usize = 4;
    let rows: Vec<Vec<char>> =
        text.lines().filter(|line| line.starts_with(['█', '▀'])).map(|l| l.chars().collect()).collect();
    let is_dark = |x: usize, y: usize| {
        let lit_half = if (y / PIXELS).is_multiple_of(2) { '▀' } else { '▄' };
        !['█', lit_half].contains(&rows[y / PIXELS / 2][x / PIXELS])
    };
    let side = rows[0].len() * PIXELS;
    let mut image = rqrr::PreparedImage::prepare_from_bitmap(side, side, is_dark);
    let codes = image.detect_grids();
    codes[0].decode().unwrap().1
}

/// The rest of the printed line that starts with `label`.
fn printed<'a>(text: &'a str, label: &str) -> &'a str {
    text.lines().find_map(|line| line.trim().strip_prefix(label)).expect(label).trim()
}

async fn fetch(browser: &Browser, method: &str, path: &str, body: &str) -> (StatusCode, String) {
    let request = Request::builder().method(method).uri(path).body(Body::new(body.to_owned())).unwrap();
    let (head, body) = browser.clone().send(request).await.unwrap().into_parts();
    (head.status, String::from_utf8(body.collect().await.unwrap().to_bytes().into()).unwrap())
}

/// Opens a ticket, and returns it with the text of its QR code.
async fn open(browser: &Browser, users: &TestUsers) -> (PendingTicket, String) {
    let device = users.new_device();
    let text = browser.client().open(&device, &Requester::default(), users.request_id()).await.unwrap().qr_payload;
    (PendingTicket { device, qr: Qr::parse(&text).unwrap() }, text)
}

async fn link_from_phone(phone: &Browser, local: &Browser, users: &TestUsers) {
    let client = phone.client();
    let mut primary = users.register(&client, "alice", "").await.unwrap();
    let (pending, link) = open(local, users).await;
    assert!(link.starts_with(&format!("{PHONE_URL}#kindred://link/1?")), "{link}");
    let context = client.scan_payload(&mut primary, &link, users.request_id()).await.unwrap().context.unwrap();
    assert_eq!((context.network(), &*context.origin), (NetworkMatch::Same, LOCAL_ORIGIN));
    let receipt = client.approve(&primary, &pending.approve().unwrap(), users.request_id()).await.unwrap();
    assert_eq!(receipt.sessions_before, [primary.session]);

    let blob = "/dev/relay/0123456789abcdef";
    assert_eq!(fetch(phone, "PUT", blob, "history").await.0, StatusCode::NO_CONTENT);
    assert_eq!(fetch(local, "GET", blob, "").await, (StatusCode::OK, "history".to_owned()));
}

/// `kindred phone` takes a link, also with a percent-encoded fragment, and shows the request's context.
async fn link_from_cli(network: &Network, data: &Path, users: &TestUsers) {
    let phone = |args: &[&str]| {
        let mut command = network.kindred();
        command.current_dir(data).env("KINDRED_TLS", "tls").arg("phone").args(args).output().unwrap()
    };
    json_output(&phone(&["register", "bob", "--output", "json"]));
    let (_, link) = open(&network.local_browser(), users).await;
    let scanned = json_output(&phone(&["scan", &link, "--output", "json"]));
    let expected =
        json!({ "network": "unknown", "place": "", "approver_place": "", "origin": LOCAL_ORIGIN, "mismatch": false });
    assert_eq!(scanned["context"], expected);

    let (_, link) = open(&network.local_browser(), users).await;
    let encoded = link.replace("kindred://link/1?", "kindred%3A%2F%2Flink%2F1%3F").replace('&', "%26");
    let paired = phone(&["pair", "--yes", &encoded]);
    assert!(paired.status.success(), "{paired:?}");
    assert_eq!(printed(&String::from_utf8_lossy(&paired.stdout), "web origin"), LOCAL_ORIGIN);
}

#[tokio::test]
async fn a_phone_links_a_browser_and_reaches_only_the_gateway() {
    run_test(async {
        let network = Network::create().await;
        let dir = temp_dir();
        let flags = ["--lan", "--data", dir.path().to_str().unwrap()];
        let (mut dev, text) = network.start(&[&flags[..], &["--lan-port", "7450"]].concat()).await;
        assert!(text.contains(WARNING), "{text}");
        assert_eq!(decode_qr(&text), PHONE_URL);
        let file = printed(&text, "certificate");
        let fingerprint = printed(&text, "SHA-256");
        let certificate = CertificateDer::from_pem_file(file).unwrap();
        assert_eq!(fingerprint.replace(':', "").to_lowercase(), hex(&sha256(&[&certificate[..]]).0));

        let phone = Browser::new(LAN).inside(&network.phone).trusting_for(COMPUTER, &certificate);
        let phone = phone.with("origin", &format!("https://{LAN}"));
        let local = network.local_browser();
        let (status, page) = fetch(&phone, "GET", "/phone", "").await;
        assert!(status == StatusCode::OK && page.contains("<script"), "{status} {page}");
        let users = TestUsers::new(&phone.client()).await.unwrap();
        link_from_phone(&phone, &local, &users).await;
        link_from_cli(&network, dir.path(), &users).await;
        network.assert_exposed(&[LAN]).await;
        kill_process(Pid::from_raw(dev.id().unwrap().cast_signed()).unwrap(), Signal::TERM).unwrap();
        assert!(dev.wait().await.unwrap().success());

        // After a restart the phone finds the same origin and certificate.
        let mut kindred = network.kindred();
        let log = dir.path().join("stderr");
        kindred.stderr(File::create(&log).unwrap());
        let dev = DevCluster::start_as(kindred, &flags).await.unwrap();
        let expected = json!({
            "url": format!("https://{LAN}"), "phone_url": PHONE_URL, "address": COMPUTER, "interface": "wlan0",
            "certificate": file, "certificate_sha256": fingerprint,
        });
        assert_eq!(dev.info["lan"], expected);
        assert!(std::fs::read_to_string(log).unwrap().contains(WARNING));
        assert_eq!(fetch(&phone, "GET", "/phone", "").await.0, StatusCode::OK);
        dev.stop().await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn without_the_flag_nothing_leaves_loopback() {
    run_test(async {
        let network = Network::create().await;
        let flags = ["--link-url", "https://link.example.com/link"];
        let dev = DevCluster::start_as(network.kindred(), &flags).await.unwrap();
        assert!(dev.info.get("lan").is_none(), "{}", dev.info);
        network.assert_exposed(&[]).await;

        let local = network.local_browser();
        let (_, link) = open(&local, &TestUsers::new(&local.client()).await.unwrap()).await;
        assert!(link.starts_with("https://link.example.com/link#kindred://link/1?"), "{link}");
        dev.stop().await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn unsuitable_addresses_are_refused() {
    let network = Network::create().await;
    let assert_refused = async |flags: &[&str], expected: &str| {
        let mut command = Command::from(network.kindred());
        let output = run_test(command.arg("dev").args(flags).kill_on_drop(true).output()).await.unwrap();
        assert_eq!(output.status.code(), Some(2), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(expected), "{output:?}");
    };
    assert_refused(&["--lan", "0.0.0.0"], "the certificate needs one address").await;
    assert_refused(&["--lan", "192.168.77.20"], "192.168.77.10 (wlan0)").await;
    network.computer.run("ip link set wlan0 down").unwrap();
    assert_refused(&["--lan"], "out of 172.17.0.1 (docker0), 198.51.100.7 (eth0)").await;
    for interface in ["docker0", "eth0"] {
        network.computer.run(&format!("ip link delete {interface}")).unwrap();
    }
    assert_refused(&["--lan"], "connect this machine to the phone's network").await;
}
