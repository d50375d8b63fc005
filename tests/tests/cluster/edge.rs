//! Local token checks against a real cluster, by the client crate and by the `kindred edge` sidecar. Both accept live
//! sessions while every node is down, and reject only those that have ended.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::Arc;

use kindred_cli::launcher::free_ports;
use kindred_client::gateway::{Gateway, Lost, Options as GatewayOptions, Verdict};
use kindred_client::{Client, Member, env};
use kindred_tests::http::{ask, get};
use kindred_tests::{Cluster, Options, People, REGIONS, SOON, eventually, kindred, story};
use kindred_wire::convert::raw;
use kindred_wire::net::{Tcp, channel};
use kindred_wire::pb::session::v1::why_signed_out_reply::Answer as WhyAnswer;
use kindred_wire::pb::session::v1::why_signed_out_request::Which;
use kindred_wire::pb::session::v1::{EndReason, Level};
use kindred_wire::reason::Reason;
use kindred_wire::token::{Audience, Problem};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tonic::transport::Channel;
use tonic::{Code, Status};

use envoy::attribute_context::{HttpRequest, Request as Attributes};
use envoy::authorization_client::AuthorizationClient;
use envoy::check_response::HttpResponse;
use plain::Verdict as GrpcVerdict;
use plain::checks_client::ChecksClient;

#[allow(missing_docs, clippy::all)]
mod envoy {
    tonic::include_proto!("envoy.service.auth.v3");
}
#[allow(missing_docs, clippy::all)]
mod plain {
    tonic::include_proto!("kindred.sidecar.v1");
}

/// A `kindred edge` process, killed on drop.
struct Sidecar {
    checks: String,
    operations: String,
    oauth: String,
    grpc: String,
    child: Child,
}

impl Sidecar {
    fn start(cluster: &Cluster, file: &Path) -> Self {
        let ports = free_ports(4).unwrap();
        let [checks, operations, oauth, grpc] = [0, 1, 2, 3].map(|at| format!("127.0.0.1:{}", ports[at]));
        let nodes: Vec<_> = cluster.nodes.iter().map(|node| node.gateway.as_str()).collect();
        let mut command = kindred().unwrap();
        command.args(["edge", "--lifeline", "--log", "warn", "--listen", &checks, "--listen-operations", &operations]);
        command.args(["--listen-oauth", &oauth, "--listen-grpc", &grpc]);
        command.args(["--address", &nodes.join(",")]).arg("--tls").arg(cluster.tls()).arg("--file").arg(file);
        let child = command.stdin(Stdio::piped()).spawn().unwrap();
        Self { checks, operations, oauth, grpc, child }
    }

    fn channel(&self) -> Channel {
        channel(Arc::new(Tcp), &self.grpc).unwrap()
    }

    /// Sends an Envoy `ext_authz` check. Returns the HTTP status that Envoy's client would get, and the headers.
    async fn tells_envoy(&self, token: &str) -> Result<(u32, BTreeMap<String, String>), Status> {
        let headers = BTreeMap::from([("authorization".to_owned(), format!("Bearer {token}"))]);
        let request = Some(Attributes { http: Some(HttpRequest { headers, header_map: None }) });
        let request = envoy::CheckRequest { attributes: Some(envoy::AttributeContext { request }) };
        let reply = AuthorizationClient::new(self.channel()).check(request).await?.into_inner();
        let is_let_in = reply.status.unwrap().code == Code::Ok as i32;
        let (code, headers) = match reply.http_response.unwrap() {
            HttpResponse::OkResponse(passes) => (200, passes.headers),
            HttpResponse::DeniedResponse(denied) => (denied.status.unwrap().code, denied.headers),
        };
        assert_eq!(is_let_in, code == 200, "the gRPC status must match the HTTP response");
        assert!(headers.iter().all(|header| header.append == Some(false)), "headers must replace those that the client sent");
        let headers = headers.into_iter().filter_map(|header| header.header);
        Ok((u32::try_from(code).unwrap(), headers.map(|header| (header.key, header.value)).collect()))
    }

