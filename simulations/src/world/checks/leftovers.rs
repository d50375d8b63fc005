//! A shard keeps no account of a slot that it does not own, except while its own map says why. What an aborted slot
//! migration leaves behind is deleted (I40).

use std::collections::BTreeMap;
use std::time::Duration;

use kindred_core::cluster::shard_map::{FIRST_EPOCH, ShardMap};
use kindred_core::id::{AccountId, ShardId};
use kindred_core::state::Key;
use kindred_store::keys;
use kindred_store::state::StateView;

use crate::world::World;
use crate::world::final_state::{position, state};

const RULE: &str = "slot_leftovers";
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Leftovers {
    /// The epoch of each replica's own map when it was last checked, by node and shard.
    checked: BTreeMap<(usize, ShardId), u64>,
    /// Since when the map has listed leftovers, by shard and the start epoch of their migration.
    listed_since: BTreeMap<(ShardId, u64), Duration>,
}

impl World {
    pub(super) fn check_leftovers(&mut self) {
        if self.map.epoch == FIRST_EPOCH {
            return;
        }
        for node in self.members() {
            for (shard, _) in self.map.shards() {
                if let Some(id) = self.stray_account(node, shard) {
                    let name = self.setup.name(node);
                    self.report(RULE, format!("shard {shard} on {name} keeps account {id} without owning its slot"));
                }
            }
        }
        let before = std::mem::take(&mut self.checks.leftovers.listed_since);
        for leftovers in self.map.leftovers.clone() {
            let key = (leftovers.shard, leftovers.start_epoch);
            let since = before.get(&key).copied().unwrap_or(self.elapsed());
            self.checks.leftovers.listed_since.insert(key, since);
            if self.is_overdue(RULE, since, CLEANUP_TIMEOUT) {
                self.report(RULE, format!("{leftovers:?} are not deleted"));
            }
        }
    }

    /// Reads the replica once for each map that it adopts.
    fn stray_account(&mut self, node: usize, shard: ShardId) -> Option<AccountId> {
        let disk = self.disk(node).filter(|_| !self.is_corrupt(node, shard))?;
        let (generation, _) = position(disk.as_ref(), shard)?;
        let own = ShardMap::of(&StateView::new(disk.as_ref(), shard, generation)).ok()??;
        let is_moving = own.moving().is_some_and(|transfer| [transfer.from, transfer.to].contains(&shard));
        let is_checked = self.checks.leftovers.checked.insert((node, shard), own.epoch) == Some(own.epoch);
        if is_checked || is_moving || own.leftovers_of(shard).is_some() {
            return None;
        }
        self.judges(RULE, false);
        let owned = own.slots(shard);
        let (_, pairs) = state(&self.nodes[node], shard)?;
        pairs.iter().find_map(|(key, _)| match keys::parse_state(key).ok()?.2 {
            Key::Account(id) | Key::Directory(id) if !owned.contains(id.slot()) => Some(id),
            _ => None,
        })
    }
}
