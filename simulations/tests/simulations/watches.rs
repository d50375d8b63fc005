//! Idle watches make no reads of their own, so these check in simulated time that they still hear of changes: before
//! the heartbeat after 30 s, whose read would hide a lost notification.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use kindred_core::id::AccountId;
use kindred_simulations::faults::Injection;
use kindred_simulations::world::{Network, Setup};
use kindred_wire::pb::session::v1::watch_account_reply::Event;

use crate::resharding::{FIRST, Run, is_idle, map};

/// Watches an account of [`Run::start`] at the first of `nodes` that answers. Returns the version that it has reached.
fn watch(run: &mut Run, account: usize, nodes: &[usize]) -> Rc<Cell<u64>> {
    let name = format!("watch-{account}");
    let version = Rc::new(Cell::new(0));
    let connector = run.world.connector(&name, nodes);
    let reached = version.clone();
    run.world.client(&name, async move {
        let account = AccountId::new(format!("{account:064}").as_bytes()).unwrap();
        let mut watch = connector.connect()?.watch_account(&account, 0, "");
        loop {
            if let Event::Change(change) = watch.next().await? {
                reached.set(change.version);
            }
        }
    });
    run.until(|_| version.get() == 1);
    version
}

/// Links a device to every account, and returns once all are linked.
fn link_all(run: &mut Run) {
    let is_done = Rc::new(Cell::new(false));
    let done = is_done.clone();
    run.spawn(async move |client, _, owners| {
        for owner in owners {
            owner.link(client, client).await?;
        }
        done.set(true);
        Ok(())
    });
    run.until(|_| is_done.get());
}

#[test]
fn watches_follow_their_slots_to_a_new_shard_on_nodes_with_and_without_a_replica() {
    const NODES: usize = 5;
    let mut run = Run::start(Setup { nodes: NODES, ..Setup::new(1, Network::Messages) }, 2 * NODES);
    run.until(|world| is_idle(world) && map(world).due_directory_split(NODES).is_none());
    let versions: Vec<_> = (0..2 * NODES).map(|account| watch(&mut run, account, &[account % NODES])).collect();
    let slots = map(&run.world).slots(FIRST).count();
    run.spawn(async |client, _, _| Ok(client.move_slots(FIRST.0, None, client.topology().await?.map_epoch).await?));
    run.until(|world| is_idle(world) && map(world).slots(FIRST).count() < slots);
    link_all(&mut run);
    run.world.run_for(Duration::from_secs(1)).unwrap();
    assert_eq!(Vec::from_iter(versions.iter().map(|version| version.get())), [2; 2 * NODES]);
    assert_eq!(run.world.violations(), []);
}

#[test]
fn a_watch_does_not_stay_silent_on_a_node_that_is_cut_off() {
    let mut run = Run::start(Setup::new(2, Network::Messages), 1);
    let follower = if run.world.leader(FIRST).unwrap().0 == 2 { 1 } else { 2 };
    let version = watch(&mut run, 0, &[follower, 0]);
    run.world.inject(&Injection::Partition { nodes: vec![follower], clients: false, for_ms: 120_000 }).unwrap();
    link_all(&mut run);
    assert_eq!(version.get(), 1, "the watch is not at the node that is cut off");
    run.world.run_for(Duration::from_secs(27)).unwrap();
    assert_eq!(version.get(), 2);
}
