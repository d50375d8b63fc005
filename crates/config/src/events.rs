//! The `[events]` and `[webhooks.NAME]` sections.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{anyhow, bail};
use kindred_core::limits::{EVENT_RETENTION_MS_DEFAULT, EVENT_RETENTION_MS_MAX, WEBHOOKS_MAX};
use kindred_process::duration;
use serde::{Deserialize, Serialize};

use super::{Config, OFF};

const RETENTION_MS_MIN: u64 = 1_000;
const NAME_BYTES_MAX: usize = 32;

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Events {
    /// How long events are kept, from 1s to 30d. Make it longer than any outage of your backend, because a consumer
    /// that falls further behind gets `events.gap` in place of the expired events. `off` records no events, and cannot
    /// be combined with webhooks.
    pub retention: String,
    /// Whether the cluster records `account.locked` and `account.unlocked`. Turn it off only if a consumer of your
    /// events fails on these types.
    pub locks: bool,
}

impl Default for Events {
    fn default() -> Self {
        Self { retention: format!("{}h", EVENT_RETENTION_MS_DEFAULT / 3_600_000), locks: true }
    }
}

impl Events {
    /// Zero if events are off.
    pub fn retention(&self) -> anyhow::Result<Duration> {
        let text = self.retention.trim();
        if text.eq_ignore_ascii_case(OFF) {
            return Ok(Duration::ZERO);
        }
        if text.parse::<f64>().is_ok() {
            bail!("events.retention `{text}` needs a unit, as in \"72h\"; \"off\" records no events");
        }
        let ms = duration::millis_in(RETENTION_MS_MIN..=EVENT_RETENTION_MS_MAX)(text);
        ms.map(Duration::from_millis).map_err(|cause| anyhow!("events.retention: {cause}; \"off\" records no events"))
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Webhook {
    /// The `https://` or `http://` URL to which each event is posted. A redirect counts as a failed delivery.
    pub url: String,
    /// The path of a file with 1 to 8 signing secrets, one per line, as from `echo whsec_$(openssl rand -base64 32)`. A
    /// delivery has one signature for each secret, so you can add a new secret before you remove the old one. The node
    /// reloads the file when it changes.
    pub secret: PathBuf,
    /// The path of a PEM file with the CAs to trust instead of the system's. Set it if a private CA issued the
    /// endpoint's certificate. The node reads it only at startup.
    #[serde(default)]
    pub ca: Option<PathBuf>,
    /// The types of events to send, such as `["session.ended", "recovery.*"]`. An empty list or `*` selects all events
    /// of accounts. Add `fault.*` for the faults that Kindred detects. The endpoint always gets `events.gap`, which
    /// reports missing events.
    #[serde(default)]
    pub types: Vec<String>,
}

/// Hides the URL's credentials and query from `kindred config show`.
pub(super) fn without_secrets(url: &str) -> String {
    let scheme = ["https://", "http://"].into_iter().find(|scheme| url.starts_with(scheme)).unwrap_or_default();
    let start = url.rfind('@').unwrap_or(scheme.len());
    let end = url.find('?').unwrap_or(url.len());
    let hidden = |is_present, text| if is_present { text } else { "" };
    // An unescaped `?` in a password or `@` in a query leaves nothing that is known to be public.
    let public = url.get(start..end).unwrap_or_default();
    let parts = [scheme, hidden(start > scheme.len(), "***"), public, hidden(end < url.len(), "?***")];
    parts.concat()
}

impl Config {
    pub(super) fn check_events(&self) -> anyhow::Result<()> {
        if self.events.retention()?.is_zero() && !self.webhooks.is_empty() {
            bail!("events.retention is off, so webhooks would get nothing; set a retention, or remove the webhooks");
        }
        if self.webhooks.len() > WEBHOOKS_MAX {
            bail!("webhooks has {} endpoints, but the limit is {WEBHOOKS_MAX}; remove some", self.webhooks.len());
        }
        for name in self.webhooks.keys() {
            let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
            if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
                let name = name.escape_debug();
                bail!("webhooks: invalid name `{name}`; use 1 to {NAME_BYTES_MAX} characters from a-z 0-9 -");
            }
        }
        Ok(())
    }

    pub(super) fn webhook_warnings(&self) -> Vec<String> {
        let is_plaintext = |url: &str| url.trim().to_ascii_lowercase().starts_with("http:");
        let unused = self.webhooks.iter().filter(|(_, webhook)| webhook.ca.is_some() && is_plaintext(&webhook.url));
        let advice = "its URL begins with http://, so events are sent unencrypted; use https://, or remove `ca`";
        unused.map(|(name, _)| format!("webhooks.{name}.ca has no effect: {advice}")).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_shown_without_its_secrets() {
        for (url, shown) in [
            ("https://app.example/hook", "https://app.example/hook"),
            ("https://ann:s3@cr/t@app.example/hook?key=s3cret", "https://***@app.example/hook?***"),
            ("https://app.example/hook?key=a@s3cret", "https://***?***"),
            ("ann:s3cret@app.example", "***@app.example"),
        ] {
            assert_eq!(without_secrets(url), shown);
        }
    }

    #[test]
    fn config_show_hides_them() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let peers = [("a".into(), "a:1".into())].into();
        let mut config = Config::new("a", "eu", "/a".into(), vec!["eu".into()], peers, "/kek".into()).unwrap();
        let url = "https://app.example/hook?key=s3cret".into();
        config.webhooks.insert("app".into(), Webhook { url, secret: "/secret".into(), ca: None, types: Vec::new() });
        std::fs::write(&file, config.to_toml().unwrap()).unwrap();
        let (_, entries) = Config::explain(file.path(), &Default::default()).unwrap();
        let shown = entries.iter().find(|entry| entry.key == "webhooks.app.url").unwrap();
        assert_eq!(shown.value, "https://app.example/hook?***");
    }
}
