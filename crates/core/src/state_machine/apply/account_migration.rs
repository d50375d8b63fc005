//! Applies the steps of an account migration ([`crate::migration::account`]). Any step may be repeated, delayed or
//! lost.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::account::actor_of;
use super::{StepResult, Tx};
use crate::id::{AccountId, RegionIndex, ShardId};
use crate::invariants;
use crate::limits::{
    ACCOUNT_PAYLOAD_KEPT_MS, FORMER_STATUS_INDEXES_MAX, MOVE_TAKEOVER_MS, OUTCOME_TTL_MS, RESULT_TTL_MS, TOKEN_TTL_MS,
    TOMBSTONE_TTL_MS,
};
use crate::migration::account::{MoveStep, redirect_for_absent};
use crate::model::{
    Account, Actor, CompletedMove, FormerStatusIndex, ForwardingRecord, MigrationState, OutboundMove, Redirect,
    Rejection, Tombstone, is_blocked,
};
use crate::mutant;
use crate::outcome::{Aggregate, Effect, IdempotencyRecord, Outcome};
use crate::state::{AccountPayload, HistoryPiece, Key, ReadError, Record, Timer, record};
use crate::state_machine::command::Invocation;

impl Tx<'_> {
    /// The redirect for an account that has left, is staged here, or is read-only for a migration.
    pub(super) fn redirect_for(&self, id: &AccountId) -> Result<Option<Redirect>, ReadError> {
        match record!(Account, self.get(&Key::Account(id.clone()))?) {
            Some(account) => Ok(is_blocked(&account, true).then_some(Redirect::Moving)),
            None => redirect_for_absent(id, |key| self.get(key)),
        }
    }

    /// Whether the account accepts writes, which it does unless it or its slot is migrating.
    pub(super) fn is_writable(&self, account: &Account) -> bool {
        account.migration.outbound.is_none() && self.shard.accepts_writes(|| Some(account.id.slot()))
    }

    /// Makes the account read-only and has the leader migrate it. Naming the current region aborts a migration that is
    /// not fenced yet.
    pub(super) fn move_home(&mut self, invocation: &Invocation, id: &AccountId, to: RegionIndex) -> StepResult {
        if self.account(id)?.is_none()
            && let Some(redirect) = redirect_for_absent(id, |key| self.get(key))?
        {
            return Ok(Err(Rejection::AccountElsewhere(redirect)));
        }
        let (before, _) = match self.authorize(invocation, id, None)? {
            Ok(authorized) => authorized,
            Err(rejection) => return Ok(Err(rejection)),
        };
        match &before.migration.outbound {
            Some(outbound) if outbound.to == to => return Ok(Ok(Outcome::Done)),
            Some(outbound) if to == self.region && !outbound.is_fenced => {
                self.cancel_outbound(&before, outbound.home_epoch)?;
                return Ok(Ok(Outcome::Done));
            }
            Some(_) => return Ok(Err(Rejection::AccountElsewhere(Redirect::Moving))),
            None if to == self.region => return Ok(Ok(Outcome::Done)),
            None => {}
        }
        // Gateways replay a lost revocation to the shard that published it, so the session must stay there.
        if self.is_in_repair_window() {
            return Ok(Err(Rejection::InvalidRequest("recovery")));
        }
        if !self.has_removal_rules && !AccountPayload::fits(self.view, id)? {
            return Ok(Err(Rejection::InvalidRequest("size")));
        }
        let operator = match actor_of(&invocation.principal) {
            Actor::Operator(name) => name,
            Actor::Session(_) => String::new(),
        };
        let home_epoch = before.home_epoch + 1;
        let since_ms = self.now();
        let outbound = Some(OutboundMove { to, home_epoch, since_ms, is_fenced: false, operator });
        self.put_migration_state(&before, MigrationState { outbound, ..before.migration.clone() }, before.home_epoch);
        self.schedule_move(id, home_epoch, 0);
        Ok(Ok(Outcome::Done))
    }

    pub(super) fn apply_move_step(&mut self, step: &MoveStep) -> StepResult {
        match step {
            MoveStep::StagePiece(piece) => self.stage_piece(piece),
            MoveStep::Stage(payload) => self.stage(payload),
            MoveStep::Fence { account, home_epoch } => self.fence(account, *home_epoch),
            MoveStep::Abort { account, home_epoch } => self.abort(account, *home_epoch),
            MoveStep::Commit { account, from, to, home_epoch } => self.commit_home(account, *from, *to, *home_epoch),
            MoveStep::Activate { account, home_epoch } => self.activate(account, *home_epoch),
            MoveStep::Release { account, home_epoch } => self.release(account, *home_epoch),
            MoveStep::DiscardStaged { account, home_epoch } => {
                if self.staged_payload(account)?.is_some_and(|payload| payload.home_epoch == *home_epoch) {
                    self.delete(Key::StagedPayload(account.clone()));
                }
                Ok(Ok(Outcome::Done))
            }
            MoveStep::RevokeStatusIndexes { status_indexes, .. } => {
                self.status_indexes.extend(status_indexes);
                Ok(Ok(Outcome::Done))
            }
        }
    }

    /// Revokes these sessions in the status lists of former home regions whose tokens may still be valid.
    pub(super) fn revoke_former_indexes(&mut self, account: &Account, ended: &[Tombstone]) {
        let now_ms = self.now();
        let mut homes: BTreeMap<_, Vec<u64>> = BTreeMap::new();
        for former in account.migration.former_indexes.iter().filter(|former| now_ms < former.until_ms) {
            if ended.iter().any(|tombstone| tombstone.session.id == former.session) {
                homes.entry((former.home, former.shard)).or_default().push(former.status_index);
            }
        }
        for ((home, shard), status_indexes) in homes {
            self.emit(Effect::RevokeStatusIndexes { account: account.id.clone(), home, shard, status_indexes });
        }
    }

    fn stage(&mut self, payload: &AccountPayload) -> StepResult {
        let id = &payload.account;
        let home_epoch = payload.home_epoch;
        // A delayed step: this or a later migration has completed, or a payload at least as new is staged.
        let is_late = self.has_arrived(id, home_epoch)?
            || self.staged_payload(id)?.is_some_and(|staged| staged.home_epoch >= home_epoch);
        if is_late {
            return Ok(Ok(Outcome::Done));
        }
        if self.account(id)?.is_some() {
            return Ok(Err(Rejection::AccountExists));
        }
        if self.staged_pieces(id, payload.pieces)?.is_none() {
            return Ok(Err(Rejection::InvalidRequest("pieces")));
        }
        let payload = payload.clone().rebased(self.now(), self.shard.idle_ms);
        self.put(Key::StagedPayload(id.clone()), Record::StagedPayload(Box::new(payload)));
        self.schedule_move(id, home_epoch, MOVE_TAKEOVER_MS);
        Ok(Ok(Outcome::Done))
    }

    fn fence(&mut self, id: &AccountId, home_epoch: u64) -> StepResult {
        let Some((before, outbound)) = self.outbound_move(id, home_epoch)? else {
            return Ok(Err(Rejection::AccountNotFound));
        };
        if !outbound.is_fenced {
            let outbound = Some(OutboundMove { is_fenced: true, ..outbound });
            self.put_migration_state(
                &before,
                MigrationState { outbound, ..before.migration.clone() },
                before.home_epoch,
            );
        }
        Ok(Ok(Outcome::Done))
    }

    fn abort(&mut self, id: &AccountId, home_epoch: u64) -> StepResult {
        let found = self.outbound_move(id, home_epoch)?;
        let can_abort = |outbound: &OutboundMove| {
            mutant! { if crate::mutants::two_owners_after_a_partition() { return true } }
            !outbound.is_fenced
        };
        if let Some((before, _)) = found.filter(|(_, outbound)| can_abort(outbound)) {
            self.cancel_outbound(&before, home_epoch)?;
        }
        Ok(Ok(Outcome::Done))
    }

    /// Makes the account writable again. The attempt's epoch is consumed, because a staged payload may carry it.
    fn cancel_outbound(&mut self, before: &Account, home_epoch: u64) -> Result<(), ReadError> {
        self.put_migration_state(before, MigrationState { outbound: None, ..before.migration.clone() }, home_epoch);
        self.resume_handoffs(before)
    }

    fn activate(&mut self, id: &AccountId, home_epoch: u64) -> StepResult {
        if self.has_arrived(id, home_epoch)? {
            return Ok(Ok(Outcome::Done));
        }
        let Some(payload) = self.staged_payload(id)?.filter(|payload| payload.home_epoch == home_epoch) else {
            return Ok(Err(Rejection::AccountNotFound));
        };
        let Some(pieces) = self.staged_pieces(id, payload.pieces)? else {
            return Ok(Err(Rejection::InvalidRequest("pieces")));
        };
        mutant!(let pieces = crate::mutants::history_loses_last_piece(pieces));
        self.install_payload(payload, pieces)?;
        Ok(Ok(Outcome::Done))
    }

    /// Deletes the account's records and leaves a forwarding record.
    fn release(&mut self, id: &AccountId, home_epoch: u64) -> StepResult {
        let Some((account, outbound)) = self.outbound_move(id, home_epoch)?.filter(|(_, outbound)| outbound.is_fenced)
        else {
            return Ok(Ok(Outcome::Done));
        };
        self.delete_expiry_timers(&account);
        self.delete_codes(id)?;
        let stored = self.view.account_records(id, usize::MAX)?.into_iter().map(|(key, _)| key);
        let written: Vec<_> = self.writes.keys().filter(|key| key.belongs_to() == Some(id)).cloned().collect();
        stored.chain(written).for_each(|key| self.delete(key));
        let moved = ForwardingRecord { home: outbound.to, home_epoch };
        self.put(Key::Moved(id.clone()), Record::Moved(moved));
        self.touched.push(Aggregate::Account(id.clone()));
        Ok(Ok(Outcome::Done))
    }

    /// Whether the account has been active here under this or a later `home_epoch`, even if it has since left or been
    /// deleted.
    fn has_arrived(&self, id: &AccountId, home_epoch: u64) -> Result<bool, ReadError> {
        let moved = match self.get(&Key::Moved(id.clone()))? {
            Some(Record::Moved(moved)) => Some(moved.home_epoch),
            _ => None,
        };
        let latest = self.account(id)?.map(|account| account.home_epoch).max(moved);
        Ok(latest.is_some_and(|latest| latest >= home_epoch) || self.get(&Key::Deleted(id.clone()))?.is_some())
    }

    /// The account and its outbound migration, if that has this `home_epoch`.
    fn outbound_move(&self, id: &AccountId, home_epoch: u64) -> Result<Option<(Account, OutboundMove)>, ReadError> {
        let found = self.account(id)?.and_then(|account| {
            let outbound = account.migration.outbound.clone()?;
            Some((account, outbound))
        });
        Ok(found.filter(|(_, outbound)| outbound.home_epoch == home_epoch))
    }

    pub(super) fn staged_payload(&self, id: &AccountId) -> Result<Option<AccountPayload>, ReadError> {
        Ok(record!(StagedPayload, self.get(&Key::StagedPayload(id.clone()))?).map(|boxed| *boxed))
    }

    /// Writes only the account's migration state and `home_epoch`.
    fn put_migration_state(&mut self, before: &Account, migration: MigrationState, home_epoch: u64) {
        let account = Account { migration, home_epoch, ..before.clone() };
        self.commit_records(&account, account.clone(), None);
    }

    /// Installs a migrated account's records, including stored replies, so that in-flight requests can continue here.
    fn install_payload(&mut self, payload: AccountPayload, pieces: Vec<HistoryPiece>) -> Result<(), ReadError> {
        self.delete_pieces(&payload.account, payload.pieces);
        let AccountPayload { account: id, from, shard, home_epoch, records, .. } = payload;
        let migrating = records.iter().find_map(|(_, record)| record!(Account, Some(record)).cloned());
        let now_ms = self.now();
        let idle_ms = self.shard.idle_ms;
        let history = pieces.into_iter().map(|piece| piece.rebased_records(now_ms, idle_ms));
        for (part, records) in (0_u64..).zip(std::iter::once(records).chain(history)) {
            for (key, record) in records {
                let record = match record {
                    Record::Account(account) => {
                        self.set_expiry_timers(&account);
                        Record::Account(self.rehome(Arc::unwrap_or_clone(account), from, shard, home_epoch).into())
                    }
                    Record::Reply(stored) => {
                        Record::Reply(IdempotencyRecord { shard: stored.shard.or(shard), ..stored })
                    }
                    other => other,
                };
                if let Some((due_ms, timer)) = self.timer_for(&key, &record) {
                    // Removals that are due at the same time share a record, which must not outgrow a piece.
                    self.set_timer(if timer.is_batchable() { due_ms + part } else { due_ms }, timer);
                }
                self.watch_migrated_handoff(&key, &record);
                self.put(key, record);
            }
        }
        self.delete(Key::StagedPayload(id.clone()));
        self.delete(Key::Moved(id.clone()));
        self.touched.push(Aggregate::Account(id));
        migrating.map_or(Ok(()), |account| self.resume_handoffs(&account))
    }

    fn rehome(&mut self, mut account: Account, from: RegionIndex, shard: Option<ShardId>, home_epoch: u64) -> Account {
        let operator = account.migration.outbound.take().map(|outbound| outbound.operator).unwrap_or_default();
        self.reassign_status_indexes(&mut account, from, shard);
        let former = std::mem::take(&mut account.migration.former_indexes);
        let last_move = Some(CompletedMove { from, set_version: account.set_version, wall_ms: self.wall_ms, operator });
        let migration = MigrationState { outbound: None, last_move, former_indexes: former };
        let record_version = account.record_version + 1;
        let account = Account { home: self.region, home_epoch, migration, record_version, ..account };
        if let Err(violation) = invariants::check_account(&account) {
            panic!("session-set invariant violated, stopping this replica: {violation}");
        }
        account
    }

    /// Assigns status-list indexes in this shard, and remembers the old ones until the tokens that name them expire.
    pub(super) fn reassign_status_indexes(&mut self, account: &mut Account, home: RegionIndex, shard: Option<ShardId>) {
        let former = &mut account.migration.former_indexes;
        let until_ms = self.now() + TOKEN_TTL_MS;
        for session in &mut account.sessions {
            let status_index = std::mem::replace(&mut session.status_index, self.next_status_index());
            if status_index != 0 {
                former.push(FormerStatusIndex { home, shard, session: session.id, status_index, until_ms });
            }
        }
        former.retain(|former| self.now() < former.until_ms);
        former.drain(..former.len().saturating_sub(FORMER_STATUS_INDEXES_MAX));
    }

    /// The timer for a migrated record. A record with a timestamp keeps its remaining time; others get a full period.
    pub(super) fn timer_for(&self, key: &Key, record: &Record) -> Option<(u64, Timer)> {
        mutant! { if crate::mutants::moved_handoff_has_no_timer(key) { return None } }
        let now_ms = self.now();
        Some(match (key, record) {
            (Key::Tombstone(id, session), Record::Tombstone(tombstone)) => {
                (tombstone.at_ms.saturating_add(TOMBSTONE_TTL_MS), Timer::TombstoneAgeing(id.clone(), *session))
            }
            (Key::Outcome(id, ticket), _) => (now_ms + OUTCOME_TTL_MS, Timer::OutcomeRemoval(id.clone(), *ticket)),
            (Key::AccountReply(id, request), _) => {
                (now_ms + RESULT_TTL_MS, Timer::AccountReplyRemoval(id.clone(), *request))
            }
            (Key::Codes(id), Record::Codes(codes)) => (codes.until_ms, Timer::CodesRemoval(id.clone())),
            (Key::Handoff(id, companion), Record::Handoff(handoff)) => {
                (handoff.due_ms, Timer::Handoff(id.clone(), *companion))
            }
            (_, Record::Ticket(ticket)) => self.ticket_timer(ticket),
            (Key::CodeIndex(id, digest), Record::CodeIndex(entry)) => {
                (entry.until_ms, Timer::CodeIndexRemoval(id.clone(), *digest))
            }
            (Key::UnboundCode(slot, digest), Record::CodeIndex(entry)) => {
                (entry.until_ms, Timer::UnboundCodeRemoval(*slot, *digest))
            }
            (Key::StagedPiece(id, set, number), _) => {
                (now_ms + ACCOUNT_PAYLOAD_KEPT_MS, Timer::PieceRemoval(id.clone(), *set, *number))
            }
            (Key::Deleted(id), _) => (now_ms, Timer::Erasure(id.clone())),
            _ => return None,
        })
    }
}
