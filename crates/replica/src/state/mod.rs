//! A replica's applied state: consistent reads, commits and change notifications.

pub(crate) mod archive_progress;
pub mod cache;
pub(crate) mod change_log;
pub(crate) mod checksum;
pub(crate) mod generations;
pub mod health;
pub(crate) mod held_tickets;
pub(crate) mod meta;
pub(crate) mod release_tap;
pub(crate) mod shard_map;
mod size;
pub(crate) mod slot_scan;
pub(crate) mod snapshot_data;
pub(crate) mod stored;
pub mod timer_floor;
pub(crate) mod watchers;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::env::Env;
use kindred_core::id::{RegionIndex, ShardId};
use kindred_core::limits::SHARD_TIME_STEP_MS_MAX;
use kindred_core::model::Ticket;
use kindred_core::mutant;
use kindred_core::outcome::Aggregate;
use kindred_core::state::{Change, Key, Record, Shard};
use kindred_store::engine::{Batch, Durability, Engine, Read, Write};
use kindred_store::keys::MetaKey;
use kindred_store::log_writer::LogWriter;
use kindred_store::state::{StateView, writes};
use kindred_wire::routing::health::ObserverSlot;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use crate::base::codec::{Compact as _, compact_struct};
use crate::base::types::{LogId, StoredMembership};
use crate::error::Error;
use crate::failpoints::LinkFailpoints;
use crate::state::cache::{CachedView, Namespace, RecordCache};
use crate::state::change_log::ChangeLog;
use crate::state::checksum::Checksums;
use crate::state::generations::delete_other_generations;
use crate::state::health::Health;
use crate::state::held_tickets::HeldTickets;
use crate::state::meta::{put_meta, read_meta};
use crate::state::release_tap::ReleaseTap;
use crate::state::shard_map::SharedShardMap;
use crate::state::slot_scan::WriteTap;
use crate::state::timer_floor::TimerFloor;
use crate::state::watchers::{Watcher, Watchers};

/// The generation in use until a snapshot is installed.
pub const FIRST_GENERATION: u32 = 1;

pub struct State {
    pub shard: ShardId,
    pub region: RegionIndex,
    pub(crate) context: StorageContext,
    live: RwLock<LiveState>,
    watchers: Watchers<Aggregate>,
    pub(crate) change_log: ChangeLog,
    pub(crate) held_tickets: Mutex<HeldTickets>,
    effects: watch::Sender<u64>,
    entries_applied: AtomicU64,
    has_suspensions: AtomicBool,
    write_tap: WriteTap,
    release_tap: ReleaseTap,
    pub(crate) checksums: Checksums,
    /// The next generation for staging a snapshot. A reopened replica starts again after its live one.
    next_generation: Mutex<u32>,
    #[cfg(kindred_mutants)]
    late_label: crate::mutants::LateLabel,
}

pub struct StorageContext {
    pub engine: Arc<dyn Engine>,
    /// For writes that must be durable.
    pub log_writer: LogWriter,
    pub env: Env,
    pub health: Arc<Health>,
    pub records: Arc<RecordCache>,
    pub failpoints: LinkFailpoints,
    /// Updated with every applied shard map.
    pub shard_map: SharedShardMap,
    pub observer: ObserverSlot,
}

/// The position of the applied state.
pub struct LiveState {
    /// Key prefix of the live state. Installing a snapshot switches to a new generation.
    pub generation: u32,
    pub applied: Option<LogId>,
    pub membership: StoredMembership,
    pub time_ms: u64,
    /// Local monotonic time at which `time_ms` was applied.
    seen_at_ms: u64,
    pub(crate) namespace: Namespace,
    pub(crate) timer_floor: TimerFloor,
}

/// The persisted part of [`LiveState`].
pub(crate) struct AppliedMeta {
    pub(crate) generation: u32,
    pub(crate) applied: Option<LogId>,
    pub(crate) membership: StoredMembership,
}

compact_struct!(AppliedMeta: generation, applied, membership);

/// Decodes the generation and last applied log id from a [`MetaKey::Applied`] value, for offline inspection.
pub fn decode_position(record: &Bytes) -> Option<(u32, Option<LogId>)> {
    let mut stored = kindred_store::codec::unwrap_record(MetaKey::Applied.kind(), record).ok()?;
    // Skip the membership that follows; it is large and not needed.
    Some((u32::read_from(&mut stored).ok()?, Option::read_from(&mut stored).ok()?))
}

/// Decodes the voter ids from a [`MetaKey::Applied`] value. A joint configuration has two sets, the new one last.
pub fn decode_voters(record: &Bytes) -> Option<Vec<BTreeSet<u64>>> {
    Some(decode_membership(record)?.membership().get_joint_config().clone())
}

