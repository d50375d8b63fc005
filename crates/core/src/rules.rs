//! The permission table: action × target × actor. It is the only authorization that `apply` consults, and tests cover
//! every cell.
//!
//! The table also determines the [`EndReason`] of a sign-out; a caller can never choose it.

use crate::command::Command;
use crate::model::{Account, EndReason, Rejection, Role, Session};
use crate::region_keys::KeyStep;
use crate::registry::RegistryStep;

/// The actor, relative to the target. One table column each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Who {
    /// The target session itself, quarantined or not.
    Itself,
    /// Another companion, in quarantine (I20).
    Young,
    /// Another companion.
    Companion,
    Primary,
    Operator,
    /// A device key that has no session.
    Key,
    Cluster,
}

impl Who {
    /// Every column, in order.
    pub const ALL: [Self; 7] =
        [Self::Itself, Self::Young, Self::Companion, Self::Primary, Self::Operator, Self::Key, Self::Cluster];
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "named after the commands")]
pub enum Act {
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
    TurnKeys,
    /// Drains or decommissions nodes, or changes shard placement.
    PlaceNodes,
    /// Migrates an account to another region. Ends no session.
    MoveHome,
    /// Denies a session from another region while the home region is unreachable. Ends no session (I23).
    Suspend,
    /// The cluster's own commands.
    Bookkeeping,
}

impl Act {
    pub const ALL: [Self; 21] = [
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
        Self::TurnKeys,
        Self::PlaceNodes,
        Self::MoveHome,
        Self::Suspend,
        Self::Bookkeeping,
    ];

    /// The action of a command. The Link command is bookkeeping; [`Action::Link`] is checked against its approver.
    pub fn of(command: &Command) -> Self {
        match command {
            Command::Unlink { .. } => Self::Unlink,
            Command::UnlinkOthers { .. } => Self::UnlinkOthers,
            Command::Revoke { .. } => Self::Revoke,
            Command::ReplacePrimary { .. } => Self::ReplacePrimary,
            Command::Delete { .. } => Self::Delete,
            Command::SetLimit { .. } => Self::SetLimit,
            Command::Lock { .. } => Self::Lock,
            Command::Pin { .. } => Self::Pin,
            Command::RotateDeviceKey { .. } => Self::RotateDeviceKey,
            Command::Scan { .. } | Command::ScanCode { .. } | Command::Approve { .. } | Command::Deny { .. } => {
                Self::Decide
            }
            Command::Register { .. } | Command::Open { .. } | Command::Cancel { .. } => Self::Begin,
            Command::Install { .. } => Self::Install,
            Command::Sweep { .. } => Self::Sweep,
            Command::Connect { .. } => Self::Connect,
            Command::Suspend { .. } => Self::Suspend,
            Command::RegionKeys(KeyStep::Rotate { .. } | KeyStep::Retire(_)) => Self::TurnKeys,
            Command::RegionKeys(KeyStep::Publish { .. } | KeyStep::Turn) => Self::Bookkeeping,
            Command::Registry(RegistryStep::Announce { .. } | RegistryStep::Close { .. }) => Self::Bookkeeping,
            Command::Registry(_) => Self::PlaceNodes,
            Command::MoveHome { .. } => Self::MoveHome,
            Command::Claim { .. }
            | Command::ConfirmClaim { .. }
            | Command::MarkDeleted { .. }
            | Command::Expire { .. }
            | Command::Settle { .. }
            | Command::Link { .. }
            | Command::DecideTicket { .. }
            | Command::Tick
            | Command::AckEffects { .. }
            | Command::AttachCode { .. }
            | Command::HoldCode { .. }
            | Command::DetachCode { .. }
            | Command::Recall(_)
            | Command::Touch { .. }
            | Command::Move(_)
            | Command::Transfer(_)
            | Command::Lift { .. } => Self::Bookkeeping,
        }
    }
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
        match session {
            None => Self::Whole,
            Some(Session { role: Role::Primary, .. }) => Self::Primary,
            Some(Session { pinned: true, .. }) => Self::Pinned,
            Some(_) => Self::Companion,
        }
    }
}

/// One cell of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// Allowed; ends no session.
    May,
    /// Allowed; ends the target with this reason.
    Ends(EndReason),
    /// Allowed; skips this session.
    Spared,
    /// CALLER_NOT_ALLOWED.
    No,
    /// QUARANTINED_ACTOR.
    TooYoung,
    /// SESSION_PINNED.
    IsPinned,
    /// PROOF_INVALID: no session of the account signed the request.
    Unproved,
}

