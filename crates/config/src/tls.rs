//! The `[tls]` section: how peers are authenticated.

use std::path::PathBuf;

use anyhow::{anyhow, bail};
use kindred_wire::caller::Role;
use kindred_wire::tls::{BuiltIn, Files, PATTERNS_MAX, Pattern, Roles};
use serde::{Deserialize, Deserializer, Serialize};

use super::check::{check_name, check_range};
use super::{OFF, integer};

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
    /// How callers are authenticated. With `mutual`, connections use TLS 1.3, and each caller's certificate decides its
    /// role. With `plaintext`, anything that reaches `listen.node` controls the cluster, so use it only on a private
    /// network. That mode allows no certificate files, trust domain or roles in this section.
    pub mode: Mode,
    /// A directory with `tls.crt`, `tls.key` and `ca.crt`, such as a mounted Kubernetes Secret. Mode `mutual` needs
    /// either this or all of `certificate`, `key` and `trust`. Each of those keys overrides one file of the directory.
    pub directory: Option<PathBuf>,
    /// The path of a PEM file with the node's certificate, followed by any intermediates. The node presents it both as
    /// a server and as a client of other nodes.
    pub certificate: Option<PathBuf>,
    /// The path of a PEM file with the unencrypted private key of the node's certificate.
    pub key: Option<PathBuf>,
    /// The path of a PEM file with the CAs that issue the certificates of nodes, gateways and operators. While you
    /// replace a CA, list both the old and the new one.
    pub trust: Option<PathBuf>,
    /// How often the node rereads its certificate, key and CAs, from 100ms to 1h. New connections use the new files
    /// without a restart. SIGHUP makes the node reread them at once.
    #[serde(default = "default_reload", deserialize_with = "integer")]
    pub reload_interval_ms: u64,
    /// The role of every caller of `listen.gateway` in mode `plaintext`: `gateway`, which applies if this is unset, or
    /// `operator`. `kindred ctl` needs `operator`, which lets every caller administer the cluster. Mode `mutual` does
    /// not allow this key.
    pub plaintext_role: Option<String>,
    /// The `DOMAIN` that the node accepts in the built-in identities, `spiffe://kindred/DOMAIN/ROLE/NAME`, which
    /// `kindred certificates` issues. It keeps apart clusters that share a CA. Without it, the node accepts the domain
    /// of its own certificate. With `off`, only `tls.roles` grants roles.
    pub trust_domain: Option<String>,
    /// This section gives roles to certificates from your own CA, by their SPIFFE IDs or DNS names. Those from
    /// `kindred certificates` need no entry. In a pattern, `*` and `{name}` each match one path segment or DNS label,
    /// and `{name}` becomes the caller's name. A certificate that matches no role, or two, is refused. Give every node
    /// the same patterns.
    pub roles: Option<RolePatterns>,
}

/// The `[tls.roles]` table: the SPIFFE IDs and DNS names of each role.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RolePatterns {
    /// Up to 256 patterns for the certificates of nodes, which may use the peer protocol on `listen.node`. If a pattern
    /// has `{name}`, that part of a node's certificate must equal its `node.name`.
    #[serde(deserialize_with = "patterns")]
    node: Vec<String>,
    /// Up to 256 patterns for the certificates of gateways and sidecars, which may call the public services on
    /// `listen.gateway`.
    #[serde(deserialize_with = "patterns")]
    gateway: Vec<String>,
    /// Up to 256 patterns for the certificates of operators. An operator may call the public and the admin services,
    /// and change accounts without a device's signature.
    #[serde(deserialize_with = "patterns")]
    operator: Vec<String>,
    /// Up to 256 patterns for the certificates of probes, which may only report that their rounds fail.
    #[serde(deserialize_with = "patterns")]
    probe: Vec<String>,
}

/// Deserializes a list, also from a comma-separated string as environment variables supply it.
fn patterns<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a list of SPIFFE IDs or DNS names")]
    enum Patterns {
        List(Vec<String>),
        Text(String),
    }
    Ok(match Patterns::deserialize(deserializer)? {
        Patterns::List(list) => list,
        Patterns::Text(text) => text.split([',', ' ', '\n']).filter(|it| !it.is_empty()).map(str::to_owned).collect(),
    })
}

fn default_reload() -> u64 {
    5_000
}

impl Tls {
    /// Returns a plaintext section, in which every client of `listen.gateway` gets `role`.
    pub fn plaintext(role: Role) -> Self {
        Self {
            mode: Mode::Plaintext,
            directory: None,
            certificate: None,
            key: None,
            trust: None,
            reload_interval_ms: default_reload(),
            plaintext_role: Some(role.name().to_owned()),
            trust_domain: None,
            roles: None,
        }
    }

    pub fn mutual(files: Files) -> Self {
        Self {
            mode: Mode::Mutual,
            certificate: Some(files.certificate),
            key: Some(files.key),
            trust: Some(files.trust),
            plaintext_role: None,
            ..Self::plaintext(Role::Gateway)
        }
    }

    pub fn files(&self) -> anyhow::Result<Files> {
        let given = [&self.certificate, &self.key, &self.trust];
        crate::certificates::override_files(self.directory.as_deref().map(Files::in_directory), given).ok_or_else(
            || {
                anyhow!(
                    "tls.mode `mutual` requires tls.certificate, tls.key and tls.trust; set each to a PEM file, or set \
                 tls.directory to a directory with tls.crt, tls.key and ca.crt"
                )
            },
        )
    }

    /// Parses `tls.roles` and `tls.trust_domain`.
    pub fn role_mapping(&self) -> anyhow::Result<Roles> {
        let built_in = match self.trust_domain.as_deref() {
            None => BuiltIn::OwnTrustDomain,
            Some(OFF) => BuiltIn::Off,
            Some(name) => check_name("tls.trust_domain", name).map(|()| BuiltIn::TrustDomain(name.into()))?,
        };
        let RolePatterns { node, gateway, operator, probe } = self.roles.clone().unwrap_or_default();
        let mut roles = Roles { patterns: Vec::new(), built_in };
        for (role, texts) in
            [(Role::Node, node), (Role::Gateway, gateway), (Role::Operator, operator), (Role::Probe, probe)]
        {
            let key = format!("tls.roles.{}", role.name());
            if texts.len() > PATTERNS_MAX {
                bail!("{key} has {} patterns; the limit is {PATTERNS_MAX}", texts.len());
            }
            for text in texts {
                let pattern: Pattern = text.parse().map_err(|why| anyhow!("{key}: {why}"))?;
                if let Some((other, _)) = roles.patterns.iter().find(|(other, it)| *other != role && *it == pattern) {
                    bail!("{key}: `{pattern}` is also in tls.roles.{}; a certificate has one role", other.name());
                }
                roles.patterns.push((role, pattern));
            }
        }
        Ok(roles)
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
            Mode::Mutual => self.files().and_then(|_| self.role_mapping()).map(drop),
            Mode::Plaintext if self.certificate.is_some() || self.key.is_some() || self.trust.is_some() => {
                bail!("tls.certificate, tls.key and tls.trust are not allowed with tls.mode `plaintext`; remove them")
            }
            Mode::Plaintext if self.directory.is_some() || self.roles.is_some() || self.trust_domain.is_some() => {
                bail!("tls.directory, tls.roles and tls.trust_domain need tls.mode `mutual`; remove them")
            }
            Mode::Plaintext => self.granted_role().map(drop),
        }
    }
}