/// Decodes the last applied membership from a [`MetaKey::Applied`] value.
pub fn decode_membership(record: &Bytes) -> Option<StoredMembership> {
    let stored = kindred_store::codec::unwrap_record(MetaKey::Applied.kind(), record).ok()?;
    Some(AppliedMeta::decode(stored).ok()?.membership)
}

impl State {
    /// Opens the shard's state and deletes leftovers of interrupted snapshots.
    pub fn open(context: StorageContext, shard: ShardId, region: RegionIndex) -> Result<Self, Error> {
        let StorageContext { engine, env, records, shard_map, .. } = &context;
        let stored = read_meta::<AppliedMeta>(engine.as_ref(), shard, MetaKey::Applied)?;
        let (generation, applied, membership) = match stored {
            Some(stored) => (stored.generation, stored.applied, stored.membership),
            None => (FIRST_GENERATION, None, StoredMembership::default()),
        };
        // Even an empty range deletion slows every later lookup until it is compacted, so write none without need.
        let mut leftovers = delete_other_generations(shard, generation);
        leftovers.retain(|write| match write {
            Write::DeleteRange(column, from, to) => !engine.scan(*column, from, to, 1).is_ok_and(|all| all.is_empty()),
            _ => true,
        });
        engine.commit(leftovers, Durability::Buffered)?;
        let Shard { time_ms, suspended_accounts, .. } =
            load_shard(StateView::new(engine.as_ref(), shard, generation), shard_map)?;
        let seen_at_ms = env.clock.monotonic_ms();
        let namespace = records.new_namespace();
        let timer_floor = TimerFloor::default();
        let live = LiveState { generation, applied, membership, time_ms, seen_at_ms, namespace, timer_floor };
        Ok(Self {
            shard,
            region,
            context,
            live: RwLock::new(live),
            watchers: Watchers::default(),
            held_tickets: Mutex::default(),
            change_log: ChangeLog::new(applied.map_or(0, |id| id.index)),
            effects: watch::Sender::new(0),
            entries_applied: AtomicU64::new(0),
            has_suspensions: AtomicBool::new(suspended_accounts > 0),
            write_tap: WriteTap::default(),
            release_tap: ReleaseTap::default(),
            checksums: Checksums::default(),
            next_generation: Mutex::new(generation + 1),
            #[cfg(kindred_mutants)]
            late_label: Default::default(),
        })
    }

    pub fn failpoints(&self) -> &LinkFailpoints {
        &self.context.failpoints
    }

