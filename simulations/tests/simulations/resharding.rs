//! An abort without the destination and a throttled snapshot, in simulated time.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kindred_client::{Client, request_id};
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::env::Env;
use kindred_core::id::ShardId;
use kindred_replica::state::{FIRST_GENERATION, decode_position};
use kindred_simulations::SimError;
use kindred_simulations::scenarios::owner::Owner;
use kindred_simulations::world::{Network, Setup, World};
use kindred_store::engine::{Column, Read as _};
use kindred_store::keys::{self, MetaKey};
use kindred_wire::shards::{ClusterView as _, ShardData as _};

pub const FIRST: ShardId = ShardId(100);
const SECOND: ShardId = ShardId(101);

/// One region, and a client of node 0 that runs one step at a time.
pub struct Run {
    pub world: World,
    owners: Rc<RefCell<Vec<Owner>>>,
    steps: u64,
}

impl Run {
    pub fn start(setup: Setup, accounts: usize) -> Self {
        let mut world = World::new(Setup { regions: 1, time_limit: Duration::from_secs(400), ..setup }).unwrap();
        world.start_all().unwrap();
        let mut run = Self { world, owners: Rc::default(), steps: 0 };
        run.until(|world| world.members().into_iter().all(|node| world.is_ready(node)));
        run.step(async move |client, env, owners| {
            for number in 0..accounts {
                owners.push(Owner::register(client, env.clone(), &format!("{number:064}"), "amsterdam").await?);
            }
            Ok(())
        });
        run
    }

    pub fn spawn(&mut self, step: impl AsyncFnOnce(&Client, &Env, &mut Vec<Owner>) -> Result<(), SimError> + 'static) {
        self.steps += 1;
        let name = format!("step-{}", self.steps);
        let connector = self.world.connector(&name, &[0]);
        let env = self.world.env(self.steps);
        let shared = self.owners.clone();
        self.world.client(&name, async move {
            let mut owners = shared.take();
            step(&connector.connect()?, &env, &mut owners).await?;
            shared.replace(owners);
            Ok(())
        });
    }

    #[track_caller]
    pub fn step(&mut self, step: impl AsyncFnOnce(&Client, &Env, &mut Vec<Owner>) -> Result<(), SimError> + 'static) {
        self.spawn(step);
        while !self.world.step().unwrap() {}
    }

    #[track_caller]
    pub fn until(&mut self, condition: impl Fn(&World) -> bool) {
        while !condition(&self.world) {
            self.world.step().unwrap();
        }
    }
}

pub fn map(world: &World) -> Arc<ShardMap> {
    world.replicas(0).unwrap().map()
}

pub fn is_idle(world: &World) -> bool {
    let map = map(world);
    map.transfer.is_none() && map.leftovers.is_empty()
}

async fn merge(client: &Client) -> Result<(), kindred_client::Error> {
    client.move_slots(SECOND.0, Some(FIRST.0), client.topology().await?.map_epoch).await
}

