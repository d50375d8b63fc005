//! The ticket state machine: OPEN → SCANNED → APPROVED → settled.

use std::sync::Arc;

use super::{StepResult, Tx};
use crate::account::lifetime;
use crate::code::{CodeLookup, MatchNumber};
use crate::crypto::canonical::sha256;
use crate::id::{RequestId, SessionId, TicketId};
use crate::invariants;
use crate::limits;
use crate::model::{Account, Method, Rejection, Role, Scan, Ticket, TicketOutcome, TicketState, oversized_field};
use crate::mutant;
use crate::outcome::{Aggregate, Effect, Outcome};
use crate::state::{Key, ReadError, Record, Timer, record};
use crate::state_machine::command::{Command, Invocation, Principal};
use crate::state_machine::events;

impl Tx<'_> {
    /// A copy of the ticket to change.
    pub(crate) fn ticket(&self, id: &TicketId) -> Result<Option<Ticket>, ReadError> {
        Ok(self.shared_ticket(id)?.map(Arc::unwrap_or_clone))
    }

    pub(super) fn shared_ticket(&self, id: &TicketId) -> Result<Option<Arc<Ticket>>, ReadError> {
        Ok(record!(Ticket, self.get(&Key::Ticket(*id))?))
    }

    /// Moves the ticket to state `to`, updates its timers and returns it.
    pub(super) fn advance(&mut self, mut ticket: Ticket, to: TicketState) -> StepResult {
        let before = std::mem::replace(&mut ticket.state, to);
        ticket.version += 1;
        let checked =
            invariants::check_transition(&before, &ticket.state).and_then(|()| invariants::check_ticket(&ticket));
        if let Err(violation) = checked {
            panic!("ticket invariant violated, stopping this replica: {violation}");
        }
        self.notify_home(&before, &ticket);
        self.events.extend(events::of_ticket(&before, &ticket, self.shard.time_ms));
        match &before {
            TicketState::Open | TicketState::Scanned(_) if ticket.is_compact() => {
                let opened = u64::from(ticket.version == 1);
                let finished = u64::from(!ticket.state.is_waiting());
                self.shard.waiting_tickets = (self.shard.waiting_tickets + opened).saturating_sub(finished);
            }
            TicketState::Open | TicketState::Scanned(_) => {
                self.delete(Key::Timer(ticket.deadline_ms, Timer::TicketDeadline(ticket.id)));
            }
            TicketState::Approved { approved_at_ms, .. } => {
                self.delete(Key::Timer(approved_at_ms + limits::SAGA_TAKEOVER_MS, Timer::Saga(ticket.id)));
            }
            _ => {}
        }
        let (due_ms, timer) = self.ticket_timer(&ticket);
        // A compact ticket keeps the timer that it got when it was opened.
        if !matches!(timer, Timer::TicketExpiry(_)) || ticket.version == 1 {
            self.set_timer(due_ms, timer);
        }
        if ticket.terms.is_some() && !ticket.is_compact() && ticket.state.is_terminal() {
            self.set_timer(due_ms, Timer::TicketReplyRemoval(ticket.id, ticket.opened_by));
        }
        self.touched.push(Aggregate::Ticket(ticket.id));
        let ticket = Arc::new(ticket);
        self.put(Key::Ticket(ticket.id), Record::Ticket(ticket.clone()));
        Ok(Ok(Outcome::Ticket(ticket)))
    }

    /// The timer for a ticket that has just entered its state.
    pub(super) fn ticket_timer(&self, ticket: &Ticket) -> (u64, Timer) {
        match &ticket.state {
            state if state.is_waiting() && ticket.is_compact() => (ticket.deadline_ms, Timer::TicketExpiry(ticket.id)),
            TicketState::Open | TicketState::Scanned(_) => (ticket.deadline_ms, Timer::TicketDeadline(ticket.id)),
            TicketState::Approved { approved_at_ms, .. } => {
                (approved_at_ms + limits::SAGA_TAKEOVER_MS, Timer::Saga(ticket.id))
            }
            _ => (self.now() + retention_ms(ticket), Timer::TicketRemoval(ticket.id)),
        }
    }

    /// Schedules the removal of a stored reply that has its own key. For the request that opened a live ticket with
    /// terms, [`Self::advance`] does so when the ticket ends.
    pub(super) fn schedule_ticket_reply_removal(
        &mut self,
        id: &TicketId,
        request: &RequestId,
    ) -> Result<(), ReadError> {
        let kept_ms = match self.shared_ticket(id)?.filter(|ticket| ticket.terms.is_some()) {
            Some(ticket) if ticket.state.is_terminal() => retention_ms(&ticket),
            Some(ticket) if ticket.opened_by == *request => return Ok(()),
            // A scan that came too late.
            Some(ticket) if ticket.is_unscanned() && self.now() >= ticket.deadline_ms => retention_ms(&ticket),
            _ => limits::RESULT_TTL_MS,
        };
        self.set_timer(self.now() + kept_ms, Timer::TicketReplyRemoval(*id, *request));
        Ok(())
    }

    /// Opens a ticket. `existing` is the stored ticket with the same id.
    pub(super) fn open(&mut self, invocation: &Invocation, existing: Option<Arc<Ticket>>) -> StepResult {
        let Command::Open {
            ticket: id,
            device_key,
            method,
            requester,
            key,
            terms,
            code_digest,
            context,
            session_lifetime_ms,
        } = &invocation.command
        else {
            return Ok(Err(Rejection::InvalidRequest("command")));
        };
        if invocation.principal != Principal::Key(*device_key) {
            return Ok(Err(Rejection::ProofInvalid));
        }
        if *id != TicketId::compose(id.region(), id.slot(), device_key, &invocation.request) {
            return Ok(Err(Rejection::InvalidRequest("ticket")));
        }
        if let Some(field) = oversized_field(&requester.device) {
            return Ok(Err(Rejection::InvalidRequest(field)));
        }
        if requester.location.len() > limits::LABEL_BYTES_MAX || context.iter().any(|it| it.is_oversized()) {
            return Ok(Err(Rejection::InvalidRequest("location")));
        }
        if !lifetime::is_valid(*session_lifetime_ms) {
            return Ok(Err(Rejection::InvalidRequest("session_lifetime_ms")));
        }
        if let Some(ticket) = existing {
            return Ok(Ok(Outcome::Ticket(ticket)));
        }
        let ttl_ms = terms.as_ref().map_or(method.default_ttl_ms(), |terms| terms.ttl_ms);
        let method = match method {
            Method::Qr => Method::Qr,
            Method::UnboundCode => {
                if let Some(digest) = code_digest {
                    self.index_code(Key::UnboundCode(id.slot(), *digest), id, ttl_ms)?;
                }
                Method::UnboundCode
            }
            Method::Code { account, .. } => {
                let lookup = code_digest.map(|digest| CodeLookup { digest, ttl_ms });
                self.emit(Effect::AttachCode {
                    account: account.clone(),
                    ticket: *id,
                    requester: requester.clone(),
                    lookup,
                });
                Method::Code { account: account.clone(), wrong_tries: 0 }
            }
        };
        let ticket = Ticket {
            id: *id,
            device_key: *device_key,
            method,
            contested: false,
            opened_by: invocation.request,
            requester: requester.clone(),
            context: context.clone(),
            key: *key,
            terms: terms.clone(),
            opened_at_ms: self.now(),
            deadline_ms: self.now().saturating_add(ttl_ms),
            version: 0,
            state: TicketState::Open,
            replies: self.is_compact.then(Default::default),
            session_lifetime_ms: *session_lifetime_ms,
            reference_salt: 0,
        };
        self.advance(ticket, TicketState::Open)
    }

    /// It has no event, because the leader has reported the ticket's steps so far.
    pub(super) fn store_ticket(&mut self, held: &Ticket) -> StepResult {
        if held.method != Method::Qr || !held.is_unscanned() || !held.is_compact() {
            return Ok(Err(Rejection::InvalidRequest("ticket")));
        }
        if self.shared_ticket(&held.id)?.is_none() {
            // The leader's estimate of shard time may have been ahead of the log.
            let mut ticket = Ticket { opened_at_ms: held.opened_at_ms.min(self.now()), ..held.clone() };
            for reply in ticket.replies.iter_mut().flat_map(|replies| &mut replies.inline) {
                reply.log_index = self.log_index;
            }
            self.shard.waiting_tickets += u64::from(ticket.state.is_waiting());
            let (due_ms, timer) = self.ticket_timer(&ticket);
            self.set_timer(due_ms, timer);
            self.touched.push(Aggregate::Ticket(ticket.id));
            self.put(Key::Ticket(ticket.id), Record::Ticket(ticket.into()));
        }
        Ok(Ok(Outcome::Done))
    }

    pub(super) fn scan(&mut self, invocation: &Invocation, id: &TicketId, scan: &Scan) -> StepResult {
        let principal =
            Principal::Session { session: scan.approver, key: scan.approver_key, auth_epoch: scan.auth_epoch };
        if invocation.principal != principal {
            return Ok(Err(Rejection::ProofInvalid));
        }
        let Some(ticket) = self.ticket(id)?.filter(|ticket| ticket.method == Method::Qr) else {
            return Ok(Err(Rejection::TicketNotFound));
        };
        self.bind(ticket, scan)
    }

    /// Applies a scan to a ticket that names no account.
    pub(super) fn bind(&mut self, ticket: Ticket, scan: &Scan) -> StepResult {
        let is_taken = matches!(&ticket.state, TicketState::Scanned(earlier) if earlier.account != scan.account);
        mutant!(let is_taken = is_taken && (ticket.method == Method::Qr || !crate::mutants::code_changes_account()));
        match &ticket.state {
            // The ticket stays bound to the first account, and the companion is warned that it is contested.
            TicketState::Scanned(_) if is_taken => {
                let state = ticket.state.clone();
                if !ticket.contested {
                    let _ = self.advance(Ticket { contested: true, ..ticket }, state)?;
                }
                Ok(Err(Rejection::TicketAlreadyUsed))
            }
            TicketState::Open | TicketState::Scanned(_) if self.now() >= ticket.deadline_ms => {
                Ok(Err(Rejection::TicketExpired))
            }
            // A second scan by the same account renews the epoch that the approval will be checked against.
            TicketState::Open | TicketState::Scanned(_) => {
                let scan = Scan { scanned_at_ms: self.now(), ..scan.clone() };
                self.advance(ticket, TicketState::Scanned(scan))
            }
            _ => Ok(Err(rejection_for(&ticket.state))),
        }
    }

    pub(super) fn approve(&mut self, invocation: &Invocation) -> StepResult {
        let Command::Approve { ticket: id, approval, envelope: bytes, number, session_lifetime_ms } =
            &invocation.command
        else {
            return Ok(Err(Rejection::InvalidRequest("command")));
        };
        let Some(mut ticket) = self.ticket(id)? else { return Ok(Err(Rejection::TicketNotFound)) };
        let lifetime_ms = lifetime::shorter(ticket.session_lifetime_ms, *session_lifetime_ms);
        let scan = match &ticket.state {
            TicketState::Scanned(scan) => scan,
            TicketState::Open => return Ok(Err(Rejection::TicketNotReady)),
            // The same approval under a new request id. A different approval (another replaced session or envelope, or
            // a shorter lifetime) is too late and must not be reported as accepted.
            TicketState::Approved { approval: existing, scan, .. }
                if existing.is_same(approval, &scan.approver_key) && lifetime_ms == ticket.session_lifetime_ms =>
            {
                return Ok(Ok(Outcome::Ticket(ticket.into())));
            }
            other => return Ok(Err(rejection_for(other))),
        };
        if approval.auth_epoch != scan.auth_epoch {
            return Ok(Err(Rejection::EpochChanged { auth_epoch: scan.auth_epoch }));
        }
        let principal =
            Principal::Session { session: scan.approver, key: scan.approver_key, auth_epoch: scan.auth_epoch };
        if invocation.principal != principal {
            return Ok(Err(Rejection::ProofInvalid));
        }
        if self.now() >= ticket.deadline_ms || self.now() > scan.scanned_at_ms.saturating_add(approval.lifetime_ms) {
            return Ok(Err(Rejection::TicketExpired));
        }
        if bytes.len() > limits::ENVELOPE_BYTES_MAX {
            return Ok(Err(Rejection::InvalidRequest("envelope")));
        }
        if !lifetime::is_valid(*session_lifetime_ms) {
            return Ok(Err(Rejection::InvalidRequest("session_lifetime_ms")));
        }
        let is_for_key = approval.device_key_hash == sha256(&[ticket.device_key.as_bytes()]);
        mutant!(let is_for_key = is_for_key || crate::mutants::approval_key_unchecked());
        let covers = approval.account == scan.account
            && approval.ticket == ticket.id
            && approval.approver == scan.approver
            && is_for_key
            && approval.envelope_hash == sha256(&[bytes]);
        if !covers {
            return Ok(Err(Rejection::ApprovalInvalid));
        }
        let must_match = number.is_some() || ticket.needs_number_match();
        if must_match && *number != Some(MatchNumber::of(&ticket.device_key, &ticket.id)) {
            return Ok(Err(Rejection::StepUpRequired));
        }
        ticket.session_lifetime_ms = lifetime_ms;
        let envelope_bytes = bytes.clone();
        let state = match self.link_locally(&ticket, scan, approval)? {
            Some(outcome) => settled_state(scan, envelope_bytes, outcome),
            None => TicketState::Approved {
                scan: scan.clone(),
                approval: approval.clone(),
                envelope: envelope_bytes,
                approved_at_ms: self.now(),
                approved_by: invocation.request,
            },
        };
        self.advance(ticket, state)
    }

    pub(super) fn deny(&mut self, invocation: &Invocation, id: &TicketId) -> StepResult {
        let Some(ticket) = self.ticket(id)? else { return Ok(Err(Rejection::TicketNotFound)) };
        match &ticket.state {
            TicketState::Scanned(scan) => {
                let by_approver = matches!(&invocation.principal, Principal::Session { session, key, .. }
                    if *session == scan.approver && *key == scan.approver_key);
                if !by_approver {
                    return Ok(Err(Rejection::ProofInvalid));
                }
                self.advance(ticket, TicketState::Denied)
            }
            TicketState::Denied => Ok(Ok(Outcome::Ticket(ticket.into()))),
            TicketState::Open => Ok(Err(Rejection::TicketNotReady)),
            other => Ok(Err(rejection_for(other))),
        }
    }

    /// Cancels an OPEN or SCANNED ticket. An APPROVED one must be cancelled at the account's shard instead.
    pub(super) fn cancel(&mut self, invocation: &Invocation, id: &TicketId) -> StepResult {
        let Some(ticket) = self.ticket(id)? else { return Ok(Err(Rejection::TicketNotFound)) };
        if invocation.principal != Principal::Key(ticket.device_key) {
            return Ok(Err(Rejection::ProofInvalid));
        }
        mutant! { if let Some(to) = crate::mutants::cancel_beats_link(&ticket) { return self.advance(ticket, to) } }
        match &ticket.state {
            TicketState::Open | TicketState::Scanned(_) => self.advance(ticket, TicketState::Cancelled),
            _ => Ok(Ok(Outcome::Ticket(ticket.into()))),
        }
    }

    pub(super) fn expire(&mut self, tickets: &[TicketId]) -> StepResult {
        for id in tickets.iter().take(limits::EXPIRE_TICKETS_MAX) {
            let Some(ticket) = self.ticket(id)? else { continue };
            if ticket.state.is_waiting()
                && ticket.deadline_ms <= self.now()
                && self.shard.accepts_writes(|| Some(id.slot()))
            {
                let _ = self.advance(ticket, TicketState::Expired)?;
            }
        }
        Ok(Ok(Outcome::Done))
    }

    /// Expires a compact ticket that is still waiting at its deadline.
    pub(super) fn on_ticket_expiry(&mut self, id: &TicketId) -> Result<(), ReadError> {
        if !self.writes.contains_key(&Key::Ticket(*id)) && !self.view.is_ticket_waiting(id)? {
            return Ok(());
        }
        mutant! { if crate::mutants::scan_cancels_deadline(self, id)? { return Ok(()) } }
        if self.shard.accepts_writes(|| Some(id.slot())) {
            // A ticket that was opened again or migrated back has a later deadline, with a timer of its own.
            let _ = self.expire(&[*id])?;
        } else {
            // The slot is migrating. Afterwards the ticket is either writable or gone.
            self.set_timer(self.now() + limits::TICK_INTERVAL_MS, Timer::TicketExpiry(*id));
        }
        Ok(())
    }

    /// Records the account's decision. An already settled ticket is returned unchanged.
    pub(super) fn settle(&mut self, id: &TicketId, outcome: &TicketOutcome) -> StepResult {
        let Some(ticket) = self.ticket(id)? else { return Ok(Err(Rejection::TicketNotFound)) };
        let TicketState::Approved { scan, envelope, .. } = &ticket.state else {
            return Ok(Ok(Outcome::Ticket(ticket.into())));
        };
        let settled = settled_state(scan, envelope.clone(), outcome.clone());
        self.advance(ticket, settled)
    }
}

