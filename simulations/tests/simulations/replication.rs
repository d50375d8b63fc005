//! Early elections, commit notifications and standby followers, in simulated time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::join_all;
use kindred_client::revocations::Feed;
use kindred_client::{RetryPolicy, request_id};
use kindred_core::id::ShardId;
use kindred_core::limits::PROPOSALS_QUEUED_MAX;
use kindred_simulations::faults::Injection;
use kindred_simulations::scenarios::owner::Owner;
use kindred_simulations::world::{Network, Setup, World};
use kindred_wire::pb::admin::v1::Survival;
use kindred_wire::reason::Reason;
use tokio::time::sleep;
use tracing::field::{Field, Visit};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::{Context, SubscriberExt as _};

use crate::resharding::{FIRST, Run};

const NETWORKS: [Network; 2] = [Network::Messages, Network::Tonic];
/// The first shard of the second region, which node 1 leads.
const BOSTON: ShardId = ShardId(200);
/// Less than the lease of [`slow_elections`], so only an early election ends within it.
const BEFORE_LEASE_ENDS: Duration = Duration::from_secs(1);

fn slow_elections(seed: u64, network: Network) -> Setup {
    let mut setup = Setup::new(seed, network);
    (setup.raft_settings.election_min_ms, setup.raft_settings.election_max_ms) = (2_000, 3_000);
    setup
}

fn start(setup: Setup) -> World {
    let mut world = World::new(setup).unwrap();
    world.start_all().unwrap();
    settle(&mut world);
    world
}

/// Runs until all nodes are ready, each region's shards are led there, and no leader has changed for two seconds.
fn settle(world: &mut World) {
    loop {
        let before = leaders(world);
        world.run_for(Duration::from_secs(2)).unwrap();
        let is_home = |(shard, home): &(ShardId, Option<kindred_core::id::RegionIndex>)| {
            let region = before.get(shard).map(|(node, _)| node % world.setup().regions);
            region.is_some_and(|region| home.is_none_or(|home| usize::from(home.0) == region))
        };
        let is_ready = world.members().into_iter().all(|node| world.is_ready(node));
        if is_ready && leaders(world) == before && world.setup().map().shards().iter().all(is_home) {
            return;
        }
    }
}

/// Each shard's leader and term.
fn leaders(world: &World) -> BTreeMap<ShardId, (usize, u64)> {
    let shards = world.setup().map().shards().into_iter();
    shards.filter_map(|(shard, _)| Some((shard, world.leader(shard)?))).collect()
}

fn early_elections(world: &World) -> usize {
    world.members().into_iter().filter_map(|node| world.replicas(node)).map(|node| node.early_elections().len()).sum()
}

/// Kills the node, and asserts that each of its shards gets a new leader in the next term, so without a split vote.
#[track_caller]
fn assert_replaced_early(world: &mut World, node: usize, down_ms: u64) {
    let before = leaders(world);
    assert!(before.values().any(|(leader, _)| *leader == node));
    world.inject(&Injection::CrashAndClose { node, down_ms }).unwrap();
    let until = world.elapsed() + BEFORE_LEASE_ENDS;
    let mut first = BTreeMap::new();
    while world.elapsed() < until {
        world.step().unwrap();
        for (shard, leader) in leaders(world).into_iter().filter(|(shard, leader)| before[shard] != *leader) {
            first.entry(shard).or_insert(leader);
        }
    }
    for (shard, (leader, term)) in before {
        let next = first.get(&shard).map(|(next, later)| (*next != node, *later));
        assert_eq!(next, (leader == node).then_some((true, term + 1)), "shard {shard} in {:?}", world.setup());
    }
    assert_eq!(world.violations(), []);
}

