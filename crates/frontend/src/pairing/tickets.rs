//! Submits commands to tickets and reads them. A ticket's state has three sources: a linearizable read, the nearest
//! replica and the result of a command.
//!
//! **Invariant:** only a linearizable read reports that a ticket or its key does not exist.

use std::sync::Arc;
use std::time::Duration;

use kindred_core::id::{ShardId, TicketId};
use kindred_core::model::Ticket;
use kindred_core::outcome::{CommitResult, Outcome};
use kindred_core::state_machine::command::Submission;
use kindred_core::state_machine::query::{Answer, Query, TicketAnswer, ticket_answer};
use kindred_wire::reason::Reason;
use kindred_wire::shards::Consistency;
use kindred_wire::status::Failure;

use super::annotations::Annotator;
use crate::admission::Admission;
use crate::request::reply::unexpected;
use crate::request::submission::calling_session;
use crate::routing::{ShardRouter, or_held_ticket};
use crate::subsystems::Subsystems;

/// How long a refusal waits for its ticket's policy version. After that it reports the active policy's.
const VERSION_LOOKUP_TIMEOUT: Duration = Duration::from_millis(250);

/// A ticket, and the position of the state that held it.
pub(super) struct TicketRead {
    pub(super) answer: Box<TicketAnswer>,
    pub(super) shard: ShardId,
    pub(super) applied_index: u64,
}

pub(super) struct Tickets {
    router: Arc<ShardRouter>,
    admission: Arc<Admission>,
    annotator: Annotator,
}

impl Tickets {
    pub(super) fn new(shared: &Subsystems) -> Self {
        Self { router: shared.router.clone(), admission: shared.admission.clone(), annotator: Annotator::new(shared) }
    }

    /// Submits a command to the ticket's shard and returns the resulting ticket.
    pub(super) async fn submit(
        &self,
        ticket: &TicketId,
        submission: Submission,
    ) -> Result<(Arc<Ticket>, CommitResult), Failure> {
        let caller = calling_session(&submission);
        let shard = self.router.ticket_shard(ticket)?;
        let permit = self.admission.admit_step(shard, &submission).await?;
        let committed = self.router.submit(shard, submission).await?;
        drop(permit);
        if let Ok(Outcome::Ticket(ticket)) = &committed.reply {
            self.admission.note_ticket(ticket);
        }
        match &committed.reply {
            Ok(Outcome::Ticket(ticket)) => Ok((ticket.clone(), committed)),
            Ok(_) => Err(unexpected()),
            Err(rejection) => Err(Failure::rejected(rejection, caller.as_ref())),
        }
    }

    /// Like [`Self::submit`], for a ticket that already exists. A refusal names the ticket's policy version.
    pub(super) async fn submit_step(
        &self,
        id: &TicketId,
        submission: Submission,
    ) -> Result<(Arc<Ticket>, CommitResult), Failure> {
        match self.submit(id, submission).await {
            // A device without a nonce gets this and repeats at once, so it is not worth a read.
            Err(failure) if failure.reason == Reason::NonceStale => Err(failure),
            Err(failure) => {
                Err(self.annotator.annotate_for(failure, Box::pin(self.policy_version_of(id)).await, id.region()))
            }
            committed => committed,
        }
    }

    async fn policy_version_of(&self, id: &TicketId) -> Option<u64> {
        let shard = self.router.ticket_shard(id).ok()?;
        let read = self.router.query(shard, Query::Ticket(*id), Consistency::Local);
        let read = async { or_held_ticket(self.router.shards(), read.await.ok()?, *id).await };
        match tokio::time::timeout(VERSION_LOOKUP_TIMEOUT, read).await.ok()??.answer {
            Answer::Ticket(answer) => Some(answer?.ticket.policy_version()),
            _ => None,
        }
    }

    /// Reads a ticket linearizably. The answer includes the secrets derived from the ticket key, if that key still
    /// exists.
    pub(super) async fn read(&self, id: &TicketId) -> Result<TicketRead, Failure> {
        let read =
            self.router.query(self.router.ticket_shard(id)?, Query::Ticket(*id), Consistency::Linearizable).await?;
        match read.answer {
            // A replica without the region keys cannot derive references or secrets. A retry may reach one that can.
            Answer::Ticket(Some(answer)) if answer.reference.is_empty() && !answer.is_keyless => {
                Err(Failure::new(Reason::ShardUnavailable))
            }
            Answer::Ticket(Some(answer)) => {
                self.admission.note_ticket(&answer.ticket);
                Ok(TicketRead { answer, shard: read.shard, applied_index: read.applied_index })
            }
            Answer::Ticket(None) => Err(Failure::new(Reason::TicketNotFound)),
            _ => Err(unexpected()),
        }
    }

    /// Reads a ticket from the nearest replica or its leader's memory. It may be outdated, and the derived secrets
    /// are missing if that node lacks the ticket's key. `None` decides nothing.
    pub(super) async fn read_applied(&self, shard: ShardId, id: &TicketId) -> Option<TicketRead> {
        let read = self.router.query_recent(shard, Query::Ticket(*id)).await?;
        let read = or_held_ticket(self.router.shards(), read, *id).await?;
        let Answer::Ticket(Some(answer)) = read.answer else { return None };
        self.admission.note_ticket(&answer.ticket);
        Some(TicketRead { answer, shard, applied_index: read.applied_index })
    }

    /// Derives the secrets of the ticket that a command returned. `None` if this node lacks the ticket's key, or the
    /// result is a stored reply from before a slot migration.
    pub(super) fn read_committed(&self, ticket: Arc<Ticket>, committed: &CommitResult) -> Option<TicketRead> {
        let shard = self.router.ticket_shard(&ticket.id).ok().filter(|shard| committed.shard == Some(*shard))?;
        let keys = self.router.shards().ticket_keys(ticket.id.region());
        keys.of(&ticket)?;
        let answer = Box::new(ticket_answer(ticket, &keys, committed.shard_time_ms));
        Some(TicketRead { answer, shard, applied_index: committed.log_index })
    }
}
