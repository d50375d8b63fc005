//! A simulated cluster: production nodes and clients on a simulated network, disk, clock and entropy source.
//!
//! ```text
//!   World ─┬─ network: turmoil ("tonic"), or lockstep runtimes that exchange whole messages ("messages")
//!          ├─ node: disk, clock and kill switch, which outlive each process
//!          ├─ fault_injection: inject, heal, and scheduled restarts
//!          └─ observer: leaders, installed snapshots, applied entries
//! ```
//!
//! The API is the same on both networks. Call [`World::new`], [`World::start_all`] and [`World::client`], then
//! [`World::step`] until all clients are done, with [`World::inject`] between steps. Read [`setup`] first.

pub mod applied;
pub mod clock;
pub mod event;
mod inject;
pub mod logs;
mod names;
mod observe;
mod reads;
mod recover;
pub mod rest;
mod seat;
pub mod setup;
mod wire;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kindred_client::Client;
use kindred_core::env::Env;
use kindred_core::id::ShardId;
use kindred_core::map::ShardMap;
use kindred_replica::Replicas;
use kindred_store::engine::{Column, Read as _};
use kindred_store::simulated::SimEngine;
use kindred_wire::net::Net;
use rand::rngs::StdRng;

pub use clock::{EPOCH_MS, env, now};
pub use event::{Event, What};
pub use seat::Death;
pub use setup::{Knobs, Network, Setup};
pub use wire::NOT_OVER_TONIC;

use crate::faults::{Counts, Fault, Injection};
use crate::net::digest::Trace;
use crate::world::inject::Todo;
use crate::world::observe::Watch;
use crate::world::seat::Seat;
use crate::world::wire::Wires;

/// Random stream for the backoff jitter of all clients.
const PAUSES: u64 = 200;

/// An error that ends a simulated client or a run early.
pub type Failed = Box<dyn std::error::Error>;

pub struct World {
    setup: Setup,
    /// The newest shard map seen on any node.
    map: Arc<ShardMap>,
    wires: Wires,
    seats: Vec<Arc<Seat>>,
    /// Cluster members, running or not.
    serving: BTreeSet<usize>,
    paused: BTreeSet<usize>,
    clients: Rc<RefCell<Clients>>,
    trace: Arc<Trace>,
    counts: Counts,
    chance: StdRng,
    /// Faults in effect, by injection id.
    active: BTreeMap<u64, Injection>,
    agenda: BTreeMap<(u64, u64), Todo>,
    numbers: u64,
    /// Nodes that lost or corrupted data and have not been repaired yet.
    impaired: BTreeSet<usize>,
    /// The node from which the cluster was last recovered.
    survivor: Option<usize>,
    /// Ids of the replicas with corrupt records, which they may not have read yet.
    rotten: BTreeMap<(usize, ShardId), u64>,
    /// How long a node stays down after an armed fault kills it.
    down_ms: BTreeMap<usize, u64>,
    watch: Watch,
    restarts: u64,
    /// Crashes per failpoint.
    points: BTreeMap<String, u64>,
}

#[derive(Default)]
struct Clients {
    any: bool,
    under_way: usize,
    failed: Option<Failed>,
}

impl World {
    /// Creates a world with empty disks and no running node.
    pub fn new(setup: Setup) -> Result<Self, Failed> {
        kindred_replica::runtime::seed(setup.seed);
        let trace: Arc<Trace> = Arc::default();
        let mut wires = Wires::new(&setup, &trace);
        let mut seats = Vec::new();
        for node in 0..setup.nodes {
            let name = setup.name(node);
            let (wire, net) = wires.add_node(&name);
            seats.push(Seat::new(node, name, wire, net, clock::rng(setup.seed, setup::DISKS + node as u64)));
        }
        // The hosts of nodes that join later exist already and refuse connections.
        seats.iter().skip(setup.founders()).for_each(|seat| wires.stop(seat, false));
        let watch = Watch::new(&seats);
        Ok(Self {
            wires,
            map: Arc::new(setup.map()),
            serving: (0..setup.founders()).collect(),
            paused: BTreeSet::new(),
            clients: Rc::default(),
            trace,
            counts: Counts::default(),
            chance: clock::rng(setup.seed, setup::STRIKES),
            active: BTreeMap::new(),
            agenda: BTreeMap::new(),
            numbers: 0,
            impaired: BTreeSet::new(),
            survivor: None,
            rotten: BTreeMap::new(),
            down_ms: BTreeMap::new(),
            watch,
            restarts: 0,
            points: BTreeMap::new(),
            seats,
            setup,
        })
    }

