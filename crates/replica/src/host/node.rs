//! This node, as the rest of the cluster and devices see it.

use std::sync::Arc;

use kindred_core::cluster::instance::Instance;
use kindred_core::cluster::registry::{Node, Site};
use kindred_core::id::ClusterId;

use crate::base::types::Member;
use crate::identity::Identity;

pub(crate) struct LocalNode {
    pub(crate) identity: Arc<Identity>,
    /// The advertised peer address.
    pub(crate) address: String,
    pub(crate) site: Site,
    /// The cluster id to present to devices instead of the one generated at bootstrap.
    pub(crate) public_id: Option<ClusterId>,
}

impl LocalNode {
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
