//! The file of `--dpop-nonce-key`, which gateways and sidecars share.

use std::path::Path;

use kindred_client::dpop::NonceKey;
use kindred_process::output::Exit;
use kindred_process::text_file;

pub fn read(path: &Path) -> anyhow::Result<NonceKey> {
    let usage = |cause: String| Exit::usage(format!("--dpop-nonce-key: cannot use {}: {cause}", path.display()));
    let text = text_file::read(path).map_err(|error| usage(error.to_string()))?;
    // Copies that differ only in line breaks or indentation must give the same key.
    let secret: String = text.split_whitespace().collect();
    NonceKey::from_secret(secret.as_bytes()).ok_or_else(|| {
        let least = NonceKey::SECRET_BYTES_MIN;
        usage(format!("it has fewer than {least} characters; create it with `openssl rand -hex 32`"))
    })
}
