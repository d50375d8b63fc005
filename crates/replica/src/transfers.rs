//! Drives shard splits and merges ([`kindred_core::transfer`]). The directory shard's leader bootstraps the new shard,
//! the source shard's leader copies the slots, and the leader of an emptied shard requests its removal.
//!
//! **Invariant:** every step is idempotent and logged by the shard it affects, so the driver needs no durable state.

use std::sync::Arc;
use std::time::Duration;

use kindred_core::command::{Command, Query};
use kindred_core::id::ShardId;
use kindred_core::limits::{PARCEL_BYTES_MAX, PARCEL_RECORDS_MAX, REVOCATION_TTL_MS};
use kindred_core::map::{FIRST_EPOCH, ShardMap};
use kindred_core::slots::Slots;
use kindred_core::state::{Key, ReadError, Shard, View};
use kindred_core::transfer::{Parcel, Stage, Transfer, TransferStep};
use kindred_wire::shards::{Consistency, Shards as _};
use tokio::time::{Instant, sleep, timeout};

use crate::duties::{PERFORM_WITHIN, by_cluster, submission};
use crate::host::Replicas;
use crate::members::LOOK_EVERY;
use crate::replica::Replica;
use crate::survey::Survey;

/// Retry delay, and leadership poll interval during a migration.
const PAUSE: Duration = Duration::from_millis(250);
/// How often an emptied shard checks whether it can be removed.
const EMPTY_LOOKS_EVERY: Duration = Duration::from_secs(60);
/// A new shard that has no leader for this long is abandoned and replaced.
const FOUNDED_WITHIN: Duration = Duration::from_secs(20);
/// Limit on records frozen together. Writes to them wait until all are copied.
const FROZEN_RECORDS_MAX: usize = 4 * PARCEL_RECORDS_MAX;
const FROZEN_SLOTS_MAX: usize = 128;

/// Runs until aborted. Idle unless the replica is the leader.
pub(crate) async fn run(replica: Arc<Replica>, replicas: Arc<Replicas>) {
    let mut maps = replicas.maps.watch();
    let mut leader = Leader { replica, replicas, unheard_since: None };
    loop {
        let map = maps.borrow_and_update().clone();
        match leader.look(&map).await {
            Some(again) => _ = timeout(again, maps.changed()).await,
            None => _ = maps.changed().await,
        }
    }
}

struct Leader {
    replica: Arc<Replica>,
    replicas: Arc<Replicas>,
    /// The shard being bootstrapped, and since when it has had no leader.
    unheard_since: Option<(ShardId, Instant)>,
}

impl Leader {
    /// Does this shard's part of the migration. Returns when to poll again; `None` waits for a new map.
    async fn look(&mut self, map: &ShardMap) -> Option<Duration> {
        let shard = self.replica.shard();
        let is_directory = map.directory.first() == Some(&shard);
        let is_party = map.moving().is_some_and(|transfer| [transfer.from, transfer.to].contains(&shard));
        if !is_directory && !is_party {
            let without = map.without(shard)?;
            self.retire(without).await;
            return Some(EMPTY_LOOKS_EVERY);
        }
        let Some(own) = self.read(ShardMap::of) else { return Some(PAUSE) };
        let is_behind = own.map_or(FIRST_EPOCH, |own| own.epoch) < map.epoch;
        if !self.replica.leads() {
            self.unheard_since = None;
        } else if is_behind {
            self.tell(shard, map).await;
        } else if let Some(split) = map.founding() {
            self.found(map, split).await;
        } else if let Some(transfer) = map.moving().filter(|transfer| transfer.from == shard) {
            self.give(transfer).await;
        }
        (is_behind || map.transfer.is_some()).then_some(PAUSE)
    }