/// Has `accounts` clients in Boston change their device limit without a pause.
fn write_continuously(world: &mut World, accounts: u64) {
    for number in 0..accounts {
        let name = format!("account-{number}");
        let connector = world.connector(&name, &[1, 0, 2]);
        let env = world.env(number + 1);
        let account = name.clone();
        world.client(&name, async move {
            let client = connector.connect()?;
            let owner = Owner::register(&client, env.clone(), &account, "boston").await?;
            for limit in [5, 6].into_iter().cycle() {
                // A write may fail during a fault.
                let _ = client.set_limit(&owner.phone, limit, request_id(&env)).await;
            }
            Ok(())
        });
    }
    world.run_for(Duration::from_secs(2)).unwrap();
}

#[test]
fn killed_leader_of_many_shards_is_replaced_before_its_lease_ends() {
    for network in NETWORKS {
        let mut world = start(Setup { shards_per_region: 4, ..slow_elections(1, network) });
        write_continuously(&mut world, 2);
        assert_replaced_early(&mut world, 1, 0);
    }
}

#[test]
fn leader_that_restarts_at_once_is_replaced_before_its_lease_ends() {
    for network in NETWORKS {
        assert_replaced_early(&mut start(slow_elections(2, network)), 1, 1);
    }
}

#[test]
fn five_voters_elect_early_without_a_split_vote() {
    for seed in 0..3 {
        let mut world = start(Setup { nodes: 5, shards_per_region: 2, ..slow_elections(seed, Network::Messages) });
        let connector = world.connector("operator", &[0]);
        world.client("operator", async move {
            Ok(connector.connect()?.set_region_policy("boston", Survival::Region, 5).await?)
        });
        let voters = |world: &World| {
            let status = world.replicas(1).unwrap().status();
            status.iter().find(|status| status.shard == BOSTON).map_or(0, |status| status.voters.len())
        };
        while voters(&world) < 5 {
            world.step().unwrap();
        }
        settle(&mut world);
        let (leader, _) = world.leader(BOSTON).unwrap();
        assert_replaced_early(&mut world, leader, 0);
        assert_eq!(world.leader(BOSTON).map(|(next, _)| world.setup().region(next)), Some("boston"));
    }
}

#[test]
fn node_that_is_short_of_disk_votes_but_does_not_campaign() {
    for (low, other) in [(0, 2), (2, 0)] {
        let mut world = start(slow_elections(3, Network::Messages));
        world.inject(&Injection::DiskLow { node: low, for_ms: 0 }).unwrap();
        world.run_for(Duration::from_secs(3)).unwrap();
        world.inject(&Injection::CrashAndClose { node: 1, down_ms: 0 }).unwrap();
        world.run_for(BEFORE_LEASE_ENDS).unwrap();
        assert_eq!(world.leader(BOSTON).map(|(leader, _)| leader), Some(other));
        assert!(world.replicas(low).unwrap().early_elections().is_empty());
    }
}

#[test]
fn closed_connections_do_not_depose_a_running_leader() {
    let faults = [
        Injection::ProxyDown { a: 0, b: 1, for_ms: 2_000 },
        Injection::ConnectionReset { node: 1 },
        Injection::ProxyDown { a: 1, b: 2, for_ms: 100 },
    ];
    for (network, fault) in NETWORKS.into_iter().flat_map(|network| faults.iter().map(move |fault| (network, fault))) {
        let mut world = start(slow_elections(4, network));
        let before = leaders(&world);
        world.inject(fault).unwrap();
        world.run_for(Duration::from_millis(2_500)).unwrap();
        assert_eq!((leaders(&world), early_elections(&world)), (before, 0), "{fault:?} over {}", network.as_str());
    }
}

#[test]
fn silent_leader_is_replaced_by_the_election_timeout() {
    let mut world = start(slow_elections(5, Network::Messages));
    world.inject(&Injection::PowerLoss { nodes: vec![1], lose_per_mille: 0, down_ms: 0 }).unwrap();
    world.run_for(Duration::from_secs(15)).unwrap();
    assert_ne!(world.leader(BOSTON).map(|(leader, _)| leader), Some(1));
    assert_eq!(early_elections(&world), 0);
}

