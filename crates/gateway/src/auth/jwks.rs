//! The identity provider's public keys (RFC 7517): where they come from, and a cache that follows key rotations.

use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use http::header::ACCEPT;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use http_body_util::{BodyExt as _, Limited};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey};
use kindred_health::facts::FactKind;
use kindred_wire::net::BoxError;
use kindred_wire::tls::TlsFailure;
use parking_lot::Mutex;
use reqwest::{Client, Request};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use crate::Error;

const BYTES_MAX: usize = 256 * 1024;
const KEYS_MAX: usize = 64;
/// 2,048 bits in base64url (RFC 7518 §3.3).
const RSA_MODULUS_CHARS_MIN: usize = 342;
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// Bounds how long a key that the provider has withdrawn is still accepted.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// Minimum time between two loads that unknown keys cause, and the delay after a failed load.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);
/// How long the keys stay in use while they cannot be refreshed.
const AGE_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// Reads a text file.
type ReadText = fn(&Path) -> std::io::Result<String>;

/// Where the identity provider's JWKS is.
#[derive(Clone, Debug)]
pub struct JwksSource(Location);

#[derive(Clone, Debug)]
enum Location {
    Url(Uri),
    File(PathBuf, ReadText),
}

impl JwksSource {
    /// Parses an https URL, an http URL on loopback, or the path of a file, which `read` will read.
    pub fn parse(text: &str, read: ReadText) -> Result<Self, String> {
        let text = text.trim();
        if let Some(path) = text.strip_prefix("file://").or((!text.contains("://")).then_some(text)) {
            return Ok(Self(Location::File(path.into(), read)));
        }
        let is_loopback = |host: &str| {
            host == "localhost"
                || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
        };
        match text.parse::<Uri>() {
            Ok(url) if url.scheme_str() == Some("https") => Ok(Self(Location::Url(url))),
            Ok(url) if url.scheme_str() == Some("http") && url.host().is_some_and(is_loopback) => {
                Ok(Self(Location::Url(url)))
            }
            _ => Err(format!("`{text}` is not an https URL, an http URL on loopback or a file")),
        }
    }
}

impl fmt::Display for JwksSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Location::Url(url) => write!(f, "{url}"),
            Location::File(path, _) => write!(f, "{}", path.display()),
        }
    }
}

struct Key {
    id: Option<String>,
    algorithms: Vec<Algorithm>,
    key: DecodingKey,
}

pub(crate) struct KeyCache {
    source: JwksSource,
    http: Client,
    /// The keys and when they were loaded.
    keys: Mutex<Option<(Vec<Key>, Instant)>>,
    /// When an unknown key last caused a load. Locked during that load, so that concurrent callers wait for it.
    reloaded_at: tokio::sync::Mutex<Option<Instant>>,
    /// Why the last load failed, and whether a login has needed a key since.
    failure: Mutex<Option<(String, bool)>>,
}

impl KeyCache {
    /// A file must be valid now. A URL may be unreachable, since linked devices do not depend on it.
    pub(super) fn new(source: &JwksSource) -> Result<Arc<Self>, Error> {
        let failed = |cause: BoxError| Error::Jwks { location: source.to_string(), cause: describe(&*cause) };
        let keys = match &source.0 {
            Location::File(path, read) => Some((read_file(path, *read).map_err(failed)?, Instant::now())),
            Location::Url(_) => None,
        };
        let is_https = matches!(&source.0, Location::Url(url) if url.scheme_str() == Some("https"));
        let http = client(is_https).map_err(failed)?;
        Ok(Arc::new(Self {
            source: source.clone(),
            http,
            keys: Mutex::new(keys),
            reloaded_at: Default::default(),
            failure: Mutex::default(),
        }))
    }

    /// The keys that may have signed a JWT with this header; `None` if the provider's keys are unavailable.
    pub(super) async fn find(self: &Arc<Self>, id: Option<&str>, algorithm: Algorithm) -> Option<Vec<DecodingKey>> {
        if let Some(found) = self.cached(id, algorithm).filter(|found| !found.is_empty()) {
            return Some(found);
        }
        // A task of its own, so that a caller who disconnects does not use up the reload.
        let _ = tokio::spawn(self.clone().reload_if_due()).await;
        self.failure.lock().iter_mut().for_each(|(_, lacks_key)| *lacks_key = true);
        self.cached(id, algorithm)
    }

    pub(super) fn problem(&self) -> Option<(FactKind, String)> {
        let (cause, lacks_key) = self.failure.lock().clone()?;
        let has_keys = self.keys.lock().as_ref().is_some_and(|(_, loaded_at)| loaded_at.elapsed() < AGE_MAX);
        Some((if has_keys && !lacks_key { FactKind::LoginKeysStale } else { FactKind::NoLoginKeys }, cause))
    }