    /// On the directory leader: starts the new shard as one local replica. Slots move once it has as many reachable
    /// voters as the source has voters.
    async fn found(&mut self, map: &ShardMap, split: Transfer) -> Option<()> {
        let new = self.replicas.replica(split.to)?;
        let unheard = self.unheard_since.filter(|(shard, _)| *shard == split.to && !new.is_in_touch());
        let (_, since) = *self.unheard_since.insert(unheard.unwrap_or((split.to, Instant::now())));
        let next = if split.stage == Stage::Wanted {
            map.at(Stage::Founding(new.id))
        } else if since.elapsed() >= FOUNDED_WITHIN {
            tracing::warn!(shard = split.to.0, "new shard has no leader; bootstrapping a replacement");
            map.wanting(split.from, split.slots)
        } else {
            let (old, new) = (self.replicas.standing(split.from).await?, self.replicas.standing(split.to).await?);
            let votes = new.members.iter().filter(|member| member.votes && member.is_heard).count();
            (votes >= old.members.iter().filter(|member| member.votes).count()).then(|| map.at(Stage::Moving))?
        };
        self.ask(self.replica.shard(), TransferStep::Decide(Box::new(next))).await
    }

    /// On the source leader: moves slots in batches while it stays leader and the scan covers them.
    async fn give(&self, transfer: Transfer) -> Option<()> {
        let mut survey = None;
        loop {
            let (map, shard) = self.read(|view| Ok((ShardMap::of(view)?, Shard::of(view)?)))?;
            let map = map.filter(|map| map.moving() == Some(transfer))?;
            // Hands over the slots fenced so far, and ensures that nothing is frozen for an unreachable destination.
            self.insist(transfer.to, TransferStep::Learn { shard: transfer.to, map: Box::new(map.clone()) }).await?;
            let (epoch, to_go, frozen) = (map.epoch, map.to_go(), shard.holding?.frozen);
            if to_go.is_empty() {
                drop(survey);
                return self.finish(epoch, transfer).await;
            }
            let Some(survey) = &survey else {
                survey = Some(self.replica.noted(Survey::of(&self.replica.state, to_go).await)?);
                continue;
            };
            let slots =
                if frozen.is_empty() { survey.lowest(&to_go, FROZEN_RECORDS_MAX, FROZEN_SLOTS_MAX) } else { frozen };
            self.ask(transfer.from, TransferStep::Freeze { epoch, slots }).await?;
            // A previous leader's proposal may have committed first.
            let frozen =
                self.read(Shard::of)?.holding.map(|holding| holding.frozen).filter(|frozen| !frozen.is_empty())?;
            self.bring(survey, &frozen, epoch, transfer.to).await?;
            self.ask(transfer.from, TransferStep::Fence { epoch }).await?;
        }
    }

    /// Repeats until no keys remain, because timers still turn tombstones into stubs in frozen slots.
    async fn bring(&self, survey: &Survey, frozen: &Slots, epoch: u64, to: ShardId) -> Option<()> {
        loop {
            let mut keys = survey.take(frozen)?.into_iter();
            if keys.len() == 0 {
                return Some(());
            }
            while keys.len() > 0 {
                let parcel = self.read(|view| pack(view, epoch, &mut keys))?;
                self.insist(to, TransferStep::Bring(Box::new(parcel))).await?;
            }
        }
    }

    /// Deletes the migrated records, but only once every node has the destination's copy. A recovery may have only one
    /// node's data directory.
    async fn finish(&self, epoch: u64, transfer: Transfer) -> Option<()> {
        let taken_at = self.applied_in(transfer.to).await?;
        while self.is_everywhere(transfer.to, taken_at).await != Some(true) {
            self.pause().await?;
        }
        let mut left = transfer.slots;
        while !left.is_empty() {
            let survey = self.replica.noted(Survey::of(&self.replica.state, left).await)?;
            let slots = survey.lowest(&left, usize::MAX, usize::MAX);
            while let keys = survey.take(&slots)?
                && !keys.is_empty()
            {
                for keys in keys.rchunks(PARCEL_RECORDS_MAX) {
                    self.ask(transfer.from, TransferStep::Clear { epoch, keys: keys.to_vec() }).await?;
                }
            }
            left = left.without(&slots);
        }
        tracing::info!(from = transfer.from.0, to = transfer.to.0, slots = transfer.slots.count(), "slot migration finished");
        self.ask(transfer.from, TransferStep::Finish { epoch }).await
    }

