//! The pairing saga: `Approve` on the ticket's shard, then `Link` on the account's shard. The account's shard decides
//! the outcome once, and its outbox settles the ticket. If this frontend dies, the leader of the ticket's shard
//! completes the saga, so no state here needs to be durable.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kindred_core::env::Env;
use kindred_core::id::{AccountId, SessionId};
use kindred_core::limits::ENVELOPE_BYTES_MAX;
use kindred_core::model::{Receipt, Ticket, TicketOutcome, TicketState};
use kindred_core::mutant;
use kindred_core::outcome::Outcome;
use kindred_core::state_machine::apply::link_command;
use kindred_core::state_machine::command::Command;
use kindred_wire::convert;
use kindred_wire::pb::pairing::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::shards::{FailpointHook, ShardError};
use kindred_wire::status::Failure;

use super::annotations::Annotator;
use super::tickets::Tickets;
use crate::health::counting::callers::Caller;
use crate::health::counting::calls::TrackedCall;
use crate::health::monitor::Monitor;
use crate::metrics;
use crate::request::reply::{NonceResult, invalid, unexpected};
use crate::request::submission::SignedRequest;
use crate::routing::accounts::AccountRouter;
use crate::subsystems::Subsystems;

/// The failpoint reached after a ticket is approved and before the new session is committed.
pub(super) const FAILPOINT_APPROVED: &str = "ticket.approved";
/// The failpoint reached after the new session is committed and before the ticket records that outcome.
pub(super) const FAILPOINT_LINKED: &str = "link.committed";
/// The failpoint reached before a device is told of a link that is recorded.
pub(super) const FAILPOINT_SETTLED: &str = "ticket.settled";

/// How long the `Link` command is retried. Only the caller's wait is bounded; the cluster completes the link anyway.
const LINK_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct ApprovalSaga {
    env: Env,
    failpoints: Arc<dyn FailpointHook>,
    accounts: Arc<AccountRouter>,
    monitor: Arc<Monitor>,
    tickets: Tickets,
    pub(super) annotator: Annotator,
    link_seconds: OnceLock<::metrics::Histogram>,
}

impl ApprovalSaga {
    pub(super) fn new(shared: &Subsystems) -> Self {
        Self {
            env: shared.env.clone(),
            failpoints: shared.failpoints.clone(),
            accounts: shared.accounts.clone(),
            monitor: shared.monitor.clone(),
            tickets: Tickets::new(shared),
            annotator: Annotator::new(shared),
            link_seconds: OnceLock::new(),
        }
    }

    pub(super) async fn approve(
        &self,
        request: pb::ApproveTicketRequest,
        caller: Caller,
    ) -> NonceResult<pb::ApproveTicketReply> {
        let call = TrackedCall::approve(&self.monitor, &request, caller);
        call.finish(self.run_approval(request).await)
    }

    async fn run_approval(&self, request: pb::ApproveTicketRequest) -> NonceResult<pb::ApproveTicketReply> {
        let started_ms = self.env.clock.monotonic_ms();
        let (proof, key) = convert::decode_proof(request.proof)?;
        let session_lifetime_ms = request.approval.as_ref().map_or(0, |approval| approval.session_lifetime_ms);
        let approval = convert::decode_approval_by(key.key_type(), request.approval)?;
        if request.envelope.len() > ENVELOPE_BYTES_MAX {
            return Err(invalid("envelope"));
        }
        let signed = SignedRequest { proof, key };
        let account = signed.account()?;
        let caller = signed.session()?;
        let id = approval.ticket;
        if account != approval.account || caller != approval.approver {
            return Err(Failure::new(Reason::ApprovalInvalid));
        }
        let number = convert::decode_match_number(&request.number)?;
        let session_lifetime_ms = convert::decode_lifetime(session_lifetime_ms)?;
        let envelope = request.envelope.to_vec();
        let command = Command::Approve { ticket: id, approval, envelope, number, session_lifetime_ms };
        let (ticket, committed) = self.tickets.submit_step(&id, signed.submission(command)).await?;
        let receipt = self.complete_approval(&ticket, &account, &caller, committed.log_index).await;
        let receipt = receipt.map_err(|failure| self.annotator.annotate_ticket(failure, &ticket))?;
        mutant!(crate::mutants::end_on_rollback(&self.accounts, ticket.policy_version(), &account, receipt.session));
        let elapsed_ms = self.env.clock.monotonic_ms().saturating_sub(started_ms);
        let link_seconds = self.link_seconds.get_or_init(|| ::metrics::histogram!(metrics::LINK_SECONDS));
        link_seconds.record(metrics::seconds(elapsed_ms));
        Ok((pb::ApproveTicketReply { receipt: Some(receipt_message(&ticket, &receipt)) }, committed.nonce))
    }

