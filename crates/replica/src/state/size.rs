//! The size of a replica's state. The checksum reads every record anyway, so it measures them too.
//!
//! RocksDB's estimates would be more recent, but they count deleted records until a compaction, and a shard that has
//! just been split would look as large as before. Sizes by slot instead follow the shard map at once.

use std::collections::BTreeMap;

use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::id::{ShardId, Slot};
use kindred_store::keys;

/// The bytes of keys and values in each slot. Records without a slot are left out, because no split would move them.
#[derive(Default)]
pub(crate) struct SlotSizes {
    bytes: BTreeMap<Slot, u64>,
    /// A map epoch, and the total of the slots that the shard owns in it. Every ping asks for this.
    owned: Option<(u64, u64)>,
}

impl SlotSizes {
    /// Counts a record. `key` is without the prefix of its shard and generation.
    pub(super) fn add(&mut self, key: &[u8], value: &[u8]) {
        if let Some(slot) = keys::parse_record(key).ok().and_then(|key| key.slot()) {
            *self.bytes.entry(slot).or_default() += (key.len() + value.len()) as u64;
        }
    }

    pub(super) fn owned_by(&mut self, shard: ShardId, map: &ShardMap) -> u64 {
        let total = || map.slots(shard).iter().filter_map(|slot| self.bytes.get(&slot)).sum::<u64>();
        let bytes = self.owned.filter(|(epoch, _)| *epoch == map.epoch).map_or_else(total, |(_, bytes)| bytes);
        self.owned = Some((map.epoch, bytes));
        bytes
    }
}
