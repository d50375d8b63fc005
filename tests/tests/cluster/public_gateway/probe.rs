//! `kindred probe` against real gateways.

use std::process::{Command, Stdio};
use std::sync::Arc;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::response::Response;
use http::StatusCode;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use kindred_core::id::AccountId;
use kindred_launcher::Signal;
use kindred_tests::http::{get, metric};
use kindred_tests::{kindred, run_test};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::Notify;

use super::ownership::{PROVIDER, SigningKey};
use super::site::{Gateway, Site, addresses};
use crate::support::{KillOnDrop, exit_and_json, wait_for};

const WEB: &str = "--allow-origin https://app.example";
const KEY: &str = "hunter2-0123456789abcdef0123456789abcdef";

async fn start() -> Site {
    let site = Site::start().await;
    save(&site, "key", KEY);
    site
}

/// Writes a file as Notepad does.
fn save(site: &Site, name: &str, text: &str) {
    std::fs::write(site.path("draft"), format!("\u{feff}{}\r\n", text.replace('\n', "\r\n"))).unwrap();
    std::fs::rename(site.path("draft"), site.path(name)).unwrap();
}

fn url(gateway: &Gateway) -> String {
    format!("http://{}", gateway.address)
}

fn command(site: &Site, url: &str, flags: &str) -> Command {
    let mut command = kindred().unwrap();
    command.args(["probe", "--url", url, "--origin=https://app.example", "--key-file=key", "--output=json"]);
    command.args(flags.split_whitespace()).current_dir(site.path(""));
    command
}

/// Runs a round. `expected` is `ok`, or the failed step and its reason. Returns the cause.
async fn check(command: Command, expected: &str) -> String {
    let output = tokio::process::Command::from(command).kill_on_drop(true).output().await.unwrap();
    let printed = format!("{output:?}");
    assert!(!printed.contains("hunter2") && !printed.contains("eyJ"), "a secret was printed: {printed}");
    let (code, report) = exit_and_json(&output);
    let [step, reason, cause] = ["step", "reason", "cause"].map(|key| report["failure"][key].as_str().unwrap_or(""));
    let found = if report["ok"] == Value::Bool(true) { "ok".to_owned() } else { format!("{step} {reason}") };
    assert_eq!((found.as_str(), code), (expected, i32::from(expected != "ok")), "{report}");
    cause.to_owned()
}

fn spawn(mut command: Command) -> KillOnDrop {
    KillOnDrop(command.arg("--lifeline").stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap())
}

async fn sessions(site: &Site) -> usize {
    site.operator.sessions(&AccountId::new(b"kindred-probe").unwrap(), "").await.unwrap().sessions.len()
}

/// Serves until the test's runtime ends.
async fn serve(address: &str, router: Router) {
    let listener = TcpListener::bind(address).await.unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let service = TowerToHyperService::new(router.clone());
            tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    });
}

/// A reverse proxy that removes the path's first segment, and misbehaves as that segment says.
fn proxy(gateway: &Gateway) -> Router {
    let upstream = gateway.browser();
    Router::new().fallback(move |mut request: Request| async move {
        let path = request.uri().path().to_owned();
        let (prefix, rest) = path[1..].split_once('/').unwrap();
        *request.uri_mut() = format!("/{rest}").parse().unwrap();
        let (mut head, body) = upstream.send(request.map(tonic::body::Body::new)).await.unwrap().into_parts();
        head.headers.remove(http::header::TRANSFER_ENCODING);
        let mut body = Body::new(body);
        match prefix {
            "buffering" => body = Body::from(to_bytes(body, usize::MAX).await.unwrap_or_default()),
            "cors" => _ = head.headers.append("access-control-allow-origin", "*".parse().unwrap()),
            _ => {}
        }
        Response::from_parts(head, body)
    })
}

#[tokio::test]
async fn rounds_pass_under_any_policy_and_leave_no_sessions_or_statistics() {
    run_test(async {
        let site = start().await;
        let gateway = site.gateway(&format!("--open-registration {WEB}")).await;
        let round = || check(command(&site, &url(&gateway), ""), "ok");
        tokio::join!(round(), round(), round());
        std::fs::write(site.path("key"), KEY).unwrap();
        round().await;

        let policy = "methods = ['code']\nstep_up = 'always'\ncompanions_max = 1";
        save(&site, "plan", &format!("[policy]\n{policy}\n[[stages]]\npercent = 50\nbake = '1s'\nmin_attempts = 0"));
        site.ctl("rollout start plan");
        wait_for("the policy", async || {
            let status = site.ctl("rollout status");
            (status["active"]["version"] == 1).then_some(()).ok_or_else(|| status.to_string())
        })
        .await;
        site.ctl("incident open --message slow");
        tokio::join!(round(), round());
        assert_eq!(sessions(&site).await, 1);

        let health = site.operator.health(300).await.unwrap();
        assert!(health.segments.is_empty() && health.approver_segments.is_empty(), "{health:?}");
        assert!(health.groups.is_empty() && health.sessions.is_empty() && health.sign_outs.is_empty(), "{health:?}");
    })
    .await;
}

