//! Maps RocksDB errors to engine errors.

use kindred_store::engine::Error;
use rocksdb::ErrorKind;

/// Converts a RocksDB error. Do not use it for a failed sync, which is always [`Error::SyncFailed`].
pub(crate) fn from_rocksdb(error: rocksdb::Error) -> Error {
    match error.kind() {
        ErrorKind::Corruption => Error::Corrupt(error.into_string()),
        _ if is_out_of_space(error.as_ref()) => Error::Full,
        _ => Error::Io(error.into_string()),
    }
}

pub(crate) fn from_io(error: std::io::Error) -> Error {
    Error::Io(error.to_string())
}

/// Whether a RocksDB error message reports a full disk. The C API returns only text.
fn is_out_of_space(text: &str) -> bool {
    ["No space left on device", "Space limit reached", "Disk quota exceeded"].iter().any(|words| text.contains(words))
}
