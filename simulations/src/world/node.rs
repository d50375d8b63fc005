//! One simulated node: the state that outlives its processes, and how a process starts and dies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use kindred_core::cluster::version::{Build, ClusterVersion};
use kindred_core::id::{AccountId, ShardId};
use kindred_node::{EventOptions, FailpointMode, HealthHistory, Node, Options, WebhookEndpoint};
use kindred_replica::Replicas;
use kindred_store::engine::Error as StoreError;
use kindred_store::log_writer::LogWriter;
use kindred_store::simulated::SimEngine;
use kindred_wire::net::Net;
use kindred_wire::shards::{BoxFuture, FailpointHook};
use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use rand::{RngExt as _, rngs::StdRng};
use tokio::runtime::Handle;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::clock::{self, NodeClock, env_with};
use crate::net::fabric::Fabric;
use crate::net::rules::Host;
use crate::net::tonic::Streams;
use crate::world::damaged_store::Damage;
use crate::world::dns_faults::{Resolver, ResolvingNet};
use crate::world::read_faults::{FaultyEngine, ReadFaults};
use crate::world::setup::{GATEWAY_PORT, NODE_PORT, Setup};

/// Short enough for a scenario to outlast, and longer than the most that one log entry advances shard time.
pub const ACCOUNT_RECOVERY_WAIT: std::time::Duration = std::time::Duration::from_secs(20);

/// Why a process died during a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExitCause {
    Failpoint {
        point: String,
        log_index: u64,
    },
    /// The log writer failed.
    Storage(String),
    Start(String),
    /// The named critical task panicked.
    Panic(&'static str),
}

/// Mutes a process on the network at the instant it dies.
pub(super) enum NetworkHandle {
    Messages(Arc<Fabric>, Host),
    Tonic(Arc<Streams>, String),
}

/// Kills a process in the middle of a step by cutting it off from disk and network. The world stops its tasks after the
/// step.
pub(super) struct KillSwitch {
    network: NetworkHandle,
    disk: Mutex<Arc<SimEngine>>,
    death: Mutex<Option<ExitCause>>,
    /// The armed failpoints, each with the number of hits to skip. They outlive the process, because some are reached
    /// mostly after a restart.
    armed: Mutex<BTreeMap<String, u32>>,
}

impl KillSwitch {
    fn die(&self, death: ExitCause) {
        let mut slot = self.death.lock();
        if slot.is_none() {
            *slot = Some(death);
            self.disk.lock().power_off();
            match &self.network {
                NetworkHandle::Messages(fabric, host) => fabric.mute(*host),
                NetworkHandle::Tonic(streams, host) => streams.set_muted(host, true),
            }
        }
    }

    /// Kills the process if this failpoint is armed and has no hits left to skip.
    pub(super) fn hit_failpoint(&self, point: &str, log_index: u64) {
        let mut armed = self.armed.lock();
        match armed.get_mut(point).filter(|_| self.death.lock().is_none()) {
            Some(0) => {
                armed.remove(point);
                drop(armed);
                self.die(ExitCause::Failpoint { point: point.to_owned(), log_index });
            }
            Some(skip) => *skip -= 1,
            None => {}
        }
    }

    pub(super) fn arm(&self, point: &str, skip: u32) {
        self.armed.lock().insert(point.to_owned(), skip);
    }

    pub(super) fn disarm(&self) {
        self.armed.lock().clear();
    }

    pub(super) fn take_death(&self) -> Option<ExitCause> {
        self.death.lock().take()
    }
}

impl FailpointHook for KillSwitch {
    /// Kills the process if the failpoint is armed. Never blocks: a killed process is cut off from disk and network.
    fn reach(&self, point: &'static str, _: &AccountId, log_index: u64) -> BoxFuture<'static, ()> {
        self.hit_failpoint(point, log_index);
        Box::pin(std::future::ready(()))
    }

    fn is_armed(&self) -> bool {
        !self.armed.lock().is_empty()
    }
}

pub(super) struct SimNode {
    pub(super) index: usize,
    pub(super) name: String,
    pub(super) clock: Arc<NodeClock>,
    pub(super) kill_switch: Arc<KillSwitch>,
    pub(super) net: Arc<dyn Net>,
    pub(super) read_faults: Arc<ReadFaults>,
    pub(super) resolver: Arc<Resolver>,
    /// Whether the next process starts with the wrong configuration.
    pub(super) misconfigured: AtomicBool,
    pub(super) is_old_release: AtomicBool,
    pub(super) webhooks: Mutex<Vec<Arc<dyn WebhookEndpoint>>>,
    pub(super) archive: Mutex<Option<Arc<dyn kindred_replica::archive::ArchiveStore>>>,
    pub(super) damage: Mutex<Option<Damage>>,
    pub(super) up: AtomicBool,
    starts: AtomicU64,
    sync_ms_max: Arc<AtomicU64>,
    rng: Arc<Mutex<StdRng>>,
    process: Mutex<Process>,
    /// That of the last process. It stands for the files beside the store.
    health: Mutex<Option<Arc<HealthHistory>>>,