    async fn applied_in(&self, shard: ShardId) -> Option<u64> {
        Some(self.replicas.query(shard, Query::Map, Consistency::Linearizable).await.ok()?.applied_index)
    }

    /// Whether every member of the shard that is not dead has the entry at `log_index`.
    async fn is_everywhere(&self, shard: ShardId, log_index: u64) -> Option<bool> {
        let latest = self.applied_in(shard).await?;
        // Wait for a new status, so that lag is measured from `latest` or a later entry.
        sleep(LOOK_EVERY + PAUSE).await;
        let members = self.replicas.standing(shard).await?.members;
        Some(members.iter().all(|member| member.is_lost || latest.saturating_sub(member.behind) >= log_index))
    }

    /// Removes an emptied shard once its revocations have expired and its outbox is empty.
    async fn retire(&self, without: ShardMap) -> Option<()> {
        let (shard, owed) = self.read(|view| Ok((Shard::of(view)?, view.outbox(0, 1)?)))?;
        let empty = shard.holding.filter(|holding| holding.owned.is_empty())?;
        let is_over = owed.is_empty() && shard.time_ms > empty.since_ms + REVOCATION_TTL_MS;
        let directory = without.directory.first().copied().filter(|_| is_over)?;
        self.ask(directory, TransferStep::Decide(Box::new(without))).await
    }

    fn read<T>(&self, look: impl FnOnce(&dyn View) -> Result<T, ReadError>) -> Option<T> {
        self.replica.noted(self.replica.state.read(|view, _| look(view)))
    }

    async fn tell(&self, shard: ShardId, map: &ShardMap) -> Option<()> {
        self.ask(shard, TransferStep::Learn { shard, map: Box::new(map.clone()) }).await
    }

    /// Submits a step once. `None` unless it succeeded.
    async fn ask(&self, shard: ShardId, step: TransferStep) -> Option<()> {
        self.is_done(shard, step).await?.then_some(())
    }

    /// Retries a step until the shard responds or this replica loses leadership.
    async fn insist(&self, shard: ShardId, step: TransferStep) -> Option<()> {
        loop {
            match self.is_done(shard, step.clone()).await {
                Some(is_done) => return is_done.then_some(()),
                None => self.pause().await?,
            }
        }
    }

    /// `None` if there is no response. Steps for this shard are never forwarded, so success means applied locally.
    async fn is_done(&self, shard: ShardId, step: TransferStep) -> Option<bool> {
        let envelope = self.replica.leads().then(|| by_cluster(Command::Transfer(step)))?;
        let committed = match shard == self.replica.shard() {
            true => self.replica.propose(envelope, Instant::now() + PERFORM_WITHIN).await.ok()?,
            false => timeout(PERFORM_WITHIN, self.replicas.submit(shard, submission(envelope))).await.ok()?.ok()?,
        };
        Some(committed.reply.is_ok())
    }

    /// Sleeps. `None` if this replica is no longer the leader.
    async fn pause(&self) -> Option<()> {
        sleep(PAUSE).await;
        self.replica.leads().then_some(())
    }
}

/// Reads the records for the next keys, up to the limits of one batch.
fn pack(view: &dyn View, epoch: u64, keys: &mut impl Iterator<Item = Key>) -> Result<Parcel, ReadError> {
    let Shard { time_ms, idle_ms, .. } = Shard::of(view)?;
    let (mut records, mut bytes) = (Vec::new(), 0);
    for key in keys.take(PARCEL_RECORDS_MAX) {
        let Some(record) = view.get(&key)? else { continue };
        bytes += record.weight();
        records.push((key, record));
        if bytes >= PARCEL_BYTES_MAX {
            break;
        }
    }
    Ok(Parcel { epoch, time_ms, idle_ms, records })
}
