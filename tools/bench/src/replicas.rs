//! Verifies that every replica applied every entry. A cluster that silently lost a follower looks healthy and faster.

use std::collections::BTreeMap;

use anyhow::{bail, ensure};
use kindred_cli::points::Replicas;

/// Returns the entries applied per shard between two readings. Fails if the replicas applied different numbers or one
/// skipped entries by installing a snapshot.
pub(super) fn same_work(before: &Replicas, after: &Replicas) -> anyhow::Result<BTreeMap<u32, u64>> {
    let mut work = BTreeMap::new();
    for (node, (before, after)) in before.iter().zip(after).enumerate() {
        for (shard, now) in after {
            let Some(then) = before.get(shard) else { bail!("shard {shard} appeared on node {} during the run", node + 1) };
            let (entries, indexes) = (now.entries.saturating_sub(then.entries), now.index.saturating_sub(then.index));
            ensure!(
                entries == indexes,
                "node {} advanced {indexes} log indexes in shard {shard} but applied {entries} entries",
                node + 1
            );
            let first = *work.entry(*shard).or_insert(entries);
            ensure!(first == entries, "shard {shard}: one replica applied {first} entries, another {entries}");
        }
    }
    ensure!(work.values().any(|entries| *entries > 0), "no replica applied any entry, so nothing was measured");
    Ok(work)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kindred_cli::points::Applied;

    fn node(index: u64, entries: u64) -> BTreeMap<u32, Applied> {
        BTreeMap::from([(100, Applied { index, entries })])
    }

    #[test]
    fn a_replica_that_jumped_did_not_do_the_work() {
        let before = vec![node(5, 5), node(5, 2)];
        assert_eq!(same_work(&before, &vec![node(9, 9), node(9, 6)]).unwrap()[&100], 4);
        assert!(same_work(&before, &vec![node(9, 9), node(9, 3)]).is_err(), "skipped entries through a snapshot");
        assert!(same_work(&before, &before.clone()).is_err(), "nothing applied");
    }
}
