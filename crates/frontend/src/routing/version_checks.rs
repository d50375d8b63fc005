//! Refuses new features until every node supports them (I25).

use std::sync::Arc;

use kindred_core::cluster::version::ClusterVersion;
use kindred_wire::reason::Reason;
use kindred_wire::shards::ClusterView;
use kindred_wire::status::{Failure, WHY};

use super::metadata::Metadata;
use crate::request::reply::invalid;

pub(crate) struct VersionChecks {
    cluster: Arc<dyn ClusterView>,
    metadata: Arc<Metadata>,
}

impl VersionChecks {
    pub(crate) fn new(cluster: Arc<dyn ClusterView>, metadata: &Arc<Metadata>) -> Self {
        Self { cluster, metadata: metadata.clone() }
    }

    /// Fails unless the cluster has reached `version`. The error names `feature`.
    pub(crate) async fn require(&self, version: ClusterVersion, feature: &str) -> Result<(), Failure> {
        // A node that has not joined a cluster knows neither its version nor the id that proofs cover.
        self.cluster.cluster().ok_or_else(|| Failure::new(Reason::ShardUnavailable))?;
        if self.has_reached(version).await? {
            return Ok(());
        }
        let why = format!("{feature} is available only after an operator runs `kindred ctl upgrade finalize`");
        Err(invalid("cluster_version").with(WHY, why))
    }

    /// This node learns of a finalization with a short delay. A refusal is final, so it asks the registry first.
    pub(crate) async fn has_reached(&self, version: ClusterVersion) -> Result<bool, Failure> {
        Ok(self.cluster.cluster_version() >= version
            || Box::pin(self.metadata.registry()).await?.cluster_version >= version)
    }

    /// Like [`Self::has_reached`] without the registry, for a call that works at the earlier version too.
    pub(crate) fn is_at(&self, version: ClusterVersion) -> bool {
        self.cluster.cluster_version() >= version
    }

    /// Fails on a node that has yet to read the registry, and so the linking policy. It asks no
    /// leader, because pairing must not depend on the metadata shard.
    pub(crate) fn require_policy_known(&self) -> Result<(), Failure> {
        let is_known = self.cluster.registry().version > 0;
        let why = "this node has not read the cluster's linking policy yet; try again, or use another node";
        if is_known { Ok(()) } else { Err(Failure::new(Reason::ShardUnavailable).with(WHY, why)) }
    }
}
