//! Registers this node and tracks peer addresses, from the configuration and the directory shard's node registry. Every
//! node replicates that shard, so every node learns of a new one and connects to it.
//!
//! ```text
//!   new node ─ ANNOUNCE ─► any node ─ Registry(Announce) ─► directory shard ─► every node's peer pool
//!            ◄─ addresses ┘
//! ```
//!
//! A node whose replica of the directory shard is stale or missing polls the leader instead. Otherwise it would not
//! learn that it, or a member of a shard that it leads, is being decommissioned.
//!
//! **Invariant:** a name belongs to one data directory at a time. No other can take the name while that one responds,
//! and one that has lost the name never gets it back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kindred_core::command::{Answer, Command, Query};
use kindred_core::id::RegionIndex;
use kindred_core::limits::{ADDRESS_BYTES_MAX, NODES_MAX};
use kindred_core::registry::{Node, NodeState, Registry, RegistryStep, Site};
use kindred_core::state::{Key, Record, View as _};
use kindred_store::codec::{decode_observed, encode_query};
use kindred_wire::shards::Shards as _;
use tokio::time::{sleep, timeout};

use crate::codec::{Compact, Malformed};
use crate::duties::{by_cluster, propose, submission};
use crate::frames::{Failed, Failure, Frame, Kind};
use crate::host::Replicas;
use crate::link::{CallError, Link, refusal};
use crate::replica::Replica;

const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Covers a probe of the name's previous owner and a forwarded write to the directory shard.
const ANNOUNCE_WITHIN: Duration = Duration::from_secs(6);
/// The part of that time allowed for the write, so that the receiver can respond even without a leader.
const REGISTER_WITHIN: Duration = Duration::from_secs(3);
const ASK_WITHIN: Duration = Duration::from_secs(2);
/// Time for an announcement to appear in the local registry.
const ANNOUNCED_FOR: Duration = Duration::from_secs(2);

/// Encoded as name, id (8), address, region (2), zone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Announced(pub(crate) String, pub(crate) Node);

impl Compact for Announced {
    fn put(&self, out: &mut BytesMut) {
        let Self(name, Node { id, address, site }) = self;
        name.put(out);
        id.put(out);
        address.put(out);
        site.region.0.put(out);
        site.zone.put(out);
    }
    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let (name, id, address) = (String::take(input)?, u64::take(input)?, String::take(input)?);
        let site = Site { region: RegionIndex(u16::take(input)?), zone: String::take(input)? };
        Ok(Self(name, Node { id, address, site }))
    }
}

/// Addresses by node name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Book(pub(crate) BTreeMap<String, String>);

impl Compact for Book {
    fn put(&self, out: &mut BytesMut) {
        u16::try_from(self.0.len()).unwrap_or(u16::MAX).put(out);
        for (name, address) in self.0.iter().take(usize::from(u16::MAX)) {
            name.put(out);
            address.put(out);
        }
    }
    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        (0..u16::take(input)?)
            .map(|_| Ok((String::take(input)?, String::take(input)?)))
            .collect::<Result<_, _>>()
            .map(Self)
    }
}

/// Follows the registry and keeps this node's entry up to date.
pub(crate) async fn follow(replicas: Arc<Replicas>) {
    loop {
        if replicas.cluster().is_some() {
            if learn(&replicas) || ask(&replicas).await {
                look_at_itself(&replicas);
            }
            tell_the_new(&replicas).await;
        }
        let is_announced = replicas.cluster().is_some() && !is_true(&replicas) && announce(&replicas).await;
        sleep(if is_announced { ANNOUNCED_FOR } else { LOOK_EVERY }).await;
    }
}

/// Loads the registry from the local replica. Returns false if it is missing or may be stale.
pub(crate) fn learn(replicas: &Replicas) -> bool {
    let directory = replicas.map().directory.first().and_then(|shard| replicas.replica(*shard));
    let Some(directory) = directory else { return false };
    let read = directory.state.read(|view, _| view.get(&Key::Registry));
    let Some(Some(Record::Registry(registry))) = directory.noted(read) else { return false };
    take(replicas, registry);
    directory.is_in_touch()
}

