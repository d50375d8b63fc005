//! Writes the event log ([`crate::account::event_log`]) and the progress of webhooks.

use super::{StepResult, Tx};
use crate::account::event_log::{
    AccountEvent, EventBatch, EventKind, EventPosition, HeldEvent, WebhookProgress, endpoint_digest,
};
use crate::disaster_recovery::incarnation;
use crate::id::AccountId;
use crate::limits::{EVENT_BATCH_MAX, WEBHOOKS_KEPT};
use crate::model::{Account, Rejection};
use crate::outcome::{Aggregate, Outcome};
use crate::state::{Key, ReadError, Record, Timer, record};

impl Tx<'_> {
    pub(super) fn records_events(&self) -> bool {
        self.event_retention_ms > 0
    }

    /// Queues an event. `set_version` is 0 unless it belongs to a membership change.
    pub(super) fn record_event(&mut self, account: &AccountId, set_version: u64, kind: EventKind) {
        if self.records_events() {
            self.account_events.push(AccountEvent {
                account: account.clone(),
                sequence: 0,
                set_version,
                kind,
                generation: None,
            });
        }
    }

    /// For the events of a deletion, whose account [`Self::number_events`] will not find.
    pub(super) fn set_generation_of_events(&mut self, account: &Account) {
        for event in self.account_events.iter_mut().rev().take_while(|event| event.sequence == 0) {
            event.generation = self.has_revocation_rules.then(|| account.generation());
        }
    }

    /// Numbers the queued events from `first` on. It runs after each command, because the next may migrate the account.
    pub(super) fn number_events(&mut self, first: usize) -> Result<(), ReadError> {
        for at in first..self.account_events.len() {
            let id = self.account_events[at].account.clone();
            if self.has_revocation_rules
                && let Some(account) = self.shared_account(&id)?
            {
                self.account_events[at].generation = Some(account.generation());
            }
            let key = Key::EventSequence(id);
            let sequence = self.next_number(record!(EventSequence, self.get(&key)?).unwrap_or_default());
            self.account_events[at].sequence = sequence;
            self.put(key, Record::EventSequence(sequence));
        }
        Ok(())
    }

    /// Writes the entry's events, after all its commands have run.
    pub(super) fn write_events(&mut self) {
        let mut queued = std::mem::take(&mut self.account_events).into_iter().peekable();
        while queued.peek().is_some() {
            let previous = self.shard.last_events.unwrap_or_default();
            let position = EventPosition { number: self.next_number(previous.number), wall_ms: self.wall_ms };
            let events = queued.by_ref().take(EVENT_BATCH_MAX).collect();
            self.put(Key::Events(position.number), Record::Events(EventBatch { position, previous, events }));
            self.set_timer(self.now().saturating_add(self.event_retention_ms), Timer::EventsRemoval(position.number));
            self.shard.last_events = Some(position);
            self.touched.push(Aggregate::Events);
        }
    }

    /// The number after `last`, and above any that a disaster recovery has lost.
    fn next_number(&self, last: u64) -> u64 {
        last.max(incarnation::initial(0, self.log_index)) + 1
    }

    pub(super) fn save_webhook(&mut self, name: &str, progress: &WebhookProgress, held: &[HeldEvent]) -> StepResult {
        let mut all = record!(Webhooks, self.get(&Key::Webhooks)?).unwrap_or_default();
        let current = all.remove(name).map_or(0, |stored| stored.version);
        if progress.version != current + 1 {
            return Ok(Err(Rejection::SetVersionConflict { current }));
        }
        if all.len() >= WEBHOOKS_KEPT
            && let Some((oldest, _)) = all.iter().min_by_key(|(_, stored)| stored.saved_wall_ms)
        {
            all.remove(&oldest.clone());
        }
        all.insert(name.to_owned(), progress.clone());
        self.put(Key::Webhooks, Record::Webhooks(all));
        let endpoint = endpoint_digest(name);
        for (number, event) in held {
            match event.is_empty() {
                true => self.delete(Key::HeldEvent(endpoint, *number)),
                false => self.put(Key::HeldEvent(endpoint, *number), Record::HeldEvent(event.clone())),
            }
        }
        Ok(Ok(Outcome::Done))
    }
}