/// Repeats a write through node 0 while Boston's leader hangs. Its stream would close only after 2 s.
#[test]
fn forwarded_write_leaves_a_hung_leader_once_it_is_replaced() {
    let mut setup = Setup::new(11, Network::Messages);
    (setup.raft_settings.election_min_ms, setup.raft_settings.election_max_ms) = (250, 500);
    setup.raft_settings.heartbeat_ms = 75;
    let mut world = start(setup);
    let connector = world.connector("writer", &[0]);
    let env = world.env(1);
    let writes = Arc::new(AtomicU64::new(0));
    let written = writes.clone();
    world.client("writer", async move {
        let client = connector.connect()?;
        let owner = Owner::register(&client, env.clone(), "ann", "boston").await?;
        for limit in [5, 6].into_iter().cycle() {
            client.set_limit(&owner.phone, limit, request_id(&env)).await?;
            written.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    });
    world.run_for(Duration::from_secs(1)).unwrap();
    assert!(continues_without_node_1(&mut world, &writes, Duration::from_millis(1_700)));
}

/// Injects a fault at both followers, sends one unlink after each delay, and returns why each was refused.
fn refusals_during(fault: fn(usize) -> Injection, delays_ms: Vec<u64>) -> Vec<Option<Reason>> {
    let mut run = Run::start(Setup::new(7, Network::Messages), 1);
    assert_eq!(run.world.leader(FIRST).unwrap().0, 0);
    run.step(async |client, _, owners| owners[0].link(client, client).await.map(drop));
    for node in [1, 2] {
        run.world.inject(&fault(node)).unwrap();
    }
    let (sender, reasons) = std::sync::mpsc::channel();
    run.step(async move |client, env, owners| {
        let patient = RetryPolicy { attempts: 1, attempt: Duration::from_secs(12), ..RetryPolicy::default() };
        let client = client.clone().with_retry_policy(patient);
        let unlink = async |after_ms| {
            sleep(Duration::from_millis(after_ms)).await;
            let phone = &owners[0].phone;
            client.unlink(phone, &phone.session, request_id(env)).await.err().and_then(|error| error.reason())
        };
        sender.send(join_all(delays_ms.into_iter().map(unlink)).await).unwrap();
        Ok(())
    });
    reasons.try_recv().unwrap()
}

/// `OVERLOADED` would raise the wrong alert, and tell the client that no other node can help.
#[test]
fn unlink_that_expires_while_the_quorum_is_lost_is_not_refused_as_overload() {
    // The first may take the entry in flight.
    let reasons = refusals_during(|node| Injection::Crash { node, down_ms: 6_000 }, vec![0, 300]);
    assert_eq!(reasons[1], Some(Reason::ShardUnavailable));
}

#[test]
fn unlink_that_finds_the_queue_full_while_the_quorum_is_lost_is_not_refused_as_overload() {
    let mut delays_ms = vec![100; PROPOSALS_QUEUED_MAX];
    delays_ms.extend([0, 1_000]);
    let reasons = refusals_during(|node| Injection::Crash { node, down_ms: 6_000 }, delays_ms);
    assert_eq!(reasons.last(), Some(&Some(Reason::ShardUnavailable)));
}

#[test]
fn revocation_feed_leaves_a_hung_node_after_two_missed_heartbeats() {
    let mut world = start(Setup::new(12, Network::Messages));
    let connector = world.connector("gateway", &[1, 0]);
    let events = Arc::new(AtomicU64::new(0));
    let received = events.clone();
    world.client("gateway", async move {
        let mut feed = Feed::follow(&connector.connect()?, BTreeMap::new());
        loop {
            feed.next().await;
            received.fetch_add(1, Ordering::Relaxed);
        }
    });
    world.run_for(Duration::from_secs(8)).unwrap();
    assert!(continues_without_node_1(&mut world, &events, Duration::from_secs(3)));
}

/// Pauses node 1, lets its last messages arrive, and returns whether `count` then grows `within` this time.
fn continues_without_node_1(world: &mut World, count: &AtomicU64, within: Duration) -> bool {
    world.pause(1).unwrap();
    world.run_for(Duration::from_millis(200)).unwrap();
    assert!(count.swap(0, Ordering::Relaxed) > 0);
    world.run_for(within).unwrap();
    count.load(Ordering::Relaxed) > 0
}

/// The timeouts have almost no spread, so both survivors campaign at about the same time. If neither withdrew, most
/// votes would split. A few still can, because the network reorders messages.
#[test]
fn simultaneous_candidates_rarely_split_the_vote() {
    let mut terms_taken = Vec::new();
    for seed in 0..6 {
        let mut setup = Setup { shards_per_region: 8, ..Setup::new(seed, Network::Messages) };
        setup.raft_settings.election_max_ms = setup.raft_settings.election_min_ms + 1;
        let mut world = start(setup);
        let mut lost = leaders(&world);
        lost.retain(|_, (leader, _)| *leader == 1);
        world.inject(&Injection::PowerLoss { nodes: vec![1], lose_per_mille: 0, down_ms: 0 }).unwrap();
        world.run_for(Duration::from_secs(5)).unwrap();
        for (shard, (_, term)) in lost {
            terms_taken.push(world.leader(shard).map(|(_, later)| later - term));
        }
        assert_eq!(world.violations(), []);
    }
    let splits = terms_taken.iter().filter(|terms| **terms != Some(1)).count();
    assert!(terms_taken.len() >= 48 && splits <= terms_taken.len() / 8, "terms per election: {terms_taken:?}");
}

/// Counts the requests of one kind for shard [`BOSTON`], from the transport's trace events.
struct FrameCounter {
    kind: &'static str,
    count: Arc<AtomicU64>,
}

#[derive(Default)]
struct FrameFields {
    kind: String,
    shard: u64,
}

impl Visit for FrameFields {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "kind" {
            value.clone_into(&mut self.kind);
        }
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        if field.name() == "shard" {
            self.shard = value;
        }
    }

    fn record_debug(&mut self, _: &Field, _: &dyn std::fmt::Debug) {}
}

