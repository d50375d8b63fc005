//! Operator RPCs that list, rotate and retire region keys.

use std::sync::Arc;

use kindred_core::crypto::region_keys::{KeyStage, KeyStep, Purpose, RegionKey};
use kindred_core::state_machine::command::Command;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::status::Failure;

use crate::request::reply::invalid;
use crate::routing::ShardRouter;
use crate::routing::metadata::Metadata;
use crate::subsystems::Subsystems;
use crate::tokens::keys::{key_state, region_key_name};
use crate::tokens::signing::{KeyRing, TokenSigner};

const NAME_BYTES_MAX: usize = 128;

pub(super) struct RegionKeyAdmin {
    router: Arc<ShardRouter>,
    metadata: Arc<Metadata>,
    signer: Arc<TokenSigner>,
}

impl RegionKeyAdmin {
    pub(super) fn new(shared: &Subsystems) -> Self {
        Self { router: shared.router.clone(), metadata: shared.metadata.clone(), signer: shared.signer.clone() }
    }

    /// Lists the keys of all regions, including every change committed before this call.
    pub(super) async fn list(&self) -> Result<Vec<pb::RegionKey>, Failure> {
        let ring = self.signer.latest_ring().await?;
        let now_ms = self.signer.shard_time_ms();
        let encoded = |key: &RegionKey| {
            let (state, changes_after_ms) = key_state(key, now_ms);
            let purpose = match key.purpose {
                Purpose::Token => pb::KeyPurpose::Tokens,
                Purpose::Ticket => pb::KeyPurpose::Tickets,
            };
            pb::RegionKey {
                name: region_key_name(&self.router, key),
                region: self.router.region_name(key.region),
                purpose: purpose.into(),
                state: state.into(),
                changes_after_ms,
            }
        };
        let mut keys: Vec<_> = ring.keys.keys.iter().map(encoded).collect();
        keys.sort_by(|a, b| (a.purpose, &a.name).cmp(&(b.purpose, &b.name)));
        Ok(keys)
    }

    pub(super) async fn rotate(
        &self,
        operator: &str,
        request: pb::RotateRegionKeyRequest,
    ) -> Result<Vec<pb::RegionKey>, Failure> {
        let ring = self.signer.latest_ring().await?;
        if let Some(active) = self.find_key(&ring, &request.name)?.filter(|key| key.stage == KeyStage::Active) {
            let is_published = |key: &RegionKey| matches!(key.stage, KeyStage::Published { .. });
            if !ring.keys.of(active.purpose, active.region).any(is_published) {
                // The region's leader publishes the next key within a second or two, unless the key limit is reached.
                return Err(Failure::new(Reason::ShardUnavailable));
            }
            self.metadata
                .submit(operator, Command::RegionKeys(KeyStep::Rotate { from: active.id, at_once: request.at_once }))
                .await?;
        }
        self.list().await
    }

    pub(super) async fn retire(&self, operator: &str, name: &str) -> Result<Vec<pb::RegionKey>, Failure> {
        let ring = self.signer.latest_ring().await?;
        if let Some(key) = self.find_key(&ring, name)? {
            self.metadata.submit(operator, Command::RegionKeys(KeyStep::Retire(key.id))).await?;
        }
        self.list().await
    }

    fn find_key<'a>(&self, ring: &'a KeyRing, name: &str) -> Result<Option<&'a RegionKey>, Failure> {
        if name.is_empty() || name.len() > NAME_BYTES_MAX {
            return Err(invalid("name").expecting(format!("a key name of 1 to {NAME_BYTES_MAX} bytes")));
        }
        Ok(ring.keys.keys.iter().find(|key| region_key_name(&self.router, key) == name))
    }
}
