//! Finds and deletes all that a node stores for a shard.
//!
//! A replica id is written before any other record of its shard and deleted together with them, so records without one
//! belong to no replica. They are copies that an interrupted recovery had staged, or writes of a replica that were in
//! flight while it was deleted.

use std::collections::BTreeSet;

use kindred_core::id::ShardId;
use kindred_store::engine::{Batch, Column, Engine, Write};
use kindred_store::keys::{self, MetaKey};

use crate::error::Error;

/// Writes that delete the shard's state, log and metadata.
pub(super) fn deletion(shard: ShardId) -> Batch {
    let (first, _) = keys::state_range(shard, 0);
    let (_, last) = keys::state_range(shard, u32::MAX);
    let mut batch: Batch = vec![
        Write::DeleteRange(Column::State, first, last),
        Write::DeleteRange(Column::Log, keys::log(shard, 0), keys::log_end(shard)),
    ];
    // Delete the id in the same batch, so that leftover data is never opened under any id.
    batch.extend(MetaKey::ALL.map(|key| Write::Delete(Column::Meta, keys::meta(shard, key))));
    batch
}

pub(super) fn has_any(engine: &dyn Engine, shard: ShardId) -> Result<bool, Error> {
    for column in Column::ALL {
        if first_shard(engine, column, shard.0, shard.0.saturating_add(1))?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The shards that have records but no replica id. An id that is damaged still counts as one.
pub(super) fn orphaned_shards(engine: &dyn Engine) -> Result<BTreeSet<ShardId>, Error> {
    let mut orphaned = BTreeSet::new();
    for column in Column::ALL {
        let mut from = 0;
        while let Some(shard) = first_shard(engine, column, from, keys::NODE.0)? {
            if engine.get(Column::Meta, &keys::meta(shard, MetaKey::Replica))?.is_none() {
                orphaned.insert(shard);
            }
            from = shard.0 + 1;
        }
    }
    Ok(orphaned)
}

/// The lowest shard in `from..to` that has a record in the column.
fn first_shard(engine: &dyn Engine, column: Column, from: u32, to: u32) -> Result<Option<ShardId>, Error> {
    let pairs = engine.scan(column, &from.to_be_bytes(), &to.to_be_bytes(), 1)?;
    Ok(pairs.first().and_then(|(key, _)| key.first_chunk()).map(|id| ShardId(u32::from_be_bytes(*id))))
}

#[cfg(test)]
mod tests {
    use kindred_store::engine::Durability;
    use kindred_store::simulated::SimEngine;

    use super::*;

    #[test]
    fn only_shards_without_a_replica_id_are_orphaned() {
        let put = |column, key| Write::Put(column, key, "unreadable".into());
        let batch = vec![
            put(Column::Meta, keys::node_identity()),
            put(Column::State, keys::state_range(ShardId(1), 2).0),
            put(Column::Meta, keys::meta(ShardId(2), MetaKey::Replica)),
            put(Column::State, keys::state_range(ShardId(2), 1).0),
            put(Column::Log, keys::log(ShardId(2), 7)),
            put(Column::Log, keys::log(ShardId(3), 7)),
            put(Column::Meta, keys::meta(ShardId(4), MetaKey::Applied)),
        ];
        let engine = SimEngine::new();
        engine.commit(batch, Durability::Synced).unwrap();
        let orphaned = orphaned_shards(&*engine).unwrap();
        assert_eq!(orphaned, BTreeSet::from([1, 3, 4].map(ShardId)));

        engine.commit(orphaned.into_iter().flat_map(deletion).collect(), Durability::Synced).unwrap();
        assert_eq!([1, 2, 3, 4].map(|id| has_any(&*engine, ShardId(id)).unwrap()), [false, true, false, false]);
    }
}
