//! The settings and secrets that all machines share. A bundle is the recovery file, and what a new machine receives.

use std::collections::BTreeMap;

use anyhow::Context as _;
use kindred_backend::{ApiKeys, WebhookSecrets};
use kindred_backup::BackupKey;
use kindred_config::region_keys::KekFile;
use kindred_core::crypto::canonical::sha256;
use kindred_core::id::hex;
use serde::{Deserialize, Serialize};

use super::layout::Layout;
use super::{FORMAT, SharedSettings, authority, check_format, files};

pub const CA_CERTIFICATE: &str = "ca.pem";
pub const CA_KEY: &str = "secrets/ca.key";
pub const REGION_KEYS: &str = "secrets/keys";
pub const BACKUP_KEY: &str = "secrets/backup.key";
pub const BACKUP_CREDENTIALS: &str = "secrets/backup.env";
pub const BACKEND_KEYS: &str = "secrets/backend-keys";
pub const WEBHOOK_SECRET: &str = "secrets/webhook-secret";
pub const DPOP_NONCE_KEY: &str = "secrets/dpop-nonce.key";
pub const PROBE_KEY: &str = "secrets/probe.key";
pub const OIDC_BACKEND_KEY: &str = "secrets/oidc-backend-key";
pub const OIDC_CLIENT_SECRET: &str = "secrets/oidc-client-secret";
pub const NODE_OVERRIDES: &str = "node.local.env";
pub const AGENT_OVERRIDES: &str = "agent.local.env";
pub const GATEWAY_OVERRIDES: &str = "gateway.local.env";
pub const PROBE_OVERRIDES: &str = "probe.local.env";
pub const OIDC_VARIABLES: &str = "oidc.local.env";
pub const OIDC_OVERRIDES: &str = "oidc.local.toml";
const SECRET_BYTES_MIN: usize = 32;

/// Who reads a file, besides the agent, which passes all of them on.
#[derive(Clone, Copy)]
pub enum Reader {
    Everyone,
    Node,
    Gateway,
    Oidc,
    /// The operator edits the file, and root reads it.
    Supervisor,
}

/// The bundle's files, by their paths below /etc/kindred.
pub const FILES: [(&str, Reader); 17] = [
    (CA_CERTIFICATE, Reader::Everyone),
    (CA_KEY, Reader::Node),
    (REGION_KEYS, Reader::Node),
    (BACKUP_KEY, Reader::Node),
    (BACKUP_CREDENTIALS, Reader::Node),
    (BACKEND_KEYS, Reader::Node),
    (WEBHOOK_SECRET, Reader::Node),
    (DPOP_NONCE_KEY, Reader::Gateway),
    (PROBE_KEY, Reader::Gateway),
    (OIDC_BACKEND_KEY, Reader::Oidc),
    (OIDC_CLIENT_SECRET, Reader::Oidc),
    (NODE_OVERRIDES, Reader::Supervisor),
    (AGENT_OVERRIDES, Reader::Supervisor),
    (GATEWAY_OVERRIDES, Reader::Supervisor),
    (PROBE_OVERRIDES, Reader::Supervisor),
    (OIDC_VARIABLES, Reader::Supervisor),
    (OIDC_OVERRIDES, Reader::Supervisor),
];

/// It holds secrets, so it does not implement `Debug`.
#[derive(PartialEq, Serialize, Deserialize)]
pub struct Bundle {
    format: u32,
    pub settings: SharedSettings,
    files: BTreeMap<String, String>,
    /// The SHA-256 of `files`. A damaged secret would otherwise show only when it is used.
    checksum: String,
}

