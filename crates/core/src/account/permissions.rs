//! The permission table: action × target × actor. It is the only authorization that `apply` consults, and tests cover
//! every cell.
//!
//! The table also determines the [`EndReason`] of a sign-out; a caller can never choose it. An expiry has no caller,
//! and therefore no row.

use crate::model::{Account, EndReason, Rejection, Role, Session};
use crate::mutant;

/// Who performs an action, relative to its target. Each kind is a column of the permission table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ActorKind {
    /// The target session itself, quarantined or not.
    Itself,
    /// Another companion, in quarantine (I20).
    Quarantined,
    /// Another companion.
    Companion,
    Primary,
    Operator,
    /// A device key that has no session.
    Key,
    Cluster,
}

impl ActorKind {
    /// Every column, in order.
    pub const ALL: [Self; 7] =
        [Self::Itself, Self::Quarantined, Self::Companion, Self::Primary, Self::Operator, Self::Key, Self::Cluster];
}

/// An operation on an account or session that the permission table allows or refuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    Unlink,
    LinkReplacing,
    UnlinkOthers,
    Revoke,
    ReplacePrimary,
    Delete,
    Link,
    SetLimit,
    Lock,
    Pin,
    RotateDeviceKey,
    /// Scan, Approve, Deny: steps of a ticket by a session of the account.
    Decide,
    /// Register, Open, Cancel: by a device key alone.
    Begin,
    /// Imports an account.
    Install,
    /// Warns about idle sessions or ends them.
    Sweep,
    /// Records a device's gateway connection. Ends no session (I21).
    Connect,
    /// Rotates or retires a region key. Ends no session: devices renew tokens and reopen tickets.
    RotateKeys,
    /// Drains or decommissions nodes, or changes shard placement.
    PlaceNodes,
    /// Migrates an account to another region. Ends no session.
    MoveHome,
    /// Denies a session from another region while the home region is unreachable. Ends no session (I23).
    Suspend,
    /// Starts or completes an account recovery, by the new primary's key (I27).
    RecoverAccount,
    ObjectToRecovery,
    /// Begins, skips or fails a history handoff. Ends no session (I12).
    Handoff,
    /// Ends the primary, and optionally all companions.
    SignOutPrimary,
    /// Ends the waiting period of an account recovery.
    ApproveRecovery,
    /// Voids earlier logins, and optionally ends all companions.
    RevokeAccess,
    /// Adds a companion, by its key and a login. Ends no session (I49).
    Join,
    SetName,
    /// The cluster's own commands.
    Bookkeeping,
}

impl Action {
    pub const ALL: [Self; 29] = [
        Self::Unlink,
        Self::LinkReplacing,
        Self::UnlinkOthers,
        Self::Revoke,
        Self::ReplacePrimary,
        Self::Delete,
        Self::Link,
        Self::SetLimit,
        Self::Lock,
        Self::Pin,
        Self::RotateDeviceKey,
        Self::Decide,
        Self::Begin,
        Self::Install,
        Self::Sweep,
        Self::Connect,
        Self::RotateKeys,
        Self::PlaceNodes,
        Self::MoveHome,
        Self::Suspend,
        Self::RecoverAccount,
        Self::ObjectToRecovery,
        Self::Handoff,
        Self::SignOutPrimary,
        Self::ApproveRecovery,
        Self::RevokeAccess,
        Self::Join,
        Self::SetName,
        Self::Bookkeeping,
    ];
}

/// What an action applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    /// The account, ticket or shard as a whole.
    Whole,
    Primary,
    Companion,
    Pinned,
}

impl Target {
    pub const ALL: [Self; 4] = [Self::Whole, Self::Primary, Self::Companion, Self::Pinned];

    /// Classifies a session; `None` is the whole account.
    pub fn of(session: Option<&Session>) -> Self {
        mutant! { if session.is_some_and(crate::mutants::pin_ignored) { return Self::Companion } }
        match session {
            None => Self::Whole,
            Some(Session { role: Role::Primary, .. }) => Self::Primary,
            Some(Session { pinned: true, .. }) => Self::Pinned,
            Some(_) => Self::Companion,
        }
    }
}

/// One cell of the permission table: whether an action is allowed, and its effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// Allowed; ends no session.
    Allow,
    /// Allowed; ends the target with this reason.
    Ends(EndReason),
    /// The action is allowed, but leaves this session untouched.
    Skip,
    /// Rejected with CALLER_NOT_ALLOWED.
    Deny,
    /// Rejected with QUARANTINED_ACTOR.
    Quarantine,
    /// Rejected with SESSION_PINNED.
    IsPinned,
    /// PROOF_INVALID: no session of the account signed the request.
    NoProof,
}

