//! Scenarios: scripts written in Rust, which check their own results, and the loader for scenario files.

mod admission;
mod choice;
mod fault_table;
pub mod file;
mod lost_phone;
mod names;
pub mod owner;
mod recovery;
mod typed_code;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use kindred_client::Client;
use kindred_core::id::SessionId;
use kindred_wire::caller::Role;

use self::lost_phone::lost_phone;
use self::owner::Owner;
use self::recovery::{lag, recovered, rot, two_wiped, wipe};
use self::typed_code::code;
use crate::SimError;
use crate::trace::line;
use crate::world::setup::REGION_NAMES;
use crate::world::{ClientConnector, EventKind, Network, Setup, World};

/// Indexes of the three nodes that the scripts run on, one per region.
const NODES: [usize; 3] = [0, 1, 2];
/// Time after which each shard is led from its own region.
const LEADERS_SETTLE_AFTER: Duration = Duration::from_secs(5);
/// The clients' random stream, distinct from every node's.
const CLIENT_RNG_STREAM: u64 = 100;

/// A scenario written in Rust. It takes the seed.
pub type Script = fn(u64) -> Result<(), SimError>;

pub const SCRIPTS: [(&str, Script); 10] = [
    ("link", link),
    ("abroad", cross_region),
    ("crash", crash),
    ("lag", lag),
    ("wipe", wipe),
    ("rot", rot),
    ("two-wiped", two_wiped),
    ("recovered", recovered),
    ("code", code),
    ("lost-phone", lost_phone),
];

pub fn find_script(name: &str) -> Option<Script> {
    SCRIPTS.iter().find(|(known, _)| *known == name).map(|(_, script)| *script)
}

/// A script's error that comes from a checker, as opposed to a step with an unexpected result.
#[derive(Debug, thiserror::Error)]
#[error("{detail}")]
pub struct CheckerViolation {
    pub rule: &'static str,
    detail: String,
}

/// A step counter that synchronizes the devices with the fault injector.
#[derive(Clone, Default)]
struct Progress(Rc<Cell<u32>>);

impl Progress {
    fn reach(&self, stage: u32) {
        self.0.set(stage);
    }

    fn current(&self) -> u32 {
        self.0.get()
    }

    async fn wait(&self, stage: u32) {
        while self.0.get() < stage {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

/// The default cluster over tonic. Clients have only the gateway role.
fn setup(seed: u64) -> Setup {
    Setup { client_role: Role::Gateway, ..Setup::new(seed, Network::Tonic) }
}

/// Starts the cluster, registers an account in the second region and runs `devices` to its end. `faults` is called
/// after every simulation step.
fn run_script(
    setup: Setup,
    devices: impl AsyncFnOnce(&mut Owner, &ClientConnector, &Progress) -> Result<(), SimError> + 'static,
    mut faults: impl FnMut(&mut World, &Progress) -> Result<(), SimError>,
) -> Result<World, SimError> {
    let mut world = World::new(setup)?;
    world.start_all()?;
    let progress = Progress::default();
    let (nodes, env, shared) = (world.connector("devices", &NODES), world.env(CLIENT_RNG_STREAM), progress.clone());
    world.client("devices", async move {
        let mut owner = Owner::register(&nodes.connect()?, env, "alice", REGION_NAMES[1]).await?;
        devices(&mut owner, &nodes, &shared).await
    });
    while !world.step()? {
        faults(&mut world, &progress)?;
        for event in world.take_events() {
            match event.kind {
                EventKind::Died { node, death } => return Err(format!("node {node} failed: {death:?}").into()),
                EventKind::Killed { node, lost, .. } => {
                    line(format_args!("node {node} crashed and lost {lost} batches"))
                }
                _ => {}
            }
        }
    }
    // Two runs with the same digest agree on every message and every stored record.
    line(format_args!("digest {}", world.digest()));
    Ok(world)
}

/// Links three companions, each through a different region, and validates them on every node.
fn link(seed: u64) -> Result<(), SimError> {
    run_script(setup(seed), async |owner, nodes, _| link_and_check(owner, nodes, 3).await, |_, _| Ok(())).map(drop)
}

/// Links companions with the account's home region, its primary and the companions in three different regions.
fn cross_region(seed: u64) -> Result<(), SimError> {
    let devices = async |owner: &mut Owner, nodes: &ClientConnector, _: &Progress| {
        tokio::time::sleep(LEADERS_SETTLE_AFTER).await;
        let (browser, phone) = (nodes.connect_via(&[2])?, nodes.connect_via(&[0])?);
        for _ in 0..3 {
            owner.link(&browser, &phone).await?;
        }
        check(owner, nodes).await
    };
    run_script(setup(seed), devices, |_, _| Ok(())).map(drop)
}

/// Links companions while the nodes crash one after another.
fn crash(seed: u64) -> Result<(), SimError> {
    let devices = async |owner: &mut Owner, nodes: &ClientConnector, progress: &Progress| {
        for round in 1..=3 {
            link_and_check(owner, nodes, 1).await?;
            progress.reach(round);
        }
        // Leave time for the third crash.
        tokio::time::sleep(Duration::from_millis(100)).await;
        check(owner, nodes).await
    };
    let mut crashed = 0;
    let faults = |world: &mut World, progress: &Progress| {
        if progress.current() as usize > crashed {
            cut_power(world, crashed)?;
            world.start(crashed)?;
            crashed += 1;
        }
        Ok(())
    };
    run_script(setup(seed), devices, faults).map(drop)
}

/// Cuts a node's power. It loses the later half of its unsynced writes.
fn cut_power(world: &mut World, node: usize) -> Result<(), SimError> {
    world.power_loss(node, 500)
}

/// A client of all nodes that starts with node `first`.
fn client(nodes: &ClientConnector, first: usize) -> Result<Client, SimError> {
    Ok(nodes.connect_via(&NODES.map(|node| (first + node) % NODES.len()))?)
}

/// Links `companions` companions, then validates every session of the account through every node.
async fn link_and_check(owner: &mut Owner, nodes: &ClientConnector, companions: usize) -> Result<(), SimError> {
    for number in 0..companions {
        let receipt = owner.link(&client(nodes, number)?, &client(nodes, number + 2)?).await?;
        line(format_args!("linked {} at index {}", receipt.session, receipt.log_index));
    }
    check(owner, nodes).await
}

/// Checks that every linked session is valid, whichever node the client contacts first.
async fn check(owner: &Owner, nodes: &ClientConnector) -> Result<(), SimError> {
    for node in NODES {
        let client = client(nodes, node)?;
        for session in &owner.sessions {
            await_valid(owner, &client, *session, node).await?;
        }
    }
    line(format_args!("{} sessions valid everywhere", owner.sessions.len()));
    Ok(())
}

/// Validates until the verdict is definite. UNDETERMINED may last for an election; any other verdict except VALID is a
/// violation.
async fn await_valid(owner: &Owner, client: &Client, session: SessionId, node: usize) -> Result<(), SimError> {
    for _ in 0..100 {
        let verdict = owner.verdict(client, session).await?;
        if verdict.starts_with("Some(Valid") {
            return Ok(());
        }
        if !verdict.starts_with("Some(Undetermined") {
            return Err(format!("{session} is {verdict} at node {node}").into());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Err(format!("{session} stayed undetermined at node {node}").into())
}
