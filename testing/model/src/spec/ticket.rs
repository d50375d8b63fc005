//! A pairing at its ticket. Each ticket reaches exactly one outcome (P3).
//!
//! ```text
//!   Open ─► Scanned ─► Approved ─► the account's decision: Linked, Refused, Cancelled or Expired
//!     └────────┴─► Cancelled, Expired, Locked (by wrong codes), Denied (only after a scan)
//! ```

use std::sync::Arc;

use kindred_core::code::MatchNumber;
use kindred_core::id::{PublicKey, TicketId};
use kindred_core::model::{
    Approval, Method, Rejection, Scan, StepUp, Ticket, TicketOutcome, TicketReplies, TicketState as S,
};
use kindred_core::outcome::{Outcome, Reply};
use kindred_core::state_machine::command::{Command, Principal};

use super::lifetime::{require_lifetime, shorter};
use super::time::{DAY_MS, Retention};
use super::{Model, Replies, Step, StoredReply, Subject, hashes, require};

// The rules of a ticket that was opened at cluster version 1, and so has no terms.
const QR_TTL_MS: u64 = 160_000;
const CODE_TTL_MS: u64 = 180_000;
const CODE_TRIES_MAX: u8 = 5;

const EXPIRED_AT_ONCE_MAX: usize = 128;

/// How long a ticket is kept after it ends, if no account has touched it. Any other is kept for a day (I33).
pub(super) const ABANDONED_KEPT_MS: u64 = 60_000;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pairing {
    /// Its `replies` are always empty, and say only whether it is compact.
    pub ticket: Option<Ticket>,
    /// Of a ticket that has ended.
    pub retention: Retention,
    pub replies: Replies,
}

impl Pairing {
    pub(super) fn open(&mut self, step: &Step<'_>) -> Reply {
        let Command::Open {
            ticket: id, device_key, method, requester, key, terms, context, session_lifetime_ms, ..
        } = &step.invocation.command
        else {
            return self.reply();
        };
        require(step.invocation.principal == Principal::Key(*device_key), Rejection::ProofInvalid)?;
        require_lifetime(*session_lifetime_ms)?;
        let (method, default_ttl_ms) = match method {
            Method::Qr => (Method::Qr, QR_TTL_MS),
            Method::UnboundCode => (Method::UnboundCode, CODE_TTL_MS),
            Method::Code { account, .. } => (Method::Code { account: account.clone(), wrong_tries: 0 }, CODE_TTL_MS),
        };
        self.ticket.get_or_insert(Ticket {
            id: *id,
            device_key: *device_key,
            method,
            contested: false,
            opened_by: step.invocation.request,
            requester: requester.clone(),
            context: context.clone(),
            key: *key,
            terms: terms.clone(),
            opened_at_ms: step.now(),
            deadline_ms: step.now() + terms.as_ref().map_or(default_ttl_ms, |terms| terms.ttl_ms),
            session_lifetime_ms: *session_lifetime_ms,
            reference_salt: 0,
            version: 1,
            state: S::Open,
            replies: step.is_compact.then_some(TicketReplies { inline: Vec::new(), has_overflow: false }),
        });
        self.reply()
    }

    /// A ticket from the leader's memory keeps its state, deadline and replies, and replaces no stored one (I57).
    pub(super) fn store(&mut self, step: &Step<'_>, held: &Ticket) -> Reply {
        if self.ticket.is_none() {
            let since = Retention(step.now());
            let reply = StoredReply { reply: Ok(Outcome::Done), log_index: step.log_index, since };
            self.replies.extend(held.replies.iter().flat_map(|it| &it.inline).map(|it| (it.request, reply.clone())));
            let opened_at_ms = held.opened_at_ms.min(step.now());
            self.ticket = Some(Ticket { opened_at_ms, replies: Some(TicketReplies::default()), ..held.clone() });
            self.retention = Retention(step.now() + ABANDONED_KEPT_MS);
        }
        Ok(Outcome::Done)
    }

    pub(super) fn scan(&mut self, step: &Step<'_>, scan: &Scan) -> Reply {
        require_scanner(step, scan)?;
        require(self.existing()?.method == Method::Qr, Rejection::TicketNotFound)?;
        self.bind(step, scan)
    }

    /// The first account to scan keeps the ticket. The companion is warned about any other.
    fn bind(&mut self, step: &Step<'_>, scan: &Scan) -> Reply {
        let ticket = self.ticket.as_mut().ok_or(Rejection::TicketNotFound)?;
        if matches!(&ticket.state, S::Scanned(first) if first.account != scan.account) {
            ticket.version += u64::from(!std::mem::replace(&mut ticket.contested, true));
            return Err(Rejection::TicketAlreadyUsed);
        }
        require_waiting(ticket, step.now())?;
        self.advance(step.now(), S::Scanned(Scan { scanned_at_ms: step.now(), ..scan.clone() }))
    }

