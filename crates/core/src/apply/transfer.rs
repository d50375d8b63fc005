//! Applies the steps of a slot migration ([`crate::migration::slots`]).

use super::{Step, Tx};
use crate::clocks::Clocks;
use crate::command::{Aggregate, Effect, Outcome};
use crate::id::{AccountId, ShardId};
use crate::limits::{MOVE_TAKEOVER_MS, PARCEL_RECORDS_MAX};
use crate::map::{FIRST_EPOCH, ShardMap};
use crate::model::Rejection;
use crate::slots::Slots;
use crate::state::{Key, ReadError, Record};
use crate::transfer::{Holding, Parcel, TransferStep};

impl Tx<'_> {
    pub(super) fn transfer(&mut self, step: &TransferStep) -> Step {
        let known = match self.get(&Key::Map)? {
            Some(Record::Map(map)) => Some(*map),
            _ => None,
        };
        let epoch = known.as_ref().map_or(FIRST_EPOCH, |map| map.epoch);
        let is_done = match (step, known, self.shard.holding) {
            (TransferStep::Decide(next), Some(known), _) if **next == known => true,
            // Gateways replay a lost revocation to the shard that published it, so the session must stay there.
            (TransferStep::Decide(_), ..) if self.is_recalling() => {
                return Ok(Err(Rejection::InvalidRequest("recovery")));
            }
            (TransferStep::Decide(next), known, _) => {
                let follows = next.epoch == epoch + 1 && known.is_none_or(|known| known.moving().is_none());
                if follows {
                    self.put(Key::Map, Record::Map(next.clone()));
                }
                follows
            }
            (TransferStep::Learn { shard, map }, ..) => {
                if map.epoch > epoch {
                    self.go_by(*shard, map.as_ref().clone());
                }
                true
            }
            (step, Some(map), Some(holding)) => self.under(&map, holding, step)?,
            _ => false,
        };
        Ok(if is_done { Ok(Outcome::Done) } else { Err(Rejection::WrongShard) })
    }

    /// Applies a step of the source or destination. Returns false if it does not apply to this shard under `map`.
    fn under(&mut self, map: &ShardMap, holding: Holding, step: &TransferStep) -> Result<bool, ReadError> {
        let gives = |epoch: u64| map.moving().filter(|transfer| epoch == map.epoch && transfer.from == holding.shard);
        match step {
            TransferStep::Freeze { epoch, slots }
                if gives(*epoch).is_some() && slots.without(&map.to_go()).is_empty() =>
            {
                if holding.frozen.is_empty() {
                    self.shard.holding = Some(Holding { frozen: *slots, ..holding });
                }
            }
            TransferStep::Bring(parcel) if parcel.epoch == map.epoch => {
                let Some(transfer) = map.moving().filter(|transfer| transfer.to == holding.shard) else {
                    return Ok(false);
                };
                self.take_in(parcel, transfer.from, &map.to_go())?;
            }
            TransferStep::Fence { epoch } if !holding.frozen.is_empty() => {
                let Some(transfer) = gives(*epoch) else { return Ok(false) };
                self.go_by(holding.shard, map.given(&transfer, &holding.frozen));
            }
            TransferStep::Clear { epoch, keys } if *epoch == map.epoch => {
                let is_stray = |key: &&Key| key.slot().is_some_and(|slot| !holding.owned.contains(slot));
                keys.iter().take(PARCEL_RECORDS_MAX).filter(is_stray).try_for_each(|key| self.clear(key))?;
            }
            TransferStep::Finish { epoch } if gives(*epoch).is_some() && map.to_go().is_empty() => {
                self.go_by(holding.shard, map.finished());
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn go_by(&mut self, shard: ShardId, map: ShardMap) {
        let owned = map.slots(shard);
        let since_ms = self.shard.holding.filter(|held| held.owned == owned).map_or(self.now(), |held| held.since_ms);
        self.shard.holding = map.home(shard).map(|_| Holding { shard, owned, frozen: Slots::default(), since_ms });
        self.put(Key::Map, Record::Map(Box::new(map)));
    }

    fn take_in(&mut self, parcel: &Parcel, from: ShardId, expected: &Slots) -> Result<(), ReadError> {
        // A new shard adopts the source's clocks, or no record could be older than the shard. It has no timers yet.
        if self.shard.holding.is_some_and(|holding| holding.owned.is_empty()) {
            self.shard.time_ms = self.now().max(parcel.time_ms);
            self.shard.idle_ms = self.shard.idle_ms.max(parcel.idle_ms);
        }
        let clocks =
            Clocks { from_ms: parcel.time_ms, now_ms: self.now(), idle: Some((parcel.idle_ms, self.shard.idle_ms)) };
        for (key, record) in parcel.records.iter().take(PARCEL_RECORDS_MAX) {
            // Frozen records are identical in every copy, so existing ones are skipped. Key index entries are always
            // written, because the ones derived here may reflect only some of the tombstones.
            let is_new = matches!(key, Key::KeyIndex(..)) || self.get(key)?.is_none();
            if is_new && key.slot().is_some_and(|slot| expected.contains(slot)) {
                let mut record = record.clone();
                clocks.record(&mut record);
                self.keep(key, record, from)?;
            }
        }
        Ok(())
    }

    /// Writes a migrated record with its timer, and resumes any account migration that it belongs to.
    fn keep(&mut self, key: &Key, mut record: Record, from: ShardId) -> Result<(), ReadError> {
        match (key, &mut record) {
            (Key::Suspensions(id), Record::Suspensions(all)) => return self.take_suspensions(id, std::mem::take(all)),
            (Key::Account(id), Record::Account(account)) => {
                self.relist(account, (self.region, Some(from)));
                if let Some(leaving) = &mut account.moves.leaving {
                    // A payload staged earlier lacks the new status-list indexes, so start a new attempt.
                    leaving.home_epoch += u64::from(!leaving.is_fenced);
                    self.see_to_move(id, leaving.home_epoch, 0);
                }
            }
            (_, Record::Reply(kept)) => kept.shard = kept.shard.or(Some(from)),
            (Key::Luggage(id), Record::Luggage(luggage)) => self.see_to_move(id, luggage.home_epoch, MOVE_TAKEOVER_MS),
            _ => {}
        }
        if let Some((due_ms, timer)) = self.keeping(key, &record) {
            self.set_timer(due_ms, timer);
        }
        self.put(key.clone(), record);
        Ok(())
    }

    /// Schedules the leader to drive an outbound or inbound account migration after `after_ms`.
    pub(super) fn see_to_move(&mut self, id: &AccountId, home_epoch: u64, after_ms: u64) {
        self.emit_at(self.now() + after_ms, Effect::MoveHome { account: id.clone(), home_epoch });
        self.touched.push(Aggregate::Moves);
    }

    /// Batched removal timers are left in place; they find nothing when they fire.
    fn clear(&mut self, key: &Key) -> Result<(), ReadError> {
        if let Key::Suspensions(id) = key {
            return self.give_suspensions(id);
        }
        let timer = self.get(key)?.and_then(|record| self.keeping(key, &record));
        if let Some((due_ms, timer)) = timer.filter(|(_, timer)| !timer.may_share()) {
            self.delete(Key::Timer(due_ms, timer));
        }
        self.delete(key.clone());
        Ok(())
    }
}
