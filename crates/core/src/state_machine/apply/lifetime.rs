//! Ends sessions whose [lifetime](crate::account::lifetime) has passed.

use super::{Origin, Tx};
use crate::id::{AccountId, RequestId, SessionId};
use crate::limits::TICK_INTERVAL_MS;
use crate::model::{Account, Actor, EndReason, Session, SetChange};
use crate::mutant;
use crate::state::{Key, ReadError, Record, Timer};

impl Tx<'_> {
    pub(super) fn update_expiry_timers(&mut self, account: &AccountId, change: &SetChange) {
        for timer in self.expiry_timers(account, &change.added) {
            self.put(timer, Record::Timer);
        }
        for timer in self.expiry_timers(account, change.ended.iter().map(|tombstone| &tombstone.session)) {
            self.delete(timer);
        }
    }

    /// For an account that arrives from another shard or cluster.
    pub(super) fn set_expiry_timers(&mut self, account: &Account) {
        mutant! { if crate::mutants::moved_session_never_expires() { return } }
        for timer in self.expiry_timers(&account.id, account.live_sessions()) {
            self.put(timer, Record::Timer);
        }
    }

    /// For an account that has left this shard.
    pub(super) fn delete_expiry_timers(&mut self, account: &Account) {
        for timer in self.expiry_timers(&account.id, account.live_sessions()) {
            self.delete(timer);
        }
    }

    /// A session with a lifetime has a timer on each clock.
    fn expiry_timers<'s>(&self, account: &AccountId, sessions: impl IntoIterator<Item = &'s Session>) -> Vec<Key> {
        let has_wall_timers = self.has_removal_rules;
        mutant!(let has_wall_timers = has_wall_timers && !crate::mutants::outage_extends_lifetime());
        let timers = sessions.into_iter().filter(|session| session.expires_at_ms > 0).flat_map(|session| {
            let due = [Some(session.expires_at_ms), session.expires_wall_ms().filter(|_| has_wall_timers)];
            due.into_iter()
                .flatten()
                .map(|due_ms| Key::Timer(due_ms, Timer::SessionExpiry(account.clone(), session.id)))
        });
        timers.collect()
    }

    pub(super) fn time_left_ms(&self, session: &Session) -> Option<u64> {
        session.time_left_ms(self.now(), self.steady_wall_ms)
    }

    /// Neither a lock nor a pin prevents an expiry.
    pub(super) fn on_session_expiry(&mut self, id: &AccountId, session: &SessionId) -> Result<(), ReadError> {
        mutant! { if crate::mutants::session_never_expires() { return Ok(()) } }
        let Some(before) = self.shared_account(id)? else { return Ok(()) };
        // An account that has migrated back may have a later deadline, with a timer of its own.
        let Some(due) = before.session(session).filter(|it| self.time_left_ms(it) == Some(0)) else {
            return Ok(());
        };
        if !self.is_writable(&before) {
            // After the migration, the account is either writable or gone.
            self.set_timer(self.now() + TICK_INTERVAL_MS, Timer::SessionExpiry(id.clone(), *session));
            return Ok(());
        }
        let origin = Origin { request: RequestId(session.0), policy_version: due.policy_version };
        let ended =
            self.new_tombstone(&before, due.clone(), EndReason::SessionExpired, Actor::Session(*session), origin);
        let mut account = Account::clone(&before);
        account.sessions.retain(|live| live.id != *session);
        self.commit_set(&before, account, Vec::new(), vec![ended], origin.request);
        Ok(())
    }
}
