//! Serves the [tickets in a leader's memory](crate::state::held_tickets), and moves them to the log.
//!
//! **Invariant:** a ticket is never both stored and held, and only the log binds a ticket to an account (I57).

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kindred_core::id::TicketId;
use kindred_core::limits::ENTRY_COMMANDS_MAX;
use kindred_core::model::{Method, Rejection, Ticket};
use kindred_core::mutant;
use kindred_core::outcome::{Aggregate, CommitResult, Outcome};
use kindred_core::state::{Key, ReadError, Shard, View};
use kindred_core::state_machine::command::{Command, Invocation};
use kindred_core::state_machine::properties::Scope;
use parking_lot::MutexGuard;
use tokio::time::{Instant, sleep, timeout};

use crate::error::{NO_LEADER, RequestError};
use crate::raft::quorum_ack::leader_age_ms;
use crate::replica::Replica;
use crate::replica::audit::{Audit, Step};
use crate::replica::internal::{STEP_TIMEOUT, internal_invocation};
use crate::state::held_tickets::{HeldTickets, Route, view_of};

/// How long a leader tries to store its tickets before it transfers leadership anyway.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long new tickets go to the log once a handover has begun. It covers the transfer that follows.
const HANDOVER_PAUSE: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// A replica as the holder of tickets.
#[derive(Clone, Copy)]
pub(crate) struct Holder<'a>(pub(crate) &'a Replica);

pub(super) fn ticket_of(command: &Command) -> Option<&TicketId> {
    if let Scope::Ticket(id) = command.properties().scope { Some(id) } else { None }
}

