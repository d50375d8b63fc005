//! Checks the write-ahead logs before RocksDB recovers from them.
//!
//! RocksDB tolerates a lost tail in every log file, not only in the newest, and does not notice most missing files.
//! Replaying the files after such a gap would give a state that never existed. Every write has the next sequence
//! number, so this module requires an unbroken run from the last flush to the end of the newest file. [`records`]
//! checks each file on its own.

mod records;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use kindred_store::engine::Error;
use rocksdb::{DB, ErrorKind};

use crate::error::{from_io, from_rocksdb};
use crate::options;

/// Fails if the existing store in `directory` has a corrupt or incomplete write-ahead log.
pub(crate) fn check(directory: &Path) -> Result<(), Error> {
    let (first_live_file, last_sequence) = read_manifest(directory)?;
    // Earlier files are flushed. A crash can leave any of them behind, complete or not.
    let live_files = log_files(directory)?.split_off(&first_live_file);
    // RocksDB creates the next file before it records a flush.
    if live_files.is_empty() && first_live_file > 0 {
        return Err(Error::Corrupt(format!("the write-ahead log (*.log) is missing from {}", directory.display())));
    }
    if last_sequence.is_none() {
        check_oldest_is_not_zeroed(live_files.values())?;
    }
    let mut next = None;
    for path in live_files.values() {
        let mut gap = None;
        let scanned = records::scan(File::open(path).map_err(from_io)?, |batch| {
            // The MANIFEST's sequence number can be ahead of the last flush, but never behind it.
            let first = last_sequence.map_or(batch.start, |last| (last + 1).min(batch.start));
            let expected = next.replace(batch.end).unwrap_or(first);
            if batch.start != expected && gap.is_none() {
                gap = Some(format!("a gap in the write-ahead log (write {} where {expected} should be)", batch.start));
            }
        });
        if let Some(what) = scanned.map_err(from_io)?.map(str::to_owned).or(gap) {
            return Err(Error::Corrupt(format!("{what} in {}", path.display())));
        }
    }
    Ok(())
}

/// Returns the number of the oldest log file that is still needed, and the last sequence number in the MANIFEST.
///
/// During a flush the MANIFEST lists the oldest logs with their synced sizes. RocksDB then checks both and replays the
/// logs, which hides the sequence number.
fn read_manifest(directory: &Path) -> Result<(u64, Option<u64>), Error> {
    let options = options::database()?;
    // RocksDB has no call that reads only the MANIFEST. Point it at a directory that exists and has no logs to replay.
    let mut without_logs = options.clone();
    without_logs.set_wal_dir("/dev");
    // A crash during the first start can leave a store without some of its column families.
    let columns = DB::list_cf(&options, directory).map_err(from_rocksdb)?;
    let open = |options| DB::open_cf_for_read_only(options, directory, &columns, false);
    let (db, last_sequence) = match open(&without_logs) {
        Ok(db) => {
            let last_sequence = db.latest_sequence_number();
            (db, Some(last_sequence))
        }
        // Turning off `track_and_verify_wals_in_manifest` instead would make RocksDB 11.8 dereference a null pointer.
        Err(error) if error.kind() == ErrorKind::Corruption => (open(&options).map_err(from_rocksdb)?, None),
        Err(error) => return Err(from_rocksdb(error)),
    };
    let first_live_file = db.property_int_value("rocksdb.min-log-number-to-keep").map_err(from_rocksdb)?;
    Ok((first_live_file.unwrap_or_default(), last_sequence))
}

/// The oldest log with any content has been synced, so zeros at its start stand for lost writes. RocksDB skips them.
fn check_oldest_is_not_zeroed<'a>(logs: impl Iterator<Item = &'a PathBuf>) -> Result<(), Error> {
    for path in logs {
        let mut start = Vec::new();
        File::open(path).and_then(|file| file.take(records::HEADER as u64).read_to_end(&mut start)).map_err(from_io)?;
        if start.iter().any(|byte| *byte != 0) {
            break;
        }
        if !start.is_empty() {
            return Err(Error::Corrupt(format!("zeros in place of synced writes in {}", path.display())));
        }
    }
    Ok(())
}

/// The log files, by number.
fn log_files(directory: &Path) -> Result<BTreeMap<u64, PathBuf>, Error> {
    let mut files = BTreeMap::new();
    for file in std::fs::read_dir(directory).map_err(from_io)? {
        let path = file.map_err(from_io)?.path();
        let number = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".log")?.parse().ok());
        files.extend(number.map(|number| (number, path)));
    }
    Ok(files)
}