    /// Runs `read` on a consistent view. This blocks applying entries, so keep it short.
    pub fn read<T>(&self, read: impl FnOnce(&CachedView<'_>, &LiveState) -> T) -> T {
        let live = self.live.read();
        let stored = StateView::new(self.context.engine.as_ref(), self.shard, live.generation);
        read(&CachedView::new(stored, &self.context.records, live.namespace, &live.timer_floor), &live)
    }

    pub(crate) fn wall_ms(&self) -> u64 {
        self.context.env.clock.wall_ms()
    }

    /// The shard time that an entry proposed now would get. Capped, so that an isolated replica does not run ahead.
    pub fn estimate_time_ms(&self, live: &LiveState) -> u64 {
        let since_ms = self.context.env.clock.monotonic_ms().saturating_sub(live.seen_at_ms);
        live.time_ms + since_ms.min(SHARD_TIME_STEP_MS_MAX)
    }

    /// The index of the last applied entry, or 0 if there is none.
    pub fn applied_index(&self) -> u64 {
        self.live.read().applied.map_or(0, |id| id.index)
    }

    /// Signals new outbox items.
    pub fn watch_effects(&self) -> watch::Receiver<u64> {
        self.effects.subscribe()
    }

    /// The number of entries applied since the process started.
    pub fn entries_applied(&self) -> u64 {
        self.entries_applied.load(Ordering::Relaxed)
    }

    /// The bytes in the slots that the shard owns now, as of the latest checksum. `None` before the first.
    pub(crate) fn bytes(&self) -> Option<u64> {
        self.checksums.owned_bytes(self.shard, &self.context.shard_map.latest())
    }

    /// Whether the shard holds suspensions for accounts of other regions.
    pub fn has_suspensions(&self) -> bool {
        self.has_suspensions.load(Ordering::Relaxed)
    }

    /// Subscribes to changes of `aggregate`, for [`kindred_wire::shards::LocalReplicas::changed`].
    pub fn watch(&self, aggregate: Aggregate) -> Watcher<Aggregate> {
        self.watchers.watch(aggregate)
    }

    pub fn tickets_in_memory(&self) -> Vec<Arc<Ticket>> {
        self.held_tickets.lock().all().cloned().collect()
    }

    /// Wakes this node's watchers for a change that has no log entry.
    pub(crate) fn notify(&self, changed: &[Aggregate]) {
        self.watchers.notify(changed);
    }

    /// Tells all watchers, here and on other nodes, that anything may have changed.
    pub(crate) fn wake_watchers(&self) {
        self.watchers.notify_all();
        self.change_log.reset(self.applied_index());
    }

    /// Waits for any write in progress and blocks all further writes. Those in the log writer's queue still happen.
    pub fn retire(&self) {
        let guard = self.live.write();
        self.context.health.retire();
        drop(guard);
        self.wake_watchers();
    }

    pub fn health(&self) -> &Arc<Health> {
        &self.context.health
    }

    /// Waits until the log writes queued so far have ended. A failure is reported to whichever task made the write.
    pub(crate) async fn wait_for_log_writes(&self) {
        let _ = self.context.log_writer.write(Batch::new()).await;
    }

    /// Atomically commits an entry's changes and the applied index.
    pub fn commit(&self, change: EntryChanges) -> Result<(), Error> {
        let mut live = self.live.write();
        self.context.health.check()?;
        let membership = change.membership.unwrap_or_else(|| live.membership.clone());
        self.record_releases(&change.changes);
        live.timer_floor.lower(&change.changes);
        let mut batch = writes(self.shard, live.generation, &change.changes);
        let record = AppliedMeta { generation: live.generation, applied: Some(change.log_id), membership };
        batch.push(put_meta(self.shard, MetaKey::Applied, &record));
        mutant!(self.late_label.before_commit(self.context.engine.as_ref())?);
        mutant!(let batch = crate::mutants::commit_applied_index_apart(self.context.engine.as_ref(), batch)?);
        self.write_tap.record_writes(&batch);
        // No sync is needed. State and log share one ordered write-ahead log, so this batch is durable before any purge
        // that depends on it, and after a power loss the Raft log replays what is missing.
        self.context.engine.commit(batch, Durability::Buffered)?;
        // The shard record sorts first and changes in every entry that has commands.
        if let Some((Key::Shard, Some(Record::Shard(shard)))) = change.changes.first() {
            self.has_suspensions.store(shard.suspended_accounts > 0, Ordering::Relaxed);
        }
        // The map sorts last. Publish it now, so that a caller that gets `WrongShard` can find the new owner.
        let mut has_new_map = false;
        if let Some((Key::Map, Some(Record::Map(map)))) = change.changes.last() {
            self.context.shard_map.observe(map);
            has_new_map = true;
        }
        // A copy left in memory would bring the ticket back after its removal (I57).
        for (key, record) in &change.changes {
            if let (Key::Ticket(id), Some(_)) = (key, record) {
                self.held_tickets.lock().remove(id);
            }
        }
        self.context.records.apply_changes(live.namespace, change.changes);
        live.membership = record.membership;
        live.applied = Some(change.log_id);
        let before_ms = live.time_ms;
        let now_ms = change.time_ms.unwrap_or(live.time_ms);
        if let Some(time_ms) = change.time_ms {
            live.time_ms = time_ms;
            live.seen_at_ms = self.context.env.clock.monotonic_ms();
        }
        drop(live);
        self.checksums.on_applied(before_ms, now_ms, self);
        self.entries_applied.fetch_add(1, Ordering::Relaxed);
        self.watchers.notify(&change.touched);
        self.change_log.record(change.log_id.index, &change.touched);
        // Slots may have left the shard, and their watchers must follow them.
        if has_new_map {
            self.wake_watchers();
        }
        if change.effects {
            self.effects.send_modify(|n| *n += 1);
        }
        Ok(())
    }

    pub fn freeze(&self) -> Result<StateSnapshot, Error> {
        let live = self.live.read();
        let applied = live.applied;
        let membership = live.membership.clone();
        let generation = live.generation;
        mutant!(let late = self.late_label.take());
        mutant! { if let Some(read) = late { return Ok(StateSnapshot { read, applied, membership, generation }) } }
        Ok(StateSnapshot { read: self.context.engine.snapshot()?, applied, membership, generation })
    }
}

pub struct StateSnapshot {
    pub read: Box<dyn Read>,
    pub applied: Option<LogId>,
    pub membership: StoredMembership,
    pub generation: u32,
}

pub struct EntryChanges {
    pub log_id: LogId,
    pub changes: Vec<Change>,
    /// The new Raft membership, if the entry changed it.
    pub membership: Option<StoredMembership>,
    /// Shard time, if the entry advanced it.
    pub time_ms: Option<u64>,
    /// Aggregates whose watchers must be notified.
    pub touched: Vec<Aggregate>,
    /// Whether the outbox gained items.
    pub effects: bool,
}

/// Loads the shard record and publishes the stored shard map to the node.
fn load_shard(view: StateView<'_>, shard_map: &SharedShardMap) -> Result<Shard, Error> {
    ShardMap::of(&view)?.iter().for_each(|map| shard_map.observe(map));
    Ok(Shard::of(&view)?)
}