    /// Only the account that the companion named can type its code, and a few wrong codes lock the ticket. If it
    /// named none, the code works like a QR code, and a wrong one changes nothing (I54).
    pub(super) fn type_code(&mut self, step: &Step<'_>, scan: &Scan, is_correct: bool) -> Reply {
        require_scanner(step, scan)?;
        let ticket = self.ticket.as_mut().ok_or(Rejection::TicketNotFound)?;
        let waiting = require_waiting(ticket, step.now());
        let wrong_tries = match &mut ticket.method {
            Method::Code { account, wrong_tries } if *account == scan.account => wrong_tries,
            Method::UnboundCode if is_correct => return self.bind(step, scan),
            Method::Code { .. } | Method::UnboundCode | Method::Qr => return Err(Rejection::TicketNotFound),
        };
        match waiting {
            // A wrong code may have reached a stranger's ticket, whose fate is no answer to it.
            Err(_) if !is_correct && ticket.terms.is_some() && ticket.state != S::Locked => {
                Err(Rejection::TicketNotFound)
            }
            Err(rejection) => Err(rejection),
            Ok(()) if is_correct => {
                self.advance(step.now(), S::Scanned(Scan { scanned_at_ms: step.now(), ..scan.clone() }))
            }
            Ok(()) => {
                *wrong_tries += 1;
                let tries_max = ticket.terms.as_ref().map_or(CODE_TRIES_MAX, |terms| terms.code_tries_max);
                let left = tries_max.saturating_sub(*wrong_tries);
                let state = if left == 0 { S::Locked } else { ticket.state.clone() };
                self.advance(step.now(), state).and(Err(Rejection::CodeMismatch { left }))
            }
        }
    }

    pub(super) fn deny(&mut self, step: &Step<'_>) -> Reply {
        match &self.existing()?.state {
            S::Scanned(scan) => {
                // A denial is safe under any epoch.
                let is_scanner = matches!(&step.invocation.principal, Principal::Session { session, key, .. }
                    if (*session, *key) == (scan.approver, scan.approver_key));
                require(is_scanner, Rejection::ProofInvalid)?;
                self.advance(step.now(), S::Denied)
            }
            S::Denied => self.reply(),
            other => Err(rejection_in(other)),
        }
    }

    /// Once a ticket is approved, only the account can decide that it is cancelled.
    pub(super) fn cancel(&mut self, step: &Step<'_>) -> Reply {
        let ticket = self.existing()?;
        require(step.invocation.principal == Principal::Key(ticket.device_key), Rejection::ProofInvalid)?;
        if is_waiting(ticket) { self.advance(step.now(), S::Cancelled) } else { self.reply() }
    }

    /// Copies the account's decision into an approved ticket.
    pub(super) fn settle(&mut self, step: &Step<'_>, outcome: &TicketOutcome) -> Reply {
        match &self.existing()?.state {
            S::Approved { scan, envelope, .. } => self.advance(step.now(), settled(scan, envelope, outcome.clone())),
            _ => self.reply(),
        }
    }

    pub(super) fn advance(&mut self, now_ms: u64, state: S) -> Reply {
        if let Some(ticket) = &mut self.ticket {
            (ticket.state, ticket.version) = (state, ticket.version + 1);
            self.retention = Retention(now_ms + if is_abandoned(ticket) { ABANDONED_KEPT_MS } else { DAY_MS });
        }
        self.reply()
    }

    pub(super) fn reply(&self) -> Reply {
        Ok(Outcome::Ticket(Arc::new(self.existing()?.clone())))
    }

    fn existing(&self) -> Result<&Ticket, Rejection> {
        self.ticket.as_ref().ok_or(Rejection::TicketNotFound)
    }
}

