//! Refuses P-256 device keys until every node can decode them (I25).

use kindred_core::cluster::version::ClusterVersion;
use kindred_core::id::{KeyType, PublicKey};
use kindred_core::state_machine::command::Submission;
use kindred_wire::status::{Failure, WHY};

use super::{ServiceContext, invalid};

impl ServiceContext {
    pub(crate) async fn check_key_type(&self, key: &PublicKey) -> Result<(), Failure> {
        self.require_p256_if(key.key_type() == KeyType::P256).await
    }

    /// Covers the key that the proof claims too, because that is forwarded to the leader.
    pub(super) async fn check_key_types(&self, submission: &Submission) -> Result<(), Failure> {
        self.require_p256_if(submission.envelope.has_p256_key()).await
    }

    pub(crate) async fn require_p256_if(&self, is_needed: bool) -> Result<(), Failure> {
        // This node learns of a finalization with a short delay. The refusal is final, so it asks the registry first.
        if !is_needed
            || self.shards().cluster_version() >= ClusterVersion::P256_KEYS
            || self.registry().await?.cluster_version >= ClusterVersion::P256_KEYS
        {
            return Ok(());
        }
        let why = "P-256 device keys are available only after an operator runs `kindred ctl upgrade finalize`; until \
                   then, use an Ed25519 key";
        Err(invalid("device_key").expecting("an Ed25519 key of 32 bytes").with(WHY, why))
    }
}
