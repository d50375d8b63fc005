//! A pairing at its account, which decides an approved ticket once: the first of link, cancel and expire wins (I6).

use kindred_core::id::{AccountId, PublicKey, RequestId, TicketId};
use kindred_core::model::{
    Actor, Approval, ApprovalKind, Device, EndReason, Receipt, Rejection, Role, Scan, Session, Ticket, TicketOutcome,
    TicketState,
};
use kindred_core::outcome::{Outcome, Reply};
use kindred_core::state_machine::command::{Command, Decision};

use super::account::Cause;
use super::lifetime::{grantable_ms, shorter, with_lifetime};
use super::permissions::{may_end, require_past_quarantine};
use super::time::{DAY_MS, Retention};
use super::{Account, Ended, Model, Status, Step, hashes, require};

/// Much longer than any ticket, so that a repeated link always finds the decision.
pub(super) const DECISION_KEPT_MS: u64 = 90 * DAY_MS;

/// What an approved ticket asks of its account.
struct Link<'a> {
    ticket: TicketId,
    key: PublicKey,
    device: &'a Device,
    approval: &'a Approval,
    /// The key that verified the approval. Entries of the first release may lack it.
    approver_key: Option<PublicKey>,
    /// The limit in the ticket's linking policy.
    companions_max: Option<u32>,
    /// The shorter of those that the requester and the approver asked for.
    lifetime_ms: u64,
    cause: Cause,
}

impl Account {
    /// Adds one session. It ends another only if the approval names it, and never to make room (P1, I8).
    fn link(&mut self, step: &Step<'_>, link: &Link<'_>) -> Result<Receipt, Rejection> {
        let Link { ticket, key, approval, .. } = *link;
        require(self.status == Status::Live, Rejection::AccountNotFound)?;
        self.require_never_linked(step, ticket)?;
        require(approval.auth_epoch == self.auth_epoch, Rejection::EpochChanged { auth_epoch: self.auth_epoch })?;
        let approver = self.live_session(approval.approver).ok_or(Rejection::ApprovalInvalid)?;
        let is_valid = link.approver_key.is_none_or(|signed_with| signed_with == approver.device_key)
            && (approval.ticket, approval.device_key_hash) == (ticket, hashes::of_bytes(key.as_bytes()));
        require(is_valid, Rejection::ApprovalInvalid)?;
        if step.has_removal_rules {
            require_past_quarantine(approver, step.now())?;
        }
        self.require_unlocked()?;
        let replaced = match approval.kind {
            ApprovalKind::Link => None,
            ApprovalKind::LinkReplacing(id) => {
                may_end(approver, self.live_session(id).ok_or(Rejection::SessionUnknown)?, step.now())?;
                Some(id)
            }
        };
        self.require_unused(key, replaced)?;
        let now = self.companion_count(replaced);
        let max = self.companion_limit;
        require(now < max, Rejection::CompanionLimitReached { now, max })?;
        link.companions_max.map_or(Ok(()), |max| require(now < max, Rejection::PolicyLimitReached { now, max }))?;

        let session = Session {
            linked_by: Some(approval.approver),
            ticket: Some(ticket),
            policy_version: link.cause.policy_version,
            ..self.new_session(step, Role::Companion, key, link.device)
        };
        let session = with_lifetime(session, shorter(link.lifetime_ms, grantable_ms(approver, step)));
        let version_before = self.set_version;
        let sessions_before = self.ids(|_| true);
        let ends = replaced.map(|id| (id, EndReason::ReplacedByLink));
        self.change_set(step, &link.cause, Some(session.clone()), ends.as_slice());
        Ok(Receipt {
            session: session.id,
            seq: session.seq,
            version_before,
            version_after: self.set_version,
            digest_after: self.set_digest,
            sessions_before,
            sessions_after: self.ids(|_| true),
            log_index: step.log_index,
        })
    }

    /// A disaster recovery can roll a ticket back and keep the session that it linked.
    fn require_never_linked(&self, step: &Step<'_>, ticket: TicketId) -> Result<(), Rejection> {
        if self.status != Status::Live || !step.is_compact || !step.shard.clock.is_repairing() {
            return Ok(());
        }
        if let Some(live) = self.sessions.iter().find(|session| session.ticket == Some(ticket)) {
            return Err(Rejection::DeviceKeyAlreadyLinked { session: live.id });
        }
        let is_of_ticket = |ended: &Ended| matches!(ended, Ended::Tombstone(it) if it.session.ticket == Some(ticket));
        require(!self.ended.values().any(is_of_ticket), Rejection::TicketAlreadyUsed)
    }
}

