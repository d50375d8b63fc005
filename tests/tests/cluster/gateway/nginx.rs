//! NGINX in front of the sidecar, with the configuration from deploy/examples/nginx.conf.

use std::path::Path;
use std::process::Stdio;

use kindred_client::LinkedDevice;
use kindred_launcher::free_ports;
use kindred_tests::cluster::EXTRA_NODE;
use kindred_tests::http::send_request;
use kindred_tests::{Cluster, REGIONS, run_test};
use kindred_wire::token::Audience;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::dpop::{Holder, header, nonce};
use super::sidecar::{Sidecar, token};
use crate::support::{KillOnDrop, ctl, start_with_users, wait_for};

/// NGINX would derive a content type from this extension.
const INBOX: &str = "GET /inbox.html";
/// More than NGINX's default limit of 1 MiB.
const UPLOAD_BYTES: usize = 2 << 20;

struct Nginx {
    address: String,
    _child: KillOnDrop,
}

impl Nginx {
    fn start(dir: &Path, sidecar: &Sidecar, service: &str) -> Self {
        let address = format!("127.0.0.1:{}", free_ports(1).unwrap()[0]);
        let mut server = include_str!("../../../../deploy/examples/nginx.conf").to_owned();
        for (documented, here) in [
            ("127.0.0.1:7403", &*sidecar.checks),
            ("127.0.0.1:9000", service),
            ("listen 8080", &format!("listen {address}")),
        ] {
            assert!(server.contains(documented), "deploy/examples/nginx.conf has no {documented}");
            server = server.replace(documented, here);
        }
        std::fs::create_dir_all(dir).unwrap();
        let dir = dir.display();
        let temp_paths =
            ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|of| format!("{of}_temp_path {dir}/{of};\n"));
        let text = format!(
            "daemon off;\nmaster_process off;\npid {dir}/pid;\nevents {{}}\nhttp {{\naccess_log off;\n{}{server}}}\n",
            temp_paths.concat()
        );
        std::fs::write(format!("{dir}/nginx.conf"), text).unwrap();
        // scripts/setup installs NGINX here if the system has none.
        let fetched = format!("{}/.cache/kindred/nginx/usr/sbin/nginx", std::env::var("HOME").unwrap_or_default());
        let installed = ["/usr/sbin/nginx", &fetched].into_iter().find(|path| Path::new(path).exists());
        let mut command = std::process::Command::new(installed.unwrap_or("nginx"));
        command.args(["-e", "stderr", "-p", &dir.to_string(), "-c", "nginx.conf"]).stdin(Stdio::null());
        let child = command.spawn().expect("cannot start nginx; run `scripts/setup system`");
        Self { address, _child: KillOnDrop(child) }
    }

    /// The headers of `request`, with a new proof. The sidecar takes the same headers for a request to NGINX.
    fn signed(&self, holder: &Holder, request: &str, nonce: &str) -> String {
        let (method, path) = request.split_once(' ').unwrap();
        let credentials = holder.headers(method, &format!("http://{}{path}", self.address), Some(nonce));
        format!("{credentials}x-forwarded-host: {}\r\n", self.address)
    }

    async fn wait_for_status(&self, holder: &Holder, nonce: &str, expected: u16) -> (String, String) {
        wait_for(&format!("NGINX to return {expected}"), async || {
            let (head, body) = send_request(&self.address, INBOX, &self.signed(holder, INBOX, nonce)).await?;
            if head.starts_with(&format!("HTTP/1.1 {expected} ")) { Ok((head, body)) } else { Err(head + &body) }
        })
        .await
    }

    /// Asserts that NGINX rejects a request with this verdict, and with the sidecar's own status, headers and body.
    async fn assert_rejects(&self, sidecar: &Sidecar, headers: &str, verdict: &str) -> Value {
        let direct = rejection(send_request(&sidecar.checks, INBOX, headers).await.unwrap());
        let proxied = rejection(send_request(&self.address, INBOX, headers).await.unwrap());
        assert_eq!(proxied, direct);
        assert_eq!(proxied.1["verdict"], verdict);
        proxied.1
    }

    /// Asserts that the sidecar learns the original method and URL, and that its nonces reach the client.
    async fn assert_checks_proofs(&self, holder: &Holder) {
        let url = format!("http://{}/a%20b", self.address);
        let send = async |request: &str, headers: &str| send_request(&self.address, request, headers).await.unwrap().0;
        let head = send("DELETE /a%20b", &holder.headers("DELETE", &url, None)).await;
        assert!(head.starts_with("HTTP/1.1 401 ") && head.contains("DPoP error=\"use_dpop_nonce\""), "{head}");
        let signed = holder.headers("DELETE", &url, header(&head, "dpop-nonce"));
        let claimed = format!("{signed}x-forwarded-method: DELETE\r\nx-forwarded-uri: /a%20b\r\n");
        for (request, reason) in [("GET /a%20b", "DPOP_METHOD"), ("DELETE /other", "DPOP_URL")] {
            assert_eq!(header(&send(request, &claimed).await, "x-kindred-reason"), Some(reason));
        }
        let head = send("DELETE /a%20b?query", &signed).await;
        assert!(head.starts_with("HTTP/1.1 200 ") && header(&head, "dpop-nonce").is_some(), "{head}");
        assert_eq!(header(&send("DELETE /a%20b", &signed).await, "x-kindred-reason"), Some("DPOP_REPLAYED"));
        // A load balancer in front of NGINX has ended TLS.
        let secure = holder.headers("GET", &url.replace("http:", "https:"), header(&head, "dpop-nonce"));
        let head = send("GET /a%20b", &format!("{secure}x-forwarded-proto: https\r\n")).await;
        assert!(head.starts_with("HTTP/1.1 200 "), "{head}");
    }
}