impl<S: tracing::Subscriber> Layer<S> for FrameCounter {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        let mut fields = FrameFields::default();
        event.record(&mut fields);
        let is_counted = fields.kind == self.kind && fields.shard == u64::from(BOSTON.0);
        self.count.fetch_add(u64::from(is_counted), Ordering::Relaxed);
    }
}

/// Runs `test` with a running count of the requests of this `kind`.
fn counting<T>(kind: &'static str, test: impl FnOnce(&AtomicU64) -> T) -> T {
    let count = Arc::new(AtomicU64::new(0));
    let filter = Targets::new().with_target("kindred_replica::transport::client", LevelFilter::TRACE);
    let subscriber =
        tracing_subscriber::registry().with(FrameCounter { kind, count: count.clone() }.with_filter(filter));
    // With only one subscriber in the process, `tracing` lets the first thread that reaches an event disable it for
    // all threads, and that may be another test's.
    let _second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new());
    let _guard = tracing::subscriber::set_default(subscriber);
    test(&count)
}

fn applied_index(world: &World, node: usize) -> u64 {
    world.replicas(node).unwrap().replica(BOSTON).unwrap().state.applied_index()
}

/// Appends per 100 entries and follower, while commands always wait for the next entry.
fn appends_per_100_entries(network: Network) -> u64 {
    counting("KIND_APPEND", |appends| {
        let mut world = World::new(Setup::new(6, network)).unwrap();
        world.start_all().unwrap();
        settle(&mut world);
        write_continuously(&mut world, 8);
        let first = applied_index(&world, 1);
        appends.store(0, Ordering::Relaxed);
        while applied_index(&world, 1) < first + 400 {
            world.step().unwrap();
        }
        assert_eq!(world.violations(), []);
        appends.load(Ordering::Relaxed) / 2 / 4
    })
}

