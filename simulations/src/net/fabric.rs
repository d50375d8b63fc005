//! The message-level network: hosts, open streams and packets in flight.
//!
//! A call is a stream with two endpoints. Its packets are the request head with the part of the body that is ready, the
//! response head likewise, each further protobuf message, and the trailers. There is no HTTP/2. Between nodes, single
//! messages can be lost, duplicated and reordered, and the peer protocol must cope. Any other stream breaks when it
//! loses a message, as a connection would.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use http::HeaderMap;
use kindred_wire::calls::DirectServer;
use kindred_wire::methods::{self, METHODS};
use parking_lot::Mutex;
use rand::{RngExt as _, rngs::StdRng};
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::AbortHandle;

use crate::clock;
use crate::faults::Fault;
use crate::net::digest::TrafficDigest;
use crate::net::request_faults::RequestFault;
use crate::net::rules::{Host, LATENCY_US, NetworkFaults};

/// Range of µs after which an endpoint notices a broken stream: soon through a reset, or late through a keepalive.
const RESET_DELAY_US: (u64, u64) = (50_000, 2_000_000);
const KEEPALIVE_DELAY_US: (u64, u64) = (2_000_000, 30_000_000);

pub struct Packet {
    pub(super) to: Host,
    pub(super) stream: u64,
    pub(super) to_server: bool,
    pub(super) kind: Kind,
}

/// The payload of a packet. Between nodes, each `Data` is one complete message.
pub(super) enum Kind {
    Open { port: u16, head: Box<http::request::Parts>, body: Vec<Bytes>, ended: bool },
    Head { head: Box<http::response::Parts>, body: Vec<Bytes>, end: Option<Option<HeaderMap>> },
    Data(Bytes),
    End(Option<HeaderMap>),
    Reset,
}

pub(super) enum Item {
    Head(Box<http::response::Parts>),
    Data(Bytes),
    End(Option<HeaderMap>),
    Broken,
}

pub(super) struct End {
    pub(super) sender: UnboundedSender<Item>,
    /// The handler task, on the server side only.
    pub(super) task: Option<AbortHandle>,
}

struct Stream {
    client: Host,
    server: Host,
    between_nodes: bool,
    /// Whether this is a gateway's revocation feed.
    is_feed: bool,
    is_mutation: bool,
    /// The index in [`METHODS`], until the server has sent a message.
    unanswered: Option<usize>,
    /// Whether the stream is broken. A broken stream delivers only resets.
    dead: bool,
    /// Arrival time of the latest packet in each direction, µs.
    last_due_us: [u64; 2],
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Up,
    /// The process is down, and the machine refuses connections.
    Refusing,
    /// The machine is down and drops packets.
    Unreachable,
}

struct Machine {
    name: String,
    group: usize,
    state: State,
    /// Whether outgoing packets are dropped because the process is being killed.
    muted: bool,
    listeners: BTreeMap<u16, DirectServer>,
    endpoints: BTreeMap<(u64, bool), End>,
    /// Number of upcoming replies to clients to drop.
    replies_to_drop: u32,
}

struct Core {
    machines: Vec<Machine>,
    names: BTreeMap<String, Host>,
    streams: BTreeMap<u64, Stream>,
    in_flight: BTreeMap<(u64, u64), Packet>,
    inboxes: Vec<VecDeque<Packet>>,
    last_id: u64,
    /// By index in [`METHODS`], how many calls have returned a message.
    answered: Vec<u64>,
    rules: NetworkFaults,
    rng: StdRng,
}

/// The network of one world. It runs on one thread; the lock exists because production code requires `Send`.
pub struct Fabric {
    core: Mutex<Core>,
    traffic: Arc<TrafficDigest>,
}

impl Fabric {
    /// Creates an empty network. The first `nodes` hosts added are cluster nodes.
    pub fn new(rng: StdRng, nodes: usize, traffic: Arc<TrafficDigest>) -> Arc<Self> {
        let core = Core {
            machines: Vec::new(),
            names: BTreeMap::new(),
            streams: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            inboxes: Vec::new(),
            last_id: 0,
            answered: vec![0; METHODS.len()],
            rules: NetworkFaults { nodes, ..NetworkFaults::default() },
            rng,
        };
        Arc::new(Self { core: Mutex::new(core), traffic })
    }

    /// Adds a host whose tasks run in the runtime of `group`.
    pub fn add(&self, name: &str, group: usize) -> Host {
        let mut core = self.core.lock();
        let host = core.machines.len();
        core.names.insert(name.to_owned(), host);
        core.machines.push(Machine {
            name: name.to_owned(),
            group,
            state: State::Up,
            muted: false,
            listeners: BTreeMap::new(),
            endpoints: BTreeMap::new(),
            replies_to_drop: 0,
        });
        if core.inboxes.len() <= group {
            core.inboxes.resize_with(group + 1, VecDeque::new);
        }
        host
    }

