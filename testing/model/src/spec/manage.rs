//! Commands that change an account or one session's record, but never the session set.

use kindred_core::account::event_log::EventKind;
use kindred_core::id::{AccountId, PublicKey, SessionId};
use kindred_core::model::{Actor, AuditKind, Connection, Rejection, Role, Session};
use kindred_core::outcome::{Outcome, Reply};
use kindred_core::state_machine::command::Principal;

use super::account::seen_now;
use super::permissions::Caller;
use super::repair::incarnation_base;
use super::time::DAY_MS;
use super::{Account, Model, Step, require};

impl Account {
    /// A lower limit ends no session (I8).
    pub(super) fn set_limit(&mut self, step: &Step<'_>, limit: u32) -> Reply {
        self.require_owner(&self.caller(&step.invocation.principal)?)?;
        require((1..=64).contains(&limit), Rejection::InvalidRequest("limit"))?;
        if std::mem::replace(&mut self.companion_limit, limit) != limit {
            self.audit(step, step.actor(), AuditKind::Limit, None, limit.into());
        }
        Ok(Outcome::Done)
    }

    /// Locking and unlocking both void earlier proofs and approvals.
    pub(super) fn lock(&mut self, step: &Step<'_>, locked: bool) -> Reply {
        require(matches!(self.caller(&step.invocation.principal)?, Caller::Operator), Rejection::CallerNotAllowed)?;
        if self.locked_at_ms.is_some() != locked {
            self.locked_at_ms = locked.then_some(step.now());
            self.auth_epoch += 1;
            self.audit(step, step.actor(), if locked { AuditKind::Locked } else { AuditKind::Unlocked }, None, 0);
            if step.has_lock_events {
                let event = if locked { EventKind::AccountLocked } else { EventKind::AccountUnlocked };
                self.announce(step, 0, event(step.actor()));
            }
            self.cancel_recovery(step);
        }
        Ok(Outcome::Locked { locked, auth_epoch: self.auth_epoch, set_version: self.set_version })
    }

    pub(super) fn pin(&mut self, step: &Step<'_>, id: SessionId, pinned: bool) -> Reply {
        let caller = self.caller(&step.invocation.principal)?;
        let mut session = self.live_session(id).ok_or(Rejection::SessionUnknown)?.clone();
        require(session.role == Role::Companion, Rejection::CallerNotAllowed)?;
        self.require_owner(&caller)?;
        if session.pinned != pinned {
            session = self.edit(id, |session| session.pinned = pinned)?;
            self.audit(step, step.actor(), if pinned { AuditKind::Pinned } else { AuditKind::Unpinned }, Some(id), 0);
        }
        Ok(Outcome::Changed { session: Box::new(session), set_version: self.set_version })
    }

    /// A session can change only its own key.
    pub(super) fn rotate_key(&mut self, step: &Step<'_>, id: SessionId, key: PublicKey) -> Reply {
        let caller = self.caller(&step.invocation.principal)?;
        self.live_session(id).ok_or(Rejection::SessionUnknown)?;
        require(matches!(&caller, Caller::Device(device) if device.id == id), Rejection::CallerNotAllowed)?;
        self.require_unlocked()?;
        self.require_unused(key, None)?;
        Ok(Outcome::Changed { session: Box::new(self.set_key(step, id, key, 1)?), set_version: self.set_version })
    }

    /// The key is the result of this many rotations.
    pub(super) fn set_key(
        &mut self,
        step: &Step<'_>,
        id: SessionId,
        key: PublicKey,
        rotations: u64,
    ) -> Result<Session, Rejection> {
        let session = self.edit(id, |it| (it.device_key, it.key_generation) = (key, it.key_generation + rotations))?;
        let actor = Actor::Session(id);
        self.audit(step, actor, AuditKind::KeyRotated, Some(id), session.key_generation);
        Ok(session)
    }
}

impl Model {
    /// No device can name its account, and a name cannot break or reorder the text around it (I53).
    pub(super) fn set_name(&mut self, step: &Step<'_>, id: &AccountId, name: &str) -> Reply {
        let account = self.live(id)?;
        require(matches!(account.caller(&step.invocation.principal)?, Caller::Operator), Rejection::CallerNotAllowed)?;
        let is_unsafe = |it: char| it.is_control() || matches!(it, '\u{2028}'..='\u{202E}' | '\u{2066}'..='\u{2069}');
        require(name.len() <= 256 && !name.contains(is_unsafe), Rejection::InvalidRequest("account_name"))?;
        account.name = name.into();
        Ok(Outcome::Done)
    }

    /// A new connection replaces the session's current one, which cannot then be resumed (I21). `continues` is 0 for a
    /// new connection.
    pub(super) fn connect(
        &mut self,
        step: &Step<'_>,
        account: &AccountId,
        id: SessionId,
        gateway: &str,
        continues: u64,
    ) -> Reply {
        require(step.invocation.principal == Principal::Token(id), Rejection::ProofInvalid)?;
        let account = self.live(account)?;
        let Some(session) = account.live_session(id) else { return account.reply_about_ended(id) };
        account.require_unlocked()?;
        let mut latest = incarnation_base(step.log_index);
        if let Some(current) = &session.connection {
            // The reply that named the current connection may have been lost, and a disaster recovery may have lost
            // later connections.
            let was_lost = continues > current.number && current.number < latest;
            let may_resume = [0, current.number, current.continues].contains(&continues) || was_lost;
            require(may_resume, Rejection::ConnectionReplaced(Box::new(current.clone())))?;
            latest = latest.max(current.number);
        }
        let connection =
            Connection { number: latest + 1, continues, gateway: gateway.into(), since_wall_ms: step.wall_ms };
        Ok(Outcome::Session(Box::new(account.edit(id, |session| session.connection = Some(connection))?)))
    }

    /// A session's activity is recorded once a day, and at once if its owner has been warned about it.
    pub(super) fn touch(&mut self, step: &mut Step<'_>, seen: &[(AccountId, SessionId)]) -> Reply {
        step.shard.clock.last_activity_ms = step.now();
        for (account, id) in seen {
            let Some(account) = self.writable(step, account) else { continue };
            let Some(last) = account.live_session(*id).map(|session| session.activity) else { continue };
            if last.warnings > 0 || step.shard.clock.idle_ms >= last.seen_ms + DAY_MS {
                account.edit(*id, |session| session.activity = seen_now(step))?;
            }
        }
        Ok(Outcome::Done)
    }
}
