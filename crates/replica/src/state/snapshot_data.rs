//! The contents of a snapshot, read in chunks.

use std::sync::Arc;

use bytes::Bytes;
use kindred_core::id::ShardId;
use kindred_core::mutant;
use kindred_store::engine::{Column, Read};
use kindred_store::{codec, keys};

use crate::base::types::Types;
use crate::error::Error;
use crate::state::State;
use crate::state::health::Health;

const CHUNK_PAIRS_MAX: usize = 1_024;

/// A chunk is sent once it reaches this size. A single record is much smaller.
const CHUNK_BYTES: usize = 1 << 20;

pub type Snapshot = openraft::type_config::alias::SnapshotOf<Types, SnapshotData>;

/// A shard's state: an engine snapshot on the sender, a staged generation on the receiver.
pub enum SnapshotData {
    Frozen { read: Box<dyn Read>, shard: ShardId, generation: u32, health: Arc<Health> },
    Staged { generation: u32 },
}

impl SnapshotData {
    /// Copies a local snapshot into a new generation of `state`.
    pub fn copy_into(&self, state: &State) -> Result<u32, Error> {
        let generation = state.stage();
        let mut cursor = Cursor::default();
        while let Some(pairs) = self.chunk(&mut cursor)? {
            state.stage_pairs(generation, pairs)?;
        }
        Ok(generation)
    }

    /// The next key-value pairs, without the key prefix; `None` after the last.
    pub fn chunk(&self, cursor: &mut Cursor) -> Result<Option<Vec<(Bytes, Bytes)>>, Error> {
        let Self::Frozen { read, shard, generation, health } = self else { return Ok(None) };
        if cursor.done {
            return Ok(None);
        }
        let (prefix, end) = keys::state_range(*shard, *generation);
        let from = if cursor.from.is_empty() { prefix.clone() } else { cursor.from.clone() };
        let mut found = read.scan(Column::State, &from, &end, CHUNK_PAIRS_MAX)?;
        cursor.done = found.len() < CHUNK_PAIRS_MAX;
        let mut bytes = 0;
        let fits = found.iter().take_while(|(key, value)| {
            let fits = bytes < CHUNK_BYTES;
            bytes += key.len() + value.len();
            fits
        });
        let fits = fits.count();
        if fits < found.len() {
            found.truncate(fits);
            cursor.done = false;
        }
        if let Some((last, _)) = found.last() {
            // The smallest key greater than the last one.
            cursor.from = [last.as_slice(), &[0]].concat();
        }
        // Verify checksums, so that undetected corruption does not spread to a healthy replica.
        if let Some(Err(corrupt)) = found.iter().map(|(_, value)| codec::verify_checksum(value)).find(Result::is_err) {
            let error = Error::from(corrupt);
            health.record_error(&error);
            return Err(error);
        }
        mutant!(crate::mutants::omit_snapshot_records(&mut found));
        let without_prefix = |(key, value): (Vec<u8>, Bytes)| (Bytes::from(key).slice(prefix.len()..), value);
        Ok(Some(found.into_iter().map(without_prefix).collect()))
    }
}

#[derive(Default)]
pub struct Cursor {
    from: Vec<u8>,
    pub done: bool,
}
