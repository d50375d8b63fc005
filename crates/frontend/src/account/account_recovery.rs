//! The `kindred.account.v1.AccountRecovery` service. The caller, a gateway, has verified who owns the account.

use std::sync::Arc;
use std::time::Duration;

use kindred_core::account::account_recovery::{
    AccountRecoveryStatus, AccountRecoveryStep, METHOD_COMPLETE, complete_hash,
};
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::env::Env;
use kindred_core::id::{AccountId, AccountRecoveryId, PublicKey, SessionId};
use kindred_core::limits::{ACCOUNT_RECOVERY_WAIT_MS_DEFAULT, ACCOUNT_RECOVERY_WAIT_MS_MAX};
use kindred_core::model::{Account, AccountRecovery, Rejection};
use kindred_core::outcome::Outcome;
use kindred_core::state_machine::command::Command;
use kindred_wire::convert;
use kindred_wire::pb::account::v1 as pb;
use kindred_wire::pb::account::v1::complete_recovery_reply::Outcome as Progress;
use kindred_wire::reason::Reason;
use kindred_wire::status::{Failure, WHY};
use tonic::{Request, Response, Status};

use super::names::Names;
use super::reported_login::{ReportedLogin, explain_old_login, old_login};
use crate::health::counting::sessions::SessionCall;
use crate::health::monitor::Monitor;
use crate::linking::incident::{Confirmation, Incidents};
use crate::proofs::Proofs;
use crate::request::listing::recovery_to_proto;
use crate::request::reply::{NonceResult, invalid, reply, unexpected};
use crate::request::submission::SignedRequest;
use crate::routing::ShardRouter;
use crate::routing::accounts::AccountRouter;
use crate::routing::version_checks::VersionChecks;
use crate::subsystems::Subsystems;

/// Attempts at completing a recovery while the sessions that it ends keep changing.
const COMPLETE_ATTEMPTS_MAX: u32 = 3;

pub(crate) struct AccountRecoveryService {
    env: Env,
    monitor: Arc<Monitor>,
    router: Arc<ShardRouter>,
    versions: Arc<VersionChecks>,
    accounts: Arc<AccountRouter>,
    proofs: Arc<Proofs>,
    incidents: Incidents,
    names: Names,
    /// The waiting period; `None` if account recovery is disabled.
    wait: Option<Duration>,
}

#[tonic::async_trait]
impl pb::account_recovery_server::AccountRecovery for AccountRecoveryService {
    async fn start_recovery(
        &self,
        request: Request<pb::StartRecoveryRequest>,
    ) -> Result<Response<pb::StartRecoveryReply>, Status> {
        let login = ReportedLogin::of(request.metadata())?;
        let (metadata, _, request) = request.into_parts();
        let call = SessionCall::new(&self.monitor, &metadata, request.proof.as_ref());
        let call = call.sign_in(request.device.as_ref(), &[]);
        reply(call.finish(self.start(request, &login).await).map_err(explain_old_login))
    }

    async fn complete_recovery(
        &self,
        request: Request<pb::CompleteRecoveryRequest>,
    ) -> Result<Response<pb::CompleteRecoveryReply>, Status> {
        let confirmation = Confirmation::of(request.metadata());
        let (progress, nonce) = self.complete(confirmation, request.into_inner()).await?;
        reply(Ok((pb::CompleteRecoveryReply { outcome: Some(progress) }, nonce)))
    }

    async fn cancel_recovery(
        &self,
        request: Request<pb::CancelRecoveryRequest>,
    ) -> Result<Response<pb::CancelRecoveryReply>, Status> {
        reply(self.cancel(request.into_inner()).await)
    }
}

impl AccountRecoveryService {
    pub(crate) fn new(shared: &Subsystems, wait: Option<Duration>) -> Self {
        Self {
            env: shared.env.clone(),
            monitor: shared.monitor.clone(),
            router: shared.router.clone(),
            versions: shared.versions.clone(),
            accounts: shared.accounts.clone(),
            proofs: shared.proofs.clone(),
            incidents: Incidents::new(shared),
            names: Names::new(shared),
            wait,
        }
    }

