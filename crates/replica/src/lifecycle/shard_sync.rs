//! Creates and deletes local replicas to match the shard map and the assignments.
//!
//! **Invariant:** a node deletes its replica of an existing shard only after the leader has confirmed that the replica
//! is no member, or in order to rebuild it (I37).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use kindred_core::cluster::shard_map::{FIRST_EPOCH, ShardMap, SlotMigration, Stage};
use kindred_core::id::ShardId;
use kindred_core::mutant;
use kindred_wire::tasks::CriticalTasks;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::base::codec::Compact as _;
use crate::cluster::joins::JoinHandler;
use crate::error::Error;
use crate::host::node::LocalNode;
use crate::host::placement::Placement;
use crate::host::registry::RegistryCache;
use crate::host::running::RunningReplicas;
use crate::identity::Identity;
use crate::lifecycle::Lifecycle;
use crate::lifecycle::supervisor::SUPERVISE_INTERVAL;
use crate::replica::join_queue::is_member;
use crate::routing::forwarding::Forwarder;
use crate::routing::routes::Routes;
use crate::state::shard_map::SharedShardMap;
use crate::transport::client::PeerPool;
use crate::transport::frames::{Frame, Kind};

const MAY_DELETE_TIMEOUT: Duration = Duration::from_secs(3);
const JOIN_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout for a join request, which includes log catch-up. A request that times out is retried.
const JOIN_TIMEOUT: Duration = Duration::from_secs(35);
const MEMBERSHIP_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Runs one task per shard, which joins or leaves it.
pub(crate) struct ShardSync {
    pub(crate) critical: CriticalTasks,
    pub(crate) identity: Arc<Identity>,
    pub(crate) node: Arc<LocalNode>,
    pub(crate) shard_map: SharedShardMap,
    pub(crate) peers: Arc<PeerPool>,
    pub(crate) running: Arc<RunningReplicas>,
    pub(crate) registry: Arc<RegistryCache>,
    pub(crate) placement: Arc<Placement>,
    pub(crate) routes: Arc<Routes>,
    pub(crate) forwarder: Arc<Forwarder>,
    pub(crate) joins: Arc<JoinHandler>,
    pub(crate) lifecycle: Arc<Lifecycle>,
}