    fn cached(&self, id: Option<&str>, algorithm: Algorithm) -> Option<Vec<DecodingKey>> {
        let loaded = self.keys.lock();
        let (keys, _) = loaded.as_ref().filter(|(_, loaded_at)| loaded_at.elapsed() < AGE_MAX)?;
        let has_id = |key: &&Key| id.is_none() || key.id.is_none() || key.id.as_deref() == id;
        Some(
            keys.iter()
                .filter(has_id)
                .filter(|key| key.algorithms.contains(&algorithm))
                .map(|key| key.key.clone())
                .collect(),
        )
    }

    async fn reload_if_due(self: Arc<Self>) {
        let mut reloaded_at = self.reloaded_at.lock().await;
        if reloaded_at.is_none_or(|at| at.elapsed() >= RELOAD_INTERVAL) {
            self.load().await;
            *reloaded_at = Some(Instant::now());
        }
    }

    pub(super) async fn refresh_loop(&self) {
        loop {
            sleep(if self.load().await { REFRESH_INTERVAL } else { RELOAD_INTERVAL }).await;
        }
    }

    /// Returns whether it succeeded. After a failure, the previous keys stay in use.
    async fn load(&self) -> bool {
        let result = match &self.source.0 {
            Location::File(path, read) => read_file(path, *read),
            Location::Url(url) => {
                timeout(FETCH_TIMEOUT, self.fetch(url)).await.unwrap_or_else(|_| Err("timed out".into()))
            }
        };
        let is_ok = result.is_ok();
        metrics::counter!(crate::metrics::JWKS_LOADS, "outcome" => if is_ok { "ok" } else { "failed" }).increment(1);
        match result {
            Ok(keys) => {
                *self.keys.lock() = Some((keys, Instant::now()));
                *self.failure.lock() = None;
            }
            Err(error) => {
                let error = describe(&*error);
                tracing::warn!(jwks = %self.source, %error, "cannot load the identity provider's keys");
                self.failure.lock().get_or_insert_default().0 = error;
            }
        }
        let age = self.keys.lock().as_ref().map_or(AGE_MAX, |(_, loaded_at)| loaded_at.elapsed());
        metrics::gauge!(crate::metrics::JWKS_VALID).set(AGE_MAX.saturating_sub(age).as_secs_f64());
        is_ok
    }

    async fn fetch(&self, url: &Uri) -> Result<Vec<Key>, BoxError> {
        // `Client::get` would send the URL's user name and password as credentials.
        let response = self.http.execute(Request::new(Method::GET, url.to_string().parse()?)).await?;
        if response.status() != StatusCode::OK {
            return Err(format!("HTTP status {}; {}", response.status(), status_advice(response.status())).into());
        }
        parse(&Limited::new(reqwest::Body::from(response), BYTES_MAX).collect().await?.to_bytes())
    }
}

fn status_advice(status: StatusCode) -> &'static str {
    match status.as_u16() {
        300..=399 => "redirects are not followed, so give the URL that this one leads to",
        401 | 403 | 407 => "the provider or a firewall refuses the gateway, which sends no credentials",
        408 | 429 | 500..=599 => "the provider is unavailable or busy, and the gateway will try again",
        _ => "give the provider's exact `jwks_uri`",
    }
}

fn client(is_https: bool) -> Result<Client, BoxError> {
    let client = Client::builder()
        .tls_backend_preconfigured(tls_config(is_https)?)
        .redirect(reqwest::redirect::Policy::none())
        .no_proxy()
        .http1_only()
        .pool_max_idle_per_host(0)
        .user_agent("kindred-gateway")
        .default_headers(HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static("application/json"))]));
    Ok(client.build()?)
}

/// reqwest's own verifier would ignore `SSL_CERT_FILE` on macOS.
fn tls_config(is_https: bool) -> Result<rustls::ClientConfig, BoxError> {
    let mut roots = rustls::RootCertStore::empty();
    // Only https needs the system's CA certificates, which a minimal container may lack.
    if is_https {
        let found = rustls_native_certs::load_native_certs();
        roots.add_parsable_certificates(found.certs);
        if roots.is_empty() {
            let cause = found.errors.first().map_or("no CA certificate was found".to_owned(), ToString::to_string);
            return Err(format!("{cause}; install CA certificates or set SSL_CERT_FILE").into());
        }
    }
    let config = rustls::ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into());
    Ok(config.with_safe_default_protocol_versions()?.with_root_certificates(roots).with_no_client_auth())
}