    /// Sends a plain gRPC check for a device that has proved possession of the key `holder`.
    async fn tells(&self, token: &str, holder: &[u8]) -> Result<plain::CheckReply, Status> {
        let request = plain::CheckRequest { token: token.to_owned(), holder: raw(holder) };
        Ok(ChecksClient::new(self.channel()).check(request).await?.into_inner())
    }

    async fn ready(&self) {
        let ready =
            eventually("the sidecar to be ready", SOON, async || match get(&self.operations, "/readyz").await? {
                (200, _) => Ok(()),
                (_, why) => Err(why),
            });
        ready.await.unwrap();
    }

    /// Sends an HTTP check. Returns the status code, the verdict and the response head.
    async fn says(&self, token: &str) -> Result<(u16, String, String), String> {
        let header = format!("authorization: Bearer {token}\r\n");
        let (head, _) = ask(&self.checks, "DELETE /whatever?a=b", &header).await?;
        let code = head.split(' ').nth(1).and_then(|code| code.parse().ok()).ok_or("missing status code")?;
        let verdict = head.lines().find_map(|line| line.strip_prefix("x-kindred-verdict: ")).unwrap_or_default();
        Ok((code, verdict.to_owned(), head.clone()))
    }

    async fn introspects(&self, token: &str) -> Result<String, String> {
        self.posts("/introspect", token).await.map(|(_, body)| body)
    }

    /// Posts the token as a form. Returns the response head and body.
    async fn posts(&self, path: &str, token: &str) -> Result<(String, String), String> {
        let form = format!("token={token}");
        let rest = format!("content-length: {}\r\n\r\n{form}", form.len());
        ask(&self.oauth, &format!("POST {path}"), &rest).await
    }
}