/// Asks all peers for the registry; only the leader returns it. Returns false if none does.
async fn ask(replicas: &Replicas) -> bool {
    let Some(shard) = replicas.map().directory.first().copied() else { return false };
    let frame = || Frame::request(shard.0, 0, Kind::Query, encode_query(&Query::Registry));
    let links = replicas.links.all();
    let answers = futures::future::join_all(links.iter().map(|link| link.call(frame(), ASK_WITHIN))).await;
    let mut is_told = false;
    for observed in answers.into_iter().flatten().filter_map(|answer| decode_observed(&answer).ok()) {
        if let Answer::Registry(registry) = observed.answer {
            take(replicas, registry);
            is_told = true;
        }
    }
    is_told
}

/// The registry overrides a peer's rejection, which may be based on older information.
fn look_at_itself(replicas: &Replicas) {
    let (registry, identity) = (replicas.registry(), replicas.identity());
    let barred = registry.barred(&identity.name, identity.node_id);
    // While the registry lists another owner of this name, only peers know whether that process is alive.
    if barred.is_some() || !registry.is_anothers(&identity.name, identity.node_id) {
        identity.is_told(barred.map(|barred| barred.to_string()));
    }
}

/// Sends this node's address to peers whose node id differs from the registered one. Such a peer has lost its data, and
/// its configuration may list no running node.
async fn tell_the_new(replicas: &Replicas) {
    let registry = replicas.registry();
    let is_new = |link: &Arc<Link>| {
        let known = registry.nodes.get(link.name());
        known.zip(link.peer()).is_some_and(|(known, peer)| known.node.id != peer.node_id)
    };
    let new: Vec<_> = replicas.links.all().into_iter().filter(is_new).collect();
    let payload = Announced(replicas.identity().name.clone(), replicas.node()).encode();
    let told = new.iter().map(|link| link.call(Frame::to_node(Kind::Announce, payload.clone()), ASK_WITHIN));
    futures::future::join_all(told).await;
}

/// Adopts a newer registry and updates the peer connections.
fn take(replicas: &Replicas, registry: Registry) {
    let mut kept = replicas.registry_mut();
    // A rebuilt replica starts with an older version.
    if registry.version <= kept.version {
        return;
    }
    for (name, known) in &registry.nodes {
        if known.state == NodeState::Gone {
            replicas.links.forget(name);
        } else {
            replicas.links.know(name, &addresses(replicas, name, &known.node.address));
        }
    }
    *kept = Arc::new(registry);
}

/// The advertised address, then the configured one.
fn addresses(replicas: &Replicas, name: &str, told: &str) -> Vec<String> {
    let configured = replicas.book.get(name).filter(|configured| *configured != told);
    std::iter::once(told.to_owned()).chain(configured.cloned()).collect()
}

/// Whether there is nothing to announce.
fn is_true(replicas: &Replicas) -> bool {
    let (registry, name) = (replicas.registry(), &replicas.identity().name);
    registry.barred(name, replicas.identity().node_id).is_some()
        || registry.nodes.get(name).is_some_and(|known| known.node == replicas.node())
}

async fn announce(replicas: &Arc<Replicas>) -> bool {
    let announced = Announced(replicas.identity().name.clone(), replicas.node());
    // Register directly if the directory shard's leader is known.
    let directory = replicas.map().directory.first().and_then(|shard| replicas.replica(*shard));
    if directory.is_some_and(|directory| directory.leader().is_some())
        && replicas.register(announced.clone()).await.is_ok()
    {
        replicas.identity().is_told(None);
        return true;
    }
    let payload = announced.encode();
    for link in replicas.links.all() {
        let frame = Frame::to_node(Kind::Announce, payload.clone());
        let (answer, is_registered) = match link.call(frame, ANNOUNCE_WITHIN).await {
            Ok(answer) => (answer, true),
            Err(CallError::Failed(Failed { failure: Failure::Unavailable, detail })) => (detail, false),
            // Do not try other peers: they may just be unable to reach the name's owner.
            Err(CallError::Failed(Failed { failure: Failure::ShutOut, detail })) => {
                replicas.identity().is_told(Some(refusal(&detail)));
                return false;
            }
            Err(_) => continue,
        };
        let Ok(Book(book)) = Book::decode(answer) else { continue };
        for (name, address) in &book {
            replicas.links.know(name, &addresses(replicas, name, address));
        }
        if is_registered {
            replicas.identity().is_told(None);
            return true;
        }
    }
    false
}