    async fn start(
        &self,
        request: pb::StartRecoveryRequest,
        login: &ReportedLogin,
    ) -> NonceResult<pb::StartRecoveryReply> {
        let device = convert::decode_device(request.device)?;
        let (signed, account, device_key) = signed_by_new_key(request.proof, &request.device_key)?;
        let wall_ms = self.env.clock.wall_ms();
        let revoked = |found: &Account| found.logins_revoked_wall_ms;
        let is_undated = self.versions.is_at(ClusterVersion::REMOVALS)
            && login.is_undated(&self.accounts, &account, &request.home_region, wall_ms, revoked).await?;
        let wait_ms = self.wait_ms(&account, &request.home_region, is_undated).await?;
        self.refuse_old_login(&account, &request.home_region, login).await?;
        let end_companions = request.end_companions;
        let step = match login.age_ms {
            Some(login_age_ms) => AccountRecoveryStep::StartAfterLogin {
                device_key,
                device,
                end_companions,
                wait_ms,
                login_age_ms,
                is_undated,
            },
            None => AccountRecoveryStep::Start { device_key, device, end_companions, wait_ms },
        };
        let submission = signed.submission(Command::AccountRecovery { account: account.clone(), step });
        match self.accounts.submit(&account, &request.home_region, submission).await? {
            (Outcome::AccountRecovery(Some(recovery)), committed) => {
                // A login that has to wait may be stolen, so it changes nothing that the devices show.
                if login.name.is_some()
                    && recovery.ready_at_ms <= committed.shard_time_ms
                    && let Ok((_, found, _)) = self.accounts.read(&account, &request.home_region).await
                {
                    self.names.adopt(&found, login).await;
                }
                let recovery = Some(recovery_to_proto(&recovery, committed.shard_time_ms));
                Ok((pb::StartRecoveryReply { recovery }, committed.nonce))
            }
            _ => Err(unexpected()),
        }
    }

    /// Keeps a device that was signed out from becoming the primary at once, with the login that it holds. From cluster
    /// version 5 the shard does so.
    async fn refuse_old_login(&self, id: &AccountId, hint: &str, login: &ReportedLogin) -> Result<(), Failure> {
        let Some(age_ms) = login.age_ms.filter(|_| !self.versions.is_at(ClusterVersion::REMOVALS)) else {
            return Ok(());
        };
        let now_ms = self.env.clock.wall_ms();
        let (_, account, _) = self.accounts.read(id, hint).await?;
        if account.primary().is_none() && account.has_signed_out_login(age_ms, now_ms) {
            return Err(old_login());
        }
        Ok(())
    }

    /// The waiting period to propose. Even if account recovery is disabled, a primary that signed out can be succeeded.
    async fn wait_ms(&self, account: &AccountId, hint: &str, is_undated: bool) -> Result<u64, Failure> {
        match self.enabled_wait() {
            Ok(wait) => Ok(u64::try_from(wait.as_millis()).unwrap_or(u64::MAX)),
            Err(refusal) => match self.accounts.read(account, hint).await {
                // The shard ignores the period, unless another device has become the primary since this read.
                Ok((_, found, _)) if found.skips_recovery_wait(is_undated) => Ok(ACCOUNT_RECOVERY_WAIT_MS_MAX),
                // An undated login must wait, but a refusal would leave the owner who has logged out no way in.
                Ok((_, found, _)) if found.awaits_primary => Ok(ACCOUNT_RECOVERY_WAIT_MS_DEFAULT),
                Err(failure) if failure.retry_after_ms.is_some() => Err(failure),
                _ => Err(refusal),
            },
        }
    }

    /// Answers from a linearizable read unless the recovery is ready, so that polling adds nothing to the log.
    async fn complete(
        &self,
        confirmation: Confirmation,
        request: pb::CompleteRecoveryRequest,
    ) -> NonceResult<Progress> {
        let (signed, id, device_key) = signed_by_new_key(request.proof, &request.device_key)?;
        if !self.proofs.is_valid(&device_key, METHOD_COMPLETE, &signed.proof, &complete_hash(&id, &device_key)) {
            return Err(Failure::new(Reason::ProofInvalid));
        }
        for _ in 0..COMPLETE_ATTEMPTS_MAX {
            let (home, account, read) = self.accounts.read(&id, &request.home_region).await?;
            let home_region = self.router.region_name(home);
            let progress = match account.account_recovery_status(&device_key, read.shard_time_ms) {
                AccountRecoveryStatus::Ready(recovery) => {
                    if !account.awaits_primary || !recovery.sessions_to_end(&account).is_empty() {
                        self.incidents.require_confirmation(confirmation, &id, home, signed.proof.request).await?;
                    }
                    match self.replace_primary(&signed, &account, recovery, &home_region).await {
                        Err(failure) if failure.reason == Reason::SetVersionConflict => continue,
                        result => return result,
                    }
                }
                AccountRecoveryStatus::Recovered(session) => Ok(recovered(session, account.auth_epoch, &home_region)),
                AccountRecoveryStatus::Waiting(recovery) | AccountRecoveryStatus::Objected(recovery) => {
                    Ok(unfinished(Some(recovery), read.shard_time_ms))
                }
                // Any key can ask this, so a check of its nonce would tell a stranger that the account exists.
                AccountRecoveryStatus::Absent => return Ok((unfinished(None, read.shard_time_ms), Vec::new())),
                AccountRecoveryStatus::KeyLinked(session) => Err(Rejection::DeviceKeyAlreadyLinked { session }),
            };
            let nonce = self.proofs.check_nonce(read.shard, &signed.proof.nonce).await?;
            return Ok((progress.map_err(|rejection| Failure::from(&rejection))?, nonce));
        }
        let failure = Failure::new(Reason::Overloaded).with(kindred_wire::status::SCOPE, "account");
        Err(failure.with(WHY, "the account's sessions keep changing; try again"))
    }