fn describe(error: &(dyn std::error::Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    // reqwest's own message only repeats the URL.
    let causes = causes.filter(|error| !error.is::<reqwest::Error>() || error.source().is_none());
    let text = causes.map(ToString::to_string).collect::<Vec<_>>().join(": ");
    match TlsFailure::of(error) {
        Some(TlsFailure::PeerIssuerUnknown) => format!("{text}; set SSL_CERT_FILE to the provider's CA bundle"),
        _ => text,
    }
}

fn read_file(path: &Path, read: ReadText) -> Result<Vec<Key>, BoxError> {
    parse(read(path)?.as_bytes())
}

fn parse(json: &[u8]) -> Result<Vec<Key>, BoxError> {
    if json.len() > BYTES_MAX {
        return Err(format!("it is larger than {BYTES_MAX} bytes").into());
    }
    let set: Value = serde_json::from_slice(json).map_err(|error| format!("it is not JSON ({error})"))?;
    let listed =
        set["keys"].as_array().ok_or("it has no `keys` array; use the document at the provider's `jwks_uri`")?;
    // A set may also hold encryption keys, and types that are unknown here (RFC 7517 §5).
    let keys: Vec<_> = listed.iter().filter_map(signature_key).collect();
    match keys.len() {
        0 => Err("it has no signature key of type RSA (2,048 bits or more), P-256, P-384 or Ed25519".into()),
        1..=KEYS_MAX => Ok(keys),
        count => Err(format!("it has {count} signature keys; the limit is {KEYS_MAX}").into()),
    }
}

fn signature_key(jwk: &Value) -> Option<Key> {
    let text = |name: &str| jwk[name].as_str();
    let may_verify = jwk["key_ops"].as_array().is_none_or(|operations| operations.iter().any(|name| name == "verify"));
    if !may_verify || text("use").is_some_and(|purpose| purpose != "sig") {
        return None;
    }
    let (key, mut algorithms) = match (text("kty")?, text("crv")) {
        ("RSA", _) if text("n")?.len() >= RSA_MODULUS_CHARS_MIN => {
            (DecodingKey::from_rsa_components(text("n")?, text("e")?), AlgorithmFamily::Rsa.algorithms().to_vec())
        }
        ("EC", Some("P-256")) => (DecodingKey::from_ec_components(text("x")?, text("y")?), vec![Algorithm::ES256]),
        ("EC", Some("P-384")) => (DecodingKey::from_ec_components(text("x")?, text("y")?), vec![Algorithm::ES384]),
        ("OKP", Some("Ed25519")) => (DecodingKey::from_ed_components(text("x")?), vec![Algorithm::EdDSA]),
        _ => return None,
    };
    if let Some(only) = text("alg") {
        algorithms.retain(|algorithm| only.parse().ok() == Some(*algorithm));
    }
    (!algorithms.is_empty()).then_some(Key { id: text("kid").map(str::to_owned), algorithms, key: key.ok()? })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn plain_http_is_accepted_only_on_loopback() {
        let is_valid = |text| JwksSource::parse(text, |path| std::fs::read_to_string(path)).is_ok();
        for text in ["https://example.com/k", "http://localhost:1/k", "http://[::1]/k", "keys.json", "file:///k.json"] {
            assert!(is_valid(text), "{text}");
        }
        for text in
            ["http://example.com/k", "http://127.0.0.1.example.com/k", "http://localhost@example.com/", "ftp://a/k"]
        {
            assert!(!is_valid(text), "{text}");
        }
    }

    #[test]
    fn only_asymmetric_signature_keys_are_kept() {
        let n = "A".repeat(342);
        let x = "A".repeat(43);
        let set = json!({ "keys": [
            { "kty": "RSA", "kid": "rsa", "n": n, "e": "AQAB", "alg": "PS256", "x5c": [] },
            { "kty": "EC", "kid": "ec", "crv": "P-256", "x": x, "y": x, "key_ops": ["verify"] },
            { "kty": "RSA", "n": n, "e": "AQAB", "use": "enc" },
            { "kty": "RSA", "n": n, "e": "AQAB", "alg": "HS256" },
            { "kty": "RSA", "n": "A".repeat(171), "e": "AQAB" },
            { "kty": "oct", "k": x }, { "kty": "OKP", "crv": "X25519", "x": x }, { "kty": "EC", "crv": "P-256" }, 7,
        ] });
        let keys = parse(set.to_string().as_bytes()).unwrap();
        let kept: Vec<_> = keys.iter().map(|key| (key.id.as_deref(), &key.algorithms[..])).collect();
        assert_eq!(kept, [(Some("rsa"), &[Algorithm::PS256][..]), (Some("ec"), &[Algorithm::ES256][..])]);
        for text in ["", "[]", "{}", r#"{"keys":[]}"#, "<html>"] {
            assert!(parse(text.as_bytes()).is_err(), "{text}");
        }
    }

    #[test]
    fn advice_fits_the_failure() {
        for (status, advice) in [(302, "redirects"), (403, "refuses"), (404, "jwks_uri"), (503, "try again")] {
            assert!(status_advice(StatusCode::from_u16(status).unwrap()).contains(advice), "{status}");
        }
        let untrusted = std::io::Error::other(rustls::Error::from(rustls::CertificateError::UnknownIssuer));
        assert!(describe(&untrusted).contains("SSL_CERT_FILE"));
    }
}
