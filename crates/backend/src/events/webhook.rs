//! One attempt to deliver an event, in the format of Standard Webhooks. The frontend queues and retries.
//!
//! **Invariant:** no error quotes a secret, a response or the URL, whose credentials, path and query may be secret.

use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::CONTENT_TYPE;
use kindred_core::env::Env;
use kindred_frontend::{DeliveryFailure, FailureKind, WebhookEndpoint};
use kindred_wire::convert::events::{TYPE_NAMES, is_fault_type};
use kindred_wire::pb::events::v1::Event;
use kindred_wire::shards::BoxFuture;
use kindred_wire::tls::TlsFailure;
use parking_lot::Mutex;
use reqwest::{Certificate, Client, Response, Url};
use ring::hmac;

use super::{json, response};
use crate::limits::WEBHOOK_SECRETS_MAX;
use crate::secret_file::{SecretFile, entries, is_comment};

const SECRET_PREFIX: &str = "whsec_";
const SECRET_BYTES: RangeInclusive<usize> = 24..=64;
/// A longer or slower response closes its connection.
const RESPONSE_BYTES_MAX: usize = 16 * 1024;
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
/// Below the 5 s after which Node.js and Uvicorn close an idle connection, so that no delivery crosses the closing.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);
/// A busy connection is never idle, so the client is replaced after this time, and its successor asks DNS again.
const CLIENT_AGE_MS_MAX: u64 = 30_000;

/// The keys that sign an endpoint's deliveries. There are several during a rotation.
#[derive(PartialEq)]
pub struct WebhookSecrets(Vec<Vec<u8>>);

impl WebhookSecrets {
    /// A new secret, in its text form.
    pub fn generate(env: &Env) -> String {
        format!("{SECRET_PREFIX}{}", STANDARD.encode(env.random::<33>()))
    }

    /// The value of `webhook-signature`.
    fn sign(&self, id: &str, timestamp: u64, body: &str) -> String {
        let content = format!("{id}.{timestamp}.{body}");
        let sign = |secret: &Vec<u8>| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), content.as_bytes());
        self.0.iter().map(|secret| format!("v1,{}", STANDARD.encode(sign(secret)))).collect::<Vec<_>>().join(" ")
    }
}

impl FromStr for WebhookSecrets {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let expected = format!(
            "expected `{SECRET_PREFIX}` and the base64 of {} to {} bytes; `echo {SECRET_PREFIX}$(openssl rand -base64 \
             32)` makes one",
            SECRET_BYTES.start(),
            SECRET_BYTES.end()
        );
        let secrets = entries(text).map(|(number, words)| {
            let encoded = words.split_first().filter(|(_, rest)| is_comment(rest)).map(|(first, _)| *first);
            let secret = encoded.and_then(|encoded| STANDARD.decode(encoded.strip_prefix(SECRET_PREFIX)?).ok());
            secret.filter(|secret| SECRET_BYTES.contains(&secret.len())).ok_or(format!("line {number}: {expected}"))
        });
        let secrets: Vec<_> = secrets.collect::<Result<_, _>>()?;
        match secrets.len() {
            0 => Err(format!("it has no secret; {expected}")),
            1..=WEBHOOK_SECRETS_MAX => Ok(Self(secrets)),
            count => Err(format!("it has {count} secrets, but the limit is {WEBHOOK_SECRETS_MAX}; remove old ones")),
        }
    }
}

/// Parses an endpoint's URL. Credentials in it are sent with basic authentication.
pub fn parse_url(text: &str) -> Result<Url, String> {
    let advice = "use a URL such as https://app.example.com/webhooks/kindred";
    match Url::parse(text) {
        Ok(url) if matches!(url.scheme(), "http" | "https") => Ok(url),
        Ok(_) => Err(format!("it does not begin with http:// or https://; {advice}")),
        Err(error) => Err(format!("it is not a URL ({error}); {advice}")),
    }
}

pub struct Webhook {
    name: String,
    url: Url,
    secrets: SecretFile<WebhookSecrets>,
    ca: Option<String>,
    /// With the monotonic time of its creation.
    client: Mutex<(Client, u64)>,
    types: Vec<&'static str>,
    /// Names this node in errors.
    sender: String,
    env: Env,
}

