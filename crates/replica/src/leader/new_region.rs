//! Drives the addition of a region ([`kindred_core::cluster::new_region`]) on the metadata shard's leader.

use std::time::Duration;

use kindred_core::cluster::new_region::{self, NewRegion};
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::crypto::region_keys::Purpose;
use kindred_core::id::ShardId;
use kindred_core::migration::slots::SlotMigrationStep;
use kindred_core::mutant;
use kindred_core::state::{Key, Record, Shard};
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::shards::{Consistency, ShardData as _};
use tokio::time::{sleep, timeout};

use super::slot_migration::MigrationDriver;
use crate::replica::internal::STEP_TIMEOUT;

/// Time for new keys to reach the gateways. A node's cache, the feed's heartbeat and the fetch each take a second.
const KEY_DISTRIBUTION: Duration = Duration::from_secs(4);

impl MigrationDriver<'_> {
    /// Commits the next stage. `None` if the region is not ready for it.
    pub(super) async fn add_region(&mut self, map: &ShardMap, new: &NewRegion) -> Option<()> {
        let has_leaders = map.new_region_shards().all(|shard| self.context.routes.leader(shard).is_some());
        let next = if new.bootstrap_replicas.is_empty() {
            self.leaderless_since = None;
            let chosen = map.new_region_shards().map(|shard| self.context.bootstrap_replica(shard));
            new_region::advance(map, NewRegion { bootstrap_replicas: chosen.collect::<Option<_>>()?, ..new.clone() })
        } else if self.has_timed_out(new.first_shard, has_leaders) {
            tracing::warn!(region = new.name, "a shard of the new region has no leader; bootstrapping replacements");
            new_region::start(map, &new.name)
        } else if !new.is_announced {
            self.prepare_shards(map).await?;
            new_region::advance(map, NewRegion { is_announced: true, ..new.clone() })
        } else {
            for (shard, _) in map.shards() {
                self.announce_to(shard, map).await?;
            }
            sleep(KEY_DISTRIBUTION).await;
            self.check_voters(map).await?;
            new_region::complete(map)
        };
        let is_serving = next.new_region.is_none();
        self.submit_step(self.replica.shard(), SlotMigrationStep::Decide(Box::new(next))).await?;
        if is_serving {
            tracing::info!(region = new.name, "added a region");
        }
        Some(())
    }

    /// Sets the shards' clocks, once they have their voters and the region has its keys.
    async fn prepare_shards(&self, map: &ShardMap) -> Option<()> {
        let Record::RegionKeys(keys) = self.read(|view| view.get(&Key::RegionKeys))?? else { return None };
        Purpose::ALL.iter().all(|purpose| keys.active(*purpose, map.next_region()).is_some()).then_some(())?;
        self.check_voters(map).await?;
        let Shard { time_ms, recovered_ms, .. } = self.read(Shard::of)?;
        for shard in map.new_region_shards().collect::<Vec<_>>() {
            self.submit_step(shard, SlotMigrationStep::InheritClock { time_ms, recovered_ms }).await?;
        }
        Some(())
    }

    async fn check_voters(&self, map: &ShardMap) -> Option<()> {
        for (shard, home) in map.new_shards().collect::<Vec<_>>() {
            self.has_voters(shard, home, self.replica.shard()).await?.then_some(())?;
        }
        Some(())
    }

    /// Logs the map in a serving shard. A node that reads later revocations from that shard then knows the new shards,
    /// however far its replica of the metadata shard lags, and so its feed hides none of theirs.
    async fn announce_to(&self, shard: ShardId, map: &ShardMap) -> Option<()> {
        mutant! { if crate::mutants::region_unannounced() { return Some(()) } }
        let read = self.context.router.query(shard, Query::Map, Consistency::Linearizable);
        match timeout(STEP_TIMEOUT, read).await.ok()?.ok()?.answer {
            Answer::Map(Some(own)) if own.epoch >= map.epoch => Some(()),
            _ => self.send_map(shard, map).await,
        }
    }
}
