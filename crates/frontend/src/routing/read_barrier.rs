//! Lets many reads of this node's replica share one linearizable read at the leader.
//!
//! **Invariant:** a caller gets the log index of a read that began after its call. A state at that index or later
//! therefore has every write that was acknowledged before the call.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kindred_core::id::ShardId;
use kindred_core::state_machine::query::Query;
use kindred_wire::shards::Consistency;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

use super::ShardRouter;

/// The account may have left a shard that does not answer, so its caller must not wait long.
const READ_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(crate) struct ReadBarriers {
    router: Arc<ShardRouter>,
    /// The next round of each shard for which a task runs rounds.
    next_rounds: Arc<Mutex<BTreeMap<ShardId, watch::Sender<u64>>>>,
}

impl ReadBarriers {
    pub(crate) fn new(router: &Arc<ShardRouter>) -> Self {
        Self { router: router.clone(), next_rounds: Arc::default() }
    }

    /// Returns the index that a read must have reached, or `None` if the caller must ask the leader itself. It does
    /// not wait for the replica, because a follower can learn of a commit much later than the leader answers a read.
    pub(crate) async fn pass(&self, shard: ShardId) -> Option<u64> {
        if !self.router.shards().has_replica(shard) {
            return None;
        }
        let first_round = || {
            tokio::spawn(self.clone().run_rounds(shard));
            watch::Sender::default()
        };
        let mut round = self.next_rounds.lock().entry(shard).or_insert_with(first_round).subscribe();
        round.changed().await.ok()?;
        Some(*round.borrow())
    }

    async fn run_rounds(self, shard: ShardId) {
        while let Some(round) = self.take_round(shard) {
            let read = self.router.query(shard, Query::Nonce(shard, Vec::new()), Consistency::Linearizable);
            let Ok(Ok(read)) = timeout(READ_TIMEOUT, read).await else { continue };
            if read.shard == shard {
                round.send_replace(read.applied_index);
            }
        }
    }

    /// Closes the next round to further callers. Returns `None` if it has none.
    fn take_round(&self, shard: ShardId) -> Option<watch::Sender<u64>> {
        let mut rounds = self.next_rounds.lock();
        let round = rounds.remove(&shard).filter(|round| !round.is_closed())?;
        rounds.insert(shard, watch::Sender::default());
        Some(round)
    }
}
