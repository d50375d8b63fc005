//! Applies the steps of an account migration ([`crate::migration::account`]). Any step may be repeated, delayed or
//! lost.

use std::collections::BTreeMap;

use super::account::actor_of;
use super::{Step, Tx};
use crate::command::{Aggregate, Effect, Envelope, KeptReply, Outcome};
use crate::id::{AccountId, RegionIndex, ShardId};
use crate::invariants;
use crate::limits::{
    MOVE_TAKEOVER_MS, OUTCOME_TTL_MS, PLACES_LISTED_MAX, RESULT_TTL_MS, TOKEN_TTL_MS, TOMBSTONE_TTL_MS,
};
use crate::model::{Account, Actor, Rejection, Tombstone};
use crate::moving::{Came, Leaving, Listed, Luggage, MoveStep, Moved, Moves, Whereabouts, gone, waits};
use crate::state::{Key, ReadError, Record, Timer};

impl Tx<'_> {
    /// The redirect for an account that has left, is staged here, or is read-only for a migration.
    pub(super) fn elsewhere(&self, id: &AccountId) -> Result<Option<Whereabouts>, ReadError> {
        let mut found = None;
        match self.writes.get(&Key::Account(id.clone())) {
            Some(Some(Record::Account(account))) => found = Some(waits(account, true)),
            Some(_) => {}
            None => self.view.look_at_account(id, &mut |account| found = Some(waits(account, true)))?,
        }
        match found {
            Some(waits) => Ok(waits.then_some(Whereabouts::Moving)),
            None => gone(id, |key| self.get(key)),
        }
    }

    /// False while the account or its slot is migrating.
    pub(super) fn takes_changes(&self, account: &Account) -> bool {
        account.moves.leaving.is_none() && self.shard.changes(|| Some(account.id.slot()))
    }

    /// Makes the account read-only and has the leader migrate it. Naming the current region aborts a migration that is
    /// not fenced yet.
    pub(super) fn move_home(&mut self, envelope: &Envelope, id: &AccountId, to: RegionIndex) -> Step {
        if self.account(id)?.is_none()
            && let Some(whereabouts) = gone(id, |key| self.get(key))?
        {
            return Ok(Err(Rejection::AccountElsewhere(whereabouts)));
        }
        let (before, _) = match self.asked(envelope, id, None)? {
            Ok(asked) => asked,
            Err(rejection) => return Ok(Err(rejection)),
        };
        match &before.moves.leaving {
            Some(leaving) if leaving.to == to => return Ok(Ok(Outcome::Done)),
            Some(leaving) if to == self.region && !leaving.is_fenced => {
                self.stay(&before, leaving.home_epoch);
                return Ok(Ok(Outcome::Done));
            }
            Some(_) => return Ok(Err(Rejection::AccountElsewhere(Whereabouts::Moving))),
            None if to == self.region => return Ok(Ok(Outcome::Done)),
            None => {}
        }
        // Gateways replay a lost revocation to the shard that published it, so the session must stay there.
        if self.is_recalling() {
            return Ok(Err(Rejection::InvalidRequest("recovery")));
        }
        if !Luggage::fits(self.view, id)? {
            return Ok(Err(Rejection::InvalidRequest("size")));
        }
        let by = match actor_of(&envelope.proven) {
            Actor::Operator(name) => name,
            Actor::Session(_) => String::new(),
        };
        let (home_epoch, since_ms) = (before.home_epoch + 1, self.now());
        let leaving = Some(Leaving { to, home_epoch, since_ms, is_fenced: false, by });
        self.put_moves(&before, Moves { leaving, ..before.moves.clone() }, before.home_epoch);
        self.see_to_move(id, home_epoch, 0);
        Ok(Ok(Outcome::Done))
    }

    pub(super) fn move_on(&mut self, step: &MoveStep) -> Step {
        match step {
            MoveStep::Bring(luggage) => self.bring(luggage),
            MoveStep::Fence { account, home_epoch } => self.fence(account, *home_epoch),
            MoveStep::GiveUp { account, home_epoch } => self.give_up(account, *home_epoch),
            MoveStep::Commit { account, from, to, home_epoch } => self.commit_home(account, (*from, *to), *home_epoch),
            MoveStep::Enter { account, home_epoch } => self.enter(account, *home_epoch),
            MoveStep::Leave { account, home_epoch } => self.leave(account, *home_epoch),
            MoveStep::Forget { account, home_epoch } => {
                if self.luggage(account)?.is_some_and(|luggage| luggage.home_epoch == *home_epoch) {
                    self.delete(Key::Luggage(account.clone()));
                }
                Ok(Ok(Outcome::Done))
            }
            MoveStep::EndPlaces { places, .. } => {
                self.places.extend(places);
                Ok(Ok(Outcome::Done))
            }
        }
    }

    /// Revokes these sessions in the status lists of former home regions whose tokens may still be valid.
    pub(super) fn end_places(&mut self, account: &Account, ended: &[Tombstone]) {
        let now_ms = self.now();
        let mut homes: BTreeMap<_, Vec<u64>> = BTreeMap::new();
        for listed in account.moves.listed.iter().filter(|listed| now_ms < listed.until_ms) {
            if ended.iter().any(|tombstone| tombstone.session.id == listed.session) {
                homes.entry((listed.home, listed.shard)).or_default().push(listed.status_index);
            }
        }
        for ((home, shard), places) in homes {
            self.emit(Effect::EndPlaces { account: account.id.clone(), home, shard, places });
        }
    }

    fn bring(&mut self, luggage: &Luggage) -> Step {
        let (id, home_epoch) = (&luggage.account, luggage.home_epoch);
        // A delayed step: this or a later migration has completed, or a payload at least as new is staged.
        let is_late =
            self.has_come(id, home_epoch)? || self.luggage(id)?.is_some_and(|waiting| waiting.home_epoch >= home_epoch);
        if is_late {
            return Ok(Ok(Outcome::Done));
        }
        if self.account(id)?.is_some() {
            return Ok(Err(Rejection::AccountExists));
        }
        let luggage = luggage.clone().rebased(self.now(), self.shard.idle_ms);
        self.put(Key::Luggage(id.clone()), Record::Luggage(Box::new(luggage)));
        self.see_to_move(id, home_epoch, MOVE_TAKEOVER_MS);
        Ok(Ok(Outcome::Done))
    }

    fn fence(&mut self, id: &AccountId, home_epoch: u64) -> Step {
        let Some((before, leaving)) = self.leaving(id, home_epoch)? else {
            return Ok(Err(Rejection::AccountNotFound));
        };
        if !leaving.is_fenced {
            let leaving = Some(Leaving { is_fenced: true, ..leaving });
            self.put_moves(&before, Moves { leaving, ..before.moves.clone() }, before.home_epoch);
        }
        Ok(Ok(Outcome::Done))
    }

    fn give_up(&mut self, id: &AccountId, home_epoch: u64) -> Step {
        let found = self.leaving(id, home_epoch)?;
        let is_free = |leaving: &Leaving| {
            #[cfg(kindred_mutants)]
            if crate::mutants::is("two-owners-after-a-partition") {
                return true;
            }
            !leaving.is_fenced
        };
        if let Some((before, _)) = found.filter(|(_, leaving)| is_free(leaving)) {
            self.stay(&before, home_epoch);
        }
        Ok(Ok(Outcome::Done))
    }

    /// Makes the account writable again. The attempt's epoch is consumed, because a staged payload may carry it.
    fn stay(&mut self, before: &Account, home_epoch: u64) {
        self.put_moves(before, Moves { leaving: None, ..before.moves.clone() }, home_epoch);
    }

    fn enter(&mut self, id: &AccountId, home_epoch: u64) -> Step {
        if self.has_come(id, home_epoch)? {
            return Ok(Ok(Outcome::Done));
        }
        match self.luggage(id)? {
            Some(luggage) if luggage.home_epoch == home_epoch => self.unpack(luggage),
            _ => return Ok(Err(Rejection::AccountNotFound)),
        }
        Ok(Ok(Outcome::Done))
    }

    /// Deletes the account's records and leaves a forwarding record.
    fn leave(&mut self, id: &AccountId, home_epoch: u64) -> Step {
        let Some((_, leaving)) = self.leaving(id, home_epoch)?.filter(|(_, leaving)| leaving.is_fenced) else {
            return Ok(Ok(Outcome::Done));
        };
        self.forget_codes(id)?;
        let stored = self.view.belongings(id, usize::MAX)?.into_iter().map(|(key, _)| key);
        let written: Vec<_> = self.writes.keys().filter(|key| key.belongs_to() == Some(id)).cloned().collect();
        stored.chain(written).for_each(|key| self.delete(key));
        let moved = Moved { home: leaving.to, home_epoch };
        self.put(Key::Moved(id.clone()), Record::Moved(moved));
        self.touched.push(Aggregate::Account(id.clone()));
        Ok(Ok(Outcome::Done))
    }

    /// Whether the account has been active here under this or a later `home_epoch`, even if it has since left or been
    /// deleted.
    fn has_come(&self, id: &AccountId, home_epoch: u64) -> Result<bool, ReadError> {
        let moved = match self.get(&Key::Moved(id.clone()))? {
            Some(Record::Moved(moved)) => Some(moved.home_epoch),
            _ => None,
        };
        let latest = self.account(id)?.map(|account| account.home_epoch).max(moved);
        Ok(latest.is_some_and(|latest| latest >= home_epoch) || self.get(&Key::Deleted(id.clone()))?.is_some())
    }

    /// The account and its outbound migration, if that has this `home_epoch`.
    fn leaving(&self, id: &AccountId, home_epoch: u64) -> Result<Option<(Account, Leaving)>, ReadError> {
        let found = self.account(id)?.and_then(|account| {
            let leaving = account.moves.leaving.clone()?;
            Some((account, leaving))
        });
        Ok(found.filter(|(_, leaving)| leaving.home_epoch == home_epoch))
    }

    fn luggage(&self, id: &AccountId) -> Result<Option<Luggage>, ReadError> {
        Ok(match self.get(&Key::Luggage(id.clone()))? {
            Some(Record::Luggage(luggage)) => Some(*luggage),
            _ => None,
        })
    }

    /// Writes only the account's migration state and `home_epoch`.
    fn put_moves(&mut self, before: &Account, moves: Moves, home_epoch: u64) {
        let account = Account { moves, home_epoch, ..before.clone() };
        self.commit_records(&account, account.clone(), None);
    }

    /// Preserves sessions, versions, `auth_epoch` and stored replies, so that in-flight requests can continue here.
    fn unpack(&mut self, luggage: Luggage) {
        let Luggage { account: id, from, shard, home_epoch, records, .. } = luggage;
        for (key, record) in records {
            let record = match record {
                Record::Account(account) => Record::Account(self.settled(account, (from, shard), home_epoch)),
                Record::Reply(kept) => Record::Reply(KeptReply { shard: kept.shard.or(shard), ..kept }),
                other => other,
            };
            if let Some((due_ms, timer)) = self.keeping(&key, &record) {
                self.set_timer(due_ms, timer);
            }
            self.put(key, record);
        }
        self.delete(Key::Luggage(id.clone()));
        self.delete(Key::Moved(id.clone()));
        self.touched.push(Aggregate::Account(id));
    }

    fn settled(
        &mut self,
        mut account: Account,
        (from, shard): (RegionIndex, Option<ShardId>),
        home_epoch: u64,
    ) -> Account {
        let by = account.moves.leaving.take().map(|leaving| leaving.by).unwrap_or_default();
        self.relist(&mut account, (from, shard));
        let listed = std::mem::take(&mut account.moves.listed);
        let came = Some(Came { from, set_version: account.set_version, wall_ms: self.wall_ms, by });
        let (moves, record_version) = (Moves { leaving: None, came, listed }, account.record_version + 1);
        let account = Account { home: self.region, home_epoch, moves, record_version, ..account };
        if let Err(broken) = invariants::check_account(&account) {
            panic!("session-set invariant violated, stopping this replica: {broken}");
        }
        account
    }

    /// Assigns status-list indexes in this shard, and remembers the old ones until the tokens that name them expire.
    pub(super) fn relist(&mut self, account: &mut Account, (home, shard): (RegionIndex, Option<ShardId>)) {
        let (listed, until_ms) = (&mut account.moves.listed, self.now() + TOKEN_TTL_MS);
        for session in &mut account.sessions {
            let status_index = std::mem::replace(&mut session.status_index, self.next_status_index());
            if status_index != 0 {
                listed.push(Listed { home, shard, session: session.id, status_index, until_ms });
            }
        }
        listed.retain(|listed| self.now() < listed.until_ms);
        listed.drain(..listed.len().saturating_sub(PLACES_LISTED_MAX));
    }

    /// The timer for a migrated record. A record with a timestamp keeps its remaining time; others get a full period.
    pub(super) fn keeping(&self, key: &Key, record: &Record) -> Option<(u64, Timer)> {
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
            (_, Record::Ticket(ticket)) => self.ticket_timer(ticket),
            (Key::TicketReply(ticket, request), _) => {
                (now_ms + RESULT_TTL_MS, Timer::TicketReplyRemoval(*ticket, *request))
            }
            (Key::Deleted(id), _) => (now_ms, Timer::Erasure(id.clone())),
            _ => return None,
        })
    }
}