    pub fn host(&self, name: &str) -> Option<Host> {
        self.core.lock().names.get(name).copied()
    }

    pub fn host_count(&self) -> usize {
        self.core.lock().machines.len()
    }

    pub fn rules<T>(&self, change: impl FnOnce(&mut NetworkFaults) -> T) -> T {
        change(&mut self.core.lock().rules)
    }

    /// Drops everything that the host sends from now on, for a process that has crashed but whose tasks still run.
    pub fn mute(&self, host: Host) {
        self.core.lock().machines[host].muted = true;
    }

    /// Stops the host's process. With `silent`, the machine is down too, so peers get no prompt reset.
    pub fn down(&self, host: Host, silent: bool) {
        let mut core = self.core.lock();
        let machine = &mut core.machines[host];
        machine.muted = true;
        machine.state = if silent { State::Unreachable } else { State::Refusing };
        let listeners = std::mem::take(&mut machine.listeners);
        let ends = std::mem::take(&mut machine.endpoints);
        let group = machine.group;
        core.inboxes[group].clear();
        for stream in core.streams_of(host) {
            core.break_stream(stream, silent);
        }
        drop(core);
        drop((listeners, ends));
    }

    pub fn up(&self, host: Host) {
        let machine = &mut self.core.lock().machines[host];
        (machine.state, machine.muted, machine.replies_to_drop) = (State::Up, false, 0);
    }

    /// Breaks all of the host's connections. With `half_open`, both ends notice late. Returns whether there were any.
    pub fn break_streams(&self, host: Host, half_open: bool) -> bool {
        let mut core = self.core.lock();
        let streams = core.streams_of(host);
        streams.iter().for_each(|stream| core.break_stream(*stream, half_open));
        !streams.is_empty()
    }

    /// Closes all of the host's connections, which its peers notice after the usual latency.
    pub fn close_streams(&self, host: Host) {
        let mut core = self.core.lock();
        core.streams_of(host).into_iter().for_each(|stream| core.close_stream(stream));
    }

    /// Drops the host's next successful replies to client mutations.
    pub fn drop_replies(&self, host: Host, count: u32) {
        self.core.lock().machines[host].replies_to_drop += count;
    }

    /// Also drops the requests that are held back.
    pub fn stop_dropping_replies(&self) {
        let mut core = self.core.lock();
        core.machines.iter_mut().for_each(|machine| machine.replies_to_drop = 0);
        core.rules.healings += 1;
    }

    /// How often each RPC has returned a message.
    pub fn rpcs(&self) -> BTreeMap<String, u64> {
        let answered = self.core.lock().answered.clone();
        let all = METHODS.iter().map(|method| method.name().to_owned()).zip(answered);
        all.filter(|(_, calls)| *calls > 0).collect()
    }

    pub(super) fn draw_request_fault(&self) -> Option<RequestFault> {
        let Core { rules, rng, .. } = &mut *self.core.lock();
        rules.draw_request_fault(rng)
    }

    pub(super) fn listen(&self, host: Host, port: u16, service: DirectServer) {
        self.core.lock().machines[host].listeners.insert(port, service);
    }

    pub(super) fn unlisten(&self, host: Host, port: u16) {
        let removed = self.core.lock().machines[host].listeners.remove(&port);
        drop(removed);
    }

    pub(super) fn service(&self, host: Host, port: u16) -> Option<DirectServer> {
        self.core.lock().machines[host].listeners.get(&port).cloned()
    }

    pub(super) fn open(&self, client: Host, server: Host, path: &str, sender: UnboundedSender<Item>) -> u64 {
        let mut core = self.core.lock();
        core.last_id += 1;
        let id = core.last_id;
        let stream = Stream {
            client,
            server,
            between_nodes: path.starts_with("/kindred.raft."),
            is_feed: path == "/kindred.edge.v1.Revocations/Watch",
            is_mutation: is_mutation(path),
            unanswered: methods::position(path),
            dead: false,
            last_due_us: [0; 2],
        };
        core.streams.insert(id, stream);
        core.machines[client].endpoints.insert((id, false), End { sender, task: None });
        id
    }

    pub(super) fn serve(&self, host: Host, stream: u64, end: End) {
        self.core.lock().machines[host].endpoints.insert((stream, true), end);
    }

    pub(super) fn close(&self, host: Host, stream: u64, is_server: bool) {
        let mut core = self.core.lock();
        let removed = core.machines[host].endpoints.remove(&(stream, is_server));
        core.remove_if_closed(stream);
        drop(core);
        drop(removed);
    }

