//! Scenarios in which nodes lag, lose their data directory or read a corrupt record.

use std::sync::Arc;
use std::time::Duration;

use kindred_core::id::ShardId;
use kindred_core::state::Key;
use kindred_replica::disaster_recovery::{inspect, recover};
use kindred_replica::state::decode_voters;
use kindred_store::engine::{Column, Read as _};
use kindred_store::keys::{self, MetaKey};
use kindred_store::simulated::SimEngine;

use super::owner::Owner;
use super::{CLIENT_RNG_STREAM, NODES, Progress, check, cut_power, link_and_check, run_script, setup};
use crate::SimError;
use crate::trace::line;
use crate::world::{ClientConnector, Setup, World};

/// The node that fails. It must not be the bootstrap node, which leads at first.
const VICTIM: usize = 2;
/// The node from which the cluster is recovered.
const SURVIVOR: usize = 1;
/// How long to wait for nodes to discover each other.
const DISCOVERY_TIME: Duration = Duration::from_secs(5);
/// The home shard of the account in these scenarios (region 1).
const HOME: ShardId = ShardId(200);

/// Links companions in three rounds. Between the rounds, at stages 1 and 3, the devices wait until `act` returns true.
fn link_around_faults(
    setup: Setup,
    mut act: impl FnMut(&mut World, u32) -> Result<bool, SimError>,
) -> Result<World, SimError> {
    let devices = async |owner: &mut Owner, nodes: &ClientConnector, progress: &Progress| {
        link_and_check(owner, nodes, 1).await?;
        progress.reach(1);
        progress.wait(2).await;
        link_and_check(owner, nodes, 2).await?;
        progress.reach(3);
        progress.wait(4).await;
        check(owner, nodes).await?;
        link_and_check(owner, nodes, 1).await
    };
    run_script(setup, devices, |world, progress| {
        if matches!(progress.current(), 1 | 3) && act(world, progress.current())? {
            progress.reach(progress.current() + 1);
        }
        Ok(())
    })
}

fn disk(world: &World, node: usize) -> Result<Arc<SimEngine>, SimError> {
    Ok(world.disk(node).ok_or("no such node")?)
}

/// Whether the `VICTIM` node stores the same state for the account's shard as node 0.
fn caught_up(world: &World) -> bool {
    let state = |node: usize| {
        let disk = world.disk(node)?;
        let of = |(from, to): (Vec<u8>, Vec<u8>)| {
            let pairs = disk.scan(Column::State, &from, &to, usize::MAX).unwrap_or_default();
            pairs.into_iter().map(|(key, value)| (key[from.len()..].to_vec(), value)).collect::<Vec<_>>()
        };
        (0..16).map(|generation| of(keys::state_range(HOME, generation))).find(|pairs| !pairs.is_empty())
    };
    state(0).is_some_and(|expected| state(VICTIM) == Some(expected))
}

/// Whether all of the node's replicas are voters and no membership change is in flight.
fn votes_everywhere(world: &World, node: usize) -> bool {
    let votes = |shard: ShardId| {
        let record = world.disk(node)?.get(Column::Meta, &keys::meta(shard, MetaKey::Applied)).ok()??;
        let id = world.replica_id(node, shard)?;
        let sets = decode_voters(&record)?;
        Some(sets.len() == 1 && sets[0].contains(&id))
    };
    world.setup().map().shards().into_iter().all(|(shard, _)| votes(shard) == Some(true))
}

/// One node is down while the others purge the log entries that it needs. It catches up from a snapshot.
pub(super) fn lag(seed: u64) -> Result<(), SimError> {
    let mut setup = setup(seed);
    setup.raft_settings.snapshot_every_entries = 4;
    let world = link_around_faults(setup, |world, stage| {
        if stage == 1 {
            cut_power(world, VICTIM)?;
            return Ok(true);
        }
        world.start(VICTIM)?;
        Ok(caught_up(world))
    })?;
    let (first, _) = keys::state_range(HOME, 2);
    let (_, last) = keys::state_range(HOME, u32::MAX);
    if disk(&world, VICTIM)?.scan(Column::State, &first, &last, 1)?.is_empty() {
        return Err("the lagging replica caught up without a snapshot".into());
    }
    Ok(())
}

/// One node loses its data directory. It rejoins under new replica ids and becomes a voter again.
pub(super) fn wipe(seed: u64) -> Result<(), SimError> {
    let mut before = None;
    let world = link_around_faults(setup(seed), |world, stage| {
        if stage == 1 {
            before = world.replica_id(VICTIM, HOME);
            world.wipe(VICTIM)?;
            world.start(VICTIM)?;
            return Ok(true);
        }
        let is_back = caught_up(world) && votes_everywhere(world, VICTIM);
        if is_back {
            // From here on, every quorum needs the rebuilt node.
            cut_power(world, 0)?;
        }
        Ok(is_back)
    })?;
    let after = world.replica_id(VICTIM, HOME);
    if before.is_none() || after.is_none() || before == after {
        return Err(format!("replica ids before and after the loss: {before:?}, {after:?}").into());
    }
    Ok(())
}

