//! A common interface to the two simulated networks, and the translation of active faults into network conditions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kindred_wire::net::Net;

use crate::faults::{Fault, FaultCounts};
use crate::net::calls::MessageNet;
use crate::net::digest::TrafficDigest;
use crate::net::fabric::Fabric;
use crate::net::lockstep::Lockstep;
use crate::net::rules::NetworkConditions;
use crate::net::tonic::{LATENCY, SimNet, Streams};
use crate::world::node::{NetworkHandle, SimNode};
use crate::world::setup::{GATEWAY_PORT, NETWORK_RNG_STREAM, Network, Setup};
use crate::{SimError, clock};

/// Faults that TCP or a turmoil host cannot reproduce.
pub const UNSUPPORTED_OVER_TONIC: [Fault; 7] = [
    Fault::MessageDuplicate,
    Fault::MessageReorder,
    Fault::RequestDelay,
    Fault::RequestReplay,
    Fault::FeedReplay,
    Fault::FeedReorder,
    Fault::Pause,
];

pub(super) enum SimNetwork {
    Tonic(Box<Tonic>),
    Messages(Messages),
}

pub(super) struct Tonic {
    sim: turmoil::Sim<'static>,
    streams: Arc<Streams>,
    nodes: Vec<String>,
    clients: Vec<String>,
    started: BTreeSet<String>,
    blocked: BTreeSet<(String, String)>,
}

pub(super) struct Messages {
    fabric: Arc<Fabric>,
    lockstep: Lockstep,
    nodes: usize,
    starts: BTreeMap<usize, u64>,
}

impl SimNetwork {
    pub(super) fn new(setup: &Setup, traffic: &Arc<TrafficDigest>) -> Self {
        match setup.network {
            Network::Tonic => {
                clock::follow_turmoil();
                Self::Tonic(Box::new(Tonic {
                    sim: sim(setup.seed),
                    streams: Streams::new(traffic.clone()),
                    nodes: Vec::new(),
                    clients: Vec::new(),
                    started: BTreeSet::new(),
                    blocked: BTreeSet::new(),
                }))
            }
            Network::Messages => {
                let fabric = Fabric::new(clock::rng(setup.seed, NETWORK_RNG_STREAM), setup.nodes, traffic.clone());
                let lockstep = Lockstep::new(fabric.clone());
                Self::Messages(Messages { fabric, lockstep, nodes: setup.nodes, starts: BTreeMap::new() })
            }
        }
    }

    pub(super) fn elapsed(&self) -> Duration {
        match self {
            Self::Tonic(tonic) => tonic.sim.elapsed(),
            Self::Messages(messages) => messages.lockstep.now(),
        }
    }

    /// Adds a node's host to the network. Call this for every node, in order, before adding any client.
    pub(super) fn add_node(&mut self, name: &str) -> (NetworkHandle, Arc<dyn Net>) {
        match self {
            Self::Tonic(tonic) => {
                tonic.nodes.push(name.to_owned());
                let net = SimNet::new(name, GATEWAY_PORT, tonic.streams.clone());
                (NetworkHandle::Tonic(tonic.streams.clone(), name.to_owned()), Arc::new(net))
            }
            Self::Messages(messages) => {
                let host = messages.fabric.add(name, messages.fabric.host_count());
                let net = MessageNet::new(messages.fabric.clone(), host);
                (NetworkHandle::Messages(messages.fabric.clone(), host), Arc::new(net))
            }
        }
    }

    /// Starts the node's process. Returns true for a restart.
    pub(super) fn start(&mut self, sim_node: &Arc<SimNode>, setup: &Setup) -> Result<bool, SimError> {
        match self {
            Self::Tonic(tonic) => {
                tonic.streams.set_muted(&sim_node.name, false);
                tonic.streams.set_refusing(&sim_node.name, false);
                if !tonic.started.insert(sim_node.name.clone()) {
                    tonic.sim.bounce(sim_node.name.as_str());
                    return Ok(true);
                }
                let sim_node = sim_node.clone();
                let setup = setup.clone();
                tonic.sim.host(sim_node.name.clone(), move || {
                    let sim_node = sim_node.clone();
                    let setup = setup.clone();
                    async move {
                        sim_node.run(setup).await;
                        Ok(())
                    }
                });
                Ok(false)
            }
            Self::Messages(messages) => {
                let starts = messages.starts.entry(sim_node.index).or_default();
                *starts += 1;
                let seed = setup.seed ^ ((sim_node.index as u64) << 32) ^ (*starts << 48);
                messages.fabric.up(sim_node.index);
                messages.lockstep.start(sim_node.index, seed, sim_node.clone().run(setup.clone()))?;
                Ok(*starts > 1)
            }
        }
    }

