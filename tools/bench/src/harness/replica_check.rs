//! Verifies that every replica applied every entry. A cluster that silently lost a follower looks healthy and faster.

use std::collections::BTreeMap;

use anyhow::{bail, ensure};
use kindred_launcher::failpoints::Replicas;

/// Returns the entries applied per shard between two readings. Fails if a shard's replicas applied different numbers,
/// or one moved or skipped entries by installing a snapshot. Nodes may hold different shards.
pub(crate) fn check_applied_entries(before: &Replicas, after: &Replicas) -> anyhow::Result<BTreeMap<u32, u64>> {
    let mut applied = BTreeMap::new();
    for (node, (before, after)) in before.iter().zip(after).enumerate() {
        if let Some(shard) = before.keys().find(|shard| !after.contains_key(*shard)) {
            bail!("shard {shard} left node {} during the run", node + 1)
        }
        for (shard, current) in after {
            let Some(previous) = before.get(shard) else {
                bail!("shard {shard} appeared on node {} during the run", node + 1)
            };
            let entries = current.entries.saturating_sub(previous.entries);
            let indexes = current.index.saturating_sub(previous.index);
            ensure!(
                entries == indexes,
                "node {} advanced {indexes} log indexes in shard {shard} but applied {entries} entries",
                node + 1
            );
            let first = *applied.entry(*shard).or_insert(entries);
            ensure!(first == entries, "shard {shard}: one replica applied {first} entries, another {entries}");
        }
    }
    ensure!(applied.values().any(|entries| *entries > 0), "no replica applied any entry, so nothing was measured");
    Ok(applied)
}

#[cfg(test)]
mod tests {
    use kindred_launcher::failpoints::ApplyProgress;

    use super::*;

    fn node(index: u64, entries: u64) -> BTreeMap<u32, ApplyProgress> {
        BTreeMap::from([(100, ApplyProgress { index, entries })])
    }

    #[test]
    fn skipped_entries_fail_check() {
        let before = vec![node(5, 5), node(5, 2)];
        assert_eq!(check_applied_entries(&before, &vec![node(9, 9), node(9, 6)]).unwrap()[&100], 4);
        let through_snapshot = vec![node(9, 9), node(9, 3)];
        assert!(check_applied_entries(&before, &through_snapshot).is_err());
        assert!(check_applied_entries(&before, &before.clone()).is_err(), "nothing applied");
        assert!(check_applied_entries(&before, &vec![node(9, 9), BTreeMap::new()]).is_err(), "a replica is gone");
    }
}
