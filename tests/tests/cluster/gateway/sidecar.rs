//! Local token checks against a real cluster, by the client crate and by the `kindred edge` sidecar. Both accept live
//! sessions while every node is down, and reject only those that have ended.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;

use kindred_client::gateway::{CloseReason, Gateway, Options as GatewayOptions, Verdict};
use kindred_client::{Client, LinkedDevice, env};
use kindred_launcher::free_ports;
use kindred_tests::http::send_request;
use kindred_tests::{Cluster, REGIONS, TestUsers, WAIT_TIMEOUT, eventually, kindred, run_test};
use kindred_wire::convert::raw;
use kindred_wire::net::{Tcp, channel};
use kindred_wire::pb::session::v1::why_signed_out_reply::Answer as WhyAnswer;
use kindred_wire::pb::session::v1::why_signed_out_request::Which;
use kindred_wire::pb::session::v1::{EndReason, Level};
use kindred_wire::reason::Reason;
use kindred_wire::token::{Audience, TokenError};
use tonic::transport::Channel;
use tonic::{Code, Status};

use envoy::attribute_context::{HttpRequest, Request as Attributes};
use envoy::authorization_client::AuthorizationClient;
use envoy::check_response::HttpResponse;
use plain::Verdict as GrpcVerdict;
use plain::checks_client::ChecksClient;

use crate::support::{KillOnDrop, addresses, restart_all, start_with_users, wait_ready};

#[allow(clippy::all)]
pub mod envoy {
    tonic::include_proto!("envoy.service.auth.v3");
}
#[allow(clippy::all)]
pub mod plain {
    tonic::include_proto!("kindred.sidecar.v1");
}

const ALLOW_BEARER: &str = "--allow-bearer-tokens";

/// A `kindred edge` process.
pub struct Sidecar {
    pub checks: String,
    pub operations: String,
    pub oauth: String,
    grpc: String,
    pub child: KillOnDrop,
}

impl Sidecar {
    pub fn start(cluster: &Cluster, file: &Path) -> Self {
        Self::start_with(cluster, file, &[])
    }

    pub fn start_with(cluster: &Cluster, file: &Path, flags: &[&str]) -> Self {
        let nodes = addresses(cluster);
        let tls = cluster.tls_dir();
        let args = ["--address", nodes.as_str(), "--tls", tls.to_str().unwrap(), "--file", file.to_str().unwrap()];
        Self::spawn(&[&args[..], flags].concat())
    }

    pub fn spawn(args: &[&str]) -> Self {
        let ports = free_ports(4).unwrap();
        Self::spawn_at([0, 1, 2, 3].map(|index| format!("127.0.0.1:{}", ports[index])), args)
    }

    /// Sends SIGKILL, runs `meanwhile`, and starts another process at the same addresses.
    pub fn restart(self, args: &[&str], meanwhile: impl FnOnce()) -> Self {
        let Self { checks, operations, oauth, grpc, mut child } = self;
        child.0.kill().unwrap();
        child.0.wait().unwrap();
        meanwhile();
        Self::spawn_at([checks, operations, oauth, grpc], args)
    }

    fn spawn_at([checks, operations, oauth, grpc]: [String; 4], args: &[&str]) -> Self {
        let mut command = kindred().unwrap();
        command.args(["edge", "--lifeline", "--log", "warn", "--listen", &checks, "--listen-operations", &operations]);
        command.args(["--listen-oauth", &oauth, "--listen-grpc", &grpc]).args(args);
        let child = command.stdin(Stdio::piped()).spawn().unwrap();
        Self { checks, operations, oauth, grpc, child: KillOnDrop(child) }
    }

    pub fn terminate(&self) {
        // Use the shell builtin: slim images have no `kill` program.
        let sent = std::process::Command::new("sh").arg("-c").arg(format!("kill -TERM {}", self.child.0.id())).status();
        assert!(sent.unwrap().success());
    }

    pub fn channel(&self) -> Channel {
        channel(Arc::new(Tcp), &self.grpc).unwrap()
    }