/// Rows of action, target and one cell per [`ActorKind::ALL`]. An action without a row is denied.
#[rustfmt::skip]
pub const TABLE: &[(Action, Target, [Rule; 7])] = {
    use {Action as A, EndReason as E, Rule::*, Target as T};
    const LOGOUT: Rule = Ends(E::SelfLogout);
    const SIBLING: Rule = Ends(E::UserUnlinkedFromSibling);
    const PRIMARY: Rule = Ends(E::UserUnlinkedFromPrimary);
    const ADMIN: Rule = Ends(E::AdminRevoked);
    const REPLACED: Rule = Ends(E::ReplacedByLink);
    const OTHERS: Rule = Ends(E::LogoutOthers);
    const HANDOVER: Rule = Ends(E::PrimaryReplaced);
    const DELETED: Rule = Ends(E::AccountDeleted);
    const STOLEN: Rule = Ends(E::CredentialCompromised);
    const IDLE: Rule = Ends(E::CompanionIdle);
    &[
        //                                  itself    quarantined companion primary   operator  key      cluster
        (A::Unlink,          T::Primary,   [Deny,     Deny,       Deny,     Deny,     ADMIN,    NoProof, NoProof]),
        (A::Unlink,          T::Companion, [LOGOUT,   Quarantine, SIBLING,  PRIMARY,  ADMIN,    NoProof, NoProof]),
        (A::Unlink,          T::Pinned,    [LOGOUT,   Quarantine, IsPinned, PRIMARY,  ADMIN,    NoProof, NoProof]),
        // The actor is the approver. Operators cannot approve.
        (A::LinkReplacing,   T::Primary,   [Deny,     Deny,       Deny,     Deny,     Deny,     Deny,    Deny]),
        (A::LinkReplacing,   T::Companion, [REPLACED, Quarantine, REPLACED, REPLACED, Deny,     Deny,    Deny]),
        (A::LinkReplacing,   T::Pinned,    [REPLACED, Quarantine, IsPinned, REPLACED, Deny,     Deny,    Deny]),
        // The Whole row permits the action; the others say who ends. The kept session and the primary never do.
        (A::UnlinkOthers,    T::Whole,     [Deny,     Quarantine, Allow,    Allow,    Allow,    NoProof, NoProof]),
        (A::UnlinkOthers,    T::Primary,   [Skip,     Deny,       Skip,     Skip,     Skip,     NoProof, NoProof]),
        (A::UnlinkOthers,    T::Companion, [Skip,     Deny,       OTHERS,   OTHERS,   OTHERS,   NoProof, NoProof]),
        (A::UnlinkOthers,    T::Pinned,    [Skip,     Deny,       Skip,     OTHERS,   OTHERS,   NoProof, NoProof]),
        (A::Revoke,          T::Primary,   [Deny,     Deny,       Deny,     Deny,     STOLEN,   NoProof, NoProof]),
        (A::Revoke,          T::Companion, [Deny,     Deny,       Deny,     Deny,     STOLEN,   NoProof, NoProof]),
        (A::Revoke,          T::Pinned,    [Deny,     Deny,       Deny,     Deny,     STOLEN,   NoProof, NoProof]),
        // The Whole row permits the action; the others give the reason for sessions that end.
        (A::ReplacePrimary,  T::Whole,     [Deny,     Deny,       Deny,     Allow,    Allow,    NoProof, NoProof]),
        (A::ReplacePrimary,  T::Primary,   [HANDOVER, Deny,       Deny,     Deny,     HANDOVER, NoProof, NoProof]),
        (A::ReplacePrimary,  T::Companion, [Deny,     Deny,       Deny,     HANDOVER, HANDOVER, NoProof, NoProof]),
        (A::ReplacePrimary,  T::Pinned,    [Deny,     Deny,       Deny,     HANDOVER, HANDOVER, NoProof, NoProof]),
        (A::Delete,          T::Whole,     [Deny,     Deny,       Deny,     Allow,    Allow,    NoProof, NoProof]),
        (A::Delete,          T::Primary,   [DELETED,  Deny,       Deny,     Deny,     DELETED,  NoProof, NoProof]),
        (A::Delete,          T::Companion, [Deny,     Deny,       Deny,     DELETED,  DELETED,  NoProof, NoProof]),
        (A::Delete,          T::Pinned,    [Deny,     Deny,       Deny,     DELETED,  DELETED,  NoProof, NoProof]),
        (A::SignOutPrimary,  T::Whole,     [Deny,     Deny,       Deny,     Allow,    Allow,    NoProof, NoProof]),
        (A::SignOutPrimary,  T::Primary,   [LOGOUT,   Deny,       Deny,     Deny,     ADMIN,    NoProof, NoProof]),
        (A::SignOutPrimary,  T::Companion, [Deny,     Deny,       Deny,     OTHERS,   ADMIN,    NoProof, NoProof]),
        (A::SignOutPrimary,  T::Pinned,    [Deny,     Deny,       Deny,     OTHERS,   ADMIN,    NoProof, NoProof]),
        (A::RevokeAccess,    T::Whole,     [Deny,     Deny,       Deny,     Deny,     Allow,    NoProof, NoProof]),
        (A::RevokeAccess,    T::Companion, [Deny,     Deny,       Deny,     Deny,     ADMIN,    NoProof, NoProof]),
        (A::RevokeAccess,    T::Pinned,    [Deny,     Deny,       Deny,     Deny,     ADMIN,    NoProof, NoProof]),
        (A::Link,            T::Whole,     [Deny,     Quarantine, Allow,    Allow,    Deny,     Deny,    Deny]),
        (A::SetLimit,        T::Whole,     [Deny,     Deny,       Deny,     Allow,    Allow,    NoProof, NoProof]),
        (A::Lock,            T::Whole,     [Deny,     Deny,       Deny,     Deny,     Allow,    NoProof, NoProof]),
        // Only companions can be pinned: no companion can end the primary anyway.
        (A::Pin,             T::Primary,   [Deny,     Deny,       Deny,     Deny,     Deny,     NoProof, NoProof]),
        (A::Pin,             T::Companion, [Deny,     Deny,       Deny,     Allow,    Allow,    NoProof, NoProof]),
        (A::Pin,             T::Pinned,    [Deny,     Deny,       Deny,     Allow,    Allow,    NoProof, NoProof]),
        (A::RotateDeviceKey, T::Primary,   [Allow,    Deny,       Deny,     Deny,     Deny,     NoProof, NoProof]),
        (A::RotateDeviceKey, T::Companion, [Allow,    Deny,       Deny,     Deny,     Deny,     NoProof, NoProof]),
        (A::RotateDeviceKey, T::Pinned,    [Allow,    Deny,       Deny,     Deny,     Deny,     NoProof, NoProof]),
        (A::Decide,          T::Whole,     [Deny,     Allow,      Allow,    Allow,    Deny,     NoProof, NoProof]),
        (A::Begin,           T::Whole,     [Deny,     NoProof,    NoProof,  NoProof,  Deny,     Allow,   NoProof]),
        (A::Join,            T::Whole,     [Deny,     NoProof,    NoProof,  NoProof,  Deny,     Allow,   NoProof]),
        (A::SetName,         T::Whole,     [Deny,     Deny,       Deny,     Deny,     Allow,    NoProof, NoProof]),
        (A::Install,         T::Whole,     [Deny,     Deny,       Deny,     Deny,     Allow,    Deny,    Deny]),
        // Idle expiry never ends the primary or a pinned session.
        (A::Sweep,           T::Whole,     [Deny,     Deny,       Deny,     Deny,     Allow,    Deny,    Deny]),
        (A::Sweep,           T::Primary,   [Deny,     Deny,       Deny,     Deny,     Skip,     Deny,    Deny]),
        (A::Sweep,           T::Companion, [Deny,     Deny,       Deny,     Deny,     IDLE,     Deny,    Deny]),
        (A::Sweep,           T::Pinned,    [Deny,     Deny,       Deny,     Deny,     Skip,     Deny,    Deny]),
        // Authenticated by the session's own token.
        (A::Connect,         T::Primary,   [Allow,    Deny,       Deny,     Deny,     Deny,     Deny,    Deny]),
        (A::Connect,         T::Companion, [Allow,    Deny,       Deny,     Deny,     Deny,     Deny,    Deny]),
        (A::Connect,         T::Pinned,    [Allow,    Deny,       Deny,     Deny,     Deny,     Deny,    Deny]),
        (A::RotateKeys,      T::Whole,     [Deny,     Deny,       Deny,     Deny,     Allow,    Deny,    Deny]),
        (A::PlaceNodes,      T::Whole,     [Deny,     Deny,       Deny,     Deny,     Allow,    Deny,    Deny]),
        (A::MoveHome,        T::Whole,     [Deny,     Deny,       Deny,     Deny,     Allow,    NoProof, NoProof]),
        // Checked against the last known account state (`suspend_command`). The home region checks the
        // Unlink.
        (A::Suspend,         T::Companion, [Deny,     Deny,       Deny,     Allow,    Deny,     NoProof, NoProof]),
        (A::Suspend,         T::Pinned,    [Deny,     Deny,       Deny,     Allow,    Deny,     NoProof, NoProof]),
        // The key ends sessions only after the waiting period. Any session may object, even in quarantine.
        (A::RecoverAccount,  T::Whole,     [Deny,     NoProof,    NoProof,  NoProof,  Deny,     Allow,   NoProof]),
        (A::RecoverAccount,  T::Primary,   [Deny,     Deny,       Deny,     Deny,     Deny,     HANDOVER, Deny]),
        (A::RecoverAccount,  T::Companion, [Deny,     Deny,       Deny,     Deny,     Deny,     HANDOVER, Deny]),
        (A::RecoverAccount,  T::Pinned,    [Deny,     Deny,       Deny,     Deny,     Deny,     HANDOVER, Deny]),
        (A::ObjectToRecovery, T::Whole,    [Deny,     Allow,      Allow,    Allow,    Allow,    NoProof, NoProof]),
        (A::ApproveRecovery, T::Whole,     [Deny,     Deny,       Deny,     Allow,    Allow,    NoProof, NoProof]),
        // Only the handoff's source or companion may end it.
        (A::Handoff,         T::Whole,     [Deny,     Allow,      Allow,    Allow,    Deny,     NoProof, NoProof]),
        (A::Bookkeeping,     T::Whole,     [Deny,     Deny,       Deny,     Deny,     Deny,     Deny,    Allow]),
    ]
};

