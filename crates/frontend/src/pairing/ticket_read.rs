//! The three sources of a ticket's state: a linearizable read, the nearest replica and the result of a command.
//!
//! **Invariant:** only a linearizable read reports that a ticket or its key does not exist.

use std::sync::Arc;

use kindred_core::id::{ShardId, TicketId};
use kindred_core::model::Ticket;
use kindred_core::state_machine::outcome::CommitResult;
use kindred_core::state_machine::query::{Answer, Query, TicketAnswer, ticket_answer};
use kindred_wire::reason::Reason;
use kindred_wire::shards::Consistency;
use kindred_wire::status::Failure;

use crate::context::{ServiceContext, unexpected};

/// A ticket, and the position of the state that held it.
pub(super) struct TicketRead {
    pub(super) answer: Box<TicketAnswer>,
    pub(super) shard: ShardId,
    pub(super) applied_index: u64,
}

impl ServiceContext {
    /// Reads a ticket linearizably. The answer includes the secrets derived from the ticket key, if that key still
    /// exists.
    pub(super) async fn read_ticket(&self, id: &TicketId) -> Result<TicketRead, Failure> {
        let read = self.query(self.ticket_shard(id)?, Query::Ticket(*id), Consistency::Linearizable).await?;
        match read.answer {
            // A replica without the region keys cannot derive references or secrets. A retry may reach one that can.
            Answer::Ticket(Some(answer)) if answer.reference.is_empty() && !answer.is_keyless => {
                Err(Failure::new(Reason::ShardUnavailable))
            }
            Answer::Ticket(Some(answer)) => {
                self.note_ticket_for_admission(&answer.ticket);
                Ok(TicketRead { answer, shard: read.shard, applied_index: read.applied_index })
            }
            Answer::Ticket(None) => Err(Failure::new(Reason::TicketNotFound)),
            _ => Err(unexpected()),
        }
    }

    /// Reads a ticket from the nearest replica. The state is committed, but may be outdated, and the derived secrets
    /// are missing if that node lacks the ticket's key. `None` decides nothing.
    pub(super) async fn applied_ticket(&self, shard: ShardId, id: &TicketId) -> Option<TicketRead> {
        let read = self.query_recent(shard, Query::Ticket(*id)).await?;
        let Answer::Ticket(Some(answer)) = read.answer else { return None };
        self.note_ticket_for_admission(&answer.ticket);
        Some(TicketRead { answer, shard, applied_index: read.applied_index })
    }

    /// Derives the secrets of the ticket that a command returned. `None` if this node lacks the ticket's key, or the
    /// result is a stored reply from before a slot migration.
    pub(super) fn committed_ticket(&self, ticket: Arc<Ticket>, committed: &CommitResult) -> Option<TicketRead> {
        let shard = self.ticket_shard(&ticket.id).ok().filter(|shard| committed.shard == Some(*shard))?;
        let keys = self.shards().ticket_keys(ticket.id.region());
        keys.of(&ticket)?;
        let answer = Box::new(ticket_answer(ticket, &keys, committed.shard_time_ms));
        Some(TicketRead { answer, shard, applied_index: committed.log_index })
    }
}
