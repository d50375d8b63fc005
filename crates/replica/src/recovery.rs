//! What is done for a cluster of which majorities are gone for good: from the data directories that are left, one of them becomes
//! the whole cluster, in a new incarnation. All nodes are stopped; nothing here is async (docs/recovery.md).
//!
//! ```text
//!   directories ─ look ─► who has most of each shard's log? is a majority of it here? ─ plan ─► for people to decide
//!   recover: state of whoever has most ─► beside the live one ─► the rest of its log applied ─► numbers raised
//!            ─► directory and homes compared ─► one synced batch: new replica ids, each alone, logs that begin anew
//! ```
//!
//! Of all replicas that are given, the one whose log ends last has every entry that was committed and that any of them has, by the
//! rule that made leaders of those who wrote it. So what is lost was acknowledged by replicas that are not here, and by no others.
//!
//! **Invariant:** until that one batch is durable the survivor's directory is what it was, and the others are only read.

mod homes;
mod rebuild;
mod slots;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use kindred_core::env::Env;
use kindred_core::id::{AccountId, ClusterId, RegionIndex, ShardId};
use kindred_core::limits::INCARNATIONS_MAX;
use kindred_core::map::ShardMap;
use kindred_store::codec::decode_entry as decode_data;
use kindred_store::engine::{Column, Engine};
use kindred_store::keys::{self, MetaKey};
use openraft::EntryPayload;

use crate::error::Error;
use crate::identity::Stored;
use crate::log_store::{decode_entry, read_meta};
use crate::state::Applied;
use crate::types::{LogEntry, LogId, Member, Membership};

pub use crate::lineage::{Incarnation, Lineage};
pub use slots::latest_map;

use self::rebuild::Rebuild;

/// Log entries that are read at once.
const ENTRIES_READ: usize = 64;
/// So far back somebody looks for an entry that tells the time.
const TIME_WITHIN: u64 = 64;
/// Forgotten accounts that are named.
const NAMED_MAX: usize = 100;

/// What a data directory has.
#[derive(Clone, Debug)]
pub struct Found {
    /// Its node.
    pub node: String,
    /// Its cluster.
    pub cluster: ClusterId,
    /// Where it stands among the cluster's incarnations.
    pub lineage: Lineage,
    /// Of each shard that it has anything of.
    pub shards: BTreeMap<ShardId, Kept>,
}

/// What there is of a shard.
#[derive(Clone, Debug)]
pub struct Kept {
    /// The replica.
    pub replica: u64,
    /// Term of the last entry of its log.
    pub term: u64,
    /// Index of the last entry of its log.
    pub last: u64,
    /// Index of the last entry that it has applied.
    pub applied: u64,
    /// What a leader's clock said in the latest entry that tells; 0 if none does. For people.
    pub wall_ms: u64,
    /// Ids of the replicas that vote, for all sets that may count.
    voters: Vec<BTreeSet<u64>>,
    members: BTreeMap<u64, Member>,
}

impl Kept {
    /// Names of the nodes that vote, as far as is known here.
    pub fn voters(&self) -> Vec<&str> {
        let voters: BTreeSet<_> = self.voters.last().into_iter().flatten().collect();
        voters.into_iter().filter_map(|id| self.members.get(id)).map(|member| member.name.as_str()).collect()
    }
}

/// What a recovery would do.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The cluster; whoever recovers it has to know which it is.
    pub cluster: ClusterId,
    /// The incarnation that begins.
    pub incarnation: u64,
    /// The one that it takes the place of, if the cluster was recovered without these directories: what was done in it is lost then.
    pub instead_of: Option<u64>,
    /// In order of id.
    pub shards: Vec<Source>,
    /// Shards that a split has made and of which nothing is here. Their slots go back to a giver that still has them.
    pub missing: Vec<ShardId>,
}

/// Where a shard comes from.
#[derive(Clone, Debug)]
pub struct Source {
    /// The shard.
    pub shard: ShardId,
    /// Its home; none for the directory.
    pub home: Option<RegionIndex>,
    /// Position of the directory with most of its log among those that were given.
    pub from: usize,
    /// A majority of its votes is among those that were given: then nothing that was acknowledged is missing.
    pub is_whole: bool,
}

impl Plan {
    /// Nothing that was acknowledged is missing anywhere.
    pub fn is_whole(&self) -> bool {
        self.missing.is_empty() && self.shards.iter().all(|source| source.is_whole)
    }
}

/// How far a recovery has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The shard that it is at.
    pub shard: ShardId,
    /// Records that it has seen to so far, of all shards.
    pub records: u64,
}

