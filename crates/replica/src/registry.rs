//! The address book: what the configuration says, and the nodes that the directory has registered. Every node has a replica of the
//! directory, so every node hears of one that comes, and connects to it.
//!
//! ```text
//!   new node ─ ANNOUNCE ─► any node ─ Registry(Announce) ─► directory's log ─► every node's replica ─► its links
//!            ◄─ addresses ┘
//! ```
//!
//! A node that the directory no longer fills, or not yet, asks its leader: else one that has left would not hear that it leaves,
//! nor one that leads other shards of who else does.
//!
//! **Invariant:** a name has one data directory at a time. While that one answers no other gets the name, and once it has lost it, it
//! does not get it back.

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

/// How often the record is looked at, and what this node says of itself compared with it.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// An announcement is a call to whoever had the name, and an entry of the directory's log, a forward included.
const ANNOUNCE_WITHIN: Duration = Duration::from_secs(6);
/// So much of it whoever is told of a node gives the directory, so that it can answer even if there is none.
const REGISTER_WITHIN: Duration = Duration::from_secs(3);
/// Another node answers within this time.
const ASK_WITHIN: Duration = Duration::from_secs(2);
/// What was announced needs a moment to come back in the record.
const ANNOUNCED_FOR: Duration = Duration::from_secs(2);

/// A node as it announces itself: name, id (8), address, region (2), zone.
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

/// Addresses by name.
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

/// Follows the record, and sees to it that what it says of this node is true, for as long as the node runs.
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

/// Takes over what the replica here has. False if that may be old, or is nothing.
pub(crate) fn learn(replicas: &Replicas) -> bool {
    let directory = replicas.map().directory.first().and_then(|shard| replicas.replica(*shard));
    let Some(directory) = directory else { return false };
    let read = directory.state.read(|view, _| view.get(&Key::Registry));
    let Some(Some(Record::Registry(registry))) = directory.noted(read) else { return false };
    take(replicas, registry);
    directory.is_in_touch()
}

/// Takes over what the directory's leader has, whoever that is. False if nobody answers.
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

/// What the directory says of this node counts more than what a peer has said, which may have heard less.
fn look_at_itself(replicas: &Replicas) {
    let (registry, identity) = (replicas.registry(), replicas.identity());
    let barred = registry.barred(&identity.name, identity.node_id);
    // Only others know of the process that has the name for which this one waits.
    if barred.is_some() || !registry.is_anothers(&identity.name, identity.node_id) {
        identity.is_told(barred.map(|barred| barred.to_string()));
    }
}

/// A peer with another directory than the registered one may have lost all that it knew, and its configuration may name nobody who
/// runs. It is told where this node is; the rest it asks for.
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

/// Keeps what is newer than what is known here, and connects to whoever is new.
fn take(replicas: &Replicas, registry: Registry) {
    let mut kept = replicas.registry_mut();
    // A replica that is made anew begins with nothing.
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

/// Where a node is probably reached: as it said last, else as the configuration says.
fn addresses(replicas: &Replicas, name: &str, told: &str) -> Vec<String> {
    let configured = replicas.book.get(name).filter(|configured| *configured != told);
    std::iter::once(told.to_owned()).chain(configured.cloned()).collect()
}

/// True if there is nothing to announce.
fn is_true(replicas: &Replicas) -> bool {
    let (registry, name) = (replicas.registry(), &replicas.identity().name);
    registry.barred(name, replicas.identity().node_id).is_some()
        || registry.nodes.get(name).is_some_and(|known| known.node == replicas.node())
}

async fn announce(replicas: &Arc<Replicas>) -> bool {
    let announced = Announced(replicas.identity().name.clone(), replicas.node());
    // A node that hears a leader of the directory needs nobody for it.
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
            // The others may only not see whom this one sees.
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
    /// What this node says of itself.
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

    /// ANNOUNCE: whoever calls is registered, under the name that it has proved. If the directory has no leader, the addresses go with
    /// the failure: those who are to elect one may all have moved, and find each other here.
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
                "another process runs under this node's name, at {address}, with a data directory of its own: stop the one that is not \
                 meant, and give it another name and an empty directory"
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

    /// Where another process than this one is reached, if it has the name and answers here. That it has the name may not have
    /// come here yet: then whoever answers has it.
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

    /// Where this node finds others, and itself. Who has left is not among them.
    fn addresses(&self) -> Book {
        let others = self.links.all().into_iter().map(|link| (link.name().to_owned(), link.address(0)));
        Book(others.chain([(self.identity().name.clone(), self.address.clone())]).collect())
    }
}

/// What the directory's leader does for nodes that leave: once no shard has a replica there, they have left.
pub(crate) async fn close(replica: &Replica, replicas: &Replicas, registry: &Registry) {
    for (name, known) in registry.nodes.iter().filter(|(_, known)| known.state == NodeState::Leaving) {
        let shards = replicas.map().hosted();
        let standings = shards.iter().map(|(shard, _)| replicas.standing(*shard));
        let standings = futures::future::join_all(standings).await;
        // A leader that has not heard yet that it leaves might take it in again.
        let is_out = |standing: &kindred_core::membership::Standing| {
            standing.version >= registry.version && standing.members.iter().all(|m| m.node != *name)
        };
        if standings.iter().all(|standing| standing.as_ref().is_some_and(is_out)) {
            tracing::info!(node = name, "it has left the cluster");
            propose(replica, Command::Registry(RegistryStep::Close { name: name.clone(), id: known.node.id })).await;
        }
    }
}
