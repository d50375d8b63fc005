//! Lets new keys form one cluster without `kindred ctl init`.
//!
//! A wiped node has the same configuration and key file as a new one, so the permission must be something that the
//! first start uses up. It is a file beside the key file, which the bootstrap node deletes. A node that cannot delete
//! it, as from a read-only volume, does not get it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use kindred_core::env::Env;

/// Bounds the harm of a copy that is put back later.
const VALIDITY: Duration = Duration::from_hours(24);

fn path(key_file: &Path) -> PathBuf {
    key_file.with_added_extension("bootstrap")
}

/// Writes the permit for a key file. It holds its deadline, in Unix seconds.
pub fn write(key_file: &Path, env: &Env) -> anyhow::Result<()> {
    let until_s = env.clock.wall_ms() / 1_000 + VALIDITY.as_secs();
    std::fs::write(path(key_file), format!("{until_s}\n")).with_context(|| path(key_file).display().to_string())
}

/// Uses the permit up, and returns the time that it had left. That is zero if there is none.
pub fn take(key_file: &Path, env: &Env) -> Duration {
    let path = path(key_file);
    let until_s = std::fs::read_to_string(&path).ok().and_then(|text| text.trim().parse::<u64>().ok());
    let until_s = until_s.filter(|_| std::fs::remove_file(&path).is_ok()).unwrap_or(0);
    Duration::from_secs(until_s.saturating_sub(env.clock.wall_ms() / 1_000)).min(VALIDITY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_permit_works_once_and_not_after_its_deadline() {
        let env = kindred_client::env::real();
        let directory = tempfile::tempdir().unwrap();
        let keys = directory.path().join("keys");
        write(&keys, &env).unwrap();
        assert_eq!([(); 2].map(|()| take(&keys, &env).is_zero()), [false, true]);
        for text in ["1\n", "soon", ""] {
            std::fs::write(path(&keys), text).unwrap();
            assert_eq!(take(&keys, &env), Duration::ZERO, "{text:?}");
        }
    }
}