impl<'a> Holder<'a> {
    /// The tickets of the current term. Never read the state while holding this lock.
    pub(crate) fn tickets(self) -> MutexGuard<'a, HeldTickets> {
        let term = self.0.term();
        let mut tickets = self.0.state.held_tickets.lock();
        tickets.enter_term(term, self.0.id);
        tickets
    }

    /// Runs `read` on the state that has this ticket: `stored`, unless the ticket is only in memory.
    pub(super) fn read<T>(
        self,
        stored: &dyn View,
        id: Option<&TicketId>,
        read: impl FnOnce(&dyn View) -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        let Some(held) = id.and_then(|id| self.tickets().get(id)) else { return read(stored) };
        read(&view_of(Shard::of(stored)?, Some(held)))
    }

    /// Decides a verified command, in memory if it opens or cancels an unscanned ticket. Its `log_index` is then 0.
    pub(super) async fn decide(self, invocation: Invocation, deadline: Instant) -> Result<CommitResult, RequestError> {
        let Self(replica) = self;
        let (Command::Open { ticket: id, method: Method::Qr, .. }
        | Command::Scan { ticket: id, .. }
        | Command::Cancel { ticket: id }) = invocation.command
        else {
            return replica.propose(invocation, deadline).await;
        };
        let term = self.confirm_term(&invocation.command).await?;
        let routed = replica.state.read(|view, live| {
            let now_ms = replica.state.estimate_time_ms(live);
            if view.get(&Key::Ticket(id))?.is_some() || !Shard::of(view)?.accepts_writes(|| Some(id.slot())) {
                return Ok((Route::Log(None), now_ms));
            }
            // A handover takes the same lock, so it either finds this ticket or is noticed here.
            let mut tickets = self.tickets();
            let is_confirmed = term == Some(replica.term()) && !self.is_leaving(&id);
            Ok((tickets.route(&id, &invocation, is_confirmed, now_ms)?, now_ms))
        });
        match replica.ok_or_unavailable(routed)? {
            (Route::Log(None), _) => {
                let committed = replica.propose(invocation, deadline).await?;
                if committed.reply.is_ok() {
                    self.tickets().remove(&id);
                }
                Ok(committed)
            }
            (Route::Log(Some(ticket)), _) => Box::pin(self.store_and_propose(ticket, invocation, deadline)).await,
            (Route::Memory(reply, events), shard_time_ms) => {
                if let Some(observer) = replica.state.context.observer.get() {
                    observer.applied(replica.shard(), &events, true);
                }
                if let Ok(Outcome::Ticket(ticket)) = &reply {
                    Audit::begin(replica).end(|| Step::TicketHeld(ticket));
                }
                replica.state.notify(&[Aggregate::Ticket(id)]);
                Ok(CommitResult { reply, log_index: 0, shard: None, shard_time_ms, nonce: Vec::new() })
            }
        }
    }

    /// The term in which this leader may decide the command alone, if any.
    async fn confirm_term(self, command: &Command) -> Result<Option<u64>, RequestError> {
        let Self(replica) = self;
        let term = replica.term();
        let needs_quorum = match command {
            // A ticket that a deposed leader opens is merely lost, so a recent heartbeat is enough.
            Command::Open { terms: Some(_), .. } if self.is_enabled() => {
                let applied_term = replica.state.read(|_, live| live.applied.map(|id| id.leader_id.term));
                let recent_ms = replica.raft.config().election_timeout_min;
                applied_term != Some(term) || leader_age_ms(&replica.raft).is_none_or(|age_ms| age_ms >= recent_ms)
            }
            // A retry may have opened the same ticket at a newer leader, where it could still link.
            Command::Cancel { ticket } if self.tickets().get(ticket).is_some() => true,
            _ => return Ok(None),
        };
        if needs_quorum {
            replica.read_index().await?;
        }
        Ok(Some(term))
    }

    fn is_enabled(self) -> bool {
        self.tickets().is_enabled
    }

    /// Whether the node is shutting down, or the ticket's slot is about to migrate.
    fn is_leaving(self, id: &TicketId) -> bool {
        let migration = self.0.state.context.shard_map.latest().moving();
        self.0.is_stepping_down()
            || migration.is_some_and(|it| it.from == self.0.shard() && it.slots.contains(id.slot()))
    }

    /// Queues both in this order, so that they normally share an entry.
    async fn store_and_propose(
        self,
        ticket: Arc<Ticket>,
        invocation: Invocation,
        deadline: Instant,
    ) -> Result<CommitResult, RequestError> {
        let (is_stored, committed) =
            futures::future::join(self.store(ticket, deadline), self.0.propose(invocation, deadline)).await;
        match committed? {
            CommitResult { reply: Err(Rejection::TicketNotFound), .. } if !is_stored => Err(NO_LEADER.into()),
            committed => Ok(committed),
        }
    }

    async fn store(self, ticket: Arc<Ticket>, deadline: Instant) -> bool {
        let id = ticket.id;
        let is_stored = self.0.propose(internal_invocation(Command::StoreTicket(ticket)), deadline).await.is_ok();
        // A slot that has left the shard rejects the command, and its ticket must not be retried for ever.
        if is_stored {
            self.tickets().remove(&id);
        }
        is_stored
    }

    /// Stores one entry's worth at a time, which leaves room in the queue. Returns false at the first failure.
    pub(crate) async fn store_all(self, tickets: Vec<Arc<Ticket>>) -> bool {
        let term = self.0.term();
        for batch in tickets.chunks(ENTRY_COMMANDS_MAX) {
            let deadline = Instant::now() + STEP_TIMEOUT;
            let stores: Vec<_> = batch.iter().map(|ticket| self.store(ticket.clone(), deadline)).collect();
            if self.0.term() != term || join_all(stores).await.contains(&false) {
                return false;
            }
        }
        true
    }

    /// Stores the tickets that match. Returns whether all of them are in the log.
    pub(crate) async fn hand_over(self, is_wanted: impl Fn(&TicketId) -> bool) -> bool {
        mutant! { if crate::mutants::handover_drops_tickets() { return true } }
        let tickets = self.tickets().hand_over(is_wanted);
        self.store_all(tickets).await
    }

    /// Stores all tickets, and holds no new ones while leadership is transferred.
    pub(super) async fn prepare_transfer(self) {
        self.tickets().paused_until = Some(Instant::now() + HANDOVER_PAUSE);
        let stored = async {
            while self.0.has_live_leader() && self.0.is_leader() {
                if self.hand_over(|_| true).await {
                    return true;
                }
                sleep(RETRY_INTERVAL).await;
            }
            false
        };
        let is_stored = timeout(HANDOVER_TIMEOUT, stored).await.unwrap_or(false);
        if !is_stored && self.tickets().all().next().is_some() {
            Audit::begin(self.0).end(|| Step::HandoverAbandoned);
            tracing::warn!(shard = self.0.shard().0, "could not log all unscanned tickets; their pages need new codes");
        }
    }
}
