//! The key file of a primary or companion device: JSON, readable only by its owner.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use kindred_client::{env, request_id};
use kindred_core::id::{AccountId, KeyType, RequestId, SessionId, hex, unhex};
use kindred_process::files;
use kindred_process::output::Exit;
use serde::{Deserialize, Serialize};

/// A device's persistent state. It holds a secret, so it does not implement `Debug`.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyFile {
    /// Secret key; 32 bytes in hex.
    secret: String,
    /// The type of `secret`. Omitted for Ed25519.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key_type: Option<String>,
    /// The replacement key, while a rotation is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    next_secret: Option<String>,
    /// The type of `next_secret`; omitted for Ed25519.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    next_key_type: Option<String>,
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
        Self::open_or_create_as(path, None)
    }

    /// Creates the file with a key of `key_type`, by default Ed25519. An existing file must have that type, if given.
    pub fn open_or_create_as(path: &Path, key_type: Option<KeyType>) -> anyhow::Result<Self> {
        if path.exists() {
            let file = Self::open(path)?;
            let stored = file.key_type()?;
            return match key_type.filter(|wanted| *wanted != stored) {
                None => Ok(file),
                Some(wanted) => Err(Exit::usage(format!(
                    "key file {} has a key of type {stored}, not {wanted}; omit --key-type or use a new key file",
                    path.display()
                ))),
            };
        }
        let secret: [u8; 32] = env::real().random();
        let file = Self {
            secret: hex(&secret),
            key_type: stored_name(key_type.unwrap_or_default()),
            next_secret: None,
            next_key_type: None,
            cluster: None,
            account: None,
            session: None,
            pending: None,
            path: path.to_owned(),
        };
        files::write_secret(path, &serde_json::to_string_pretty(&file)?)?;
        Ok(file)
    }

    pub fn open(path: &Path) -> anyhow::Result<Self> {
        let text = kindred_process::text_file::read(path).map_err(|error| {
            let hint = " (create one with `kindred phone --keys FILE register ACCOUNT`)";
            let hint = if error.kind() == std::io::ErrorKind::NotFound { hint } else { "" };
            anyhow::Error::new(error).context(format!("cannot read key file {}{hint}", path.display()))
        })?;
        let mut file: Self = serde_json::from_str(&text).map_err(|error| {
            anyhow::anyhow!(
                "key file {} is damaged, is from a newer release or is not a device's key file ({error}); check the \
                 path, or restore the file",
                path.display()
            )
        })?;
        file.path = path.to_owned();
        Ok(file)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Replaces the file atomically.
    pub fn save(&self) -> anyhow::Result<()> {
        let written = files::replace(&self.path, serde_json::to_string_pretty(self)?, files::PRIVATE);
        written.with_context(|| format!("cannot write {}", self.path.display()))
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

    pub fn key_type(&self) -> anyhow::Result<KeyType> {
        self.parse_key_type("key_type", self.key_type.as_deref())
    }

    fn parse_key_type(&self, field: &str, name: Option<&str>) -> anyhow::Result<KeyType> {
        let parsed = name.map_or(Ok(KeyType::Ed25519), str::parse);
        parsed.map_err(|problem| anyhow::anyhow!("key file {}: `{field}`: {problem}", self.path.display()))
    }

    /// Returns the replacement key for a rotation, generating and persisting it before it is sent anywhere. By default
    /// it has the current key's type.
    pub fn next_key(&mut self, key_type: Option<KeyType>) -> anyhow::Result<(KeyType, [u8; 32])> {
        if let Some(text) = &self.next_secret {
            let pending = self.parse_key_type("next_key_type", self.next_key_type.as_deref())?;
            // The cluster may already have the pending key, so it cannot be exchanged for another.
            if key_type.is_some_and(|wanted| wanted != pending) {
                return Err(Exit::usage(format!(
                    "key file {} has an unfinished rotation to a key of type {pending}; run rotate-key without \
                     --key-type to finish it first",
                    self.path.display()
                )));
            }
            return Ok((pending, self.parse_secret("next_secret", text)?));
        }
        let key_type = key_type.unwrap_or(self.key_type()?);
        let secret = env::real().random::<32>();
        (self.next_secret, self.next_key_type) = (Some(hex(&secret)), stored_name(key_type));
        self.save()?;
        Ok((key_type, secret))
    }

    /// Forgets a replacement key that the cluster cannot have accepted.
    pub fn discard_next_key(&mut self) -> anyhow::Result<()> {
        (self.next_secret, self.next_key_type) = (None, None);
        self.complete()
    }

    pub fn promote_next_key(&mut self) -> anyhow::Result<()> {
        if let Some(next) = self.next_secret.take() {
            (self.secret, self.key_type) = (next, self.next_key_type.take());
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

fn stored_name(key_type: KeyType) -> Option<String> {
    (key_type != KeyType::Ed25519).then(|| key_type.name().to_owned())
}

/// Parses an account id: text, or hex with a 0x prefix.
pub fn account_id(text: &str) -> anyhow::Result<AccountId> {
    AccountId::parse(text).context("an account id must be 1 to 64 bytes")
}

pub fn session_id(text: &str) -> anyhow::Result<SessionId> {
    kindred_wire::pasted::hex_id(text).map(SessionId).context("a session id must be 32 hex digits")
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
        let next = KeyFile::open(&path).unwrap().next_key(None).unwrap().1;
        let mut reopened = KeyFile::open(&path).unwrap();
        assert_eq!((reopened.next_key(None).unwrap().1, reopened.secret().unwrap()), (next, first));
        reopened.promote_next_key().unwrap();
        assert_eq!(KeyFile::open(&path).unwrap().secret().unwrap(), next);
        assert!(!std::fs::read_to_string(&path).unwrap().contains("next_secret"));
    }

    #[test]
    fn key_type_follows_rotations_and_is_omitted_for_ed25519() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("phone.json");
        let open = || KeyFile::open_or_create(&path).unwrap();
        KeyFile::open_or_create_as(&path, Some(KeyType::P256)).unwrap();
        assert!(KeyFile::open_or_create_as(&path, Some(KeyType::Ed25519)).is_err());
        assert_eq!(open().next_key(None).unwrap().0, KeyType::P256);
        assert!(open().next_key(Some(KeyType::Ed25519)).is_err(), "the pending key must not be lost");
        open().discard_next_key().unwrap();
        open().next_key(Some(KeyType::Ed25519)).unwrap();
        assert_eq!(open().key_type().unwrap(), KeyType::P256);
        open().promote_next_key().unwrap();
        assert_eq!(open().key_type().unwrap(), KeyType::Ed25519);
        assert!(!std::fs::read_to_string(&path).unwrap().contains("key_type"));
    }

    #[test]
    fn file_is_read_however_it_was_saved() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("phone.json");
        let secret = KeyFile::open_or_create(&path).unwrap().secret().unwrap();
        for bytes in kindred_test_support::saved_forms(&std::fs::read_to_string(&path).unwrap()) {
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

    #[test]
    fn damaged_file_is_reported_and_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("phone.json");
        std::fs::write(&path, "{").unwrap();
        let error = KeyFile::open_or_create(&path).err().unwrap();
        assert!(error.to_string().contains("phone.json is damaged"), "{error}");
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "{");
    }
}
