//! The `kindred.admin.v1.Backups` service. Only operators are authorized to call it.

use std::sync::Arc;

use futures::TryStreamExt as _;
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::env::Env;
use kindred_core::limits::NODE_NAME_BYTES_MAX;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::shards::{BackupMessages, NodeControl};
use kindred_wire::status::Failure;
use tonic::{Request, Response, Status};

use crate::request::reply::invalid;
use crate::routing::version_checks::VersionChecks;
use crate::subsystems::Subsystems;

pub(crate) struct BackupsService {
    env: Env,
    node: Arc<dyn NodeControl>,
    versions: Arc<VersionChecks>,
}

impl BackupsService {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        Self { env: shared.env.clone(), node: shared.shards.clone(), versions: shared.versions.clone() }
    }
}

#[tonic::async_trait]
impl pb::backups_server::Backups for BackupsService {
    type TakeBackupStream = BackupMessages;

    async fn take_backup(&self, request: Request<pb::TakeBackupRequest>) -> Result<Response<BackupMessages>, Status> {
        let env = self.env.clone();
        let will_confirm = request.get_ref().will_confirm;
        let messages = self.node.backup().await?.inspect_ok(move |message| {
            if !will_confirm && matches!(message.part, Some(pb::take_backup_reply::Part::Trailer(_))) {
                count_backup(&env);
            }
        });
        Ok(Response::new(Box::pin(messages)))
    }

    async fn confirm_backup(
        &self,
        _: Request<pb::ConfirmBackupRequest>,
    ) -> Result<Response<pb::ConfirmBackupReply>, Status> {
        count_backup(&self.env);
        Ok(Response::new(pb::ConfirmBackupReply {}))
    }

    async fn open_backup(&self, _: Request<pb::OpenBackupRequest>) -> Result<Response<pb::OpenBackupReply>, Status> {
        self.versions.require(ClusterVersion::PER_SHARD_BACKUPS, "a per-shard backup").await?;
        self.node.open_backup().await.map(Response::new)
    }

    async fn read_backup(
        &self,
        request: Request<pb::ReadBackupRequest>,
    ) -> Result<Response<pb::ReadBackupReply>, Status> {
        self.check_source(&request.get_ref().node).await?;
        self.node.read_backup(request.into_inner()).await.map(Response::new)
    }

    async fn hold_backup(
        &self,
        request: Request<pb::HoldBackupRequest>,
    ) -> Result<Response<pb::HoldBackupReply>, Status> {
        self.check_source(&request.get_ref().node).await?;
        self.node.hold_backup(request.into_inner()).await.map(Response::new)
    }
}

impl BackupsService {
    /// The call may become a frame to `node`, which an older release cannot decode (I25).
    async fn check_source(&self, node: &str) -> Result<(), Failure> {
        if !(1..=NODE_NAME_BYTES_MAX).contains(&node.len()) {
            return Err(invalid("node").expecting("the node of a source that OpenBackup returned"));
        }
        self.versions.require(ClusterVersion::PER_SHARD_BACKUPS, "a per-shard backup").await
    }
}

fn count_backup(env: &Env) {
    ::metrics::gauge!(crate::metrics::BACKUP_TIMESTAMP).set(env.clock.wall_ms() as f64 / 1_000.0);
}