    /// Crashes per failpoint.
    pub fn points(&self) -> &BTreeMap<String, u64> {
        &self.points
    }

    pub fn setup(&self) -> &Setup {
        &self.setup
    }

    /// Simulated time since the start of the run.
    pub fn elapsed(&self) -> Duration {
        self.wires.elapsed()
    }

    fn now_us(&self) -> u64 {
        u64::try_from(self.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// Starts every cluster member.
    pub fn start_all(&mut self) -> Result<(), Failed> {
        self.serving().into_iter().try_for_each(|node| self.start(node))
    }

    /// Cluster members, running or not.
    pub fn serving(&self) -> Vec<usize> {
        self.serving.iter().copied().collect()
    }

    fn serving_seats(&self) -> impl Iterator<Item = &Arc<Seat>> {
        self.seats.iter().filter(|seat| self.serving.contains(&seat.node))
    }

    /// Adds a node with an empty disk to the cluster and starts it.
    pub fn enter(&mut self, node: usize) -> Result<(), Failed> {
        self.seat(node)?;
        self.serving.insert(node);
        self.start(node)
    }

    /// Permanently stops a node that has left the cluster.
    pub fn retire(&mut self, node: usize) -> Result<(), Failed> {
        self.kill(node, "crash", 0, false)?;
        self.serving.remove(&node);
        self.impaired.remove(&node);
        self.rotten.retain(|(rotten, _), _| *rotten != node);
        Ok(())
    }

    /// Starts or restarts a node. Does nothing if it is running or is not a member.
    pub fn start(&mut self, node: usize) -> Result<(), Failed> {
        let seat = self.seat(node)?;
        if !self.serving.contains(&node) || seat.up.swap(true, Ordering::Relaxed) {
            return Ok(());
        }
        // Bootstrap nodes list each other as peers; a later node lists one current member. After a recovery, every node
        // also lists the survivor.
        let founders = self.setup.founders();
        let contact = self.serving.iter().copied().find(|other| *other != node).unwrap_or(node);
        let known = if node < founders { 0..founders } else { contact..contact + 1 };
        self.setup.peers = known.chain(self.survivor).collect();
        let again = self.wires.start(&seat, &self.setup)?;
        self.restarts += u64::from(again);
        self.block();
        self.tell(What::Started { node, again });
        Ok(())
    }

    fn seat(&self, node: usize) -> Result<Arc<Seat>, Failed> {
        Ok(self.seats.get(node).ok_or_else(|| format!("node {node} does not exist"))?.clone())
    }

    /// Whether the node's process exists, paused or not.
    pub fn is_up(&self, node: usize) -> bool {
        self.seats.get(node).is_some_and(|seat| seat.is_up())
    }

    pub fn is_paused(&self, node: usize) -> bool {
        self.paused.contains(&node)
    }

    /// The node's readiness, read directly instead of through its health endpoint.
    pub fn is_ready(&self, node: usize) -> bool {
        self.is_up(node) && !self.is_paused(node) && self.replicas(node).is_some_and(|replicas| replicas.ready())
    }

    /// The replicas of the node's process. Drop the result before the next step.
    pub fn replicas(&self, node: usize) -> Option<Arc<Replicas>> {
        self.seats.get(node)?.replicas()
    }

    pub fn disk(&self, node: usize) -> Option<Arc<SimEngine>> {
        Some(self.seats.get(node)?.disk())
    }

    /// The shard's replica id on a node's disk.
    pub fn replica_id(&self, node: usize, shard: ShardId) -> Option<u64> {
        observe::replica_of(self.disk(node)?.as_ref(), shard)
    }

    /// Kills the node's process. Its writes survive, synced or not.
    pub fn crash(&mut self, node: usize) -> Result<(), Failed> {
        self.kill(node, "crash", 0, false)
    }

    /// Cuts the node's power. It loses the last `lose_per_mille` of its unsynced writes.
    pub fn power_loss(&mut self, node: usize, lose_per_mille: u32) -> Result<(), Failed> {
        self.kill(node, "power_loss", lose_per_mille, true)
    }

    /// Stops the node and replaces its disk with an empty one.
    pub fn wipe(&mut self, node: usize) -> Result<(), Failed> {
        self.kill(node, "wipe", 1_000, true)?;
        self.replace_disk(node, SimEngine::new())
    }

    /// Replaces the disk of a stopped node.
    pub fn replace_disk(&mut self, node: usize, disk: Arc<SimEngine>) -> Result<(), Failed> {
        let seat = self.seat(node)?;
        seat.replace_disk(disk);
        self.watch.attach(&seat);
        self.rotten.retain(|(rotten, _), _| *rotten != node);
        self.impaired.insert(node);
        Ok(())
    }

    fn kill(&mut self, node: usize, how: &'static str, lose_per_mille: u32, silent: bool) -> Result<(), Failed> {
        let seat = self.seat(node)?;
        let was_up = seat.is_up();
        self.paused.remove(&node);
        self.wires.stop(&seat, silent);
        seat.vacate();
        let disk = seat.disk();
        let unsynced = disk.unsynced() as u64;
        let torn = u64::from(disk.is_torn());
        let lose = (unsynced * u64::from(lose_per_mille)).div_ceil(1_000).max(torn);
        let lost = if silent || lose > 0 {
            disk.crash(usize::try_from(lose).unwrap_or(usize::MAX))
        } else {
            disk.reopen();
            0
        };
        if lost > 0 && how != "wipe" {
            self.counts.add(Fault::UnsyncedLost);
        }
        if was_up {
            self.tell(What::Killed { node, how, lost });
        }
        Ok(())
    }

    /// Freezes the node's process and keeps its connections open. Fails on the tonic network.
    pub fn pause(&mut self, node: usize) -> Result<(), Failed> {
        let seat = self.seat(node)?;
        if !self.is_up(node) || !self.wires.pause(&seat, true) {
            return Err(format!("node {node} cannot be paused").into());
        }
        if self.paused.insert(node) {
            self.tell(What::Paused { node });
        }
        Ok(())
    }

    pub fn resume(&mut self, node: usize) -> Result<(), Failed> {
        let seat = self.seat(node)?;
        if self.paused.remove(&node) {
            self.wires.pause(&seat, false);
            self.tell(What::Resumed { node });
        }
        Ok(())
    }

    /// Runs a client on a new host, whose name must be unique. The first client that fails ends the run.
    pub fn client(&mut self, name: &str, future: impl Future<Output = Result<(), Failed>> + 'static) {
        let clients = self.clients.clone();
        clients.borrow_mut().any = true;
        clients.borrow_mut().under_way += 1;
        self.wires.client(name, &self.setup, async move {
            let done = future.await;
            let mut clients = clients.borrow_mut();
            clients.under_way -= 1;
            if let Err(failed) = done {
                clients.failed.get_or_insert(failed);
            }
        });
        self.block();
    }

    /// The network as the named client host sees it, for [`kindred_client::Client::connect`]. The client need not exist
    /// yet.
    pub fn net(&mut self, client: &str) -> Arc<dyn Net> {
        self.wires.net(client)
    }

    pub fn gateways(&self, nodes: &[usize]) -> Vec<String> {
        nodes.iter().map(|node| self.setup.gateway(*node)).collect()
    }

    /// A connector from the named client host to `nodes`, in order of preference.
    pub fn entrance(&mut self, client: &str, nodes: &[usize]) -> Entrance {
        Entrance { net: self.net(client), addresses: self.gateways(nodes), env: self.env(PAUSES) }
    }

    /// An environment for a client: an accurate clock and the random stream `number`. Nodes use 1,000 and above.
    pub fn env(&self, number: u64) -> Env {
        env(self.setup.seed, number)
    }

    /// Advances one tick: 10 ms (30 ms when idle), or 2 ms over tonic. Returns true once there has been a client and
    /// all clients are done. Fails if a client has failed or the time limit is reached.
    pub fn step(&mut self) -> Result<bool, Failed> {
        self.due()?;
        kindred_machine::stand_at(self.elapsed());
        self.wires.step()?;
        self.bury()?;
        self.observe();
        let mut clients = self.clients.borrow_mut();
        if let Some(failed) = clients.failed.take() {
            return Err(failed);
        }
        if self.elapsed() >= self.setup.limit {
            return Err(format!("the run did not finish within {} simulated seconds", self.elapsed().as_secs()).into());
        }
        Ok(clients.any && clients.under_way == 0)
    }

    /// Steps for `time`, even if all clients are done.
    pub fn run_for(&mut self, time: Duration) -> Result<(), Failed> {
        let until = self.elapsed() + time;
        while self.elapsed() < until {
            self.step()?;
        }
        Ok(())
    }

    /// Cleans up processes that died during this step and schedules their restart.
    fn bury(&mut self) -> Result<(), Failed> {
        // Runs at every step and is almost always empty.
        let died: Vec<_> = self.seats.iter().filter(|seat| seat.has_died()).cloned().collect();
        for seat in died {
            let node = seat.node;
            let disk = seat.disk();
            if disk.is_torn() {
                self.counts.add(Fault::TornWrite);
                let more = rand::RngExt::random_range(&mut self.chance, 0..=1_000);
                self.kill(node, "torn_write", more, true)?;
            } else if let Some(death) = seat.killer.take_death() {
                match &death {
                    Death::Point { point, .. } => {
                        self.counts.add(Fault::CrashAtPoint);
                        *self.points.entry(point.clone()).or_default() += 1;
                    }
                    Death::Storage(_) => self.counts.add(Fault::SyncError),
                    Death::Start(_) => {}
                }
                self.tell(What::Died { node, death: death.clone() });
                // After a failed sync the kernel may have dropped its dirty pages, so only synced data survives.
                let lose = if matches!(death, Death::Storage(_)) { 1_000 } else { 0 };
                self.quietly_kill(node, lose)?;
            } else {
                continue;
            }
            self.comes_back(node);
        }
        Ok(())
    }

    fn quietly_kill(&mut self, node: usize, lose_per_mille: u32) -> Result<(), Failed> {
        self.seat(node)?.up.store(false, Ordering::Relaxed);
        self.kill(node, "crash", lose_per_mille, false)
    }

    fn tell(&mut self, what: What) {
        let at_us = self.now_us();
        self.watch.events.push(Event { at_us, what });
    }

    /// Takes the events since the last call, in order.
    pub fn events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.watch.events)
    }

