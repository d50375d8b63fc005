//! Maps RocksDB errors to engine errors.

use kindred_store::engine::Error;
use rocksdb::ErrorKind;

/// Not for syncs: a failed sync is always [`Error::SyncFailed`], since the disk state is unknown.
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

/// RocksDB's C API returns only text. These are its messages for `Status::NoSpace` and the underlying OS errors.
fn is_out_of_space(text: &str) -> bool {
    ["No space left on device", "Space limit reached", "Disk quota exceeded"].iter().any(|words| text.contains(words))
}
