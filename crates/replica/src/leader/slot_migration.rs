//! Drives shard splits and merges ([`kindred_core::migration::slots`]). The metadata shard's leader bootstraps the new
//! shard, the source shard's leader copies the slots, and the leader of an emptied shard requests its removal. After an
//! abort, the leaders of both shards delete their leftovers.
//!
//! **Invariant:** every step is idempotent and logged by the shard it affects, so the driver needs no durable state.

use std::sync::Arc;
use std::time::Duration;

use kindred_core::cluster::shard_map::{FIRST_EPOCH, ShardMap, SlotMigration, Stage};
use kindred_core::cluster::slot_abort::Leftovers;
use kindred_core::cluster::slots::Slots;
use kindred_core::id::{RegionIndex, ShardId};
use kindred_core::limits::{REVOCATION_TTL_MS, SLOT_BATCH_BYTES_MAX, SLOT_BATCH_RECORDS_MAX};
use kindred_core::migration::slots::{SlotBatch, SlotMigrationStep};
use kindred_core::state::{Key, ReadError, Shard, View};
use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::query::Query;
use kindred_wire::shards::{Consistency, ShardData as _};
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::shard_leaders::{MEMBERSHIP_POLL_INTERVAL, ShardLeaders};
use crate::host::registry::RegistryCache;
use crate::host::running::RunningReplicas;
use crate::identity::Identity;
use crate::replica::Replica;
use crate::replica::holding::Holder;
use crate::replica::internal::{STEP_TIMEOUT, internal_invocation, submission};
use crate::routing::Router;
use crate::routing::routes::Routes;
use crate::state::shard_map::SharedShardMap;
use crate::state::slot_scan::SlotScan;
use crate::transport::client::PeerPool;

/// Retry delay, and leadership poll interval during a migration.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How often an emptied shard checks whether it can be removed.
const EMPTY_SHARD_POLL_INTERVAL: Duration = Duration::from_secs(60);
/// A new shard that has no leader for this long is abandoned and replaced.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(20);
/// Limit on records frozen together. Writes to them wait until all are copied.
const FROZEN_RECORDS_MAX: usize = 4 * SLOT_BATCH_RECORDS_MAX;
const FROZEN_SLOTS_MAX: usize = 128;

/// Drives the slot migrations of the shards that this node leads.
pub(crate) struct SlotMigrator {
    pub(crate) identity: Arc<Identity>,
    pub(crate) shard_map: SharedShardMap,
    pub(crate) peers: Arc<PeerPool>,
    pub(crate) running: Arc<RunningReplicas>,
    pub(crate) registry: Arc<RegistryCache>,
    pub(crate) routes: Arc<Routes>,
    pub(crate) router: Arc<Router>,
    pub(crate) leaders: Arc<ShardLeaders>,
}

impl SlotMigrator {
    /// Drives a shard's part of splits and merges whenever `replica` is its leader, until aborted.
    pub(crate) async fn run(&self, replica: &Replica) {
        let mut maps = self.shard_map.watch();
        let mut driver = MigrationDriver { replica, context: self, leaderless_since: None, cleanup: None };
        loop {
            let map = maps.borrow_and_update().clone();
            match driver.step(&map).await {
                Some(delay) => _ = timeout(delay, maps.changed()).await,
                None => _ = maps.changed().await,
            }
        }
    }

    /// The id of the replica that is to bootstrap a new shard: that of an assigned voter, or else the local one. `None`
    /// until the shard is assigned and such a replica is open.
    pub(super) fn bootstrap_replica(&self, shard: ShardId) -> Option<u64> {
        let registry = self.registry.latest();
        let local = self.running.get(shard).map(|replica| replica.id);
        if !registry.is_partial() {
            return local;
        }
        let assignment = registry.assignments.get(&shard)?;
        assignment.leader.iter().chain(&assignment.voters).find_map(|node| {
            if *node == self.identity.name {
                return local;
            }
            Some(self.peers.get(node)?.replica_report(shard)?.replica)
        })
    }
}

pub(super) struct MigrationDriver<'a> {
    pub(super) replica: &'a Replica,
    pub(super) context: &'a SlotMigrator,
    /// The shard being bootstrapped, and since when it has had no leader.
    pub(super) leaderless_since: Option<(ShardId, Instant)>,
    /// How far this replica has come with the shard's leftovers.
    cleanup: Option<(Leftovers, Cleanup)>,
}

#[derive(Clone, Copy)]
enum Cleanup {
    /// A source waits until the destination's replicas have the entry at this index.
    Waiting(u64),
    Deleted,
}

