//! The backend API and the webhook of `kindred dev`.

use std::path::Path;

use kindred_backend::{ApiKeys, WebhookSecrets};
use kindred_config::Listen;
use kindred_core::env::Env;
use kindred_core::id::hex;
use kindred_launcher::cluster::{BackendOptions, WebhookOptions};
use kindred_process::output::Exit;
use serde_json::{Value, json};

const URL_VARIABLE: &str = "KINDRED_BACKEND_URL";
const KEY_VARIABLE: &str = "KINDRED_BACKEND_KEY";
const SECRET_VARIABLE: &str = "KINDRED_WEBHOOK_SECRET";

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Your app's backend (KINDRED_BACKEND_KEY and KINDRED_WEBHOOK_SECRET are used if set)")]
pub(super) struct BackendArgs {
    /// Send every event to this URL as a webhook.
    #[arg(long, value_name = "URL")]
    webhook: Option<String>,
    /// Changes that the backend may make per minute at each node [default: 60].
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    backend_changes_per_minute: Option<u32>,
}

impl BackendArgs {
    /// Takes each secret from its variable, else from `--data`, else generates it.
    pub(super) fn options(self, data: Option<&Path>, env: &Env) -> anyhow::Result<BackendOptions> {
        let key = variable(KEY_VARIABLE, ApiKeys::check_key)?.or_else(|| BackendOptions::stored_key(data?));
        let webhook = |url: String| {
            kindred_backend::parse_url(&url).map_err(|cause| Exit::usage(format!("--webhook: {cause}")))?;
            let secret = variable(SECRET_VARIABLE, |text| text.parse::<WebhookSecrets>().map(drop))?;
            let secret = secret.or_else(|| BackendOptions::stored_secret(data?));
            anyhow::Ok(WebhookOptions { url, secret: secret.unwrap_or_else(|| WebhookSecrets::generate(env)) })
        };
        Ok(BackendOptions {
            key: key.unwrap_or_else(|| hex(&env.random::<24>())),
            changes_per_minute: self.backend_changes_per_minute,
            webhook: self.webhook.map(webhook).transpose()?,
        })
    }
}

fn variable(name: &str, check: fn(&str) -> Result<(), String>) -> anyhow::Result<Option<String>> {
    let value = std::env::var_os(name).unwrap_or_default().to_string_lossy().trim().to_owned();
    if value.is_empty() {
        return Ok(None);
    }
    check(&value).map_err(|cause| Exit::usage(format!("{name}: {cause}; or unset it to have one generated")))?;
    Ok(Some(value))
}

/// What an app's backend needs to use the cluster.
pub(super) struct BackendSettings {
    /// Fields of the JSON output.
    pub(super) json: Vec<(&'static str, Value)>,
    /// Shell commands that set the variables.
    pub(super) exports: Vec<String>,
}

impl BackendSettings {
    pub(super) fn new(options: &BackendOptions, addresses: &[Listen]) -> Self {
        let urls: Vec<_> = addresses.iter().map(|listen| format!("http://{}", listen.backend)).collect();
        let mut json = vec![("backend", json!({ "urls": urls, "key": options.key }))];
        let mut exports = vec![export(URL_VARIABLE, &urls.join(",")), export(KEY_VARIABLE, &options.key)];
        if let Some(WebhookOptions { url, secret }) = &options.webhook {
            json.push(("webhook", json!({ "url": url, "secret": secret })));
            exports.push(export(SECRET_VARIABLE, secret));
        }
        Self { json, exports }
    }
}

fn export(name: &str, value: &str) -> String {
    match value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-+=/:.,".contains(&byte)) {
        true => format!("export {name}={value}"),
        false => format!("export {name}='{}'", value.replace('\'', r"'\''")),
    }
}