impl Webhook {
    /// `ca` has the PEM certificates to trust instead of the system's.
    pub fn new(
        name: &str,
        url: Url,
        secrets: SecretFile<WebhookSecrets>,
        ca: Option<&str>,
        env: &Env,
    ) -> Result<Self, String> {
        Ok(Self {
            name: name.to_owned(),
            client: Mutex::new((new_client(&url, ca)?, env.clock.monotonic_ms())),
            url,
            secrets,
            ca: ca.map(str::to_owned),
            types: select_types(&[])?,
            sender: "the sending node".to_owned(),
            env: env.clone(),
        })
    }

    /// Sends only the events that match a pattern, such as `session.ended` or `fault.*`. Without any, it sends all
    /// events of accounts.
    pub fn with_types(self, patterns: &[String]) -> Result<Self, String> {
        Ok(Self { types: select_types(patterns)?, ..self })
    }

    #[must_use]
    pub fn sent_by(self, node: &str) -> Self {
        Self { sender: format!("node {node}"), ..self }
    }

    fn client(&self) -> Client {
        let now_ms = self.env.clock.monotonic_ms();
        let (client, created_ms) = &mut *self.client.lock();
        if now_ms >= *created_ms + CLIENT_AGE_MS_MAX {
            *client = new_client(&self.url, self.ca.as_deref()).unwrap_or_else(|_| client.clone());
            *created_ms = now_ms;
        }
        client.clone()
    }

    async fn post(&self, event: Event) -> Result<(), DeliveryFailure> {
        let Some(body) = json::event(&event).map(|body| body.to_string()) else { return Ok(()) };
        let timestamp = self.env.clock.wall_ms() / 1_000;
        let request = self
            .client()
            .post(self.url.clone())
            .header(CONTENT_TYPE, "application/json")
            .header("webhook-id", &event.id)
            .header("webhook-timestamp", timestamp)
            .header("webhook-signature", self.secrets.current().sign(&event.id, timestamp, &body));
        let sent = request.body(body).send().await;
        let mut response = sent.map_err(|error| DeliveryFailure::new(FailureKind::Unavailable, describe(error)))?;
        let mut body = Vec::new();
        let _ = tokio::time::timeout(RESPONSE_TIMEOUT, read_body(&mut response, &mut body)).await;
        if response.status().is_success() {
            return Ok(());
        }
        let now = UNIX_EPOCH + Duration::from_millis(self.env.clock.wall_ms());
        let mut failure = response::failure(response.status(), response.headers(), &self.sender, now);
        failure.answer = response::answer(&body, &self.url);
        Err(failure)
    }
}

impl WebhookEndpoint for Webhook {
    fn name(&self) -> &str {
        &self.name
    }

    fn deliver(&self, event: Event) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async { self.post(event).await.map_err(|failure| failure.error) })
    }

    fn attempt(&self, event: Event) -> BoxFuture<'_, Result<(), DeliveryFailure>> {
        Box::pin(self.post(event))
    }

    fn wants(&self, type_name: &str) -> bool {
        self.types.contains(&type_name)
    }
}

/// Receivers that were set up for all events expect an account in each, so `*` does not match faults.
fn select_types(patterns: &[String]) -> Result<Vec<&'static str>, String> {
    let matches = |pattern: &str, name: &str| {
        is_fault_type(pattern) == is_fault_type(name)
            && pattern.strip_suffix('*').map_or(pattern == name, |it| name.starts_with(it))
    };
    let patterns = if patterns.is_empty() { vec!["*"] } else { patterns.iter().map(|it| it.trim()).collect() };
    if let Some(unknown) = patterns.iter().find(|it| !TYPE_NAMES.iter().any(|name| matches(it, name))) {
        return Err(format!("no event has the type {unknown:?}; the types are {}", TYPE_NAMES.join(", ")));
    }
    Ok(TYPE_NAMES.iter().copied().filter(|name| patterns.iter().any(|it| matches(it, name))).collect())
}