    /// The terms that a fault has ended with a transfer. Unlike a handover, it gives the leader no time to prepare.
    pub(super) forced_transfers: Mutex<BTreeSet<(ShardId, u64)>>,
}

/// The handles of the running process.
#[derive(Default)]
struct Process {
    replicas: Weak<Replicas>,
    runtime: Option<Handle>,
    transfers: Option<UnboundedSender<String>>,
}

impl SimNode {
    pub(super) fn new(index: usize, name: String, network: NetworkHandle, net: Arc<dyn Net>, rng: StdRng) -> Arc<Self> {
        let kill_switch = KillSwitch {
            network,
            disk: Mutex::new(SimEngine::new()),
            death: Mutex::default(),
            armed: Mutex::default(),
        };
        let resolver: Arc<Resolver> = Arc::default();
        Arc::new(Self {
            index,
            name,
            clock: Arc::default(),
            kill_switch: Arc::new(kill_switch),
            net: Arc::new(ResolvingNet::new(net, resolver.clone())),
            read_faults: Arc::default(),
            resolver,
            misconfigured: false.into(),
            is_old_release: false.into(),
            webhooks: Mutex::default(),
            archive: Mutex::default(),
            damage: Mutex::default(),
            up: false.into(),
            starts: AtomicU64::new(0),
            sync_ms_max: Arc::default(),
            rng: Arc::new(Mutex::new(rng)),
            process: Mutex::default(),
            health: Mutex::default(),

            forced_transfers: Mutex::default(),
        })
    }

    /// A process with a damaged store counts as down, because none of its replicas runs.
    pub(super) fn is_up(&self) -> bool {
        self.up.load(Ordering::Relaxed) && !self.is_damaged()
    }

    pub(super) fn build(&self) -> Build {
        match self.is_old_release.load(Ordering::Relaxed) {
            true => Build { version: "old".into(), supports: ClusterVersion::PREVIOUS, ..Build::current("") },
            false => Build::current(""),
        }
    }

    pub(super) fn disk(&self) -> Arc<SimEngine> {
        self.kill_switch.disk.lock().clone()
    }

    pub(super) fn replace_disk(&self, disk: Arc<SimEngine>) {
        *self.kill_switch.disk.lock() = disk;
        *self.damage.lock() = None;
        *self.health.lock() = None;
    }

    /// Whether the process has died and the world has not cleaned it up yet.
    pub(super) fn has_died(&self) -> bool {
        self.kill_switch.disk.lock().is_torn() || self.kill_switch.death.lock().is_some()
    }

    pub(super) fn set_sync_delay(&self, sync_ms_max: u64) {
        self.sync_ms_max.store(sync_ms_max, Ordering::Relaxed);
    }

    pub(super) fn replicas(&self) -> Option<Arc<Replicas>> {
        self.process.lock().replicas.upgrade()
    }

    /// Judged by the process's own tokio clock. Between steps, tokio reads the system clock, which a test does not
    /// simulate: on a busy machine it gets ahead, and every leader seems to have lost its quorum.
    pub(super) fn is_ready(&self) -> bool {
        let runtime = self.process.lock().runtime.clone();
        let _entered = runtime.as_ref().map(Handle::enter);
        self.replicas().is_some_and(|replicas| replicas.is_ready())
    }

    /// Transfers leadership of every shard that the node leads to the named node.
    pub(super) fn transfer_leadership(&self, to: String) {
        if let Some(transfers) = &self.process.lock().transfers {
            let _ = transfers.send(to);
        }
    }

    /// Clears the state of a dead process. Call it before starting the next one.
    pub(super) fn clear_process(&self) {
        self.up.store(false, Ordering::Relaxed);
        *self.process.lock() = Process::default();
        let _ = self.kill_switch.take_death();
    }