    /// Stops the node's process. `silent` means that its machine is down too, so peers get no reset.
    pub(super) fn stop(&mut self, sim_node: &Arc<SimNode>, silent: bool) {
        match self {
            Self::Tonic(tonic) => {
                if tonic.started.contains(&sim_node.name) && tonic.sim.is_host_running(sim_node.name.as_str()) {
                    tonic.sim.crash(sim_node.name.as_str());
                }
            }
            Self::Messages(messages) => {
                messages.fabric.down(sim_node.index, silent);
                messages.lockstep.stop(sim_node.index);
            }
        }
    }

    /// Pauses or resumes the node's process. Returns false if the network does not support pausing.
    pub(super) fn pause(&mut self, sim_node: &SimNode, paused: bool) -> bool {
        match self {
            Self::Tonic(_) => false,
            Self::Messages(messages) => {
                messages.lockstep.pause(sim_node.index, paused);
                true
            }
        }
    }

    pub(super) fn client(&mut self, name: &str, setup: &Setup, future: impl Future<Output = ()> + 'static) {
        match self {
            Self::Tonic(tonic) => {
                tonic.clients.push(name.to_owned());
                tonic.sim.client(name, async move {
                    future.await;
                    Ok(())
                });
            }
            Self::Messages(messages) => {
                messages.client_host(name);
                let group = messages.nodes;
                if messages.lockstep.is_running(group) {
                    messages.lockstep.spawn(group, future);
                } else {
                    // This fails only if a runtime cannot be allocated. The client then never finishes, and the run
                    // times out.
                    let _ = messages.lockstep.start(group, !setup.seed, future);
                }
            }
        }
    }

    pub(super) fn net(&mut self, client: &str) -> Arc<dyn Net> {
        match self {
            Self::Tonic(tonic) => Arc::new(SimNet::new(client, GATEWAY_PORT, tonic.streams.clone())),
            Self::Messages(messages) => {
                let host = messages.client_host(client);
                Arc::new(MessageNet::new(messages.fabric.clone(), host))
            }
        }
    }

    pub(super) fn step(&mut self) -> Result<(), SimError> {
        match self {
            // The world tracks client completion itself.
            Self::Tonic(tonic) => {
                clock::follow_turmoil();
                let stepped = tonic.sim.step();
                // Faults are injected between steps, where turmoil's clock is unavailable.
                clock::set_time(tonic.sim.elapsed());
                stepped.map(|_| ())
            }
            Self::Messages(messages) => {
                messages.lockstep.step();
                Ok(())
            }
        }
    }

    pub(super) fn fault_counts(&self) -> FaultCounts {
        match self {
            Self::Tonic(tonic) => {
                let mut counts = FaultCounts::default();
                let dropped = tonic.nodes.iter().map(|name| u64::from(tonic.streams.replies_dropped(name))).sum();
                counts.add_many(Fault::ReplyLost, dropped);
                counts
            }
            Self::Messages(messages) => messages.fabric.rules(|rules| rules.counts.clone()),
        }
    }

    pub(super) fn supports(&self, fault: Fault) -> bool {
        matches!(self, Self::Messages(_)) || !UNSUPPORTED_OVER_TONIC.contains(&fault)
    }

    /// Resets the node's connections or, with `dead`, makes them half-open. Returns whether it had any.
    pub(super) fn break_connections(&mut self, sim_node: &SimNode, dead: bool) -> bool {
        match self {
            Self::Tonic(tonic) => tonic.streams.break_streams(&sim_node.name, dead),
            Self::Messages(messages) => messages.fabric.break_streams(sim_node.index, dead),
        }
    }