impl Drop for Sidecar {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

async fn token(client: &Client, people: &People, member: &Member, audience: Audience) -> String {
    let renewed = client.renew_token(member, audience, || 0, people.request()).await.unwrap();
    renewed.token.unwrap().jwt
}

#[tokio::test]
async fn sessions_outlive_all_nodes_at_the_edge_and_an_unlink_gets_there() {
    story(async {
        let mut cluster = Cluster::start(Options::default()).await.unwrap();
        let client = cluster.client(&[0, 1, 2]).unwrap();
        let people = People::new(&client).await.unwrap();
        let mut phone = people.register(&client, "ann", REGIONS[1]).await.unwrap();
        let laptop = people.link(&mut phone, &client, &client).await.unwrap().member;
        let of_phone = token(&client, &people, &phone, Audience::Edge).await;
        let of_laptop = token(&client, &people, &laptop, Audience::Edge).await;
        let short = token(&client, &people, &laptop, Audience::JwtOnly).await;
        let tablet = people.link(&mut phone, &client, &client).await.unwrap().member;
        let of_tablet = token(&client, &people, &tablet, Audience::Edge).await;

        let gateway = Gateway::start(&client, &env::real(), GatewayOptions::default()).unwrap();
        let file = cluster.root().join("edge");
        let mut sidecar = Sidecar::start(&cluster, &file);
        gateway.ready().await;
        sidecar.ready().await;
        let Verdict::Valid(session) = gateway.check(&of_laptop) else { panic!("{:?}", gateway.check(&of_laptop)) };
        assert_eq!((&session.account, session.id), (&laptop.account, laptop.session));
        let (code, _, head) = sidecar.says(&of_laptop).await.unwrap();
        assert!(code == 200 && head.contains(&format!("x-kindred-session: {}", laptop.session)), "{head}");
        assert!(head.contains("x-kindred-account: ann"), "{head}");
        let told = sidecar.introspects(&of_laptop).await.unwrap();
        assert!(told.contains("\"active\":true") && told.contains(&laptop.session.to_string()), "{told}");
        let (code, headers) = sidecar.tells_envoy(&of_laptop).await.unwrap();
        assert_eq!((code, headers["x-kindred-account"].as_str()), (200, "ann"), "{headers:?}");
        assert_eq!(headers["x-kindred-session"], laptop.session.to_string());
        let told = sidecar.tells(&of_laptop, laptop.device.key().as_bytes()).await.unwrap();
        assert_eq!((told.verdict(), &told.account[..]), (GrpcVerdict::Valid, &b"ann"[..]), "{told:?}");
        assert_eq!(told.session, laptop.session.as_bytes());
        let told = sidecar.tells(&of_laptop, &[7; 32]).await.unwrap();
        assert_eq!((told.verdict(), told.reason.as_str()), (GrpcVerdict::Malformed, "TOKEN_HOLDER"), "{told:?}");
        assert_eq!(sidecar.tells(&of_laptop, b"short").await.unwrap_err().code(), Code::InvalidArgument);
        assert_eq!(gateway.check(&short), Verdict::Malformed(Problem::Audience));
        let (code, verdict, head) = sidecar.says(&format!("{of_laptop}x")).await.unwrap();
        assert!((code, verdict.as_str()) == (401, "MALFORMED") && head.contains("error=\"invalid_token\""), "{head}");

        // SIGTERM writes the state file. The next sidecar starts from it while all nodes are down.
        stop(&mut sidecar);
        client.unlink(&phone, &tablet.session, people.request()).await.unwrap();
        cluster.kill_all();
        let sidecar = Sidecar::start(&cluster, &file);
        sidecar.ready().await;
        for token in [&of_phone, &of_laptop] {
            assert!(matches!(gateway.check(token), Verdict::Valid(_)), "{:?}", gateway.check(token));
            assert_eq!(sidecar.says(token).await.unwrap().0, 200);
        }
        // A sidecar without state that has never reached a node returns UNDETERMINED on both gRPC interfaces.
        let blind = Sidecar::start(&cluster, &cluster.root().join("nothing"));
        let doubt = eventually("the sidecar without state", SOON, async || {
            let told = blind.tells_envoy(&of_laptop).await.map_err(|error| error.to_string())?;
            Ok((told, blind.tells(&of_laptop, &[]).await.map_err(|error| error.to_string())?))
        });
        let ((code, headers), told) = doubt.await.unwrap();
        assert_eq!((code, headers["retry-after"].as_str()), (503, "1"), "{headers:?}");
        assert!(told.verdict() == GrpcVerdict::Undetermined && told.retry_after_ms > 0, "{told:?}");
        drop(blind);
        let nobody = gateway.confirm(&of_laptop, Level::Linearizable).await;
        assert!(matches!(nobody, Verdict::Undetermined { .. }), "{nobody:?}");

        for node in &mut cluster.nodes {
            node.spawn().unwrap();
        }
        cluster.serves().await.unwrap();
        client.unlink(&phone, &laptop.session, people.request()).await.unwrap();
        let heard = eventually("the revocation to reach the gateway", SOON, async || match gateway.check(&of_laptop) {
            Verdict::SignedOut(ended) => Ok(ended),
            other => Err(format!("{other:?}")),
        });
        let ended = heard.await.unwrap();
        assert_eq!((ended.session, ended.reason), (laptop.session, EndReason::UserUnlinkedFromPrimary));
        let refused = eventually("the sidecar to refuse it", SOON, async || match sidecar.says(&of_laptop).await? {
            (401, verdict, head) if verdict == "SIGNED_OUT" => Ok(head),
            (.., head) => Err(head),
        });
        assert!(refused.await.unwrap().contains("x-kindred-reason: USER_UNLINKED_FROM_PRIMARY"));
        assert_eq!(sidecar.says(&of_tablet).await.unwrap().1, "SIGNED_OUT", "the feed resumes from the position in the state file");
        let (code, headers) = sidecar.tells_envoy(&of_laptop).await.unwrap();
        assert_eq!((code, headers["x-kindred-verdict"].as_str()), (401, "SIGNED_OUT"), "{headers:?}");
        assert_eq!(headers["x-kindred-reason"], "USER_UNLINKED_FROM_PRIMARY");
        assert_eq!(sidecar.tells(&of_laptop, &[]).await.unwrap().verdict(), GrpcVerdict::SignedOut);
        assert_eq!(sidecar.introspects(&of_laptop).await.unwrap(), "{\"active\":false}");
        assert!(matches!(gateway.check(&of_phone), Verdict::Valid(_)));
        assert!(matches!(gateway.confirm(&of_phone, Level::Linearizable).await, Verdict::Valid(_)));
        assert_eq!(sidecar.says(&of_phone).await.unwrap().0, 200);

        // A second gateway takes over the connection. The first is notified and cannot reclaim it automatically.
        let named = GatewayOptions { name: Some("west".into()), ..GatewayOptions::default() };
        let west = Gateway::start(&client, &env::real(), named).unwrap();
        west.ready().await;
        let mut here = gateway.connect(&of_phone, 0).await.unwrap();
        let there = west.connect(&of_phone, 0).await.unwrap();
        let Lost::Replaced { gateway: by, .. } = here.lost().await else { panic!("expected a takeover, not a sign-out") };
        assert_eq!((by.as_str(), there.number()), ("west", here.number() + 1));
        let refused = gateway.connect(&of_phone, here.number()).await.err().unwrap();
        assert_eq!(refused.reason(), Some(Reason::ConnectionReplaced));
        assert!(matches!(gateway.check(&of_phone), Verdict::Valid(_)), "the session is still valid");

        // RFC 7009: a token revokes only its own session. An invalid token revokes nothing and is not an error.
        let tablet = people.link(&mut phone, &client, &client).await.unwrap().member;
        let of_tablet = token(&client, &people, &tablet, Audience::Edge).await;
        for (token, expected) in [(format!("{of_tablet}x"), 200), (of_tablet.clone(), 200), (of_phone.clone(), 400)] {
            let (head, body) = sidecar.posts("/revoke", &token).await.unwrap();
            assert!(head.starts_with(&format!("HTTP/1.1 {expected} ")), "{head}{body}");
        }
        let why = client.why(&tablet.account, Which::Token(of_tablet), "").await.unwrap();
        let Some(WhyAnswer::Ended(tombstone)) = why.answer else { panic!("{why:?}") };
        assert_eq!(tombstone.reason(), EndReason::SelfLogout);
        assert_eq!(client.sessions(&phone.account, "").await.unwrap().sessions.len(), 1, "only the primary remains");
    })
    .await;
}

/// NGINX with the configuration from docs/how-to/integrate-a-gateway.md, killed on drop.
struct Nginx {
    address: String,
    child: Child,
}

impl Nginx {
    fn start(dir: &Path, sidecar: &Sidecar, service: &str) -> Self {
        let page = include_str!("../../../docs/how-to/integrate-a-gateway.md");
        let server = page.split("```nginx\n").nth(1).and_then(|rest| rest.split("```").next()).expect("the page has an nginx block");
        let address = format!("127.0.0.1:{}", free_ports(1).unwrap()[0]);
        let mut server = server.to_owned();
        for (written, here) in [
            ("127.0.0.1:7403", &*sidecar.checks),
            ("127.0.0.1:9000", service),
            ("listen 8080", &format!("listen {address}")),
        ] {
            assert!(server.contains(written), "docs/how-to/integrate-a-gateway.md has no {written}");
            server = server.replace(written, here);
        }
        std::fs::create_dir_all(dir).unwrap();
        let dir = dir.display();
        let own =
            ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|of| format!("{of}_temp_path {dir}/{of};\n"));
        let text = format!(
            "daemon off;\nmaster_process off;\npid {dir}/pid;\nevents {{}}\nhttp {{\naccess_log off;\n{}{server}}}\n",
            own.concat()
        );
        std::fs::write(format!("{dir}/nginx.conf"), text).unwrap();
        // scripts/setup installs NGINX here if the system has none.
        let fetched = format!("{}/.cache/kindred/nginx/usr/sbin/nginx", std::env::var("HOME").unwrap_or_default());
        let places = ["/usr/sbin/nginx", &fetched].into_iter().find(|path| Path::new(path).exists());
        let mut command = std::process::Command::new(places.unwrap_or("nginx"));
        command.args(["-e", "stderr", "-p", &dir.to_string(), "-c", "nginx.conf"]).stdin(Stdio::null());
        let child = command.spawn().expect("cannot start nginx; run `scripts/setup tests`");
        Self { address, child }
    }