impl Bundle {
    pub fn generate(settings: SharedSettings) -> anyhow::Result<Self> {
        let env = kindred_client::env::real();
        let secret = || hex(&env.random::<32>()) + "\n";
        let (ca_certificate, ca_key) = authority::create_root()?;
        let oidc_key = secret();
        let overrides = "# Your own variables, as NAME=VALUE. Run `kindred setup` after a change.\n";
        let files = [
            (CA_CERTIFICATE, ca_certificate),
            (CA_KEY, ca_key),
            // One key for all regions, so that adding a region outdates no copy of the bundle.
            (REGION_KEYS, KekFile::generate(&["*".to_owned()], &env).text()),
            (BACKUP_KEY, BackupKey::generate()),
            (BACKUP_CREDENTIALS, String::new()),
            (BACKEND_KEYS, format!("app {}oidc {oidc_key}", secret())),
            (WEBHOOK_SECRET, WebhookSecrets::generate(&env) + "\n"),
            (DPOP_NONCE_KEY, secret()),
            (PROBE_KEY, secret()),
            (OIDC_BACKEND_KEY, oidc_key),
            (OIDC_CLIENT_SECRET, secret()),
            (NODE_OVERRIDES, overrides.to_owned()),
            (AGENT_OVERRIDES, overrides.to_owned()),
            (GATEWAY_OVERRIDES, overrides.to_owned()),
            (PROBE_OVERRIDES, overrides.to_owned()),
            (OIDC_VARIABLES, overrides.to_owned()),
            (OIDC_OVERRIDES, "# Your own [claims], [limits] and [[clients]]. Run `kindred setup` afterwards.\n".into()),
        ];
        Ok(Self::new(settings, files.map(|(name, text)| (name.to_owned(), text)).into()))
    }

    /// Reads the files as they are now.
    pub fn collect(layout: &Layout, settings: SharedSettings) -> anyhow::Result<Self> {
        let files = FILES.iter().map(|(name, _)| Ok(((*name).to_owned(), files::read(&layout.config(name))?)));
        Ok(Self::new(settings, files.collect::<anyhow::Result<_>>()?))
    }

    fn new(settings: SharedSettings, files: BTreeMap<String, String>) -> Self {
        Self { format: FORMAT, settings, checksum: checksum(&files), files }
    }

    pub fn check(&self) -> anyhow::Result<()> {
        check_format(self.format)?;
        anyhow::ensure!(self.checksum == checksum(&self.files), "its secrets have been altered; use another copy");
        Ok(())
    }

    /// Fails if a secret is malformed, so that it replaces no good copy.
    pub fn check_secrets(&self) -> anyhow::Result<()> {
        let long = [DPOP_NONCE_KEY, PROBE_KEY, OIDC_BACKEND_KEY, OIDC_CLIENT_SECRET];
        for (name, text) in &self.files {
            let is_valid = match name.as_str() {
                CA_CERTIFICATE => pem::parse(text).is_ok(),
                CA_KEY => rcgen::KeyPair::from_pem(text).is_ok(),
                REGION_KEYS => KekFile::parse(text).is_ok_and(|file| !file.regions().is_empty()),
                BACKUP_KEY => BackupKey::parse(text).is_ok(),
                BACKEND_KEYS => text.parse::<ApiKeys>().is_ok(),
                WEBHOOK_SECRET => text.parse::<WebhookSecrets>().is_ok(),
                name => !long.contains(&name) || text.trim().len() >= SECRET_BYTES_MIN,
            };
            anyhow::ensure!(is_valid, "{name} is malformed; correct it, or delete it to get the previous one back");
        }
        Ok(())
    }

    pub fn file(&self, name: &str) -> anyhow::Result<&str> {
        self.files.get(name).map(String::as_str).with_context(|| format!("the recovery file lacks {name}"))
    }

    pub fn set_file(&mut self, name: &str, text: String) {
        self.files.insert(name.to_owned(), text);
        self.checksum = checksum(&self.files);
    }
}

fn checksum(files: &BTreeMap<String, String>) -> String {
    let parts: Vec<_> = files.iter().flat_map(|(name, text)| [name.as_bytes(), text.as_bytes()]).collect();
    hex(&sha256(&parts).0)
}
