//! A replica that stops, and that its node opens again.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use kindred_core::id::ShardId;
use kindred_replica::state::StateSnapshot;
use kindred_store::engine::Column;
use kindred_store::keys;

use crate::support::{TestNode, eventually};

/// Long enough for the node to notice the stopped replica, which it looks for twice a second.
const SLOW_SYNC: Duration = Duration::from_secs(2);

/// The records of a snapshot, with keys as a leader sends them.
fn records(shard: ShardId, snapshot: &StateSnapshot) -> Vec<(Bytes, Bytes)> {
    let (from, to) = keys::state_range(shard, snapshot.generation);
    let pairs = snapshot.read.scan(Column::State, &from, &to, usize::MAX).unwrap();
    pairs.into_iter().map(|(key, value)| (Bytes::copy_from_slice(&key[from.len()..]), value)).collect()
}

#[tokio::test]
async fn replica_that_stops_while_a_snapshot_waits_for_its_sync_reopens_with_that_snapshot() {
    let node = TestNode::start_alone().await;
    let replicas = node.node.replicas();
    eventually("the cluster", async || replicas.is_ready()).await;
    let stopped = replicas.all().remove(0);
    let shard = stopped.shard();

    let snapshot = stopped.state.freeze().unwrap();
    let generation = stopped.state.stage();
    stopped.state.stage_pairs(generation, records(shard, &snapshot)).unwrap();
    *node.next_sync.lock() = SLOW_SYNC;
    let mut installation = pin!(stopped.state.install(generation, snapshot.applied, snapshot.membership));
    assert!(installation.as_mut().now_or_never().is_none());
    stopped.stop().await;

    let is_reopened = async || replicas.replica(shard).is_some_and(|replica| !Arc::ptr_eq(&replica, &stopped));
    eventually("the replica to reopen", is_reopened).await;
    let reopened = replicas.replica(shard).unwrap().state.freeze().unwrap();
    assert_eq!(reopened.generation, generation);
    assert!(!records(shard, &reopened).is_empty());
}