/// Returns the status line and the headers that tell a client something, in a canonical form, and the JSON body.
fn rejection((head, body): (String, String)) -> (Vec<String>, Value) {
    let kept = ["http/", "x-kindred-", "www-authenticate", "content-type", "cache-control", "retry-after"];
    let head = head.to_lowercase().replace("temporarily ", "");
    let lines = head.lines().filter(|line| kept.iter().any(|prefix| line.starts_with(prefix)));
    let mut lines: Vec<_> = lines.map(str::to_owned).collect();
    lines.sort();
    (lines, serde_json::from_str(&body).unwrap_or_else(|_| panic!("not JSON: {head}\n{body}")))
}

/// Starts a backend that returns each request's head and the size of its body. Returns its address.
async fn start_backend() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let _ = echo(BufReader::new(stream)).await;
        }
    });
    address
}

async fn echo(mut stream: BufReader<TcpStream>) -> std::io::Result<()> {
    let mut head = String::new();
    while stream.read_line(&mut head).await? > "\r\n".len() {}
    let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
    let received = stream.read_exact(&mut vec![0; length.unwrap_or(0)]).await?;
    stream.write_all(format!("HTTP/1.0 200 OK\r\n\r\n{head}received {received} bytes").as_bytes()).await
}

/// Makes only this region's shard lose its quorum: gives two of its three votes to the region's nodes, and kills them.
async fn break_quorum_of_region(cluster: &mut Cluster, region: usize) {
    let map = cluster.shard_map();
    let names: Vec<_> = cluster.nodes.iter().map(|node| node.name.clone()).collect();
    let place = async |cluster: &Cluster, shard: u32, voters: String| {
        let args = ["shard", "move", &shard.to_string(), "--to", &voters];
        wait_for("the shard to move", async || ctl(cluster, &args).await.unwrap()).await;
    };
    for (shard, _) in map.shards() {
        place(cluster, shard.0, names.join(",")).await;
    }
    cluster.add(REGIONS[region], 0).unwrap();
    cluster.wait_serving().await.unwrap();
    place(cluster, map.regions[region].shards[0].0.0, format!("{},{EXTRA_NODE},{}", names[region], names[0])).await;
    for node in [region, names.len()] {
        cluster.nodes[node].kill();
    }
}