#[tokio::test]
async fn misconfigured_gateways_and_proxies_are_named() {
    run_test(async {
        let site = start().await;
        let mistyped = site.gateway("--open-registration --allow-origin https://ap.example").await;
        assert!(check(command(&site, &url(&mistyped), ""), "link CORS").await.contains("--allow-origin"));

        let [front] = addresses();
        let gateway = site.gateway(&format!("--open-registration {WEB} --public-url http://{front}/link")).await;
        serve(&front, proxy(&gateway)).await;
        let through = |prefix: &str, flags: &str| command(&site, &format!("http://{front}/{prefix}/"), flags);
        check(through("link", &format!("--api-url {}/status", url(&gateway))), "ok").await;
        check(through("link", &format!("--api-url {}/no?key=hunter2", url(&gateway))), "api HTTP_STATUS").await;
        assert!(check(through("other", ""), "call PROOF_INVALID").await.contains("--public-url"));
        assert!(check(through("cors", ""), "link CORS").await.contains("once"));
        assert!(check(through("buffering", "--timeout 4s"), "link TIMEOUT").await.contains("stream"));
        assert_eq!(sessions(&site).await, 1);

        let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        save(&site, "ca", &issued.cert.pem());
        std::fs::write(site.path("public.pem"), issued.cert.pem()).unwrap();
        std::fs::write(site.path("public.key"), issued.signing_key.serialize_pem()).unwrap();
        let flags = format!("--open-registration {WEB} --public-certificate public.pem --public-key public.key");
        let secured = site.gateway(&flags).await;
        let https = format!("https://{}", secured.address);
        check(command(&site, &https, ""), "sign_in TLS").await;
        check(command(&site, &https, "--ca-file ca"), "ok").await;
    })
    .await;
}

#[tokio::test]
async fn each_kind_of_login_is_checked_and_a_real_user_is_left_alone() {
    run_test(async {
        let site = start().await;
        let provider = SigningKey::new("one");
        save(&site, "jwks", &provider.jwks());
        let gateway = site.gateway(&format!("{PROVIDER} --jwks jwks {WEB}")).await;
        let probe = |flags: &str| command(&site, &url(&gateway), flags);
        let jwt = provider.jwt(json!({ "sub": "kindred-probe" }));
        save(&site, "jwt", &jwt);
        check(probe("--login-file jwt"), "ok").await;
        check(probe("--login-command cat<jwt"), "ok").await;
        check(probe("--login-file key"), "sign_in LOGIN").await;
        let mut hanging = probe("--timeout 1s --login-command");
        hanging.arg("echo hunter2 >&2; sleep 60");
        check(hanging, "sign_in LOGIN").await;

        let [endpoint] = addresses();
        let issue = move |form: String| async move {
            match form == "grant_type=client_credentials&scope=link&client_id=p&client_secret=hunter2%26" {
                true => (StatusCode::OK, json!({ "access_token": jwt }).to_string()),
                false => (StatusCode::UNAUTHORIZED, json!({ "error": "invalid_client", "got": form }).to_string()),
            }
        };
        serve(&endpoint, Router::new().fallback(issue)).await;
        save(&site, "secret", "hunter2&");
        let oauth = format!("--oauth-token-url http://{endpoint} --oauth-client-id p --oauth-param scope=link");
        check(probe(&format!("{oauth} --oauth-client-secret-file secret")), "ok").await;
        let cause = check(probe(&format!("{oauth} --oauth-client-secret-file key")), "sign_in LOGIN").await;
        assert!(cause.contains("invalid_client"), "{cause}");

        save(&site, "jwt", &provider.jwt(json!({ "sub": "kindred-probe", "aud": "other" })));
        assert!(check(probe("--login-file jwt"), "sign_in PROOF_INVALID").await.contains("--jwt-audience"));

        // Ann's login neither takes her id before she registers, nor changes her account afterwards.
        save(&site, "jwt", &provider.jwt(json!({})));
        check(probe("--login-file jwt"), "sign_in CALLER_NOT_ALLOWED").await;
        let mut ann = site.register("ann").await;
        site.link(&mut ann).await;
        let before = site.operator.sessions(&ann.account, "").await.unwrap();
        check(probe("--login-file jwt --account ann"), "sign_in FOREIGN_ACCOUNT").await;
        assert_eq!(site.operator.sessions(&ann.account, "").await.unwrap(), before);
    })
    .await;
}

#[tokio::test]
async fn killed_probes_and_a_frozen_gateway_do_not_stop_later_rounds() {
    run_test(async {
        let site = start().await;
        let gateway = site.gateway(&format!("--open-registration {WEB}")).await;
        let [api, operations] = addresses();
        let called = Arc::new(Notify::new());
        let notify = called.clone();
        let hang = move || {
            notify.notify_one();
            std::future::pending::<()>()
        };
        serve(&api, Router::new().fallback(hang)).await;
        for _ in 0..4 {
            let _killed = spawn(command(&site, &url(&gateway), &format!("--api-url http://{api}")));
            called.notified().await;
        }
        assert_eq!(sessions(&site).await, 5);

        let flags = format!("--interval 1s --timeout 2s --listen-operations {operations}");
        let _probe = spawn(command(&site, &url(&gateway), &flags));
        let wait_failures = async |expected: std::ops::Range<f64>| {
            wait_for("the probe's result", async || {
                let found = metric(&get(&operations, "/metrics").await?.1, "kindred_probe_consecutive_failures", "");
                found.filter(|count| expected.contains(count)).ok_or_else(|| format!("{found:?}"))
            })
            .await
        };
        wait_failures(0.0..1.0).await;
        gateway.signal(Signal::STOP);
        wait_failures(2.0..f64::MAX).await;
        assert_eq!(get(&operations, "/readyz").await.unwrap().0, 200);
        gateway.signal(Signal::CONT);
        wait_failures(0.0..1.0).await;
    })
    .await;
}
