//! Background work of a shard leader: advancing shard time, firing deadlines, finishing sagas that a frontend
//! abandoned, and delivering outbox effects.

mod account_migration;
#[cfg(test)]
mod fake_shards;
mod home_effects;
pub(crate) mod slot_migration;
mod suspensions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kindred_core::id::{ShardId, TicketId};
use kindred_core::limits::{
    ACK_EFFECTS_MAX, EXPIRE_TICKETS_MAX, SHARD_TIME_STEP_MS_MAX, TICK_INTERVAL_MS, TICKS_AT_ONCE_MAX, TIMERS_SEEN_MAX,
};
use kindred_core::migration::account::MoveStep;
use kindred_core::model::{Ticket, TicketState};
use kindred_core::mutant;
use kindred_core::state_machine::apply::link_command;
use kindred_core::state_machine::command::{Command, Decision, Invocation};
use kindred_core::state_machine::outcome::{Effect, OutboxItem, Outcome};
use kindred_core::state_machine::state::{Key, ReadError, Record, Shard, Timer, View, due_timers};
use kindred_wire::routing::account_routing;
use kindred_wire::shards::ShardData;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, timeout};

use crate::replica::Replica;
use crate::replica::internal::{STEP_TIMEOUT, internal_invocation, propose, submission};

/// Maximum time between ticks on an idle shard.
const IDLE_TICK_MS: u64 = 4_000;
// One entry advances shard time by at most one step. Any excess would be lost and delay deadlines.
const _: () = assert!(IDLE_TICK_MS + TICK_INTERVAL_MS <= SHARD_TIME_STEP_MS_MAX);
/// Outbox effects read per round. It exceeds the number delivered, so that an unreachable shard starves no others.
const EFFECTS_PER_SCAN_MAX: usize = 1_024;
/// Outbox items that one scan may read in search of matching effects.
const EFFECTS_SCANNED_MAX: usize = 16_384;
/// Effects that arrive within this window are delivered as one batch.
const EFFECT_BATCH_WINDOW: Duration = Duration::from_millis(8);
/// How long to skip a shard after a delivery to it fails.
const UNREACHABLE_BACKOFF: Duration = Duration::from_millis(500);
/// Concurrent sagas per shard.
const SAGAS_MAX: usize = 64;
/// After this many ticks without a leader (several election timeouts), replicas without region keys also campaign.
const LEADERLESS_TICKS: u32 = 4;

/// Runs a shard's background tasks until aborted. They are idle unless the replica is the leader.
pub async fn run(replica: Arc<Replica>, shards: Arc<dyn ShardData>) {
    let mut tasks = JoinSet::new();
    tasks.spawn(run_timers(replica.clone(), shards.clone()));
    tasks.spawn(account_migration::run(replica.clone(), shards.clone()));
    tasks.spawn(run_outbox(replica.clone(), shards.clone()));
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
            let (replica, shards) = (replica.clone(), shards.clone());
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
        Ok(since_ms + TICK_INTERVAL_MS > IDLE_TICK_MS || !view.timers(now_ms, 1)?.is_empty())
    })
}