    /// Returns the outcome of a ticket whose approval committed at `log_index`, linking it if it is undecided.
    async fn complete_approval(
        &self,
        ticket: &Ticket,
        account: &AccountId,
        caller: &SessionId,
        log_index: u64,
    ) -> Result<Receipt, Failure> {
        match &ticket.state {
            TicketState::Approved { .. } => {
                self.failpoints.reach(FAILPOINT_APPROVED, account, log_index).await;
                let (receipt, log_index) = match Box::pin(self.link(ticket, caller)).await {
                    Ok(linked) => linked,
                    Err(failure) => return Err(self.accounts.or_signed_out(failure, account, Some(caller)).await),
                };
                self.failpoints.reach(FAILPOINT_LINKED, account, log_index).await;
                Ok(receipt)
            }
            // This is a retry, or the leader completed the saga first.
            TicketState::Linked { receipt, .. } => {
                self.failpoints.reach(FAILPOINT_SETTLED, account, log_index).await;
                Ok(receipt.clone())
            }
            TicketState::Refused { reason, .. } => {
                let failure = Failure::rejected(reason, Some(caller));
                Err(self.accounts.or_signed_out(failure, account, Some(caller)).await)
            }
            TicketState::Expired => Err(Failure::new(Reason::TicketExpired)),
            TicketState::Denied => Err(Failure::new(Reason::TicketDenied)),
            TicketState::Cancelled => Err(Failure::new(Reason::TicketCancelled)),
            TicketState::Locked => Err(Failure::new(Reason::TicketLocked)),
            TicketState::Open | TicketState::Scanned(_) => Err(Failure::new(Reason::TicketNotReady)),
        }
    }

    /// Links an approved ticket. `Link` is idempotent per ticket, so it is retried until the timeout. After that the
    /// outcome is unknown, because the cluster continues the saga.
    async fn link(&self, ticket: &Ticket, caller: &SessionId) -> Result<(Receipt, u64), Failure> {
        let TicketState::Approved { scan, .. } = &ticket.state else { return Err(unexpected()) };
        let invocation = link_command(ticket).ok_or_else(unexpected)?;
        let attempts = tokio::time::timeout(LINK_TIMEOUT, async {
            loop {
                let backoff_ms = match self.accounts.submit_home(&scan.account, scan.home, invocation.clone()).await {
                    Ok(committed) => return committed,
                    Err(ShardError::Unavailable { retry_after_ms } | ShardError::Overloaded { retry_after_ms }) => {
                        retry_after_ms
                    }
                    Err(ShardError::OutcomeUnknown) => 50,
                    Err(ShardError::DiskFull) => 1_000,
                };
                tokio::time::sleep(Duration::from_millis(backoff_ms.clamp(20, 1_000))).await;
            }
        });
        let Ok(committed) = attempts.await else { return Err(Failure::new(Reason::OutcomeUnknown)) };
        match committed.reply {
            Ok(Outcome::Decided(outcome)) => {
                outcome_to_result(&outcome, Some(caller)).map(|receipt| (receipt, committed.log_index))
            }
            Ok(_) => Err(unexpected()),
            Err(rejection) => Err(Failure::rejected(&rejection, Some(caller))),
        }
    }
}

pub(super) fn outcome_to_result(outcome: &TicketOutcome, caller: Option<&SessionId>) -> Result<Receipt, Failure> {
    match outcome {
        TicketOutcome::Linked(receipt) => Ok(receipt.clone()),
        TicketOutcome::Refused(reason) => Err(Failure::rejected(reason, caller)),
        TicketOutcome::Cancelled => Err(Failure::new(Reason::TicketCancelled)),
        TicketOutcome::Expired => Err(Failure::new(Reason::TicketExpired)),
    }
}

fn receipt_message(ticket: &Ticket, receipt: &Receipt) -> pb::Receipt {
    pb::Receipt { policy_version: ticket.policy_version(), ..convert::receipt(receipt) }
}

/// Builds the `Linked` message, which tells a companion its new session. Pass `envelope` (the approver's payload for
/// the companion) only for a caller that has proved possession of the device key.
pub(super) fn linked_message(
    ticket: &Ticket,
    account: &AccountId,
    receipt: &Receipt,
    envelope: Option<&[u8]>,
) -> pb::Linked {
    pb::Linked {
        account: convert::raw(account.as_bytes()),
        session: convert::raw(receipt.session.as_bytes()),
        receipt: Some(receipt_message(ticket, receipt)),
        envelope: convert::raw(envelope.unwrap_or_default()),
        ..Default::default()
    }
}