#[test]
fn commit_index_travels_with_the_next_entry() {
    let appends = appends_per_100_entries(Network::Messages);
    assert!((50..=110).contains(&appends), "{appends} appends");
}

/// On this network, several round trips fit in one slot. One follower needs an append for each entry.
#[test]
fn standby_gets_several_entries_per_append() {
    let appends = appends_per_100_entries(Network::Tonic);
    assert!((50..95).contains(&appends), "{appends} appends");
}

fn cut_off_for_500_ms(world: &mut World, node: usize) {
    world.inject(&Injection::Partition { nodes: vec![node], clients: false, for_ms: 500 }).unwrap();
    world.run_for(Duration::from_millis(500)).unwrap();
}

/// A shard that kept waiting for the slots of its standby would commit at most 20 entries in 500 ms.
#[test]
fn standby_replaces_a_follower_that_stalls() {
    let mut world = start(slow_elections(8, Network::Tonic));
    write_continuously(&mut world, 4);
    for follower in [0, 2] {
        let first = applied_index(&world, 1);
        cut_off_for_500_ms(&mut world, follower);
        let entries = applied_index(&world, 1) - first;
        assert!(entries > 22, "{entries} entries without node {follower}");
        settle(&mut world);
        world.run_for(Duration::from_secs(2)).unwrap();
    }
    assert_eq!(world.violations(), []);
}

/// Starts a cluster in which a client has Boston's leader confirm one read after another, and returns their count.
fn read_continuously(seed: u64) -> (World, Arc<AtomicU64>) {
    let mut setup = slow_elections(seed, Network::Tonic);
    setup.raft_settings.heartbeat_ms = 400;
    let mut world = start(setup);
    let reads = Arc::new(AtomicU64::new(0));
    let leader = world.replicas(1).unwrap().replica(BOSTON).unwrap();
    let confirmed = reads.clone();
    world.client("reader", async move {
        while leader.read_index().await.is_ok() {
            confirmed.fetch_add(1, Ordering::Relaxed);
        }
        Err("a read was not confirmed".into())
    });
    (world, reads)
}

#[test]
fn reads_do_not_ask_the_standby() {
    counting("KIND_HEARTBEAT", |heartbeats| {
        let (mut world, reads) = read_continuously(9);
        write_continuously(&mut world, 2);
        [&*reads, heartbeats].iter().for_each(|count| count.store(0, Ordering::Relaxed));
        while reads.load(Ordering::Relaxed) < 100 {
            world.step().unwrap();
        }
        let heartbeats = heartbeats.load(Ordering::Relaxed);
        assert!(heartbeats < 160, "{heartbeats} heartbeats for 100 reads");
    });
}

/// Reads that kept waiting for a periodic heartbeat would number at most two in 500 ms.
#[test]
fn reads_ask_the_standby_when_the_other_follower_stalls() {
    let (mut world, reads) = read_continuously(10);
    for follower in [0, 2] {
        // Connections recover, and then an idle shard chooses its standby with each tick.
        world.run_for(Duration::from_secs(8)).unwrap();
        reads.store(0, Ordering::Relaxed);
        cut_off_for_500_ms(&mut world, follower);
        assert!(reads.load(Ordering::Relaxed) > 15, "{reads:?} reads without node {follower}");
    }
}

#[test]
fn followers_of_an_idle_shard_learn_a_commit_before_the_next_heartbeat() {
    let mut setup = slow_elections(7, Network::Messages);
    setup.raft_settings.heartbeat_ms = 500;
    let mut world = start(setup);
    // An idle shard commits a tick every few seconds.
    for _ in 0..5 {
        let before = applied_index(&world, 1);
        while applied_index(&world, 1) == before {
            world.step().unwrap();
        }
        world.run_for(Duration::from_millis(70)).unwrap();
        assert!([0, 2].iter().all(|node| applied_index(&world, *node) > before));
    }
}