fn new_client(url: &Url, ca: Option<&str>) -> Result<Client, String> {
    let _ = rustls::crypto::ring::default_provider().install_default();
    // A redirect or a proxy would send the events to a host that no operator has chosen.
    let mut client = Client::builder()
        .redirect(reqwest::redirect::Policy::none())
        .no_proxy()
        .pool_idle_timeout(IDLE_TIMEOUT)
        .user_agent(concat!("kindred/", env!("CARGO_PKG_VERSION")));
    if let Some(pem) = ca {
        let trusted = Certificate::from_pem_bundle(pem.as_bytes()).ok().filter(|trusted| !trusted.is_empty());
        client = client.tls_certs_only(trusted.ok_or("`ca` has no PEM certificate; name the CA's certificate")?);
    } else if url.scheme() == "http" {
        // Without this, a system that has no CA certificates could not even use plain HTTP.
        client = client.tls_certs_only([]);
    }
    client.build().map_err(|error| format!("{}; set `ca` to a valid CA bundle", describe(error)))
}

async fn read_body(response: &mut Response, body: &mut Vec<u8>) {
    while body.len() < RESPONSE_BYTES_MAX
        && let Ok(Some(chunk)) = response.chunk().await
    {
        body.extend_from_slice(&chunk);
    }
}

/// The innermost cause, which is the one that an operator can act on.
fn describe(error: reqwest::Error) -> String {
    let step = if error.is_connect() { "cannot connect" } else { "HTTP client error" };
    let error = error.without_url();
    let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |error| error.source());
    let cause = causes.last().map(ToString::to_string).unwrap_or_default();
    let advice = match TlsFailure::of(&error) {
        Some(TlsFailure::PeerIssuerUnknown) => "; set the endpoint's `ca` to the CA that issued its certificate",
        Some(TlsFailure::PeerCertificateIsCa) => {
            "; the endpoint presents a CA's certificate; give it one that has CA:FALSE"
        }
        Some(TlsFailure::NotTls) => "; the endpoint does not use TLS; check the URL's scheme and port",
        _ => "",
    };
    format!("{step}: {cause}{advice}")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// From the tests of the Standard Webhooks libraries.
    const SECRET: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

    #[test]
    fn signature_matches_the_reference_libraries() {
        let secrets: WebhookSecrets = format!("# old\nwhsec_{} # new\r\n{SECRET}\n", "A".repeat(32)).parse().unwrap();
        let header = secrets.sign("msg_p5jXN8AQM9LWM0D4loKWxJek", 1_614_265_330, r#"{"test": 2432232314}"#);
        assert_eq!(header.split(' ').skip(1).collect::<Vec<_>>(), ["v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="]);
    }

    #[test]
    fn faults_are_selected_only_by_name() {
        let select = |text: &str| select_types(&Vec::from_iter(text.split_whitespace().map(String::from))).unwrap();
        assert_eq!(select("fault.*"), ["fault.started", "fault.updated", "fault.ended"]);
        assert_eq!(select("* fault.*"), TYPE_NAMES);
        assert_eq!([select("*"), select("fault.*")].concat(), TYPE_NAMES);
        assert_eq!(select(""), select("*"));
    }

    #[test]
    fn errors_never_quote_a_secret() {
        let secrets =
            [&SECRET[6..], &SECRET[..34], &format!("{SECRET} {SECRET}"), &format!("{SECRET}\n").repeat(9), ""];
        let urls = ["ftp://user:MfKQ@host", "https://user:MfKQ@host:port/?MfKQ", "host/MfKQ", "MfKQ:80"];
        let errors = secrets.map(|text| text.parse::<WebhookSecrets>().err());
        for error in errors.into_iter().chain(urls.map(|text| parse_url(text).err())) {
            assert!(error.as_ref().is_some_and(|error| !error.contains("MfKQ")), "{error:?}");
        }
    }

    proptest! {
        #![proptest_config(crate::seeded())]

        #[test]
        fn a_secret_is_accepted_exactly_within_its_bounds(bytes in prop::collection::vec(any::<u8>(), 0..80)) {
            let parsed = format!(" whsec_{}\r\n", STANDARD.encode(&bytes)).parse::<WebhookSecrets>();
            prop_assert_eq!(parsed.ok().map(|it| it.0), SECRET_BYTES.contains(&bytes.len()).then(|| vec![bytes]));
        }
    }
}
