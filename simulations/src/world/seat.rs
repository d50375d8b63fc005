//! One simulated node: the state that outlives its processes, and how a process starts and dies.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use kindred_core::id::AccountId;
use kindred_node::{NamedPoints, Node, Options};
use kindred_replica::Replicas;
use kindred_store::engine::Error as StoreError;
use kindred_store::log_writer::LogWriter;
use kindred_store::simulated::SimEngine;
use kindred_wire::net::Net;
use kindred_wire::shards::{BoxFuture, Points};
use openraft::async_runtime::WatchReceiver as _;
use rand::{RngExt as _, rngs::StdRng};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::net::fabric::Fabric;
use crate::net::rules::Host;
use crate::net::tonic::Streams;
use crate::world::clock::{self, NodeClock, env_with};
use crate::world::names::{Names, Resolving};
use crate::world::reads::{Reader, Reads};
use crate::world::setup::{GATEWAY_PORT, NODE_PORT, Setup};

/// Why a process died during a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Death {
    /// It reached an armed failpoint.
    Point {
        point: String,
        log_index: u64,
    },
    /// The log writer failed.
    Storage(String),
    /// Startup failed.
    Start(String),
}

/// A command from the simulator to a running process.
pub(super) enum Order {
    /// Transfers leadership of every shard that the node leads to the named node.
    Transfer(String),
}

/// Mutes a process on the network at the instant it dies.
pub(super) enum Wire {
    Messages(Arc<Fabric>, Host),
    Tonic(Arc<Streams>, String),
}

/// Kills a process in the middle of a step by cutting it off from disk and network. The world stops its tasks after the
/// step.
pub(super) struct Killer {
    wire: Wire,
    disk: Mutex<Arc<SimEngine>>,
    death: Mutex<Option<Death>>,
    /// The armed failpoint and the number of hits to skip.
    armed: Mutex<Option<(String, u32)>>,
}

impl Killer {
    fn die(&self, death: Death) {
        let mut slot = self.death.lock();
        if slot.is_none() {
            *slot = Some(death);
            self.disk.lock().cut();
            match &self.wire {
                Wire::Messages(fabric, host) => fabric.cut(*host),
                Wire::Tonic(streams, host) => streams.cut(host, true),
            }
        }
    }

    /// Kills the process if this failpoint is armed and has no hits left to skip.
    pub(super) fn pass(&self, point: &str, log_index: u64) {
        let mut armed = self.armed.lock();
        match &mut *armed {
            Some((name, skip)) if name == point && *skip == 0 => {
                *armed = None;
                drop(armed);
                self.die(Death::Point { point: point.to_owned(), log_index });
            }
            Some((name, skip)) if name == point => *skip -= 1,
            _ => {}
        }
    }

    pub(super) fn arm(&self, point: &str, skip: u32) {
        *self.armed.lock() = Some((point.to_owned(), skip));
    }

    pub(super) fn disarm(&self) {
        *self.armed.lock() = None;
    }

    pub(super) fn take_death(&self) -> Option<Death> {
        self.death.lock().take()
    }
}

impl Points for Killer {
    /// Never blocks. A killed process is already cut off, so it can safely keep running.
    fn reach(&self, point: &'static str, _: &AccountId, log_index: u64) -> BoxFuture<'static, ()> {
        self.pass(point, log_index);
        Box::pin(std::future::ready(()))
    }

    fn is_armed(&self) -> bool {
        self.armed.lock().is_some()
    }
}

pub(super) struct Seat {
    pub(super) node: usize,
    pub(super) name: String,
    pub(super) clock: Arc<NodeClock>,
    pub(super) killer: Arc<Killer>,
    pub(super) net: Arc<dyn Net>,
    pub(super) reads: Arc<Reads>,
    pub(super) names: Arc<Names>,
    /// Whether the next process starts with the wrong configuration.
    pub(super) misconfigured: std::sync::atomic::AtomicBool,
    pub(super) up: std::sync::atomic::AtomicBool,
    starts: AtomicU64,
    sync_ms_max: Arc<AtomicU64>,
    chance: Arc<Mutex<StdRng>>,
    replicas: Mutex<Weak<Replicas>>,
    orders: Mutex<Option<UnboundedSender<Order>>>,
}

impl Seat {
    pub(super) fn new(node: usize, name: String, wire: Wire, net: Arc<dyn Net>, chance: StdRng) -> Arc<Self> {
        let killer =
            Killer { wire, disk: Mutex::new(SimEngine::new()), death: Mutex::default(), armed: Mutex::default() };
        let names: Arc<Names> = Arc::default();
        Arc::new(Self {
            node,
            name,
            clock: Arc::default(),
            killer: Arc::new(killer),
            net: Arc::new(Resolving::new(net, names.clone())),
            reads: Arc::default(),
            names,
            misconfigured: false.into(),
            up: false.into(),
            starts: AtomicU64::new(0),
            sync_ms_max: Arc::default(),
            chance: Arc::new(Mutex::new(chance)),
            replicas: Mutex::default(),
            orders: Mutex::default(),
        })
    }

