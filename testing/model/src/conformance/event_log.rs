//! Compares an entry's events with those of the specification, and checks how the shard stores them (I42).

use std::cell::RefCell;
use std::collections::BTreeMap;

use kindred_core::account::event_log::{AccountEvent, EventBatch, EventKind, EventPosition};
use kindred_core::id::{AccountId, SessionId, ShardId};
use kindred_core::state::{Change, Key, Record};
use kindred_core::state_machine::command::Entry;
use kindred_core::state_machine::memory::Memory;

use super::{Position, require_equal};
use crate::spec::{Model, Step, number_after};

const BATCH_MAX: usize = 256;

/// The events of one entry so far.
#[derive(Default)]
pub(super) struct EntryEvents {
    pub(super) expected: RefCell<Vec<AccountEvent>>,
    /// Up to the end of the commands that are being compared.
    pub(super) found: Vec<AccountEvent>,
    /// The sessions that the current command has expired, if it is a Tick.
    pub(super) expiries: Vec<(AccountId, SessionId)>,
}

impl EntryEvents {
    /// Gives the model the events and expiries whose moment a shard may choose, if the command of `step` may have them.
    /// One that the model refuses shows up as a difference afterwards.
    pub(super) fn accept_optional(&self, model: &mut Model, step: &Step<'_>) {
        let announced = self.expected.borrow().len();
        let mut expired = BTreeMap::<_, Vec<_>>::new();
        for AccountEvent { account, kind, .. } in self.found.iter().skip(announced) {
            match kind {
                EventKind::SessionEnded { session, .. } if self.expiries.contains(&(account.clone(), session.id)) => {
                    expired.entry(account).or_default().extend(model.expire_session(step, account, session.id));
                }
                _ => _ = model.announce_optional(step, account, kind),
            }
        }
        // The entry may record no events.
        for (account, id) in &self.expiries {
            expired.entry(account).or_default().extend(model.expire_session(step, account, *id));
        }
        for (account, tombstones) in expired {
            model.finish_expiries(step, account, &tombstones);
        }
    }

    pub(super) fn compare(&self) -> Result<(), String> {
        require_equal("list of events", &*self.expected.borrow(), &self.found)
    }
}

/// The batches of events that an entry writes, in order.
pub fn event_batches(changes: &[Change]) -> impl Iterator<Item = &EventBatch> {
    changes.iter().filter_map(|(_, record)| if let Some(Record::Events(batch)) = record { Some(batch) } else { None })
}

/// Until which shard time each batch must be kept, by shard and number.
#[derive(Clone, Debug, Default)]
pub(super) struct Retentions(BTreeMap<(ShardId, u64), u64>);

impl Retentions {
    /// The entry's batches continue the chain from `last`, and it removes none too early. Returns the new end.
    pub(super) fn check_entry(
        &mut self,
        (at, now_ms): (Position, u64),
        entry: &Entry,
        mut last: Option<EventPosition>,
        changes: &[Change],
    ) -> Result<Option<EventPosition>, String> {
        for (key, record) in changes {
            match (key, record) {
                (Key::Events(number), Some(Record::Events(batch))) => {
                    let previous = last.unwrap_or_default();
                    let next =
                        EventPosition { number: number_after(previous.number, at.log_index), wall_ms: entry.wall_ms };
                    let found = (*number, batch.previous, batch.position);
                    require_equal("place of a batch of events", &(next.number, previous, next), &found)?;
                    if !(1..=BATCH_MAX).contains(&batch.events.len()) {
                        return Err(format!("batch {number} has {} events", batch.events.len()));
                    }
                    self.0.insert((at.shard, *number), now_ms.saturating_add(entry.event_retention_ms));
                    last = Some(next);
                }
                (Key::Events(number), _) => {
                    if let Some(until_ms) = self.0.remove(&(at.shard, *number)).filter(|until_ms| now_ms < *until_ms) {
                        return Err(format!("batch {number} of events was removed {} ms early", until_ms - now_ms));
                    }
                }
                _ => {}
            }
        }
        Ok(last)
    }

    /// A batch that the shard still has, although it expired by `due_by_ms`.
    pub(super) fn overdue(&self, shard: ShardId, memory: &Memory, due_by_ms: u64) -> Option<u64> {
        let expired = self.0.range((shard, 0)..=(shard, u64::MAX)).filter(|(_, until_ms)| **until_ms <= due_by_ms);
        expired.map(|((_, number), _)| *number).find(|number| memory.records.contains_key(&Key::Events(*number)))
    }
}
