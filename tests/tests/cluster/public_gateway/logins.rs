//! The tokens of common identity providers work as they are, and the nodes learn what each says about its login.

use std::sync::Arc;

use http::HeaderMap;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::service::TowerToHyperService;
use jsonwebtoken::get_current_timestamp;
use kindred_client::Operator;
use kindred_tests::run_test;
use kindred_wire::caller::{LOGIN_AGE_METADATA, LOGIN_UNDATED_METADATA};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tower::ServiceExt as _;

use super::browser::refusal;
use super::ownership::{INVALID, PROVIDER, SigningKey, id, recover, register};
use super::site::Site;

/// One kind of token. The claims are those in the provider's documentation, without the user's profile.
struct Shape {
    name: &'static str,
    issuer: &'static str,
    /// The value of `--jwt-audience`.
    audience: &'static str,
    account: &'static str,
    /// The claims of a token that is issued at `now` for a login at `login`.
    claims: fn(now: u64, login: u64) -> Value,
    is_dated: bool,
    /// The claim that makes it a token for another app.
    recipient: &'static str,
}

const COGNITO: &str = "https://cognito-idp.eu-west-1.amazonaws.com/eu-west-1_pool";
const ENTRA: &str = "https://login.microsoftonline.com/6f1c0b52-7d3a-4e19-9c55-0a8e2b7d41f3/v2.0";
const CLERK: &str = "https://clerk.app.example";

fn entra(now: u64, client: &str, sub: &str, oid: &str) -> Value {
    json!({ "aud": client, "sub": sub, "oid": oid, "tid": "6f1c0b52-7d3a-4e19-9c55-0a8e2b7d41f3", "ver": "2.0",
            "iat": now - 300, "nbf": now - 300, "exp": now + 3_600, "uti": "a1", "rh": "0.A" })
}

fn clerk(now: u64, login: u64, origin: Option<&str>, sub: &str) -> Value {
    json!({ "aud": null, "azp": origin, "sub": sub, "sid": "sess_1", "sts": "active", "v": 2,
            "fva": [(now - login) / 60, -1], "iat": now, "nbf": now - 10, "exp": now + 60 })
}

#[rustfmt::skip]
const SHAPES: &[Shape] = &[
    Shape {
        name: "Entra by sub", issuer: ENTRA, audience: "entra-ios", account: "sub-for-ios",
        claims: |now, _| entra(now, "entra-ios", "sub-for-ios", "oid-1"),
        is_dated: false, recipient: "aud",
    },
    Shape {
        name: "Entra by oid, with auth_time", issuer: ENTRA, audience: "entra-web", account: "oid-2",
        claims: |now, login| {
            let mut claims = entra(now, "entra-web", "sub-for-web", "oid-2");
            claims["auth_time"] = login.into();
            claims
        },
        is_dated: true, recipient: "aud",
    },
    Shape {
        name: "Google", issuer: "https://accounts.google.com", audience: "1-web.apps.googleusercontent.com",
        account: "104729861350287419632",
        claims: |now, _| json!({ "aud": "1-web.apps.googleusercontent.com",
                                 "azp": "1-android.apps.googleusercontent.com",
                                 "sub": "104729861350287419632", "iat": now, "nbf": now - 300, "exp": now + 3_600 }),
        is_dated: false, recipient: "aud",
    },
    Shape {
        name: "Google with session age claims", issuer: "https://accounts.google.com",
        audience: "1-web.apps.googleusercontent.com", account: "104729861350287419633",
        claims: |now, _| json!({ "aud": "1-web.apps.googleusercontent.com", "sub": "104729861350287419633",
                                 "auth_time": now - 90 * 86_400, "iat": now, "nbf": now - 300, "exp": now + 3_600 }),
        is_dated: false, recipient: "aud",
    },
    Shape {
        name: "Auth0", issuer: "https://app.eu.auth0.com/", audience: "auth0-client", account: "auth0|64f1",
        claims: |now, _| json!({ "aud": "auth0-client", "sub": "auth0|64f1", "sid": "s", "iat": now }),
        is_dated: false, recipient: "aud",
    },
    Shape {
        name: "Auth0, max_age", issuer: "https://app.eu.auth0.com/", audience: "auth0-client", account: "auth0|64f2",
        claims: |now, login| json!({ "aud": "auth0-client", "sub": "auth0|64f2", "auth_time": login, "iat": now }),
        is_dated: true, recipient: "aud",
    },
    Shape {
        name: "Firebase", issuer: "https://securetoken.google.com/project", audience: "project", account: "uid1",
        claims: |now, login| json!({ "aud": "project", "sub": "uid1", "user_id": "uid1", "auth_time": login, "iat": now,
                                     "firebase": { "identities": {}, "sign_in_provider": "password" } }),
        is_dated: true, recipient: "aud",
    },
    Shape {
        name: "Cognito ID token", issuer: COGNITO, audience: "cognito-client", account: "cognito-1",
        claims: |now, login| json!({ "aud": "cognito-client", "token_use": "id", "sub": "cognito-1", "origin_jti": "j",
                                     "auth_time": login, "iat": now }),
        is_dated: true, recipient: "aud",
    },
    Shape {
        name: "Cognito access token", issuer: COGNITO, audience: "cognito-client", account: "cognito-2",
        claims: |now, login| json!({ "aud": null, "client_id": "cognito-client", "token_use": "access", "version": 2,
                                     "sub": "cognito-2", "scope": "openid", "auth_time": login, "iat": now }),
        is_dated: true, recipient: "client_id",
    },
    Shape {
        name: "Supabase", issuer: "https://ref.supabase.co/auth/v1", audience: "authenticated", account: "supabase-1",
        claims: |now, login| json!({ "aud": "authenticated", "role": "authenticated", "sub": "supabase-1",
                                     "aal": "aal1", "session_id": "s", "iat": now,
                                     "amr": [{ "method": "password", "timestamp": login }] }),
        is_dated: true, recipient: "client_id",
    },
    Shape {
        name: "Clerk in a browser", issuer: CLERK, audience: "https://app.example", account: "user_1",
        claims: |now, login| clerk(now, login, Some("https://app.example"), "user_1"),
        is_dated: true, recipient: "azp",
    },
    Shape {
        name: "Clerk in a native app", issuer: CLERK, audience: CLERK, account: "user_2",
        claims: |now, login| clerk(now, login, None, "user_2"),
        is_dated: true, recipient: "client_id",
    },
    Shape {
        name: "Apple", issuer: "https://appleid.apple.com", audience: "com.example.app", account: "001234.5f0c.0917",
        claims: |now, login| json!({ "aud": "com.example.app", "sub": "001234.5f0c.0917", "nonce_supported": true,
                                     "auth_time": login, "iat": now, "exp": now + 86_400 }),
        is_dated: true, recipient: "aud",
    },
    Shape {
        name: "Apple after a refresh", issuer: "https://appleid.apple.com", audience: "com.example.app",
        account: "001234.5f0c.0918",
        claims: |now, _| json!({ "aud": "com.example.app", "sub": "001234.5f0c.0918", "at_hash": "h", "iat": now }),
        is_dated: false, recipient: "aud",
    },
];

