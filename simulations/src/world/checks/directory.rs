//! At the end of a run, every account has a directory entry, and only the owner of an entry's slot stores it (I39).

use std::collections::{BTreeMap, BTreeSet};

use kindred_core::id::ShardId;
use kindred_core::state::Key;
use kindred_store::keys;

use crate::world::World;
use crate::world::final_state::state;

pub(super) const RULE: &str = "directory_entry";

impl World {
    pub fn check_directory(&mut self) {
        let problems = self.directory_problems();
        self.judges(RULE, problems.is_none());
        problems.into_iter().flatten().for_each(|text| self.report(RULE, text));
    }

    /// Judges the most advanced intact replica of each shard, and gives `None` if a shard has none. An unfinished slot
    /// migration leaves copies in two.
    fn directory_problems(&self) -> Option<Vec<String>> {
        let mut replicas = self.replica_states();
        replicas.retain(|replica| !self.is_corrupt(replica.node, replica.shard));
        replicas.sort_by_key(|replica| replica.log_index);
        let nodes: BTreeMap<ShardId, usize> = replicas.iter().map(|replica| (replica.shard, replica.node)).collect();
        let mut entries = BTreeSet::new();
        let mut accounts = BTreeSet::new();
        for (shard, _) in self.map.shards() {
            let (_, pairs) = state(&self.nodes[*nodes.get(&shard)?], shard)?;
            for (key, _) in pairs {
                match keys::parse_state(&key).ok()?.2 {
                    Key::Directory(id) if self.map.directory(&id) == Some(shard) => _ = entries.insert(id),
                    Key::Directory(id) if self.map.transfer.is_none() && self.map.leftovers.is_empty() => {
                        let text = format!("shard {shard} stores the directory entry of {id} without owning its slot");
                        return Some(vec![text]);
                    }
                    Key::Account(id) | Key::Deleted(id) => _ = accounts.insert(id),
                    _ => {}
                }
            }
        }
        let missing = accounts.difference(&entries);
        Some(missing.map(|id| format!("account {id} has no entry in the shard that owns its directory slot")).collect())
    }
}
