//! The unscanned QR tickets that a leader holds in memory. [`crate::replica::holding`] connects them to the log.
//!
//! **Invariant:** a held ticket belongs to one term. It no longer changes here once it may be in the log (I57).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kindred_core::id::{RegionIndex, TicketId};
use kindred_core::limits::{HELD_TICKETS_MAX, PROPOSE_WITHIN_MS_MAX, SHARD_TIME_STEP_MS_MAX, UNSCANNED_TICKET_KEPT_MS};
use kindred_core::model::{Ticket, TicketState};
use kindred_core::mutant;
use kindred_core::outcome::{Outcome, Reply};
use kindred_core::state::{Key, ReadError, Record, Shard};
use kindred_core::state_machine::apply::apply;
use kindred_core::state_machine::command::{Command, Entry, Invocation};
use kindred_core::state_machine::events::Event;
use kindred_core::state_machine::memory::Memory;
use tokio::time::Instant;

/// The shard time within which a queued command is applied, if it ever is.
const APPLIED_WITHIN_MS: u64 = PROPOSE_WITHIN_MS_MAX + 2 * SHARD_TIME_STEP_MS_MAX;

#[derive(Default)]
pub(crate) struct HeldTickets {
    /// Whether the cluster's settings allow holding new tickets.
    pub(crate) is_enabled: bool,
    /// No new ticket is held before this time, because leadership is being transferred.
    pub(crate) paused_until: Option<Instant>,
    term: u64,
    /// Differs from that of every other leader and term. A late copy of an Open can reopen a ticket that was cancelled
    /// and then lost, and the salt gives it other QR codes.
    salt: u64,
    tickets: BTreeMap<TicketId, Held>,
    timers: BTreeSet<(u64, TicketId)>,
    /// The tickets that have ended since the last sweep.
    ended: Vec<TicketId>,
    logged_opens: LoggedOpens,
}

/// The Opens that may be on their way to the log. Their retries must follow them there, because the stored ticket
/// would replace a held one, which may have other QR codes and the terms of another policy.
#[derive(Default)]
struct LoggedOpens {
    /// The shard time by which each is applied, if it ever is.
    until_ms: BTreeMap<TicketId, u64>,
    /// The same for those that found no room.
    others_until_ms: u64,
}

impl LoggedOpens {
    fn add(&mut self, id: TicketId, now_ms: u64) {
        if self.until_ms.len() < HELD_TICKETS_MAX {
            self.until_ms.insert(id, now_ms + APPLIED_WITHIN_MS);
        } else {
            self.others_until_ms = now_ms + APPLIED_WITHIN_MS;
        }
    }

    fn may_have(&self, id: &TicketId, now_ms: u64) -> bool {
        now_ms < self.others_until_ms || self.until_ms.contains_key(id)
    }
}

struct Held {
    ticket: Arc<Ticket>,
    /// When the ticket expires or, if it has ended, is removed.
    due_ms: u64,
    may_be_logged: bool,
}

/// How a verified command is decided.
#[allow(clippy::large_enum_variant)] // values are short-lived
pub(crate) enum Route {
    Memory(Reply, Vec<Event>),
    /// By the log, which must first get this ticket.
    Log(Option<Arc<Ticket>>),
}

#[derive(Default)]
pub(crate) struct Sweep {
    pub(crate) ended: Vec<TicketId>,
    /// Tickets that are due, and that only the log may change.
    pub(crate) to_store: Vec<Arc<Ticket>>,
}

impl HeldTickets {
    /// Drops the tickets of an earlier term, because another leader may have reported them as lost. `replica` is
    /// this replica's id, which is random.
    pub(crate) fn enter_term(&mut self, term: u64, replica: u64) {
        if term > self.term {
            let salt = replica.wrapping_add(term);
            *self = Self { is_enabled: self.is_enabled, term, salt, ..Self::default() };
        }
    }