impl Replicas {
    /// This node's registry entry.
    pub(crate) fn node(&self) -> Node {
        let site = Site { region: self.region(), zone: self.zone.clone() };
        Node { id: self.identity().node_id, address: self.address.clone(), site }
    }

    async fn register(&self, Announced(name, node): Announced) -> Result<(), Failed> {
        let directory = self.map().directory.first().copied().ok_or_else(|| Failed::from(Failure::NoReplica))?;
        let command = Command::Registry(RegistryStep::Announce { name, node });
        let committed = self.submit(directory, submission(by_cluster(command))).await;
        match committed.map_err(|_| Failed::from(Failure::Unavailable))?.reply {
            Ok(_) => Ok(()),
            Err(_) => Err(Failure::Refused.into()),
        }
    }

    /// Handles ANNOUNCE: registers the caller under its authenticated name. The address book is returned even if the
    /// directory shard has no leader, because its voters may all have moved and need to find each other.
    pub(crate) async fn serve_announce(&self, caller: &str, payload: Bytes) -> Result<Bytes, Failed> {
        let announced = Announced::decode(payload)?;
        let Node { address, site, .. } = &announced.1;
        let is_good =
            (1..=ADDRESS_BYTES_MAX).contains(&address.len()) && usize::from(site.region.0) < self.map().regions.len();
        if announced.0 != caller || !is_good {
            return Err(Failure::Refused.into());
        }
        if let Some(address) = self.has_name(caller, &announced.1).await {
            return Err(Failed::shut_out(&format!(
                "another process runs under this node's name, at {address}, with its own data directory; stop the \
                 unintended one and give it another name and an empty data directory"
            )));
        }
        if self.links.get(caller).is_some() || self.links.all().len() < NODES_MAX {
            self.links.know(caller, &addresses(self, caller, address));
        }
        let registered = timeout(REGISTER_WITHIN, self.register(announced)).await;
        match registered.unwrap_or_else(|_| Err(Failure::Unavailable.into())) {
            Ok(()) => Ok(self.addresses().encode()),
            Err(Failed { failure: Failure::Unavailable, .. }) => {
                Err(Failed { failure: Failure::Unavailable, detail: self.addresses().encode() })
            }
            Err(refused) => Err(refused),
        }
    }

    /// The address of another live process that owns `name`. If the name is not in the local registry yet, any process
    /// that responds under it counts as the owner.
    async fn has_name(&self, name: &str, asking: &Node) -> Option<String> {
        learn(self);
        let known = self.registry().nodes.get(name).map(|known| (known.node.id, known.node.address.clone()));
        let (registered, address) = known.unzip();
        let link = self.links.get(name).filter(|_| registered != Some(asking.id))?;
        let address = address.unwrap_or_else(|| link.address(0));
        let there = match link.peer() {
            None if address != asking.address => self.links.hail(&link, &address, ASK_WITHIN).await,
            connected => connected,
        }?;
        let has_it = there.node_id != asking.id && registered.is_none_or(|id| id == there.node_id);
        has_it.then_some(address)
    }

    /// The addresses of this node and its peers, excluding removed nodes.
    fn addresses(&self) -> Book {
        let others = self.links.all().into_iter().map(|link| (link.name().to_owned(), link.address(0)));
        Book(others.chain([(self.identity().name.clone(), self.address.clone())]).collect())
    }
}

/// On the directory shard's leader: marks a decommissioning node as removed once no shard has a replica on it.
pub(crate) async fn close(replica: &Replica, replicas: &Replicas, registry: &Registry) {
    for (name, known) in registry.nodes.iter().filter(|(_, known)| known.state == NodeState::Leaving) {
        let shards = replicas.map().hosted();
        let standings = shards.iter().map(|(shard, _)| replicas.standing(*shard));
        let standings = futures::future::join_all(standings).await;
        // A leader with an older registry might add the node again.
        let is_out = |standing: &kindred_core::membership::Standing| {
            standing.version >= registry.version && standing.members.iter().all(|m| m.node != *name)
        };
        if standings.iter().all(|standing| standing.as_ref().is_some_and(is_out)) {
            tracing::info!(node = name, "node decommissioned");
            propose(replica, Command::Registry(RegistryStep::Close { name: name.clone(), id: known.node.id })).await;
        }
    }
}