/// A node behind a relay that keeps the metadata of the latest call with a login.
struct Observed {
    site: Site,
    key: SigningKey,
    address: String,
    latest: Arc<Mutex<HeaderMap>>,
}

/// Relays calls to a plaintext `node`, and shows the path and headers of each to `observe`. Returns its address.
async fn relay(node: &str, observe: impl Fn(&str, &HeaderMap) + Clone + Send + 'static) -> String {
    let channel = kindred_wire::net::channel(Arc::new(kindred_wire::net::Tcp), node).unwrap();
    let service = tower::service_fn(move |request: http::Request<hyper::body::Incoming>| {
        observe(request.uri().path(), request.headers());
        channel.clone().oneshot(request.map(tonic::body::Body::new))
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let io = TokioIo::new(stream);
            let service = TowerToHyperService::new(service.clone());
            tokio::spawn(hyper::server::conn::http2::Builder::new(TokioExecutor::new()).serve_connection(io, service));
        }
    });
    address
}

impl Observed {
    async fn start() -> Self {
        let site = Site::start_unprotected().await;
        let key = SigningKey::new("first");
        std::fs::write(site.path("jwks.json"), key.jwks()).unwrap();
        let latest = Arc::new(Mutex::new(HeaderMap::new()));
        let kept = latest.clone();
        let address = relay(&site.node.gateway, move |path, headers| {
            if path.ends_with("/Register") || path.ends_with("/StartRecovery") {
                kept.lock().clone_from(headers);
            }
        });
        Self { address: address.await, site, key, latest }
    }

    /// The login's age in ms, and whether it is marked as undated.
    fn reported(&self) -> (u64, bool) {
        let latest = self.latest.lock();
        let age_ms = latest[LOGIN_AGE_METADATA].to_str().unwrap().parse().unwrap();
        (age_ms, latest.get(LOGIN_UNDATED_METADATA).inspect(|value| assert_eq!(*value, "true")).is_some())
    }
}

