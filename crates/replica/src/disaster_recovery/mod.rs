//! Offline disaster recovery for a cluster that has permanently lost a quorum. One surviving data directory becomes the
//! whole cluster, in a new incarnation. All nodes are stopped, which [`serving_nodes`] checks
//! (docs/how-to/disaster-recovery.md).
//!
//! 1. [`inspect`] reads each data directory, after [`extend_logs`] has added the archived entries that it lacks.
//! 2. [`plan`] picks the most up-to-date replica of each shard and reports whether a quorum of it is present. It
//!    also names the shards and slots that have none, which stop the recovery unless the operator abandons them.
//! 3. [`recover`] stages those replicas beside the live state, applies the rest of their logs and advances all
//!    counters. It then reconciles slots and home regions, and switches over in one synced batch that gives each shard
//!    a new sole voter and a new log.
//!
//! By Raft's election rule, the most up-to-date log among the given replicas holds every committed entry that any of
//! them has. A write is lost only if every replica that acknowledged it is absent, and it is not archived.
//!
//! [`crate::restore`] does the same with the shards of a backup.
//!
//! **Invariant:** the survivor's live data is unchanged until that batch is durable. The others are only read.

mod archived;
mod home_regions;
mod lost_shards;
pub(crate) mod lost_slots;
pub(crate) mod rebuild;
mod running;
pub(crate) mod slots;
mod space;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use kindred_core::cluster::registry::Registry;
use kindred_core::cluster::settings::Settings;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::env::Env;
use kindred_core::id::{AccountId, ClusterId, RegionIndex, ShardId};
use kindred_core::limits::INCARNATIONS_MAX;
use kindred_core::state::{Key, Record};
use kindred_store::codec::decode_entry as decode_data;
use kindred_store::engine::{Column, Engine};
use kindred_store::keys::{self, MetaKey};
use openraft::EntryPayload;

use self::rebuild::Rebuild;
use crate::base::types::{LogEntry, LogId, Member, Membership};
use crate::error::Error;
use crate::identity::StoredIdentity;
use crate::legacy;
use crate::raft::log_store::{decode_entry, last_log_id};
use crate::state::AppliedMeta;
use crate::state::meta::read_meta;
use crate::state::stored::{Verdict, stored_record};

pub use crate::identity::incarnation::{Incarnation, Incarnations};
pub use archived::{Extended, extend_logs};
pub use lost_shards::LostShard;
pub use running::{FormerCluster, serving_nodes};

pub use slots::latest_map;
pub use space::Space;

const PAGE_ENTRIES: usize = 64;
/// How many trailing entries are searched for a wall-clock time.
const WALL_CLOCK_LOOKBACK: u64 = 64;
/// Missing accounts listed by id in the report.
const MISSING_SAMPLE_MAX: usize = 100;

#[derive(Clone, Debug)]
pub struct DataDirInfo {
    pub node: String,
    pub cluster: ClusterId,
    pub incarnations: Incarnations,
    /// The replica of each shard that has a log or applied state in this data directory.
    pub shards: BTreeMap<ShardId, ReplicaInfo>,
    /// The node registry, as far as it is applied.
    pub registry: Registry,
}

#[derive(Clone, Debug)]
pub struct ReplicaInfo {
    pub replica: u64,
    /// Term of the last log entry.
    pub term: u64,
    /// Index of the last log entry.
    pub last: u64,
    /// Index of the last applied entry.
    pub applied: u64,
    /// The leader's wall clock in the latest entry that has one, or 0. For display only.
    pub wall_ms: u64,
    /// The replica's state was found to differ from that of the other replicas.
    pub is_diverged: bool,
    /// The replica's own shard map at the end of its log; `None` for the initial map.
    map: Option<ShardMap>,
    /// Every voter set that may be in effect.
    voters: Vec<BTreeSet<u64>>,
    members: BTreeMap<u64, Member>,
}

impl ReplicaInfo {
    /// Node names of the latest known voters.
    pub fn voters(&self) -> Vec<&str> {
        let voters: BTreeSet<_> = self.voters.last().into_iter().flatten().collect();
        voters.into_iter().filter_map(|id| self.members.get(id)).map(|member| member.name.as_str()).collect()
    }

    /// Whether the replica has received the entry that added it to the shard. If not, it was still copying the log,
    /// and may lack most of the shard.
    pub fn is_complete(&self) -> bool {
        self.members.contains_key(&self.replica)
    }
}

