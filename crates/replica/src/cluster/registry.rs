//! Registers this node and tracks peer addresses, from the configuration and the metadata shard's node registry. Every
//! node replicates that shard, so every node learns of a new one and connects to it.
//!
//! ```text
//!   new node ─ ANNOUNCE ─► any node ─ Registry(Announce) ─► metadata shard ─► every node's peer pool
//!            ◄─ addresses ┘
//! ```
//!
//! A node whose replica of the metadata shard is stale or missing polls the leader instead. Otherwise it would not
//! learn that it, or a member of a shard that it leads, is being decommissioned.
//!
//! **Invariant:** a name belongs to one data directory at a time. No other can take the name while that one responds,
//! and one that has lost the name never gets it back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kindred_core::cluster::membership::ShardStatus;
use kindred_core::cluster::registry::{Node, NodeState, Registry, RegistryStep, Site};
use kindred_core::id::RegionIndex;
use kindred_core::limits::{ADDRESS_BYTES_MAX, NODES_MAX};
use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_core::state_machine::state::{Key, Record, View as _};
use kindred_store::codec::{decode_query_result, encode_query};
use kindred_wire::shards::{ClusterView as _, ShardData as _};
use tokio::time::{sleep, timeout};

use crate::host::Replicas;
use crate::internal::{internal_submission, propose};
use crate::raft::codec::{Compact, Malformed, compact_struct};
use crate::replica::Replica;
use crate::transport::client::{CallError, PeerConnection, rejection_reason};
use crate::transport::frames::{Failure, Frame, Kind, PeerError};

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout for an ANNOUNCE call, which may probe the name's previous owner and write to the metadata shard.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(6);
/// Timeout for the registry write. Below [`ANNOUNCE_TIMEOUT`], so that a node can respond even without a leader.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(3);
const RPC_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for an announcement to appear in the local registry.
const ANNOUNCE_COOLDOWN: Duration = Duration::from_secs(2);
/// A node that cannot read the current registry asks its peers for addresses once in this many polls.
const LOOKUP_AFTER_POLLS: u32 = 6;

/// A node's name and details, sent to register it in the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Announcement(pub(crate) String, pub(crate) Node);

compact_struct!(RegionIndex: 0);
compact_struct!(Site: region, zone);
compact_struct!(Node: id, address, site);
compact_struct!(Announcement: 0, 1);

/// Addresses by node name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AddressBook(pub(crate) BTreeMap<String, String>);

impl Compact for AddressBook {
    fn write_to(&self, out: &mut BytesMut) {
        u16::try_from(self.0.len()).unwrap_or(u16::MAX).write_to(out);
        for (name, address) in self.0.iter().take(usize::from(u16::MAX)) {
            name.write_to(out);
            address.write_to(out);
        }
    }
    fn read_from(input: &mut Bytes) -> Result<Self, Malformed> {
        (0..u16::read_from(input)?)
            .map(|_| Ok((String::read_from(input)?, String::read_from(input)?)))
            .collect::<Result<_, _>>()
            .map(Self)
    }
}

/// Follows the registry and keeps this node's entry up to date.
pub(crate) async fn run(replicas: Arc<Replicas>) {
    let mut failed_polls = 0_u32;
    loop {
        if replicas.identity().cluster().is_some() {
            failed_polls = failed_polls.wrapping_add(1);
            if load_local(&replicas) || fetch_from_leader(&replicas).await {
                failed_polls = 0;
                update_rejection(&replicas);
            }
            announce_to_wiped_peers(&replicas).await;
        }
        // A node that returns after a decommission is no shard's member, so no leader contacts it, and its registry may
        // lack the leader or list it as gone. The reply to an announcement has the current peers.
        let needs_peers = failed_polls % LOOKUP_AFTER_POLLS == LOOKUP_AFTER_POLLS - 1;
        let is_due = needs_peers || !is_up_to_date(&replicas);
        let is_announced = replicas.identity().cluster().is_some() && is_due && announce(&replicas).await;
        sleep(if is_announced { ANNOUNCE_COOLDOWN } else { POLL_INTERVAL }).await;
    }
}

/// Loads the registry from the local replica. Returns false if it is missing or may be stale.
pub(crate) fn load_local(replicas: &Replicas) -> bool {
    let Some(directory) = replicas.directory_replica() else { return false };
    let read = directory.state.read(|view, _| view.get(&Key::Registry));
    let Some(Some(Record::Registry(registry))) = directory.ok_or_report(read) else { return false };
    apply_registry(replicas, registry);
    directory.has_recent_leader_contact()
}

