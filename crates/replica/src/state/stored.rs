//! Reads and writes the stored records of replicas that are not running.

use std::collections::{BTreeMap, BTreeSet};

use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::id::ShardId;
use kindred_core::state::{Key, Record, View as _};
use kindred_store::engine::{Batch, Column, Engine, Write};
use kindred_store::keys::{self, MetaKey};
use kindred_store::state::StateView;

use crate::base::codec::compact_struct;
use crate::base::types::{LogId, Member, Membership, StoredMembership, Vote};
use crate::error::Error;
use crate::state::AppliedMeta;
use crate::state::meta::{put_meta, read_meta};

/// The stored verdict on a diverged replica. It names the replica, since a recovery keeps the shard's other records.
pub(crate) struct Verdict {
    pub(crate) replica: u64,
    pub(crate) cause: String,
}

compact_struct!(Verdict: replica, cause);

/// The shards that have data on this node.
pub(crate) fn stored_shards(engine: &dyn Engine) -> Result<BTreeSet<ShardId>, Error> {
    let pairs = engine.scan(Column::Meta, &[], &keys::meta_range(keys::NODE).0, usize::MAX)?;
    Ok(pairs.iter().filter_map(|(key, _)| key.first_chunk()).map(|id| ShardId(u32::from_be_bytes(*id))).collect())
}

/// Writes that make a replica a shard's only voter, with this state generation and a log starting after `last`.
pub(crate) fn single_voter_batch(
    shard: ShardId,
    replica: u64,
    member: Member,
    last: LogId,
    generation: u32,
) -> Result<Batch, Error> {
    let single_voter = Membership::new(vec![BTreeSet::from([replica])], BTreeMap::from([(replica, member)]));
    let membership = StoredMembership::new(Some(last), single_voter.map_err(|error| Error::Raft(error.to_string()))?);
    Ok(vec![
        Write::DeleteRange(Column::Log, keys::log(shard, 0), keys::log_end(shard)),
        put_meta(shard, MetaKey::Replica, &replica),
        put_meta(shard, MetaKey::Vote, &Vote::new(last.leader_id.term, replica)),
        put_meta(shard, MetaKey::Purged, &last),
        put_meta(shard, MetaKey::Committed, &last),
        put_meta(shard, MetaKey::Applied, &AppliedMeta { generation, applied: Some(last), membership }),
    ])
}

/// A record in a stopped node's copy of the metadata shard, which may be out of date.
pub(crate) fn stored_record(engine: &dyn Engine, map: &ShardMap, key: &Key) -> Result<Option<Record>, Error> {
    let Some(shard) = map.metadata_shard() else { return Ok(None) };
    let Some(applied) = read_meta::<AppliedMeta>(engine, shard, MetaKey::Applied)? else { return Ok(None) };
    Ok(StateView::new(engine, shard, applied.generation).get(key)?)
}