#[tokio::test]
async fn the_tokens_of_common_providers_work_as_they_are() {
    run_test(async {
        let observed = Observed::start().await;
        let Observed { site, key, address, .. } = &observed;
        for &Shape { name, issuer, audience, account, claims, is_dated, recipient } in SHAPES {
            let flags = format!("--jwt-issuer {issuer} --jwt-audience {audience} --jwks jwks.json --address {address}");
            let gateway = site.gateway(&flags).await;
            let present = |mut claims: Value| {
                claims["iss"] = issuer.into();
                gateway.browser().bearer(&key.jwt(claims))
            };
            let account_id = id(account);
            let operator = Operator { client: &site.operator, account: &account_id, request: site.users.request_id() };
            operator.revoke_access(true).await.unwrap();

            let now = get_current_timestamp();
            let mut foreign = claims(now, now);
            foreign[recipient] = "another-app".into();
            assert_eq!(refusal(register(site, &present(foreign), account).await), INVALID, "{name}");
            let old = present(claims(now - 30, now - 30));
            assert_eq!(refusal(register(site, &old, account).await), INVALID, "{name}: the login is void");

            let new = present(claims(now, now));
            register(site, &new, account).await.unwrap_or_else(|error| panic!("{name}: {error}"));
            recover(site, &new, account).await.unwrap_or_else(|error| panic!("{name}: {error}"));
            assert_eq!(observed.reported().1, !is_dated, "{name}");
            if is_dated {
                let refreshed = present(claims(now, now - 600));
                assert_eq!(refusal(recover(site, &refreshed, account).await), INVALID, "{name}");
            }
        }
    })
    .await;
}

#[tokio::test]
async fn only_the_gateway_dates_a_login() {
    run_test(async {
        let observed = Observed::start().await;
        let Observed { site, key, address, .. } = &observed;
        let gateway = site.gateway(&format!("{PROVIDER} --jwks jwks.json --address {address}")).await;
        let claiming = |undated| gateway.browser().with(LOGIN_AGE_METADATA, "7").with(LOGIN_UNDATED_METADATA, undated);
        let hour_ago = get_current_timestamp() - 3_601;
        for (claims, claimed, ages_ms, is_undated) in [
            (json!({ "sub": "a", "auth_time": hour_ago }), "true", 3_600_000..=7_200_000, false),
            (json!({ "sub": "b", "iat": hour_ago }), "false", 3_600_000..=7_200_000, true),
            (json!({ "sub": "c", "iat": null }), "false", u64::MAX..=u64::MAX, true),
        ] {
            let browser = claiming(claimed).bearer(&key.jwt(claims.clone()));
            register(site, &browser, claims["sub"].as_str().unwrap()).await.unwrap();
            let reported = observed.reported();
            assert!(ages_ms.contains(&reported.0) && reported.1 == is_undated, "{claims}: {reported:?}");
        }

        let operator = Operator { client: &site.operator, account: &id("d"), request: site.users.request_id() };
        operator.revoke_access(true).await.unwrap();
        let timeless = gateway.browser().bearer(&key.jwt(json!({ "sub": "d", "iat": null })));
        assert_eq!(refusal(register(site, &timeless, "d").await), INVALID);
        // Only Entra's `oid` is the provider's own, and not an attribute that a user may have set.
        let not_entra = gateway.browser().bearer(&key.jwt(json!({ "oid": "e" })));
        assert_eq!(refusal(register(site, &not_entra, "e").await), "CALLER_NOT_ALLOWED account");

        let open = site.gateway(&format!("--open-registration --address {address}")).await;
        register(site, &open.browser().with(LOGIN_UNDATED_METADATA, "true"), "f").await.unwrap();
        assert_eq!(observed.reported(), (0, false));
    })
    .await;
}

#[tokio::test]
async fn a_login_in_the_minute_of_a_revocation_waits_if_its_time_is_rounded() {
    run_test(async {
        let Observed { site, key, .. } = &Observed::start().await;
        let gateway = site.gateway(&format!("--jwt-issuer {CLERK} --jwt-audience {CLERK} --jwks jwks.json")).await;
        for (account, is_revoked) in [("spared", false), ("revoked", true)] {
            let login = || {
                let mut claims = clerk(get_current_timestamp(), get_current_timestamp(), None, account);
                claims["iss"] = CLERK.into();
                gateway.browser().bearer(&key.jwt(claims))
            };
            let id = id(account);
            let client = &site.operator;
            let phone = site.users.register(client, account, "").await.unwrap();
            client.sign_out_primary(&phone, true, site.users.request_id()).await.unwrap();
            if is_revoked {
                Operator { client, account: &id, request: site.users.request_id() }.revoke_access(true).await.unwrap();
            }
            recover(site, &login(), account).await.unwrap();
            let recovery = client.sessions(&id, "").await.unwrap().recovery.unwrap();
            assert_eq!(recovery.ready_in_ms > 0, is_revoked);
        }
    })
    .await;
}
