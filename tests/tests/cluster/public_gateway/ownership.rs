//! Only an account's owner may register or recover it.

use std::process::Stdio;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header, get_current_timestamp};
use kindred_client::{Error, Operator};
use kindred_core::id::AccountId;
use kindred_tests::run_test;
use kindred_tests::users::device_info;
use kindred_wire::convert::{self, raw};
use kindred_wire::net::Io;
use kindred_wire::pb::account::v1::RegisterRequest;
use kindred_wire::pb::account::v1::account_client::AccountClient;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

use super::browser::{Browser, refusal};
use super::site::{Site, addresses};

pub(super) const PROVIDER: &str = "--jwt-issuer https://login.example --jwt-audience ios,kindred";
pub(super) const INVALID: &str = "PROOF_INVALID owner_token";

pub(super) struct SigningKey {
    header: Header,
    key: EncodingKey,
}

impl SigningKey {
    pub(super) fn new(id: &str) -> Self {
        let key = EncodingKey::from_ec_der(&rcgen::KeyPair::generate().unwrap().serialize_der());
        let mut header = Header::new(Algorithm::ES256);
        header.kid = Some(id.to_owned());
        Self { header, key }
    }

    pub(super) fn jwks(&self) -> String {
        let mut jwk = Jwk::from_encoding_key(&self.key, self.header.alg).unwrap();
        jwk.common.key_id.clone_from(&self.header.kid);
        json!({ "keys": [jwk] }).to_string()
    }

    /// A valid JWT for `ann`, after `changes` have replaced claims or, with `null`, removed them.
    pub(super) fn jwt(&self, changes: Value) -> String {
        let now = get_current_timestamp();
        let claims =
            json!({ "iss": "https://login.example", "aud": "kindred", "sub": "ann", "iat": now, "exp": now + 600 });
        let mut claims = claims.as_object().unwrap().clone();
        claims.extend(changes.as_object().unwrap().clone());
        claims.retain(|_, value| !value.is_null());
        jsonwebtoken::encode(&self.header, &claims, &self.key).unwrap()
    }
}

/// Serves the returned document on loopback, until the test's runtime ends.
async fn serve_jwks(document: String) -> (String, Arc<Mutex<String>>) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/jwks", listener.local_addr().unwrap());
    let document = Arc::new(Mutex::new(document));
    let served = document.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            respond(stream, &served).await;
        }
    });
    (url, document)
}

/// Like [`serve_jwks`], over HTTPS. Returns the URL and the self-signed certificate.
async fn serve_jwks_over_tls(document: String) -> (String, String) {
    let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let config = rustls::ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![issued.cert.der().clone()], issued.signing_key.serialize_der().try_into().unwrap());
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config.unwrap()));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}/jwks", listener.local_addr().unwrap());
    let document = Mutex::new(document);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if let Ok(stream) = acceptor.accept(stream).await {
                respond(stream, &document).await;
            }
        }
    });
    (url, issued.cert.pem())
}

async fn respond(mut stream: impl Io, document: &Mutex<String>) {
    let mut lines = BufReader::new(&mut stream).lines();
    while lines.next_line().await.is_ok_and(|line| line.is_some_and(|line| !line.is_empty())) {}
    let response = format!("HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{}", document.lock());
    let _ = stream.write_all(response.as_bytes()).await;
    let _ = stream.shutdown().await;
}

pub(super) fn id(account: &str) -> AccountId {
    AccountId::new(account.as_bytes()).unwrap()
}

/// Registers `account`, and asks for a home region that does not exist.
pub(super) async fn register(site: &Site, browser: &Browser, account: &str) -> Result<String, Error> {
    let device = site.users.new_device();
    let request = site.users.request_id();
    let (linked, _) = browser.client().register(&device, &id(account), &device_info("phone"), "mars", request).await?;
    Ok(linked.home_region)
}

pub(super) async fn recover(site: &Site, browser: &Browser, account: &str) -> Result<(), Error> {
    let device = site.users.new_device();
    let request = site.users.request_id();
    browser.client().start_recovery(&device, &id(account), &device_info("phone"), false, request).await.map(drop)
}

/// Sends a Register with the accounts of the request and of its proof as given, without retries.
async fn register_once(site: &Site, browser: &Browser, account: &str, signed: &str) -> String {
    let device = site.users.new_device();
    let info = device_info("phone");
    let request = RegisterRequest {
        proof: Some(device.sign_register(site.users.request_id(), &id(signed), &info)),
        account: raw(account.as_bytes()),
        device_key: raw(device.key().as_bytes()),
        device: Some(convert::device(&info)),
        home_region: String::new(),
    };
    refusal(AccountClient::new(browser.service()).register(request).await)
}

