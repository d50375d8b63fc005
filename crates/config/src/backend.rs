//! The `[backend]` section: who may call `listen.backend`, how often, and over which TLS.

use std::path::PathBuf;

use anyhow::bail;
use serde::{Deserialize, Serialize};

use super::address::Address;
use super::check::check_range;
use super::{Config, Mode, OFF, integer};

const CHANGES_MAX: u64 = 1_000_000_000;

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Backend {
    /// The path of the file with the API keys, which `listen.backend` requires. Each line is `NAME KEY`: a name for the
    /// caller, and a key of 32 to 256 characters, as from `openssl rand -hex 32`. The node reloads the file when it
    /// changes.
    pub keys: Option<PathBuf>,
    /// The path of a PEM file with the backend API's certificate, followed by any intermediates. Set it, together with
    /// `backend.key`, if your backend cannot verify the node's own certificate. Without it, the API uses the node's
    /// certificate, or no TLS if `tls.mode` is `plaintext`.
    pub certificate: Option<PathBuf>,
    /// The path of a PEM file with the private key of `backend.certificate`.
    pub key: Option<PathBuf>,
    /// Whether to serve the backend API without TLS. API keys then travel unencrypted, so use it only on loopback or in
    /// a service mesh that encrypts traffic. It cannot be combined with `backend.certificate`.
    pub plaintext: bool,
    /// How many changes, such as sign-outs and locks, each name in `backend.keys` may make at this node per minute,
    /// from 1 to 1000000000. It limits the harm of a leaked key or a faulty script. Raise it if your backend's normal
    /// work gets `RATE_LIMITED`.
    #[serde(deserialize_with = "integer")]
    pub changes_per_minute: u32,
    /// How many changes each name in `backend.keys` may make at this node per day, from 1 to 1000000000. The allowance
    /// refills evenly, and a restart resets it. Raise it before you change accounts in bulk.
    #[serde(deserialize_with = "integer")]
    pub changes_per_day: u32,
}

impl Default for Backend {
    fn default() -> Self {
        Self {
            keys: None,
            certificate: None,
            key: None,
            plaintext: false,
            changes_per_minute: 60,
            changes_per_day: 10_000,
        }
    }
}

impl Config {
    /// The certificate and the private key of `listen.backend`. `None` means plaintext.
    pub fn backend_tls(&self) -> Option<(PathBuf, PathBuf)> {
        let own = || self.tls.as_ref().filter(|tls| tls.mode == Mode::Mutual)?.files().ok();
        let given = self.backend.certificate.clone().zip(self.backend.key.clone());
        given.or_else(|| own().map(|files| (files.certificate, files.key))).filter(|_| !self.backend.plaintext)
    }

    pub(super) fn check_backend(&self) -> anyhow::Result<()> {
        let backend = &self.backend;
        if self.listen.backend != OFF && backend.keys.is_none() {
            bail!("listen.backend requires backend.keys; set it to the path of a file with lines `NAME KEY`");
        }
        if backend.certificate.is_some() != backend.key.is_some() {
            bail!("backend.certificate and backend.key belong together; set both, or neither to use the node's own");
        }
        if backend.plaintext && backend.certificate.is_some() {
            bail!(
                "backend.certificate and backend.key are not allowed with backend.plaintext; remove one or the other"
            );
        }
        check_range("backend.changes_per_minute", backend.changes_per_minute.into(), 1..=CHANGES_MAX)?;
        check_range("backend.changes_per_day", backend.changes_per_day.into(), 1..=CHANGES_MAX)
    }

    pub(super) fn backend_warning(&self) -> Option<String> {
        let Some(address) = Address::parse(&self.listen.backend) else {
            let warning = "backend.keys is set, but listen.backend is off; set it to an address such as 0.0.0.0:7404";
            return self.backend.keys.as_ref().map(|_| warning.to_owned());
        };
        (self.backend_tls().is_none() && (address.is_wildcard() || !address.is_local_only())).then(|| {
            format!(
                "listen.backend `{}` has no TLS, so API keys cross the network unencrypted; unless a service mesh \
                 encrypts them, set backend.certificate and backend.key",
                self.listen.backend
            )
        })
    }
}