    pub(super) fn send(&self, stream: u64, to_server: bool, kind: Kind) {
        let at_us = clock::now_us();
        let mut core = self.core.lock();
        let Some(Stream { client, server, between_nodes, is_feed, is_mutation, dead, .. }) = core.streams.get(&stream)
        else {
            return;
        };
        let (from, to) = if to_server { (*client, *server) } else { (*server, *client) };
        let between_nodes = *between_nodes;
        let is_mutation = *is_mutation;
        let dead = *dead;
        let is_feed_event = *is_feed && !to_server && matches!(kind, Kind::Data(_));
        if dead || core.machines[from].muted {
            return;
        }
        record(&self.traffic, at_us, from, to, &kind);
        let has_message =
            matches!(&kind, Kind::Data(_)) || matches!(&kind, Kind::Head { body, .. } if !body.is_empty());
        if has_message
            && !to_server
            && let Some(method) = core.streams.get_mut(&stream).and_then(|stream| stream.unanswered.take())
        {
            core.answered[method] += 1;
        }
        if core.rules.conditions.closing.contains(&(from, to)) {
            return core.close_stream(stream);
        }
        if !to_server && is_mutation && core.machines[from].replies_to_drop > 0 && is_success_head(&kind) {
            core.machines[from].replies_to_drop -= 1;
            core.rules.counts.add(Fault::ReplyLost);
            return core.break_stream(stream, true);
        }
        let is_peer_message = between_nodes && matches!(kind, Kind::Data(_));
        let Core { rules, rng, .. } = &mut *core;
        let delivery = rules.draw_delivery(rng, from, to, is_peer_message);
        let delivery = if is_feed_event { rules.apply_feed_faults(rng, delivery) } else { delivery };
        let Some(after_us) = delivery.after_us else {
            // Between nodes only this message is lost, unless it ends the stream.
            if !between_nodes || matches!(kind, Kind::Reset | Kind::End(_)) {
                core.break_stream(stream, matches!(kind, Kind::Reset | Kind::End(_)));
            }
            return;
        };
        if let (Some(again_us), Kind::Data(data)) = (delivery.duplicate_after_us, &kind) {
            let duplicate = Packet { to, stream, to_server, kind: Kind::Data(data.clone()) };
            core.schedule(at_us + again_us, duplicate);
        }
        let mut due_us = at_us + after_us;
        if let Some(stream) = core.streams.get_mut(&stream)
            && !delivery.is_reordered
        {
            let last = &mut stream.last_due_us[usize::from(to_server)];
            due_us = due_us.max(*last);
            *last = due_us;
        }
        core.schedule(due_us, Packet { to, stream, to_server, kind });
    }

    /// Moves packets that are due into their groups' inboxes. Returns true if the network is idle: the inboxes are
    /// empty and only resets are in flight.
    pub(super) fn dispatch_due(&self, now_us: u64) -> bool {
        let mut core = self.core.lock();
        core.arrive(now_us);
        let awaited = |packet: &Packet| !matches!(packet.kind, Kind::Reset);
        !core.in_flight.values().any(awaited) && core.inboxes.iter().all(VecDeque::is_empty)
    }

    pub(super) fn take_packets(&self, group: usize) -> VecDeque<Packet> {
        std::mem::take(&mut self.core.lock().inboxes[group])
    }

    /// Applies `with` to the packet's destination endpoint, and removes the endpoint if this is its last packet.
    pub(super) fn with_endpoint<T>(&self, packet: &Packet, with: impl FnOnce(&End) -> T) -> Option<T> {
        let key = (packet.stream, packet.to_server);
        let mut core = self.core.lock();
        let machine = &mut core.machines[packet.to];
        let is_last = matches!(packet.kind, Kind::Reset)
            || (!packet.to_server && matches!(packet.kind, Kind::End(_) | Kind::Head { end: Some(_), .. }));
        let result = machine.endpoints.get(&key).map(with);
        let removed = if is_last { machine.endpoints.remove(&key) } else { None };
        if removed.is_some() {
            core.remove_if_closed(packet.stream);
        }
        drop(core);
        drop(removed);
        result
    }

    pub(super) fn is_open(&self, host: Host, stream: u64) -> bool {
        self.core.lock().machines[host].endpoints.contains_key(&(stream, false))
    }

    pub(super) fn name(&self, host: Host) -> String {
        self.core.lock().machines[host].name.clone()
    }
}