    pub(crate) fn get(&self, id: &TicketId) -> Option<Arc<Ticket>> {
        self.tickets.get(id).map(|held| held.ticket.clone())
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<Ticket>> {
        self.tickets.values().map(|held| &held.ticket)
    }

    pub(crate) fn waiting(&self) -> usize {
        self.all().filter(|ticket| ticket.state.is_waiting()).count()
    }

    /// Forgets a ticket, because it is stored or gone.
    pub(crate) fn remove(&mut self, id: &TicketId) {
        self.logged_opens.until_ms.remove(id);
        if let Some(held) = self.tickets.remove(id) {
            self.timers.remove(&(held.due_ms, *id));
        }
    }

    /// Decides a command for a ticket that is not stored. `is_confirmed` says that the leader may do so alone.
    pub(crate) fn route(
        &mut self,
        id: &TicketId,
        invocation: &Invocation,
        is_confirmed: bool,
        now_ms: u64,
    ) -> Result<Route, ReadError> {
        let has_room = self.tickets.len() < HELD_TICKETS_MAX;
        let is_open = matches!(invocation.command, Command::Open { .. });
        let Some(held) = self.tickets.get_mut(id) else {
            let is_paused = self.paused_until.is_some_and(|until| Instant::now() < until);
            if is_open && is_confirmed && has_room && !is_paused && !self.logged_opens.may_have(id, now_ms) {
                return self.run(None, invocation, now_ms);
            }
            if is_open {
                self.logged_opens.add(*id, now_ms);
            }
            return Ok(Route::Log(None));
        };
        let ticket = held.ticket.clone();
        let is_cancel = matches!(invocation.command, Command::Cancel { .. });
        mutant!(held.may_be_logged &= !crate::mutants::cancel_overtakes_scan());
        held.may_be_logged |= !(is_confirmed && (is_open || is_cancel));
        if held.may_be_logged {
            Ok(Route::Log(Some(ticket)))
        } else if ticket.state.is_terminal() {
            Ok(Route::Memory(Ok(Outcome::Ticket(ticket)), Vec::new()))
        } else {
            self.run(Some(ticket), invocation, now_ms)
        }
    }

    /// Returns the tickets that match, which from now on only the log may change.
    pub(crate) fn hand_over(&mut self, is_wanted: impl Fn(&TicketId) -> bool) -> Vec<Arc<Ticket>> {
        let mut tickets = Vec::new();
        for (_, held) in self.tickets.iter_mut().filter(|(id, _)| is_wanted(id)) {
            held.may_be_logged = true;
            tickets.push(held.ticket.clone());
        }
        // If time runs out, the codes that are still displayed matter most.
        tickets.sort_by_key(|ticket| ticket.state.is_terminal());
        tickets
    }

    /// Expires and removes the tickets that are due.
    pub(crate) fn sweep(&mut self, now_ms: u64) -> Sweep {
        let due: Vec<_> = self.timers.iter().take_while(|(due_ms, _)| *due_ms <= now_ms).map(|(_, id)| *id).collect();
        self.logged_opens.until_ms.retain(|_, until_ms| now_ms < *until_ms);
        let mut to_store = Vec::new();
        for id in due {
            match self.tickets.get(&id) {
                Some(held) if held.may_be_logged => to_store.push(held.ticket.clone()),
                Some(Held { ticket, .. }) if ticket.state.is_waiting() => {
                    let version = ticket.version + 1;
                    let expired = Ticket { state: TicketState::Expired, version, ..Ticket::clone(ticket) };
                    self.put(expired.into(), now_ms);
                }
                _ => self.remove(&id),
            }
        }
        Sweep { ended: std::mem::take(&mut self.ended), to_store }
    }

    /// Runs the state machine on this ticket alone, so that held and stored tickets follow the same rules.
    fn run(&mut self, ticket: Option<Arc<Ticket>>, invocation: &Invocation, now_ms: u64) -> Result<Route, ReadError> {
        let entry = Entry {
            elapsed_ms: 0,
            wall_ms: 0,
            entropy: [0; 32],
            assigns_status_indexes: true,
            is_compact: true,
            event_retention_ms: 0,
            has_revocation_rules: true,
            has_removal_rules: false,
            steady_wall_ms: 0,
            has_lock_events: false,
            commands: vec![invocation.clone()],
        };
        let is_new = ticket.is_none();
        let view = view_of(Shard { time_ms: now_ms, ..Shard::default() }, ticket);
        let mut applied = apply(&view, &entry, 0, RegionIndex(0))?;
        let (mut reply, _) = applied.replies.swap_remove(0);
        if let Ok(Outcome::Ticket(ticket)) = &mut reply {
            if is_new {
                Arc::make_mut(ticket).reference_salt = self.salt;
            }
            self.put(ticket.clone(), now_ms);
        }
        Ok(Route::Memory(reply, applied.events))
    }

    fn put(&mut self, ticket: Arc<Ticket>, now_ms: u64) {
        self.remove(&ticket.id);
        let has_ended = ticket.state.is_terminal();
        let due_ms = if has_ended { now_ms + UNSCANNED_TICKET_KEPT_MS } else { ticket.deadline_ms };
        self.ended.extend(has_ended.then_some(ticket.id));
        self.timers.insert((due_ms, ticket.id));
        self.tickets.insert(ticket.id, Held { ticket, due_ms, may_be_logged: false });
    }
}

/// All the state that a command or query about an unscanned ticket reads.
pub(crate) fn view_of(shard: Shard, ticket: Option<Arc<Ticket>>) -> Memory {
    let mut view = Memory::default();
    view.records.insert(Key::Shard, Record::Shard(shard));
    view.records.extend(ticket.map(|ticket| (Key::Ticket(ticket.id), Record::Ticket(ticket))));
    view
}

#[cfg(test)]
mod tests {
    use kindred_core::id::{PublicKey, RequestId, Slot};
    use kindred_core::limits::QR_TICKET_TTL_MS;
    use kindred_core::model::{Method, Requester};
    use kindred_core::state_machine::command::Principal;