/// Asks all peers for the registry; only the leader returns it. Returns false if none does.
async fn fetch_from_leader(replicas: &Replicas) -> bool {
    let Some(shard) = replicas.map().directory.first().copied() else { return false };
    let frame = || Frame::request(shard.0, 0, Kind::Query, encode_query(&Query::Registry));
    let peers = replicas.peer_pool.all();
    let responses = futures::future::join_all(peers.iter().map(|peer| peer.call(frame(), RPC_TIMEOUT))).await;
    let mut received = false;
    for observed in responses.into_iter().flatten().filter_map(|response| decode_query_result(&response).ok()) {
        if let Answer::Registry(registry) = observed.answer {
            apply_registry(replicas, registry);
            received = true;
        }
    }
    received
}

/// Updates from the registry whether the cluster rejects this node, overriding a peer's possibly outdated rejection.
fn update_rejection(replicas: &Replicas) {
    let (registry, identity) = (replicas.registry(), replicas.identity());
    let barred = registry.ban_reason(&identity.name, identity.node_id);
    // While the registry lists another owner of this name, only peers know whether that process is alive.
    if barred.is_some() || !registry.is_name_taken(&identity.name, identity.node_id) {
        identity.set_rejection(barred.map(|barred| barred.to_string()));
    }
}

/// Sends this node's address to peers whose node id differs from the registered one, and to those that a recovery has
/// removed from the registry. Such a peer has lost its data, and its configuration may list no node that has any.
async fn announce_to_wiped_peers(replicas: &Replicas) {
    let registry = replicas.registry();
    let identity = replicas.identity();
    let is_recovered = identity.incarnations().own.number > 0 && registry.nodes.contains_key(&identity.name);
    let is_wiped = |peer: &Arc<PeerConnection>| {
        let record = registry.nodes.get(peer.name());
        peer.peer().is_some_and(|hello| record.map_or(is_recovered, |record| record.node.id != hello.node_id))
    };
    let wiped: Vec<_> = replicas.peer_pool.all().into_iter().filter(is_wiped).collect();
    let payload = Announcement(replicas.identity().name.clone(), replicas.node()).encode();
    let calls = wiped.iter().map(|peer| peer.call(Frame::to_node(Kind::Announce, payload.clone()), RPC_TIMEOUT));
    futures::future::join_all(calls).await;
}

/// Adopts a newer registry and updates the peer connections.
fn apply_registry(replicas: &Replicas, registry: Registry) {
    let mut current = replicas.registry.write();
    // A rebuilt replica starts with an older version.
    if registry.version <= current.version {
        return;
    }
    for (name, record) in &registry.nodes {
        if record.state == NodeState::Gone {
            replicas.peer_pool.remove(name);
        } else {
            replicas.peer_pool.upsert(name, &addresses(replicas, name, &record.node.address));
        }
    }
    *current = Arc::new(registry);
    replicas.registry_changed.notify_waiters();
}

/// The addresses to try for a peer: the advertised one, then the configured one.
fn addresses(replicas: &Replicas, name: &str, advertised: &str) -> Vec<String> {
    let configured = replicas.seed_peers.get(name).filter(|configured| *configured != advertised);
    std::iter::once(advertised.to_owned()).chain(configured.cloned()).collect()
}

/// Whether this node can skip announcing itself, because its registry entry is current or it is banned.
fn is_up_to_date(replicas: &Replicas) -> bool {
    let (registry, name) = (replicas.registry(), &replicas.identity().name);
    registry.ban_reason(name, replicas.identity().node_id).is_some()
        || registry.nodes.get(name).is_some_and(|record| record.node == replicas.node())
}

async fn announce(replicas: &Arc<Replicas>) -> bool {
    let announcement = Announcement(replicas.identity().name.clone(), replicas.node());
    // Register directly if the metadata shard's leader is known.
    if replicas.directory_replica().is_some_and(|directory| directory.leader().is_some())
        && replicas.register(announcement.clone()).await.is_ok()
    {
        replicas.identity().set_rejection(None);
        return true;
    }
    let (payload, is_lookup) = (announcement.encode(), is_up_to_date(replicas));
    for peer in replicas.peer_pool.all() {
        let frame = Frame::to_node(Kind::Announce, payload.clone());
        let (response, is_registered) = match peer.call(frame, ANNOUNCE_TIMEOUT).await {
            Ok(response) => (response, true),
            Err(CallError::Peer(PeerError { failure: Failure::Unavailable, detail })) => (detail, false),
            // Do not try other peers: they may just be unable to reach the name's owner.
            Err(CallError::Peer(PeerError { failure: Failure::ShutOut, detail })) => {
                replicas.identity().set_rejection(Some(rejection_reason(&detail)));
                return false;
            }
            Err(_) => continue,
        };
        let Ok(AddressBook(book)) = AddressBook::decode(response) else { continue };
        for (name, address) in book.iter().filter(|(name, _)| !is_lookup || replicas.peer_pool.get(name).is_none()) {
            replicas.peer_pool.upsert(name, &addresses(replicas, name, address));
        }
        if is_registered {
            replicas.identity().set_rejection(None);
            return true;
        }
    }
    false
}

