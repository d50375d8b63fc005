//! `CancelTicket`: ends a ticket for the companion that opened it, or reports how it has already ended.

use std::sync::Arc;

use kindred_core::id::{RequestId, TicketId};
use kindred_core::model::{Scan, Ticket, TicketState};
use kindred_core::outcome::Outcome;
use kindred_core::request_hash::{self, METHOD_CANCEL};
use kindred_core::state_machine::command::{Command, Decision, Invocation, Principal};
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::convert;
use kindred_wire::pb::pairing::v1 as pb;
use kindred_wire::pb::pairing::v1::cancel_ticket_reply::Outcome as CancelOutcome;
use kindred_wire::reason::Reason;
use kindred_wire::status::Failure;

use super::annotations::Annotator;
use super::approve::{linked_message, outcome_to_result};
use super::tickets::Tickets;
use crate::proofs::Proofs;
use crate::request::reply::{NonceResult, unexpected};
use crate::request::submission::SignedRequest;
use crate::routing::accounts::AccountRouter;
use crate::routing::{ShardRouter, query_nearest};
use crate::subsystems::Subsystems;

pub(super) struct Canceller {
    router: Arc<ShardRouter>,
    accounts: Arc<AccountRouter>,
    proofs: Arc<Proofs>,
    tickets: Tickets,
    annotator: Annotator,
}

impl Canceller {
    pub(super) fn new(shared: &Subsystems) -> Self {
        Self {
            router: shared.router.clone(),
            accounts: shared.accounts.clone(),
            proofs: shared.proofs.clone(),
            tickets: Tickets::new(shared),
            annotator: Annotator::new(shared),
        }
    }

    pub(super) async fn cancel(&self, request: pb::CancelTicketRequest) -> NonceResult<pb::CancelTicketReply> {
        let (proof, key) = convert::decode_proof(request.proof)?;
        let id = convert::ticket_id(&request.ticket, "ticket")?;
        if proof.account.is_some() || proof.session.is_some() {
            return Err(Failure::new(Reason::ProofInvalid));
        }
        let signed = SignedRequest { proof, key };
        let (ticket, nonce) = match self.read_ended_ticket(&id, &signed).await? {
            Some(ended) => ended,
            None => {
                let submission = signed.submission(Command::Cancel { ticket: id });
                let (ticket, committed) = self.tickets.submit_step(&id, submission).await?;
                (ticket, committed.nonce)
            }
        };
        let refused = |failure| CancelOutcome::Refused(self.annotator.annotate_ticket(failure, &ticket).refusal());
        let outcome = match &ticket.state {
            TicketState::Cancelled => CancelOutcome::Cancelled(pb::Cancelled {}),
            TicketState::Approved { scan, .. } => {
                let decided = self.cancel_approved(&ticket, scan, signed.proof.request).await;
                decided.map_err(|failure| self.annotator.annotate_ticket(failure, &ticket))?
            }
            TicketState::Linked { account, receipt, .. } => {
                CancelOutcome::Linked(linked_message(&ticket, account, receipt, None))
            }
            TicketState::Refused { reason, .. } => refused(Failure::from(reason)),
            TicketState::Expired => refused(Failure::new(Reason::TicketExpired)),
            TicketState::Denied => refused(Failure::new(Reason::TicketDenied)),
            TicketState::Locked => refused(Failure::new(Reason::TicketLocked)),
            TicketState::Open | TicketState::Scanned(_) => return Err(unexpected()),
        };
        Ok((pb::CancelTicketReply { outcome: Some(outcome) }, nonce))
    }

    /// Returns the ticket of a cancellation and the next nonce if the ticket has ended, and `None` if it has not or
    /// cannot be read. A commit would store a reply, so one ticket could otherwise take any amount of disk space.
    async fn read_ended_ticket(
        &self,
        id: &TicketId,
        signed: &SignedRequest,
    ) -> Result<Option<(Arc<Ticket>, Vec<u8>)>, Failure> {
        let Ok(shard) = self.router.ticket_shard(id) else { return Ok(None) };
        // The nearest replica goes first, so that cancelling a live ticket costs no ReadIndex.
        let local = query_nearest(self.router.shards(), shard, Query::Ticket(*id)).await.map(|read| read.answer);
        if !matches!(local, Some(Answer::Ticket(Some(answer))) if answer.ticket.state.is_terminal()) {
            return Ok(None);
        }
        let ticket = match self.tickets.read(id).await {
            Ok(read) if read.answer.ticket.state.is_terminal() => read.answer.ticket,
            _ => return Ok(None),
        };
        if signed.key != ticket.device_key
            || !self.proofs.is_valid(&signed.key, METHOD_CANCEL, &signed.proof, &request_hash::cancel(id))
        {
            return Err(self.annotator.annotate_ticket(Failure::new(Reason::ProofInvalid), &ticket));
        }
        match self.proofs.check_nonce(shard, &signed.proof.nonce).await {
            Ok(next) => Ok(Some((ticket, next))),
            Err(failure) if failure.reason == Reason::NonceStale => Err(failure),
            Err(_) => Ok(None),
        }
    }

    /// Cancels a ticket that is already approved. The cancellation races with the link on the account's shard, and the
    /// first to commit wins.
    async fn cancel_approved(
        &self,
        ticket: &Ticket,
        scan: &Scan,
        request: RequestId,
    ) -> Result<CancelOutcome, Failure> {
        let command =
            Command::DecideTicket { account: scan.account.clone(), ticket: ticket.id, decision: Decision::Cancelled };
        let invocation =
            Invocation { request, policy_version: ticket.policy_version(), principal: Principal::Cluster, command };
        match self.accounts.submit_home(&scan.account, scan.home, invocation).await?.reply {
            Ok(Outcome::Decided(outcome)) => Ok(match outcome_to_result(&outcome, None) {
                Ok(receipt) => CancelOutcome::Linked(linked_message(ticket, &scan.account, &receipt, None)),
                Err(failure) if failure.reason == Reason::TicketCancelled => CancelOutcome::Cancelled(pb::Cancelled {}),
                Err(failure) => CancelOutcome::Refused(self.annotator.annotate_ticket(failure, ticket).refusal()),
            }),
            Ok(_) => Err(unexpected()),
            Err(rejection) => Err(Failure::from(&rejection)),
        }
    }
}