    use super::*;

    fn leader() -> HeldTickets {
        let mut held = HeldTickets::default();
        held.enter_term(1, 100);
        held
    }

    fn key() -> PublicKey {
        PublicKey::ed25519([1; 32])
    }

    fn id(number: u128) -> TicketId {
        TicketId::compose(RegionIndex(0), Slot(0), &key(), &RequestId(number.to_be_bytes()))
    }

    /// The ticket's state if memory has decided the command.
    fn send(held: &mut HeldTickets, ticket: TicketId, request: u128, command: Command) -> Option<TicketState> {
        let request = RequestId(request.to_be_bytes());
        let invocation = Invocation { request, policy_version: 0, principal: Principal::Key(key()), command };
        match held.route(&ticket, &invocation, true, 0).unwrap() {
            Route::Memory(Ok(Outcome::Ticket(ticket)), _) => Some(ticket.state.clone()),
            Route::Memory(reply, _) => panic!("{reply:?}"),
            Route::Log(_) => None,
        }
    }

    fn open(held: &mut HeldTickets, number: u128) -> Option<TicketState> {
        let command = Command::Open {
            ticket: id(number),
            device_key: key(),
            method: Method::Qr,
            requester: Requester::default(),
            key: None,
            terms: None,
            code_digest: None,
            context: None,
            session_lifetime_ms: 0,
        };
        send(held, id(number), number, command)
    }

    fn cancel(held: &mut HeldTickets, number: u128) -> Option<TicketState> {
        send(held, id(number), u128::MAX, Command::Cancel { ticket: id(number) })
    }

    #[test]
    fn ended_ticket_is_announced_kept_and_removed() {
        let mut held = leader();
        assert_eq!([1, 1, 2].map(|number| open(&mut held, number)), [const { Some(TicketState::Open) }; 3]);
        assert_eq!(cancel(&mut held, 1), Some(TicketState::Cancelled));
        assert_eq!(held.sweep(UNSCANNED_TICKET_KEPT_MS - 1).ended, [id(1)]);
        assert_eq!(open(&mut held, 1), Some(TicketState::Cancelled));
        assert_eq!(held.sweep(QR_TICKET_TTL_MS - 1).ended, []);
        assert_eq!(held.sweep(QR_TICKET_TTL_MS).ended, [id(2)]);
        assert_eq!(cancel(&mut held, 2), Some(TicketState::Expired));
        held.sweep(QR_TICKET_TTL_MS + UNSCANNED_TICKET_KEPT_MS);
        assert!(held.tickets.is_empty() && held.timers.is_empty());
    }

    #[test]
    fn only_the_log_ends_a_ticket_that_it_may_have() {
        let mut held = leader();
        open(&mut held, 1);
        assert_eq!(held.hand_over(|_| true).len(), 1);
        assert_eq!(cancel(&mut held, 1), None);
        let sweep = held.sweep(QR_TICKET_TTL_MS);
        assert_eq!((sweep.ended.len(), sweep.to_store.len()), (0, 1));
    }

    #[test]
    fn only_a_later_term_drops_the_tickets() {
        let mut held = leader();
        held.enter_term(2, 100);
        open(&mut held, 1);
        for (term, waiting) in [(1, 1), (2, 1), (3, 0)] {
            held.enter_term(term, 100);
            assert_eq!(held.waiting(), waiting);
        }
    }

    #[test]
    fn overflow_goes_to_the_log_and_its_retries_follow() {
        let mut held = leader();
        assert!((1..=HELD_TICKETS_MAX).all(|number| open(&mut held, number as u128).is_some()));
        assert_eq!(open(&mut held, 0), None);
        held.remove(&id(1));
        assert_eq!(open(&mut held, 0), None);
        assert_eq!(open(&mut held, 1), Some(TicketState::Open));
        held.remove(&id(1));
        held.sweep(APPLIED_WITHIN_MS);
        assert_eq!(open(&mut held, 0), Some(TicketState::Open));
    }

    #[test]
    fn every_open_is_logged_while_too_many_are_on_their_way() {
        let mut opens = LoggedOpens::default();
        (1..=HELD_TICKETS_MAX).for_each(|number| opens.add(id(number as u128), 0));
        assert!(!opens.may_have(&id(0), 0));
        opens.add(id(0), 0);
        assert_eq!(
            [APPLIED_WITHIN_MS - 1, APPLIED_WITHIN_MS].map(|now_ms| opens.may_have(&id(0), now_ms)),
            [true, false]
        );
    }
}