/// Rows of action, target and one cell per [`ActorKind::ALL`]. An action without a row is denied.
#[rustfmt::skip]
pub const TABLE: &[(Act, Target, [Rule; 7])] = {
    use {Act as A, EndReason as E, Rule::*, Target as T};
    const SIBLING: Rule = Ends(E::UserUnlinkedFromSibling);
    const PHONE: Rule = Ends(E::UserUnlinkedFromPrimary);
    const ADMIN: Rule = Ends(E::AdminRevoked);
    const REPLACED: Rule = Ends(E::ReplacedByLink);
    const OTHERS: Rule = Ends(E::LogoutOthers);
    const PHONE_REPLACED: Rule = Ends(E::PrimaryReplaced);
    const DELETED: Rule = Ends(E::AccountDeleted);
    const STOLEN: Rule = Ends(E::CredentialCompromised);
    const IDLE: Rule = Ends(E::CompanionIdle);
    &[
        // itself               quarantined companion primary         operator        key       cluster
        (A::Unlink,          T::Primary,   [No,                  No,       No,        No,             ADMIN,          Unproved, Unproved]),
        (A::Unlink,          T::Companion, [Ends(E::SelfLogout), TooYoung, SIBLING,   PHONE,          ADMIN,          Unproved, Unproved]),
        (A::Unlink,          T::Pinned,    [Ends(E::SelfLogout), TooYoung, IsPinned,  PHONE,          ADMIN,          Unproved, Unproved]),
        // The actor is the approver. Operators cannot approve.
        (A::LinkReplacing,   T::Primary,   [No,                  No,       No,        No,             No,             No,       No]),
        (A::LinkReplacing,   T::Companion, [REPLACED,            TooYoung, REPLACED,  REPLACED,       No,             No,       No]),
        (A::LinkReplacing,   T::Pinned,    [REPLACED,            TooYoung, IsPinned,  REPLACED,       No,             No,       No]),
        // The Whole row permits the action; the others say who ends. The kept session and the primary never do.
        (A::UnlinkOthers,    T::Whole,     [No,                  TooYoung, May,       May,            May,            Unproved, Unproved]),
        (A::UnlinkOthers,    T::Primary,   [Spared,              No,       Spared,    Spared,         Spared,         Unproved, Unproved]),
        (A::UnlinkOthers,    T::Companion, [Spared,              No,       OTHERS,    OTHERS,         OTHERS,         Unproved, Unproved]),
        (A::UnlinkOthers,    T::Pinned,    [Spared,              No,       Spared,    OTHERS,         OTHERS,         Unproved, Unproved]),
        (A::Revoke,          T::Primary,   [No,                  No,       No,        No,             STOLEN,         Unproved, Unproved]),
        (A::Revoke,          T::Companion, [No,                  No,       No,        No,             STOLEN,         Unproved, Unproved]),
        (A::Revoke,          T::Pinned,    [No,                  No,       No,        No,             STOLEN,         Unproved, Unproved]),
        // The Whole row permits the action; the others give the reason for sessions that end.
        (A::ReplacePrimary,  T::Whole,     [No,                  No,       No,        May,            May,            Unproved, Unproved]),
        (A::ReplacePrimary,  T::Primary,   [PHONE_REPLACED,      No,       No,        No,             PHONE_REPLACED, Unproved, Unproved]),
        (A::ReplacePrimary,  T::Companion, [No,                  No,       No,        PHONE_REPLACED, PHONE_REPLACED, Unproved, Unproved]),
        (A::ReplacePrimary,  T::Pinned,    [No,                  No,       No,        PHONE_REPLACED, PHONE_REPLACED, Unproved, Unproved]),
        (A::Delete,          T::Whole,     [No,                  No,       No,        May,            May,            Unproved, Unproved]),
        (A::Delete,          T::Primary,   [DELETED,             No,       No,        No,             DELETED,        Unproved, Unproved]),
        (A::Delete,          T::Companion, [No,                  No,       No,        DELETED,        DELETED,        Unproved, Unproved]),
        (A::Delete,          T::Pinned,    [No,                  No,       No,        DELETED,        DELETED,        Unproved, Unproved]),
        (A::Link,            T::Whole,     [No,                  May,      May,       May,            No,             No,       No]),
        (A::SetLimit,        T::Whole,     [No,                  No,       No,        May,            May,            Unproved, Unproved]),
        (A::Lock,            T::Whole,     [No,                  No,       No,        No,             May,            Unproved, Unproved]),
        // Only companions can be pinned: no companion can end the primary anyway.
        (A::Pin,             T::Primary,   [No,                  No,       No,        No,             No,             Unproved, Unproved]),
        (A::Pin,             T::Companion, [No,                  No,       No,        May,            May,            Unproved, Unproved]),
        (A::Pin,             T::Pinned,    [No,                  No,       No,        May,            May,            Unproved, Unproved]),
        (A::RotateDeviceKey, T::Primary,   [May,                 No,       No,        No,             No,             Unproved, Unproved]),
        (A::RotateDeviceKey, T::Companion, [May,                 No,       No,        No,             No,             Unproved, Unproved]),
        (A::RotateDeviceKey, T::Pinned,    [May,                 No,       No,        No,             No,             Unproved, Unproved]),
        (A::Decide,          T::Whole,     [No,                  May,      May,       May,            No,             Unproved, Unproved]),
        (A::Begin,           T::Whole,     [No,                  Unproved, Unproved,  Unproved,       No,             May,      Unproved]),
        (A::Install,         T::Whole,     [No,                  No,       No,        No,             May,            No,       No]),
        // Idle expiry never ends the primary or a pinned session.
        (A::Sweep,           T::Whole,     [No,                  No,       No,        No,             May,            No,       No]),
        (A::Sweep,           T::Primary,   [No,                  No,       No,        No,             Spared,         No,       No]),
        (A::Sweep,           T::Companion, [No,                  No,       No,        No,             IDLE,           No,       No]),
        (A::Sweep,           T::Pinned,    [No,                  No,       No,        No,             Spared,         No,       No]),
        // Authenticated by the session's own token.
        (A::Connect,         T::Primary,   [May,                 No,       No,        No,             No,             No,       No]),
        (A::Connect,         T::Companion, [May,                 No,       No,        No,             No,             No,       No]),
        (A::Connect,         T::Pinned,    [May,                 No,       No,        No,             No,             No,       No]),
        (A::TurnKeys,        T::Whole,     [No,                  No,       No,        No,             May,            No,       No]),
        (A::PlaceNodes,      T::Whole,     [No,                  No,       No,        No,             May,            No,       No]),
        (A::MoveHome,        T::Whole,     [No,                  No,       No,        No,             May,            Unproved, Unproved]),
        // Checked against the last known account state (`suspension::suspend_command`). The home region checks the
        // Unlink.
        (A::Suspend,         T::Companion, [No,                  No,       No,        May,            No,             Unproved, Unproved]),
        (A::Suspend,         T::Pinned,    [No,                  No,       No,        May,            No,             Unproved, Unproved]),
        (A::Bookkeeping,     T::Whole,     [No,                  No,       No,        No,             No,             No,       May]),
    ]
};