impl Replicas {
    pub(crate) fn node(&self) -> Node {
        let site = Site { region: self.region(), zone: self.zone.clone() };
        Node { id: self.identity().node_id, address: self.address.clone(), site }
    }

    async fn register(&self, Announcement(name, node): Announcement) -> Result<(), PeerError> {
        let directory = self.map().directory.first().copied().ok_or(Failure::NoReplica)?;
        let command = Command::Registry(RegistryStep::Announce { name, node });
        let committed = self.submit(directory, internal_submission(command)).await;
        match committed.map_err(|_| Failure::Unavailable)?.reply {
            Ok(_) => Ok(()),
            Err(_) => Err(Failure::Refused.into()),
        }
    }

    /// Handles ANNOUNCE: registers the caller under its authenticated name. The address book is returned even if the
    /// metadata shard has no leader, because its voters may all have moved and need to find each other.
    pub(crate) async fn serve_announce(&self, caller: &str, payload: Bytes) -> Result<Bytes, PeerError> {
        let announcement = Announcement::decode(payload)?;
        let Node { address, site, .. } = &announcement.1;
        let is_valid =
            (1..=ADDRESS_BYTES_MAX).contains(&address.len()) && usize::from(site.region.0) < self.map().regions.len();
        if announcement.0 != caller || !is_valid {
            return Err(Failure::Refused.into());
        }
        if let Some(address) = self.other_name_owner(caller, &announcement.1).await {
            return Err(PeerError::shut_out(&format!(
                "another process runs under this node's name, at {address}, with its own data directory; stop the \
                 unintended one and give it another name and an empty data directory"
            )));
        }
        if self.peer_pool.get(caller).is_some() || self.peer_pool.all().len() < NODES_MAX {
            self.peer_pool.upsert(caller, &addresses(self, caller, address));
        }
        let registered = timeout(REGISTER_TIMEOUT, self.register(announcement)).await;
        match registered.unwrap_or_else(|_| Err(Failure::Unavailable.into())) {
            Ok(()) => Ok(self.address_book().encode()),
            Err(PeerError { failure: Failure::Unavailable, .. }) => {
                Err(PeerError { failure: Failure::Unavailable, detail: self.address_book().encode() })
            }
            Err(refused) => Err(refused),
        }
    }

    /// The address of another live process that owns `name`. If the name is not in the local registry yet, any process
    /// that responds under it counts as the owner.
    async fn other_name_owner(&self, name: &str, announcing: &Node) -> Option<String> {
        load_local(self);
        let record = self.registry().nodes.get(name).map(|record| (record.node.id, record.node.address.clone()));
        let (registered, address) = record.unzip();
        let peer = self.peer_pool.get(name).filter(|_| registered != Some(announcing.id))?;
        let address = address.unwrap_or_else(|| peer.address(0));
        let hello = match peer.peer() {
            None if address != announcing.address => self.peer_pool.probe(&peer, &address, RPC_TIMEOUT).await,
            connected => connected,
        }?;
        let is_owner = hello.node_id != announcing.id && registered.is_none_or(|id| id == hello.node_id);
        is_owner.then_some(address)
    }

    /// The addresses of this node and its peers, excluding removed nodes.
    fn address_book(&self) -> AddressBook {
        let others = self.peer_pool.all().into_iter().map(|peer| (peer.name().to_owned(), peer.address(0)));
        AddressBook(others.chain([(self.identity().name.clone(), self.address.clone())]).collect())
    }
}

/// On the metadata shard's leader: marks a decommissioning node as removed once no shard has a replica on it.
pub(crate) async fn finish_decommissions(replica: &Replica, replicas: &Replicas, registry: &Registry) {
    for (name, record) in registry.nodes.iter().filter(|(_, record)| record.state == NodeState::Leaving) {
        let shards = replicas.map().hosted();
        let statuses = shards.iter().map(|(shard, _)| replicas.shard_status(*shard));
        let statuses = futures::future::join_all(statuses).await;
        // A leader with an older registry might add the node again.
        let is_removed =
            |status: &ShardStatus| status.version >= registry.version && status.members.iter().all(|m| m.node != *name);
        if statuses.iter().all(|status| status.as_ref().is_some_and(is_removed)) {
            tracing::info!(node = name, "node decommissioned");
            let step = RegistryStep::FinishDecommission { name: name.clone(), id: record.node.id };
            propose(replica, Command::Registry(step)).await;
        }
    }
}
