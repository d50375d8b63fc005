//! Tracks how long each shard has failed to answer this node.

use std::collections::BTreeMap;

use kindred_core::id::ShardId;
use parking_lot::Mutex;

/// A shard's failure record is reset after this long without another failure.
const FAILURE_RESET_MS: u64 = 60_000;

/// For each shard that is not answering, the monotonic times of its first and latest failure. The local replica's
/// staleness cannot replace this: in an asymmetric partition it still hears from a leader that this node cannot reach.
#[derive(Default)]
pub(crate) struct UnreachableShards(Mutex<BTreeMap<ShardId, (u64, u64)>>);

impl UnreachableShards {
    /// Records a failure and returns how long the shard has been failing.
    pub(crate) fn record_failure(&self, shard: ShardId, now_ms: u64) -> u64 {
        let mut shards = self.0.lock();
        let (since_ms, last_ms) = shards.entry(shard).or_insert((now_ms, now_ms));
        if now_ms.saturating_sub(*last_ms) > FAILURE_RESET_MS {
            *since_ms = now_ms;
        }
        *last_ms = now_ms;
        now_ms.saturating_sub(*since_ms)
    }

    pub(crate) fn clear(&self, shard: ShardId) {
        self.0.lock().remove(&shard);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_duration_resets_on_success_or_inactivity() {
        let shards = UnreachableShards::default();
        let shard = ShardId(100);
        assert_eq!([0, 3_000, 50_000].map(|now_ms| shards.record_failure(shard, now_ms)), [0, 3_000, 50_000]);
        assert_eq!(shards.record_failure(ShardId(200), 50_000), 0, "shards are tracked separately");
        assert_eq!(shards.record_failure(shard, 50_001 + FAILURE_RESET_MS), 0);
        shards.clear(shard);
        assert_eq!(shards.record_failure(shard, 51_000 + FAILURE_RESET_MS), 0);
    }
}
