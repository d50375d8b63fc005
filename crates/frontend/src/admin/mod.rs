//! The `kindred.admin.v1.Admin` service. Only operators are authorized to call it.

pub(crate) mod backups;
pub(crate) mod bootstrap;
mod export;
mod import;
pub(crate) mod listing;
mod nodes;
pub(crate) mod placement;
mod region_keys;
pub(crate) mod regions;
mod slot_migration;
mod sweep;
mod topology;
pub(crate) mod trust;
mod upgrade;

use std::sync::Arc;

use kindred_core::outcome::Outcome;
use kindred_core::state_machine::command::Command;
use kindred_wire::caller::Caller;
use kindred_wire::convert;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::status::Failure;
use tonic::{Request, Response, Status};

use self::export::ExportStream;
use self::import::{Importer, import_all};
use self::nodes::NodeAdmin;
use self::region_keys::RegionKeyAdmin;
use self::slot_migration::SlotMigrations;
use self::sweep::Sweeper;
use self::topology::Topology;
use self::upgrade::Upgrades;
use crate::request::principal::require_operator;
use crate::request::reply::unexpected;
use crate::request::submission::operator_submission;
use crate::routing::ShardRouter;
use crate::routing::accounts::AccountRouter;
use crate::routing::version_checks::VersionChecks;
use crate::subsystems::Subsystems;

pub(crate) struct AdminService {
    router: Arc<ShardRouter>,
    accounts: Arc<AccountRouter>,
    versions: Arc<VersionChecks>,
    importer: Importer,
    sweeper: Sweeper,
    region_keys: RegionKeyAdmin,
    topology: Topology,
    nodes: NodeAdmin,
    slot_migrations: SlotMigrations,
    upgrades: Upgrades,
}

#[tonic::async_trait]
impl pb::admin_server::Admin for AdminService {
    type ExportAccountsStream = ExportStream;

    async fn export_accounts(
        &self,
        request: Request<pb::ExportAccountsRequest>,
    ) -> Result<Response<ExportStream>, Status> {
        Ok(Response::new(export::start(self.accounts.clone(), self.versions.clone(), request.into_inner())?))
    }

    async fn import_accounts(
        &self,
        request: Request<pb::ImportAccountsRequest>,
    ) -> Result<Response<pb::ImportAccountsReply>, Status> {
        let operator = request.extensions().get::<Caller>().map(|caller| caller.name.to_string()).unwrap_or_default();
        let results = import_all(request.into_inner().items, |item| self.importer.import_item(item, &operator)).await?;
        Ok(Response::new(pb::ImportAccountsReply { results }))
    }

    async fn import_deleted_accounts(
        &self,
        request: Request<pb::ImportDeletedAccountsRequest>,
    ) -> Result<Response<pb::ImportDeletedAccountsReply>, Status> {
        let operator = request.extensions().get::<Caller>().map(|caller| caller.name.to_string()).unwrap_or_default();
        let results =
            import_all(request.into_inner().items, |item| self.importer.import_deleted(item, &operator)).await?;
        Ok(Response::new(pb::ImportDeletedAccountsReply { results }))
    }

    async fn sweep_sessions(
        &self,
        request: Request<pb::SweepSessionsRequest>,
    ) -> Result<Response<pb::SweepSessionsReply>, Status> {
        let operator = require_operator(request.extensions())?;
        Ok(Response::new(self.sweeper.sweep(&operator, request.into_inner()).await?))
    }

    async fn list_region_keys(
        &self,
        _: Request<pb::ListRegionKeysRequest>,
    ) -> Result<Response<pb::ListRegionKeysReply>, Status> {
        Ok(Response::new(pb::ListRegionKeysReply { keys: self.region_keys.list().await? }))
    }

    async fn rotate_region_key(
        &self,
        request: Request<pb::RotateRegionKeyRequest>,
    ) -> Result<Response<pb::RotateRegionKeyReply>, Status> {
        let operator = require_operator(request.extensions())?;
        let keys = self.region_keys.rotate(&operator, request.into_inner()).await?;
        Ok(Response::new(pb::RotateRegionKeyReply { keys }))
    }

    async fn retire_region_key(
        &self,
        request: Request<pb::RetireRegionKeyRequest>,
    ) -> Result<Response<pb::RetireRegionKeyReply>, Status> {
        let operator = require_operator(request.extensions())?;
        let keys = self.region_keys.retire(&operator, &request.into_inner().name).await?;
        Ok(Response::new(pb::RetireRegionKeyReply { keys }))
    }

