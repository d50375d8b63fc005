//! A fresh login adds a companion, and ends nothing (I49, I50). A join has no stored reply: its device key identifies
//! it, for as long as the account remembers that key.

use kindred_core::account::join::Join;
use kindred_core::model::{Rejection, Role, Session};
use kindred_core::outcome::{Outcome, Reply};
use kindred_core::state_machine::command::Principal;

use super::access::require_later_login;
use super::lifetime::{require_lifetime, with_lifetime};
use super::permissions::require_past_quarantine;
use super::registration::{create, named_deletion};
use super::{Account, Model, Status, Step, hashes, require};

impl Model {
    pub(super) fn join(&mut self, step: &Step<'_>, join: &Join) -> Reply {
        require(step.invocation.principal == Principal::Key(join.device_key), Rejection::ProofInvalid)?;
        require_lifetime(join.session_lifetime_ms)?;
        // A copy, because a refused join must not leave a new account behind.
        let mut account = self.account(&join.account).clone();
        let mut new_claim = None;
        if account.status != Status::Live {
            let may_create = !join.needs_primary && join.home == step.shard.region;
            let claim = join.claim.filter(|_| may_create).ok_or(Rejection::AccountNotFound)?;
            named_deletion(&account, claim)?;
            new_claim = Some(claim);
        }
        if let Some(reply) = reply_to_known_key(&account, join) {
            return reply;
        }
        if let Some(claim) = new_claim {
            create(&mut account, step, claim, join.login)?;
            account.awaits_primary = true;
            account.never_had_primary = true;
        }
        require_admitted(&account, step, join)?;
        let session = account.new_session(step, Role::Companion, join.device_key, &join.device);
        let session = with_lifetime(Session { joined: true, ..session }, join.session_lifetime_ms);
        account.change_set(step, &step.cause(), Some(session.clone()), &[]);
        *self.account(&join.account) = account;
        Ok(Outcome::Session(Box::new(session)))
    }
}

fn reply_to_known_key(account: &Account, join: &Join) -> Option<Reply> {
    Some(match account.sessions.iter().find(|session| session.device_key == join.device_key) {
        Some(live) if live.role == Role::Companion => Ok(Outcome::Session(Box::new(live.clone()))),
        Some(primary) => Err(Rejection::DeviceKeyAlreadyLinked { session: primary.id }),
        None => account.reply_about_ended(*account.ended_keys.get(&hashes::ended_key(&account.id, &join.device_key))?),
    })
}

fn require_admitted(account: &Account, step: &Step<'_>, join: &Join) -> Result<(), Rejection> {
    let has_primary = account.sessions.iter().any(|session| session.role == Role::Primary);
    require(has_primary || !join.needs_primary, Rejection::AccountNotFound)?;
    require_later_login(step, join.login.age_ms, account.logins_revoked_wall_ms)?;
    account.require_unlocked()?;
    require_later_login(step, join.login.age_ms, account.signed_out_wall_ms)?;
    // A login alone protects an account without a phone.
    require(account.awaits_primary || account.never_had_primary || !join.needs_approval, Rejection::StepUpRequired)?;
    // An undated login may be that of a device which has lost its access. It passes if it is the owner's only way in.
    let is_revoked = account.logins_revoked_wall_ms > 0;
    let has_approver = account.sessions.iter().any(|it| require_past_quarantine(it, step.now()).is_ok());
    let is_doubted = match is_revoked {
        true => has_approver || !account.never_had_primary,
        false => has_approver && account.signed_out_wall_ms > 0,
    };
    require(!(join.is_login_undated && is_doubted), Rejection::StepUpRequired)?;
    let now = account.companion_count(None);
    let max = account.companion_limit;
    require(now < max, Rejection::CompanionLimitReached { now, max })?;
    join.companions_max.map_or(Ok(()), |max| require(now < max, Rejection::PolicyLimitReached { now, max }))
}
