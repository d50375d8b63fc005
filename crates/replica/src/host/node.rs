//! This node, as the rest of the cluster and devices see it.

use std::sync::Arc;

use kindred_core::cluster::instance::Instance;
use kindred_core::cluster::registry::{Node, Site};
use kindred_core::id::ClusterId;

use crate::base::types::Member;
use crate::identity::Identity;
use crate::state::shard_map::SharedShardMap;

pub(crate) struct LocalNode {
    pub(crate) identity: Arc<Identity>,
    /// The advertised peer address.
    pub(crate) address: String,
    pub(crate) site: Site,
    /// The configured name of `site.region`.
    pub(crate) region_name: String,
    pub(crate) shard_map: SharedShardMap,
    /// The cluster id to present to devices instead of the one generated at bootstrap.
    pub(crate) public_id: Option<ClusterId>,
}

impl LocalNode {
    /// Whether the cluster has this node's region at the configured index, or is adding it. Until then the node neither
    /// registers nor joins a shard.
    pub(crate) fn is_region_known(&self) -> bool {
        self.shard_map.latest().region_name(self.site.region) == Some(&self.region_name)
    }

    pub(crate) fn is_region_serving(&self) -> bool {
        self.shard_map.latest().region(&self.region_name) == Some(self.site.region)
    }

    /// Why this node's region does not serve, if it does not.
    pub(crate) fn region_problem(&self) -> Option<String> {
        if self.is_region_serving() {
            return None;
        }
        let map = self.shard_map.latest();
        let name = &self.region_name;
        let names: Vec<_> = map.region_names().collect();
        Some(if self.is_region_known() {
            format!("this node's region {name} is still being added")
        } else if names.contains(&name.as_str()) || map.region_name(self.site.region).is_some() {
            format!("cluster.regions has {name} in the wrong place; begin the list with `{}`", names.join(", "))
        } else {
            format!("the cluster has no region {name} yet; run `kindred ctl region add {name}` against another node")
        })
    }

    /// This node as it appears in a Raft membership.
    pub(crate) fn member(&self) -> Member {
        Member { node_id: self.identity.node_id, region: self.site.region.0, name: self.identity.name.clone() }
    }

    pub(crate) fn registry_entry(&self) -> Node {
        Node { id: self.identity.node_id, address: self.address.clone(), site: self.site.clone() }
    }

    pub(crate) fn id_for_devices(&self) -> Option<ClusterId> {
        self.identity.cluster().map(|generated| self.public_id.unwrap_or(generated))
    }

    pub(crate) fn instance(&self) -> Instance {
        let generated = self.public_id.and(self.identity.cluster());
        generated.as_ref().map(Instance::of_successor).unwrap_or_default()
    }
}
