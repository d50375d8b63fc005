//! The `kindred.admin.v1.Regions` service. It commits the request, and the metadata shard's leader does the rest.

use std::sync::Arc;

use kindred_core::cluster::new_region::{self, is_valid_name};
use kindred_core::cluster::shard_map::ReshardError;
use kindred_core::limits::NODE_NAME_BYTES_MAX;
use kindred_core::migration::slots::SlotMigrationStep;
use kindred_core::state_machine::command::Command;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::status::{Failure, WHY};
use tonic::{Request, Response, Status};

use crate::request::principal::require_operator;
use crate::request::reply::invalid;
use crate::request::submission::cluster_submission;
use crate::routing::ShardRouter;
use crate::routing::metadata::Metadata;
use crate::subsystems::Subsystems;

const BUSY_RETRY_MS: u64 = 1_000;

pub(crate) struct RegionsService {
    router: Arc<ShardRouter>,
    metadata: Arc<Metadata>,
}

impl RegionsService {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        Self { router: shared.router.clone(), metadata: shared.metadata.clone() }
    }

    async fn add(&self, name: &str) -> Result<(), Failure> {
        if !is_valid_name(name) {
            let expected = format!("1 to {NODE_NAME_BYTES_MAX} characters from A-Z a-z 0-9 . _ -");
            return Err(invalid("region").expecting(expected));
        }
        let map = self.metadata.map().await?;
        if map.region_names().any(|known| known == name) {
            return Ok(());
        }
        if !self.router.shards().any_node_has_key(name) {
            let why = format!(
                "no running member has a key-encryption key for {name}; add one with `kindred keys add`, give the \
                 same file to the nodes, and restart them one at a time"
            );
            return Err(invalid("region").expecting("a region in the nodes' key file").with(WHY, why));
        }
        let busy = |why: String| Failure::new(Reason::ShardUnavailable).after(BUSY_RETRY_MS).with(WHY, why);
        let next = new_region::request(&map, name).map_err(|error| match error {
            ReshardError::TooManyRegions => invalid("region").with(WHY, error.to_string()),
            _ => busy(error.to_string()),
        })?;
        let submission = cluster_submission(Command::Transfer(SlotMigrationStep::Decide(Box::new(next))));
        let committed = self.router.submit(self.metadata.shard()?, submission).await?;
        committed.reply.map(drop).map_err(|_| busy("the shard map has just changed; try again".to_owned()))
    }
}

#[tonic::async_trait]
impl pb::regions_server::Regions for RegionsService {
    async fn add_region(&self, request: Request<pb::AddRegionRequest>) -> Result<Response<pb::AddRegionReply>, Status> {
        require_operator(request.extensions())?;
        self.add(&request.get_ref().region).await?;
        Ok(Response::new(pb::AddRegionReply {}))
    }
}
