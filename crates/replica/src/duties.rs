//! Background work of a shard leader: advancing shard time, firing deadlines, finishing sagas that a frontend
//! abandoned, and delivering outbox effects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kindred_core::apply::link_of;
use kindred_core::command::{Command, Decision, Effect, Envelope, OutboxItem, Outcome, Proven, Submission};
use kindred_core::id::{RequestId, ShardId, TicketId};
use kindred_core::limits::{
    ACK_EFFECTS_MAX, EXPIRE_TICKETS_MAX, SHARD_TIME_STEP_MS_MAX, TICK_INTERVAL_MS, TICKS_AT_ONCE_MAX, TIMERS_SEEN_MAX,
};
use kindred_core::model::{Rejection, Ticket, TicketState};
use kindred_core::moving::MoveStep;
use kindred_core::state::{Key, ReadError, Record, Shard, Timer, View, due};
use kindred_wire::homes;
use kindred_wire::shards::Shards;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, timeout};

use crate::replica::Replica;

/// Maximum time between ticks on an idle shard.
const IDLE_TICK_MS: u64 = 4_000;
// One entry advances shard time by at most one step. Any excess would be lost and delay deadlines.
const _: () = assert!(IDLE_TICK_MS + TICK_INTERVAL_MS <= SHARD_TIME_STEP_MS_MAX);
/// Effects read per round. More than are delivered, so that an unreachable shard does not starve the others.
const EFFECTS_SEEN_MAX: usize = 1_024;
/// Outbox items that one scan may read in search of matching effects.
const EFFECTS_PASSED_MAX: usize = 16_384;
/// Timeout for one effect or one saga step.
pub(crate) const PERFORM_WITHIN: Duration = Duration::from_secs(3);
/// Effects that arrive within this window are delivered as one batch.
const GATHER: Duration = Duration::from_millis(8);
/// How long to skip a shard after a delivery to it fails.
const DEAF_FOR: Duration = Duration::from_millis(500);
/// Concurrent sagas per shard.
const SAGAS_MAX: usize = 64;
/// After this many ticks without a leader (several election timeouts), replicas without region keys also campaign.
const SILENT_TICKS: u32 = 4;
/// How long an internal command may wait in the proposal queue.
const PROPOSE_WITHIN_MS: u64 = 2_000;

/// Runs until aborted. The tasks are idle unless the replica is the leader.
pub async fn run(replica: Arc<Replica>, shards: Arc<dyn Shards>) {
    let mut tasks = JoinSet::new();
    tasks.spawn(keep_time(replica.clone(), shards.clone()));
    tasks.spawn(crate::moves::run(replica.clone(), shards.clone()));
    tasks.spawn(perform_effects(replica.clone(), shards.clone()));
    tasks.spawn(crate::suspensions::send_home(replica, shards));
    // The tasks never return; dropping the set aborts them.
    while tasks.join_next().await.is_some() {}
}

/// Wraps an internal command. Its request id is not stored.
pub(crate) fn by_cluster(command: Command) -> Envelope {
    Envelope { request: RequestId([0; 16]), policy_version: 0, proven: Proven::Cluster, command }
}

pub(crate) fn submission(envelope: Envelope) -> Submission {
    Submission { envelope, proof: None, possession: None, reference: None, propose_within_ms: PROPOSE_WITHIN_MS }
}

pub(crate) async fn propose(replica: &Replica, command: Command) -> bool {
    let deadline = Instant::now() + Duration::from_millis(PROPOSE_WITHIN_MS);
    replica
        .propose(by_cluster(command), deadline)
        .await
        .is_ok_and(|told| !matches!(told.reply, Err(Rejection::WrongShard)))
}

/// Proposes ticks, expires tickets and resumes sagas. Also updates candidacy, on followers too.
async fn keep_time(replica: Arc<Replica>, shards: Arc<dyn Shards>) {
    let mut tick = tokio::time::interval(Duration::from_millis(TICK_INTERVAL_MS));
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut sagas = JoinSet::new();
    let mut driven = BTreeSet::new();
    let mut silent_ticks = 0;
    let mut term = None;
    loop {
        tick.tick().await;
        silent_ticks = if replica.hears_a_leader() { 0 } else { silent_ticks + 1 };
        replica.stand(silent_ticks >= SILENT_TICKS);
        while sagas.try_join_next().is_some() {}
        if sagas.is_empty() {
            // Start a new round only now, so that sagas for an unreachable region do not starve the others.
            driven.clear();
        }
        if !replica.leads() {
            continue;
        }
        // Shard time resumes with a leader's first entry, so propose one promptly.
        let is_new = term.replace(replica.term()) != Some(replica.term());
        if (is_new || replica.noted(is_time(&replica)) == Some(true)) && !tick_all(&replica).await {
            // The outcome is unknown; tick again in the next iteration.
            term = None;
            continue;
        }
        let Some(Due { expired, approved }) = replica.noted(look(&replica, &driven)) else { continue };
        for ticket in approved.into_iter().take(SAGAS_MAX.saturating_sub(sagas.len())) {
            driven.insert(ticket);
            let (replica, shards) = (replica.clone(), shards.clone());
            sagas.spawn(async move {
                let _ = timeout(PERFORM_WITHIN, drive(&replica, shards.as_ref(), ticket)).await;
            });
        }
        for tickets in expired.chunks(EXPIRE_TICKETS_MAX) {
            propose(&replica, Command::Expire { tickets: tickets.to_vec() }).await;
        }
    }
}