/// Proposes ticks until no expired records remain. With only one tick per second, the records of a busy hour would pile
/// up a day later, using disk and delaying every deadline.
async fn propose_ticks(replica: &Replica) -> bool {
    for _ in 0..TICKS_AT_ONCE_MAX {
        if !propose(replica, Command::Tick).await {
            return false;
        }
        let remaining =
            replica.state.read(|view, live| due_timers(view, live.time_ms, 1, |_, timer| timer.is_removal()));
        if replica.ok_or_report(remaining).is_none_or(|remaining| remaining.is_empty()) {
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

/// Delivers outbox effects, then acknowledges them in the log. Delivery is at least once; all effects are idempotent.
async fn run_outbox(replica: Arc<Replica>, shards: Arc<dyn ShardData>) {
    let mut changes = replica.state.watch_effects();
    let mut retry = tokio::time::interval(UNREACHABLE_BACKOFF);
    retry.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut unreachable = BTreeMap::new();
    let mut first = 0;
    loop {
        tokio::select! {
            biased;
            changed = changes.changed() => {
                if changed.is_err() {
                    return;
                }
                // Effects are not latency-sensitive, and a batch costs only one entry on each shard.
                tokio::time::sleep(EFFECT_BATCH_WINDOW).await;
            }
            _ = retry.tick() => {}
        }
        while replica.is_leader() {
            let now = Instant::now();
            unreachable.retain(|_, until| *until > now);
            if deliver_batch(&replica, &shards, &mut unreachable, &mut first).await == 0 {
                break;
            }
        }
    }
}

/// Delivers one batch of outbox effects and returns the number acknowledged.
async fn deliver_batch(
    replica: &Replica,
    shards: &Arc<dyn ShardData>,
    unreachable: &mut BTreeMap<ShardId, Instant>,
    first: &mut u64,
) -> usize {
    // Migrations have their own driver. Both kinds filtered here can be numerous during a region outage.
    let is_wanted = |item: &OutboxItem| match &item.effect {
        Effect::MoveHome { .. } => false,
        Effect::RevokeStatusIndexes { .. } => {
            route_effect(shards.as_ref(), item).is_some_and(|(shard, _)| !unreachable.contains_key(&shard))
        }
        _ => true,
    };
    let Some(items) = replica.ok_or_report(replica.state.read(|view, _| scan_outbox(view, first, is_wanted))) else {
        return 0;
    };
    let now_ms = replica.state.read(|_, live| live.time_ms);
    let routed = items.into_iter().filter_map(|item| {
        let (target, command) = route_effect(shards.as_ref(), &item)?;
        let is_stale = home_effects::is_expired(&command, item.due_ms, now_ms);
        (!unreachable.contains_key(&target)).then_some((item.id, target, command, is_stale))
    });
    // Expiring effects go last, so that those for an unreachable region do not delay mandatory ones.
    let (expiring, others): (Vec<_>, Vec<_>) =
        routed.partition(|(_, _, command, _)| home_effects::ttl_ms(command).is_some());
    let known_unreachable: BTreeSet<_> = unreachable.keys().copied().collect();
    let mut deliveries: FuturesUnordered<_> =
        others
            .into_iter()
            .chain(expiring)
            .take(ACK_EFFECTS_MAX)
            .map(|(id, target, command, is_stale)| {
                let known_unreachable = &known_unreachable;
                async move {
                    (id, is_stale, home_effects::deliver(shards.as_ref(), target, command, known_unreachable).await)
                }
            })
            .collect();
    let mut effects = Vec::new();
    while let Some((id, is_stale, result)) = deliveries.next().await {
        if let Err(Some(failed_shard)) = result {
            // A shard that is already backing off was not contacted, so do not extend its backoff.
            unreachable.entry(failed_shard).or_insert(Instant::now() + UNREACHABLE_BACKOFF);
        }
        if result.is_ok() || is_stale {
            effects.push(id);
        }
    }
    effects.sort_unstable();
    let count = effects.len();
    if count > 0 && !propose(replica, Command::AckEffects { effects }).await {
        return 0;
    }
    count
}

/// Returns the outbox items that match `is_wanted`. `first` tracks the lowest live id, which never decreases, so that
/// scans skip the deletion markers of past effects.
fn scan_outbox(
    view: &dyn View,
    first: &mut u64,
    is_wanted: impl Fn(&OutboxItem) -> bool,
) -> Result<Vec<OutboxItem>, ReadError> {
    let next = Shard::of(view)?.next_effect;
    let (mut wanted, mut lowest, mut from, mut scanned) = (Vec::new(), None, *first, 0);
    while wanted.len() < EFFECTS_PER_SCAN_MAX && scanned < EFFECTS_SCANNED_MAX {
        let items = view.outbox(from, EFFECTS_PER_SCAN_MAX)?;
        let (Some(head), Some(last)) = (items.first(), items.last()) else { break };
        lowest = lowest.or(Some(head.id));
        from = last.id + 1;
        scanned += items.len();
        let is_last_page = items.len() < EFFECTS_PER_SCAN_MAX;
        wanted.extend(items.into_iter().filter(&is_wanted));
        if is_last_page {
            break;
        }
    }
    *first = lowest.unwrap_or(next);
    Ok(wanted)
}

/// The first shard to contact and the command to deliver. Effects for an account's home region are routed through the
/// directory shard ([`home_effects`]).
fn route_effect(shards: &dyn ShardData, item: &OutboxItem) -> Option<(ShardId, Command)> {
    let map = shards.map();
    Some(match &item.effect {
        Effect::Settle { ticket, outcome } => {
            (map.ticket(ticket)?, Command::Settle { ticket: *ticket, outcome: outcome.clone() })
        }
        Effect::ConfirmClaim { account, claim, home_epoch } => {
            let (account, claim, home_epoch) = (account.clone(), *claim, *home_epoch);
            (map.directory(&account)?, Command::ConfirmClaim { account, claim, home_epoch })
        }
        Effect::MarkDeleted { account, claim } => {
            let (account, claim) = (account.clone(), *claim);
            (map.directory(&account)?, Command::MarkDeleted { account, claim })
        }
        Effect::AttachCode { account, ticket, requester, lookup } => {
            let (account, ticket, requester) = (account.clone(), *ticket, requester.clone());
            (map.directory(&account)?, Command::AttachCode { account, ticket, requester, lookup: *lookup })
        }
        Effect::HoldCode { account, ticket } => {
            let (account, ticket) = (account.clone(), *ticket);
            (map.directory(&account)?, Command::HoldCode { account, ticket })
        }
        Effect::DetachCode { account, ticket } => {
            let (account, ticket) = (account.clone(), *ticket);
            (map.directory(&account)?, Command::DetachCode { account, ticket })
        }
        Effect::RevokeStatusIndexes { account, home, shard, status_indexes } => {
            let (account, status_indexes) = (account.clone(), status_indexes.clone());
            (
                shard.unwrap_or_else(|| map.initial_account_owner(*home, &account)),
                Command::Move(MoveStep::RevokeStatusIndexes { account, status_indexes }),
            )
        }
        Effect::MoveHome { .. } => return None,
    })
}