    /// Sends an Envoy `ext_authz` check of a bearer token.
    pub async fn check_envoy(&self, token: &str) -> Result<(u32, BTreeMap<String, String>), Status> {
        let headers = BTreeMap::from([("authorization".to_owned(), format!("Bearer {token}"))]);
        self.check_envoy_request(HttpRequest { headers, ..HttpRequest::default() }).await
    }

    /// Returns the HTTP status that Envoy's client would get, and the headers for the client and for the upstream.
    pub async fn check_envoy_request(&self, http: HttpRequest) -> Result<(u32, BTreeMap<String, String>), Status> {
        let request = Some(Attributes { http: Some(http) });
        let request = envoy::CheckRequest { attributes: Some(envoy::AttributeContext { request }) };
        let reply = AuthorizationClient::new(self.channel()).check(request).await?.into_inner();
        let is_accepted = reply.status.unwrap().code == Code::Ok as i32;
        let (code, headers) = match reply.http_response.unwrap() {
            HttpResponse::OkResponse(accepted) => (200, [accepted.headers, accepted.response_headers_to_add].concat()),
            HttpResponse::DeniedResponse(denied) => (denied.status.unwrap().code, denied.headers),
        };
        assert_eq!(is_accepted, code == 200, "the gRPC status must match the HTTP response");
        assert!(headers.iter().all(|header| header.append == Some(false)), "headers replace the client's");
        let headers = headers.into_iter().filter_map(|header| header.header);
        Ok((u32::try_from(code).unwrap(), headers.map(|header| (header.key, header.value)).collect()))
    }

    /// Sends a plain gRPC check for a device that has proved possession of the key `holder`.
    pub async fn check_grpc(&self, token: &str, holder: &[u8]) -> Result<plain::CheckReply, Status> {
        let request = plain::CheckRequest { token: token.to_owned(), holder: raw(holder) };
        Ok(ChecksClient::new(self.channel()).check(request).await?.into_inner())
    }

    pub async fn wait_ready(&self) {
        wait_ready(&self.operations).await.unwrap();
    }

    /// Sends an HTTP check. Returns the status code, the verdict and the response head.
    async fn check_http(&self, token: &str) -> Result<(u16, String, String), String> {
        let header = format!("authorization: Bearer {token}\r\n");
        let (head, _) = send_request(&self.checks, "DELETE /whatever?a=b", &header).await?;
        let code = head.split(' ').nth(1).and_then(|code| code.parse().ok()).ok_or("missing status code")?;
        let verdict = head.lines().find_map(|line| line.strip_prefix("x-kindred-verdict: ")).unwrap_or_default();
        Ok((code, verdict.to_owned(), head.clone()))
    }

    async fn introspect(&self, token: &str) -> Result<String, String> {
        self.post_form("/introspect", token).await.map(|(_, body)| body)
    }

    async fn post_form(&self, path: &str, token: &str) -> Result<(String, String), String> {
        let form = format!("token={token}");
        let rest = format!("content-length: {}\r\n\r\n{form}", form.len());
        send_request(&self.oauth, &format!("POST {path}"), &rest).await
    }
}

pub async fn token(client: &Client, users: &TestUsers, member: &LinkedDevice, audience: Audience) -> String {
    let renewed = client.renew_token(member, audience, || 0, users.request_id()).await.unwrap();
    renewed.token.unwrap().jwt
}

