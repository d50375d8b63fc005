//! Outputs of the state machine: replies to commands, and effects for the leader to perform.

use std::sync::Arc;

use crate::code::CodeLookup;
use crate::id::{AccountId, ClaimId, Digest, RegionIndex, SessionId, ShardId, TicketId};
use crate::model::{
    AccountRecovery, DirectoryEntry, Receipt, Rejection, Requester, Session, Stub, Ticket, TicketOutcome, Tombstone,
};

/// Result of a successful command.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant)] // values are short-lived
pub enum Outcome {
    /// The command has no result value.
    Done,
    /// The current directory entry.
    Claimed(DirectoryEntry),
    Registered {
        session: SessionId,
        set_version: u64,
    },
    /// The ticket after the command.
    Ticket(Arc<Ticket>),
    /// The ticket's outcome, as recorded at the account.
    Decided(TicketOutcome),
    Ended(Box<Tombstone>),
    EndedOthers {
        tombstones: Vec<Tombstone>,
        set_version: u64,
        auth_epoch: u64,
    },
    /// The account was imported; `again` if an earlier attempt of the same import had already done it.
    Installed {
        set_version: u64,
        auth_epoch: u64,
        again: bool,
    },
    /// The session ended so long ago that only its stub remains.
    EndedBefore(Stub),
    /// Result of Lock. `set_version` is unchanged.
    Locked {
        locked: bool,
        auth_epoch: u64,
        set_version: u64,
    },
    /// The session's current record.
    Session(Box<Session>),
    /// The session's record after Pin or RotateDeviceKey. `set_version` is unchanged.
    Changed {
        session: Box<Session>,
        set_version: u64,
    },
    /// The new primary and the sessions that ended.
    Replaced {
        session: SessionId,
        tombstones: Vec<Tombstone>,
        set_version: u64,
        auth_epoch: u64,
    },
    /// The account was deleted; `stubs` are the sessions that were live.
    Deleted {
        stubs: Vec<Stub>,
        set_version: u64,
    },
    /// The account recovery that the step started, objected to or found unfinished; `None` if there is no such one.
    AccountRecovery(Option<Box<AccountRecovery>>),
    /// One result per session of the Sweep, in order.
    Swept(Vec<SweepResult>),
    /// The session has been suspended since this shard time.
    Suspended {
        since_ms: u64,
    },
}

/// What a sweep did to one session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SweepResult {
    /// Nothing is due, or the session is not live in this shard.
    Nothing,
    /// The owner was warned that the session will expire unless it is used.
    Warned {
        /// Time left until the session expires, on the idle clock.
        ends_in_ms: u64,
    },
    Ended(Box<Tombstone>),
}

/// The state machine's answer to a command. A rejection is a business decision, not an infrastructure error.
pub type Reply = Result<Outcome, Rejection>;

/// Work that the leader performs after apply. It stays in a durable outbox until acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant)] // values are short-lived
pub enum Effect {
    /// Account's shard → ticket's shard: write the decision.
    Settle { ticket: TicketId, outcome: TicketOutcome },
    /// Account's shard → directory shard: the account exists.
    ConfirmClaim { account: AccountId, claim: ClaimId, home_epoch: u64 },
    /// Account's shard → directory shard: the account was deleted.
    MarkDeleted { account: AccountId, claim: ClaimId },
    /// Ticket's shard → account's shard, found through the directory shard. Dropped if there is no account.
    AttachCode { account: AccountId, ticket: TicketId, requester: Requester, lookup: Option<CodeLookup> },
    /// Tells the account's shard that the ticket's code was typed.
    HoldCode { account: AccountId, ticket: TicketId },
    /// Tells the account's shard that the ticket accepts no more codes.
    DetachCode { account: AccountId, ticket: TicketId },
    /// Drives the outbound or inbound account migration that has this `home_epoch`.
    MoveHome { account: AccountId, home_epoch: u64 },
    /// Revokes status-list indexes in a former home region of the account. `shard` is as in
    /// [`crate::model::FormerStatusIndex`].
    RevokeStatusIndexes { account: AccountId, home: RegionIndex, shard: Option<ShardId>, status_indexes: Vec<u64> },
}

/// An effect that is stored in the shard until it has been performed, so that it survives a change of leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutboxItem {
    /// Sequence number within the shard.
    pub id: u64,
    /// Earliest shard time at which the leader performs it.
    pub due_ms: u64,
    pub effect: Effect,
}

/// The reply stored under a request id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdempotencyRecord {
    /// Hash of the command. A different command under the same id gets REQUEST_ID_REUSED.
    pub command_hash: Digest,
    /// Log index of the entry that produced the reply.
    pub log_index: u64,
    /// The shard that `log_index` refers to, if the record was migrated from another one.
    pub shard: Option<ShardId>,
    pub reply: Reply,
}

/// A command's reply with the log position that produced it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitResult {
    pub reply: Reply,
    pub log_index: u64,
    /// The shard that `log_index` refers to; `None` for the shard that received the command.
    pub shard: Option<ShardId>,
    /// Shard time of the reply.
    pub shard_time_ms: u64,
    /// Nonce for the caller's next proof at this shard; empty for the cluster's own commands.
    pub nonce: Vec<u8>,
}

/// Scope of request ids, and subject of watches.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Aggregate {
    Account(AccountId),
    Ticket(TicketId),
    /// The shard's revocations. Used only for watches.
    Revoked,
    /// The shard's outbound and inbound account migrations. Used only for watches.
    Moves,
    /// The shard's event log. Used only for watches.
    Events,
    /// The shard's leader, whose unscanned tickets may be lost with it. Used only for watches.
    Leader,
}

/// The receipt, if the ticket was linked.
pub fn receipt_of(outcome: &TicketOutcome) -> Option<&Receipt> {
    match outcome {
        TicketOutcome::Linked(receipt) => Some(receipt),
        _ => None,
    }
}
