//! How a node deletes replicas, and records that belong to none, in simulated time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kindred_core::id::ShardId;
use kindred_replica::state::FIRST_GENERATION;
use kindred_simulations::world::{Network, Setup, World};
use kindred_store::engine::{Column, Durability, Engine as _, Read as _, Write};
use kindred_store::keys::{self, MetaKey};
use kindred_store::simulated::SimEngine;
use kindred_wire::pb::admin::v1::NodeState;
use tracing_subscriber::Layer;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::{Context, SubscriberExt as _};

use crate::resharding::{FIRST, Run, is_idle, map};

/// The shard that a cluster's first split creates.
const NEW: ShardId = ShardId(10_000);

/// A copy of the node's disk without the shards before `first`, as a rebuild of those replicas leaves it.
fn disk_from_shard(world: &World, node: usize, first: ShardId) -> Arc<SimEngine> {
    let disk = world.disk(node).unwrap();
    let copy = SimEngine::new();
    for column in Column::ALL {
        let records = disk.scan(column, &first.0.to_be_bytes(), &[u8::MAX; 16], usize::MAX).unwrap();
        let batch = records.into_iter().map(|(key, value)| Write::Put(column, key, value)).collect();
        copy.commit(batch, Durability::Synced).unwrap();
    }
    copy
}

/// A cluster, a stopped node, and a shard that has moved away from that node and is not in its map.
fn stopped_node_with_a_moved_replica() -> (Run, usize, ShardId) {
    let replace_after = Duration::from_secs(8);
    let mut run = Run::start(Setup { nodes: 6, replace_after, ..Setup::new(3, Network::Messages) }, 8);
    let is_placed = |world: &World| is_idle(world) && world.placement_problem().is_none();
    run.until(|world| map(world).due_directory_split(6).is_none() && is_placed(world));
    let split = map(&run.world).directory[1];
    let node = (1..6).rfind(|node| run.world.replica_id(*node, split).is_some()).unwrap();

    run.world.crash(node).unwrap();
    run.world.replace_disk(node, disk_from_shard(&run.world, node, split)).unwrap();
    run.world.run_for(3 * replace_after).unwrap();
    // Otherwise the balancer could give the shard back.
    let name = run.world.setup().name(node);
    run.step(async move |client, _, _| Ok(client.set_node_state(&name, NodeState::Draining).await?));
    assert!(run.world.replica_id(node, split).is_some());
    (run, node, split)
}

#[test]
fn moved_replica_is_deleted_after_a_restart_with_a_map_that_lacks_its_shard() {
    let (mut run, node, split) = stopped_node_with_a_moved_replica();
    run.world.start(node).unwrap();
    run.world.run_for(Duration::from_secs(30)).unwrap();
    assert_eq!(run.world.placement_problem(), None);
    assert_eq!(run.world.replica_id(node, split), None);
    assert_eq!(run.world.violations(), []);
}

struct EventCounter(Arc<AtomicU64>);

impl<S: tracing::Subscriber> Layer<S> for EventCounter {
    fn on_event(&self, _: &tracing::Event<'_>, _: Context<'_, S>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// Starts the node on a disk that refuses the first attempts to delete its replica of the shard. The module `target`
/// must warn of that once, and the deletion must then succeed.
#[track_caller]
fn assert_deletion_is_retried(run: &mut Run, node: usize, shard: ShardId, target: &str) {
    const ATTEMPTS: u64 = 3;
    let count = Arc::new(AtomicU64::new(0));
    let filter = Targets::new().with_target(target, LevelFilter::WARN);
    let subscriber = tracing_subscriber::registry().with(EventCounter(count.clone()).with_filter(filter));
    // With only one subscriber in the process, another test's thread could disable the event for all threads.
    let _second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new());
    let _guard = tracing::subscriber::set_default(subscriber);

    let disk = run.world.disk(node).unwrap();
    let id = run.world.replica_id(node, shard);
    disk.refuse(Some(Write::Delete(Column::Meta, keys::meta(shard, MetaKey::Replica))));
    run.world.start(node).unwrap();
    run.until(|_| disk.faults().commits_refused >= ATTEMPTS);
    assert_eq!(count.load(Ordering::Relaxed), 1, "warnings");
    assert_eq!(run.world.replica_id(node, shard), id);

    disk.refuse(None);
    run.until(|world| world.replica_id(node, shard) != id);
}

#[test]
fn failed_deletion_of_a_moved_replica_is_logged_and_retried() {
    let (mut run, node, split) = stopped_node_with_a_moved_replica();
    assert_deletion_is_retried(&mut run, node, split, "kindred_replica::lifecycle::shard_sync");
}

#[test]
fn failed_deletion_of_a_corrupt_replica_is_logged_and_retried() {
    let mut run = Run::start(Setup::new(3, Network::Messages), 1);
    run.world.crash(2).unwrap();
    assert!(run.world.disk(2).unwrap().corrupt(Column::Meta, &keys::meta(FIRST, MetaKey::Applied), 80));
    assert_deletion_is_retried(&mut run, 2, FIRST, "kindred_replica::lifecycle::supervisor");
}

fn orphan_key() -> Vec<u8> {
    keys::state_range(NEW, FIRST_GENERATION).0
}

/// Writes a record of [`NEW`], of which the node has no replica.
fn write_orphan(world: &World, node: usize) {
    let batch = vec![Write::Put(Column::State, orphan_key(), "orphan".into())];
    world.disk(node).unwrap().commit(batch, Durability::Synced).unwrap();
}

fn has_orphan(world: &World, node: usize) -> bool {
    world.disk(node).unwrap().get(Column::State, &orphan_key()).unwrap().is_some()
}

#[test]
fn records_without_a_replica_id_are_deleted_at_startup() {
    let mut run = Run::start(Setup::new(3, Network::Messages), 1);
    let id = run.world.replica_id(2, FIRST);
    run.world.crash(2).unwrap();
    write_orphan(&run.world, 2);
    run.world.start(2).unwrap();
    run.until(|world| world.is_ready(2));
    assert!(!has_orphan(&run.world, 2));
    assert_eq!(run.world.replica_id(2, FIRST), id);
    assert_eq!(run.world.violations(), []);
}

#[test]
fn new_replica_inherits_no_records() {
    let mut run = Run::start(Setup::new(3, Network::Messages), 1);
    (0..3).for_each(|node| write_orphan(&run.world, node));
    run.spawn(async |client, _, _| Ok(client.move_slots(FIRST.0, None, client.topology().await?.map_epoch).await?));
    // Check at once, because a snapshot would later replace the record.
    let first_holder = |world: &World| (0..3).find(|node| world.replica_id(*node, NEW).is_some());
    run.until(|world| first_holder(world).is_some());
    assert!(!has_orphan(&run.world, first_holder(&run.world).unwrap()));
}
