//! The `kindred.admin.v1.Backups` service. Only operators are authorized to call it.

use std::sync::Arc;

use futures::TryStreamExt as _;
use kindred_core::cluster::archive::{Archive, ArchiveKey, ArchiveStep};
use kindred_core::cluster::registry::RegistryStep;
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::env::Env;
use kindred_core::id::ShardId;
use kindred_core::limits::NODE_NAME_BYTES_MAX;
use kindred_core::state_machine::command::Command;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::shards::{BackupMessages, LocalView, Shards};
use kindred_wire::status::Failure;
use tonic::{Request, Response, Status};

use crate::request::principal::require_operator;
use crate::request::reply::invalid;
use crate::routing::metadata::Metadata;
use crate::routing::version_checks::VersionChecks;
use crate::subsystems::Subsystems;

pub(crate) struct BackupsService {
    env: Env,
    node: Arc<dyn Shards>,
    metadata: Arc<Metadata>,
    versions: Arc<VersionChecks>,
}

impl BackupsService {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        Self {
            env: shared.env.clone(),
            node: shared.shards.clone(),
            metadata: shared.metadata.clone(),
            versions: shared.versions.clone(),
        }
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
        self.node.open_backup().await.map(Response::new)
    }

    async fn read_backup(
        &self,
        request: Request<pb::ReadBackupRequest>,
    ) -> Result<Response<pb::ReadBackupReply>, Status> {
        check_source(&request.get_ref().node)?;
        self.node.read_backup(request.into_inner()).await.map(Response::new)
    }

    async fn hold_backup(
        &self,
        request: Request<pb::HoldBackupRequest>,
    ) -> Result<Response<pb::HoldBackupReply>, Status> {
        check_source(&request.get_ref().node)?;
        self.node.hold_backup(request.into_inner()).await.map(Response::new)
    }

    async fn set_archive(
        &self,
        request: Request<pb::SetArchiveRequest>,
    ) -> Result<Response<pb::SetArchiveReply>, Status> {
        let operator = require_operator(request.extensions())?;
        Ok(Response::new(self.change_archive(&operator, request.into_inner()).await?))
    }
}

impl BackupsService {
    async fn change_archive(
        &self,
        operator: &str,
        pb::SetArchiveRequest { location, id, key, shards, moves, stops }: pb::SetArchiveRequest,
    ) -> Result<pb::SetArchiveReply, Failure> {
        let backup = shards.iter().map(|shard| (ShardId(shard.shard), shard.index)).collect();
        let archive = Archive { location, id, key: ArchiveKey(key.into()), backup };
        if !stops {
            archive.check().map_err(|rejection| Failure::from(&rejection))?;
        }
        self.versions.require(ClusterVersion::ARCHIVE, "the log archive").await?;
        let is_failing = |current: &Archive| {
            let standing = archive_standing(current, &self.node.local_view());
            // Another directory under the same path is most likely the mount point of a missing volume.
            !standing.is_working && !standing.problems.is_empty() && current.location != archive.location
        };
        let reply = |Archive { location, id, .. }| pb::SetArchiveReply { location, id };
        let (step, reply) = match self.metadata.registry().await?.archive {
            _ if stops => (ArchiveStep::Stop, pb::SetArchiveReply::default()),
            // One backup to another place must not take the log away from the regular ones.
            Some(current) if current.id != id && !moves && !is_failing(&current) => return Ok(reply(current)),
            _ => (ArchiveStep::Start(archive.clone()), reply(archive)),
        };
        self.metadata.submit(operator, Command::Registry(RegistryStep::Archive(step))).await?;
        Ok(reply)
    }
}

fn check_source(node: &str) -> Result<(), Failure> {
    match (1..=NODE_NAME_BYTES_MAX).contains(&node.len()) {
        true => Ok(()),
        false => Err(invalid("node").expecting("the node of a source that OpenBackup returned")),
    }
}

pub(super) fn archive_standing(archive: &Archive, view: &LocalView) -> pb::ArchiveStanding {
    let reports = || view.nodes.iter().map(|(name, node)| (name, &node.archive)).filter(|(_, it)| it.id == archive.id);
    let failing = reports().filter(|(_, report)| !report.problem.is_empty());
    pb::ArchiveStanding {
        location: archive.location.clone(),
        lag_ms: reports().map(|(_, report)| report.lag_ms).max().unwrap_or_default(),
        is_working: reports().any(|(_, report)| report.is_working),
        problems: failing.map(|(name, report)| (name.clone(), report.problem.clone())).collect(),
    }
}

fn count_backup(env: &Env) {
    ::metrics::gauge!(crate::metrics::BACKUP_TIMESTAMP).set(env.clock.wall_ms() as f64 / 1_000.0);
}