    async fn get_topology(&self, _: Request<pb::GetTopologyRequest>) -> Result<Response<pb::GetTopologyReply>, Status> {
        Ok(Response::new(self.topology.current().await?))
    }

    async fn set_node_state(
        &self,
        request: Request<pb::SetNodeStateRequest>,
    ) -> Result<Response<pb::SetNodeStateReply>, Status> {
        let operator = require_operator(request.extensions())?;
        self.nodes.set_state(&operator, request.into_inner()).await?;
        Ok(Response::new(pb::SetNodeStateReply {}))
    }

    async fn move_shard(&self, request: Request<pb::MoveShardRequest>) -> Result<Response<pb::MoveShardReply>, Status> {
        let operator = require_operator(request.extensions())?;
        self.nodes.place_shard(&operator, request.into_inner()).await?;
        Ok(Response::new(pb::MoveShardReply {}))
    }

    async fn move_slots(&self, request: Request<pb::MoveSlotsRequest>) -> Result<Response<pb::MoveSlotsReply>, Status> {
        require_operator(request.extensions())?;
        self.slot_migrations.start(request.into_inner()).await?;
        Ok(Response::new(pb::MoveSlotsReply {}))
    }

    async fn transfer_leader(
        &self,
        request: Request<pb::TransferLeaderRequest>,
    ) -> Result<Response<pb::TransferLeaderReply>, Status> {
        self.nodes.request_leader_transfer(request.into_inner()).await?;
        Ok(Response::new(pb::TransferLeaderReply {}))
    }

    async fn set_region_policy(
        &self,
        request: Request<pb::SetRegionPolicyRequest>,
    ) -> Result<Response<pb::SetRegionPolicyReply>, Status> {
        let operator = require_operator(request.extensions())?;
        self.nodes.set_policy(&operator, request.into_inner()).await?;
        Ok(Response::new(pb::SetRegionPolicyReply {}))
    }

    async fn move_account(
        &self,
        request: Request<pb::MoveAccountRequest>,
    ) -> Result<Response<pb::MoveAccountReply>, Status> {
        let operator = require_operator(request.extensions())?;
        self.start_account_migration(&operator, request.into_inner()).await?;
        Ok(Response::new(pb::MoveAccountReply {}))
    }

    async fn get_cluster_status(
        &self,
        _: Request<pb::GetClusterStatusRequest>,
    ) -> Result<Response<pb::GetClusterStatusReply>, Status> {
        Ok(Response::new(self.upgrades.cluster_status().await?))
    }

    async fn finalize_upgrade(
        &self,
        request: Request<pb::FinalizeUpgradeRequest>,
    ) -> Result<Response<pb::FinalizeUpgradeReply>, Status> {
        require_operator(request.extensions())?;
        Ok(Response::new(pb::FinalizeUpgradeReply { cluster_version: self.upgrades.finalize().await?.0 }))
    }

    async fn set_cluster_setting(
        &self,
        request: Request<pb::SetClusterSettingRequest>,
    ) -> Result<Response<pb::SetClusterSettingReply>, Status> {
        let operator = require_operator(request.extensions())?;
        self.upgrades.set_setting(&operator, request.into_inner()).await?;
        Ok(Response::new(pb::SetClusterSettingReply {}))
    }
}

impl AdminService {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        Self {
            router: shared.router.clone(),
            accounts: shared.accounts.clone(),
            versions: shared.versions.clone(),
            importer: Importer::new(shared),
            sweeper: Sweeper::new(shared),
            region_keys: RegionKeyAdmin::new(shared),
            topology: Topology::new(shared),
            nodes: NodeAdmin::new(shared),
            slot_migrations: SlotMigrations::new(shared),
            upgrades: Upgrades::new(shared),
        }
    }

    async fn start_account_migration(&self, operator: &str, request: pb::MoveAccountRequest) -> Result<(), Failure> {
        let account = convert::account_id(&request.account, "account")?;
        let id = convert::request_id(&request.request_id, "request_id")?;
        let to = self.router.known_region(&request.region, "region")?;
        let submission = operator_submission(id, operator, Command::MoveHome { account: account.clone(), to });
        match self.accounts.submit(&account, "", submission).await {
            Ok((Outcome::Done, _)) => Ok(()),
            Ok(_) => Err(unexpected()),
            Err(failure) if failure.is_invalid("size") => {
                Err(failure.expecting("a shorter history; any account can move after `kindred ctl upgrade finalize`"))
            }
            Err(failure) => Err(failure),
        }
    }
}
