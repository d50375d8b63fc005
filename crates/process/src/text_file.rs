//! Reads text files as editors and shells save them.

use std::io::{self, Read as _};
use std::path::Path;

use kindred_wire::text;

/// Far above any file that is read here. It stops a path such as /dev/zero from exhausting memory.
const BYTES_MAX: u64 = 16 << 20;

/// See [`text::decode`]. The caller adds the path to the error.
pub fn read(path: &Path) -> io::Result<String> {
    text::decode(&read_bytes(path)?).map_err(io::Error::other)
}

/// Like [`read`], but replaces invalid UTF-8. For formats with comments, which may be in a legacy encoding.
pub fn read_lossy(path: &Path) -> io::Result<String> {
    text::decode_lossy(&read_bytes(path)?).map_err(io::Error::other)
}

fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if std::fs::File::open(path)?.take(BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > BYTES_MAX {
        return Err(io::Error::other(format!("it is larger than {BYTES_MAX} bytes; check the path")));
    }
    Ok(bytes)
}