/// Puts the voters of `FIRST` on nodes 3 to 5, and all others on nodes 0 to 2.
fn isolate_first_shard(run: &mut Run) {
    run.until(|world| is_idle(world) && map(world).due_directory_split(6).is_none());
    let names: Vec<_> = (0..6).map(|node| run.world.setup().name(node)).collect();
    run.step(async move |client, _, _| {
        let voters = |shard| if shard == FIRST.0 { &names[3..] } else { &names[..3] };
        for shard in client.topology().await?.shards {
            client.move_shard(shard.shard, voters(shard.shard)).await?;
        }
        while !client.topology().await?.shards.iter().all(|shard| {
            let voting: Vec<_> = shard.members.iter().filter(|member| member.votes).collect();
            voting.len() == 3 && voting.iter().all(|member| voters(shard.shard).contains(&member.node))
        }) {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        Ok(())
    });
}

#[test]
fn merge_is_aborted_without_the_destination_and_repeated_later() {
    let mut run = Run::start(Setup { nodes: 6, shards_per_region: 2, ..Setup::new(3, Network::Messages) }, 24);
    isolate_first_shard(&mut run);
    run.spawn(async |client, _, _| Ok(merge(client).await?));
    run.until(|world| map(world).slots(SECOND).count() <= 256);
    (4..6).for_each(|node| run.world.crash(node).unwrap());
    run.world.run_for(Duration::from_secs(10)).unwrap();
    assert!(map(&run.world).moving().is_some());

    run.step(async |client, _, _| {
        let epoch = client.topology().await?.map_epoch;
        for _ in 0..2 {
            client.abort_slot_transfer(epoch).await?;
        }
        assert_eq!(client.topology().await?.transfer, None);
        let refused = merge(client).await.unwrap_err().to_string();
        assert!(refused.contains("still being cleaned up"), "{refused}");
        Ok(())
    });
    let kept = map(&run.world).slots(SECOND);
    assert!((1..=256).contains(&kept.count()), "{kept:?}");
    run.step(async move |client, env, owners| {
        let at_source: Vec<_> = owners.iter_mut().filter(|owner| kept.contains(owner.phone.account.slot())).collect();
        assert!(!at_source.is_empty());
        for owner in at_source {
            client.set_limit(&owner.phone, 7, request_id(env)).await?;
        }
        Ok(())
    });
    assert!(map(&run.world).leftovers_of(SECOND).is_some(), "the source must keep its copies");

    (4..6).for_each(|node| run.world.start(node).unwrap());
    run.until(is_idle);
    run.step(async |client, _, owners| {
        for owner in owners {
            owner.link(client, client).await?;
        }
        Ok(merge(client).await?)
    });
    run.until(|world| is_idle(world) && map(world).slots(SECOND).is_empty());
    run.step(async |client, _, owners| {
        for owner in owners {
            let verdict = owner.verdict(client, owner.sessions[1]).await?;
            assert!(verdict.contains("Valid"), "{}: {verdict}", owner.phone.account);
        }
        Ok(())
    });
    assert_eq!(run.world.violations(), []);
}

/// The state generation and applied index of a node's replica of `FIRST`.
fn position(world: &World, node: usize) -> Option<(u32, u64)> {
    let applied = world.disk(node)?.get(Column::Meta, &keys::meta(FIRST, MetaKey::Applied)).unwrap()?;
    decode_position(&applied).and_then(|(generation, id)| Some((generation, id?.index)))
}

#[test]
fn throttled_snapshot_outlasts_the_log_limit_and_is_sent_once() {
    const RATE: u64 = 20_000;
    const ENTRIES: u64 = 16;
    let mut setup = Setup { snapshot_rate: RATE, ..Setup::new(5, Network::Messages) };
    setup.raft_settings.snapshot_every_entries = ENTRIES;
    // Enough records for several chunks.
    let mut run = Run::start(setup, 700);
    let leader = run.world.leader(FIRST).unwrap().0;
    let follower = if leader == 2 { 1 } else { 2 };
    run.world.crash(follower).unwrap();
    run.spawn(async |client, env, owners| {
        for limit in [5, 6].into_iter().cycle() {
            let _ = client.set_limit(&owners[0].phone, limit, request_id(env)).await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    });
    run.world.run_for(Duration::from_secs(10)).unwrap();
    let bytes = run.world.replicas(leader).unwrap().shard_bytes(FIRST).unwrap();

    let began = run.world.elapsed();
    let (_, first) = position(&run.world, leader).unwrap();
    assert_eq!(position(&run.world, follower).unwrap().0, FIRST_GENERATION);
    run.world.start(follower).unwrap();
    run.until(|world| position(world, follower).unwrap().0 > FIRST_GENERATION);
    let (generation, _) = position(&run.world, follower).unwrap();
    let (_, last) = position(&run.world, leader).unwrap();
    // The last chunk delays only the next snapshot.
    assert!(run.world.elapsed() - began > Duration::from_secs(bytes / RATE / 2), "{bytes} bytes");
    assert!(last - first > 2 * ENTRIES, "the log did not pass its limit: {first} to {last}");
    run.until(|world| position(world, follower).unwrap().1 > last + 4 * ENTRIES);
    assert_eq!(position(&run.world, follower).unwrap().0, generation, "the follower needed a second snapshot");
    assert_eq!(run.world.violations(), []);
}
