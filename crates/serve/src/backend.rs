//! The backend listener and the webhook endpoints of a node, from its configuration.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, anyhow};
use kindred_backend::{ApiKeys, ChangeLimits, Options, SecretFile, Webhook, limits, parse_url};
use kindred_config::{Config, OFF};
use kindred_gateway::{ServerTls, TlsFiles};
use kindred_node::WebhookEndpoint;
use kindred_process::text_file;
use tokio::net::TcpListener;

/// Reads the listener's files. Returns `None` if it is off.
pub(super) fn options(config: &Config) -> anyhow::Result<Option<Options>> {
    let Some(keys) = config.backend.keys.as_ref().filter(|_| config.listen.backend != OFF) else { return Ok(None) };
    if is_pasted_key(keys) {
        anyhow::bail!("backend.keys looks like a key; put `NAME KEY` in a file, and set the file's path here");
    }
    let tls = config.backend_tls().map(|(certificate, key)| ServerTls::load("backend", TlsFiles { certificate, key }));
    let kindred_config::Backend { changes_per_minute: per_minute, changes_per_day: per_day, .. } = config.backend;
    Ok(Some(Options {
        keys: SecretFile::load(keys, text_file::read_lossy).map_err(|cause| anyhow!("backend.keys: {cause}"))?,
        tls: tls.transpose().context("backend.certificate and backend.key")?,
        change_limits: ChangeLimits { per_minute, per_day },
        connections_max: limits::CONNECTIONS_MAX,
    }))
}

/// The error about a missing file would write such a key to the log.
fn is_pasted_key(path: &Path) -> bool {
    let text = path.to_string_lossy();
    let is_key = ApiKeys::check_key(&text).is_ok() && !text.contains(['/', '.']);
    (is_key || text.parse::<ApiKeys>().is_ok()) && !path.exists()
}

pub(super) async fn listen(config: &Config) -> anyhow::Result<TcpListener> {
    let address = config.listen.backend.clone();
    Ok(TcpListener::bind(&address).await.map_err(|source| kindred_node::Error::Listen { address, source })?)
}

/// Reads the endpoints' files, and contacts none of them.
pub(super) fn webhooks(config: &Config) -> anyhow::Result<Vec<Arc<dyn WebhookEndpoint>>> {
    config
        .webhooks
        .iter()
        .map(|(name, section)| Ok(Arc::new(webhook(name, section)?.sent_by(&config.node.name)) as _))
        .collect()
}

fn webhook(
    name: &str,
    kindred_config::Webhook { url, secret, ca, types }: &kindred_config::Webhook,
) -> anyhow::Result<Webhook> {
    let url = parse_url(url).map_err(|cause| anyhow!("webhooks.{name}.url: {cause}"))?;
    if secret.to_string_lossy().trim().starts_with("whsec_") && !secret.exists() {
        anyhow::bail!("webhooks.{name}.secret looks like a secret; put it in a file, and set the file's path here");
    }
    let secrets = SecretFile::load(secret, text_file::read_lossy);
    let secrets = secrets.map_err(|cause| anyhow!("webhooks.{name}.secret: {cause}"))?;
    let ca = ca
        .as_ref()
        .map(|ca| text_file::read_lossy(ca).with_context(|| format!("webhooks.{name}.ca: {}", ca.display())));
    Webhook::new(name, url, secrets, ca.transpose()?.as_deref(), &kindred_client::env::real())
        .map_err(|cause| anyhow!("webhooks.{name}: {cause}"))?
        .with_types(types)
        .map_err(|cause| anyhow!("webhooks.{name}.types: {cause}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_in_place_of_its_file_is_recognized() {
        let key = "0123456789abcdef0123456789abcdef";
        let texts = [key.to_owned(), format!("app {key}/=\n"), format!("/etc/{key}/keys"), "keys".to_owned()];
        assert_eq!(texts.map(|text| is_pasted_key(Path::new(&text))), [true, true, false, false]);
    }
}