    /// How often each fault has fired.
    pub fn counts(&self) -> Counts {
        let mut counts = self.counts.clone();
        for (fault, times) in self.wires.counts().all() {
            counts.add_many(fault, times);
        }
        counts.add_many(Fault::ReadError, self.seats.iter().map(|seat| seat.reads.failed()).sum());
        counts.add_many(Fault::NamesGone, self.seats.iter().map(|seat| seat.names.missed()).sum());
        counts
    }

    pub fn figures(&self) -> Figures {
        Figures { restarts: self.restarts, messages: self.trace.messages(), ..self.watch.figures() }
    }

    /// Hexadecimal SHA-256 of all network traffic and the current contents of all disks.
    pub fn digest(&self) -> String {
        let mut parts: Vec<Vec<u8>> = Vec::new();
        for seat in &self.seats {
            for column in Column::ALL {
                for (key, value) in seat.disk().scan(column, &[], &[0xFF; 64], usize::MAX).unwrap_or_default() {
                    parts.push((key.len() as u64).to_be_bytes().to_vec());
                    parts.push(key);
                    parts.push(value.to_vec());
                }
            }
        }
        let parts: Vec<&[u8]> = parts.iter().map(Vec::as_slice).collect();
        self.trace.with(&parts)
    }
}

/// Creates clients that connect from one host to a list of nodes.
#[derive(Clone)]
pub struct Entrance {
    net: Arc<dyn Net>,
    addresses: Vec<String>,
    env: Env,
}

impl Entrance {
    /// Creates a client. Call this on the client's host, because tonic spawns its tasks there.
    pub fn connect(&self) -> Result<Client, kindred_client::Error> {
        Ok(Client::connect(self.net.clone(), &self.addresses)?.with_env(&self.env))
    }

    /// Like [`Self::connect`], but uses only the addresses with these indexes, in this order.
    pub fn connect_via(&self, indexes: &[usize]) -> Result<Client, kindred_client::Error> {
        Self { addresses: indexes.iter().map(|index| self.addresses[*index].clone()).collect(), ..self.clone() }
            .connect()
    }
}

/// Counters for the run so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Figures {
    /// Observed changes of a shard's leader or of its term.
    pub leader_changes: u64,
    pub snapshots_installed: u64,
    /// Summed over all replicas.
    pub entries_applied: u64,
    pub restarts: u64,
    /// Messages sent or, over tonic, stream writes.
    pub messages: u64,
}
