//! Backup files: their format, their encryption, and the directory or bucket that holds them
//! (docs/reference/file-formats.md).
//!
//! A backup is a sequence of messages that this crate does not interpret. It knows neither the cluster nor the store.
//! A per-shard backup has such a file for each shard, and a [`Manifest`] under the backup's name. The log that the
//! nodes archive between backups is in small files of another format, one for each [`segment`].
//! Every call blocks, so use it outside async code. Start reading at [`Location`].
//!
//! ```text
//!   messages ─► framing (compress, authenticate) ─► file (age) ─► location (directory or S3)
//! ```

mod error;
mod file;
pub mod framing;
mod key;
mod legacy;
mod location;
mod manifest;
mod name;
pub mod segment;

pub use error::Error;
pub use file::{Reader, Writer};
pub use key::{BackupKey, NodeKey};
pub use location::{Backup, Listing, LocalCopy, Location, PartReader, PartWriter, Pruned, Restore, S3Settings, Upload};
pub use manifest::{Manifest, Part};
pub use name::{Name, PartKind, PartName, RestorePlan, is_own_file};

/// Largest message in a backup, before compression.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// Most identities in a backup key file.
pub const IDENTITIES_MAX: usize = 16;
/// Largest age header. Kindred writes about 1,700 bytes.
pub const AGE_HEADER_BYTES_MAX: usize = 16 << 10;
/// Size of one upload or download request. S3 needs at least 5 MiB.
pub const PART_BYTES: usize = 8 << 20;
/// S3's limit on the parts of one object, which makes the largest backup in a bucket 78 GiB.
pub const S3_PARTS_MAX: u64 = 10_000;
