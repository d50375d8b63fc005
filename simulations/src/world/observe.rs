//! Observes leaders, installed snapshots and applied entries, and detects the disk failpoints.
//!
//! Production code needs no hooks for this: a tap on each disk reads the write batches. The batch that advances a
//! shard's applied index holds all changes of that entry, so the tap reads the affected accounts right then and pairs
//! them with the entry's commands.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use bytes::Bytes;
use kindred_core::id::{AccountId, ClusterId, Digest, ShardId};
use kindred_core::state::Key;
use kindred_replica::codec::Compact as _;
use kindred_replica::state::{FIRST_GENERATION, stood_at};
use kindred_replica::types::LogEntry;
use kindred_store::codec::{self, Kind};
use kindred_store::engine::{Column, Read, Write};
use kindred_store::keys::{self, MetaKey};
use kindred_store::simulated::Observer;
use kindred_wire::shards::Shards as _;
use openraft::EntryPayload;
use openraft::async_runtime::WatchReceiver as _;

use crate::world::applied::{Applied, Named, applied, digest};
use crate::world::clock;
use crate::world::event::{Event, What};
use crate::world::seat::{Killer, Seat};
use crate::world::{Figures, World};

/// How often leaders are polled.
const LOOK_EVERY_US: u64 = 50_000;
/// How many entries behind the newest one stay cached, per shard.
const ENTRIES_KEPT: u64 = 4_096;
/// Session sets cached per account, for commands that name a set version.
const VERSIONS_KEPT: usize = 16;

pub(super) struct Watch {
    pub(super) events: Vec<Event>,
    seen: Arc<Mutex<Seen>>,
    leaders: BTreeMap<u32, (u64, usize)>,
    clusters: BTreeSet<ClusterId>,
    leader_changes: u64,
    looked_at_us: u64,
}

#[derive(Default)]
pub(super) struct Seen {
    /// Whether applied entries are recorded, or only counted.
    tells: bool,
    /// Entries by shard and index, with their terms. An index can hold several entries before one commits.
    entries: BTreeMap<(u32, u64), Vec<(u64, Bytes)>>,
    versions: BTreeMap<(u32, AccountId), VecDeque<(u64, Named)>>,
    /// Account digests already reported, by shard, index and term.
    told: BTreeMap<(u32, u64, u64), Vec<(AccountId, Digest)>>,
    generations: BTreeMap<(usize, u32), u32>,
    applied: Vec<Applied>,
    installed: Vec<Event>,
    figures: Figures,
}

impl Watch {
    pub(super) fn new(seats: &[Arc<Seat>]) -> Self {
        let watch = Self {
            events: Vec::new(),
            seen: Arc::default(),
            leaders: BTreeMap::new(),
            clusters: BTreeSet::new(),
            leader_changes: 0,
            looked_at_us: 0,
        };
        seats.iter().for_each(|seat| watch.attach(seat));
        watch
    }

    /// Attaches a tap to the node's current disk.
    pub(super) fn attach(&self, seat: &Seat) {
        self.seen.lock().generations.retain(|(node, _), _| *node != seat.node);
        let tap =
            Tap { node: seat.node, name: seat.name.clone(), killer: seat.killer.clone(), seen: self.seen.clone() };
        seat.disk().observe(Arc::new(tap));
    }

    pub(super) fn figures(&self) -> Figures {
        Figures { leader_changes: self.leader_changes, ..self.seen.lock().figures }
    }

    /// Records a node's claim to lead, and returns whether it is new. Claims from older terms are ignored. Two leaders
    /// of one term are both reported, because that is a violation.
    fn leads(&mut self, shard: u32, (term, node): (u64, usize)) -> bool {
        let known = self.leaders.get(&shard);
        if known.is_some_and(|known| known.0 > term || *known == (term, node)) {
            return false;
        }
        self.leader_changes += u64::from(known.is_some());
        self.leaders.insert(shard, (term, node));
        true
    }

    /// Records a cluster id, and returns whether it is new and not the first.
    fn belongs(&mut self, cluster: ClusterId) -> bool {
        self.clusters.insert(cluster) && self.clusters.len() > 1
    }
}

impl World {
    /// Starts recording applied entries for [`Self::applied`].
    pub fn tap(&mut self) {
        self.watch.seen.lock().tells = true;
    }

    /// Takes the records since the last call: one per replica, entry and affected account.
    pub fn applied(&mut self) -> Vec<Applied> {
        std::mem::take(&mut self.watch.seen.lock().applied)
    }

