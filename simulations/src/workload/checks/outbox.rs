//! Every effect that a shard puts in its outbox reaches its target, and the outboxes drain once the faults are healed.

use std::collections::{BTreeMap, BTreeSet};

use kindred_check::CheckerCounts;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::id::{AccountId, ShardId, TicketId};
use kindred_core::limits::CODE_NOTICE_TTL_MS;
use kindred_core::migration::account::MoveStep;
use kindred_core::model::Rejection;
use kindred_core::outcome::{Effect, OutboxItem};
use kindred_core::state::{Key, Record};
use kindred_core::state_machine::apply::ApplyResult;
use kindred_core::state_machine::command::{Command, Entry};

use crate::summary::Violation;

pub const RULE: &str = "effect_not_delivered";

/// What an effect and the command that delivers it have in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Delivery {
    Settle(TicketId),
    ConfirmClaim(AccountId),
    MarkDeleted(AccountId),
    AttachCode(TicketId),
    HoldCode(TicketId),
    DetachCode(TicketId),
    RevokeStatusIndex(AccountId, u64),
}

#[derive(Default)]
pub struct Outboxes {
    pending: BTreeMap<(ShardId, u64), OutboxItem>,
    delivered: BTreeSet<Delivery>,
    /// The items that belong to staged accounts. After an aborted migration, they stay for an hour.
    staged: BTreeSet<(ShardId, u64)>,
}

/// An entry that a shard has just applied.
pub struct AppliedEntry<'a> {
    pub shard: ShardId,
    /// The shard's time after the entry.
    pub now_ms: u64,
    pub entry: &'a Entry,
    pub result: &'a ApplyResult,
}

impl Outboxes {
    /// Fails if the entry acknowledges an effect that no shard has applied. `may_drop_codes` says whether an account is
    /// unknown or has migrated, so that the notices about its typed codes may have no target.
    pub fn observe(
        &mut self,
        AppliedEntry { shard, now_ms, entry, result }: AppliedEntry<'_>,
        may_drop_codes: impl Fn(&AccountId) -> bool,
        counts: &mut CheckerCounts,
    ) -> Result<(), Violation> {
        let mut acknowledged = BTreeSet::new();
        for (invocation, (reply, _)) in entry.commands.iter().zip(&result.replies) {
            if let Command::AckEffects { effects } = &invocation.command {
                acknowledged.extend(effects.iter().copied());
            } else if !matches!(reply, Err(Rejection::WrongShard | Rejection::AccountElsewhere(_))) {
                self.delivered.extend(delivered_by(&invocation.command));
            }
        }
        for (key, record) in &result.changes {
            let Key::Outbox(id) = key else { continue };
            if let Some(Record::Outbox(item)) = record {
                if is_for_staged_account(item, result) {
                    self.staged.insert((shard, *id));
                }
                self.pending.insert((shard, *id), item.clone());
                continue;
            }
            // Other commands remove the effects that a migration takes along.
            let Some(item) = self.pending.remove(&(shard, *id)).filter(|_| acknowledged.contains(id)) else { continue };
            let is_excused = match &item.effect {
                Effect::AttachCode { account, .. }
                | Effect::HoldCode { account, .. }
                | Effect::DetachCode { account, .. } => {
                    now_ms >= item.due_ms + CODE_NOTICE_TTL_MS || may_drop_codes(account)
                }
                _ => false,
            };
            if counts.judges(RULE, is_excused) && !deliveries(&item.effect).iter().all(|it| self.delivered.contains(it))
            {
                let text = format!("shard {shard} acknowledged {:?}, which no shard has applied", item.effect);
                return Err(Violation::new(RULE, text));
            }
        }
        Ok(())
    }

    /// Replaces the outboxes with those that a disaster recovery has left.
    pub fn restart(&mut self, items: impl Iterator<Item = (ShardId, OutboxItem)>) {
        self.staged.clear();
        self.pending = items.map(|(shard, item)| ((shard, item.id), item)).collect();
    }

    /// Fails unless every outbox is empty. A shard that is removed leaves its migrations to the owner of their slots.
    pub fn check_drained(&self, map: &ShardMap) -> Result<(), Violation> {
        let is_removed = |shard| map.hosted().iter().all(|(id, _)| *id != shard);
        let mut due = self.pending.iter().filter(|(key, item)| {
            !(self.staged.contains(key) || (matches!(item.effect, Effect::MoveHome { .. }) && is_removed(key.0)))
        });
        let Some(((shard, _), item)) = due.next() else { return Ok(()) };
        Err(Violation::new(RULE, format!("{:?} is still in the outbox of shard {shard} after healing", item.effect)))
    }
}

fn is_for_staged_account(item: &OutboxItem, result: &ApplyResult) -> bool {
    let Effect::MoveHome { account, .. } = &item.effect else { return false };
    result.changes.iter().any(|(_, record)| matches!(record, Some(Record::StagedPayload(it)) if it.account == *account))
}

fn deliveries(effect: &Effect) -> Vec<Delivery> {
    vec![match effect {
        Effect::Settle { ticket, .. } => Delivery::Settle(*ticket),
        Effect::ConfirmClaim { account, .. } => Delivery::ConfirmClaim(account.clone()),
        Effect::MarkDeleted { account, .. } => Delivery::MarkDeleted(account.clone()),
        Effect::AttachCode { ticket, .. } => Delivery::AttachCode(*ticket),
        Effect::HoldCode { ticket, .. } => Delivery::HoldCode(*ticket),
        Effect::DetachCode { ticket, .. } => Delivery::DetachCode(*ticket),
        Effect::RevokeStatusIndexes { account, status_indexes, .. } => return revocations(account, status_indexes),
        // The steps of the migration remove it.
        Effect::MoveHome { .. } => return Vec::new(),
    }]
}

fn delivered_by(command: &Command) -> Vec<Delivery> {
    vec![match command {
        Command::Settle { ticket, .. } => Delivery::Settle(*ticket),
        Command::ConfirmClaim { account, .. } => Delivery::ConfirmClaim(account.clone()),
        Command::MarkDeleted { account, .. } => Delivery::MarkDeleted(account.clone()),
        Command::AttachCode { ticket, .. } => Delivery::AttachCode(*ticket),
        Command::HoldCode { ticket, .. } => Delivery::HoldCode(*ticket),
        Command::DetachCode { ticket, .. } => Delivery::DetachCode(*ticket),
        Command::Move(MoveStep::RevokeStatusIndexes { account, status_indexes }) => {
            return revocations(account, status_indexes);
        }
        _ => return Vec::new(),
    }]
}

fn revocations(account: &AccountId, status_indexes: &[u64]) -> Vec<Delivery> {
    status_indexes.iter().map(|index| Delivery::RevokeStatusIndex(account.clone(), *index)).collect()
}
