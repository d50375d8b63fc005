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
use kindred_core::cluster::registry::{Node, RegistryStep, Site};
use kindred_core::id::RegionIndex;
use kindred_core::limits::{ADDRESS_BYTES_MAX, NODES_MAX};
use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_store::codec::{decode_query_result, encode_query};
use kindred_wire::shards::ShardData as _;
use tokio::time::{sleep, timeout};

use crate::base::codec::{Compact, Malformed, compact_struct};
use crate::host::node::LocalNode;
use crate::host::registry::RegistryCache;
use crate::host::running::RunningReplicas;
use crate::identity::Identity;
use crate::replica::internal::internal_submission;
use crate::routing::Router;
use crate::state::shard_map::SharedShardMap;
use crate::transport::client::{CallError, PeerConnection, PeerPool, rejection_reason};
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

/// Announces this node, and registers the nodes that announce themselves to it.
pub(crate) struct Registration {
    pub(crate) identity: Arc<Identity>,
    pub(crate) node: Arc<LocalNode>,
    pub(crate) shard_map: SharedShardMap,
    pub(crate) peers: Arc<PeerPool>,
    pub(crate) running: Arc<RunningReplicas>,
    pub(crate) registry: Arc<RegistryCache>,
    pub(crate) router: Arc<Router>,
}

