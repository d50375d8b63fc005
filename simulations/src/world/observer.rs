//! Observes leaders, installed snapshots and applied entries, and detects the disk failpoints.
//!
//! Production code needs no hooks for this: a tap on each disk reads the write batches. The batch that advances a
//! shard's applied index holds all changes of that entry, and the tap pairs them with the entry's commands.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use kindred_core::id::{ClusterId, ShardId};
use kindred_replica::raft::codec::Compact as _;
use kindred_replica::raft::types::LogEntry;
use kindred_replica::state::{FIRST_GENERATION, decode_position};
use kindred_store::codec::{self, Kind};
use kindred_store::engine::{Column, Read, Write};
use kindred_store::keys::{self, MetaKey};
use kindred_store::simulated::Observer;
use kindred_wire::shards::{FailpointHook as _, ShardData as _};
use openraft::EntryPayload;
use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;

use crate::clock;
use crate::world::applied::{self, Applied};
use crate::world::checks::cluster_version::LoggedVersions;
use crate::world::event::{Event, EventKind};
use crate::world::node::{KillSwitch, SimNode};
use crate::world::{RunStats, World};

const POLL_INTERVAL_US: u64 = 50_000;
/// How many entries behind the newest one stay cached, per shard.
const ENTRIES_KEPT: u64 = 4_096;

#[derive(Default)]
pub(super) struct WorldObserver {
    pub(super) events: Vec<Event>,
    tap_state: Arc<Mutex<TapState>>,
    leaders: BTreeMap<u32, (u64, usize)>,
    clusters: BTreeSet<ClusterId>,
    leader_changes: u64,
    polled_at_us: u64,
    is_quorum_lost: bool,
}

#[derive(Default)]
pub(super) struct TapState {
    /// Whether applied entries are recorded, or only counted.
    is_recording: bool,
    /// Entries by shard and index, with their terms. An index can hold several entries before one commits.
    entries: BTreeMap<(u32, u64), Vec<(u64, Bytes)>>,
    generations: BTreeMap<(usize, u32), u32>,
    logged_versions: LoggedVersions,
    applied: Vec<Applied>,
    installed: Vec<Event>,
    /// The latest replica id written to each node's disk, by node and shard.
    replica_ids: BTreeMap<(usize, ShardId), u64>,
    deletions: Vec<Deletion>,
    stats: RunStats,
}

/// A node deleted a replica from its disk.
pub(super) struct Deletion {
    pub(super) node: usize,
    pub(super) shard: ShardId,
    pub(super) replica: u64,
}

impl WorldObserver {
    pub(super) fn new(sim_nodes: &[Arc<SimNode>]) -> Self {
        let observer = Self::default();
        sim_nodes.iter().for_each(|sim_node| observer.attach(sim_node));
        observer
    }

    /// Reads each shard's generation from the disk, because a power loss may have undone a snapshot's installation.
    pub(super) fn on_start(&self, sim_node: &SimNode) {
        let records = sim_node.disk().scan(Column::Meta, &[], &[0xFF; 64], usize::MAX).unwrap_or_default();
        let stored = records.iter().filter_map(|(key, value)| {
            let shard = shard_of_key(key, MetaKey::Applied)?;
            Some(((sim_node.index, shard.0), decode_position(value)?.0))
        });
        let mut state = self.tap_state.lock();
        state.generations.retain(|(node, _), _| *node != sim_node.index);
        state.generations.extend(stored);
    }

    pub(super) fn attach(&self, sim_node: &SimNode) {
        let records = sim_node.disk().scan(Column::Meta, &[], &[0xFF; 64], usize::MAX).unwrap_or_default();
        {
            let mut state = self.tap_state.lock();
            state.replica_ids.retain(|(node, _), _| *node != sim_node.index);
            records.iter().for_each(|(key, value)| state.note_replica_id(sim_node.index, key, value));
        }
        let tap =
            Tap { node: sim_node.index, kill_switch: sim_node.kill_switch.clone(), tap_state: self.tap_state.clone() };
        sim_node.disk().observe(Arc::new(tap));
    }

    pub(super) fn stats(&self) -> RunStats {
        RunStats { leader_changes: self.leader_changes, ..self.tap_state.lock().stats }
    }

    /// Takes the deletions since the last call.
    pub(super) fn take_deletions(&self) -> Vec<Deletion> {
        std::mem::take(&mut self.tap_state.lock().deletions)
    }

    pub(super) fn logged_versions(&self) -> LoggedVersions {
        self.tap_state.lock().logged_versions
    }

    /// Records a node's claim to lead, and returns whether it is new. Claims from older terms are ignored. Two leaders
    /// of one term are both reported, because that is a violation.
    fn observe_leader(&mut self, shard: u32, (term, node): (u64, usize)) -> bool {
        let known = self.leaders.get(&shard);
        if known.is_some_and(|known| known.0 > term || *known == (term, node)) {
            return false;
        }
        self.leader_changes += u64::from(known.is_some());
        self.leaders.insert(shard, (term, node));
        true
    }

