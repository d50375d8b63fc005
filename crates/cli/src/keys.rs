//! The key file of a primary or companion device: JSON, readable only by its owner.

use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use kindred_client::{env, request_id};
use kindred_core::id::{AccountId, RequestId, SessionId, hex, unhex};
use serde::{Deserialize, Serialize};

/// A device's persistent state. It holds a secret, so it does not implement `Debug`.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyFile {
    /// Ed25519 secret key; 32 bytes in hex.
    secret: String,
    /// The replacement key, while a rotation is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    next_secret: Option<String>,
    /// Id of the cluster that the device trusts; 16 bytes in hex.
    pub cluster: Option<String>,
    /// Account id once registered or linked: text, or hex with a 0x prefix.
    pub account: Option<String>,
    /// Session id once registered or linked; 16 bytes in hex.
    pub session: Option<String>,
    /// An operation whose outcome is still unknown.
    pending: Option<Pending>,
    #[serde(skip)]
    path: PathBuf,
}

/// An unfinished operation and its request id. A retry reuses the id and gets the first attempt's result.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Pending {
    act: String,
    request: String,
}

impl KeyFile {
    pub fn open_or_create(path: &Path) -> anyhow::Result<Self> {
        if path.exists() {
            return Self::open(path);
        }
        let secret: [u8; 32] = env::real().random();
        let file = Self {
            secret: hex(&secret),
            next_secret: None,
            cluster: None,
            account: None,
            session: None,
            pending: None,
            path: path.to_owned(),
        };
        write_secret(path, &serde_json::to_string_pretty(&file)?)?;
        Ok(file)
    }

    pub fn open(path: &Path) -> anyhow::Result<Self> {
        let text = crate::text_file::read(path).map_err(|error| {
            let hint = " (create one with `kindred phone --keys FILE register ACCOUNT`)";
            let hint = if error.kind() == std::io::ErrorKind::NotFound { hint } else { "" };
            anyhow::Error::new(error).context(format!("cannot read key file {}{hint}", path.display()))
        })?;
        let mut file: Self = serde_json::from_str(&text).with_context(|| format!("key file {}", path.display()))?;
        file.path = path.to_owned();
        Ok(file)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Replaces the file atomically.
    pub fn save(&self) -> anyhow::Result<()> {
        let next = self.path.with_extension("new");
        if next.exists() {
            std::fs::remove_file(&next).with_context(|| format!("remove {}", next.display()))?;
        }
        write_secret(&next, &serde_json::to_string_pretty(self)?)?;
        std::fs::rename(&next, &self.path).with_context(|| format!("write {}", self.path.display()))
    }

    /// Returns the request id for an operation, persisting it before use. Reuses the previous id if the same operation
    /// is still pending.
    pub fn begin(&mut self, act: &str) -> anyhow::Result<RequestId> {
        if let Some(pending) = self.pending.as_ref().filter(|pending| pending.act == act) {
            let request = unhex(&pending.request).and_then(|bytes| RequestId::from_slice(&bytes));
            return request.with_context(|| {
                format!("key file {}: `pending.request` is not a valid request id", self.path.display())
            });
        }
        let request = request_id(&env::real());
        self.pending = Some(Pending { act: act.to_owned(), request: request.to_string() });
        self.save()?;
        Ok(request)
    }

    pub fn complete(&mut self) -> anyhow::Result<()> {
        self.pending = None;
        self.save()
    }

    pub fn secret(&self) -> anyhow::Result<[u8; 32]> {
        self.parse_secret("secret", &self.secret)
    }

    fn parse_secret(&self, field: &str, text: &str) -> anyhow::Result<[u8; 32]> {
        let secret = unhex(text).and_then(|bytes| bytes.try_into().ok());
        secret.with_context(|| format!("key file {}: `{field}` is not 64 hex digits", self.path.display()))
    }

    /// Returns the replacement key for a rotation, generating and persisting it before it is sent anywhere.
    pub fn next_secret(&mut self) -> anyhow::Result<[u8; 32]> {
        if let Some(text) = &self.next_secret {
            return self.parse_secret("next_secret", text);
        }
        let secret: [u8; 32] = env::real().random();
        self.next_secret = Some(hex(&secret));
        self.save()?;
        Ok(secret)
    }

    pub fn promote_next_secret(&mut self) -> anyhow::Result<()> {
        if let Some(next) = self.next_secret.take() {
            self.secret = next;
        }
        self.complete()
    }

    pub fn save_session(&mut self, account: &AccountId, session: SessionId) -> anyhow::Result<()> {
        (self.account, self.session) = (Some(account.to_string()), Some(session.to_string()));
        self.save()
    }

    pub fn account(&self) -> anyhow::Result<AccountId> {
        let text = self.account.as_deref().with_context(|| {
            format!("{} has no account yet; run `kindred phone --keys FILE register ACCOUNT`", self.path.display())
        })?;
        account_id(text)
    }

    pub fn session(&self) -> anyhow::Result<SessionId> {
        let text = self.session.as_deref();
        session_id(text.with_context(|| format!("{} has no session yet", self.path.display()))?)
    }
}

/// Parses an account id: text, or hex with a 0x prefix.
pub fn account_id(text: &str) -> anyhow::Result<AccountId> {
    AccountId::parse(text).context("an account id must be 1 to 64 bytes")
}

pub fn session_id(text: &str) -> anyhow::Result<SessionId> {
    kindred_wire::pasted::hex_id(text).map(SessionId).context("a session id must be 32 hex digits")
}

/// Creates a file that only its owner can read, and syncs it.
pub(crate) fn write_secret(path: &Path, text: &str) -> anyhow::Result<()> {
    let file = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let written = file.and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all()));
    written.with_context(|| format!("cannot create {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pending_operation_reuses_request_id() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("phone.json");
        let first = KeyFile::open_or_create(&path).unwrap().begin("unlink a").unwrap();
        let mut reopened = KeyFile::open(&path).unwrap();
        assert_eq!(reopened.begin("unlink a").unwrap(), first);
        reopened.complete().unwrap();
        assert_ne!(KeyFile::open(&path).unwrap().begin("unlink a").unwrap(), first);
    }

    #[test]
    fn next_key_persists_until_promoted() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("phone.json");
        let first = KeyFile::open_or_create(&path).unwrap().secret().unwrap();
        let next = KeyFile::open(&path).unwrap().next_secret().unwrap();
        let mut reopened = KeyFile::open(&path).unwrap();
        assert_eq!((reopened.next_secret().unwrap(), reopened.secret().unwrap()), (next, first));
        reopened.promote_next_secret().unwrap();
        assert_eq!(KeyFile::open(&path).unwrap().secret().unwrap(), next);
        assert!(!std::fs::read_to_string(&path).unwrap().contains("next_secret"));
    }

    #[test]
    fn file_is_read_however_it_was_saved() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("phone.json");
        let secret = KeyFile::open_or_create(&path).unwrap().secret().unwrap();
        for bytes in crate::text_file::saved_forms(&std::fs::read_to_string(&path).unwrap()) {
            std::fs::write(&path, bytes).unwrap();
            assert_eq!(KeyFile::open(&path).unwrap().secret().unwrap(), secret);
        }
        let error = KeyFile::open_or_create(&dir.path().join("missing/phone.json")).err().unwrap();
        assert!(error.to_string().contains("missing/phone.json"), "{error}");
    }

    #[test]
    fn different_operations_get_different_request_ids() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = KeyFile::open_or_create(&dir.path().join("phone.json")).unwrap();
        assert_ne!(file.begin("unlink a").unwrap(), file.begin("unlink b").unwrap());
    }
}
