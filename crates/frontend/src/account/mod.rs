//! The `kindred.account.v1.Account` service.

pub(crate) mod account_recovery;
mod claims;
pub(crate) mod lifecycle;
pub(crate) mod logins;
pub(crate) mod manage;
mod names;
mod register;
mod reported_login;
mod revoke;

use std::sync::Arc;

use kindred_core::model::{Account, Role};
use kindred_wire::convert;
use kindred_wire::convert::audit;
use kindred_wire::pb::account::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::shards::ReadResult;
use kindred_wire::status::Failure;
use tonic::{Request, Response, Status};

use self::manage::AccountManager;
use self::register::Registrar;
use self::reported_login::{ReportedLogin, explain_old_login};
use crate::health::counting::sessions::SessionCall;
use crate::health::monitor::Monitor;
use crate::linking::incident::Confirmation;
use crate::request::listing::pending_recovery;
use crate::request::principal::require_operator;
use crate::request::reply::{reply, saturating_u32};
use crate::routing::ShardRouter;
use crate::routing::accounts::AccountRouter;
use crate::subsystems::Subsystems;
use crate::suspensions::{Suspensions, without_request};

pub(crate) struct AccountService {
    monitor: Arc<Monitor>,
    router: Arc<ShardRouter>,
    accounts: Arc<AccountRouter>,
    suspensions: Arc<Suspensions>,
    manager: AccountManager,
    registrar: Registrar,
}

#[tonic::async_trait]
impl pb::account_server::Account for AccountService {
    async fn get_cluster(&self, _: Request<pb::GetClusterRequest>) -> Result<Response<pb::GetClusterReply>, Status> {
        let map = self.router.shards().map();
        // Never return a placeholder: proofs signed for the wrong cluster id are rejected permanently.
        let cluster = self.router.shards().cluster().ok_or_else(|| Failure::new(Reason::ShardUnavailable))?;
        Ok(Response::new(pb::GetClusterReply {
            cluster: convert::raw(cluster.as_bytes()),
            regions: map.regions.iter().map(|r| r.name.clone()).collect(),
            region: self.router.region_name(self.router.shards().region()),
            instance: self.router.shards().instance().0,
        }))
    }

    async fn register(&self, request: Request<pb::RegisterRequest>) -> Result<Response<pb::RegisterReply>, Status> {
        let login = ReportedLogin::of(request.metadata())?;
        let (metadata, _, request) = request.into_parts();
        let call = SessionCall::new(&self.monitor, &metadata, request.proof.as_ref());
        let call = call.sign_in(request.device.as_ref(), &request.account);
        reply(call.finish(self.registrar.register(request, &login).await).map_err(explain_old_login))
    }

    async fn get_account(
        &self,
        request: Request<pb::GetAccountRequest>,
    ) -> Result<Response<pb::GetAccountReply>, Status> {
        let (_, extensions, request) = request.into_parts();
        let mut reply = self.read_account(request).await?;
        if require_operator(&extensions).is_err() {
            reply.suspensions = reply.suspensions.into_iter().map(without_request).collect();
        }
        Ok(Response::new(reply))
    }

    async fn set_limit(&self, request: Request<pb::SetLimitRequest>) -> Result<Response<pb::SetLimitReply>, Status> {
        let (_, extensions, request) = request.into_parts();
        reply(self.manager.change_limit(&extensions, request).await)
    }

    async fn replace_primary(
        &self,
        request: Request<pb::ReplacePrimaryRequest>,
    ) -> Result<Response<pb::ReplacePrimaryReply>, Status> {
        let (metadata, extensions, request) = request.into_parts();
        reply(self.manager.change_primary(&extensions, Confirmation::of(&metadata), request).await)
    }

    async fn lock(&self, request: Request<pb::LockRequest>) -> Result<Response<pb::LockReply>, Status> {
        let (_, extensions, r) = request.into_parts();
        let locked = self.manager.lock_account(&extensions, &r.account, &r.request_id, &r.home_region, true).await?;
        let (auth_epoch, set_version, log_index) = locked;
        Ok(Response::new(pb::LockReply { auth_epoch, log_index, set_version }))
    }

    async fn unlock(&self, request: Request<pb::UnlockRequest>) -> Result<Response<pb::UnlockReply>, Status> {
        let (_, extensions, r) = request.into_parts();
        let unlocked = self.manager.lock_account(&extensions, &r.account, &r.request_id, &r.home_region, false).await?;
        let (auth_epoch, set_version, log_index) = unlocked;
        Ok(Response::new(pb::UnlockReply { auth_epoch, log_index, set_version }))
    }

    async fn delete(&self, request: Request<pb::DeleteRequest>) -> Result<Response<pb::DeleteReply>, Status> {
        let (_, extensions, request) = request.into_parts();
        reply(self.manager.delete_account(&extensions, request).await)
    }
}

impl AccountService {
    pub(crate) fn new(shared: &Subsystems, reuses_deleted_ids: bool) -> Self {
        Self {
            monitor: shared.monitor.clone(),
            router: shared.router.clone(),
            accounts: shared.accounts.clone(),
            suspensions: shared.suspensions.clone(),
            manager: AccountManager::new(shared),
            registrar: Registrar::new(shared, reuses_deleted_ids),
        }
    }

    async fn read_account(&self, request: pb::GetAccountRequest) -> Result<pb::GetAccountReply, Failure> {
        let id = convert::account_id(&request.account, "account")?;
        let (home, account, read) = self.accounts.read(&id, &request.home_region).await?;
        let companions = account.sessions.iter().filter(|s| s.role == Role::Companion).count();
        Ok(pb::GetAccountReply {
            account: request.account,
            account_name: account.name.clone(),
            home_region: self.router.region_name(home),
            home_epoch: account.home_epoch,
            auth_epoch: account.auth_epoch,
            set_version: account.set_version,
            set_digest: convert::raw(account.set_digest.as_bytes()),
            sessions: saturating_u32(account.sessions.len()),
            companions: saturating_u32(companions),
            companion_limit: account.companion_limit,
            shard_time_ms: read.shard_time_ms,
            applied_index: read.applied_index,
            locked: account.locked_at_ms.is_some(),
            locked_for_ms: account.locked_at_ms.map_or(0, |since| read.shard_time_ms.saturating_sub(since)),
            record_version: account.record_version,
            moves: Some(migration_status(&self.router, &account, &read)),
            past: account.audit_trail.iter().map(audit::record_change).collect(),
            suspensions: self.suspensions.pending(&id).await,
            recovery: pending_recovery(&account, read.shard_time_ms),
        })
    }
}

fn migration_status(router: &ShardRouter, found: &Account, read: &ReadResult) -> pb::Moves {
    let in_progress = found.migration.outbound.as_ref().map(|outbound| pb::MoveUnderWay {
        to_region: router.region_name(outbound.to),
        for_ms: read.shard_time_ms.saturating_sub(outbound.since_ms),
        operator: outbound.operator.clone(),
    });
    let latest = found.migration.last_move.as_ref().map(|completed| pb::MoveDone {
        from_region: router.region_name(completed.from),
        set_version: completed.set_version,
        wall_ms: completed.wall_ms,
        operator: completed.operator.clone(),
    });
    pb::Moves { under_way: in_progress, latest }
}
