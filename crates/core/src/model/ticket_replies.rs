//! Stored replies that a ticket carries in its own record, so that a pairing needs no key and no lookup for them.
//!
//! **Invariant:** every reply stored since the ticket was opened is in `inline`, unless `has_overflow` is set (I36).

use crate::id::{RequestId, ShardId};

/// The replies with which a ticket answers retried requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TicketReplies {
    /// The first requests that succeeded, oldest first; at most [`crate::limits::TICKET_REPLIES_MAX`].
    pub inline: Vec<InlineReply>,
    /// Whether a rejection or a later request was stored under a key of its own.
    pub has_overflow: bool,
}

/// A request that succeeded. The reply to its retry is the ticket as it is then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InlineReply {
    pub request: RequestId,
    /// The first half of the command's hash. A different command under the same id gets REQUEST_ID_REUSED.
    pub command_hash: [u8; 16],
    /// Log index of the entry that applied the command.
    pub log_index: u64,
    /// The shard that `log_index` refers to, if the ticket was migrated from another one.
    pub shard: Option<ShardId>,
}
