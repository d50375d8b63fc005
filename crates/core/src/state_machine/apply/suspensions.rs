//! Stores unlinks for accounts whose home region is unreachable. This shard does not have the account: the frontend
//! authorizes the request ([`crate::state_machine::command::suspend_command`]), and the home region decides it.

use super::{StepResult, Tx};
use crate::account::suspension::{SignedUnlink, Suspension};
use crate::id::{AccountId, PublicKey, RequestId, SessionId};
use crate::limits::{
    SUSPENSION_LINGERS_MS, SUSPENSION_MS_MAX, SUSPENSION_NOTICE_INTERVAL_MS, SUSPENSION_NOTICE_TTL_MS, SUSPENSIONS_MAX,
};
use crate::model::{Rejection, SuspensionNotice};
use crate::outcome::Outcome;
use crate::state::{Key, ReadError, Record, Timer, record};
use crate::state_machine::command::{Invocation, Principal};

impl Tx<'_> {
    /// Suspends a session and stores the primary's unlink. A repeat returns the original start time.
    pub(super) fn suspend(
        &mut self,
        invocation: &Invocation,
        account: &AccountId,
        session: &SessionId,
        key: &PublicKey,
        unlink: &SignedUnlink,
    ) -> StepResult {
        if invocation.principal
            != (Principal::Session { session: unlink.signer, key: *key, auth_epoch: unlink.auth_epoch })
        {
            return Ok(Err(Rejection::ProofInvalid));
        }
        // The account's own shard ends sessions; it never suspends them.
        if self.account(account)?.is_some() {
            return Ok(Err(Rejection::InvalidRequest("home")));
        }
        let mut all = self.suspensions(account)?;
        if let Some(at) = all.iter().position(|existing| existing.session == *session) {
            let since_ms = all[at].since_ms;
            // The home region rejects an unlink from before a disaster recovery or a key rotation, so keep the latest.
            let is_later =
                |before: &SignedUnlink| before.auth_epoch <= unlink.auth_epoch && before.request != unlink.request;
            if all[at].unlink.as_ref().is_some_and(is_later) {
                all[at].unlink = Some(unlink.clone());
                self.put_suspensions(account, all)?;
            }
            return Ok(Ok(Outcome::Suspended { since_ms }));
        }
        if all.len() >= SUSPENSIONS_MAX {
            // Evict a session that has already ended: the home region publishes that itself.
            let Some(ended) = all.iter().position(|existing| existing.unlink.is_none()) else {
                return Ok(Err(Rejection::InvalidRequest("limit")));
            };
            let ended = all.remove(ended);
            self.delete(Key::Timer(ended.due_ms, Timer::Suspension(account.clone(), ended.session)));
        }
        let since_ms = self.now();
        let mut suspension = Suspension { session: *session, since_ms, due_ms: 0, unlink: Some(unlink.clone()) };
        self.schedule_suspension(account, &mut suspension, SUSPENSION_NOTICE_INTERVAL_MS);
        self.publish_notice(&suspension);
        all.push(suspension);
        self.put_suspensions(account, all)?;
        Ok(Ok(Outcome::Suspended { since_ms }))
    }

    /// Applies the home region's decision on `request`. An ended session stays suspended for a while, until its
    /// revocation has reached all nodes and gateways.
    pub(super) fn lift(
        &mut self,
        account: &AccountId,
        session: &SessionId,
        request: &RequestId,
        has_ended: bool,
    ) -> StepResult {
        let mut all = self.suspensions(account)?;
        let is_match = |existing: &Suspension| {
            existing.session == *session && existing.unlink.as_ref().is_some_and(|unlink| unlink.request == *request)
        };
        if let Some(at) = all.iter().position(is_match) {
            let mut existing = all.remove(at);
            self.delete(Key::Timer(existing.due_ms, Timer::Suspension(account.clone(), *session)));
            if has_ended {
                existing.unlink = None;
                self.schedule_suspension(account, &mut existing, SUSPENSION_LINGERS_MS);
                all.insert(at, existing);
            } else {
                self.publish_lifted(&existing);
            }
            self.put_suspensions(account, all)?;
        }
        Ok(Ok(Outcome::Done))
    }

    /// Handles the suspension's timer: removes the suspension or renews its notice.
    pub(super) fn on_suspension_timer(&mut self, account: &AccountId, session: &SessionId) -> Result<(), ReadError> {
        let mut all = self.suspensions(account)?;
        let Some(at) = all.iter().position(|existing| existing.session == *session) else { return Ok(()) };
        let mut existing = all.remove(at);
        let is_expired = self.now() >= existing.since_ms + SUSPENSION_MS_MAX;
        match &existing.unlink {
            None => {}
            Some(_) if is_expired => self.publish_lifted(&existing),
            Some(_) => {
                self.schedule_suspension(account, &mut existing, SUSPENSION_NOTICE_INTERVAL_MS);
                self.publish_notice(&existing);
                all.insert(at, existing);
            }
        }
        self.put_suspensions(account, all)
    }

    /// Takes over suspensions that migrated here with their slot, and publishes them.
    pub(super) fn adopt_suspensions(&mut self, account: &AccountId, all: Vec<Suspension>) -> Result<(), ReadError> {
        for existing in &all {
            self.set_timer(existing.due_ms, Timer::Suspension(account.clone(), existing.session));
            self.publish_notice(existing);
        }
        self.put_suspensions(account, all)
    }

    /// Lifts this shard's notices for suspensions that migrated away. Gateways follow the destination shard from now
    /// on.
    pub(super) fn release_suspensions(&mut self, account: &AccountId) -> Result<(), ReadError> {
        for existing in self.suspensions(account)? {
            self.delete(Key::Timer(existing.due_ms, Timer::Suspension(account.clone(), existing.session)));
            self.publish_lifted(&existing);
        }
        self.put_suspensions(account, Vec::new())
    }

    fn schedule_suspension(&mut self, account: &AccountId, suspension: &mut Suspension, after_ms: u64) {
        suspension.due_ms = self.now() + after_ms;
        self.set_timer(suspension.due_ms, Timer::Suspension(account.clone(), suspension.session));
    }

    fn publish_notice(&mut self, suspension: &Suspension) {
        let Suspension { session, since_ms, .. } = *suspension;
        self.notices.push(SuspensionNotice { session, since_ms, until_ms: self.now() + SUSPENSION_NOTICE_TTL_MS });
    }

    fn publish_lifted(&mut self, suspension: &Suspension) {
        let Suspension { session, since_ms, .. } = *suspension;
        self.notices.push(SuspensionNotice { session, since_ms, until_ms: 0 });
    }

    fn suspensions(&self, account: &AccountId) -> Result<Vec<Suspension>, ReadError> {
        Ok(record!(Suspensions, self.get(&Key::Suspensions(account.clone()))?).unwrap_or_default())
    }

    /// Stores the account's suspensions and updates the count in `Shard::suspended_accounts`.
    fn put_suspensions(&mut self, account: &AccountId, all: Vec<Suspension>) -> Result<(), ReadError> {
        let key = Key::Suspensions(account.clone());
        match (self.get(&key)?.is_some(), all.is_empty()) {
            (false, false) => self.shard.suspended_accounts += 1,
            (true, true) => self.shard.suspended_accounts = self.shard.suspended_accounts.saturating_sub(1),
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
