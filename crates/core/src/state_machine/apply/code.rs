//! Pairing by typed code. The ticket counts attempts, and the account's shard finds the ticket for a code.
//!
//! ```text
//!   ticket's shard   Open ──► ScanCode wrong (counted; the last locks) ──► ScanCode correct ──► approved or closed
//!                     │ outbox                                                │ outbox            │ outbox
//!   account's shard  AttachCode                                             HoldCode           DetachCode
//! ```
//!
//! These notifications may arrive late, twice or out of order. Regardless, at most one code is the account's latest and
//! a closed code stays closed. A ticket with terms also gets an index entry, which no other ticket affects (I32).
//!
//! A code that names no account needs no notification. It encodes the ticket's slot, which also has its index entry.

use super::ticket::rejection_for;
use super::{StepResult, Tx};
use crate::account::event_log::EventKind;
use crate::code::{AttachedCode, CodeIndex, CodeLookup, CodeState, Codes};
use crate::id::{AccountId, TicketId};
use crate::limits::{CODES_KEPT_MS, CODES_OVER_MAX, UNSCANNED_TICKET_KEPT_MS};
use crate::model::{Method, Rejection, Requester, Scan, Ticket, TicketState};
use crate::mutant;
use crate::outcome::{Aggregate, Effect, Outcome};
use crate::state::{Key, ReadError, Record, Timer, record};
use crate::state_machine::command::{Invocation, Principal};

