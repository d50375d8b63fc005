//! Ends a ticket whose typed code its account will never accept, so that the companion is told.
//!
//! **Invariant:** the companion is told only after the ticket's shard has committed the refusal, so a ticket that was
//! reported as superseded never links (P3).

use kindred_core::id::{AccountId, RequestId, TicketId};
use kindred_core::limits::CODE_NOTICE_TTL_MS;
use kindred_core::state_machine::command::{Command, Principal};
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::pb::error::v1::Refusal;
use kindred_wire::reason::Reason;
use kindred_wire::shards::{Consistency, ReadResult};
use kindred_wire::status::Failure;

use crate::context::{ServiceContext, trusted_submission, unexpected};

/// A code that is not attached this long after its ticket opened never will be.
const ATTACHED_WITHIN_MS: u64 = CODE_NOTICE_TTL_MS + 5_000;

const ADVICE: &str = "this code was superseded: another device requested a code for the same account, and only one \
                      code is accepted at a time; type that device's code, or request a new one here";

/// The outcome of a superseded ticket. Clients do not retry this reason automatically, unlike TICKET_CANCELLED or
/// NEW_TICKET, with which two companions would keep displacing each other.
pub(super) fn refusal() -> Refusal {
    let failure = Failure::new(Reason::TicketAlreadyUsed).with("superseded", true);
    Refusal { advice: ADVICE.into(), ..failure.refusal() }
}

impl ServiceContext {
    /// Refuses the open ticket if its account has another code instead. Returns whether the ticket has left OPEN.
    pub(super) async fn refuse_if_superseded(
        &self,
        (ticket, age_ms): (TicketId, u64),
        account: &AccountId,
    ) -> Result<bool, Failure> {
        let command = Command::SupersedeCode { ticket };
        if command.required_version() > self.shards().cluster_version() {
            return Ok(false);
        }
        let read = self.read_code(account).await?;
        let Answer::Code(Some(code)) = read.answer else { return Ok(false) };
        // The account remembers only a few closed tickets, so a burst of codes may have pushed this one out.
        let is_overdue = age_ms.saturating_sub(read.age_ms) > ATTACHED_WITHIN_MS;
        if code.ticket == ticket || !(code.closed.contains(&ticket) || is_overdue) {
            return Ok(false);
        }
        let submission = trusted_submission(RequestId(ticket.0), Principal::Cluster, command);
        self.submit_ticket(&ticket, submission).await.map(|_| true)
    }

    /// Reads the account's latest code or, if it has none, the decoy in the directory shard. A stale read is safe,
    /// because a closed code stays closed.
    async fn read_code(&self, account: &AccountId) -> Result<ReadResult, Failure> {
        let query = Query::Code(account.clone());
        match self.query_account(account, "", query.clone(), Consistency::Local).await {
            Ok((_, read)) if read.answer != Answer::Code(None) => return Ok(read),
            Err(failure) if failure.reason != Reason::AccountNotFound => return Err(failure),
            _ => {}
        }
        let directory = self.shards().map().directory(account).ok_or_else(unexpected)?;
        Ok(self.query(directory, query, Consistency::Local).await?)
    }
}