/// What a recovery has done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The incarnation that has begun.
    pub incarnation: u64,
    /// Accounts that there are.
    pub accounts: u64,
    /// Log entries that nobody had applied here yet.
    pub entries: u64,
    /// Accounts that the directory had forgotten, and knows again.
    pub found_again: u64,
    /// Accounts that were deleted, as the directory knows, and whose home had forgotten it. They are deleted again.
    pub deleted_again: u64,
    /// Ids that the directory knows and of which there is no account: forgotten, or never registered to the end.
    pub missing: u64,
    /// Some of them.
    pub missing_some: Vec<AccountId>,
}

/// Looks at a data directory and changes nothing. `map`, here and below, is the [`latest_map`].
///
/// # Errors
/// [`Error::Unrecoverable`] if it is of no cluster; others if it cannot be read.
pub fn look(engine: &dyn Engine, map: &ShardMap) -> Result<Found, Error> {
    let stored = Stored::read(engine)?;
    let Some(Stored { name: node, belonging, lineage, .. }) = stored else { return refused("it holds no node's data") };
    let Some(cluster) = belonging.cluster else {
        return refused(format!("{node} belongs to no cluster; start it, and it joins one"));
    };
    if belonging.founding {
        return refused(format!("{node} has not founded its cluster yet; start it, and it goes on"));
    }
    let mut shards = BTreeMap::new();
    for (shard, _) in map.hosted() {
        if let Some(kept) = kept(engine, shard)? {
            shards.insert(shard, kept);
        }
    }
    Ok(Found { node, cluster, lineage, shards })
}

/// What there is of a shard; none if it is nothing.
fn kept(engine: &dyn Engine, shard: ShardId) -> Result<Option<Kept>, Error> {
    let replica = read_meta::<u64>(engine, shard, MetaKey::Replica)?;
    let applied = read_meta::<Applied>(engine, shard, MetaKey::Applied)?;
    let (at, membership) = applied
        .map_or((None, Membership::default()), |applied| (applied.applied, applied.membership.membership().clone()));
    let purged: Option<LogId> = read_meta(engine, shard, MetaKey::Purged)?;
    let in_log = match engine.last(Column::Log, &keys::log(shard, 0), &keys::log_end(shard))? {
        Some((_, record)) => Some(decode_entry(&record)?.log_id),
        None => None,
    };
    let (Some(replica), Some(last)) = (replica, in_log.max(purged).max(at)) else { return Ok(None) };
    let applied = at.map_or(0, |id| id.index);
    let mut kept = Kept {
        replica,
        term: last.leader_id.term,
        last: last.index,
        applied,
        wall_ms: wall_ms(engine, shard, last.index)?,
        voters: Vec::new(),
        members: BTreeMap::new(),
    };
    kept.count(&membership);
    unapplied(engine, shard, (at, last.index), |entry| {
        if let EntryPayload::Membership(membership) = &entry.payload {
            kept.count(membership);
        }
        Ok(())
    })?;
    Ok(Some(kept))
}

impl Kept {
    /// These may be who votes: nobody here can say which of the latest memberships were committed.
    fn count(&mut self, membership: &Membership) {
        self.voters.extend(membership.get_joint_config().iter().filter(|voters| !voters.is_empty()).cloned());
        self.members.extend(membership.nodes().map(|(id, member)| (*id, member.clone())));
    }

    /// Whether these replicas are a majority, whoever votes.
    fn is_majority(&self, replicas: &BTreeSet<u64>) -> bool {
        !self.voters.is_empty()
            && self.voters.iter().all(|voters| voters.intersection(replicas).count() * 2 > voters.len())
    }
}

/// What the clock of a leader said lately.
fn wall_ms(engine: &dyn Engine, shard: ShardId, last: u64) -> Result<u64, Error> {
    let from = keys::log(shard, last.saturating_sub(TIME_WITHIN));
    let mut wall_ms = 0;
    for (_, record) in engine.scan(Column::Log, &from, &keys::log_end(shard), usize::MAX)? {
        if let EntryPayload::Normal(data) = decode_entry(&record)?.payload {
            wall_ms = decode_data(&data.0)?.wall_ms;
        }
    }
    Ok(wall_ms)
}

