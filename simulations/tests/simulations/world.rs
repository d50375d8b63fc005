//! Tests of the simulated world: each fault fires and heals, and a seed determines the run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kindred_client::revocations::Feed;
use kindred_client::{Client, request_id};
use kindred_core::id::ShardId;
use kindred_replica::state::FIRST_GENERATION;
use kindred_simulations::faults::{Fault, InjectError, Injection};
use kindred_simulations::scenarios::owner::Owner;
use kindred_simulations::world::applied::Applied;
use kindred_simulations::world::{EventKind, ExitCause, Network, Setup, World};
use kindred_simulations::{SimError, clock};
use kindred_store::engine::{Column, Read as _};
use kindred_store::keys;
use kindred_wire::pb::error::v1::Reason;
use kindred_wire::pb::session::v1::ValidateRequest;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::token::Audience;

/// A world with one account that links a companion per second, up to four, and keeps validating its sessions.
fn world(network: Network) -> World {
    world_via(network, &[0, 1, 2])
}

fn world_via(network: Network, nodes: &[usize]) -> World {
    let mut setup = Setup::new(7, network);
    setup.raft_settings.snapshot_every_entries = 16;
    let mut world = World::new(setup).unwrap();
    world.start_all().unwrap();
    world.record_applied();
    let connector = world.connector("devices", nodes);
    let env = world.env(1);
    world.client("devices", async move { load(&connector.connect()?, env).await });
    world
}

fn world_after(network: Network, seconds: u64) -> World {
    let mut world = world(network);
    world.run_for(Duration::from_secs(seconds)).unwrap();
    world
}