    /// Runs after each step. Collects the taps' events and periodically polls the leaders.
    pub(super) fn observe(&mut self) {
        let installed = std::mem::take(&mut self.watch.seen.lock().installed);
        self.watch.events.extend(installed);
        let now_us = self.now_us();
        if now_us < self.watch.looked_at_us + LOOK_EVERY_US {
            return;
        }
        self.watch.looked_at_us = now_us;
        for seat in &self.seats {
            let Some(replicas) = seat.replicas().filter(|_| seat.is_up() && !self.paused.contains(&seat.node)) else {
                continue;
            };
            if let Some(cluster) = replicas.identity().cluster().filter(|cluster| self.watch.belongs(*cluster)) {
                let what = What::SecondCluster { node: seat.node, cluster: cluster.to_string() };
                self.watch.events.push(Event { at_us: now_us, what });
            }
            self.map = std::cmp::max_by_key(replicas.map(), self.map.clone(), |map| map.epoch);
            for replica in replicas.all() {
                let metrics = replica.raft.metrics();
                let (leads, term) = {
                    let metrics = metrics.borrow_watched();
                    (metrics.state.is_leader(), metrics.current_term)
                };
                let shard = replica.shard().0;
                if leads && self.watch.leads(shard, (term, seat.node)) {
                    let what = What::Leader { shard, node: seat.node, term };
                    self.watch.events.push(Event { at_us: now_us, what });
                }
            }
        }
        if !self.impaired.is_empty() {
            self.look_after_the_impaired();
        }
    }

    /// The shard's last observed leader and its term.
    pub fn leader(&self, shard: ShardId) -> Option<(usize, u64)> {
        self.watch.leaders.get(&shard.0).map(|(term, node)| (*node, *term))
    }
}

/// The shard's replica id on a disk.
pub(super) fn replica_of(disk: &dyn Read, shard: ShardId) -> Option<u64> {
    let record = disk.get(Column::Meta, &keys::meta(shard, MetaKey::Replica)).ok()??;
    u64::decode(codec::open(Kind::Replica, &record).ok()?).ok()
}

/// Observes the writes to one node's disk.
struct Tap {
    node: usize,
    name: String,
    killer: Arc<Killer>,
    seen: Arc<Mutex<Seen>>,
}

impl Observer for Tap {
    fn committing(&self, batch: &[Write]) {
        if kindred_wire::shards::Points::is_armed(self.killer.as_ref()) {
            self.points(batch);
        }
    }

    fn committed(&self, batch: &[Write], visible: &dyn Read) {
        let mut seen = self.seen.lock();
        for write in batch {
            match write {
                Write::Put(Column::Log, key, value) if seen.tells => seen.keep(key, value),
                Write::Put(Column::Meta, key, value) => self.meta(&mut seen, key, value, batch, visible),
                // The replica is being deleted. Its successor starts from the first generation.
                Write::Delete(Column::Meta, key) => {
                    if let Some(shard) = key.first_chunk().map(|shard| u32::from_be_bytes(*shard)) {
                        seen.generations.remove(&(self.node, shard));
                    }
                }
                _ => {}
            }
        }
    }
}

impl Tap {
    fn meta(&self, seen: &mut Seen, key: &[u8], value: &Bytes, batch: &[Write], visible: &dyn Read) {
        let Some(shard) = key.first_chunk().map(|shard| ShardId(u32::from_be_bytes(*shard))) else { return };
        if *key != *keys::meta(shard, MetaKey::Applied) {
            return;
        }
        let Some((generation, Some(log_id))) = stood_at(value) else { return };
        let before = seen.generations.insert((self.node, shard.0), generation);
        if generation > before.unwrap_or(FIRST_GENERATION) {
            seen.figures.snapshots_installed += 1;
            let what = What::Installed { shard: shard.0, node: self.node, log_index: log_id.index };
            seen.installed.push(Event { at_us: clock::now_us(), what });
            return;
        }
        seen.figures.entries_applied += 1;
        if !seen.tells {
            return;
        }
        for account in touched(batch, shard) {
            let entry = (shard, log_id.index, log_id.leader_id.term);
            if let Some(applied) = self.account(seen, entry, (&account, generation), visible) {
                seen.applied.push(applied);
            }
        }
        seen.forget(shard, log_id.index);
    }

    /// The account's state after the entry. Only the header, if another replica has reported the same state.
    fn account(
        &self,
        seen: &mut Seen,
        (shard, log_index, term): (ShardId, u64, u64),
        (account, generation): (&AccountId, u32),
        visible: &dyn Read,
    ) -> Option<Applied> {
        let digest = digest(visible, (shard, generation), account)?;
        let head = Applied {
            node: self.name.clone(),
            replica: replica_of(visible, shard).unwrap_or_default(),
            shard: shard.0,
            log_index,
            term,
            at_us: clock::now_us(),
            account: account.to_string(),
            digest: digest.to_string(),
            ..Applied::default()
        };
        let twin = (account.clone(), digest);
        if seen.told.get(&(shard.0, log_index, term)).is_some_and(|told| told.contains(&twin)) {
            return Some(Applied { is_repeat: true, ..head });
        }
        let data = seen.entry(shard, log_index, term);
        let versions = seen.versions.entry((shard.0, account.clone())).or_default();
        let found = applied(visible, (shard, generation), account, data.as_ref(), versions)?;
        if versions.back().is_none_or(|(version, _)| *version < found.set_version) {
            versions.push_back((found.set_version, found.ids()));
        }
        while versions.len() > VERSIONS_KEPT {
            versions.pop_front();
        }
        seen.told.entry((shard.0, log_index, term)).or_default().push(twin);
        Some(found.under(head))
    }

