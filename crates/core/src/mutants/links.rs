//! Bugs in linking a device, and in the account's decision on a ticket.

use crate::id::SessionId;
use crate::model::{Account, Actor, Approval, Device, EndReason, Role, SharedSession, TicketOutcome, Tombstone};
use crate::mutants;
use crate::state_machine::apply::ticket::check_policy_limit;
use crate::state_machine::apply::{Origin, Tx};

/// A repeated link finds neither its outcome nor its session, and adds a second session.
pub(crate) fn link_twice() -> bool {
    mutants::is("link-twice")
}

/// A cancellation or an expiry overwrites the outcome of a ticket that is already decided.
pub(crate) fn decide_ignores_outcome() -> bool {
    mutants::is("decide-overwrites-link") || mutants::is("sweep-unchecked")
}

/// The account does not record its decision on a ticket.
pub(crate) fn skips_outcome(outcome: &TicketOutcome) -> bool {
    match outcome {
        TicketOutcome::Linked(_) => mutants::is("link-outcome-lost"),
        TicketOutcome::Cancelled | TicketOutcome::Expired => mutants::is("ghost-link"),
        TicketOutcome::Refused(_) => false,
    }
}

/// An approval from before a lockout is accepted.
pub(crate) fn link_ignores_epoch() -> bool {
    mutants::is("link-ignores-epoch")
}

/// An approval is accepted for a device key that it does not name.
pub(crate) fn approval_key_unchecked() -> bool {
    mutants::is("approval-key-unchecked")
}

/// A link at the account's limit evicts the oldest companion instead of being refused. `companions` is their number.
pub(crate) fn limit_evicts_oldest(
    account: &Account,
    victim: Option<(SessionId, EndReason)>,
    companions: u32,
) -> Option<(SessionId, EndReason)> {
    let evicts = mutants::is("limit-evicts-oldest") && companions == account.companion_limit && victim.is_none();
    oldest_companion(account).filter(|_| evicts)
}

/// A link at its policy's limit evicts the oldest companion instead of being refused.
pub(crate) fn policy_limit_evicts(account: &Account, max: Option<u32>) -> Option<(SessionId, EndReason)> {
    let evicts = mutants::is("policy-limit-evicts") && check_policy_limit(account, None, max).is_err();
    oldest_companion(account).filter(|_| evicts)
}

fn oldest_companion(account: &Account) -> Option<(SessionId, EndReason)> {
    let oldest = account.sessions.iter().find(|session| session.role == Role::Companion)?;
    Some((oldest.id, EndReason::ReplacedByLink))
}

/// A link ends every companion on the new device's platform. Returns their tombstones.
pub(crate) fn relink_ends_platform(
    tx: &Tx<'_>,
    account: &mut Account,
    device: &Device,
    approval: &Approval,
    origin: Origin,
) -> Vec<Tombstone> {
    if !mutants::is("relink-ends-platform") {
        return Vec::new();
    }
    let is_same = |it: &SharedSession| it.role == Role::Companion && it.device.platform == device.platform;
    let (gone, kept) = std::mem::take(&mut account.sessions).into_iter().partition::<Vec<_>, _>(is_same);
    account.sessions = kept;
    let by = || Actor::Session(approval.approver);
    gone.into_iter().map(|it| tx.new_tombstone(account, it, EndReason::ReplacedByLink, by(), origin)).collect()
}