impl Model {
    /// The session that scanned approves exactly this ticket, key and envelope, in time (I7).
    pub(super) fn approve(
        &mut self,
        step: &Step<'_>,
        id: &TicketId,
        approval: &Approval,
        envelope: &[u8],
        number: Option<MatchNumber>,
        lifetime_ms: u64,
    ) -> Reply {
        let ticket = self.pairing(id).existing()?.clone();
        let session_lifetime_ms = shorter(ticket.session_lifetime_ms, lifetime_ms);
        let scan = match &ticket.state {
            S::Scanned(scan) => scan,
            S::Approved { scan, approval: first, .. }
                if as_signed(first, Some(scan.approver_key)) == as_signed(approval, Some(scan.approver_key))
                    && session_lifetime_ms == ticket.session_lifetime_ms =>
            {
                return self.pairing(id).reply();
            }
            other => return Err(rejection_in(other)),
        };
        require(approval.auth_epoch == scan.auth_epoch, Rejection::EpochChanged { auth_epoch: scan.auth_epoch })?;
        require_scanner(step, scan)?;
        require_waiting(&ticket, step.now())?;
        require(step.now() <= scan.scanned_at_ms.saturating_add(approval.lifetime_ms), Rejection::TicketExpired)?;
        let covers = (&approval.account, approval.approver, approval.ticket) == (&scan.account, scan.approver, *id)
            && approval.device_key_hash == hashes::of_bytes(ticket.device_key.as_bytes())
            && approval.envelope_hash == hashes::of_bytes(envelope);
        require(covers, Rejection::ApprovalInvalid)?;
        let is_matched = match number {
            Some(number) => u64::from(number.number()) == hashes::match_number(&ticket.device_key, id),
            None => !needs_number(&ticket, scan),
        };
        require(is_matched, Rejection::StepUpRequired)?;
        require_lifetime(lifetime_ms)?;

        let ticket = self.pairing(id).ticket.insert(Ticket { session_lifetime_ms, ..ticket.clone() }).clone();
        let state = match self.decide_at_once(step, &ticket, scan, approval) {
            Some(outcome) => settled(scan, envelope, outcome),
            None => S::Approved {
                scan: scan.clone(),
                approval: approval.clone(),
                envelope: envelope.to_vec(),
                approved_at_ms: step.now(),
                approved_by: step.invocation.request,
            },
        };
        self.pairing(id).advance(step.now(), state)
    }

    pub(super) fn expire(&mut self, step: &Step<'_>, tickets: &[TicketId]) -> Reply {
        for id in tickets.iter().take(EXPIRED_AT_ONCE_MAX).filter(|id| (step.is_writable)(&Subject::Ticket(**id))) {
            let pairing = self.pairing(id);
            if pairing.ticket.as_ref().is_some_and(|ticket| is_overdue(ticket, step.now())) {
                pairing.advance(step.now(), S::Expired)?;
            }
        }
        Ok(Outcome::Done)
    }
}

fn is_waiting(ticket: &Ticket) -> bool {
    matches!(ticket.state, S::Open | S::Scanned(_))
}

pub(super) fn is_overdue(ticket: &Ticket, now_ms: u64) -> bool {
    is_waiting(ticket) && now_ms >= ticket.deadline_ms
}

/// Whether the ticket has terms, and nothing has happened to it except perhaps its end.
pub(super) fn is_abandoned(ticket: &Ticket) -> bool {
    ticket.terms.is_some() && matches!((&ticket.state, ticket.version), (S::Open, 1) | (S::Expired | S::Cancelled, 2))
}

fn require_waiting(ticket: &Ticket, now_ms: u64) -> Result<(), Rejection> {
    require(is_waiting(ticket), rejection_in(&ticket.state))?;
    require(now_ms < ticket.deadline_ms, Rejection::TicketExpired)
}

fn require_scanner(step: &Step<'_>, scan: &Scan) -> Result<(), Rejection> {
    let scanner = Principal::Session { session: scan.approver, key: scan.approver_key, auth_epoch: scan.auth_epoch };
    require(step.invocation.principal == scanner, Rejection::ProofInvalid)
}

/// A typed code does not carry the companion's key, so the owner always confirms a number derived from it.
fn needs_number(ticket: &Ticket, scan: &Scan) -> bool {
    let here = &ticket.requester.location;
    ticket.method != Method::Qr
        || match ticket.terms.as_ref().map(|terms| terms.step_up) {
            None | Some(StepUp::Never) => false,
            Some(StepUp::DifferentContext) => here.is_empty() || scan.location.as_ref() != Some(here),
            Some(StepUp::Always) => true,
        }
}

/// What identifies an approval. A P-256 signature does not, because it differs each time.
pub(super) fn as_signed(approval: &Approval, approver: Option<PublicKey>) -> Approval {
    let mut approval = approval.clone();
    if approver.is_some_and(|key| key.as_bytes().len() != PublicKey::LEN) {
        approval.signature.0.fill(0);
    }
    approval
}

fn settled(scan: &Scan, envelope: &[u8], outcome: TicketOutcome) -> S {
    let account = scan.account.clone();
    match outcome {
        TicketOutcome::Linked(receipt) => S::Linked { account, receipt, envelope: envelope.to_vec() },
        TicketOutcome::Refused(reason) => S::Refused { account, reason },
        TicketOutcome::Cancelled => S::Cancelled,
        TicketOutcome::Expired => S::Expired,
    }
}

/// The rejection of a step that the state does not allow.
fn rejection_in(state: &S) -> Rejection {
    match state {
        S::Open | S::Scanned(_) => Rejection::TicketNotReady,
        S::Approved { .. } | S::Linked { .. } => Rejection::TicketAlreadyUsed,
        S::Refused { reason, .. } => reason.clone(),
        S::Expired => Rejection::TicketExpired,
        S::Denied => Rejection::TicketDenied,
        S::Cancelled => Rejection::TicketCancelled,
        S::Locked => Rejection::TicketLocked,
    }
}
