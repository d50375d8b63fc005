//! Bugs in joining an account by a login.

use crate::model::{Account, Actor, EndReason, Role};
use crate::mutants;
use crate::state_machine::apply::Tx;
use crate::state_machine::command::Invocation;

/// A join at the account's limit evicts the oldest companion instead of being refused. Returns the account after that.
pub(crate) fn join_evicts_oldest(tx: &mut Tx<'_>, invocation: &Invocation, before: Account) -> Account {
    let companions = before.sessions.iter().filter(|it| it.role == Role::Companion).count();
    let evicts = mutants::is("join-evicts-oldest") && u32::try_from(companions) == Ok(before.companion_limit);
    let Some(oldest) = before.sessions.iter().position(|it| evicts && it.role == Role::Companion) else {
        return before;
    };
    let mut account = before.clone();
    let session = account.sessions.remove(oldest);
    let actor = Actor::Session(session.id);
    let tombstone = tx.new_tombstone(&account, session, EndReason::ReplacedByLink, actor, invocation);
    Account::clone(&tx.commit_set(&before, account, Vec::new(), vec![tombstone], invocation.request))
}

/// A device that joins has no quarantine.
pub(crate) fn join_skips_quarantine(until_ms: u64) -> u64 {
    if mutants::is("join-skips-quarantine") { 0 } else { until_ms }
}

/// A device joins although the operator requires a sibling's approval.
pub(crate) fn join_skips_approval() -> bool {
    mutants::is("join-skips-approval")
}

/// A login from before the account's latest sign-out can join.
pub(crate) fn old_login_rejoins() -> bool {
    mutants::is("old-login-rejoins")
}

/// A key whose session has ended gets another by repeating its join.
pub(crate) fn ended_key_rejoins() -> bool {
    mutants::is("ended-key-rejoins")
}