#[tokio::test]
async fn gateways_survive_an_outage_and_apply_revocations() {
    run_test(async {
        let (mut cluster, client, users) = start_with_users().await;
        let mut phone = users.register(&client, "ann", REGIONS[1]).await.unwrap();
        let laptop = users.link(&mut phone, &client, &client).await.unwrap().companion;
        let phone_token = token(&client, &users, &phone, Audience::Edge).await;
        let laptop_token = token(&client, &users, &laptop, Audience::Edge).await;
        let jwt_only_token = token(&client, &users, &laptop, Audience::JwtOnly).await;
        let tablet = users.link(&mut phone, &client, &client).await.unwrap().companion;
        let tablet_token = token(&client, &users, &tablet, Audience::Edge).await;

        let gateway = Gateway::start(&client, &env::real(), GatewayOptions::default()).unwrap();
        let file = cluster.root().join("edge");
        let mut sidecar = Sidecar::start_with(&cluster, &file, &[ALLOW_BEARER]);
        gateway.ready().await;
        sidecar.wait_ready().await;
        let Verdict::Valid(session) = gateway.check(&laptop_token) else {
            panic!("{:?}", gateway.check(&laptop_token))
        };
        assert_eq!((&session.account, session.id), (&laptop.account, laptop.session));
        let (code, _, head) = sidecar.check_http(&laptop_token).await.unwrap();
        assert!(code == 200 && head.contains(&format!("x-kindred-session: {}", laptop.session)), "{head}");
        assert!(head.contains("x-kindred-account: ann"), "{head}");
        let reply = sidecar.introspect(&laptop_token).await.unwrap();
        assert!(reply.contains("\"active\":true") && reply.contains(&laptop.session.to_string()), "{reply}");
        let (code, headers) = sidecar.check_envoy(&laptop_token).await.unwrap();
        assert_eq!((code, headers["x-kindred-account"].as_str()), (200, "ann"), "{headers:?}");
        assert_eq!(headers["x-kindred-session"], laptop.session.to_string());
        let reply = sidecar.check_grpc(&laptop_token, laptop.device.key().as_bytes()).await.unwrap();
        assert_eq!((reply.verdict(), &reply.account[..]), (GrpcVerdict::Valid, &b"ann"[..]), "{reply:?}");
        assert_eq!(reply.session, laptop.session.as_bytes());
        let reply = sidecar.check_grpc(&laptop_token, &[7; 32]).await.unwrap();
        assert_eq!((reply.verdict(), reply.reason.as_str()), (GrpcVerdict::Malformed, "TOKEN_HOLDER"), "{reply:?}");
        assert_eq!(sidecar.check_grpc(&laptop_token, b"short").await.unwrap_err().code(), Code::InvalidArgument);
        assert_eq!(gateway.check(&jwt_only_token), Verdict::Malformed(TokenError::Audience));
        let (code, verdict, head) = sidecar.check_http(&format!("{laptop_token}x")).await.unwrap();
        assert!((code, verdict.as_str()) == (401, "MALFORMED") && head.contains("error=\"invalid_token\""), "{head}");

        // SIGTERM seals the state file. The next sidecar starts from it while all nodes are down.
        stop(&mut sidecar);
        client.unlink(&phone, &tablet.session, users.request_id()).await.unwrap();
        cluster.kill_all();
        let sidecar = Sidecar::start_with(&cluster, &file, &[ALLOW_BEARER]);
        sidecar.wait_ready().await;
        gateway.caught_up().await;
        for token in [&phone_token, &laptop_token] {
            assert!(matches!(gateway.check(token), Verdict::Valid(_)), "{:?}", gateway.check(token));
            assert_eq!(sidecar.check_http(token).await.unwrap().0, 200);
        }
        // A sidecar without state that has never reached a node returns UNDETERMINED on both gRPC interfaces.
        let stateless = Sidecar::start_with(&cluster, &cluster.root().join("nothing"), &[ALLOW_BEARER]);
        let undetermined = eventually("the sidecar without state", WAIT_TIMEOUT, async || {
            let reply = stateless.check_envoy(&laptop_token).await.map_err(|error| error.to_string())?;
            Ok((reply, stateless.check_grpc(&laptop_token, &[]).await.map_err(|error| error.to_string())?))
        });
        let ((code, headers), reply) = undetermined.await.unwrap();
        assert_eq!((code, headers["retry-after"].as_str()), (503, "1"), "{headers:?}");
        assert!(reply.verdict() == GrpcVerdict::Undetermined && reply.retry_after_ms > 0, "{reply:?}");
        let (head, body) = stateless.post_form("/introspect", &laptop_token).await.unwrap();
        assert!(head.starts_with("HTTP/1.1 503 ") && body.contains("\"temporarily_unavailable\""), "{head}{body}");
        drop(stateless);
        let unconfirmed = gateway.confirm(&laptop_token, Level::Linearizable).await;
        assert!(matches!(unconfirmed, Verdict::Undetermined { .. }), "{unconfirmed:?}");

        restart_all(&mut cluster).await;
        // A linearizable check is undetermined while leadership returns home.
        cluster.wait_home_leader(1).await.unwrap();
        client.unlink(&phone, &laptop.session, users.request_id()).await.unwrap();
        let applied = eventually("the revocation to reach the gateway", WAIT_TIMEOUT, async || {
            match gateway.check(&laptop_token) {
                Verdict::SignedOut(ended) => Ok(ended),
                other => Err(format!("{other:?}")),
            }
        });
        let ended = applied.await.unwrap();
        assert_eq!((ended.session, ended.reason), (laptop.session, EndReason::UserUnlinkedFromPrimary));
        let refused = eventually("the sidecar to refuse it", WAIT_TIMEOUT, async || {
            match sidecar.check_http(&laptop_token).await? {
                (401, verdict, head) if verdict == "SIGNED_OUT" => Ok(head),
                (.., head) => Err(head),
            }
        });
        assert!(refused.await.unwrap().contains("x-kindred-reason: USER_UNLINKED_FROM_PRIMARY"));
        let (_, verdict, _) = sidecar.check_http(&tablet_token).await.unwrap();
        assert_eq!(verdict, "SIGNED_OUT", "the feed resumes from the position in the state file");
        let (code, headers) = sidecar.check_envoy(&laptop_token).await.unwrap();
        assert_eq!((code, headers["x-kindred-verdict"].as_str()), (401, "SIGNED_OUT"), "{headers:?}");
        assert_eq!(headers["x-kindred-reason"], "USER_UNLINKED_FROM_PRIMARY");
        assert_eq!(sidecar.check_grpc(&laptop_token, &[]).await.unwrap().verdict(), GrpcVerdict::SignedOut);
        assert_eq!(sidecar.introspect(&laptop_token).await.unwrap(), "{\"active\":false}");
        assert!(matches!(gateway.check(&phone_token), Verdict::Valid(_)));
        assert!(matches!(gateway.confirm(&phone_token, Level::Linearizable).await, Verdict::Valid(_)));
        assert_eq!(sidecar.check_http(&phone_token).await.unwrap().0, 200);

        // A second gateway takes over the connection. The first is notified and cannot reclaim it automatically.
        let named = GatewayOptions { name: Some("west".into()), ..GatewayOptions::default() };
        let west = Gateway::start(&client, &env::real(), named).unwrap();
        west.ready().await;
        let mut here = gateway.connect(&phone_token, 0).await.unwrap();
        let there = west.connect(&phone_token, 0).await.unwrap();
        let CloseReason::Replaced { gateway: by, .. } = here.closed().await else {
            panic!("expected a takeover, not a sign-out")
        };
        assert_eq!((by.as_str(), there.number()), ("west", here.number() + 1));
        let refused = gateway.connect(&phone_token, here.number()).await.err().unwrap();
        assert_eq!(refused.reason(), Some(Reason::ConnectionReplaced));
        assert!(matches!(gateway.check(&phone_token), Verdict::Valid(_)), "the session is still valid");

        super::dpop::assert_copied_tokens_are_useless(&cluster, &client, &users, &sidecar).await;

        // RFC 7009: a token revokes only its own session. An invalid token revokes nothing and is not an error.
        let tablet = users.link(&mut phone, &client, &client).await.unwrap().companion;
        let tablet_token = token(&client, &users, &tablet, Audience::Edge).await;
        for (token, expected) in
            [(format!("{tablet_token}x"), 200), (tablet_token.clone(), 200), (phone_token.clone(), 400)]
        {
            let (head, body) = sidecar.post_form("/revoke", &token).await.unwrap();
            assert!(head.starts_with(&format!("HTTP/1.1 {expected} ")), "{head}{body}");
        }
        let why = client.why(&tablet.account, Which::Token(tablet_token), "").await.unwrap();
        let Some(WhyAnswer::Ended(tombstone)) = why.answer else { panic!("{why:?}") };
        assert_eq!(tombstone.reason(), EndReason::SelfLogout);
        assert_eq!(client.sessions(&phone.account, "").await.unwrap().sessions.len(), 1, "only the primary remains");
    })
    .await;
}

fn stop(sidecar: &mut Sidecar) {
    // `wait` closes the child's standard input, which would also stop it.
    let _lifeline = sidecar.child.0.stdin.take();
    sidecar.terminate();
    assert!(sidecar.child.0.wait().unwrap().success());
}