impl ShardSync {
    /// Creates and deletes local replicas as the shard map changes, until aborted.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut maps = self.shard_map.watch();
        let mut joins = JoinSet::new();
        let mut joining = BTreeSet::new();
        loop {
            let map = maps.borrow_and_update().clone();
            let wanted: BTreeSet<_> = map.hosted().into_iter().map(|(shard, _)| shard).collect();
            for shard in wanted.difference(&joining) {
                let join = self.clone().maintain_membership(*shard);
                joins.spawn(self.critical.guard("shard membership", join));
            }
            while joins.try_join_next().is_some() {}
            let synced = async {
                // Never delete based on a map that may be misconfigured, or on a map older than the shard. A shard
                // leaves the initial map only when a peer corrects it.
                let is_certain = map.epoch > FIRST_EPOCH || !self.identity.recorded_settings().0.is_empty();
                let is_removed =
                    |shard: &&ShardId| (is_certain || joining.contains(*shard)) && **shard < map.next_shard;
                for shard in self.lifecycle.stored_shards().await?.difference(&wanted).filter(is_removed) {
                    self.lifecycle.remove(*shard).await?;
                }
                for (shard, replica) in bootstrap_replicas(&map) {
                    self.lifecycle.bootstrap_shard(shard, replica).await?;
                }
                Ok::<_, Error>(())
            };
            match synced.await {
                Ok(()) => _ = maps.changed().await,
                Err(error) => {
                    tracing::error!(%error, "cannot sync local replicas with the shard map");
                    tokio::time::sleep(SUPERVISE_INTERVAL).await;
                }
            }
            joining = wanted;
        }
    }

    /// Keeps this node's replica a member of the shard, or deletes it if the shard is assigned to other nodes. It never
    /// stops checking: an uncommitted membership can be rolled back, and a rebuilt replica has a new id.
    async fn maintain_membership(self: Arc<Self>, shard: ShardId) {
        // A stored replica is closed if the map at startup lacked its shard, or if opening or deleting it failed.
        // Unless it is opened, a replica that is assigned to other nodes cannot vote and is never deleted.
        let mut may_be_closed = true;
        // An error that repeats is logged once.
        let mut logged: Option<String> = None;
        loop {
            let registry_changed = self.registry.changed();
            let opened = if may_be_closed { self.lifecycle.open_if_stored(shard).await } else { Ok(()) };
            let step = match opened {
                Ok(()) if self.placement.should_host(shard) => self.try_join(shard).await,
                Ok(()) => self.try_delete(shard).await,
                Err(error) => Err(error),
            };
            may_be_closed = step.is_err();
            let delay = match step {
                Ok(true) => {
                    logged = None;
                    MEMBERSHIP_CHECK_INTERVAL
                }
                Ok(false) => JOIN_RETRY_INTERVAL,
                Err(Error::ShardRemoved) => return,
                // The fencing task reports this for the whole node.
                Err(Error::Fenced) => MEMBERSHIP_CHECK_INTERVAL,
                Err(error) => {
                    if logged.replace(error.to_string()) != logged {
                        tracing::warn!(shard = shard.0, %error, "cannot open or delete the replica; will retry");
                    }
                    MEMBERSHIP_CHECK_INTERVAL
                }
            };
            if self.registry.latest().is_partial() {
                let _ = tokio::time::timeout(delay, registry_changed).await;
            } else {
                sleep(delay).await;
            }
        }
    }

    async fn try_join(&self, shard: ShardId) -> Result<bool, Error> {
        // The supervisor reopens failed replicas. Only new ones are created here.
        if self.running.is_failed(shard) || !self.node.is_region_known() {
            return Ok(false);
        }
        let replica = self.lifecycle.open(shard).await?;
        let name = &self.identity.name;
        // A removed replica is not notified. Its last membership still lists it; it only loses contact with the leader.
        let was_member = is_member(&replica, replica.id, name);
        if was_member && replica.has_recent_leader_contact() {
            return Ok(true);
        }
        // A decommissioned node is refused and gets no registry updates, so it polls slowly in case it is readmitted.
        let poll_slowly = was_member || !self.registry.latest().may_have_replicas(name);
        let mut payload = BytesMut::new();
        replica.id.write_to(&mut payload);
        self.node.member().write_to(&mut payload);
        let payload = payload.freeze();
        if replica.is_leader() {
            return Ok(self.joins.serve_join(shard, name, payload).await.is_ok());
        }
        // The leader handles the request; other nodes refuse at once.
        for peer in self.routes.route(shard).leader.clone().into_iter().chain(self.peers.all()) {
            let frame = Frame::request(shard.0, 0, Kind::Join, payload.clone());
            if peer.call(frame, JOIN_TIMEOUT).await.is_ok() {
                return Ok(true);
            }
        }
        Ok(poll_slowly)
    }

    /// Deletes the replica of a shard that is assigned to other nodes. Returns false if it must stay for now.
    async fn try_delete(&self, shard: ShardId) -> Result<bool, Error> {
        if !self.shard_map.latest().hosted().iter().any(|(id, _)| *id == shard) {
            return Err(Error::ShardRemoved);
        }
        if !self.running.is_running_or_failed(shard) {
            return Ok(true);
        }
        let Some(id) = self.lifecycle.stored_id(shard)? else { return Ok(true) };
        let frame = Frame::request(shard.0, 0, Kind::MayDelete, id.encode());
        let is_confirmed = self.forwarder.send_to_leader(shard, None, frame, MAY_DELETE_TIMEOUT).await.1.is_ok();
        mutant!(let is_confirmed = is_confirmed || crate::mutants::drops_replica_early());
        if !self.lifecycle.delete_if(shard, id, || is_confirmed && !self.placement.should_host(shard)).await? {
            return Ok(false);
        }
        tracing::info!(shard = shard.0, replica = id, "deleted a replica that is assigned to other nodes");
        Ok(true)
    }
}

/// The new shards for which a replica has been chosen to bootstrap them, each with that replica's id.
fn bootstrap_replicas(map: &ShardMap) -> Vec<(ShardId, u64)> {
    match (map.transfer, &map.new_region) {
        (Some(SlotMigration { to, stage: Stage::Bootstrapping(replica), .. }), _) => vec![(to, replica)],
        (_, Some(new)) => map.new_region_shards().zip(new.bootstrap_replicas.iter().copied()).collect(),
        _ => Vec::new(),
    }
}