    async fn asked(&self, token: &str) -> Result<String, String> {
        let header = format!("authorization: Bearer {token}\r\n");
        let (head, body) = ask(&self.address, "GET /inbox", &header).await?;
        Ok(head + &body)
    }

    /// Waits for a response with the expected status code and returns it.
    async fn answers(&self, token: &str, expected: &str) -> String {
        let what = format!("NGINX to return {expected}");
        let answer = eventually(&what, SOON, async || {
            let answer = self.asked(token).await?;
            if answer.starts_with(&format!("HTTP/1.1 {expected} ")) { Ok(answer) } else { Err(answer) }
        });
        answer.await.unwrap()
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Starts a backend that echoes each request, and returns its address.
async fn echo() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut head = vec![0; 4_096];
            let length = stream.read(&mut head).await.unwrap_or(0);
            let answer = format!("HTTP/1.0 200 OK\r\ncontent-length: {length}\r\n\r\n");
            let _ = stream.write_all(&[answer.as_bytes(), &head[..length]].concat()).await;
        }
    });
    address
}

#[tokio::test]
async fn nginx_as_documented_asks_the_sidecar_and_makes_no_sign_out_of_a_doubt() {
    story(async {
        let mut cluster = Cluster::start(Options::default()).await.unwrap();
        let client = cluster.client(&[0, 1, 2]).unwrap();
        let people = People::new(&client).await.unwrap();
        let mut phone = people.register(&client, "ann", REGIONS[1]).await.unwrap();
        let laptop = people.link(&mut phone, &client, &client).await.unwrap().member;
        let [of_phone, of_laptop] = [
            token(&client, &people, &phone, Audience::Edge).await,
            token(&client, &people, &laptop, Audience::Edge).await,
        ];
        let sidecar = Sidecar::start(&cluster, &cluster.root().join("edge"));
        sidecar.ready().await;
        let nginx = Nginx::start(&cluster.root().join("nginx"), &sidecar, &echo().await);

        let seen = nginx.answers(&of_laptop, "200").await;
        assert!(seen.contains("X-Kindred-Account: ann") && seen.contains(&laptop.session.to_string()), "{seen}");
        // Once the sidecar acknowledges the revocation, the very next request must be refused.
        let ended = client.unlink(&phone, &laptop.session, people.request()).await.unwrap();
        let heard = client.await_applied(ended.position.unwrap(), 1, 10_000).await.unwrap();
        assert_eq!((heard.reached, heard.watching), (true, 1), "{heard:?}");
        let refused = nginx.asked(&of_laptop).await.unwrap();
        assert!(refused.starts_with("HTTP/1.1 401 ") && refused.contains("\"verdict\":\"SIGNED_OUT\""), "{refused}");
        assert!(refused.contains("USER_UNLINKED_FROM_PRIMARY"), "{refused}");
        cluster.kill_all();
        nginx.answers(&of_phone, "200").await;
        drop(sidecar);
        assert!(nginx.answers(&of_phone, "503").await.contains("UNDETERMINED"), "a sidecar outage is not a sign-out");
    })
    .await;
}

/// Sends SIGTERM and asserts a clean exit.
fn stop(sidecar: &mut Sidecar) {
    // `wait` closes the child's standard input, which would also stop it.
    let _lifeline = sidecar.child.stdin.take();
    // Use the shell builtin: slim images have no `kill` program.
    let sent = std::process::Command::new("sh").arg("-c").arg(format!("kill -TERM {}", sidecar.child.id())).status();
    assert!(sent.unwrap().success());
    assert!(sidecar.child.wait().unwrap().success());
}