    /// Triggers the disk failpoints, each just before the matching batch is written.
    fn points(&self, batch: &[Write]) {
        for write in batch {
            match write {
                Write::Put(Column::State, key, _) if self.is_staged(key) => self.killer.pass("snapshot.mid", 0),
                Write::Put(Column::Meta, key, value) => {
                    let Some(shard) = key.first_chunk().map(|shard| ShardId(u32::from_be_bytes(*shard))) else {
                        continue;
                    };
                    if *key == *keys::meta(shard, MetaKey::Purged) {
                        self.killer.pass("purge.mid", 0);
                    } else if *key == *keys::meta(shard, MetaKey::Applied) {
                        let log_index = stood_at(value).and_then(|(_, log_id)| log_id).map_or(0, |id| id.index);
                        self.killer.pass("apply.mid", log_index);
                    }
                }
                _ => {}
            }
        }
    }

    /// Whether the key belongs to a snapshot being received, that is, not to the live generation.
    fn is_staged(&self, key: &[u8]) -> bool {
        let (Some(shard), Some(generation)) = (key.first_chunk::<4>(), key.get(4..8)) else { return false };
        let live = self.seen.lock().generations.get(&(self.node, u32::from_be_bytes(*shard))).copied();
        live.unwrap_or(FIRST_GENERATION).to_be_bytes() != *generation
    }
}

impl Seen {
    /// Caches a log entry so that its commands are available when it is applied.
    fn keep(&mut self, key: &[u8], value: &Bytes) {
        let Ok((shard, index)) = keys::parse_log(key) else { return };
        let Ok(entry) = codec::open(Kind::Entry, value).map(LogEntry::decode) else { return };
        let Ok(LogEntry { log_id, payload: EntryPayload::Normal(data) }) = entry else { return };
        let term = log_id.leader_id.term;
        let kept = self.entries.entry((shard.0, index)).or_default();
        if kept.iter().all(|(known, _)| *known != term) {
            kept.push((term, data.0));
        }
        if index > ENTRIES_KEPT {
            let old = (shard.0, 0)..(shard.0, index - ENTRIES_KEPT);
            if let Some(first) = self.entries.range(old).next().map(|(at, _)| *at) {
                self.entries.remove(&first);
            }
        }
    }

    /// Drops the reported digests of entries far behind `index`.
    fn forget(&mut self, shard: ShardId, index: u64) {
        let old = (shard.0, 0, 0)..(shard.0, index.saturating_sub(ENTRIES_KEPT), 0);
        while let Some(first) = self.told.range(old.clone()).next().map(|(at, _)| *at) {
            self.told.remove(&first);
        }
    }

    fn entry(&self, shard: ShardId, index: u64, term: u64) -> Option<Bytes> {
        let kept = self.entries.get(&(shard.0, index))?;
        kept.iter().find(|(known, _)| *known == term).map(|(_, data)| data.clone())
    }
}

/// The accounts whose records, tombstones or stubs are in the batch.
fn touched(batch: &[Write], shard: ShardId) -> Vec<AccountId> {
    let mut accounts = Vec::new();
    for write in batch {
        let (Write::Put(Column::State, key, _) | Write::Delete(Column::State, key)) = write else { continue };
        if key.first_chunk() != Some(&shard.0.to_be_bytes()) {
            continue;
        }
        if let Ok((_, _, Key::Account(account) | Key::Tombstone(account, _) | Key::Stub(account, _))) =
            keys::parse_state(key)
            && !accounts.contains(&account)
        {
            accounts.push(account);
        }
    }
    accounts
}

#[cfg(test)]
mod tests {
    use super::{ClusterId, Watch};

    #[test]
    fn two_leaders_of_one_term_are_both_told() {
        let mut watch = Watch::new(&[]);
        let told = [(1, 0), (1, 0), (1, 1), (3, 1), (2, 2)].map(|leader| watch.leads(100, leader));
        assert_eq!(told, [true, false, true, true, false]);
    }

    #[test]
    fn a_second_cluster_is_told_once() {
        let mut watch = Watch::new(&[]);
        let told = [1, 1, 2, 1, 2, 3].map(|id| watch.belongs(ClusterId([id; 16])));
        assert_eq!(told, [false, false, true, false, false, true]);
    }
}
