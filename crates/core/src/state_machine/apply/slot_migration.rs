//! Applies the steps of a slot migration ([`crate::migration::slots`]).

use std::sync::Arc;

use super::{StepResult, Tx};
use crate::cluster::new_region;
use crate::cluster::shard_map::{FIRST_EPOCH, ShardMap};
use crate::cluster::slots::Slots;
use crate::id::{AccountId, ShardId};
use crate::limits::{MOVE_TAKEOVER_MS, SLOT_BATCH_RECORDS_MAX};
use crate::migration::slots::{SlotBatch, SlotMigrationStep};
use crate::migration::time_rebase::TimeRebase;
use crate::model::Rejection;
use crate::outcome::{Aggregate, Effect, Outcome};
use crate::state::{Key, ReadError, Record, SlotOwnership, Timer, record};

impl Tx<'_> {
    pub(super) fn transfer(&mut self, step: &SlotMigrationStep) -> StepResult {
        let known = record!(Map, self.get(&Key::Map)?).map(|boxed| *boxed);
        let epoch = known.as_ref().map_or(FIRST_EPOCH, |map| map.epoch);
        let is_done = match (step, known, self.shard.ownership) {
            (SlotMigrationStep::Decide(next), Some(known), _) if **next == known => true,
            // Gateways replay a lost revocation to the shard that published it, so the session must stay there.
            (SlotMigrationStep::Decide(next), known, _)
                if self.is_in_repair_window() && !is_region_step(known.as_ref(), next) =>
            {
                return Ok(Err(Rejection::InvalidRequest("recovery")));
            }
            (SlotMigrationStep::Decide(next), known, _) => {
                let follows = next.epoch == epoch + 1 && known.is_none_or(|known| known.moving().is_none());
                if follows && let Some(metadata) = next.directory.first() {
                    self.record_regions(next)?;
                    // The metadata shard may itself be the source.
                    self.adopt_map(*metadata, next.as_ref().clone());
                }
                follows
            }
            (SlotMigrationStep::Learn { shard, map }, ..) => {
                if map.epoch > epoch {
                    self.record_regions(map)?;
                    self.adopt_map(*shard, map.as_ref().clone());
                }
                true
            }
            (SlotMigrationStep::InheritClock { time_ms, recovered_ms }, None, _)
                if self.shard.last_status_index == 0 =>
            {
                self.shard.time_ms = self.now().max(*time_ms);
                self.shard.idle_ms = self.shard.time_ms;
                self.shard.recovered_ms = *recovered_ms;
                true
            }
            (step, Some(map), Some(ownership)) => self.apply_transfer_step(&map, ownership, step)?,
            _ => false,
        };
        Ok(if is_done { Ok(Outcome::Done) } else { Err(Rejection::WrongShard) })
    }

    /// Applies a step of the source or destination. Returns false if it does not apply to this shard under `map`.
    fn apply_transfer_step(
        &mut self,
        map: &ShardMap,
        ownership: SlotOwnership,
        step: &SlotMigrationStep,
    ) -> Result<bool, ReadError> {
        let as_source =
            |epoch: u64| map.moving().filter(|transfer| epoch == map.epoch && transfer.from == ownership.shard);
        match step {
            SlotMigrationStep::Freeze { epoch, slots }
                if as_source(*epoch).is_some() && slots.without(&map.remaining_slots()).is_empty() =>
            {
                if ownership.frozen.is_empty() {
                    self.shard.ownership = Some(SlotOwnership { frozen: *slots, ..ownership });
                }
            }
            SlotMigrationStep::Stage(batch) if batch.epoch == map.epoch => {
                let Some(transfer) = map.moving().filter(|transfer| transfer.to == ownership.shard) else {
                    return Ok(false);
                };
                self.import_batch(batch, transfer.from, &map.remaining_slots())?;
            }
            SlotMigrationStep::Fence { epoch } if !ownership.frozen.is_empty() => {
                let Some(transfer) = as_source(*epoch) else { return Ok(false) };
                self.adopt_map(ownership.shard, map.with_slots_moved(&transfer, &ownership.frozen));
            }
            SlotMigrationStep::Clear { epoch, keys } if *epoch == map.epoch => {
                let is_stray = |key: &&Key| key.slot().is_some_and(|slot| !ownership.owned.contains(slot));
                keys.iter().take(SLOT_BATCH_RECORDS_MAX).filter(is_stray).try_for_each(|key| self.clear(key))?;
            }
            SlotMigrationStep::Finish { epoch } if as_source(*epoch).is_some() && map.remaining_slots().is_empty() => {
                self.adopt_map(ownership.shard, map.finished());
            }
            SlotMigrationStep::Abort { start_epoch }
                if as_source(map.epoch).is_some_and(|transfer| transfer.start_epoch == *start_epoch) =>
            {
                let Some(aborted) = map.aborted() else { return Ok(false) };
                self.adopt_map(ownership.shard, aborted);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Has no effect outside the metadata shard.
    fn record_regions(&mut self, map: &ShardMap) -> Result<(), ReadError> {
        if new_region::has_any(map)
            && let Some(registry) = record!(Registry, self.get(&Key::Registry)?)
            && let Some(next) = registry.with_regions_of(map)
        {
            self.put(Key::Registry, Record::Registry(next));
        }
        Ok(())
    }

    fn adopt_map(&mut self, shard: ShardId, map: ShardMap) {
        let owned = map.slots(shard);
        let since_ms = self
            .shard
            .ownership
            .filter(|current| current.owned == owned)
            .map_or(self.now(), |current| current.since_ms);
        // While the metadata shard is the only directory shard, its state is that of cluster version 1.
        let has_slots = map.home(shard).is_some() || (map.directory.len() > 1 && map.directory.contains(&shard));
        self.shard.ownership = has_slots.then(|| SlotOwnership { shard, owned, frozen: Slots::default(), since_ms });
        self.put(Key::Map, Record::Map(Box::new(map)));
    }

    fn import_batch(&mut self, batch: &SlotBatch, from: ShardId, expected: &Slots) -> Result<(), ReadError> {
        // A new shard adopts the source's clocks, or no record could be older than the shard. It has no timers yet.
        // Directory entries have no timestamps, and the metadata shard's clock must not jump.
        let has_timestamps = !matches!(batch.records.first(), Some((Key::Directory(_), _)));
        if has_timestamps && self.shard.ownership.is_some_and(|ownership| ownership.owned.is_empty()) {
            self.shard.time_ms = self.now().max(batch.time_ms);
            self.shard.idle_ms = self.shard.idle_ms.max(batch.idle_ms);
        }
        let rebase =
            TimeRebase { from_ms: batch.time_ms, now_ms: self.now(), idle: Some((batch.idle_ms, self.shard.idle_ms)) };
        for (key, record) in batch.records.iter().take(SLOT_BATCH_RECORDS_MAX) {
            // Frozen records are identical in every copy, so existing ones are skipped. Key index entries are always
            // written, because the ones derived here may reflect only some of the tombstones.
            let is_new = matches!(key, Key::KeyIndex(..)) || self.get(key)?.is_none();
            if is_new && key.slot().is_some_and(|slot| expected.contains(slot)) {
                let mut record = record.clone();
                rebase.record(&mut record);
                self.import_record(key, record, from)?;
            }
        }
        Ok(())
    }

    /// Writes a migrated record with its timer, and resumes any account migration that it belongs to.
    fn import_record(&mut self, key: &Key, mut record: Record, from: ShardId) -> Result<(), ReadError> {
        match (key, &mut record) {
            (Key::Suspensions(id), Record::Suspensions(all)) => return self.adopt_suspensions(id, std::mem::take(all)),
            (Key::Account(id), Record::Account(account)) => {
                let account = Arc::make_mut(account);
                self.reassign_status_indexes(account, self.region, Some(from));
                self.set_expiry_timers(account);
                if let Some(outbound) = &mut account.migration.outbound {
                    // A payload staged earlier lacks the new status-list indexes, so start a new attempt.
                    outbound.home_epoch += u64::from(!outbound.is_fenced);
                    self.schedule_move(id, outbound.home_epoch, 0);
                }
            }
            // No heartbeat was recorded while the slot was frozen, and the batch does not say for how long.
            (_, Record::Handoff(handoff)) => handoff.excuse_silence(u64::MAX, self.now()),
            // Records arrive in key order, so the ticket is already here.
            (Key::TicketReply(ticket, request), Record::Reply(stored)) => {
                stored.shard = stored.shard.or(Some(from));
                self.schedule_ticket_reply_removal(ticket, request)?;
            }
            (_, Record::Ticket(ticket)) => {
                let ticket = Arc::make_mut(ticket);
                if let Some(replies) = &mut ticket.replies {
                    replies.inline.iter_mut().for_each(|inline| inline.shard = inline.shard.or(Some(from)));
                    self.shard.waiting_tickets += u64::from(ticket.state.is_waiting());
                }
            }
            (_, Record::Reply(stored)) => stored.shard = stored.shard.or(Some(from)),
            (Key::StagedPayload(id), Record::StagedPayload(payload)) => {
                self.schedule_move(id, payload.home_epoch, MOVE_TAKEOVER_MS)
            }
            _ => {}
        }
        if let Some((due_ms, timer)) = self.timer_for(key, &record) {
            self.set_timer(due_ms, timer);
        }
        self.watch_migrated_handoff(key, &record);
        self.put(key.clone(), record);
        Ok(())
    }

    /// Schedules the leader to drive an outbound or inbound account migration after `after_ms`.
    pub(super) fn schedule_move(&mut self, id: &AccountId, home_epoch: u64, after_ms: u64) {
        self.emit_at(self.now() + after_ms, Effect::MoveHome { account: id.clone(), home_epoch });
        self.touched.push(Aggregate::Moves);
    }

    /// Deletes a record that migrated away, and its timer. A batched timer stays and finds nothing when it fires.
    fn clear(&mut self, key: &Key) -> Result<(), ReadError> {
        if let Key::Suspensions(id) = key {
            return self.release_suspensions(id);
        }
        let record = self.get(key)?;
        if let Some(Record::Account(account)) = &record {
            self.delete_expiry_timers(account);
        }
        let timer = record.and_then(|record| self.timer_for(key, &record));
        if let Some((_, Timer::TicketExpiry(_))) = timer {
            self.shard.waiting_tickets = self.shard.waiting_tickets.saturating_sub(1);
        }
        if let Some((due_ms, timer)) = timer.filter(|(_, timer)| !timer.is_batchable()) {
            self.delete(Key::Timer(due_ms, timer));
        }
        self.delete(key.clone());
        Ok(())
    }
}

/// Whether `next` begins, advances or completes the addition of a region.
fn is_region_step(known: Option<&ShardMap>, next: &ShardMap) -> bool {
    known.and_then(|known| known.new_region.as_ref()) != next.new_region.as_ref()
}