#[derive(Clone, Debug)]
pub struct Plan {
    /// The id of the cluster to recover, which the operator must confirm.
    pub cluster: ClusterId,
    /// The new incarnation.
    pub incarnation: u64,
    /// A later incarnation that this recovery replaces. Its writes will be lost.
    pub supersedes: Option<u64>,
    /// The replica to recover each shard from, ordered by shard id.
    pub shards: Vec<ShardSource>,
    /// The shards that no given data directory has. Their slots return to a source shard that still has them.
    pub missing: Vec<ShardId>,
    /// The missing shards that the operator must abandon. That is all of them, unless every node has every shard: the
    /// survivor then only lags behind a split. Also the shards that own slots of which no selected replica has a copy.
    pub lost: Vec<LostShard>,
}

/// The replica from which a shard is recovered.
#[derive(Clone, Debug)]
pub struct ShardSource {
    pub shard: ShardId,
    /// The shard's home region; `None` for the metadata shard and the directory shards.
    pub home: Option<RegionIndex>,
    /// Index of the data directory with the most up-to-date log.
    pub from: usize,
    /// A majority of the voters is present, so no acknowledged write is lost.
    pub is_lossless: bool,
    /// The shard was assigned to other nodes, so this replica may have stopped receiving entries long ago.
    pub is_unassigned: bool,
}

