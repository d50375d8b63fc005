//! Every batch of events that a shard has committed, and what has become of it.

use std::collections::{BTreeMap, BTreeSet};

use kindred_core::account::event_log::{EventBatch, EventKind};
use kindred_core::id::{AccountId, ShardId};
use kindred_core::state::{Change, Key, Record, Shard};
use kindred_core::state_machine::command::Entry;
use kindred_model::conformance::Position;

use crate::world::applied::Shards;

pub(super) struct Batch {
    pub(super) shard: ShardId,
    pub(super) stored: EventBatch,
    pub(super) committed_us: u64,
    /// When its shard first removed it.
    pub(super) expired_us: Option<u64>,
    /// Whether a disaster recovery has undone its entry.
    pub(super) is_lost: bool,
    /// Whether its entry was never committed, and a disaster recovery took it from a deposed leader in place of lost
    /// ones. It may repeat their numbers, so a consumer may be past it.
    pub(super) replaces_lost: bool,
}

#[derive(Default)]
pub struct Ledger {
    /// In the order of their commits.
    pub(super) batches: Vec<Batch>,
    /// The index of each batch that is not lost, by shard and number.
    indexes: BTreeMap<(ShardId, u64), usize>,
    /// The shards that have had an entry with events since every member reached the latest cluster version.
    recording: BTreeSet<ShardId>,
    /// The first membership change of such a shard whose entry has no events.
    pub(super) unrecorded: Option<Position>,
    /// The version of the endpoint's stored progress.
    pub(super) webhook_version: u64,
    /// The time of each disaster recovery.
    pub(super) recoveries_us: Vec<u64>,
}

impl Ledger {
    /// Adds an entry that the reference model has accepted.
    pub fn observe(&mut self, at: Position, entry: &Entry, changes: &[Change]) {
        let is_membership =
            |(key, record): &Change| matches!(key, Key::Change(..) | Key::Deleted(_)) && record.is_some();
        if entry.event_retention_ms > 0 {
            self.recording.insert(at.shard);
        } else if self.recording.contains(&at.shard) && changes.iter().any(is_membership) {
            self.unrecorded.get_or_insert(at);
        }
        for (key, record) in changes {
            match (key, record) {
                (_, Some(record)) => self.add(at.shard, record, at.at_us),
                (Key::Events(number), None) if let Some(index) = self.indexes.get(&(at.shard, *number)) => {
                    self.batches[*index].expired_us.get_or_insert(at.at_us);
                }
                _ => {}
            }
        }
    }

    /// Continues from a disaster recovery, which has made the shards `recovered` out of the `survivors`.
    pub fn recover(&mut self, survivors: &Shards, recovered: &Shards, at_us: u64) {
        let has_survived = |shard: &ShardId, number: u64| {
            let last = survivors.get(shard).and_then(|real| Shard::of(&real.memory).ok()?.last_events);
            last.is_some_and(|last| number <= last.number)
        };
        // A deposed leader's batch may follow directly on one that came before a committed batch.
        let is_passed_over = |shard: &ShardId, number: u64| {
            let mut later =
                recovered.get(shard).into_iter().flat_map(|it| it.memory.records.range(Key::Events(number)..));
            matches!(later.next(), Some((_, Record::Events(next))) if next.previous.number < number)
        };
        let mut shards_with_losses = BTreeSet::new();
        self.indexes.retain(|(shard, number), index| {
            let batch = &mut self.batches[*index];
            match recovered.get(shard).and_then(|real| real.memory.records.get(&Key::Events(*number))) {
                Some(Record::Events(stored)) if *stored == batch.stored => {}
                None if has_survived(shard, *number) && !is_passed_over(shard, *number) => {
                    _ = batch.expired_us.get_or_insert(at_us)
                }
                _ => batch.is_lost = true,
            }
            shards_with_losses.extend(batch.is_lost.then_some(*shard));
            !batch.is_lost
        });
        (self.recording, self.webhook_version) = Default::default();
        self.recoveries_us.push(at_us);
        let known = self.batches.len();
        for (shard, real) in recovered {
            real.memory.records.values().for_each(|record| self.add(*shard, record, at_us));
        }
        for batch in &mut self.batches[known..] {
            batch.replaces_lost =
                shards_with_losses.contains(&batch.shard) && has_survived(&batch.shard, batch.stored.position.number);
        }
    }

    /// How often a typed code was announced to this id.
    pub fn link_requests(&self, id: &AccountId) -> usize {
        let events = self.batches.iter().flat_map(|batch| &batch.stored.events);
        events.filter(|event| event.account == *id && matches!(event.kind, EventKind::LinkRequested(_))).count()
    }

    fn add(&mut self, shard: ShardId, record: &Record, committed_us: u64) {
        match record {
            Record::Events(stored) if !self.indexes.contains_key(&(shard, stored.position.number)) => {
                self.indexes.insert((shard, stored.position.number), self.batches.len());
                self.batches.push(Batch {
                    shard,
                    stored: stored.clone(),
                    committed_us,
                    expired_us: None,
                    is_lost: false,
                    replaces_lost: false,
                });
            }
            Record::Webhooks(all) => self.webhook_version = all.values().map(|it| it.version).max().unwrap_or(0),
            _ => {}
        }
    }
}