/// One replica's records are corrupted, and it is rebuilt from its peers under a new id. The node is restarted to empty
/// its caches. The shard record stays intact, so that the replica opens and finds the corruption while applying.
pub(super) fn rot(seed: u64) -> Result<(), SimError> {
    let mut before = None;
    let result = link_around_faults(setup(seed), |world, stage| {
        if stage == 1 {
            before = world.replica_id(VICTIM, HOME);
            cut_power(world, VICTIM)?;
            let disk = disk(world, VICTIM)?;
            let (from, to) = keys::state_range(HOME, 1);
            let intact = keys::state(HOME, 1, &Key::Shard);
            for (key, _) in disk.scan(Column::State, &from, &to, usize::MAX)? {
                if key != intact {
                    disk.corrupt(Column::State, &key, 77);
                }
            }
            world.start(VICTIM)?;
            return Ok(true);
        }
        Ok(world.replica_id(VICTIM, HOME) != before && caught_up(world))
    });
    result.map(drop)
}

/// Two of three nodes lose their data directories at once. No node may then give a verdict or acknowledge a link.
pub(super) fn two_wiped(seed: u64) -> Result<(), SimError> {
    let devices = async |owner: &mut Owner, nodes: &ClientConnector, progress: &Progress| {
        link_and_check(owner, nodes, 1).await?;
        progress.reach(1);
        progress.wait(2).await;
        for node in NODES {
            let client = nodes.connect_via(&[node])?;
            for session in &owner.sessions {
                // Without a quorum, only an error or UNDETERMINED is acceptable.
                if let Ok(verdict) = owner.verdict(&client, *session).await
                    && !verdict.starts_with("Some(Undetermined")
                {
                    return Err(format!("{session} is {verdict} at node {node}").into());
                }
            }
            let client = nodes.connect_via(&[node])?;
            if owner.link(&client, &client).await.is_ok() {
                return Err("a link was acknowledged without a quorum".into());
            }
        }
        line("every node refused, and no session was signed out");
        Ok(())
    };
    let faults = |world: &mut World, progress: &Progress| {
        if progress.current() == 1 {
            for node in [0, VICTIM] {
                world.wipe(node)?;
                world.start(node)?;
            }
            progress.reach(2);
        }
        Ok(())
    };
    // If the survivor leads the ticket's shard, each of a client's 30 attempts lasts until the call's deadline of 10 s.
    let mut setup = setup(seed);
    setup.time_limit += Duration::from_secs(300);
    run_script(setup, devices, faults).map(drop)
}

/// Two of three nodes are destroyed. The cluster is recovered from the survivor, the others rejoin with empty disks,
/// and every session stays valid. A node that then returns with its old disk is fenced and does not affect the others.
pub(super) fn recovered(seed: u64) -> Result<(), SimError> {
    let devices = async |owner: &mut Owner, nodes: &ClientConnector, progress: &Progress| {
        link_and_check(owner, nodes, 2).await?;
        progress.reach(1);
        progress.wait(2).await;
        // The survivor was up to date, so the recovery loses no session.
        link_and_check(owner, nodes, 1).await?;
        progress.reach(3);
        progress.wait(4).await;
        check(owner, nodes).await?;
        owner.link(&nodes.connect_via(&[SURVIVOR])?, &nodes.connect_via(&[SURVIVOR])?).await.map(drop)
    };
    let mut old_disk = None;
    let world = run_script(setup(seed), devices, |world, progress| {
        match (progress.current(), &old_disk) {
            (1, None) => {
                old_disk = world.disk(VICTIM);
                NODES.into_iter().try_for_each(|node| cut_power(world, node))?;
                [0, VICTIM].into_iter().try_for_each(|node| world.wipe(node))?;
                // With an even seed the empty nodes start before the recovery, and so join the old incarnation first.
                if seed.is_multiple_of(2) {
                    world.start_all()?;
                    world.run_for(DISCOVERY_TIME)?;
                    cut_power(world, SURVIVOR)?;
                }
                let disk = disk(world, SURVIVOR)?;
                let env = world.env(CLIENT_RNG_STREAM + 1);
                let report = recover(&[&*disk], &world.setup().map(), &env, &mut |_| {})?;
                line(format_args!("recovered {} accounts in incarnation {}", report.accounts, report.incarnation));
                world.start_all()?;
            }
            (1, _) if NODES.iter().all(|node| votes_everywhere(world, *node)) => progress.reach(2),
            (3, Some(old_disk)) => {
                cut_power(world, VICTIM)?;
                world.replace_disk(VICTIM, old_disk.clone())?;
                world.start(VICTIM)?;
                world.run_for(DISCOVERY_TIME)?;
                progress.reach(4);
            }
            _ => {}
        }
        Ok(())
    })?;
    if !inspect(disk(&world, VICTIM)?.as_ref(), &world.setup().map())?.incarnations.is_fenced() {
        return Err("the data directory of the old incarnation was not fenced".into());
    }
    Ok(())
}