    pub(super) fn is_up(&self) -> bool {
        self.up.load(Ordering::Relaxed)
    }

    pub(super) fn disk(&self) -> Arc<SimEngine> {
        self.killer.disk.lock().clone()
    }

    pub(super) fn replace_disk(&self, disk: Arc<SimEngine>) {
        *self.killer.disk.lock() = disk;
    }

    /// Whether the process has died and the world has not cleaned it up yet.
    pub(super) fn has_died(&self) -> bool {
        self.killer.disk.lock().is_torn() || self.killer.death.lock().is_some()
    }

    /// Delays each sync by up to `sync_ms_max`.
    pub(super) fn slow(&self, sync_ms_max: u64) {
        self.sync_ms_max.store(sync_ms_max, Ordering::Relaxed);
    }

    /// The replicas of the running process.
    pub(super) fn replicas(&self) -> Option<Arc<Replicas>> {
        self.replicas.lock().upgrade()
    }

    pub(super) fn order(&self, order: Order) -> bool {
        self.orders.lock().as_ref().is_some_and(|orders| orders.send(order).is_ok())
    }

    /// Clears the state of a dead process. Call it before starting the next one.
    pub(super) fn vacate(&self) {
        self.up.store(false, Ordering::Relaxed);
        *self.replicas.lock() = Weak::new();
        *self.orders.lock() = None;
        self.killer.disarm();
        let _ = self.killer.take_death();
    }

    /// Runs one process until its runtime is dropped.
    pub(super) async fn run(self: Arc<Self>, setup: Setup) {
        let (sender, mut orders) = unbounded_channel();
        *self.orders.lock() = Some(sender);
        let node = match Node::start(self.options(&setup)).await {
            Ok(node) => node,
            Err(error) => {
                self.killer.die(Death::Start(error.to_string()));
                return std::future::pending().await;
            }
        };
        *self.replicas.lock() = Arc::downgrade(node.replicas());
        self.obey(node.replicas(), &mut orders).await;
        std::future::pending().await
    }

    async fn obey(&self, replicas: &Arc<Replicas>, orders: &mut UnboundedReceiver<Order>) {
        while let Some(Order::Transfer(to)) = orders.recv().await {
            for replica in replicas.all().into_iter().filter(|replica| replica.leads()) {
                let successor = {
                    let metrics = replica.raft.metrics();
                    let metrics = metrics.borrow_watched();
                    let membership = metrics.membership_config.membership();
                    membership.voter_ids().find(|id| membership.get_node(id).is_some_and(|member| member.name == to))
                };
                // Skip a transfer to self: openraft would wait for another leader, indefinitely if this is the only
                // voter.
                if let Some(successor) = successor.filter(|id| *id != replica.id) {
                    let _ = replica.raft.trigger().transfer_leader(successor).await;
                }
            }
        }
    }

    fn options(&self, setup: &Setup) -> Options {
        let engine = self.disk();
        let peers = setup.peers.iter().map(|node| (setup.name(*node), setup.address(*node)));
        // Each start gets its own random stream.
        let process = 1_000 + (self.starts.fetch_add(1, Ordering::Relaxed) << 8) + self.node as u64;
        Options {
            engine: Arc::new(Reader::new(engine.clone(), self.reads.clone())),
            log_writer: self.log_writer(engine),
            env: env_with(self.clock.clone(), setup.seed, process),
            net: self.net.clone(),
            name: self.name.clone(),
            address: setup.address(self.node),
            region: setup.region(self.node).to_owned(),
            zone: setup.zone(self.node).to_owned(),
            peers: peers.collect(),
            founds_for: setup.founds_for.saturating_sub(clock::now()),
            replace_after: setup.replace_after,
            map: setup.map(),
            keks: setup.keks(self.node, self.misconfigured.load(Ordering::Relaxed)),
            listen_gateway: format!("0.0.0.0:{GATEWAY_PORT}"),
            listen_node: format!("0.0.0.0:{NODE_PORT}"),
            raft: setup.knobs(self.node).raft(),
            points: NamedPoints::Given(self.killer.clone()),
            limits: kindred_node::Limits::default(),
            plaintext: Some(kindred_node::Plaintext { gateway: setup.client_role }),
            operations: None,
            tokens: kindred_node::Tokens::default(),
        }
    }

    /// As in `kindred serve`: a failed sync ends the process.
    fn log_writer(&self, engine: Arc<SimEngine>) -> LogWriter {
        let killer = self.killer.clone();
        let on_failure = Box::new(move |error: StoreError| killer.die(Death::Storage(error.to_string())));
        let (most, chance) = (self.sync_ms_max.clone(), self.chance.clone());
        let pace = move || match most.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            most => Duration::from_millis(chance.lock().random_range(0..=most)),
        };
        LogWriter::run_paced_task(engine, Some(on_failure), Arc::new(pace))
    }
}
