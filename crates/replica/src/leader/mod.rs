//! Background work of a shard leader: advancing shard time, firing deadlines, finishing sagas that a frontend
//! abandoned, and delivering outbox effects.

mod account_migration;
#[cfg(test)]
mod fake_shards;
mod home_effects;
mod new_region;
mod outbox;
pub(crate) mod slot_migration;
mod suspensions;
pub(crate) mod ticket_sweeper;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kindred_core::id::TicketId;
use kindred_core::limits::{
    EXPIRE_TICKETS_MAX, SHARD_TIME_STEP_MS_MAX, TICK_INTERVAL_MS, TICKS_AT_ONCE_MAX, TIMERS_SEEN_MAX,
};
use kindred_core::model::{Ticket, TicketState};
use kindred_core::mutant;
use kindred_core::outcome::Outcome;
use kindred_core::state::{Key, ReadError, Record, Shard, Timer, View, due_timers};
use kindred_core::state_machine::apply::link_command;
use kindred_core::state_machine::command::{Command, Decision, Invocation};
use kindred_wire::routing::account_routing;
use kindred_wire::shards::ShardData;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, timeout};

use crate::replica::Replica;
use crate::replica::internal::{STEP_TIMEOUT, internal_invocation, propose, submission};

/// Maximum time between ticks on an idle shard.
const IDLE_TICK_MS: u64 = 4_000;
// One entry advances shard time by at most one step. Any excess would be lost and delay deadlines.
const _: () = assert!(IDLE_TICK_MS + TICK_INTERVAL_MS <= SHARD_TIME_STEP_MS_MAX);
/// Concurrent sagas per shard.
const SAGAS_MAX: usize = 64;
/// After this many ticks without a leader (several election timeouts), replicas without region keys also campaign.
const LEADERLESS_TICKS: u32 = 4;

/// Runs a shard's background tasks until aborted. They are idle unless the replica is the leader.
pub async fn run(replica: Arc<Replica>, shards: Arc<dyn ShardData>) {
    let mut tasks = JoinSet::new();
    tasks.spawn(run_timers(replica.clone(), shards.clone()));
    tasks.spawn(account_migration::run(replica.clone(), shards.clone()));
    tasks.spawn(outbox::run(replica.clone(), shards.clone()));
    tasks.spawn(suspensions::run(replica, shards));
    // Dropping the set aborts the tasks. A panic is passed on, so that the supervisor reopens the replica.
    while let Some(ended) = tasks.join_next().await {
        if let Err(Ok(panic)) = ended.map_err(tokio::task::JoinError::try_into_panic) {
            std::panic::resume_unwind(panic);
        }
    }
}

/// Proposes ticks, expires tickets and resumes sagas. Also updates candidacy, on followers too.
async fn run_timers(replica: Arc<Replica>, shards: Arc<dyn ShardData>) {
    let mut tick = tokio::time::interval(Duration::from_millis(TICK_INTERVAL_MS));
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut sagas = JoinSet::new();
    let mut driven = BTreeSet::new();
    let mut leaderless_ticks = 0;
    let mut term = None;
    loop {
        tick.tick().await;
        leaderless_ticks = if replica.has_active_leader() { 0 } else { leaderless_ticks + 1 };
        replica.update_candidacy(leaderless_ticks >= LEADERLESS_TICKS);
        while sagas.try_join_next().is_some() {}
        if sagas.is_empty() {
            // Start a new round only now, so that sagas for an unreachable region do not starve the others.
            driven.clear();
        }
        if !replica.is_leader() {
            continue;
        }
        // Shard time resumes with a leader's first entry, so propose one promptly.
        let is_new_term = term.replace(replica.term()) != Some(replica.term());
        if (is_new_term || replica.ok_or_report(needs_tick(&replica)) == Some(true)) && !propose_ticks(&replica).await {
            // The outcome is unknown; tick again in the next iteration.
            term = None;
            continue;
        }
        let Some(DueTickets { expired, approved }) = replica.ok_or_report(due_tickets(&replica, &driven)) else {
            continue;
        };
        for ticket in approved.into_iter().take(SAGAS_MAX.saturating_sub(sagas.len())) {
            driven.insert(ticket);
            let replica = replica.clone();
            let shards = shards.clone();
            sagas.spawn(async move {
                let _ = timeout(STEP_TIMEOUT, resume_saga(&replica, shards.as_ref(), ticket)).await;
            });
        }
        for tickets in expired.chunks(EXPIRE_TICKETS_MAX) {
            propose(&replica, Command::Expire { tickets: tickets.to_vec() }).await;
        }
    }
}