    /// Runs one process until its runtime is dropped.
    pub(super) async fn run(self: Arc<Self>, setup: Setup) {
        if self.is_damaged() {
            self.ask_to_rebuild(&setup).await;
            return std::future::pending().await;
        }
        let (sender, mut transfers) = unbounded_channel();
        *self.process.lock() =
            Process { replicas: Weak::new(), runtime: Some(Handle::current()), transfers: Some(sender) };
        let options = self.options(&setup);
        let critical = options.critical.clone();
        let node = match Node::start(options).await {
            Ok(node) => node,
            Err(error) => {
                self.kill_switch.die(ExitCause::Start(error.to_string()));
                return std::future::pending().await;
            }
        };
        self.process.lock().replicas = Arc::downgrade(node.replicas());
        if let Some(earlier) = self.health.lock().replace(node.health_history().clone()) {
            node.health_history().restore(&earlier.changed_since(None).unwrap_or_default(), earlier.facts(), &[]);
        }
        // As in `kindred serve`, a panic in a critical task ends the process.
        let exit_on_panic = async { self.kill_switch.die(ExitCause::Panic(critical.panicked().await)) };
        futures::future::join(exit_on_panic, self.handle_transfers(node.replicas(), &mut transfers)).await;
        std::future::pending().await
    }

    async fn handle_transfers(&self, replicas: &Arc<Replicas>, transfers: &mut UnboundedReceiver<String>) {
        while let Some(to) = transfers.recv().await {
            for replica in replicas.all().into_iter().filter(|replica| replica.is_leader()) {
                let successor = {
                    let metrics = replica.raft.metrics();
                    let metrics = metrics.borrow_watched();
                    let membership = metrics.membership_config.membership();
                    membership.voter_ids().find(|id| membership.get_node(id).is_some_and(|member| member.name == to))
                };
                // Skip a transfer to self, which would only stall the shard until the next election.
                if let Some(successor) = successor.filter(|id| *id != replica.id) {
                    self.forced_transfers.lock().insert((replica.shard(), replica.term()));
                    let _ = replica.raft.trigger().transfer_leader(successor).await;
                }
            }
        }
    }

    fn options(&self, setup: &Setup) -> Options {
        let engine = self.disk();
        let peers = setup.peers.iter().map(|node| (setup.name(*node), setup.address(*node)));
        // Each start gets its own random stream.
        let process = 1_000 + (self.starts.fetch_add(1, Ordering::Relaxed) << 8) + self.index as u64;
        Options {
            engine: Arc::new(FaultyEngine::new(engine.clone(), self.read_faults.clone())),
            log_writer: self.log_writer(engine),
            env: env_with(self.clock.clone(), setup.seed, process),
            net: self.net.clone(),
            name: self.name.clone(),
            address: setup.address(self.index),
            region: setup.region(self.index).to_owned(),
            zone: setup.zone(self.index).to_owned(),
            peers: peers.collect(),
            bootstrap_window: setup.bootstrap_window.saturating_sub(clock::now()),
            probation: std::time::Duration::ZERO,
            replace_after: setup.replace_after,
            split_above: setup.split_above,
            snapshot_rate: setup.snapshot_rate,
            account_recovery_wait: Some(ACCOUNT_RECOVERY_WAIT),
            reuses_deleted_ids: setup.reuses_deleted_ids,
            join: setup.join,
            events: EventOptions {
                retention: setup.event_retention,
                locks: true,
                webhooks: self.webhooks.lock().clone(),
            },
            archive: self.archive.lock().clone(),
            admission: setup.admission,
            map: setup.configured_map(self.index),
            keks: setup.keks(self.index, self.misconfigured.load(Ordering::Relaxed)),
            listen_gateway: format!("0.0.0.0:{GATEWAY_PORT}"),
            listen_node: format!("0.0.0.0:{NODE_PORT}"),
            raft: setup.raft_settings.raft(),
            failpoints: FailpointMode::Injected(self.kill_switch.clone()),
            limits: kindred_node::Limits::default(),
            plaintext: Some(kindred_node::Plaintext { gateway: setup.client_role }),
            operations: None,
            tokens: kindred_node::TokenOptions::default(),
            build: self.build(),
            cluster_id: None,
            direct_address: None,
            peer_cache: kindred_node::PeerCache::default(),
            critical: kindred_wire::tasks::CriticalTasks::default(),
        }
    }

    /// Creates the node's log writer. As in `kindred serve`, a failed sync ends the process.
    fn log_writer(&self, engine: Arc<SimEngine>) -> LogWriter {
        let kill_switch = self.kill_switch.clone();
        let on_failure = Box::new(move |error: StoreError| kill_switch.die(ExitCause::Storage(error.to_string())));
        let max_ms = self.sync_ms_max.clone();
        let rng = self.rng.clone();
        let sync_delay = move || match max_ms.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            max_ms => Duration::from_millis(rng.lock().random_range(0..=max_ms)),
        };
        LogWriter::run_paced_task(engine, Some(on_failure), Arc::new(sync_delay))
    }
}
