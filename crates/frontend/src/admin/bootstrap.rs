//! The `kindred.admin.v1.Bootstrap` service. It needs no shard, so it works before a cluster exists.

use std::sync::Arc;

use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::pb::admin::v1::bootstrap_server;
use kindred_wire::shards::NodeControl;
use tonic::{Request, Response, Status};

use crate::request::principal::require_operator;
use crate::subsystems::Subsystems;

pub(crate) struct BootstrapService {
    node: Arc<dyn NodeControl>,
}

impl BootstrapService {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        Self { node: shared.shards.clone() }
    }
}

#[tonic::async_trait]
impl bootstrap_server::Bootstrap for BootstrapService {
    async fn init(&self, request: Request<pb::InitRequest>) -> Result<Response<pb::InitReply>, Status> {
        require_operator(request.extensions())?;
        if !request.get_ref().dry_run {
            self.node.request_bootstrap();
        }
        Ok(Response::new(self.node.bootstrap_status()))
    }
}