/// Whether a timer is due or no entry has advanced shard time for [`IDLE_TICK_MS`].
fn is_time(replica: &Replica) -> Result<bool, ReadError> {
    replica.state.read(|view, live| {
        let now_ms = replica.state.estimate(live);
        let since_ms = now_ms.saturating_sub(live.time_ms);
        Ok(since_ms + TICK_INTERVAL_MS > IDLE_TICK_MS || !view.timers(now_ms, 1)?.is_empty())
    })
}

/// Proposes ticks until no expired records remain. With only one tick per second, the records of a busy hour would pile
/// up a day later, using disk and delaying every deadline.
async fn tick_all(replica: &Replica) -> bool {
    for _ in 0..TICKS_AT_ONCE_MAX {
        if !propose(replica, Command::Tick).await {
            return false;
        }
        let left = replica.state.read(|view, live| due(view, live.time_ms, 1, |_, timer| timer.is_removal()));
        if replica.noted(left).is_none_or(|left| left.is_empty()) {
            break;
        }
    }
    true
}

/// Expired tickets, and approved tickets whose saga is unfinished.
struct Due {
    expired: Vec<TicketId>,
    approved: Vec<TicketId>,
}

/// Scans each kind separately, so that neither starves the other. Skips the sagas in `driven`, which ran recently.
fn look(replica: &Replica, driven: &BTreeSet<TicketId>) -> Result<Due, ReadError> {
    replica.state.read(|view, live| {
        let shard = Shard::of(view)?;
        let is_here = |timer: &Timer| shard.changes(|| ticket_of(timer).map(|ticket| ticket.slot()));
        let find = |wanted: &dyn Fn(&Timer) -> bool| {
            due(view, live.time_ms, TIMERS_SEEN_MAX, |_, timer| wanted(timer) && is_here(timer))
        };
        let ids = |timers: Vec<(u64, Timer)>| timers.into_iter().filter_map(|(_, timer)| ticket_of(&timer)).collect();
        let expired = ids(find(&|timer| matches!(timer, Timer::TicketDeadline(_)))?);
        let approved = ids(find(&|timer| matches!(timer, Timer::Saga(ticket) if !driven.contains(ticket)))?);
        Ok(Due { expired, approved })
    })
}

fn ticket_of(timer: &Timer) -> Option<TicketId> {
    match timer {
        Timer::TicketDeadline(ticket) | Timer::Saga(ticket) => Some(*ticket),
        _ => None,
    }
}

/// Has the account's shard decide an approved ticket, then settles the ticket here. Every step is idempotent.
async fn drive(replica: &Replica, shards: &dyn Shards, id: TicketId) {
    let read = replica.state.read(|view, live| (view.get(&Key::Ticket(id)), live.time_ms));
    let (Ok(Some(Record::Ticket(ticket))), now_ms) = read else { return };
    let TicketState::Approved { scan, .. } = &ticket.state else { return };
    let Some(envelope) = decision(&ticket, now_ms) else { return };
    tracing::info!(shard = replica.shard().0, ticket = %id, "resuming a link that its frontend abandoned");
    // The account may have migrated since the scan.
    let at = (&scan.account, scan.home);
    let Ok(committed) = homes::submit(shards, at, &submission(envelope), Duration::ZERO).await else { return };
    if let Ok(Outcome::Decided(outcome)) = committed.reply {
        propose(replica, Command::Settle { ticket: id, outcome }).await;
    }
}

/// The command for the account's shard: a link, or an expiry decision if the ticket's deadline has passed.
fn decision(ticket: &Ticket, now_ms: u64) -> Option<Envelope> {
    let TicketState::Approved { scan, .. } = &ticket.state else { return None };
    let is_in_time = now_ms < ticket.deadline_ms;
    #[cfg(kindred_mutants)]
    let is_in_time = is_in_time && !kindred_core::mutants::is("sweep-unchecked");
    if is_in_time {
        return link_of(ticket);
    }
    let account = scan.account.clone();
    Some(by_cluster(Command::DecideTicket { account, ticket: ticket.id, decision: Decision::Expired }))
}

