//! Delivers outbox effects, then acknowledges them in the log. Delivery is at least once; all effects are idempotent.
//!
//! Acknowledgements and most settlements wait for another command's entry. Each has a loop of its own, so that it
//! delays no effect that a device waits for.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kindred_core::id::ShardId;
use kindred_core::limits::ACK_EFFECTS_MAX;
use kindred_core::migration::account::MoveStep;
use kindred_core::mutant;
use kindred_core::outcome::{Effect, OutboxItem};
use kindred_core::state::{ReadError, Shard, View};
use kindred_core::state_machine::command::Command;
use kindred_wire::shards::ShardData;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, MissedTickBehavior};

use crate::leader::home_effects;
use crate::replica::Replica;
use crate::replica::deferral::is_deferred_at_target;
use crate::replica::internal::propose;

/// Outbox effects read per round. It exceeds the number delivered, so that an unreachable shard starves no others.
const EFFECTS_PER_SCAN_MAX: usize = 1_024;
/// Outbox items that one scan may read in search of matching effects.
const EFFECTS_SCANNED_MAX: usize = 16_384;
/// Effects that arrive within this window are delivered as one batch.
const EFFECT_BATCH_WINDOW: Duration = Duration::from_millis(8);
/// How long to skip a shard after a delivery to it fails.
const UNREACHABLE_BACKOFF: Duration = Duration::from_millis(500);

struct Outbox {
    replica: Arc<Replica>,
    shards: Arc<dyn ShardData>,
    /// The ids of the items that were delivered and are not yet acknowledged. The lanes never read them again, so they
    /// are kept across a loss of leadership.
    delivered: Mutex<BTreeSet<u64>>,
    has_delivered: Notify,
}

/// The state of one delivery loop.
#[derive(Default)]
struct Lane {
    /// Whether the loop delivers the effects that their targets defer, or all others.
    is_deferred: bool,
    /// The shards to skip, and until when.
    unreachable: BTreeMap<ShardId, Instant>,
    /// Where [`scan_outbox`] starts.
    first: u64,
}

/// Empties the shard's outbox whenever this replica is the leader, until aborted.
pub(super) async fn run(replica: Arc<Replica>, shards: Arc<dyn ShardData>) {
    let outbox = Outbox { replica, shards, delivered: Mutex::default(), has_delivered: Notify::new() };
    tokio::select! {
        biased;
        () = outbox.deliver(Lane::default()) => {}
        () = outbox.deliver(Lane { is_deferred: true, ..Lane::default() }) => {}
        () = outbox.acknowledge() => {}
    }
}