/// Looks up a cell; [`Rule::Deny`] if there is no row.
pub fn rule(act: Act, target: Target, who: Who) -> Rule {
    let column = Who::ALL.iter().position(|w| *w == who);
    let row = TABLE.iter().find(|(a, t, _)| (*a, *t) == (act, target));
    row.zip(column).map_or(Rule::No, |((_, _, cells), column)| cells[column])
}

/// Whether the action is permitted on a locked account: for operators, for a session ending itself, and for ticket
/// steps, which the account's shard does not decide (the link itself is refused).
pub fn is_open_while_locked(act: Act, who: Who) -> bool {
    matches!(who, Who::Operator | Who::Cluster | Who::Key)
        || (act, who) == (Act::Unlink, Who::Itself)
        || matches!(act, Act::Decide | Act::Begin | Act::Bookkeeping)
}

/// Whether an operator may perform the action on any target. If not, `admit` rejects it early.
pub fn is_for_operators(act: Act) -> bool {
    Target::ALL.iter().any(|target| matches!(rule(act, *target, Who::Operator), Rule::May | Rule::Ends(_)))
}

/// What a permitted action does to its target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    May,
    Ends(EndReason),
    /// The action skips the target.
    Spared,
}

/// Checks an action against the table. `actor` is a live session, or `None` for an operator. `target` is a live
/// session, or `None` for the whole account.
pub fn judge(
    account: &Account,
    act: Act,
    actor: Option<&Session>,
    target: Option<&Session>,
    now_ms: u64,
) -> Result<Verdict, Rejection> {
    let who = who(actor, target, now_ms);
    let verdict = match rule(act, Target::of(target), who) {
        Rule::May => Verdict::May,
        Rule::Ends(reason) => Verdict::Ends(reason),
        Rule::Spared => Verdict::Spared,
        Rule::No => return Err(Rejection::CallerNotAllowed),
        Rule::TooYoung => {
            let until_ms = actor.map_or(0, |session| session.quarantine_until_ms);
            return Err(Rejection::QuarantinedActor { until_ms });
        }
        Rule::IsPinned => {
            return Err(target.map_or(Rejection::CallerNotAllowed, |s| Rejection::SessionPinned { session: s.id }));
        }
        Rule::Unproved => return Err(Rejection::ProofInvalid),
    };
    if account.locked_at_ms.is_some() && !is_open_while_locked(act, who) {
        return Err(Rejection::AccountLocked);
    }
    Ok(verdict)
}

fn who(actor: Option<&Session>, target: Option<&Session>, now_ms: u64) -> Who {
    match actor {
        None => Who::Operator,
        Some(actor) if target.is_some_and(|target| target.id == actor.id) => Who::Itself,
        Some(Session { role: Role::Primary, .. }) => Who::Primary,
        Some(actor) if now_ms < actor.quarantine_until_ms => Who::Young,
        Some(_) => Who::Companion,
    }
}
