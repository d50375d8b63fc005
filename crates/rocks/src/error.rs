//! Maps RocksDB errors to engine errors.

use kindred_store::engine::Error;
use rocksdb::ErrorKind;

pub(crate) fn opening(error: rocksdb::Error) -> Error {
    reading(error)
}

/// For reads, writes, flushes and opens. A failed sync is always [`Error::SyncFailed`], since the disk state is
/// unknown.
pub(crate) fn reading(error: rocksdb::Error) -> Error {
    match error.kind() {
        ErrorKind::Corruption => Error::Corrupt(error.into_string()),
        _ if no_space(error.as_ref()) => Error::Full,
        _ => Error::Io(error.into_string()),
    }
}

/// RocksDB's C API returns only text. These are its messages for `Status::NoSpace` and the underlying OS errors.
fn no_space(text: &str) -> bool {
    ["No space left on device", "Space limit reached", "Disk quota exceeded"].iter().any(|words| text.contains(words))
}