    /// The shard decides again, so an objection that commits after the read still wins.
    async fn replace_primary(
        &self,
        signed: &SignedRequest,
        account: &Account,
        recovery: &AccountRecovery,
        home_region: &str,
    ) -> NonceResult<Progress> {
        if !account.awaits_primary {
            self.enabled_wait()?;
        }
        let ends = recovery.sessions_to_end(account).iter().map(|session| session.id).collect();
        let step = AccountRecoveryStep::Complete { device_key: recovery.device_key, ends };
        let submission = signed.submission(Command::AccountRecovery { account: account.id.clone(), step });
        let (outcome, committed) = self.accounts.submit(&account.id, home_region, submission).await?;
        let progress = match outcome {
            Outcome::Replaced { session, auth_epoch, .. } => recovered(session, auth_epoch, home_region),
            Outcome::AccountRecovery(recovery) => unfinished(recovery.as_deref(), committed.shard_time_ms),
            _ => return Err(unexpected()),
        };
        Ok((progress, committed.nonce))
    }

    /// Works where account recovery is disabled too, because another node may have started one.
    async fn cancel(&self, request: pb::CancelRecoveryRequest) -> NonceResult<pb::CancelRecoveryReply> {
        let signed = SignedRequest::decode(request.proof)?;
        let account = signed.account()?;
        signed.session()?;
        let recovery = recovery_id(&request.recovery)?;
        let step = AccountRecoveryStep::Cancel { recovery };
        let submission = signed.submission(Command::AccountRecovery { account: account.clone(), step });
        match self.accounts.submit(&account, &request.home_region, submission).await? {
            (Outcome::AccountRecovery(objected), committed) => {
                Ok((pb::CancelRecoveryReply { cancelled: objected.is_some() }, committed.nonce))
            }
            _ => Err(unexpected()),
        }
    }

    fn enabled_wait(&self) -> Result<Duration, Failure> {
        let why = "account recovery is disabled (account_recovery.wait is off); ask an operator to replace the primary";
        self.wait.ok_or_else(|| Failure::new(Reason::CallerNotAllowed).with(WHY, why))
    }
}

pub(super) fn recovery_id(bytes: &[u8]) -> Result<AccountRecoveryId, Failure> {
    AccountRecoveryId::from_slice(bytes)
        .ok_or_else(|| invalid("recovery").expecting(format!("exactly {} bytes", AccountRecoveryId::LEN)))
}

/// Decodes a proof that must name an account, no session, and `device_key` as its signer.
pub(super) fn signed_by_new_key(
    proof: Option<kindred_wire::pb::session::v1::DeviceProof>,
    device_key: &[u8],
) -> Result<(SignedRequest, AccountId, PublicKey), Failure> {
    let signed = SignedRequest::decode(proof)?;
    let account = signed.account()?;
    let device_key = convert::device_key(device_key, "device_key")?;
    if signed.proof.session.is_some() || signed.key != device_key {
        return Err(Failure::new(Reason::ProofInvalid));
    }
    Ok((signed, account, device_key))
}

fn recovered(session: SessionId, auth_epoch: u64, home_region: &str) -> Progress {
    let session = convert::raw(session.as_bytes());
    let home_region = home_region.to_owned();
    Progress::Recovered(pb::Recovered { session, auth_epoch, home_region })
}

fn unfinished(recovery: Option<&AccountRecovery>, now_ms: u64) -> Progress {
    match recovery {
        Some(waiting) if !waiting.has_objection => Progress::Waiting(recovery_to_proto(waiting, now_ms)),
        _ => Progress::None(pb::NoRecovery { objected: recovery.is_some() }),
    }
}
