//! Maps RocksDB errors to engine errors. A node replaces a store after [`Error::Corrupt`], so that must never stand for
//! a fault of the environment.

use std::io;
use std::path::Path;

use kindred_store::engine::Error;
use rocksdb::ErrorKind;

/// Converts a RocksDB error. Do not use it for a failed sync, which is always [`Error::SyncFailed`].
pub(crate) fn from_rocksdb(error: rocksdb::Error) -> Error {
    let is_corruption = error.kind() == ErrorKind::Corruption;
    // The C API returns only text.
    let text = error.into_string();
    let has = |any: &[&str]| any.iter().any(|words| text.contains(words));
    let is_missing = has(&["No such file or directory"]) && has(&[".sst", "MANIFEST-"]);
    let is_unreadable = is_read_error(&text) && has(&["While pread"]);
    if has(&["No space left on device", "Space limit reached", "Disk quota exceeded"]) {
        Error::Full
    } else if (is_corruption || is_missing || is_unreadable) && !has(&["Permission denied", "Too many open files"]) {
        Error::Corrupt(text)
    } else {
        Error::Io(text)
    }
}

/// Whether the cause of a store's damage is EIO, which may be temporary. The mark of a damaged store keeps only text.
pub fn is_read_error(cause: &str) -> bool {
    cause.contains("Input/output error")
}

pub(crate) fn from_io(error: io::Error) -> Error {
    Error::Io(error.to_string())
}

/// Converts the errors of a file that the store needs.
pub(crate) fn in_file(path: &Path) -> impl Fn(io::Error) -> Error {
    move |error| {
        let text = format!("{}: {error}", path.display());
        let is_unreadable = error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error());
        if is_unreadable || error.kind() == io::ErrorKind::NotFound { Error::Corrupt(text) } else { Error::Io(text) }
    }
}