/// Looks up a cell; [`Rule::Deny`] if there is no row.
pub fn rule(action: Action, target: Target, kind: ActorKind) -> Rule {
    let column = ActorKind::ALL.iter().position(|w| *w == kind);
    let row = TABLE.iter().find(|(a, t, _)| (*a, *t) == (action, target));
    row.zip(column).map_or(Rule::Deny, |((_, _, cells), column)| cells[column])
}

/// Whether the action is permitted on a locked account: for operators, for a session ending itself, and for ticket
/// steps, which the account's shard does not decide (the link itself is refused).
pub fn is_allowed_while_locked(action: Action, kind: ActorKind) -> bool {
    matches!(kind, ActorKind::Operator | ActorKind::Cluster)
        || (kind == ActorKind::Key && !matches!(action, Action::RecoverAccount | Action::Join))
        || matches!((action, kind), (Action::Unlink | Action::SignOutPrimary, ActorKind::Itself))
        || matches!(action, Action::Decide | Action::Begin | Action::Bookkeeping)
}

/// Whether an operator may perform the action on any target. If not, `authenticate` rejects it early.
pub fn is_for_operators(action: Action) -> bool {
    Target::ALL.iter().any(|target| matches!(rule(action, *target, ActorKind::Operator), Rule::Allow | Rule::Ends(_)))
}