/// Whether a timer is due or no entry has advanced shard time for [`IDLE_TICK_MS`].
fn needs_tick(replica: &Replica) -> Result<bool, ReadError> {
    replica.state.read(|view, live| {
        let now_ms = replica.state.estimate_time_ms(live);
        let since_ms = now_ms.saturating_sub(live.time_ms);
        let has_due = !view.timers(now_ms, 1)?.is_empty() || !view.wall_timers(replica.state.wall_ms(), 1)?.is_empty();
        Ok(since_ms + TICK_INTERVAL_MS > IDLE_TICK_MS || has_due)
    })
}

/// Proposes ticks until no expired records remain. With only one tick per second, the records of a busy hour would pile
/// up a day later, using disk and delaying every deadline.
async fn propose_ticks(replica: &Replica) -> bool {
    let mut overdue = Vec::new();
    for _ in 0..TICKS_AT_ONCE_MAX {
        if !propose(replica, Command::Tick).await {
            return false;
        }
        let has_more = replica.state.read(|view, live| {
            // After a forward step of the clock, wall timers look due that no tick fires.
            let before = std::mem::replace(&mut overdue, view.wall_timers(replica.state.wall_ms(), 1)?);
            let is_expiring = !overdue.is_empty() && overdue != before;
            Ok(is_expiring || !due_timers(view, live.time_ms, 1, |_, timer| timer.is_removal())?.is_empty())
        });
        if replica.ok_or_report(has_more) != Some(true) {
            break;
        }
    }
    true
}

/// Expired tickets, and approved tickets whose saga is unfinished.
struct DueTickets {
    expired: Vec<TicketId>,
    approved: Vec<TicketId>,
}

/// Finds expired tickets and unfinished pairing sagas, separately so that neither starves the other. Skips the sagas in
/// `driven`, which ran recently.
fn due_tickets(replica: &Replica, driven: &BTreeSet<TicketId>) -> Result<DueTickets, ReadError> {
    replica.state.read(|view, live| {
        let shard = Shard::of(view)?;
        let is_owned = |timer: &Timer| shard.accepts_writes(|| ticket_of(timer).map(|ticket| ticket.slot()));
        let find = |wanted: &dyn Fn(&Timer) -> bool| {
            due_timers(view, live.time_ms, TIMERS_SEEN_MAX, |_, timer| wanted(timer) && is_owned(timer))
        };
        let ids = |timers: Vec<(u64, Timer)>| timers.into_iter().filter_map(|(_, timer)| ticket_of(&timer)).collect();
        let expired = ids(find(&|timer| matches!(timer, Timer::TicketDeadline(_)))?);
        let approved = ids(find(&|timer| matches!(timer, Timer::Saga(ticket) if !driven.contains(ticket)))?);
        Ok(DueTickets { expired, approved })
    })
}

fn ticket_of(timer: &Timer) -> Option<TicketId> {
    match timer {
        Timer::TicketDeadline(ticket) | Timer::Saga(ticket) => Some(*ticket),
        _ => None,
    }
}

/// Has the account's shard decide an approved ticket, then settles the ticket here. Every step is idempotent.
async fn resume_saga(replica: &Replica, shards: &dyn ShardData, id: TicketId) {
    mutant! { if crate::mutants::never_resumes_saga() { return } }
    let read = replica.state.read(|view, live| (view.get(&Key::Ticket(id)), live.time_ms));
    let (Ok(Some(Record::Ticket(ticket))), now_ms) = read else { return };
    let TicketState::Approved { scan, .. } = &ticket.state else { return };
    let Some(invocation) = decision(&ticket, now_ms) else { return };
    tracing::info!(shard = replica.shard().0, ticket = %id, "resuming a link that its frontend abandoned");
    // The account may have migrated since the scan.
    let at = (&scan.account, scan.home);
    let Ok(committed) = account_routing::submit(shards, at, &submission(invocation), Duration::ZERO).await else {
        return;
    };
    if let Ok(Outcome::Decided(outcome)) = committed.reply {
        propose(replica, Command::Settle { ticket: id, outcome }).await;
    }
}

/// The command for the account's shard: a link, or an expiry decision if the ticket's deadline has passed.
fn decision(ticket: &Ticket, now_ms: u64) -> Option<Invocation> {
    let TicketState::Approved { scan, .. } = &ticket.state else { return None };
    let is_in_time = now_ms < ticket.deadline_ms;
    mutant!(let is_in_time = is_in_time && !crate::mutants::expires_tickets_early());
    if is_in_time {
        return link_command(ticket);
    }
    let account = scan.account.clone();
    Some(internal_invocation(Command::DecideTicket { account, ticket: ticket.id, decision: Decision::Expired }))
}