impl Registration {
    /// Follows the registry and keeps this node's entry up to date.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut failed_polls = 0_u32;
        loop {
            if self.identity.cluster().is_some() {
                failed_polls = failed_polls.wrapping_add(1);
                if self.registry.load_local() || self.fetch_from_leader().await {
                    failed_polls = 0;
                    self.update_rejection();
                }
                if self.node.is_region_known() {
                    self.announce_to_wiped_peers().await;
                }
            }
            // A node that returns after a decommission is no shard's member, so no leader contacts it, and its registry
            // may lack the leader or list it as gone. The reply to an announcement has the current peers.
            let needs_peers = failed_polls % LOOKUP_AFTER_POLLS == LOOKUP_AFTER_POLLS - 1;
            let is_due = self.node.is_region_known() && (needs_peers || !self.is_up_to_date());
            let is_announced = self.identity.cluster().is_some() && is_due && self.announce().await;
            sleep(if is_announced { ANNOUNCE_COOLDOWN } else { POLL_INTERVAL }).await;
        }
    }

    /// Asks all peers for the registry; only the leader returns it. Returns false if none does.
    async fn fetch_from_leader(&self) -> bool {
        let Some(shard) = self.shard_map.latest().metadata_shard() else { return false };
        let frame = || Frame::request(shard.0, 0, Kind::Query, encode_query(&Query::Registry));
        let peers = self.peers.all();
        let responses = futures::future::join_all(peers.iter().map(|peer| peer.call(frame(), RPC_TIMEOUT))).await;
        let mut received = false;
        for observed in responses.into_iter().flatten().filter_map(|response| decode_query_result(&response).ok()) {
            if let Answer::Registry(registry) = observed.answer {
                self.registry.adopt(registry);
                received = true;
            }
        }
        received
    }

    /// Updates from the registry whether the cluster rejects this node, overriding a peer's possibly outdated
    /// rejection.
    fn update_rejection(&self) {
        let registry = self.registry.latest();
        let identity = &self.identity;
        let barred = registry.ban_reason(&identity.name, identity.node_id);
        // While the registry lists another owner of this name, only peers know whether that process is alive.
        if barred.is_some() || !registry.is_name_taken(&identity.name, identity.node_id) {
            identity.set_rejection(barred.map(|barred| barred.to_string()));
        }
    }

    /// Sends this node's address to peers whose node id differs from the registered one, and to those that a recovery
    /// has removed from the registry. Such a peer has lost its data, and its configuration may list no node that has
    /// any.
    async fn announce_to_wiped_peers(&self) {
        let registry = self.registry.latest();
        let identity = &self.identity;
        let is_recovered = identity.incarnations().own.number > 0 && registry.nodes.contains_key(&identity.name);
        let is_wiped = |peer: &Arc<PeerConnection>| {
            let record = registry.nodes.get(peer.name());
            peer.peer().is_some_and(|hello| record.map_or(is_recovered, |record| record.node.id != hello.node_id))
        };
        let wiped: Vec<_> = self.peers.all().into_iter().filter(is_wiped).collect();
        let payload = Announcement(self.identity.name.clone(), self.node.registry_entry()).encode();
        let calls = wiped.iter().map(|peer| peer.call(Frame::to_node(Kind::Announce, payload.clone()), RPC_TIMEOUT));
        futures::future::join_all(calls).await;
    }

    /// Whether this node can skip announcing itself, because its registry entry is current or it is banned.
    fn is_up_to_date(&self) -> bool {
        let registry = self.registry.latest();
        let name = &self.identity.name;
        registry.ban_reason(name, self.identity.node_id).is_some()
            || registry.nodes.get(name).is_some_and(|record| record.node == self.node.registry_entry())
    }

    async fn announce(&self) -> bool {
        let announcement = Announcement(self.identity.name.clone(), self.node.registry_entry());
        // Register directly if the metadata shard's leader is known.
        if self.running.metadata().is_some_and(|metadata| metadata.leader().is_some())
            && self.register(announcement.clone()).await.is_ok()
        {
            self.identity.set_rejection(None);
            return true;
        }
        let payload = announcement.encode();
        let is_lookup = self.is_up_to_date();
        for peer in self.peers.all() {
            let frame = Frame::to_node(Kind::Announce, payload.clone());
            let (response, is_registered) = match peer.call(frame, ANNOUNCE_TIMEOUT).await {
                Ok(response) => (response, true),
                Err(CallError::Peer(PeerError { failure: Failure::Unavailable, detail })) => (detail, false),
                // Do not try other peers: they may just be unable to reach the name's owner.
                Err(CallError::Peer(PeerError { failure: Failure::ShutOut, detail })) => {
                    self.identity.set_rejection(Some(rejection_reason(&detail)));
                    return false;
                }
                Err(_) => continue,
            };
            let Ok(AddressBook(book)) = AddressBook::decode(response) else { continue };
            for (name, address) in book.iter().filter(|(name, _)| !is_lookup || self.peers.get(name).is_none()) {
                self.registry.connect(name, address);
            }
            if is_registered {
                self.identity.set_rejection(None);
                return true;
            }
        }
        false
    }

    async fn register(&self, Announcement(name, node): Announcement) -> Result<(), PeerError> {
        let metadata = self.shard_map.latest().metadata_shard().ok_or(Failure::NoReplica)?;
        let command = Command::Registry(RegistryStep::Announce { name, node });
        let committed = self.router.submit(metadata, internal_submission(command)).await;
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
        let is_valid = (1..=ADDRESS_BYTES_MAX).contains(&address.len())
            && self.shard_map.latest().region_name(site.region).is_some();
        if announcement.0 != caller || !is_valid {
            return Err(Failure::Refused.into());
        }
        if let Some(address) = self.other_name_owner(caller, &announcement.1).await {
            return Err(PeerError::shut_out(&format!(
                "another process runs under this node's name, at {address}, with its own data directory; stop the \
                 unintended one and give it another name and an empty data directory"
            )));
        }
        if self.peers.get(caller).is_some() || self.peers.all().len() < NODES_MAX {
            self.registry.connect(caller, address);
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
        self.registry.load_local();
        let record = self.registry.latest().nodes.get(name).map(|record| (record.node.id, record.node.address.clone()));
        let (registered, address) = record.unzip();
        let peer = self.peers.get(name).filter(|_| registered != Some(announcing.id))?;
        let address = address.unwrap_or_else(|| peer.address(0));
        let hello = match peer.peer() {
            None if address != announcing.address => self.peers.probe(&peer, &address, RPC_TIMEOUT).await,
            connected => connected,
        }?;
        let is_owner = hello.node_id != announcing.id && registered.is_none_or(|id| id == hello.node_id);
        is_owner.then_some(address)
    }

    /// The addresses of this node and its peers, excluding removed nodes.
    fn address_book(&self) -> AddressBook {
        let others = self.peers.all().into_iter().map(|peer| (peer.name().to_owned(), peer.address(0)));
        AddressBook(others.chain([(self.identity.name.clone(), self.node.address.clone())]).collect())
    }
}
