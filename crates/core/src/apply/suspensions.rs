//! Unlinks that are held for an account whose home does not answer. Nothing here knows the account: who may ask was found out by the
//! frontend that has read it ([`crate::suspension::held`]), and what becomes of the session its home decides.

use super::{Step, Tx};
use crate::command::{Envelope, Outcome, Proven};
use crate::id::{AccountId, DeviceKey, RequestId, SessionId};
use crate::limits::{
    SUSPENSION_LINGERS_MS, SUSPENSION_MS_MAX, SUSPENSION_TOLD_EVERY_MS, SUSPENSION_TOLD_FOR_MS, SUSPENSIONS_MAX,
};
use crate::model::Rejection;
use crate::state::{Key, ReadError, Record, Timer};
use crate::suspension::{Notice, SignedUnlink, Suspension};

impl Tx<'_> {
    /// Once per session: who asks again is told since when it is so.
    pub(super) fn suspend(
        &mut self,
        envelope: &Envelope,
        (account, session): (&AccountId, &SessionId),
        (key, unlink): (&DeviceKey, &SignedUnlink),
    ) -> Step {
        if envelope.proven != (Proven::Session { session: unlink.by, key: *key, auth_epoch: unlink.auth_epoch }) {
            return Ok(Err(Rejection::ProofInvalid));
        }
        // Where the account lives it is ended or it is not.
        if self.account(account)?.is_some() {
            return Ok(Err(Rejection::InvalidRequest("home")));
        }
        let mut all = self.suspensions(account)?;
        if let Some(at) = all.iter().position(|known| known.session == *session) {
            let since_ms = all[at].since_ms;
            // Home refuses what was signed under an epoch that is over, or by a key that the phone has no more. So the latest counts.
            let is_later =
                |before: &SignedUnlink| before.auth_epoch <= unlink.auth_epoch && before.request != unlink.request;
            if all[at].unlink.as_ref().is_some_and(is_later) {
                all[at].unlink = Some(unlink.clone());
                self.put_suspensions(account, all)?;
            }
            return Ok(Ok(Outcome::Suspended { since_ms }));
        }
        if all.len() >= SUSPENSIONS_MAX {
            // Of those that home has ended it tells by itself.
            let Some(ended) = all.iter().position(|known| known.unlink.is_none()) else {
                return Ok(Err(Rejection::InvalidRequest("limit")));
            };
            let ended = all.remove(ended);
            self.delete(Key::Timer(ended.due_ms, Timer::Suspension(account.clone(), ended.session)));
        }
        let since_ms = self.now();
        let mut suspension = Suspension { session: *session, since_ms, due_ms: 0, unlink: Some(unlink.clone()) };
        self.look_again(account, &mut suspension, SUSPENSION_TOLD_EVERY_MS);
        self.tell(&suspension);
        all.push(suspension);
        self.put_suspensions(account, all)?;
        Ok(Ok(Outcome::Suspended { since_ms }))
    }

    /// Home has decided on that request. If the session has ended, it stays suspended for a while: there are nodes and gateways that
    /// have not heard of its end yet.
    pub(super) fn lift(
        &mut self,
        (account, session): (&AccountId, &SessionId),
        request: &RequestId,
        has_ended: bool,
    ) -> Step {
        let mut all = self.suspensions(account)?;
        let is_it = |known: &Suspension| {
            known.session == *session && known.unlink.as_ref().is_some_and(|unlink| unlink.request == *request)
        };
        if let Some(at) = all.iter().position(is_it) {
            let mut known = all.remove(at);
            self.delete(Key::Timer(known.due_ms, Timer::Suspension(account.clone(), *session)));
            if has_ended {
                known.unlink = None;
                self.look_again(account, &mut known, SUSPENSION_LINGERS_MS);
                all.insert(at, known);
            } else {
                self.tell_lifted(&known);
            }
            self.put_suspensions(account, all)?;
        }
        Ok(Ok(Outcome::Done))
    }

    /// Its timer is due: it goes, or gateways are told of it once more.
    pub(super) fn look_at_suspension(&mut self, account: &AccountId, session: &SessionId) -> Result<(), ReadError> {
        let mut all = self.suspensions(account)?;
        let Some(at) = all.iter().position(|known| known.session == *session) else { return Ok(()) };
        let mut known = all.remove(at);
        let is_over = self.now() >= known.since_ms + SUSPENSION_MS_MAX;
        match &known.unlink {
            None => {}
            Some(_) if is_over => self.tell_lifted(&known),
            Some(_) => {
                self.look_again(account, &mut known, SUSPENSION_TOLD_EVERY_MS);
                self.tell(&known);
                all.insert(at, known);
            }
        }
        self.put_suspensions(account, all)
    }

    /// They have come with their slot, and this shard tells of them from now on.
    pub(super) fn take_suspensions(&mut self, account: &AccountId, all: Vec<Suspension>) -> Result<(), ReadError> {
        for known in &all {
            self.set_timer(known.due_ms, Timer::Suspension(account.clone(), known.session));
            self.tell(known);
        }
        self.put_suspensions(account, all)
    }

    /// They have gone with their slot. Gateways go by what the taker says, which may lift them.
    pub(super) fn give_suspensions(&mut self, account: &AccountId) -> Result<(), ReadError> {
        for known in self.suspensions(account)? {
            self.delete(Key::Timer(known.due_ms, Timer::Suspension(account.clone(), known.session)));
            self.tell_lifted(&known);
        }
        self.put_suspensions(account, Vec::new())
    }

    fn look_again(&mut self, account: &AccountId, suspension: &mut Suspension, after_ms: u64) {
        suspension.due_ms = self.now() + after_ms;
        self.set_timer(suspension.due_ms, Timer::Suspension(account.clone(), suspension.session));
    }

    fn tell(&mut self, suspension: &Suspension) {
        let Suspension { session, since_ms, .. } = *suspension;
        self.notices.push(Notice { session, since_ms, until_ms: self.now() + SUSPENSION_TOLD_FOR_MS });
    }

    fn tell_lifted(&mut self, suspension: &Suspension) {
        let Suspension { session, since_ms, .. } = *suspension;
        self.notices.push(Notice { session, since_ms, until_ms: 0 });
    }

    fn suspensions(&self, account: &AccountId) -> Result<Vec<Suspension>, ReadError> {
        Ok(match self.get(&Key::Suspensions(account.clone()))? {
            Some(Record::Suspensions(all)) => all,
            _ => Vec::new(),
        })
    }

    /// Keeps count of the accounts that have any, so that nobody has to look for them where there are none.
    fn put_suspensions(&mut self, account: &AccountId, all: Vec<Suspension>) -> Result<(), ReadError> {
        let key = Key::Suspensions(account.clone());
        match (self.get(&key)?.is_some(), all.is_empty()) {
            (false, false) => self.shard.suspending += 1,
            (true, true) => self.shard.suspending = self.shard.suspending.saturating_sub(1),
            _ => {}
        }
        if all.is_empty() {
            self.delete(key);
        } else {
            self.put(key, Record::Suspensions(all));
        }
        Ok(())
    }
}
