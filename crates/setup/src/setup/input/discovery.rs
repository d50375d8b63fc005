//! Finds the identity provider's keys with OpenID Connect Discovery 1.0.

use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use http::header::{ACCEPT, LOCATION};
use kindred_probe::{http_client, read_body};
use kindred_process::text::printable;
use kindred_wire::text;
use kindred_wire::tls::TlsFailure;
use serde_json::Value;

use super::values;

const PATH: &str = "/.well-known/openid-configuration";
const TIMEOUT: Duration = Duration::from_secs(15);

pub(super) struct Provider {
    /// As the provider spells it. Providers differ in the final slash, and a JWT's `iss` must match exactly.
    pub(super) issuer: String,
    pub(super) jwks: String,
}

pub(super) fn base(issuer: &str) -> &str {
    issuer.trim_end_matches('/').trim_end_matches(PATH).trim_end_matches('/')
}

pub(super) async fn discover(issuer: &str) -> anyhow::Result<Provider> {
    let url = format!("{}{PATH}", base(issuer));
    let document = get(&url).await?;
    let field = |name: &str| {
        let value = document[name].as_str().with_context(|| format!("{url} has no `{name}`; check the URL"))?;
        values::secure_url(value).map_err(|_| {
            anyhow!(
                "{url} has the {name} {}, which is not an https URL; if the provider is behind a proxy, set its public \
                 URL",
                printable(value)
            )
        })
    };
    let provider = Provider { issuer: field("issuer")?, jwks: field("jwks_uri")? };
    ensure!(
        base(&provider.issuer) == base(issuer),
        "{url} names another issuer, {}; pass the issuer that is in your JWTs, with --jwks if this machine reaches the \
         provider under another name",
        provider.issuer
    );
    check_keys(&provider.jwks).await?;
    Ok(provider)
}

pub(super) async fn check_keys(url: &str) -> anyhow::Result<()> {
    let can_sign = |key: &Value| ["RSA", "EC", "OKP"].iter().any(|kind| key["kty"] == *kind) && key["use"] != "enc";
    ensure!(
        get(url).await?["keys"].as_array().is_some_and(|keys| keys.iter().any(can_sign)),
        "{url} has no public signing key; have the provider sign with RS256 or ES256 instead of a shared secret"
    );
    Ok(())
}

/// Like the gateway, this follows no redirect and uses no proxy, so that what works here works there.
async fn get(url: &str) -> anyhow::Result<Value> {
    let sent = http_client(None)?.get(url).header(ACCEPT, "application/json").timeout(TIMEOUT).send().await;
    let response = sent.map_err(|error| {
        let tls = TlsFailure::of(&error);
        let cause = anyhow::Error::new(error).root_cause().to_string();
        let advice = match tls == Some(TlsFailure::PeerIssuerUnknown) {
            true => "add the provider's CA to /usr/local/share/ca-certificates, and run update-ca-certificates",
            false => "check the URL, and that this machine reaches it without an HTTP proxy",
        };
        anyhow!("cannot get {url}: {cause}; {advice}")
    })?;
    let status = response.status();
    if let Some(target) = response.headers().get(LOCATION).filter(|_| status.is_redirection()) {
        bail!("{url} redirects to {target:?}; pass the final URL, and let it be read without a login");
    }
    let advice = "the issuer is the `iss` of your login's JWTs, with any path; without discovery, also pass --jwks";
    ensure!(status.is_success(), "{url} answered {status}; {advice}");
    let body = text::decode_lossy(&read_body(response).await).unwrap_or_default();
    serde_json::from_str(&body).map_err(|_| anyhow!("{url} did not answer with JSON; {advice}"))
}
