//! Reads the records of one write-ahead log file.
//!
//! RocksDB's torn-tail recovery mode silently accepts two kinds of corruption: a zeroed header (it skips the rest of
//! that block) and, in the last block, a length past the end of the file (it drops what follows). Both would lose
//! synced entries and votes. Unlike a real end of the log, both are followed by more data, which this module detects.
//!
//! The layout is described in the RocksDB wiki under "Write Ahead Log File Format". Each 32 KiB block holds records of
//! masked crc32c (4, little-endian) ‖ length (2) ‖ type (1) ‖ payload, padded with zeros. Corruption that RocksDB
//! reports itself is not checked here.

use std::io::Read as _;
use std::ops::Range;

const BLOCK: usize = 32 * 1024;
pub(super) const HEADER: usize = 7;

/// A write batch starts with its first sequence number (8) and its number of writes (4), both little-endian.
const BATCH_HEADER: usize = 12;

// Record types. A batch that spans blocks is split into a first, any middle and a last record.
const FULL: u8 = 1;
const FIRST: u8 = 2;
const LAST: u8 = 4;

/// Calls `visit` with the sequence numbers of each complete write batch. Describes any corruption that RocksDB would
/// silently skip.
pub(super) fn scan(
    mut log: impl std::io::Read,
    mut visit: impl FnMut(Range<u64>),
) -> std::io::Result<Option<&'static str>> {
    let mut head = Vec::with_capacity(BATCH_HEADER);
    let mut on_record = |kind: u8, payload: &[u8]| {
        if matches!(kind, FULL | FIRST) {
            head.clear();
        }
        head.extend(payload.iter().take(BATCH_HEADER - head.len()));
        if matches!(kind, FULL | LAST) {
            sequence_numbers(&head).into_iter().for_each(&mut visit);
        }
    };
    let mut block = Vec::with_capacity(BLOCK);
    let mut ended = false;
    loop {
        block.clear();
        let length = log.by_ref().take(BLOCK as u64).read_to_end(&mut block)?;
        let found = match (ended, block_end(&block, length < BLOCK, &mut on_record)) {
            (true, _) if block.iter().any(|byte| *byte != 0) => Some("a zero-filled gap"),
            (true, _) | (false, BlockEnd::None) => None,
            (false, BlockEnd::Zeros) => {
                ended = true;
                None
            }
            (false, BlockEnd::Corrupt(what)) => Some(what),
        };
        if found.is_some() || length < BLOCK {
            return Ok(found);
        }
    }
}

fn sequence_numbers(batch: &[u8]) -> Option<Range<u64>> {
    let (first, rest) = batch.split_first_chunk()?;
    let first = u64::from_le_bytes(*first);
    let count = u32::from_le_bytes(*rest.first_chunk()?);
    Some(first..first.saturating_add(count.into()))
}

enum BlockEnd {
    /// The block ends with a complete or torn record.
    None,
    /// The block ends with zeros where a record header should be.
    Zeros,
    /// The apparent end is followed by more data.
    Corrupt(&'static str),
}

/// Calls `visit` with the type and payload of each complete record.
fn block_end(block: &[u8], last: bool, mut visit: impl FnMut(u8, &[u8])) -> BlockEnd {
    let mut rest = block;
    while let Some(header) = rest.first_chunk::<HEADER>() {
        let size = size(header);
        if header[6] == 0 && size == HEADER {
            return if rest.iter().all(|byte| *byte == 0) {
                BlockEnd::Zeros
            } else {
                BlockEnd::Corrupt("a zero-filled gap")
            };
        }
        match rest.get(size..) {
            Some(next) => {
                visit(header[6], &rest[HEADER..size]);
                rest = next;
            }
            None if last && (1..rest.len()).any(|at| is_record(&rest[at..])) => {
                return BlockEnd::Corrupt("a record with an invalid length");
            }
            None => break,
        }
    }
    BlockEnd::None
}

/// Record size, including the header.
fn size(header: &[u8; HEADER]) -> usize {
    HEADER + usize::from(u16::from_le_bytes([header[4], header[5]]))
}

/// Whether a record with a valid checksum starts here. Types above 4 are ignored: they belong to recycled logs and
/// disabled features.
fn is_record(bytes: &[u8]) -> bool {
    let Some(header) = bytes.first_chunk::<HEADER>() else { return false };
    let Some(checked) = bytes.get(6..size(header)) else { return false };
    // The type comes first, because this runs at every offset of a torn block.
    (FULL..=LAST).contains(&header[6])
        && header[..4] == crc32c::crc32c(checked).rotate_right(15).wrapping_add(0xA282_EAD8).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use kindred_test_support::fuzz;

    use super::*;

    /// Encodes a record as RocksDB does.
    fn fragment(kind: u8, payload: &[u8]) -> Vec<u8> {
        let checked = [&[kind], payload].concat();
        let sum = crc32c::crc32c(&checked).rotate_right(15).wrapping_add(0xA282_EAD8);
        let length = u16::try_from(payload.len()).unwrap();
        [&sum.to_le_bytes()[..], &length.to_le_bytes(), &checked].concat()
    }

    fn record(payload: &[u8]) -> Vec<u8> {
        fragment(1, payload)
    }

    fn batch(sequence: u64, padding: usize) -> Vec<u8> {
        [&sequence.to_le_bytes()[..], &1_u32.to_le_bytes(), &vec![9; padding]].concat()
    }

    fn batches(log: &[u8]) -> Vec<Range<u64>> {
        let mut batches = Vec::new();
        scan(log, |batch| batches.push(batch)).unwrap();
        batches
    }

    #[test]
    fn torn_logs_pass_and_fuzzed_logs_do_not_panic() {
        let intact = [record(b"one"), record(&[7; 300]), record(b""), record(b"four")].concat();
        for end in 0..=intact.len() {
            assert_eq!(scan(&intact[..end], drop).unwrap(), None, "torn at {end}");
        }
        let long = [record(&vec![9; BLOCK - 2 * HEADER]), vec![0; HEADER], record(b"next block")].concat();
        let short = [record(&batch(1, 3)), record(&batch(2, 40))].concat();
        let split = [fragment(2, &batch(1, BLOCK - HEADER - 12)), fragment(4, b"rest"), record(&batch(2, 0))].concat();
        for log in [&short, &split] {
            assert_eq!(scan(&log[..], drop).unwrap(), None);
        }
        fuzz::run(1, vec![intact, long, short, split], 600, |bytes| {
            let before_crash = batches(&bytes[..bytes.len() / 2]);
            assert!(batches(bytes).starts_with(&before_crash), "a torn log has a batch that the whole log lacks");
        });
    }
}