    /// Closes the connections of a process that is about to be stopped, and refuses new ones until it starts again.
    pub(super) fn close_connections(&mut self, sim_node: &SimNode) {
        match self {
            // turmoil closes the sockets of every stopped host.
            Self::Tonic(tonic) => tonic.streams.set_refusing(&sim_node.name, true),
            Self::Messages(messages) => messages.fabric.close_streams(sim_node.index),
        }
    }

    pub(super) fn drop_replies(&mut self, sim_node: &SimNode, count: u32) {
        match self {
            Self::Tonic(tonic) => tonic.streams.drop_replies(&sim_node.name, count),
            Self::Messages(messages) => messages.fabric.drop_replies(sim_node.index, count),
        }
    }

    pub(super) fn stop_dropping_replies(&mut self) {
        match self {
            Self::Tonic(tonic) => tonic.streams.stop_dropping_replies(),
            Self::Messages(messages) => messages.fabric.stop_dropping_replies(),
        }
    }

    /// How often each RPC has returned a message. The tonic network does not count them.
    pub(super) fn rpcs(&self) -> BTreeMap<String, u64> {
        match self {
            Self::Tonic(_) => BTreeMap::new(),
            Self::Messages(messages) => messages.fabric.rpcs(),
        }
    }

    pub(super) fn set_conditions(&mut self, conditions: NetworkConditions) {
        match self {
            Self::Tonic(tonic) => tonic.set_conditions(&conditions),
            Self::Messages(messages) => messages.fabric.rules(|rules| rules.conditions = conditions),
        }
    }
}

impl Messages {
    fn client_host(&mut self, name: &str) -> usize {
        self.fabric.host(name).unwrap_or_else(|| self.fabric.add(name, self.nodes))
    }
}

impl Tonic {
    fn set_conditions(&mut self, conditions: &NetworkConditions) {
        // turmoil's TCP does not retransmit, so a lost segment hangs the connection.
        self.sim.set_fail_rate(f64::from(conditions.loss) / 1_000.0);
        let extra = Duration::from_micros(if conditions.delay.0 > 0 { conditions.delay.1 } else { 0 });
        self.sim.set_max_message_latency(LATENCY.1 + extra);
        for (node, name) in self.nodes.iter().enumerate() {
            let peers = conditions.closing.iter().filter(|(from, _)| *from == node);
            self.streams.set_closing(name, peers.filter_map(|(_, to)| self.nodes.get(*to).cloned()).collect());
        }
        let mut blocked = BTreeSet::new();
        for (from, to) in &conditions.blocked {
            if let (Some(from), Some(to)) = (self.nodes.get(*from), self.nodes.get(*to)) {
                blocked.insert((from.clone(), to.clone()));
            }
        }
        for (node, is_inbound) in &conditions.cut_off {
            for client in &self.clients {
                let Some(node) = self.nodes.get(*node) else { continue };
                let pair = if *is_inbound { (client, node) } else { (node, client) };
                blocked.insert((pair.0.clone(), pair.1.clone()));
            }
        }
        // turmoil knows only hosts that have started.
        let known = |name: &String| self.started.contains(name) || self.clients.contains(name);
        blocked.retain(|(from, to)| known(from) && known(to));
        for (from, to) in blocked.difference(&self.blocked) {
            self.sim.partition_oneway(from.as_str(), to.as_str());
        }
        for (from, to) in self.blocked.difference(&blocked) {
            self.sim.repair_oneway(from.as_str(), to.as_str());
        }
        self.blocked = blocked;
    }
}

/// Builds the turmoil simulation for the tonic network. The world enforces the time limit.
fn sim(seed: u64) -> turmoil::Sim<'static> {
    turmoil::Builder::new()
        .rng_seed(seed)
        .epoch(std::time::UNIX_EPOCH + Duration::from_millis(clock::EPOCH_MS))
        .simulation_duration(Duration::from_secs(24 * 60 * 60))
        .tick_duration(LATENCY.0)
        .min_message_latency(LATENCY.0)
        .max_message_latency(LATENCY.1)
        .tcp_capacity(65_536)
        .enable_random_order()
        .build()
}
