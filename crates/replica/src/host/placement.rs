//! Which shards this node should store, and which it serves from its own replica.

use std::sync::Arc;

use kindred_core::id::ShardId;

use crate::host::registry::RegistryCache;
use crate::host::running::RunningReplicas;
use crate::identity::Identity;
use crate::replica::Replica;
use crate::state::shard_map::SharedShardMap;

/// Compares the registry's assignments with the replicas that run here.
pub(crate) struct Placement {
    pub(crate) identity: Arc<Identity>,
    pub(crate) shard_map: SharedShardMap,
    pub(crate) running: Arc<RunningReplicas>,
    pub(crate) registry: Arc<RegistryCache>,
}

impl Placement {
    /// Whether the shard needs no assignment: the metadata shard, and every shard of a small cluster.
    pub(crate) fn is_on_every_node(&self, shard: ShardId) -> bool {
        !self.registry.read().is_partial() || self.shard_map.latest().is_metadata(shard)
    }

    /// Whether this node should have a replica of the shard. Until a shard is assigned, its replicas stay as they are.
    pub(crate) fn should_host(&self, shard: ShardId) -> bool {
        match self.registry.latest().assignments.get(&shard) {
            Some(assignment) => assignment.has(&self.identity.name),
            None => self.is_on_every_node(shard) || self.running.is_running_or_failed(shard),
        }
    }

    /// The local replica, unless it is about to be removed and so may no longer receive entries.
    pub(crate) fn assigned_replica(&self, shard: ShardId) -> Option<Arc<Replica>> {
        let registry = self.registry.read();
        let name = &self.identity.name;
        let is_assigned = registry.may_have_replicas(name) && registry.is_assigned(shard, name);
        drop(registry);
        self.running.get(shard).filter(|_| is_assigned)
    }

    /// The local replica, if local reads use it.
    pub(crate) fn serving_replica(&self, shard: ShardId) -> Option<Arc<Replica>> {
        self.assigned_replica(shard).filter(|replica| replica.is_readable() || self.is_on_every_node(shard))
    }

    /// Whether reads and commands for the shard go to other nodes.
    pub(crate) fn is_remote(&self, shard: ShardId) -> bool {
        !self.is_on_every_node(shard) && self.serving_replica(shard).is_none()
    }

    /// Whether this node is being decommissioned, or has been.
    pub(crate) fn is_leaving(&self) -> bool {
        !self.registry.read().may_have_replicas(&self.identity.name)
    }
}
