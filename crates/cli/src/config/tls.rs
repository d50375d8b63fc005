//! The `[tls]` section: how peers are authenticated.

use std::path::PathBuf;

use anyhow::bail;
use kindred_wire::caller::Role;
use kindred_wire::tls::Files;
use serde::{Deserialize, Serialize};

use super::check::check_range;
use super::integer;

pub const MISSING_SECTION_HINT: &str = "add [tls] with mode = \"mutual\" and the PEM files certificate, key and trust \
     (`kindred certificates` generates them for development), or, on a private \
     network only, with mode = \"plaintext\"";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase", try_from = "String")]
pub enum Mode {
    /// Mutual TLS 1.3 on both gRPC listeners and on all outgoing connections.
    Mutual,
    /// No authentication: each listener grants a fixed role to every client.
    Plaintext,
}

/// The `config` crate's own error for an unknown variant does not list the valid ones.
impl TryFrom<String> for Mode {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        match text.as_str() {
            "mutual" => Ok(Self::Mutual),
            "plaintext" => Ok(Self::Plaintext),
            _ => Err(format!("invalid value `{text}`, expected `mutual` or `plaintext`")),
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tls {
    pub mode: Mode,
    /// PEM file with this node's certificate, followed by intermediates.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trust: Option<PathBuf>,
    /// How often the files are checked for changes. SIGHUP triggers an immediate check.
    #[serde(default = "default_reload", deserialize_with = "integer")]
    pub reload_interval_ms: u64,
    /// The role (`gateway` or `operator`) that plaintext mode grants to every client of `listen.gateway`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plaintext_role: Option<String>,
}

fn default_reload() -> u64 {
    5_000
}

impl Tls {
    /// Returns a plaintext section, in which every client of `listen.gateway` gets `role`.
    pub fn plaintext(role: Role) -> Self {
        let plaintext_role = Some(role.name().to_owned());
        let (certificate, key, trust) = (None, None, None);
        Self { mode: Mode::Plaintext, certificate, key, trust, reload_interval_ms: default_reload(), plaintext_role }
    }

    pub fn mutual(files: Files) -> Self {
        Self {
            mode: Mode::Mutual,
            certificate: Some(files.certificate),
            key: Some(files.key),
            trust: Some(files.trust),
            reload_interval_ms: default_reload(),
            plaintext_role: None,
        }
    }

    pub fn files(&self) -> anyhow::Result<Files> {
        let (Some(certificate), Some(key), Some(trust)) = (&self.certificate, &self.key, &self.trust) else {
            bail!("tls.mode `mutual` requires tls.certificate, tls.key and tls.trust; set each to a PEM file");
        };
        Ok(Files { certificate: certificate.clone(), key: key.clone(), trust: trust.clone() })
    }

    /// Returns the role of every client of `listen.gateway` in plaintext mode.
    pub fn granted_role(&self) -> anyhow::Result<Role> {
        match self.plaintext_role.as_deref() {
            None | Some("gateway") => Ok(Role::Gateway),
            Some("operator") => Ok(Role::Operator),
            Some(other) => bail!("tls.plaintext_role `{other}` must be `gateway` or `operator`"),
        }
    }

    /// Validates the section without reading the files.
    pub fn check(&self) -> anyhow::Result<()> {
        check_range("tls.reload_interval_ms", self.reload_interval_ms, 100..=3_600_000)?;
        match self.mode {
            Mode::Mutual if self.plaintext_role.is_some() => {
                bail!("tls.plaintext_role is not allowed with tls.mode `mutual`; remove it")
            }
            Mode::Mutual => self.files().map(drop),
            Mode::Plaintext if self.certificate.is_some() || self.key.is_some() || self.trust.is_some() => {
                bail!("tls.certificate, tls.key and tls.trust are not allowed with tls.mode `plaintext`; remove them")
            }
            Mode::Plaintext => self.granted_role().map(drop),
        }
    }
}
