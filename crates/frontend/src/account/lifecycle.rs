//! The `kindred.account.v1.Lifecycle` service: the primary signs out or approves its successor, and an operator takes
//! access away.

use std::sync::Arc;

use http::Extensions;
use kindred_core::account::account_recovery::AccountRecoveryStep;
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::outcome::{CommitResult, Outcome};
use kindred_core::state_machine::command::Command;
use kindred_wire::convert;
use kindred_wire::pb::account::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::status::{Failure, WHY};
use tonic::{Request, Response, Status};

use super::account_recovery::recovery_id;
use super::revoke::Revoker;
use crate::health::counting::sessions::SessionCall;
use crate::health::monitor::Monitor;
use crate::linking::incident::{Confirmation, Incidents};
use crate::request::principal::RequestPrincipal;
use crate::request::reply::{NonceResult, feed_position, invalid, reply, unexpected};
use crate::routing::ShardRouter;
use crate::routing::accounts::AccountRouter;
use crate::routing::version_checks::VersionChecks;
use crate::subsystems::Subsystems;

pub(crate) struct LifecycleService {
    router: Arc<ShardRouter>,
    versions: Arc<VersionChecks>,
    accounts: Arc<AccountRouter>,
    monitor: Arc<Monitor>,
    incidents: Incidents,
    revoker: Revoker,
}

#[tonic::async_trait]
impl pb::lifecycle_server::Lifecycle for LifecycleService {
    async fn sign_out_primary(
        &self,
        request: Request<pb::SignOutPrimaryRequest>,
    ) -> Result<Response<pb::SignOutPrimaryReply>, Status> {
        let (metadata, extensions, request) = request.into_parts();
        let call = SessionCall::new(&self.monitor, &metadata, request.proof.as_ref());
        let result = self.sign_out(&extensions, Confirmation::of(&metadata), request).await?;
        call.announce_unlink(|account| self.accounts.likely_shard(account, ""));
        reply(Ok(result))
    }

    async fn approve_recovery(
        &self,
        request: Request<pb::ApproveRecoveryRequest>,
    ) -> Result<Response<pb::ApproveRecoveryReply>, Status> {
        let (_, extensions, request) = request.into_parts();
        reply(self.approve(&extensions, request).await)
    }

    async fn reject_recovery(
        &self,
        request: Request<pb::RejectRecoveryRequest>,
    ) -> Result<Response<pb::RejectRecoveryReply>, Status> {
        let (_, extensions, request) = request.into_parts();
        let principal = RequestPrincipal::from_request(&extensions, None, &request.account, &request.request_id)?;
        let step = AccountRecoveryStep::Cancel { recovery: recovery_id(&request.recovery)? };
        let command = Command::AccountRecovery { account: principal.account().clone(), step };
        let (outcome, _) = self.accounts.submit(principal.account(), "", principal.submission(command)).await?;
        Ok(Response::new(pb::RejectRecoveryReply { cancelled: matches!(outcome, Outcome::AccountRecovery(Some(_))) }))
    }

    async fn revoke_access(
        &self,
        request: Request<pb::RevokeAccessRequest>,
    ) -> Result<Response<pb::RevokeAccessReply>, Status> {
        let (_, extensions, request) = request.into_parts();
        let principal = RequestPrincipal::from_request(&extensions, None, &request.account, &request.request_id)?;
        Ok(Response::new(self.revoker.revoke(&principal, request.end_companions).await?))
    }
}

impl LifecycleService {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        Self {
            router: shared.router.clone(),
            versions: shared.versions.clone(),
            accounts: shared.accounts.clone(),
            monitor: shared.monitor.clone(),
            incidents: Incidents::new(shared),
            revoker: Revoker::new(shared),
        }
    }

    /// Reads `set_version` first. The command ends nothing if the session set has changed since (I2).
    async fn sign_out(
        &self,
        extensions: &Extensions,
        confirmation: Confirmation,
        request: pb::SignOutPrimaryRequest,
    ) -> NonceResult<pb::SignOutPrimaryReply> {
        let pb::SignOutPrimaryRequest {
            proof,
            end_companions,
            home_region,
            account,
            request_id,
            session,
            skip_recovery_wait,
        } = request;
        let principal = RequestPrincipal::from_request(extensions, proof, &account, &request_id)?;
        let account = principal.account();
        let caller = principal.session();
        let named = match (session.is_empty(), caller) {
            (true, _) => None,
            (false, None) => Some(convert::session_id(&session, "session")?),
            (false, Some(_)) => return Err(invalid("session").expecting("nothing, because the proof names it")),
        };
        let (home, found, _) = self.accounts.read_for_caller(caller.as_ref(), account, &home_region).await?;
        // An incident never holds back an operator who ends one named session (I30).
        if end_companions || named.is_none() {
            self.incidents.require_confirmation(confirmation, account, home, principal.request()).await?;
        }
        // No live account has version 0, so the shard refuses the command unless it has a stored reply.
        let is_named = named.is_none() || named == found.primary().map(|primary| primary.id);
        let set_version = if is_named { found.set_version } else { 0 };
        let keeps_wait = caller.is_none() && !skip_recovery_wait && self.versions.is_at(ClusterVersion::REMOVALS);
        let command = Command::SignOutPrimary { account: account.clone(), end_companions, set_version, keeps_wait };
        let advice = "only the primary can sign itself out with this call; a companion signs out with Session/Unlink";
        match self.submit(&principal, &self.router.region_name(home), command, advice).await? {
            (Outcome::EndedOthers { tombstones, set_version, auth_epoch }, committed) => {
                let tombstones = tombstones.iter().map(convert::tombstone).collect();
                let position = feed_position(&committed);
                Ok((pb::SignOutPrimaryReply { tombstones, set_version, auth_epoch, position }, committed.nonce))
            }
            _ => Err(unexpected()),
        }
    }

    async fn approve(
        &self,
        extensions: &Extensions,
        request: pb::ApproveRecoveryRequest,
    ) -> NonceResult<pb::ApproveRecoveryReply> {
        let principal =
            RequestPrincipal::from_request(extensions, request.proof, &request.account, &request.request_id)?;
        let step = AccountRecoveryStep::Approve { recovery: recovery_id(&request.recovery)? };
        let command = Command::AccountRecovery { account: principal.account().clone(), step };
        let advice = "only the primary can approve a new phone; use the old phone, or let the waiting period pass";
        match self.submit(&principal, &request.home_region, command, advice).await? {
            (Outcome::AccountRecovery(ready), committed) => {
                Ok((pb::ApproveRecoveryReply { approved: ready.is_some() }, committed.nonce))
            }
            _ => Err(unexpected()),
        }
    }

    /// `advice` is for a companion, which may use neither command.
    async fn submit(
        &self,
        principal: &RequestPrincipal,
        hint: &str,
        command: Command,
        advice: &str,
    ) -> Result<(Outcome, CommitResult), Failure> {
        let result = self.accounts.submit(principal.account(), hint, principal.submission(command)).await;
        result.map_err(|failure| match failure.reason {
            Reason::CallerNotAllowed => failure.with(WHY, advice),
            _ => failure,
        })
    }
}