impl Plan {
    pub fn is_lossless(&self) -> bool {
        self.missing.is_empty() && self.shards.iter().all(|source| source.is_lossless)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    pub shard: ShardId,
    /// Records processed so far, over all shards.
    pub records: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveryReport {
    /// The new incarnation.
    pub incarnation: u64,
    /// Accounts after recovery.
    pub accounts: u64,
    /// Log entries that the recovery had to apply.
    pub entries: u64,
    /// Accounts whose lost directory entry was restored.
    pub entries_restored: u64,
    /// Accounts deleted again because their home region had lost the deletion.
    pub deleted_again: u64,
    /// Directory entries without an account: it was lost, or its registration never finished.
    pub missing: u64,
    /// Up to [`MISSING_SAMPLE_MAX`] of the missing accounts.
    pub missing_sample: Vec<AccountId>,
    /// Accounts of abandoned shards whose ids stay reserved. They do not count as missing.
    pub abandoned: u64,
}

/// Describes a data directory without changing it. `map` must come from [`latest_map`].
///
/// Returns [`Error::Unrecoverable`] if the data directory belongs to no cluster.
pub fn inspect(engine: &dyn Engine, map: &ShardMap) -> Result<DataDirInfo, Error> {
    let stored = StoredIdentity::read(engine)?;
    let Some(StoredIdentity { name: node, cluster_identity, incarnations, format, .. }) = stored else {
        return unrecoverable("the data directory is empty");
    };
    if let Some(conflict) = Settings::of_map(map).conflict(&format.settings) {
        return unrecoverable(conflict.describe("in the configuration", &format!("in the data directory of {node}")));
    }
    let Some(cluster) = cluster_identity.cluster else {
        return unrecoverable(format!("{node} belongs to no cluster; start it to join one"));
    };
    if cluster_identity.bootstrapping {
        return unrecoverable(format!("{node} has not finished bootstrapping its cluster; start it to resume"));
    }
    if let Some(shard) = legacy::unconfigured_shard(engine, &format, map)? {
        return unrecoverable(format!(
            "the data directory of {node} holds shard {shard}, which does not exist with the configured \
             cluster.regions and cluster.shards_per_region; use the settings that the cluster had"
        ));
    }
    let mut shards = BTreeMap::new();
    for (shard, _) in map.hosted() {
        if let Some(info) = inspect_replica(engine, shard)? {
            shards.insert(shard, info);
        }
    }
    Ok(DataDirInfo { node, cluster, incarnations, shards, registry: applied_registry(engine, map)? })
}

fn applied_registry(engine: &dyn Engine, map: &ShardMap) -> Result<Registry, Error> {
    match stored_record(engine, map, &Key::Registry)? {
        Some(Record::Registry(registry)) => Ok(registry),
        _ => Ok(Registry::default()),
    }
}

/// Describes the shard's replica. Returns `None` if it has no log or applied state.
fn inspect_replica(engine: &dyn Engine, shard: ShardId) -> Result<Option<ReplicaInfo>, Error> {
    let replica = read_meta::<u64>(engine, shard, MetaKey::Replica)?;
    let applied = read_meta::<AppliedMeta>(engine, shard, MetaKey::Applied)?;
    let (at, membership) = applied
        .map_or((None, Membership::default()), |applied| (applied.applied, applied.membership.membership().clone()));
    let purged: Option<LogId> = read_meta(engine, shard, MetaKey::Purged)?;
    let in_log = last_log_id(engine, shard)?;
    let (Some(replica), Some(last)) = (replica, in_log.max(purged).max(at)) else { return Ok(None) };
    let applied = at.map_or(0, |id| id.index);
    let verdict = read_meta::<Verdict>(engine, shard, MetaKey::Diverged)?;
    let mut info = ReplicaInfo {
        replica,
        term: last.leader_id.term,
        last: last.index,
        applied,
        wall_ms: wall_ms(engine, shard, last.index)?,
        is_diverged: verdict.is_some_and(|verdict| verdict.replica == replica),
        map: lost_slots::final_map(engine, shard, last.index)?,
        voters: Vec::new(),
        members: BTreeMap::new(),
    };
    info.add_membership(&membership);
    for_each_unapplied(engine, shard, at, last.index, |entry| {
        if let EntryPayload::Membership(membership) = &entry.payload {
            info.add_membership(membership);
        }
        Ok(())
    })?;
    Ok(Some(info))
}

impl ReplicaInfo {
    /// Adds voter sets that may be in effect. It is unknown which of the latest memberships committed.
    fn add_membership(&mut self, membership: &Membership) {
        self.voters.extend(membership.get_joint_config().iter().filter(|voters| !voters.is_empty()).cloned());
        self.members.extend(membership.nodes().map(|(id, member)| (*id, member.clone())));
    }

    /// Whether `replicas` is a majority of every candidate voter set.
    fn is_majority(&self, replicas: &BTreeSet<u64>) -> bool {
        !self.voters.is_empty()
            && self.voters.iter().all(|voters| voters.intersection(replicas).count() * 2 > voters.len())
    }
}

/// The wall-clock time in the latest entry that has one, or 0.
fn wall_ms(engine: &dyn Engine, shard: ShardId, last: u64) -> Result<u64, Error> {
    let from = keys::log(shard, last.saturating_sub(WALL_CLOCK_LOOKBACK));
    let mut wall_ms = 0;
    for (_, record) in engine.scan(Column::Log, &from, &keys::log_end(shard), usize::MAX)? {
        if let EntryPayload::Normal(data) = decode_entry(&record)?.payload {
            wall_ms = decode_data(&data.0)?.wall_ms;
        }
    }
    Ok(wall_ms)
}

/// Visits the entries after `applied`, up to `last`.
fn for_each_unapplied(
    engine: &dyn Engine,
    shard: ShardId,
    applied: Option<LogId>,
    last: u64,
    mut visit: impl FnMut(LogEntry) -> Result<(), Error>,
) -> Result<(), Error> {
    // Raft's first entry has index 0.
    let mut next = applied.map_or(0, |id| id.index + 1);
    while next <= last {
        let pairs = engine.scan(Column::Log, &keys::log(shard, next), &keys::log(shard, last + 1), PAGE_ENTRIES)?;
        if pairs.is_empty() {
            return Err(Error::Corrupt(format!("shard {shard} is missing log entry {next}")));
        }
        for (_, record) in pairs {
            let entry = decode_entry(&record)?;
            if entry.log_id.index != next {
                return Err(Error::Corrupt(format!("shard {shard} is missing log entry {next}")));
            }
            next += 1;
            visit(entry)?;
        }
    }
    Ok(())
}

/// Plans a recovery from these data directories. The first is the survivor.
///
/// Returns [`Error::Unrecoverable`] if they cannot be combined.
pub fn plan(inspected: &[DataDirInfo], map: &ShardMap) -> Result<Plan, Error> {
    let Some(survivor) = inspected.first() else { return unrecoverable("no data directory was given") };
    for (at, other) in inspected.iter().enumerate() {
        if other.cluster != survivor.cluster {
            return unrecoverable(format!("{} and {} belong to different clusters", survivor.node, other.node));
        }
        if !legacy::is_same_incarnation(other.incarnations.own, survivor.incarnations.own) {
            return unrecoverable(format!(
                "the cluster was recovered without the directory of {}; its data cannot be merged with the current \
                 incarnation",
                other.node
            ));
        }
        if inspected[..at].iter().any(|before| before.node == other.node) {
            return unrecoverable(format!("two of the data directories belong to {}", other.node));
        }
    }
    let own = survivor.incarnations.own.number;
    let latest = inspected.iter().map(|inspected| inspected.incarnations.latest.number).fold(own, u64::max);
    let incarnation = latest.saturating_add(1);
    if incarnation > INCARNATIONS_MAX {
        return unrecoverable(format!(
            "this cluster has reached the limit of {INCARNATIONS_MAX} recoveries; export its accounts to a new cluster"
        ));
    }
    let registry = inspected.iter().map(|inspected| &inspected.registry).max_by_key(|registry| registry.version);
    let registry = registry.unwrap_or(&survivor.registry);
    let shards: Vec<_> =
        map.hosted().into_iter().filter_map(|(shard, home)| choose_source(inspected, registry, shard, home)).collect();
    let is_missing = |shard: &ShardId| shards.iter().all(|source| source.shard != *shard);
    let missing: Vec<_> = map.shards().into_iter().map(|(shard, _)| shard).filter(is_missing).collect();
    if let Some(shard) = missing.iter().find(|shard| map.is_metadata(**shard)) {
        return unrecoverable(format!(
            "no given data directory has shard {shard}, which holds the cluster's keys; add one that does"
        ));
    }
    let lost = missing.iter().filter(|shard| registry.is_partial() || map.is_initial(**shard));
    let lost = lost.map(|shard| LostShard::new(*shard, map, registry)).collect();
    let supersedes = (latest > own).then_some(latest);
    let mut plan = Plan { cluster: survivor.cluster, incarnation, supersedes, shards, missing, lost };
    plan.add_lost_slots(inspected, map, registry);
    // A fenced node may replace a later incarnation only with a quorum, which proves that recovery was unnecessary.
    if supersedes.is_some() && !plan.is_lossless() {
        return unrecoverable(format!(
            "the cluster was recovered without the directory of {}; undoing that needs a majority of each shard's \
             voters, so add the data directories of the other fenced nodes",
            survivor.node
        ));
    }
    Ok(plan)
}

/// The replica with the most up-to-date log. `None` if there is none, or only ones that were still being copied. A
/// diverged replica is chosen only if no other is complete, and never counts toward a majority.
fn choose_source(
    inspected: &[DataDirInfo],
    registry: &Registry,
    shard: ShardId,
    home: Option<RegionIndex>,
) -> Option<ShardSource> {
    let all = || inspected.iter().enumerate().filter_map(|(at, inspected)| Some((at, inspected.shards.get(&shard)?)));
    // An incomplete replica that is ahead of a complete one has all its entries, and may be the best.
    if registry.assignments.contains_key(&shard) && !all().any(|(_, info)| info.is_complete()) {
        return None;
    }
    let sound = || all().map(|(_, info)| info).filter(|info| !info.is_diverged);
    let has_sound = sound().any(ReplicaInfo::is_complete);
    let (from, best) = all().max_by_key(|(at, info)| {
        (has_sound && !info.is_diverged, info.term, info.last, !info.is_diverged, Reverse(*at))
    })?;
    let is_lossless = !best.is_diverged && best.is_majority(&sound().map(|info| info.replica).collect());
    let is_unassigned = !registry.is_assigned(shard, &inspected[from].node);
    Some(ShardSource { shard, home, from, is_lossless, is_unassigned })
}

/// Turns the first data directory into the whole cluster, using the data of all of them.
///
/// Fails like [`inspect`] and [`plan`], if a shard is lost, or with [`Error::Corrupt`]. After any
/// error except a failed sync, nothing has changed and the recovery can be repeated.
pub fn recover(
    disks: &[&dyn Engine],
    map: &ShardMap,
    env: &Env,
    on_progress: &mut dyn FnMut(Progress),
) -> Result<RecoveryReport, Error> {
    recover_without(disks, map, &[], env, on_progress)
}

/// Like [`recover`], but gives up what is lost of the `abandoned` shards, which must pass
/// [`Plan::check_abandoned`].
pub fn recover_without(
    disks: &[&dyn Engine],
    map: &ShardMap,
    abandoned: &[ShardId],
    env: &Env,
    on_progress: &mut dyn FnMut(Progress),
) -> Result<RecoveryReport, Error> {
    let inspected = disks.iter().map(|disk| inspect(*disk, map)).collect::<Result<Vec<_>, _>>()?;
    let plan = plan(&inspected, map)?;
    plan.check_abandoned(abandoned)?;
    let Some(survivor) = disks.first() else { return unrecoverable("no data directory was given") };
    let Some(identity) = StoredIdentity::read(*survivor)? else { return unrecoverable("the data directory is empty") };
    let format = legacy::recovered_format(identity.format.clone(), inspected.iter().map(|it| &it.registry));
    let mut rebuild =
        Rebuild::new(*survivor, StoredIdentity { format, ..identity }, env, plan.incarnation, on_progress);
    for source in &plan.shards {
        if let Some(info) = inspected[source.from].shards.get(&source.shard) {
            rebuild.stage(disks[source.from], source, info)?;
        }
    }
    lost_shards::abandon(&mut rebuild, &plan, abandoned, map)?;
    let map = rebuild.reconcile_slots(map)?;
    rebuild.reconcile_homes(&map)?;
    rebuild.activate()
}

pub(crate) fn unrecoverable<T>(reason: impl Into<String>) -> Result<T, Error> {
    Err(Error::Unrecoverable(reason.into()))
}
