//! Refuses new features until every node supports them (I25).

use std::sync::Arc;

use kindred_core::cluster::version::ClusterVersion;
use kindred_core::id::{KeyType, PublicKey};
use kindred_core::state_machine::command::Submission;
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
    async fn has_reached(&self, version: ClusterVersion) -> Result<bool, Failure> {
        Ok(self.cluster.cluster_version() >= version
            || Box::pin(self.metadata.registry()).await?.cluster_version >= version)
    }

    pub(crate) async fn check_key_type(&self, key: &PublicKey) -> Result<(), Failure> {
        self.require_p256_if(key.key_type() == KeyType::P256).await
    }

    /// Covers the key that the proof claims too, because that is forwarded to the leader.
    pub(crate) async fn check_key_types(&self, submission: &Submission) -> Result<(), Failure> {
        self.require_p256_if(submission.envelope.has_p256_key()).await
    }

    pub(crate) async fn require_p256_if(&self, is_needed: bool) -> Result<(), Failure> {
        if !is_needed || self.has_reached(ClusterVersion::P256_KEYS).await? {
            return Ok(());
        }
        let why = "P-256 device keys are available only after an operator runs `kindred ctl upgrade finalize`; until \
                   then, use an Ed25519 key";
        Err(invalid("device_key").expecting("an Ed25519 key of 32 bytes").with(WHY, why))
    }
}