impl Tx<'_> {
    /// Applies an attempt to type a ticket's code. Trusts the leader's `is_correct`, which needs the ticket key.
    pub(super) fn scan_code(
        &mut self,
        invocation: &Invocation,
        id: &TicketId,
        scan: &Scan,
        is_correct: bool,
    ) -> StepResult {
        let principal =
            Principal::Session { session: scan.approver, key: scan.approver_key, auth_epoch: scan.auth_epoch };
        if invocation.principal != principal {
            return Ok(Err(Rejection::ProofInvalid));
        }
        let Some(ticket) = self.ticket(id)? else { return Ok(Err(Rejection::TicketNotFound)) };
        if ticket.method == Method::UnboundCode {
            // No attempt is counted, or any account could lock a stranger's ticket. Frontends limit the guesses.
            return if is_correct { self.bind(ticket, scan) } else { Ok(Err(Rejection::TicketNotFound)) };
        }
        if !matches!(&ticket.method, Method::Code { account, .. } if *account == scan.account) {
            return Ok(Err(Rejection::TicketNotFound));
        }
        let is_waiting = ticket.state.is_waiting();
        let is_late = self.now() >= ticket.deadline_ms;
        // A wrong code reaches the account's latest ticket, which may be a stranger's. How that ended is no answer.
        if ticket.terms.is_some() && !is_correct && (!is_waiting || is_late) && ticket.state != TicketState::Locked {
            return Ok(Err(Rejection::TicketNotFound));
        }
        match &ticket.state {
            TicketState::Open | TicketState::Scanned(_) if is_late => Ok(Err(Rejection::TicketExpired)),
            TicketState::Open | TicketState::Scanned(_) if is_correct => {
                let scan = Scan { scanned_at_ms: self.now(), ..scan.clone() };
                self.advance(ticket, TicketState::Scanned(scan))
            }
            TicketState::Open | TicketState::Scanned(_) => self.count_failed_attempt(ticket),
            _ => Ok(Err(rejection_for(&ticket.state))),
        }
    }

    /// Counts a failed attempt, even after a correct one: the limit is per ticket.
    fn count_failed_attempt(&mut self, mut ticket: Ticket) -> StepResult {
        let tries_max = ticket.code_tries_max();
        let Method::Code { wrong_tries, .. } = &mut ticket.method else { return Ok(Err(Rejection::TicketNotFound)) };
        *wrong_tries = wrong_tries.saturating_add(1);
        let left = tries_max.saturating_sub(*wrong_tries);
        mutant! { if let Some(why) = crate::mutants::last_wrong_code_uncounted(left) { return Ok(Err(why)) } }
        let state = if left == 0 { TicketState::Locked } else { ticket.state.clone() };
        let _ = self.advance(ticket, state)?;
        Ok(Err(Rejection::CodeMismatch { left }))
    }

    /// Notifies the account's shard when a CODE ticket is scanned or stops accepting codes.
    pub(super) fn notify_home(&mut self, before: &TicketState, ticket: &Ticket) {
        let Method::Code { account, .. } = &ticket.method else { return };
        let account = account.clone();
        let id = ticket.id;
        match (before, &ticket.state) {
            (TicketState::Open, TicketState::Scanned(_)) => self.emit(Effect::HoldCode { account, ticket: id }),
            (_, TicketState::Open | TicketState::Scanned(_)) => {}
            (TicketState::Open | TicketState::Scanned(_), _) => {
                self.emit(Effect::DetachCode { account, ticket: id });
            }
            _ => {}
        }
    }

    /// Indexes the ticket's code, and makes it the account's latest unless that one has already been typed.
    pub(super) fn attach_code(
        &mut self,
        account: &AccountId,
        ticket: &TicketId,
        requester: &Requester,
        lookup: Option<CodeLookup>,
    ) -> StepResult {
        let Some(found) = self.shared_account(account)? else { return Ok(Err(Rejection::AccountNotFound)) };
        mutant!(let lookup = lookup.filter(|_| !crate::mutants::latest_code_displaces()));
        if let Some(lookup) = lookup {
            let key = Key::CodeIndex(account.clone(), found.code_index_digest(lookup.digest));
            self.index_code(key, ticket, lookup.ttl_ms)?;
        }
        let mut codes = self.codes(account)?.unwrap_or_default();
        let known = codes.over.contains(ticket) || codes.attached.as_ref().is_some_and(|code| code.ticket == *ticket);
        if known {
            return Ok(Ok(Outcome::Done));
        }
        self.record_event(account, 0, EventKind::LinkRequested(requester.clone()));
        let now_ms = self.now();
        let is_held =
            |code: &AttachedCode| code.standing == CodeState::Held && now_ms < code.attached_at_ms + code.lifetime_ms();
        if codes.attached.as_ref().is_some_and(is_held) {
            mark_closed(&mut codes, *ticket);
        } else {
            let ticket = *ticket;
            let requester = requester.clone();
            let ttl_ms = lookup.map(|lookup| lookup.ttl_ms);
            let code = AttachedCode { ticket, requester, attached_at_ms: now_ms, standing: CodeState::Waiting, ttl_ms };
            if let Some(older) = codes.attached.replace(code) {
                mark_closed(&mut codes, older.ticket);
            }
        }
        self.put_codes(account, codes);
        Ok(Ok(Outcome::Done))
    }

    /// An existing entry stays: the notification is a repeat, or two tickets have the same code and the first keeps it.
    /// The entry outlives the deadline, so that a code typed too late is not counted against another ticket.
    pub(super) fn index_code(&mut self, key: Key, ticket: &TicketId, ttl_ms: u64) -> Result<(), ReadError> {
        if self.get(&key)?.is_none() {
            let until_ms = self.now() + ttl_ms + UNSCANNED_TICKET_KEPT_MS;
            let entry = Record::CodeIndex(CodeIndex { ticket: *ticket, until_ms });
            if let Some((due_ms, timer)) = self.timer_for(&key, &entry) {
                self.set_timer(due_ms, timer);
            }
            self.put(key, entry);
        }
        Ok(())
    }

    pub(super) fn hold_code(&mut self, account: &AccountId, ticket: &TicketId) -> StepResult {
        let Some(mut codes) = self.codes(account)? else { return Ok(Ok(Outcome::Done)) };
        let waiting = |code: &&mut AttachedCode| code.ticket == *ticket && code.standing == CodeState::Waiting;
        if let Some(code) = codes.attached.as_mut().filter(waiting) {
            code.standing = CodeState::Held;
            self.put_codes(account, codes);
        }
        Ok(Ok(Outcome::Done))
    }

    /// Records the ticket as closed even if it is not attached, because AttachCode may still be in flight.
    pub(super) fn detach_code(&mut self, account: &AccountId, ticket: &TicketId) -> StepResult {
        if self.account(account)?.is_none() {
            return Ok(Err(Rejection::AccountNotFound));
        }
        let mut codes = self.codes(account)?.unwrap_or_default();
        match &mut codes.attached {
            Some(code) if code.ticket == *ticket && code.standing == CodeState::Over => return Ok(Ok(Outcome::Done)),
            Some(code) if code.ticket == *ticket => code.standing = CodeState::Over,
            _ if codes.over.contains(ticket) => return Ok(Ok(Outcome::Done)),
            _ => mark_closed(&mut codes, *ticket),
        }
        self.put_codes(account, codes);
        Ok(Ok(Outcome::Done))
    }

    /// Removes a deleted or migrated account's codes, which contain requester details.
    pub(super) fn delete_codes(&mut self, account: &AccountId) -> Result<(), ReadError> {
        if let Some(codes) = self.codes(account)? {
            self.delete(Key::Timer(codes.until_ms, Timer::CodesRemoval(account.clone())));
            self.delete(Key::Codes(account.clone()));
        }
        Ok(())
    }

    fn codes(&self, account: &AccountId) -> Result<Option<Codes>, ReadError> {
        Ok(record!(Codes, self.get(&Key::Codes(account.clone()))?))
    }

    /// Stores the account's codes and restarts the timer that removes them.
    fn put_codes(&mut self, account: &AccountId, mut codes: Codes) {
        if codes.until_ms > 0 {
            self.delete(Key::Timer(codes.until_ms, Timer::CodesRemoval(account.clone())));
        }
        codes.until_ms = match &codes.attached {
            Some(code @ AttachedCode { ttl_ms: Some(_), .. }) => {
                let is_over = code.standing == CodeState::Over;
                let deadline_ms = if is_over { 0 } else { code.attached_at_ms + code.lifetime_ms() };
                deadline_ms.max(self.now()) + UNSCANNED_TICKET_KEPT_MS
            }
            _ => self.now() + CODES_KEPT_MS,
        };
        self.set_timer(codes.until_ms, Timer::CodesRemoval(account.clone()));
        self.put(Key::Codes(account.clone()), Record::Codes(codes));
        self.touched.push(Aggregate::Account(account.clone()));
    }
}

fn mark_closed(codes: &mut Codes, ticket: TicketId) {
    codes.over.push(ticket);
    let surplus = codes.over.len().saturating_sub(CODES_OVER_MAX);
    codes.over.drain(..surplus);
}
