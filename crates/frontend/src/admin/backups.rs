//! The `kindred.admin.v1.Backups` service. Only operators are authorized to call it.

use std::sync::Arc;

use futures::TryStreamExt as _;
use kindred_core::env::Env;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::shards::{BackupMessages, NodeControl};
use tonic::{Request, Response, Status};

use crate::subsystems::Subsystems;

pub(crate) struct BackupsService {
    env: Env,
    node: Arc<dyn NodeControl>,
}

impl BackupsService {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        Self { env: shared.env.clone(), node: shared.shards.clone() }
    }
}

#[tonic::async_trait]
impl pb::backups_server::Backups for BackupsService {
    type TakeBackupStream = BackupMessages;

    async fn take_backup(&self, request: Request<pb::TakeBackupRequest>) -> Result<Response<BackupMessages>, Status> {
        let (env, will_confirm) = (self.env.clone(), request.get_ref().will_confirm);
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
}

fn count_backup(env: &Env) {
    ::metrics::gauge!(crate::metrics::BACKUP_TIMESTAMP).set(env.clock.wall_ms() as f64 / 1_000.0);
}