    /// Records a cluster id, and returns whether it is new and not the first.
    fn observe_cluster(&mut self, cluster: ClusterId) -> bool {
        self.clusters.insert(cluster) && self.clusters.len() > 1
    }
}

impl World {
    /// Starts recording applied entries for [`Self::take_applied`].
    pub fn record_applied(&mut self) {
        self.observer.tap_state.lock().is_recording = true;
    }

    /// Takes what the replicas have applied since the last call, in the order in which they did.
    pub fn take_applied(&mut self) -> Vec<Applied> {
        std::mem::take(&mut self.observer.tap_state.lock().applied)
    }

    /// Runs a disaster recovery, whose own writes are no snapshots or entries.
    pub(super) fn record_recovery(
        &mut self,
        recover: impl FnOnce(&mut Self) -> Result<applied::Recovery, crate::SimError>,
    ) -> Result<(), crate::SimError> {
        let mut earlier = self.take_applied();
        earlier.push(Applied::Recovery(Box::new(recover(self)?)));
        let mut state = self.observer.tap_state.lock();
        if state.is_recording {
            state.applied = earlier;
        }
        Ok(())
    }

    /// Whether too few nodes run for any shard to have a quorum, if that has changed since the last call.
    pub fn take_quorum_change(&mut self) -> Option<bool> {
        let running = self.members.iter().filter(|node| self.is_up(**node) && !self.is_paused(**node)).count();
        // After a disaster recovery, or in a cluster that has grown, a shard may have a single voter.
        let needs_two = |(shard, _)| self.committed_membership(shard).is_none_or(|it| it.voter_ids().count() > 1);
        let is_lost = running <= 1 && self.members.len() >= 3 && self.map.shards().into_iter().all(needs_two);
        (std::mem::replace(&mut self.observer.is_quorum_lost, is_lost) != is_lost).then_some(is_lost)
    }

    /// Runs after each step. Collects the taps' events and periodically polls the leaders.
    pub(super) fn observe(&mut self) {
        let installed = std::mem::take(&mut self.observer.tap_state.lock().installed);
        self.observer.events.extend(installed);
        let now_us = self.now_us();
        if now_us < self.observer.polled_at_us + POLL_INTERVAL_US {
            return;
        }
        self.observer.polled_at_us = now_us;
        for sim_node in &self.nodes {
            let Some(replicas) =
                sim_node.replicas().filter(|_| sim_node.is_up() && !self.paused.contains(&sim_node.index))
            else {
                continue;
            };
            if let Some(cluster) =
                replicas.identity().cluster().filter(|cluster| self.observer.observe_cluster(*cluster))
            {
                let kind = EventKind::SecondCluster { node: sim_node.index, cluster: cluster.to_string() };
                self.observer.events.push(Event { at_us: now_us, kind });
            }
            self.map = std::cmp::max_by_key(replicas.map(), self.map.clone(), |map| map.epoch);
            for replica in replicas.all() {
                let metrics = replica.raft.metrics();
                let (is_leader, term) = {
                    let metrics = metrics.borrow_watched();
                    (metrics.state.is_leader(), metrics.current_term)
                };
                let shard = replica.shard().0;
                if is_leader && self.observer.observe_leader(shard, (term, sim_node.index)) {
                    let kind = EventKind::Leader { shard, node: sim_node.index, term };
                    self.observer.events.push(Event { at_us: now_us, kind });
                }
            }
        }
        if !self.impaired.is_empty() {
            self.clear_repaired_nodes();
        }
    }

    /// The shard's last observed leader and its term.
    pub fn leader(&self, shard: ShardId) -> Option<(usize, u64)> {
        self.observer.leaders.get(&shard.0).map(|(term, node)| (*node, *term))
    }
}

pub(super) fn read_replica_id(disk: &dyn Read, shard: ShardId) -> Option<u64> {
    decode_replica_id(&disk.get(Column::Meta, &keys::meta(shard, MetaKey::Replica)).ok()??)
}

fn decode_replica_id(record: &Bytes) -> Option<u64> {
    u64::decode(codec::unwrap_record(Kind::Replica, record).ok()?).ok()
}

/// The shard to which this key of the meta column belongs, if it is of this kind.
fn shard_of_key(key: &[u8], kind: MetaKey) -> Option<ShardId> {
    let shard = ShardId(u32::from_be_bytes(*key.first_chunk()?));
    (*key == *keys::meta(shard, kind)).then_some(shard)
}

struct Tap {
    node: usize,
    kill_switch: Arc<KillSwitch>,
    tap_state: Arc<Mutex<TapState>>,
}

impl Observer for Tap {
    fn committing(&self, batch: &[Write]) {
        if self.kill_switch.is_armed() {
            self.check_failpoints(batch);
        }
    }