async fn load(client: &Client, env: kindred_core::env::Env) -> Result<(), SimError> {
    let mut owner = Owner::register(client, env, "alice", "boston").await?;
    for round in 0.. {
        if owner.sessions.len() < 5 {
            // A fault may fail a pairing. The next attempt uses a new ticket.
            let _ = owner.link(client, client).await;
        }
        if round == 30 {
            return Ok(());
        }
        for session in owner.sessions.clone() {
            let verdict = owner.verdict(client, session).await.unwrap_or_default();
            if verdict.starts_with("Some(SignedOut") {
                return Err(format!("{session} is {verdict}").into());
            }
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

/// Runs the world to the end and returns what happened.
fn finish(world: &mut World) -> Vec<EventKind> {
    while !world.step().unwrap() {}
    world.take_events().into_iter().map(|event| event.kind).collect()
}

/// Injects the fault after eight seconds, runs to the end and heals.
#[track_caller]
fn assert_fires(network: Network, injection: &Injection) -> (World, Vec<EventKind>) {
    let mut world = world_after(network, 8);
    world.inject(injection).unwrap();
    let mut events = finish(&mut world);
    world.heal().unwrap();
    events.extend(world.take_events().into_iter().map(|event| event.kind));
    assert_eq!(world.violations(), []);
    assert!(world.fault_counts().get(injection.fault()) > 0, "{} never fired", injection.fault());
    (world, events)
}

const NETWORKS: [Network; 2] = [Network::Messages, Network::Tonic];

#[test]
fn replicas_agree_without_faults() {
    for network in NETWORKS {
        let mut world = world(network);
        finish(&mut world);
        let mut writers = BTreeMap::<_, BTreeSet<_>>::new();
        for applied in world.take_applied() {
            if let Applied::Entry { node, shard, log_index, data, writes, .. } = applied {
                assert_eq!(data.is_none(), writes.is_empty(), "the commands of some entry were not captured");
                writers.entry((shard, log_index, writes)).or_default().insert(node);
            }
        }
        let positions: BTreeSet<_> = writers.keys().map(|(shard, log_index, _)| (shard, log_index)).collect();
        assert_eq!(positions.len(), writers.len(), "replicas wrote different records for one entry");
        let on_all_nodes = writers.values().filter(|nodes| nodes.len() == 3).count();
        assert!(on_all_nodes >= 8 && 2 * on_all_nodes > writers.len(), "{on_all_nodes} of {}", writers.len());
        assert!(world.stats().leader_changes < 20);
        assert!(world.fault_counts().iter().count() == 0);
    }
}

#[test]
fn partitioned_leader_is_replaced() {
    for network in NETWORKS {
        let mut world = world_after(network, 8);
        let (leader, term) = world.leader(ShardId(200)).unwrap();
        world.inject(&Injection::Partition { nodes: vec![leader], clients: false, for_ms: 5_000 }).unwrap();
        world.run_for(Duration::from_secs(4)).unwrap();
        let (next, later) = world.leader(ShardId(200)).unwrap();
        assert!(next != leader && later > term, "node {next} leads in term {later} after {leader} in {term}");
        let events = finish(&mut world);
        assert!(events.iter().any(|kind| matches!(kind, EventKind::Healed(Injection::Partition { .. }))));
        assert!((0..3).all(|node| world.is_ready(node)));
    }
}

#[test]
fn message_faults_fire() {
    let all = [
        Injection::MessageLoss { per_mille: 50, for_ms: 5_000 },
        Injection::MessageDelay { per_mille: 200, extra_ms: 100, for_ms: 5_000 },
        Injection::MessageDuplicate { per_mille: 300, for_ms: 5_000 },
        Injection::MessageReorder { per_mille: 300, for_ms: 5_000 },
    ];
    for injection in &all {
        let (world, _) = assert_fires(Network::Messages, injection);
        assert!(world.fault_counts().get(injection.fault()) > 10, "{}", injection.fault());
    }
}

#[test]
fn feed_survives_replay_and_reordering() {
    let mut world = world(Network::Messages);
    let connector = world.connector("gateway", &[0, 1, 2]);
    world.client("gateway", async move {
        let mut feed = Feed::follow(&connector.connect()?, BTreeMap::new());
        for _ in 0..60 {
            feed.next().await;
            feed.applied();
        }
        Ok(())
    });
    world.run_for(Duration::from_secs(8)).unwrap();
    let faults = [
        Injection::FeedReplay { per_mille: 300, for_ms: 12_000 },
        Injection::FeedReorder { per_mille: 500, for_ms: 12_000 },
    ];
    faults.iter().for_each(|fault| world.inject(fault).unwrap());
    finish(&mut world);
    assert!(faults.iter().all(|fault| world.fault_counts().get(fault.fault()) > 0), "{:?}", world.fault_counts());
}

#[test]
fn tonic_rejects_unsupported_faults() {
    let mut world = world_after(Network::Tonic, 1);
    for injection in [
        Injection::MessageDuplicate { per_mille: 1, for_ms: 0 },
        Injection::MessageReorder { per_mille: 1, for_ms: 0 },
        Injection::FeedReplay { per_mille: 1, for_ms: 0 },
        Injection::FeedReorder { per_mille: 1, for_ms: 0 },
        Injection::Pause { node: 0, for_ms: 1 },
    ] {
        assert_eq!(world.inject(&injection), Err(InjectError::Network(injection.fault())));
    }
}

#[test]
fn leader_paused_beyond_its_lease_is_replaced() {
    let mut world = world_after(Network::Messages, 8);
    let (leader, term) = world.leader(ShardId(200)).unwrap();
    world.inject(&Injection::Pause { node: leader, for_ms: 4_000 }).unwrap();
    world.run_for(Duration::from_secs(4)).unwrap();
    let (next, later) = world.leader(ShardId(200)).unwrap();
    assert!(next != leader && later > term);
    let events = finish(&mut world);
    assert!(events.contains(&EventKind::Resumed { node: leader }));
}

#[test]
fn process_dies_at_armed_failpoint() {
    let points = ["link.proposed", "link.appended", "link.synced", "link.applied", "ticket.approved"];
    let cases = points.map(|point| (Network::Messages, point));
    for (network, point) in cases.into_iter().chain([(Network::Tonic, "link.synced")]) {
        // A ticket in the account's own region is linked without a Link command.
        let mut world = world_via(network, &[0, 2]);
        world.run_for(Duration::from_millis(1_500)).unwrap();
        for node in 0..3 {
            let injection = Injection::CrashAtPoint { node, point: point.into(), skip: 0, down_ms: 1_000 };
            world.inject(&injection).unwrap();
        }
        let events = finish(&mut world);
        let died = |kind: &EventKind| match kind {
            EventKind::Died { death: ExitCause::Failpoint { point: at, .. }, .. } => at == point,
            _ => false,
        };
        assert!(events.iter().any(died), "{point} over {}: {events:?}", network.as_str());
        assert!(world.fault_counts().get(Fault::CrashAtPoint) > 0);
    }
}

#[test]
fn disk_faults_fire() {
    for network in NETWORKS {
        assert_fires(network, &Injection::PowerLoss { nodes: vec![0, 1, 2], lose_per_mille: 1_000, down_ms: 500 });
        let (_, events) = assert_fires(network, &Injection::SyncError { node: 1, down_ms: 500 });
        assert!(events.iter().any(|kind| matches!(kind, EventKind::Died { death: ExitCause::Storage(_), .. })));
    }
    // Both networks have the same disk. The cases above cover the two ways in which it ends a process.
    let network = Network::Messages;
    let (_, events) = assert_fires(network, &Injection::TornWrite { node: 1, down_ms: 500 });
    assert!(events.iter().any(|kind| matches!(kind, EventKind::Killed { cause: "torn_write", lost: 1.., .. })));
    assert_fires(network, &Injection::DiskFull { node: 1, free_bytes: 1_000, for_ms: 3_000 });
    assert_fires(network, &Injection::ReadError { node: 1, reads: 30 });
    assert_fires(network, &Injection::SlowDisk { node: 1, sync_ms_max: 300, for_ms: 3_000 });
}

#[test]
fn data_loss_is_limited_to_a_minority_and_repaired() {
    for injection in [
        Injection::BitRotState { node: 2, records: 1_000 },
        Injection::BitRotLog { node: 2, records: 1_000 },
        Injection::Wipe { node: 2, down_ms: 500 },
    ] {
        let mut world = world_after(Network::Messages, 8);
        world.inject(&injection).unwrap();
        let another = Injection::Wipe { node: 1, down_ms: 500 };
        assert_eq!(world.inject(&another), Err(InjectError::Majority(Fault::Wipe)));
        // Restart the node so that it reads the corrupt records instead of its caches.
        world.inject(&Injection::Crash { node: 2, down_ms: 500 }).ok();
        finish(&mut world);
        for _ in 0..300 {
            world.run_for(Duration::from_millis(100)).unwrap();
        }
        assert_eq!(world.impaired().collect::<Vec<_>>(), [0; 0], "{injection:?}: the replica was not rebuilt");
    }
}

#[test]
fn silently_damaged_replica_gets_a_new_id() {
    let older_copy = Injection::OlderCopy { node: 1, age_ms: 12_000, down_ms: 50 };
    for injection in [older_copy, Injection::StateDivergence { node: 1 }] {
        let mut world = world_after(Network::Messages, 6);
        // The divergence drops a batched timer, which only an entry with several commands writes.
        let connector = world.connector("crowd", &[0, 1, 2]);
        let env = world.env(2);
        world.client("crowd", async move {
            let client = connector.connect()?;
            let names = ["b", "c", "d", "e", "f", "g"];
            let registrations = names.map(|name| Owner::register(&client, env.clone(), name, "boston"));
            futures::future::try_join_all(registrations).await.map(drop)
        });
        world.run_for(Duration::from_secs(2)).unwrap();
        let ids = |world: &World| world.replica_states().iter().map(|it| (it.node, it.replica)).collect::<Vec<_>>();
        let before = ids(&world);
        world.inject(&injection).unwrap();
        world.run_for(Duration::from_secs(25)).unwrap();
        let rebuilt: Vec<_> = ids(&world).into_iter().filter(|id| !before.contains(id)).collect();
        assert!(!rebuilt.is_empty() && rebuilt.iter().all(|(node, _)| *node == 1), "{injection:?}: {rebuilt:?}");
        assert_eq!(world.violations(), []);
    }
}

#[test]
fn rebuild_without_an_injected_fault_is_a_violation() {
    let mut world = world_after(Network::Messages, 8);
    let disk = world.disk(1).unwrap();
    let (from, to) = keys::state_range(ShardId(200), FIRST_GENERATION);
    let (key, _) = disk.last(Column::State, &from, &to).unwrap().unwrap();
    assert!(disk.corrupt(Column::State, &key, 0));
    world.run_for(Duration::from_secs(15)).unwrap();
    assert!(world.violations().iter().any(|found| found.rule == "unexplained_rebuild"), "{:?}", world.violations());
}

#[test]
fn clock_faults_end_no_session() {
    let mut world = world_after(Network::Messages, 5);
    for injection in [
        Injection::ClockSkew { node: 0, skew_ms: -2_000 },
        Injection::ClockDrift { node: 1, ppm: 200 },
        Injection::ClockJump { node: 2, by_ms: 24 * 3_600_000, monotonic: true },
        Injection::ClockJump { node: 1, by_ms: -3_600_000, monotonic: false },
    ] {
        world.inject(&injection).unwrap();
    }
    finish(&mut world);
    assert_eq!(world.fault_counts().get(Fault::ClockJump), 2);
}

#[test]
fn world_time_is_available_between_steps() {
    for network in NETWORKS {
        let world = world_after(network, 1);
        assert_eq!(clock::now(), world.elapsed(), "over {}", network.as_str());
    }
}

#[test]
fn connection_faults_fire() {
    for network in NETWORKS {
        assert_fires(network, &Injection::ConnectionReset { node: 1 });
        assert_fires(network, &Injection::HalfOpen { node: 1 });
        let mut world = world(network);
        world.run_for(Duration::from_millis(500)).unwrap();
        (0..3).for_each(|node| world.inject(&Injection::ReplyLost { node, answers: 1 }).unwrap());
        finish(&mut world);
        assert!(world.fault_counts().get(Fault::ReplyLost) > 0, "over {}", network.as_str());
    }
}

#[test]
fn node_reconnects_after_dns_failure() {
    for network in NETWORKS {
        let mut world = world_after(network, 8);
        world.inject(&Injection::NamesGone { node: 1, for_ms: 6_000 }).unwrap();
        world.inject(&Injection::ConnectionReset { node: 1 }).unwrap();
        world.run_for(Duration::from_secs(5)).unwrap();
        assert!(world.fault_counts().get(Fault::NamesGone) > 1, "over {}", network.as_str());
        finish(&mut world);
        assert!((0..3).all(|node| world.is_ready(node)), "over {}", network.as_str());
    }
}

#[test]
fn node_recovers_from_bad_config() {
    for network in NETWORKS {
        let (world, events) = assert_fires(network, &Injection::BadConfig { node: 1, for_ms: 5_000 });
        let restarts = events.iter().filter(|kind| matches!(kind, EventKind::Started { node: 1, is_restart: true }));
        assert_eq!(restarts.count(), 2, "over {}: {events:?}", network.as_str());
        assert!((0..3).all(|node| world.is_ready(node)), "over {}", network.as_str());
    }
}

/// Runs only on the tonic network, because the message network detects a broken stream without keepalives.
#[test]
fn watch_resumes_after_half_open_connection() {
    let mut world = World::new(Setup::new(7, Network::Tonic)).unwrap();
    world.start_all().unwrap();
    let watching = world.connector("devices", &[0]);
    let linking = world.connector("devices", &[1, 2]);
    let env = world.env(1);
    world.client("devices", async move {
        let watching = watching.connect()?;
        let linking = linking.connect()?;
        let mut owner = Owner::register(&linking, env, "alice", "boston").await?;
        let mut watch = watching.watch_account(&owner.phone.account, 0, "");
        watch.next().await?;
        tokio::time::sleep(Duration::from_secs(10)).await;
        owner.link(&linking, &linking).await?;
        let update = tokio::time::timeout(Duration::from_secs(20), watch.next()).await;
        update.map_err(|_| "the watch did not report the link")??;
        Ok(())
    });
    world.run_for(Duration::from_secs(8)).unwrap();
    world.inject(&Injection::HalfOpen { node: 0 }).unwrap();
    finish(&mut world);
}

#[test]
fn restart_storm_and_leader_transfer_fire() {
    for network in NETWORKS {
        let (world, events) = assert_fires(
            network,
            &Injection::RestartStorm { nodes: vec![0, 1, 2], times: 2, every_ms: 2_000, down_ms: 300 },
        );
        assert!(world.stats().restarts >= 6, "{events:?}");
        let mut world = world_after(network, 8);
        let (leader, term) = world.leader(ShardId(1)).unwrap();
        world.inject(&Injection::LeaderTransfer { node: leader, to: (leader + 1) % 3 }).unwrap();
        world.run_for(Duration::from_secs(2)).unwrap();
        assert!(world.leader(ShardId(1)).unwrap().1 > term, "the directory shard did not change its leader");
    }
}

#[test]
fn node_without_region_keys_serves_but_does_not_lead() {
    let mut setup = Setup::new(7, Network::Messages);
    // Each region's keys are on two nodes. The bootstrap node lacks those of boston, the account's home region.
    setup.key_regions = [(0, vec![0, 2]), (1, vec![0, 1]), (2, vec![1, 2])].into();
    let mut world = World::new(setup).unwrap();
    world.start_all().unwrap();
    let connector = world.connector("devices", &[0]);
    let env = world.env(1);
    world.client("devices", async move {
        let client = connector.connect()?;
        let mut owner = Owner::register(&client, env.clone(), "alice", "boston").await?;
        for _ in 0..4 {
            owner.link(&client, &client).await?;
            let renewed = client.renew_token(&owner.phone, Audience::Edge, || 0, request_id(&env)).await?;
            let request = ValidateRequest { token: renewed.token.ok_or("no token")?.jwt, ..ValidateRequest::default() };
            let mut verdict = client.validate(request.clone()).await?.verdict;
            // The shard loses its leader during this test.
            while let Some(Verdict::Undetermined(undetermined)) = &verdict
                && undetermined.reason() == Reason::ShardUnavailable
            {
                tokio::time::sleep(Duration::from_millis(undetermined.retry_after_ms)).await;
                verdict = client.validate(request.clone()).await?.verdict;
            }
            if !matches!(verdict, Some(Verdict::Valid(_))) {
                return Err(format!("a token signed by a peer is {verdict:?}").into());
            }
            tokio::time::sleep(Duration::from_secs(8)).await;
        }
        Ok(())
    });
    let boston = ShardId(200);
    world.run_for(Duration::from_secs(15)).unwrap();
    assert_eq!(world.leader(boston).map(|(node, _)| node), Some(1), "the node in the home region should lead");
    world.inject(&Injection::Crash { node: 1, down_ms: 12_000 }).unwrap();
    world.run_for(Duration::from_secs(11)).unwrap();
    assert_eq!(world.leader(boston).map(|(node, _)| node), Some(2), "the other node with the keys should lead");
    finish(&mut world);
    assert!((0..3).all(|node| world.is_ready(node)));
}

/// Prints the digest of the world that the environment variables select. The next test runs it in child processes.
#[test]
fn print_world_digest() {
    let network = std::env::var("WORLD_NETWORK").ok().and_then(|word| word.parse().ok()).unwrap_or_default();
    let seed = std::env::var("WORLD_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(1);
    let mut world = World::new(Setup::new(seed, network)).unwrap();
    world.start_all().unwrap();
    let connector = world.connector("devices", &[0, 1, 2]);
    let env = world.env(1);
    world.client("devices", async move { load(&connector.connect()?, env).await });
    world.run_for(Duration::from_secs(4)).unwrap();
    world.inject(&Injection::PowerLoss { nodes: vec![1], lose_per_mille: 500, down_ms: 700 }).unwrap();
    world.inject(&Injection::PartialPartition { a: 0, b: 2, for_ms: 2_000 }).unwrap();
    world.inject(&Injection::MessageLoss { per_mille: 20, for_ms: 2_000 }).unwrap();
    world.run_for(Duration::from_secs(8)).unwrap();
    println!("digest {} of {} messages", world.digest(), world.stats().messages);
}

#[test]
fn digest_depends_only_on_the_seed() {
    let digest = |network: Network, seed: u64| {
        let output = std::process::Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "world::print_world_digest", "--nocapture"])
            .env("WORLD_NETWORK", network.as_str())
            .env("WORLD_SEED", seed.to_string())
            .output()
            .unwrap();
        let out = String::from_utf8_lossy(&output.stdout).into_owned();
        out.lines().find(|line| line.contains("digest ")).expect("a digest").to_owned()
    };
    for network in NETWORKS {
        let digests = || [1, 2, 3].map(|seed| digest(network, seed));
        let first = digests();
        assert_eq!(first, digests(), "over {}", network.as_str());
        assert_ne!(first[0], first[1]);
    }
}