/// Delivers outbox effects, then acknowledges them in the log. Delivery is at least once; all effects are idempotent.
async fn perform_effects(replica: Arc<Replica>, shards: Arc<dyn Shards>) {
    let mut news = replica.state.watch_effects();
    let mut retry = tokio::time::interval(DEAF_FOR);
    retry.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut deaf = BTreeMap::new();
    let mut first = 0;
    loop {
        tokio::select! {
            biased;
            changed = news.changed() => {
                if changed.is_err() {
                    return;
                }
                // Effects are not latency-sensitive, and a batch costs only one entry on each shard.
                tokio::time::sleep(GATHER).await;
            }
            _ = retry.tick() => {}
        }
        while replica.leads() {
            let now = Instant::now();
            deaf.retain(|_, until| *until > now);
            if perform_some(&replica, &shards, &mut deaf, &mut first).await == 0 {
                break;
            }
        }
    }
}

/// Runs one round and returns the number of effects acknowledged.
async fn perform_some(
    replica: &Replica,
    shards: &Arc<dyn Shards>,
    deaf: &mut BTreeMap<ShardId, Instant>,
    first: &mut u64,
) -> usize {
    // Migrations have their own driver. Both kinds filtered here can be numerous during a region outage.
    let is_wanted = |item: &OutboxItem| match &item.effect {
        Effect::MoveHome { .. } => false,
        Effect::EndPlaces { .. } => {
            addressed(shards.as_ref(), item).is_some_and(|(shard, _)| !deaf.contains_key(&shard))
        }
        _ => true,
    };
    let Some(items) = replica.noted(replica.state.read(|view, _| outbox(view, first, is_wanted))) else { return 0 };
    let now_ms = replica.state.read(|_, live| live.time_ms);
    let addressed = items.into_iter().filter_map(|item| {
        let (target, command) = addressed(shards.as_ref(), &item)?;
        let is_stale = crate::homing::is_stale(&command, item.due_ms, now_ms);
        (!deaf.contains_key(&target)).then_some((item.id, target, command, is_stale))
    });
    // Expiring effects go last, so that those for an unreachable region do not delay mandatory ones.
    let (notices, others): (Vec<_>, Vec<_>) =
        addressed.partition(|(_, _, command, _)| crate::homing::kept_ms(command).is_some());
    let known_deaf: BTreeSet<_> = deaf.keys().copied().collect();
    let mut performing: FuturesUnordered<_> = others
        .into_iter()
        .chain(notices)
        .take(ACK_EFFECTS_MAX)
        .map(|(id, target, command, is_stale)| {
            let known_deaf = &known_deaf;
            async move { (id, is_stale, crate::homing::perform(shards.as_ref(), target, command, known_deaf).await) }
        })
        .collect();
    let mut effects = Vec::new();
    while let Some((id, is_stale, performed)) = performing.next().await {
        if let Err(Some(silent)) = performed {
            // A shard that is already backing off was not contacted, so do not extend its backoff.
            deaf.entry(silent).or_insert(Instant::now() + DEAF_FOR);
        }
        if performed.is_ok() || is_stale {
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
pub(crate) fn outbox(
    view: &dyn View,
    first: &mut u64,
    is_wanted: impl Fn(&OutboxItem) -> bool,
) -> Result<Vec<OutboxItem>, ReadError> {
    let next = Shard::of(view)?.next_effect;
    let (mut wanted, mut lowest, mut from, mut passed) = (Vec::new(), None, *first, 0);
    while wanted.len() < EFFECTS_SEEN_MAX && passed < EFFECTS_PASSED_MAX {
        let items = view.outbox(from, EFFECTS_SEEN_MAX)?;
        let (Some(head), Some(last)) = (items.first(), items.last()) else { break };
        lowest = lowest.or(Some(head.id));
        from = last.id + 1;
        passed += items.len();
        let is_all = items.len() < EFFECTS_SEEN_MAX;
        wanted.extend(items.into_iter().filter(&is_wanted));
        if is_all {
            break;
        }
    }
    *first = lowest.unwrap_or(next);
    Ok(wanted)
}

/// The first shard to contact and the command to deliver. Effects for an account's home region are routed through the
/// directory shard ([`crate::homing`]).
fn addressed(shards: &dyn Shards, item: &OutboxItem) -> Option<(ShardId, Command)> {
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
        Effect::AttachCode { account, ticket, requester } => {
            let (account, ticket, requester) = (account.clone(), *ticket, requester.clone());
            (map.directory(&account)?, Command::AttachCode { account, ticket, requester })
        }
        Effect::HoldCode { account, ticket } => {
            let (account, ticket) = (account.clone(), *ticket);
            (map.directory(&account)?, Command::HoldCode { account, ticket })
        }
        Effect::DetachCode { account, ticket } => {
            let (account, ticket) = (account.clone(), *ticket);
            (map.directory(&account)?, Command::DetachCode { account, ticket })
        }
        Effect::EndPlaces { account, home, shard, places } => {
            let (account, places) = (account.clone(), places.clone());
            (
                shard.unwrap_or_else(|| map.first_account(*home, &account)),
                Command::Move(MoveStep::EndPlaces { account, places }),
            )
        }
        // Handled by [`crate::moves`].
        Effect::MoveHome { .. } => return None,
    })
}