/// What a permitted action does to its target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    Allow,
    Ends(EndReason),
    /// The action skips the target.
    Skip,
}

/// Checks an action against the table. `actor` is a live session, or `None` for an operator. `target` is a live
/// session, or `None` for the whole account.
pub fn authorize(
    account: &Account,
    action: Action,
    actor: Option<&Session>,
    target: Option<&Session>,
    now_ms: u64,
) -> Result<Permission, Rejection> {
    let kind = actor_kind(actor, target, now_ms);
    mutant!(let kind = crate::mutants::quarantine_ignored(action, kind));
    authorize_kind(account, action, kind, actor, target)
}

/// Like [`authorize`], for a device key that has no session.
pub fn authorize_key(account: &Account, action: Action, target: Option<&Session>) -> Result<Permission, Rejection> {
    authorize_kind(account, action, ActorKind::Key, None, target)
}

fn authorize_kind(
    account: &Account,
    action: Action,
    kind: ActorKind,
    actor: Option<&Session>,
    target: Option<&Session>,
) -> Result<Permission, Rejection> {
    let permission = match rule(action, Target::of(target), kind) {
        Rule::Allow => Permission::Allow,
        Rule::Ends(reason) => Permission::Ends(reason),
        Rule::Skip => Permission::Skip,
        Rule::Deny => return Err(Rejection::CallerNotAllowed),
        Rule::Quarantine => {
            let until_ms = actor.map_or(0, |session| session.quarantine_until_ms);
            return Err(Rejection::QuarantinedActor { until_ms });
        }
        Rule::IsPinned => {
            return Err(target.map_or(Rejection::CallerNotAllowed, |s| Rejection::SessionPinned { session: s.id }));
        }
        Rule::NoProof => return Err(Rejection::ProofInvalid),
    };
    if account.locked_at_ms.is_some() && !is_allowed_while_locked(action, kind) {
        return Err(Rejection::AccountLocked);
    }
    Ok(permission)
}

fn actor_kind(actor: Option<&Session>, target: Option<&Session>, now_ms: u64) -> ActorKind {
    match actor {
        None => ActorKind::Operator,
        Some(actor) if target.is_some_and(|target| target.id == actor.id) => ActorKind::Itself,
        Some(Session { role: Role::Primary, .. }) => ActorKind::Primary,
        Some(actor) if now_ms < actor.quarantine_until_ms => ActorKind::Quarantined,
        Some(_) => ActorKind::Companion,
    }
}