/// Shows the entries behind what is applied, up to the last one.
fn unapplied(
    engine: &dyn Engine,
    shard: ShardId,
    (applied, last): (Option<LogId>, u64),
    mut see: impl FnMut(LogEntry) -> Result<(), Error>,
) -> Result<(), Error> {
    // Raft's first entry has the index 0.
    let mut next = applied.map_or(0, |id| id.index + 1);
    while next <= last {
        let pairs = engine.scan(Column::Log, &keys::log(shard, next), &keys::log(shard, last + 1), ENTRIES_READ)?;
        if pairs.is_empty() {
            return Err(Error::Damaged(format!("shard {shard} has no log entry {next}")));
        }
        for (_, record) in pairs {
            let entry = decode_entry(&record)?;
            if entry.log_id.index != next {
                return Err(Error::Damaged(format!("shard {shard} has no log entry {next}")));
            }
            next += 1;
            see(entry)?;
        }
    }
    Ok(())
}

/// What would be done with these directories; the first one is the survivor's.
///
/// # Errors
/// [`Error::Unrecoverable`], which says what does not fit.
pub fn plan(found: &[Found], map: &ShardMap) -> Result<Plan, Error> {
    let Some(survivor) = found.first() else { return refused("no data directory was given") };
    for (at, other) in found.iter().enumerate() {
        if other.cluster != survivor.cluster {
            return refused(format!("{} and {} belong to different clusters", survivor.node, other.node));
        }
        if other.lineage.own != survivor.lineage.own {
            return refused(format!(
                "the cluster was recovered without the directory of {}; what it has cannot be put together with what there is now",
                other.node
            ));
        }
        if found[..at].iter().any(|before| before.node == other.node) {
            return refused(format!("two of the directories are of {}", other.node));
        }
    }
    let own = survivor.lineage.own.number;
    let latest = found.iter().map(|found| found.lineage.latest.number).fold(own, u64::max);
    let incarnation = latest.saturating_add(1);
    if incarnation > INCARNATIONS_MAX {
        return refused(format!("this cluster was recovered {INCARNATIONS_MAX} times; move its accounts to a new one"));
    }
    let is_lost = |shard: ShardId| !map.is_first(shard) && found.iter().all(|found| !found.shards.contains_key(&shard));
    let missing = map.shards().into_iter().map(|(shard, _)| shard).filter(|shard| is_lost(*shard)).collect();
    let sources =
        map.hosted().into_iter().filter(|(shard, _)| !is_lost(*shard)).map(|(shard, home)| source(found, shard, home));
    let (instead_of, shards) = ((latest > own).then_some(latest), sources.collect::<Result<_, _>>()?);
    let plan = Plan { cluster: survivor.cluster, incarnation, instead_of, shards, missing };
    // One that was left behind for good reason must not take the place of what there is. A majority shows that there was none.
    if instead_of.is_some() && !plan.is_whole() {
        return refused(format!(
            "the cluster was recovered without the directory of {}; to take that back needs a majority of the votes of each shard: \
             give the directories of others that were left behind",
            survivor.node
        ));
    }
    Ok(plan)
}

fn source(found: &[Found], shard: ShardId, home: Option<RegionIndex>) -> Result<Source, Error> {
    let all = || found.iter().enumerate().filter_map(|(at, found)| Some((at, found.shards.get(&shard)?)));
    let Some((from, most)) = all().max_by_key(|(at, kept)| (kept.term, kept.last, Reverse(*at))) else {
        return refused(format!("none of the directories has anything of shard {shard}: give one that has"));
    };
    let is_whole = most.is_majority(&all().map(|(_, kept)| kept.replica).collect());
    Ok(Source { shard, home, from, is_whole })
}

/// Makes the first of these directories the whole cluster, with what all of them have. `told` hears how far it is.
///
/// # Errors
/// As [`look`] and [`plan`]; [`Error::Damaged`] names what cannot be read. Unless it fails with a failed sync, nothing has changed, and it
/// may be done again.
pub fn recover(
    disks: &[&dyn Engine],
    map: &ShardMap,
    env: &Env,
    told: &mut dyn FnMut(Progress),
) -> Result<Recovered, Error> {
    let found = disks.iter().map(|disk| look(*disk, map)).collect::<Result<Vec<_>, _>>()?;
    let plan = plan(&found, map)?;
    let Some(survivor) = disks.first() else { return refused("no data directory was given") };
    let mut rebuild = Rebuild::new(*survivor, env, plan.incarnation, told);
    for source in &plan.shards {
        if let Some(kept) = found[source.from].shards.get(&source.shard) {
            rebuild.stage(disks[source.from], source, kept)?;
        }
    }
    let map = rebuild.settle_slots(map)?;
    rebuild.compare(&map)?;
    rebuild.switch()
}

fn refused<T>(why: impl Into<String>) -> Result<T, Error> {
    Err(Error::Unrecoverable(why.into()))
}