impl Outbox {
    async fn deliver(&self, mut lane: Lane) {
        mutant! { if crate::mutants::skips_deferred_effects(lane.is_deferred) { return std::future::pending().await } }
        let mut changes = self.replica.state.watch_effects();
        let mut retry = tokio::time::interval(UNREACHABLE_BACKOFF);
        retry.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                changed = changes.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    // Followers see new effects too, and need no timer for them.
                    if !self.replica.is_leader() {
                        continue;
                    }
                    // Effects are not latency-sensitive, and a batch costs only one entry on each shard.
                    tokio::time::sleep(EFFECT_BATCH_WINDOW).await;
                }
                _ = retry.tick() => {}
            }
            while self.replica.is_leader() {
                let now = Instant::now();
                lane.unreachable.retain(|_, until| *until > now);
                let delivered = self.deliver_batch(&mut lane).await;
                if delivered.is_empty() {
                    break;
                }
                self.delivered.lock().extend(delivered);
                self.has_delivered.notify_one();
            }
        }
    }

    /// Delivers one batch of the lane's effects, and returns the ids of those that need no further attempt.
    async fn deliver_batch(&self, Lane { is_deferred, unreachable, first }: &mut Lane) -> Vec<u64> {
        let replica = self.replica.as_ref();
        let shards = self.shards.as_ref();
        // Migrations have their own driver. The cluster version decides which lane takes a settlement.
        let is_own = |item: &OutboxItem| match item.effect {
            _ if self.delivered.lock().contains(&item.id) => false,
            Effect::MoveHome { .. } => false,
            Effect::Settle { .. } => true,
            _ => !*is_deferred,
        };
        let is_wanted = |item: &OutboxItem| match &item.effect {
            effect if is_deferred_at_target(replica, effect) != *is_deferred => false,
            // These can be numerous during a region outage.
            Effect::RevokeStatusIndexes { .. } => {
                route_effect(shards, item).is_some_and(|(shard, _)| !unreachable.contains_key(&shard))
            }
            _ => true,
        };
        let scanned = replica.state.read(|view, _| scan_outbox(view, first, is_own, is_wanted));
        let Some(items) = replica.ok_or_report(scanned) else { return Vec::new() };
        let now_ms = replica.state.read(|_, live| live.time_ms);
        let routed = items.into_iter().filter_map(|item| {
            let (target, command) = route_effect(shards, &item)?;
            let is_stale = home_effects::is_expired(&command, item.due_ms, now_ms);
            (!unreachable.contains_key(&target)).then_some((item.id, target, command, is_stale))
        });
        // Expiring effects go last, so that those for an unreachable region do not delay mandatory ones.
        let (expiring, others): (Vec<_>, Vec<_>) =
            routed.partition(|(_, _, command, _)| home_effects::ttl_ms(command).is_some());
        let known_unreachable: BTreeSet<_> = unreachable.keys().copied().collect();
        let mut deliveries: FuturesUnordered<_> = others
            .into_iter()
            .chain(expiring)
            .take(ACK_EFFECTS_MAX)
            .map(|(id, target, command, is_stale)| {
                let known_unreachable = &known_unreachable;
                async move { (id, is_stale, home_effects::deliver(shards, target, command, known_unreachable).await) }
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
        effects
    }

    async fn acknowledge(&self) {
        loop {
            let effects: Vec<u64> = self.delivered.lock().iter().copied().take(ACK_EFFECTS_MAX).collect();
            if effects.is_empty() {
                self.has_delivered.notified().await;
                continue;
            }
            let command = Command::AckEffects { effects: effects.clone() };
            if self.replica.is_leader() && propose(&self.replica, command).await {
                let mut delivered = self.delivered.lock();
                effects.iter().for_each(|id| _ = delivered.remove(id));
            } else {
                tokio::time::sleep(UNREACHABLE_BACKOFF).await;
            }
        }
    }
}

/// Returns the items that the caller wants now, among those that it can ever want. `first` moves to the lowest of
/// those, so that later scans skip the deletion markers of past effects, the items that await their acknowledgement and
/// the backlog of other callers. Reading these for every new effect would make a backlog's cost quadratic.
pub(super) fn scan_outbox(
    view: &dyn View,
    first: &mut u64,
    is_own: impl Fn(&OutboxItem) -> bool,
    is_wanted: impl Fn(&OutboxItem) -> bool,
) -> Result<Vec<OutboxItem>, ReadError> {
    let mut wanted = Vec::new();
    let mut lowest = None;
    let mut from = *first;
    let mut scanned = 0;
    while wanted.len() < EFFECTS_PER_SCAN_MAX && scanned < EFFECTS_SCANNED_MAX {
        let mut items = view.outbox(from, EFFECTS_PER_SCAN_MAX)?;
        scanned += items.len();
        let next_page = items.get(EFFECTS_PER_SCAN_MAX - 1).map(|last| last.id + 1);
        items.retain(&is_own);
        lowest = lowest.or(items.first().map(|item| item.id));
        wanted.extend(items.into_iter().filter(&is_wanted));
        let Some(next_page) = next_page else {
            from = Shard::of(view)?.next_effect;
            break;
        };
        from = next_page;
    }
    *first = lowest.unwrap_or(from);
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
            let account = account.clone();
            let claim = *claim;
            let home_epoch = *home_epoch;
            (map.directory(&account)?, Command::ConfirmClaim { account, claim, home_epoch })
        }
        Effect::MarkDeleted { account, claim } => {
            let account = account.clone();
            let claim = *claim;
            (map.directory(&account)?, Command::MarkDeleted { account, claim })
        }
        Effect::AttachCode { account, ticket, requester, lookup } => {
            let account = account.clone();
            let ticket = *ticket;
            let requester = requester.clone();
            (map.directory(&account)?, Command::AttachCode { account, ticket, requester, lookup: *lookup })
        }
        Effect::HoldCode { account, ticket } => {
            let account = account.clone();
            let ticket = *ticket;
            (map.directory(&account)?, Command::HoldCode { account, ticket })
        }
        Effect::DetachCode { account, ticket } => {
            let account = account.clone();
            let ticket = *ticket;
            (map.directory(&account)?, Command::DetachCode { account, ticket })
        }
        Effect::RevokeStatusIndexes { account, home, shard, status_indexes } => {
            let account = account.clone();
            let status_indexes = status_indexes.clone();
            (
                shard.or_else(|| map.initial_account_owner(*home, &account))?,
                Command::Move(MoveStep::RevokeStatusIndexes { account, status_indexes }),
            )
        }
        Effect::MoveHome { .. } => return None,
    })
}
