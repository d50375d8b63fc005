//! Chooses the state of each shard that a backup holds. docs/design/backup.md shows why the result is complete.
//!
//! 1. One replica of every shard, on any node, starts to collect the accounts that migrate away from it.
//! 2. Each account shard, independently, catches up with its leader and is frozen. Then the directory shards are, and
//!    last the metadata shard.
//! 3. If a slot migration has left a slot without a complete copy, or has moved a slot that an account left meanwhile,
//!    the cut is discarded and taken again.

use std::time::Duration;

use bytes::Bytes;
use futures::future::{try_join, try_join_all};
use kindred_core::cluster::registry::Registry;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::cluster::slots::Slots;
use kindred_core::id::{ShardId, Slot};
use kindred_core::mutant;
use kindred_core::state::{Key, Record};
use kindred_core::state_machine::query::Query;
use kindred_store::codec;
use kindred_wire::shards::{Consistency, ShardData};
use tokio::time::{Instant, sleep, timeout};

use crate::backup::messages::Summary;
use crate::backup::source::{FailedNodes, Preference, Source, SourceFinder};
use crate::backup::{CUT_TIMEOUT, QUORUM_TIMEOUT};
use crate::disaster_recovery::slots::{CutMaps, slot_owners};
use crate::error::Error;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Why there is no cut, or why it cannot be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum CutError {
    #[error("shard {0} has no quorum that this node can reach; `kindred ctl status` shows which nodes are down")]
    NoQuorum(ShardId),
    #[error("shard {0} has no replica that this node can reach; `kindred ctl status` shows which nodes are down")]
    Unreachable(ShardId),
    #[error("this node has no up-to-date replica of shard {0}; try again, or use another node")]
    Lagging(ShardId),
    #[error("migrations changed the shards while they were read ({0}); try again")]
    Migrating(String),
    #[error("this node cannot read its data ({0}); use another node")]
    Storage(#[from] Error),
    #[error("shard {shard} cannot be read from node {node} ({cause}); try again")]
    Peer { shard: ShardId, node: String, cause: String },
    #[error("the steps that read shard {0} were out of order; try again")]
    OutOfOrder(ShardId),
}

impl CutError {
    /// The text for the peer that takes the backup, which adds its own advice.
    pub(super) fn cause(&self) -> String {
        match self {
            Self::Lagging(_) => "its replica lags or has moved".into(),
            Self::Migrating(cause) => cause.clone(),
            Self::Storage(error) => error.to_string(),
            other => other.to_string(),
        }
    }
}

/// One shard's part of a backup.
pub(super) struct FrozenShard {
    pub(super) source: Source,
    /// Its `released_from` also covers the accounts that left before the last account shard was frozen.
    pub(super) summary: Summary,
}

impl FrozenShard {
    pub(super) fn registry(&self) -> Result<Option<Registry>, Error> {
        Ok(match decode(&Key::Registry, self.summary.registry.as_ref())? {
            Some(Record::Registry(registry)) => Some(registry),
            _ => None,
        })
    }

    fn map(&self) -> Result<Option<ShardMap>, Error> {
        Ok(match decode(&Key::Map, self.summary.map.as_ref())? {
            Some(Record::Map(map)) => Some(*map),
            _ => None,
        })
    }
}

fn decode(key: &Key, stored: Option<&Bytes>) -> Result<Option<Record>, Error> {
    Ok(stored.map(|stored| codec::decode_record(key, stored)).transpose()?)
}

/// Freezes every shard, in order of id, with all writes that were acknowledged before this call.
pub(super) async fn take(
    shards: &dyn ShardData,
    sources: &SourceFinder,
    preference: Preference,
) -> Result<Vec<FrozenShard>, CutError> {
    let deadline = Instant::now() + CUT_TIMEOUT;
    let mut failed = FailedNodes::new();
    loop {
        let map = shards.map();
        let error = match attempt(shards, sources, preference, &map, &failed, deadline).await {
            Ok(cut) => return Ok(cut),
            Err(error) => error,
        };
        let is_final = match &error {
            // The shard may have been removed.
            CutError::NoQuorum(shard) => shards.map().shards().iter().any(|(listed, _)| listed == shard),
            CutError::Storage(_) | CutError::OutOfOrder(_) => true,
            CutError::Unreachable(_) | CutError::Migrating(_) => false,
            CutError::Lagging(_) => {
                failed.insert(None);
                false
            }
            CutError::Peer { node, .. } => {
                failed.insert(Some(node.clone()));
                false
            }
        };
        // A late attempt would have too little time to tell whether a shard has a quorum.
        if is_final || Instant::now() + RETRY_INTERVAL + QUORUM_TIMEOUT > deadline {
            return Err(error);
        }
        tracing::debug!(%error, "taking the backup's cut again");
        sleep(RETRY_INTERVAL).await;
    }
}

async fn attempt(
    shards: &dyn ShardData,
    sources: &SourceFinder,
    preference: Preference,
    map: &ShardMap,
    failed: &FailedNodes,
    deadline: Instant,
) -> Result<Vec<FrozenShard>, CutError> {
    let ids: Vec<_> = map.shards().into_iter().map(|(shard, _)| shard).collect();
    let mut homes = Vec::new();
    let mut directory = Vec::new();
    let mut metadata = Vec::new();
    for source in sources.watch_all(ids.into_iter(), preference, failed).await? {
        match map.home(source.shard) {
            Some(_) => homes.push(source),
            None if map.is_metadata(source.shard) => metadata.push(source),
            None => directory.push(source),
        }
    }
    let mut cut = freeze_all(shards, homes, deadline).await?;
    // The metadata shard comes last, so that it has every key, map and cluster version that the others rely on.
    let last = async {
        let mut frozen = freeze_all(shards, directory, deadline).await?;
        frozen.extend(freeze_all(shards, metadata, deadline).await?);
        Ok::<_, CutError>(frozen)
    };
    let later: Vec<_> = cut.iter_mut().map(|frozen| add_later_releases(shards, frozen, deadline)).collect();
    let (last, _) = try_join(last, try_join_all(later)).await?;
    cut.extend(last);
    cut.sort_by_key(|frozen| frozen.source.shard);
    check_slots(map, &cut)?;
    Ok(cut)
}

async fn freeze_all(
    shards: &dyn ShardData,
    sources: Vec<Source>,
    deadline: Instant,
) -> Result<Vec<FrozenShard>, CutError> {
    try_join_all(sources.into_iter().map(|source| freeze(shards, source, deadline))).await
}

async fn freeze(shards: &dyn ShardData, mut source: Source, deadline: Instant) -> Result<FrozenShard, CutError> {
    let committed = read_index(shards, source.shard).await?;
    let summary = source.freeze(committed, deadline).await?;
    Ok(FrozenShard { source, summary })
}

/// Adds the slots of the accounts that left a shard after it was frozen. If such a slot has migrated since, the
/// snapshot of its new owner may have it without the account.
async fn add_later_releases(
    shards: &dyn ShardData,
    frozen: &mut FrozenShard,
    deadline: Instant,
) -> Result<(), CutError> {
    let committed = read_index(shards, frozen.source.shard).await?;
    let slots = frozen.source.later_releases(committed, deadline).await?;
    frozen.summary.released_from.extend(slots);
    Ok(())
}

/// A log index that is at least as high as every entry committed before this call.
async fn read_index(shards: &dyn ShardData, shard: ShardId) -> Result<u64, CutError> {
    let read = async {
        loop {
            match shards.query(shard, Query::Map, Consistency::Linearizable).await {
                Ok(read) => return read.applied_index,
                Err(_) => sleep(RETRY_INTERVAL).await,
            }
        }
    };
    let committed = timeout(QUORUM_TIMEOUT, read).await.map_err(|_| CutError::NoQuorum(shard))?;
    mutant!(let committed = crate::mutants::skip_catch_up(committed));
    Ok(committed)
}

/// Checks that a restore finds every slot complete, and with it every released account.
fn check_slots(map: &ShardMap, cut: &[FrozenShard]) -> Result<(), CutError> {
    let maps = cut.iter().map(|frozen| Ok((frozen.source.shard, frozen.map()?))).collect::<Result<CutMaps, Error>>()?;
    let (_, owners) = slot_owners(&map.unsplit(), &maps).map_err(CutError::Migrating)?;
    for FrozenShard { source: Source { shard, .. }, summary } in cut {
        let released_from: Slots = summary.released_from.iter().copied().map(Slot).collect();
        if !released_from.without(&owners.get(shard).copied().unwrap_or_default()).is_empty() {
            return Err(CutError::Migrating(format!("an account and its slot have both left shard {shard}")));
        }
    }
    Ok(())
}