impl MigrationDriver<'_> {
    /// Does this shard's part of the migration. Returns when to poll again; `None` waits for a new map.
    async fn step(&mut self, map: &ShardMap) -> Option<Duration> {
        let shard = self.replica.shard();
        let Some(own) = self.read(ShardMap::of) else { return Some(RETRY_INTERVAL) };
        let is_metadata = map.is_metadata(shard);
        let is_participant = map.moving().is_some_and(|transfer| [transfer.from, transfer.to].contains(&shard));
        let leftovers = map.leftovers_of(shard);
        // A recovery reads from the shard's own map whether it still has copies of slots that have moved.
        let lists_leftovers = own.as_ref().is_some_and(|own| own.leftovers_of(shard).is_some());
        if !is_metadata && !is_participant && leftovers.is_none() && !lists_leftovers {
            let without = map.without(shard)?;
            self.retire(without).await;
            return Some(EMPTY_SHARD_POLL_INTERVAL);
        }
        let is_behind = own.map_or(FIRST_EPOCH, |own| own.epoch) < map.epoch;
        if !self.replica.is_leader() {
            self.leaderless_since = None;
        } else if is_behind {
            self.send_map(shard, map).await;
        } else if let Some(new) = map.new_region.as_ref().filter(|_| is_metadata) {
            self.add_region(map, new).await;
        } else if let Some(split) = map.bootstrapping().filter(|_| is_metadata) {
            self.bootstrap_destination(map, split).await;
        } else if let Some(transfer) = map.moving().filter(|transfer| transfer.from == shard) {
            let mut maps = self.context.shard_map.watch();
            let ended = async { drop(maps.wait_for(|map| map.moving() != Some(transfer)).await) };
            // An abort must end the retries to a destination that may never respond.
            tokio::select! {
                biased;
                _ = self.migrate_slots(transfer) => {}
                () = ended => {}
            }
        } else if let Some(leftovers) = leftovers {
            self.clean_up(map, leftovers).await;
        }
        (is_behind || map.transfer.is_some() || map.new_region.is_some() || leftovers.is_some())
            .then_some(RETRY_INTERVAL)
    }

    /// On the metadata shard's leader: starts the new shard as one replica. Slots move once it has its voters.
    async fn bootstrap_destination(&mut self, map: &ShardMap, split: SlotMigration) -> Option<()> {
        let has_leader = self.context.routes.leader(split.to).is_some();
        let is_abandoned = self.has_timed_out(split.to, has_leader);
        let next = if split.stage == Stage::Requested {
            // The timeout runs from when a replica is chosen.
            self.leaderless_since = None;
            map.with_stage(Stage::Bootstrapping(self.context.bootstrap_replica(split.to)?))
        } else if is_abandoned {
            tracing::warn!(shard = split.to.0, "new shard has no leader; bootstrapping a replacement");
            map.with_new_shard(split.from, split.slots)
        } else {
            self.has_voters(split.to, map.home(split.from), split.from).await?.then(|| map.with_stage(Stage::Moving))?
        };
        self.submit_step(self.replica.shard(), SlotMigrationStep::Decide(Box::new(next))).await
    }

    /// Whether the new shard has been without a leader for [`BOOTSTRAP_TIMEOUT`].
    pub(super) fn has_timed_out(&mut self, shard: ShardId, has_leader: bool) -> bool {
        let leaderless = self.leaderless_since.filter(|(known, _)| *known == shard && !has_leader);
        let (_, since) = *self.leaderless_since.insert(leaderless.unwrap_or((shard, Instant::now())));
        since.elapsed() >= BOOTSTRAP_TIMEOUT
    }

    /// Whether the `new` shard has as many reachable voters as `old` has, or as its policy asks for if that is fewer.
    pub(super) async fn has_voters(&self, new: ShardId, home: Option<RegionIndex>, old: ShardId) -> Option<bool> {
        let old = self.context.leaders.status(old).await?;
        let new = self.context.leaders.status(new).await?;
        let votes = new.members.iter().filter(|member| member.is_voter && member.is_reachable).count();
        let needed = old.members.iter().filter(|member| member.is_voter).count();
        Some(votes >= needed.min(self.context.registry.latest().policy(home).voters.into()))
    }

    /// On the source shard's leader: moves slots to the destination in batches. Returns `None` if interrupted.
    async fn migrate_slots(&self, transfer: SlotMigration) -> Option<()> {
        let mut scan = None;
        loop {
            let (map, shard) = self.read(|view| Ok((ShardMap::of(view)?, Shard::of(view)?)))?;
            let map = map.filter(|map| map.moving() == Some(transfer))?;
            // Hands over the slots fenced so far, and ensures that nothing is frozen for an unreachable destination.
            let learn = SlotMigrationStep::Learn { shard: transfer.to, map: Box::new(map.clone()) };
            self.submit_with_retries(transfer.to, learn).await?;
            let epoch = map.epoch;
            let remaining = map.remaining_slots();
            let frozen = shard.ownership?.frozen;
            if remaining.is_empty() {
                drop(scan);
                return self.finish(epoch, transfer).await;
            }
            let Some(scan) = &scan else {
                scan = Some(self.replica.ok_or_report(SlotScan::run(&self.replica.state, remaining).await)?);
                continue;
            };
            let slots =
                if frozen.is_empty() { scan.lowest(&remaining, FROZEN_RECORDS_MAX, FROZEN_SLOTS_MAX) } else { frozen };
            Holder(self.replica).hand_over(|ticket| remaining.contains(ticket.slot())).await.then_some(())?;
            self.submit_step(transfer.from, SlotMigrationStep::Freeze { epoch, slots }).await?;
            // A previous leader's proposal may have committed first.
            let frozen = Some(self.read(Shard::of)?.ownership?.frozen).filter(|frozen| !frozen.is_empty())?;
            self.copy_slots(scan, &frozen, epoch, transfer.to).await?;
            self.submit_step(transfer.from, SlotMigrationStep::Fence { epoch }).await?;
        }
    }

    /// Copies the frozen slots' records to shard `to`, repeating for any that timers rewrite meanwhile.
    async fn copy_slots(&self, scan: &SlotScan, frozen: &Slots, epoch: u64, to: ShardId) -> Option<()> {
        loop {
            let mut keys = scan.take(frozen)?.into_iter();
            if keys.len() == 0 {
                return Some(());
            }
            while keys.len() > 0 {
                let batch = self.read(|view| read_batch(view, epoch, &mut keys))?;
                self.submit_with_retries(to, SlotMigrationStep::Stage(Box::new(batch))).await?;
            }
        }
    }

    /// Deletes the migrated records, but only once all replicas of the destination have them. A recovery may have only
    /// one of those.
    async fn finish(&self, epoch: u64, transfer: SlotMigration) -> Option<()> {
        let copied_at = self.applied_index_of(transfer.to).await?;
        while self.is_replicated(transfer.to, copied_at).await != Some(true) {
            self.backoff().await?;
        }
        self.clear(epoch, transfer.slots).await?;
        tracing::info!(
            from = transfer.from.0,
            to = transfer.to.0,
            slots = transfer.slots.count(),
            "slot migration finished"
        );
        self.submit_step(transfer.from, SlotMigrationStep::Finish { epoch }).await
    }

    /// Deletes what an aborted migration has left in this shard, and then its entry in the map. Returns instead of
    /// waiting for the other shard, because the metadata shard has other migrations to drive.
    async fn clean_up(&mut self, map: &ShardMap, leftovers: Leftovers) -> Option<()> {
        let progress = self.cleanup.filter(|(of, _)| *of == leftovers).map(|(_, progress)| progress);
        if !matches!(progress, Some(Cleanup::Deleted)) {
            if let Some(destination) = leftovers.kept_for {
                let copied_at = match progress {
                    Some(Cleanup::Waiting(index)) => index,
                    // The destination may not have learned of the last fence.
                    _ => {
                        self.send_map(destination, map).await?;
                        self.applied_index_of(destination).await?
                    }
                };
                self.cleanup = Some((leftovers, Cleanup::Waiting(copied_at)));
                self.is_replicated(destination, copied_at).await?.then_some(())?;
            }
            self.clear(map.epoch, leftovers.slots).await?;
            self.cleanup = Some((leftovers, Cleanup::Deleted));
            tracing::info!(shard = leftovers.shard.0, "deleted the leftovers of an aborted slot migration");
        }
        // While slots move between other shards, their source writes the map.
        let metadata = map.metadata_shard().filter(|_| map.moving().is_none())?;
        self.submit_step(metadata, SlotMigrationStep::Decide(Box::new(map.without_leftovers(&leftovers)))).await
    }

    /// Deletes this shard's records of slots that it does not own.
    async fn clear(&self, epoch: u64, mut remaining: Slots) -> Option<()> {
        while !remaining.is_empty() {
            let scan = self.replica.ok_or_report(SlotScan::run(&self.replica.state, remaining).await)?;
            let slots = scan.lowest(&remaining, usize::MAX, usize::MAX);
            while let keys = scan.take(&slots)?
                && !keys.is_empty()
            {
                for keys in keys.rchunks(SLOT_BATCH_RECORDS_MAX) {
                    let step = SlotMigrationStep::Clear { epoch, keys: keys.to_vec() };
                    self.submit_step(self.replica.shard(), step).await?;
                }
            }
            remaining = remaining.without(&slots);
        }
        Some(())
    }

    async fn applied_index_of(&self, shard: ShardId) -> Option<u64> {
        Some(self.context.router.query(shard, Query::Map, Consistency::Linearizable).await.ok()?.applied_index)
    }

    /// Whether every member of the shard that is not dead has the entry at `log_index`.
    async fn is_replicated(&self, shard: ShardId, log_index: u64) -> Option<bool> {
        let latest = self.applied_index_of(shard).await?;
        // Wait for a new status, so that lag is measured from `latest` or a later entry.
        sleep(MEMBERSHIP_POLL_INTERVAL + RETRY_INTERVAL).await;
        let members = self.context.leaders.status(shard).await?.members;
        Some(members.iter().all(|member| member.is_dead || latest.saturating_sub(member.lag) >= log_index))
    }

    /// Removes an emptied shard once its revocations and events have expired and its outbox is empty.
    async fn retire(&self, without: ShardMap) -> Option<()> {
        let (shard, effects, events) =
            self.read(|view| Ok((Shard::of(view)?, view.outbox(0, 1)?, view.events(0, 1)?)))?;
        let empty = shard.ownership.filter(|ownership| ownership.owned.is_empty())?;
        let is_removable =
            effects.is_empty() && events.is_empty() && shard.time_ms > empty.since_ms + REVOCATION_TTL_MS;
        let metadata = without.metadata_shard().filter(|_| is_removable)?;
        let next = without.with_removed_log(empty.shard, shard.last_events);
        self.submit_step(metadata, SlotMigrationStep::Decide(Box::new(next))).await
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&dyn View) -> Result<T, ReadError>) -> Option<T> {
        self.replica.ok_or_report(self.replica.state.read(|view, _| read(view)))
    }

    pub(super) async fn send_map(&self, shard: ShardId, map: &ShardMap) -> Option<()> {
        self.submit_step(shard, SlotMigrationStep::Learn { shard, map: Box::new(map.clone()) }).await
    }

    /// Submits a step once. `None` unless it succeeded.
    pub(super) async fn submit_step(&self, shard: ShardId, step: SlotMigrationStep) -> Option<()> {
        self.try_step(shard, step).await?.then_some(())
    }

    /// Retries a step until the shard responds or this replica loses leadership.
    async fn submit_with_retries(&self, shard: ShardId, step: SlotMigrationStep) -> Option<()> {
        loop {
            match self.try_step(shard, step.clone()).await {
                Some(is_done) => return is_done.then_some(()),
                None => self.backoff().await?,
            }
        }
    }

    /// Submits a step once and returns whether it was accepted, or `None` without a response. Steps for this shard are
    /// never forwarded, so success means applied locally.
    async fn try_step(&self, shard: ShardId, step: SlotMigrationStep) -> Option<bool> {
        let invocation = self.replica.is_leader().then(|| internal_invocation(Command::Transfer(step)))?;
        let committed = match shard == self.replica.shard() {
            true => self.replica.propose(invocation, Instant::now() + STEP_TIMEOUT).await.ok()?,
            false => {
                timeout(STEP_TIMEOUT, self.context.router.submit(shard, submission(invocation))).await.ok()?.ok()?
            }
        };
        Some(committed.reply.is_ok())
    }

    /// Sleeps before a retry. Returns `None` if this replica is no longer the leader.
    async fn backoff(&self) -> Option<()> {
        sleep(RETRY_INTERVAL).await;
        self.replica.is_leader().then_some(())
    }
}

/// Reads the records for the next keys, up to the limits of one batch.
fn read_batch(view: &dyn View, epoch: u64, keys: &mut impl Iterator<Item = Key>) -> Result<SlotBatch, ReadError> {
    let Shard { time_ms, idle_ms, .. } = Shard::of(view)?;
    let mut records = Vec::new();
    let mut bytes = 0;
    for key in keys.take(SLOT_BATCH_RECORDS_MAX) {
        let Some(record) = view.get(&key)? else { continue };
        bytes += record.size_estimate();
        records.push((key, record));
        if bytes >= SLOT_BATCH_BYTES_MAX {
            break;
        }
    }
    Ok(SlotBatch { epoch, time_ms, idle_ms, records })
}