    fn committed(&self, batch: &[Write], visible: &dyn Read) {
        let mut state = self.tap_state.lock();
        for write in batch {
            match write {
                Write::Put(Column::Log, key, value) if state.is_recording => state.cache_entry(key, value),
                Write::Put(Column::Meta, key, value) => {
                    state.note_replica_id(self.node, key, value);
                    self.meta(&mut state, key, value, batch, visible);
                }
                // The replica is being deleted. Its successor starts from the first generation.
                Write::Delete(Column::Meta, key) => {
                    if let Some(shard) = key.first_chunk().map(|shard| u32::from_be_bytes(*shard)) {
                        state.generations.remove(&(self.node, shard));
                    }
                    state.note_deletion(self.node, key);
                }
                _ => {}
            }
        }
    }
}

impl Tap {
    fn meta(&self, state: &mut TapState, key: &[u8], value: &Bytes, batch: &[Write], visible: &dyn Read) {
        let Some(shard) = shard_of_key(key, MetaKey::Applied) else { return };
        let Some((generation, Some(log_id))) = decode_position(value) else { return };
        let node = self.node;
        let log_index = log_id.index;
        let term = log_id.leader_id.term;
        let before = state.generations.insert((node, shard.0), generation);
        if generation > before.unwrap_or(FIRST_GENERATION) {
            state.stats.snapshots_installed += 1;
            let kind = EventKind::Installed { shard: shard.0, node, log_index };
            state.installed.push(Event { at_us: clock::now_us(), kind });
            if state.is_recording {
                let records = applied::records(visible, shard).map(|(_, records)| records).unwrap_or_default();
                state.applied.push(Applied::Snapshot { node, shard, log_index, records });
            }
        } else {
            state.stats.entries_applied += 1;
            if state.is_recording {
                let data = state.entry(shard, log_index, term);
                let writes = applied::writes(batch);
                state.applied.push(Applied::Entry { node, shard, log_index, term, data, writes });
            }
        }
    }

    /// Triggers the disk failpoints, each just before the matching batch is written.
    fn check_failpoints(&self, batch: &[Write]) {
        for write in batch {
            match write {
                Write::Put(Column::State, key, _) if self.is_staged(key) => {
                    self.kill_switch.hit_failpoint("snapshot.mid", 0)
                }
                Write::Put(Column::Meta, key, value) => {
                    let Some(shard) = key.first_chunk().map(|shard| ShardId(u32::from_be_bytes(*shard))) else {
                        continue;
                    };
                    if *key == *keys::meta(shard, MetaKey::Purged) {
                        self.kill_switch.hit_failpoint("purge.mid", 0);
                    } else if *key == *keys::meta(shard, MetaKey::Applied) {
                        let log_index = decode_position(value).and_then(|(_, log_id)| log_id).map_or(0, |id| id.index);
                        self.kill_switch.hit_failpoint("apply.mid", log_index);
                    }
                }
                _ => {}
            }
        }
    }

    /// Whether the key belongs to a snapshot being received, that is, not to the live generation.
    fn is_staged(&self, key: &[u8]) -> bool {
        let (Some(shard), Some(generation)) = (key.first_chunk::<4>(), key.get(4..8)) else { return false };
        let live = self.tap_state.lock().generations.get(&(self.node, u32::from_be_bytes(*shard))).copied();
        live.unwrap_or(FIRST_GENERATION).to_be_bytes() != *generation
    }
}

impl TapState {
    fn note_replica_id(&mut self, node: usize, key: &[u8], value: &Bytes) {
        if let Some(shard) = shard_of_key(key, MetaKey::Replica) {
            self.replica_ids.extend(decode_replica_id(value).map(|replica| ((node, shard), replica)));
        }
    }

    /// Keeps the id, because a power loss may undo the deletion.
    fn note_deletion(&mut self, node: usize, key: &[u8]) {
        let Some(shard) = shard_of_key(key, MetaKey::Replica) else { return };
        let replica = self.replica_ids.get(&(node, shard));
        self.deletions.extend(replica.map(|replica| Deletion { node, shard, replica: *replica }));
    }

    /// Caches a log entry so that its commands are available when it is applied.
    fn cache_entry(&mut self, key: &[u8], value: &Bytes) {
        let Ok((shard, index)) = keys::parse_log(key) else { return };
        let Ok(entry) = codec::unwrap_record(Kind::Entry, value).map(LogEntry::decode) else { return };
        let Ok(LogEntry { log_id, payload: EntryPayload::Normal(data) }) = entry else { return };
        let term = log_id.leader_id.term;
        let cached = self.entries.entry((shard.0, index)).or_default();
        if cached.iter().all(|(known, _)| *known != term) {
            self.logged_versions.note(&data.0);
            cached.push((term, data.0));
        }
        if index > ENTRIES_KEPT {
            let old = (shard.0, 0)..(shard.0, index - ENTRIES_KEPT);
            if let Some(first) = self.entries.range(old).next().map(|(at, _)| *at) {
                self.entries.remove(&first);
            }
        }
    }

    fn entry(&self, shard: ShardId, index: u64, term: u64) -> Option<Bytes> {
        let cached = self.entries.get(&(shard.0, index))?;
        cached.iter().find(|(known, _)| *known == term).map(|(_, data)| data.clone())
    }
}