fn record_decision(account: &mut Account, step: &Step<'_>, ticket: TicketId, outcome: &TicketOutcome) {
    account.decisions.insert(ticket, (outcome.clone(), Retention(step.now() + DECISION_KEPT_MS)));
}

impl Model {
    /// Applies a `Link` or a `DecideTicket`.
    pub(super) fn decide_ticket(&mut self, step: &Step<'_>, id: &AccountId, ticket: &TicketId) -> Reply {
        if let Some(decided) = self.decision(step, id, ticket) {
            return Ok(Outcome::Decided(decided));
        }
        let account = self.account(id);
        let outcome = match &step.invocation.command {
            Command::Link {
                device_key, device, approval, approver_key, companions_max, session_lifetime_ms, ..
            } => {
                let link = Link {
                    ticket: *ticket,
                    key: *device_key,
                    device,
                    approval,
                    approver_key: *approver_key,
                    companions_max: *companions_max,
                    lifetime_ms: *session_lifetime_ms,
                    cause: Cause { actor: Actor::Session(approval.approver), ..step.cause() },
                };
                account.link(step, &link).map(TicketOutcome::Linked)
            }
            Command::DecideTicket { decision: Decision::Cancelled, .. } => {
                account.require_never_linked(step, *ticket).map(|()| TicketOutcome::Cancelled)
            }
            _ => account.require_never_linked(step, *ticket).map(|()| TicketOutcome::Expired),
        };
        let outcome = outcome.unwrap_or_else(TicketOutcome::Refused);
        record_decision(account, step, *ticket, &outcome);
        Ok(Outcome::Decided(outcome))
    }

    /// Decides a ticket in the command that approves it, if one shard has both the ticket and the account.
    pub(super) fn decide_at_once(
        &mut self,
        step: &Step<'_>,
        ticket: &Ticket,
        scan: &Scan,
        approval: &Approval,
    ) -> Option<TicketOutcome> {
        let is_local = scan.home == step.shard.region && is_here(step, ticket);
        let account = self.writable(step, &scan.account).filter(|_| is_local)?;
        if let Some((decided, _)) = account.decisions.get(&ticket.id) {
            return Some(decided.clone());
        }
        let terms = ticket.terms.as_ref();
        let link = Link {
            ticket: ticket.id,
            key: ticket.device_key,
            device: &ticket.requester.device,
            approval,
            approver_key: Some(scan.approver_key),
            companions_max: terms.and_then(|terms| terms.companions_max),
            lifetime_ms: ticket.session_lifetime_ms,
            cause: Cause {
                actor: Actor::Session(approval.approver),
                request: RequestId(ticket.id.0),
                policy_version: terms.map_or(0, |terms| terms.policy_version),
            },
        };
        let outcome = account.link(step, &link).map_or_else(TicketOutcome::Refused, TicketOutcome::Linked);
        // A compact ticket is itself the record.
        if ticket.replies.is_none() || step.shard.clock.is_repairing() {
            record_decision(account, step, ticket.id, &outcome);
        }
        Some(outcome)
    }

    fn decision(&mut self, step: &Step<'_>, id: &AccountId, ticket: &TicketId) -> Option<TicketOutcome> {
        if let Some((recorded, _)) = self.account(id).decisions.get(ticket) {
            return Some(recorded.clone());
        }
        let ticket =
            self.pairings.get(ticket)?.ticket.as_ref().filter(|it| it.replies.is_some() && is_here(step, it))?;
        match &ticket.state {
            TicketState::Linked { account, receipt, .. } if account == id => {
                Some(TicketOutcome::Linked(receipt.clone()))
            }
            TicketState::Refused { account, reason } if account == id => Some(TicketOutcome::Refused(reason.clone())),
            _ => None,
        }
    }
}

/// Whether the ticket was opened in the shard's region.
fn is_here(step: &Step<'_>, ticket: &Ticket) -> bool {
    ticket.id.0.starts_with(&step.shard.region.0.to_be_bytes())
}