/// How long a ticket is kept after it ends. Anyone can open tickets, so those that no account touched go early (I33).
fn retention_ms(ticket: &Ticket) -> u64 {
    let is_abandoned = ticket.terms.is_some() && ticket.is_unscanned();
    mutant!(let is_abandoned = is_abandoned || crate::mutants::scanned_ticket_removed_early());
    mutant! { if is_abandoned && crate::mutants::unscanned_ticket_removed_at_once() { return 0 } }
    if is_abandoned { limits::UNSCANNED_TICKET_KEPT_MS } else { limits::TICKET_KEPT_MS }
}

/// Checks a link against the companion limit in its ticket's terms. The session that it replaces does not count.
pub(crate) fn check_policy_limit(
    account: &Account,
    replaced: Option<SessionId>,
    companions_max: Option<u32>,
) -> Result<(), Rejection> {
    let Some(max) = companions_max else { return Ok(()) };
    let staying = account.sessions.iter().filter(|s| s.role == Role::Companion && Some(s.id) != replaced);
    let now = u32::try_from(staying.count()).unwrap_or(u32::MAX);
    if now < max { Ok(()) } else { Err(Rejection::PolicyLimitReached { now, max }) }
}

/// The state of an approved ticket after `outcome`.
fn settled_state(scan: &Scan, envelope: Vec<u8>, outcome: TicketOutcome) -> TicketState {
    let account = scan.account.clone();
    match outcome {
        TicketOutcome::Linked(receipt) => TicketState::Linked { account, receipt, envelope },
        TicketOutcome::Refused(reason) => TicketState::Refused { account, reason },
        TicketOutcome::Cancelled => TicketState::Cancelled,
        TicketOutcome::Expired => TicketState::Expired,
    }
}

/// The rejection for a step that the ticket's state does not allow.
pub(crate) fn rejection_for(state: &TicketState) -> Rejection {
    match state {
        TicketState::Locked => Rejection::TicketLocked,
        TicketState::Expired => Rejection::TicketExpired,
        TicketState::Denied => Rejection::TicketDenied,
        TicketState::Cancelled => Rejection::TicketCancelled,
        TicketState::Refused { reason, .. } => reason.clone(),
        TicketState::Open | TicketState::Scanned(_) => Rejection::TicketNotReady,
        TicketState::Approved { .. } | TicketState::Linked { .. } => Rejection::TicketAlreadyUsed,
    }
}