impl Core {
    fn arrive(&mut self, now_us: u64) {
        while let Some(entry) = self.in_flight.first_entry() {
            if entry.key().0 > now_us {
                return;
            }
            let packet = entry.remove();
            // A broken connection loses its packets in flight.
            let dead = self.streams.get(&packet.stream).is_some_and(|stream| stream.dead);
            if dead && !matches!(packet.kind, Kind::Reset) {
                continue;
            }
            let Machine { state, group, .. } = &self.machines[packet.to];
            match (*state, *group) {
                (State::Up, group) => self.inboxes[group].push_back(packet),
                // The process is down, so the machine refuses the connection at once.
                (State::Refusing, _) if matches!(packet.kind, Kind::Open { .. }) => {
                    if let Some(stream) = self.streams.get_mut(&packet.stream) {
                        stream.dead = true;
                        let refusal = Packet { to: stream.client, to_server: false, kind: Kind::Reset, ..packet };
                        self.schedule(now_us + RESET_DELAY_US.0, refusal);
                    }
                }
                (State::Refusing, _) if !matches!(packet.kind, Kind::Reset) => self.break_stream(packet.stream, false),
                _ => {}
            }
        }
    }

    fn schedule(&mut self, due_us: u64, packet: Packet) {
        self.last_id += 1;
        self.in_flight.insert((due_us, self.last_id), packet);
    }

    fn streams_of(&self, host: Host) -> Vec<u64> {
        let open = self.streams.iter().filter(|(_, stream)| stream.client == host || stream.server == host);
        open.map(|(id, _)| *id).collect()
    }

    /// Stops delivery on the stream and schedules a reset for both ends. `late` forces the keepalive delay.
    fn break_stream(&mut self, stream: u64, late: bool) {
        let Some(found) = self.streams.get_mut(&stream) else { return };
        if std::mem::replace(&mut found.dead, true) {
            return;
        }
        let client = found.client;
        let server = found.server;
        let late = late || self.rng.random_bool(0.3);
        for (to, to_server) in [(client, false), (server, true)] {
            let (min, max) = if late { KEEPALIVE_DELAY_US } else { RESET_DELAY_US };
            let due_us = clock::now_us() + self.rng.random_range(min..=max);
            self.schedule(due_us, Packet { to, stream, to_server, kind: Kind::Reset });
        }
    }

    /// Like [`Self::break_stream`], but both ends notice after the usual latency, unless a partition is between them.
    fn close_stream(&mut self, stream: u64) {
        let Some(found) = self.streams.get_mut(&stream).filter(|found| !found.dead) else { return };
        let client = found.client;
        let server = found.server;
        if self.rules.is_blocked(client, server) || self.rules.is_blocked(server, client) {
            return self.break_stream(stream, true);
        }
        found.dead = true;
        for (to, to_server) in [(client, false), (server, true)] {
            let due_us = clock::now_us() + self.rng.random_range(LATENCY_US.0..=LATENCY_US.1);
            self.schedule(due_us, Packet { to, stream, to_server, kind: Kind::Reset });
        }
    }

    /// Removes the stream if both endpoints are closed.
    fn remove_if_closed(&mut self, stream: u64) {
        let Some(Stream { client, server, .. }) = self.streams.get(&stream) else { return };
        let has = |host: &Host, is_server| self.machines[*host].endpoints.contains_key(&(stream, is_server));
        // The request may still be in flight, in which case the server has no endpoint yet.
        if !has(client, false) && !has(server, true) {
            self.streams.remove(&stream);
        }
    }
}

/// Whether `path` is a client call that changes state.
pub(super) fn is_mutation(path: &str) -> bool {
    let method = path.rsplit('/').next().unwrap_or_default();
    let reads = ["Get", "List", "Validate", "Why", "Watch", "Multiplex", "Relay", "Reconcile", "Export", "Check"];
    !path.starts_with("/kindred.raft.") && !reads.iter().any(|read| method.starts_with(read))
}

/// Whether this is the head of a successful response. An error response has its status in the head.
fn is_success_head(kind: &Kind) -> bool {
    matches!(kind, Kind::Head { head, .. } if !head.headers.contains_key("grpc-status"))
}

fn record(traffic: &TrafficDigest, at_us: u64, from: Host, to: Host, kind: &Kind) {
    let from = from as u64;
    let to = to as u64;
    match kind {
        Kind::Open { head, body, .. } => {
            let path = head.uri.path().as_bytes();
            traffic.record(at_us, from, to, [path].into_iter().chain(body.iter().map(|part| &part[..])));
        }
        Kind::Head { head, body, .. } => {
            traffic.record(
                at_us,
                from,
                to,
                [head.status.as_str().as_bytes()].into_iter().chain(body.iter().map(|part| &part[..])),
            );
        }
        Kind::Data(data) => traffic.record(at_us, from, to, [&data[..]]),
        Kind::End(_) => traffic.record(at_us, from, to, [&b"end"[..]]),
        Kind::Reset => traffic.record(at_us, from, to, [&b"reset"[..]]),
    }
}
