//! Tests the purge of logs by size on a simulated cluster.

use std::time::Duration;

use kindred_core::id::ShardId;
use kindred_replica::raft::purge::Retention;
use kindred_replica::state::FIRST_GENERATION;
use kindred_simulations::faults::Injection;
use kindred_simulations::scenarios::owner::Owner;
use kindred_simulations::world::{Network, Setup, World};
use kindred_store::engine::{Column, Read as _};
use kindred_store::keys;

const HOME: ShardId = ShardId(200);
/// A node that does not lead `HOME`.
const FOLLOWER: usize = 2;
/// The load stays below twice as many entries, so no purge is by count.
const ENTRIES: u64 = 200;

fn log_bytes(world: &World, node: usize) -> u64 {
    let log = world.disk(node).unwrap().scan(Column::Log, &keys::log(HOME, 0), &keys::log_end(HOME), usize::MAX);
    log.unwrap().iter().map(|(_, entry)| entry.len() as u64).sum()
}

#[test]
fn log_is_kept_for_an_unreachable_member_and_purged_once_it_has_caught_up() {
    let mut setup = Setup::new(7, Network::Messages);
    setup.raft_settings.snapshot_every_entries = ENTRIES;
    let mut world = World::new(setup).unwrap();
    world.start_all().unwrap();
    let connector = world.connector("devices", &[0, 1]);
    let env = world.env(1);
    world.client("devices", async move {
        tokio::time::sleep(Duration::from_secs(12)).await;
        let client = connector.connect()?;
        for n in 0..140 {
            Owner::register(&client, env.clone(), &format!("{n:064}"), "boston").await?;
        }
        Ok(())
    });
    world.run_for(Duration::from_secs(8)).unwrap();
    world.inject(&Injection::Partition { nodes: vec![FOLLOWER], clients: false, for_ms: 600_000 }).unwrap();
    while !world.step().unwrap() {}
    world.run_for(Duration::from_secs(3)).unwrap();
    // Less than this is never purged by size.
    let limit = 2 * Retention::new(ENTRIES).bytes + 1_000;
    for node in [0, 1] {
        assert!(log_bytes(&world, node) > limit, "node {node} keeps {} bytes", log_bytes(&world, node));
    }

    world.heal().unwrap();
    world.run_for(Duration::from_secs(10)).unwrap();
    for node in 0..3 {
        assert!((1..limit).contains(&log_bytes(&world, node)), "node {node} keeps {} bytes", log_bytes(&world, node));
    }
    let records = |node: usize| {
        let (from, to) = keys::state_range(HOME, FIRST_GENERATION);
        world.disk(node).unwrap().scan(Column::State, &from, &to, usize::MAX).unwrap().len()
    };
    assert!(records(FOLLOWER) > 140, "the follower needed a snapshot, which replaced its first generation");
    assert_eq!(records(FOLLOWER), records(0));
    assert_eq!(world.violations(), []);
}