fn invalid_jwts(key: &SigningKey) -> Vec<(&'static str, String)> {
    let now = get_current_timestamp();
    let good = key.jwt(json!({}));
    let mut header = key.header.clone();
    header.alg = Algorithm::HS256;
    let symmetric = SigningKey { header, key: EncodingKey::from_secret(key.jwks().as_bytes()).unwrap() };
    let none = URL_SAFE_NO_PAD.encode(r#"{"alg":"none","kid":"first"}"#);
    let typed = |name: &str| {
        let mut header = key.header.clone();
        header.typ = Some(name.to_owned());
        SigningKey { header, key: key.key.clone() }.jwt(json!({}))
    };
    vec![
        ("logout token", typed("logout+jwt")),
        ("security event", typed("application/SecEvent+JWT")),
        ("untyped logout token", key.jwt(json!({ "events": {} }))),
        ("refresh token", key.jwt(json!({ "typ": "Refresh" }))),
        ("key-bound", key.jwt(json!({ "cnf": { "jkt": "A" } }))),
        ("expired", key.jwt(json!({ "exp": now - 3_600 }))),
        ("just expired", key.jwt(json!({ "exp": now - 1 }))),
        ("no expiry", key.jwt(json!({ "exp": null }))),
        ("not valid yet", key.jwt(json!({ "nbf": now + 500 }))),
        ("foreign audience", key.jwt(json!({ "aud": "other" }))),
        ("no audience", key.jwt(json!({ "aud": null }))),
        ("foreign issuer", key.jwt(json!({ "iss": "https://other.example" }))),
        ("several issuers", key.jwt(json!({ "iss": ["https://login.example", "https://other.example"] }))),
        ("no issuer", key.jwt(json!({ "iss": null }))),
        ("no subject", key.jwt(json!({ "sub": null }))),
        ("alg none", format!("{none}.{}.", good.split('.').nth(1).unwrap())),
        ("HS256", symmetric.jwt(json!({}))),
        ("another key with the same id", SigningKey::new("first").jwt(json!({}))),
        ("not a JWT", "ann".to_owned()),
    ]
}

#[tokio::test]
async fn register_and_recovery_need_the_owners_jwt() {
    run_test(async {
        let site = Site::start().await;
        let key = SigningKey::new("first");
        let (url, jwks) = serve_jwks(key.jwks()).await;
        let gateway = site.gateway(&format!("{PROVIDER} --jwks {url}")).await;
        gateway.wait_metric("kindred_gateway_jwks_loads_total", r#"outcome="ok""#, 1.0).await;
        let browser = gateway.browser();
        let good = key.jwt(json!({ "aud": ["other", "kindred"], "auth_time": get_current_timestamp() }));
        assert_eq!(refusal(register(&site, &browser, "ann").await), INVALID);
        for (what, jwt) in invalid_jwts(&key) {
            assert_eq!(refusal(register(&site, &browser.bearer(&jwt), "ann").await), INVALID, "{what}");
        }
        for (account, signed) in [("bob", "bob"), ("ann", "bob"), ("bob", "ann")] {
            assert_eq!(
                register_once(&site, &browser.bearer(&good), account, signed).await,
                "CALLER_NOT_ALLOWED account"
            );
        }
        assert_eq!(refusal(site.operator.account(&id("ann"), "").await), "ACCOUNT_NOT_FOUND");
        assert_eq!(register(&site, &browser.bearer(&good), "ann").await.unwrap(), "eu");

        let now = get_current_timestamp();
        assert_eq!(refusal(recover(&site, &browser, "ann").await), INVALID);
        for issued in [json!(now - 301), json!(now + 500), Value::Null] {
            assert_eq!(
                refusal(recover(&site, &browser.bearer(&key.jwt(json!({ "iat": issued }))), "ann").await),
                INVALID
            );
        }
        let refreshed = browser.bearer(&key.jwt(json!({ "auth_time": now - 86_400 })));
        assert_eq!(refusal(recover(&site, &refreshed, "ann").await), INVALID);
        let bob = browser.bearer(&key.jwt(json!({ "sub": "bob", "aud": "ios", "iat": now - 301, "auth_time": 1 })));
        register(&site, &bob, "bob").await.unwrap();
        assert_eq!(refusal(recover(&site, &browser.bearer(&good), "bob").await), "CALLER_NOT_ALLOWED account");
        recover(&site, &browser.bearer(&good), "ann").await.unwrap();
        assert!(site.operator.sessions(&id("ann"), "").await.unwrap().recovery.is_some());

        let ann = id("ann");
        let old_login = browser.bearer(&key.jwt(json!({ "auth_time": now - 2 })));
        let operator = Operator { client: &site.operator, account: &ann, request: site.users.request_id() };
        operator.sign_out_primary(true).await.unwrap();
        let refused = recover(&site, &old_login, "ann").await;
        assert!(refused.as_ref().is_err_and(|error| error.to_string().contains("access was revoked")), "{refused:?}");
        assert_eq!(refusal(refused), INVALID);
        recover(&site, &browser.bearer(&key.jwt(json!({}))), "ann").await.unwrap();
        Operator { account: &id("cy"), ..operator }.revoke_access(true).await.unwrap();
        let old_login = browser.bearer(&key.jwt(json!({ "sub": "cy", "auth_time": now - 60 })));
        assert_eq!(refusal(register(&site, &old_login, "cy").await), INVALID);

        // An unknown key causes a reload, which also drops the key that the provider has withdrawn.
        let next = SigningKey::new("second");
        *jwks.lock() = next.jwks();
        register(&site, &browser.bearer(&next.jwt(json!({ "sub": "cy" }))), "cy").await.unwrap();
        assert_eq!(refusal(register(&site, &browser.bearer(&good), "ann").await), INVALID);
        assert!(!gateway.log().contains("eyJ"), "a JWT was logged");
    })
    .await;
}

#[tokio::test]
async fn ownership_must_be_configured_and_fails_closed() {
    run_test(async {
        let site = Site::start().await;
        let key = SigningKey::new("first");
        for (flags, hint) in [
            (String::new(), "--open-registration"),
            ("--open-registration --jwt-name-claim name".to_owned(), "needs a JWT"),
            (PROVIDER.to_owned(), "--jwks"),
            (format!("{PROVIDER} --jwks kindred.toml"), "not JSON"),
            (format!("{PROVIDER} --jwks kindred.toml --open-registration"), "contradicts"),
        ] {
            let mut child = site.command(&flags).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
            let _lifeline = child.stdin.take();
            let output = tokio::task::spawn_blocking(|| child.wait_with_output()).await.unwrap().unwrap();
            assert!(
                output.status.code() == Some(2) && String::from_utf8_lossy(&output.stderr).contains(hint),
                "{output:?}"
            );
        }

        let open = site.gateway("--open-registration").await;
        register(&site, &open.browser(), "ann").await.unwrap();
        assert_eq!(refusal(recover(&site, &open.browser(), "ann").await), "CALLER_NOT_ALLOWED");
        open.wait_logged("open registration").await;

        let utf16: Vec<_> = format!("\u{feff}{}\r\n", key.jwks()).encode_utf16().flat_map(u16::to_le_bytes).collect();
        std::fs::write(site.path("jwks.json"), utf16).unwrap();
        let from_file =
            site.gateway(&format!("{PROVIDER} --jwks jwks.json --account-claim uid --home-region eu")).await;
        let browser = from_file.browser().bearer(&key.jwt(json!({ "uid": 42 })));
        assert_eq!(refusal(register(&site, &browser, "ann").await), "CALLER_NOT_ALLOWED account");
        register(&site, &browser, "42").await.unwrap();
        let refused = super::join::join(&site, &browser, "42").await.map(drop);
        assert!(refused.as_ref().is_err_and(|error| error.to_string().contains("accounts.join")), "{refused:?}");

        let [nobody] = addresses();
        let cut_off = site.gateway(&format!("{PROVIDER} --jwks http://{nobody}/jwks")).await;
        let browser = cut_off.browser().bearer(&key.jwt(json!({})));
        assert_eq!(register_once(&site, &browser, "ann", "ann").await, "SHARD_UNAVAILABLE");
    })
    .await;
}

#[tokio::test]
async fn keys_are_loaded_over_https_only_from_a_trusted_provider() {
    run_test(async {
        let site = Site::start().await;
        let key = SigningKey::new("first");
        let (url, certificate) = serve_jwks_over_tls(key.jwks()).await;
        std::fs::write(site.path("provider.pem"), certificate).unwrap();
        let gateway_trusting = |bundle| {
            let mut command = site.command(&format!("{PROVIDER} --jwks {url}"));
            command.env("SSL_CERT_FILE", site.path(bundle));
            site.spawn_gateway(command)
        };

        let wary = gateway_trusting("tls/ca.pem").await;
        let browser = wary.browser().bearer(&key.jwt(json!({})));
        assert_eq!(register_once(&site, &browser, "ann", "ann").await, "SHARD_UNAVAILABLE");
        wary.wait_logged("set SSL_CERT_FILE").await;

        let trusting = gateway_trusting("provider.pem").await;
        register(&site, &trusting.browser().bearer(&key.jwt(json!({}))), "ann").await.unwrap();
    })
    .await;
}
