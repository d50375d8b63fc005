//! Estimates whether the survivor's disk has room for every shard. The engine compresses, so less may be enough.

use kindred_store::engine::{Column, Engine};
use kindred_store::keys::{self, MetaKey};

use super::Plan;
use crate::error::Error;
use crate::state::AppliedMeta;
use crate::state::meta::read_meta;

const PAGE_RECORDS: usize = 1_024;
/// Left for the unapplied log entries and the engine's own files.
const RESERVE_BYTES: u64 = 64 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// The uncompressed size of the selected replicas, and a reserve.
    pub needed_bytes: u64,
    /// Free on the survivor's disk; `None` if unknown.
    pub free_bytes: Option<u64>,
}

impl Space {
    /// Reads the state of every replica that `plan` selects from `disks`.
    pub fn measure(disks: &[&dyn Engine], plan: &Plan) -> Result<Self, Error> {
        let mut needed_bytes = RESERVE_BYTES;
        for source in &plan.shards {
            let disk = disks[source.from];
            let shard = source.shard;
            let Some(applied) = read_meta::<AppliedMeta>(disk, shard, MetaKey::Applied)? else { continue };
            let (mut at, end) = keys::state_range(shard, applied.generation);
            while let pairs = disk.scan(Column::State, &at, &end, PAGE_RECORDS)?
                && let Some((last, _)) = pairs.last()
            {
                at = [last.as_slice(), &[0]].concat();
                needed_bytes += pairs.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum::<u64>();
            }
        }
        let free_bytes = disks.first().map(|survivor| survivor.free_bytes()).transpose()?.flatten();
        Ok(Self { needed_bytes, free_bytes })
    }

    /// The warning to print if the recovery may run out of space.
    pub fn warning(self) -> Option<String> {
        let free = self.free_bytes.filter(|free| *free < self.needed_bytes)?;
        Some(format!(
            "the survivor's disk has {} MiB free, and a copy of every shard needs up to {} MiB before compression; if \
             the recovery runs out of space, enlarge the disk and repeat it",
            free >> 20,
            self.needed_bytes.div_ceil(1 << 20)
        ))
    }
}
