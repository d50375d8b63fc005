//! The settings with which a local cluster serves an app's backend.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use kindred_process::files::write_secret;
use kindred_process::text_file;

/// The name of the cluster's only backend, and of its only webhook endpoint.
const NAME: &str = "dev";
const KEYS_FILE: &str = "backend-keys";
const SECRET_FILE: &str = "webhook-secret";

/// The API is served in plaintext, on the `backend` addresses of the topology.
pub struct BackendOptions {
    pub key: String,
    /// Overrides the setting `backend.changes_per_minute`.
    pub changes_per_minute: Option<u32>,
    pub webhook: Option<WebhookOptions>,
}

pub struct WebhookOptions {
    pub url: String,
    pub secret: String,
}

impl BackendOptions {
    /// The key that an earlier start left in a cluster's root directory.
    pub fn stored_key(root: &Path) -> Option<String> {
        last_word(&root.join(KEYS_FILE))
    }

    /// Like [`Self::stored_key`], for the webhook's secret.
    pub fn stored_secret(root: &Path) -> Option<String> {
        last_word(&root.join(SECRET_FILE))
    }

    /// Writes the files of secrets, and returns the sections that name them.
    pub(super) fn write(
        &self,
        root: &Path,
    ) -> anyhow::Result<(kindred_config::Backend, BTreeMap<String, kindred_config::Webhook>)> {
        let defaults = kindred_config::Backend::default();
        let changes_per_minute = self.changes_per_minute.unwrap_or(defaults.changes_per_minute);
        let backend = kindred_config::Backend {
            keys: Some(replace(root.join(KEYS_FILE), &format!("{NAME} {}", self.key))?),
            plaintext: true,
            changes_per_minute,
            changes_per_day: defaults.changes_per_day.max(changes_per_minute),
            ..defaults
        };
        let mut webhooks = BTreeMap::new();
        if let Some(WebhookOptions { url, secret }) = &self.webhook {
            let secret = replace(root.join(SECRET_FILE), secret)?;
            webhooks.insert(
                NAME.to_owned(),
                kindred_config::Webhook { url: url.clone(), secret, ca: None, types: Vec::new() },
            );
        }
        Ok((backend, webhooks))
    }
}

fn last_word(path: &Path) -> Option<String> {
    text_file::read(path).ok()?.split_whitespace().last().map(str::to_owned)
}

fn replace(path: PathBuf, line: &str) -> anyhow::Result<PathBuf> {
    // If the old file cannot be removed, creating the new one reports it.
    let _ = std::fs::remove_file(&path);
    write_secret(&path, &format!("{line}\n")).map(|()| path)
}