#[tokio::test]
async fn documented_nginx_config_passes_uploads_and_every_verdict() {
    run_test(async {
        let (mut cluster, client, users) = start_with_users().await;
        let mut phone = users.register(&client, "ann", REGIONS[1]).await.unwrap();
        let laptop = users.link(&mut phone, &client, &client).await.unwrap().companion;
        let tablet = users.link(&mut phone, &client, &client).await.unwrap().companion;
        let holder = async |linked: &LinkedDevice| Holder {
            device: linked.device.clone(),
            token: token(&client, &users, linked, Audience::Edge).await,
        };
        let as_phone = holder(&phone).await;
        let as_laptop = holder(&laptop).await;
        let as_tablet = holder(&tablet).await;
        let sidecar = Sidecar::start(&cluster, &cluster.root().join("edge"));
        sidecar.wait_ready().await;
        let nginx = Nginx::start(&cluster.root().join("nginx"), &sidecar, &start_backend().await);

        let current = nonce(&sidecar).await;
        let signed = |holder| nginx.signed(holder, INBOX, &current);
        nginx.wait_for_status(&as_laptop, &current, 200).await;
        let headers = format!("{}x-kindred-account: bob\r\n", nginx.signed(&as_laptop, "POST /upload", &current));
        // `send_request` ends the body with a line break.
        let upload = format!("{headers}content-length: {UPLOAD_BYTES}\r\n\r\n{}", "x".repeat(UPLOAD_BYTES - 2));
        let (head, echoed) = send_request(&nginx.address, "POST /upload", &upload).await.unwrap();
        assert!(echoed.contains(&format!("received {UPLOAD_BYTES} bytes")), "{head}{echoed}");
        assert!(echoed.contains("X-Kindred-Account: ann") && !echoed.contains("bob"), "{echoed}");
        assert!(echoed.contains(&laptop.session.to_string()), "{echoed}");
        nginx.assert_rejects(&sidecar, "", "NO_TOKEN").await;
        let bearer = format!("authorization: Bearer {}\r\n", as_laptop.token);
        nginx.assert_rejects(&sidecar, &bearer, "PROOF_INVALID").await;
        let garbled = Holder { device: laptop.device.clone(), token: format!("{}x", as_laptop.token) };
        nginx.assert_rejects(&sidecar, &signed(&garbled), "MALFORMED").await;

        nginx.assert_checks_proofs(&as_laptop).await;

        // Once the sidecar acknowledges the revocation, the very next request must be refused.
        let ended = client.unlink(&phone, &laptop.session, users.request_id()).await.unwrap();
        let applied = client.await_applied(ended.position.unwrap(), 1, 10_000).await.unwrap();
        assert_eq!((applied.reached, applied.watching), (true, 1), "{applied:?}");
        let refused = nginx.assert_rejects(&sidecar, &signed(&as_laptop), "SIGNED_OUT").await;
        assert_eq!([&refused["reason"], &refused["credentials"]], ["USER_UNLINKED_FROM_PRIMARY", "DISCARD"]);

        // An unlink becomes a suspension while the home shard has no quorum.
        break_quorum_of_region(&mut cluster, 1).await;
        let suspended = client.unlink(&phone, &tablet.session, users.request_id()).await.unwrap();
        assert!(suspended.suspension.is_some(), "{suspended:?}");
        nginx.wait_for_status(&as_tablet, &current, 403).await;
        nginx.assert_rejects(&sidecar, &signed(&as_tablet), "SUSPENDED").await;

        cluster.kill_all();
        nginx.wait_for_status(&as_phone, &current, 200).await;
        drop(sidecar);
        let outage = rejection(nginx.wait_for_status(&as_phone, &current, 503).await);
        // A sidecar that is down looks like one that cannot decide, and not like a sign-out.
        let stateless = Sidecar::start(&cluster, &cluster.root().join("nothing"));
        wait_for("the sidecar without state", async || send_request(&stateless.checks, INBOX, "").await).await;
        let headers = nginx.signed(&as_phone, INBOX, &nonce(&stateless).await);
        assert_eq!(outage, rejection(send_request(&stateless.checks, INBOX, &headers).await.unwrap()));
        assert_eq!([&outage.1["verdict"], &outage.1["credentials"]], ["UNDETERMINED", "KEEP"]);
    })
    .await;
}
