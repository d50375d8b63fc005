//! Reasons for rejecting a command.

use super::{Connection, Redirect, Tombstone};
use crate::id::SessionId;

/// A business rejection. It is data: replicated, stored and returned to retries like a successful outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The ticket is not in this shard.
    TicketNotFound,
    /// The ticket or its approval has expired.
    TicketExpired,
    TicketCancelled,
    TicketDenied,
    /// The ticket is bound to another account or already consumed.
    TicketAlreadyUsed,
    /// The ticket has not reached the required state, as with an approval before a scan.
    TicketNotReady,
    /// The approval does not verify, or does not cover this ticket, key, envelope or account.
    ApprovalInvalid,
    /// The account's `auth_epoch` has changed since the request or approval was signed.
    EpochChanged {
        auth_epoch: u64,
    },
    /// The account is at its limit. No session is ever evicted (I8).
    CompanionLimitReached {
        /// Number of live companions.
        now: u32,
        max: u32,
    },
    /// The account has as many companions as the ticket's linking policy allows. No session is evicted.
    PolicyLimitReached {
        /// Number of live companions.
        now: u32,
        max: u32,
    },
    /// The device key already has a session in the account.
    DeviceKeyAlreadyLinked {
        session: SessionId,
    },
    /// A quarantined session may end only itself (I20).
    QuarantinedActor {
        /// Shard time at which the quarantine ends.
        until_ms: u64,
    },
    /// The permission table ([`crate::account::permissions`]) forbids this caller the action.
    CallerNotAllowed,
    /// The proof does not verify, or its session is not live.
    ProofInvalid,
    RequestIdReused,
    AccountExists,
    /// The account is not in this shard.
    AccountNotFound,
    /// The account never had the session. For a replacing link: the session is not live.
    SessionUnknown,
    SessionEnded(Box<Tombstone>),
    /// set_version differs from the one that the caller expected.
    SetVersionConflict {
        current: u64,
    },
    /// The named field is invalid.
    InvalidRequest(&'static str),
    /// The proof verifies, but its nonce is expired or foreign. Never stored: retry with the same request id and the
    /// new nonce.
    NonceStale {
        /// The nonce to sign; empty if the leader lacks the region's key.
        nonce: Vec<u8>,
    },
    AccountLocked,
    /// A sibling cannot end a pinned session.
    SessionPinned {
        session: SessionId,
    },
    /// Too many wrong codes were typed.
    TicketLocked,
    CodeMismatch {
        left: u8,
    },
    /// The approval's match number is missing or wrong.
    StepUpRequired,
    /// Another connection has replaced the one being resumed.
    ConnectionReplaced(Box<Connection>),
    /// The change would leave shards with too few voters.
    TooFewNodes {
        /// Nodes that could still vote.
        left: u32,
        /// Voters required per shard.
        needed: u32,
    },
    /// The account is migrating or has migrated. Never stored: retry with the same request id at the new location.
    AccountElsewhere(Redirect),
    /// The slot is frozen or owned by another shard, or the shard map has changed. Never stored; clients never see it.
    WrongShard,
}
