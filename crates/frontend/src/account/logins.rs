//! The `kindred.account.v1.Logins` service. The caller of `Join`, a gateway, has verified who owns the account.

use std::sync::Arc;

use kindred_core::account::access::Login;
use kindred_core::account::join::Join;
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::env::Env;
use kindred_core::id::{AccountId, RegionIndex};
use kindred_core::model::{Account, DirectoryEntry};
use kindred_core::outcome::Outcome;
use kindred_core::request_hash::{self, METHOD_JOIN};
use kindred_core::state_machine::command::Command;
use kindred_wire::convert;
use kindred_wire::pb::account::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::status::{Failure, JOIN, WHY};
use tonic::{Request, Response, Status};

use super::account_recovery::signed_by_new_key;
use super::claims::Claims;
use super::names::Names;
use super::reported_login::{ReportedLogin, old_login};
use crate::health::counting::sessions::SessionCall;
use crate::health::monitor::Monitor;
use crate::proofs::Proofs;
use crate::request::principal::RequestPrincipal;
use crate::request::reply::{NonceResult, reply, unexpected};
use crate::request::submission::SignedRequest;
use crate::routing::ShardRouter;
use crate::routing::accounts::AccountRouter;
use crate::routing::version_checks::VersionChecks;
use crate::subsystems::Subsystems;

/// Whether a login may add a companion to its account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum JoinMode {
    #[default]
    Off,
    /// Only in an account without a phone. Elsewhere a sibling must approve a ticket.
    Approval,
    Allowed,
}

impl std::str::FromStr for JoinMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut all = [Self::Off, Self::Approval, Self::Allowed].into_iter();
        let found = all.find(|mode| text.trim().eq_ignore_ascii_case(mode.name()));
        found.ok_or_else(|| format!("invalid value `{text}`, expected `off`, `approval` or `allowed`"))
    }
}

impl JoinMode {
    /// The value of `accounts.join`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Approval => "approval",
            Self::Allowed => "allowed",
        }
    }
}

pub(crate) struct LoginsService {
    env: Env,
    monitor: Arc<Monitor>,
    router: Arc<ShardRouter>,
    versions: Arc<VersionChecks>,
    accounts: Arc<AccountRouter>,
    proofs: Arc<Proofs>,
    claims: Claims,
    names: Names,
    mode: JoinMode,
}

#[tonic::async_trait]
impl pb::logins_server::Logins for LoginsService {
    async fn join(&self, request: Request<pb::JoinRequest>) -> Result<Response<pb::JoinReply>, Status> {
        let (metadata, _, request) = request.into_parts();
        let login = ReportedLogin::of(&metadata)?;
        let call = SessionCall::new(&self.monitor, &metadata, request.proof.as_ref());
        let call = call.sign_in(request.device.as_ref(), &[]);
        let result = match self.add_companion(request, &login).await {
            // The device goes on to open a ticket or to become the primary, and is counted there.
            Err(failure) if matches!(failure.reason, Reason::StepUpRequired | Reason::AccountNotFound) => {
                call.discard();
                Err(failure)
            }
            result => call.finish(result),
        };
        reply(result.map_err(explain))
    }

    async fn set_name(&self, request: Request<pb::SetNameRequest>) -> Result<Response<pb::SetNameReply>, Status> {
        let (_, extensions, request) = request.into_parts();
        let principal = RequestPrincipal::from_request(&extensions, None, &request.account, &request.request_id)?;
        self.names.set(&principal, &request.name, &request.home_region).await?;
        Ok(Response::new(pb::SetNameReply {}))
    }
}

impl LoginsService {
    pub(crate) fn new(shared: &Subsystems, mode: JoinMode, reuses_deleted_ids: bool) -> Self {
        Self {
            env: shared.env.clone(),
            monitor: shared.monitor.clone(),
            router: shared.router.clone(),
            versions: shared.versions.clone(),
            accounts: shared.accounts.clone(),
            proofs: shared.proofs.clone(),
            claims: Claims::new(shared, reuses_deleted_ids),
            names: Names::new(shared),
            mode,
        }
    }

    async fn add_companion(&self, request: pb::JoinRequest, login: &ReportedLogin) -> NonceResult<pb::JoinReply> {
        let (signed, account, device_key) = signed_by_new_key(request.proof, &request.device_key)?;
        let device = convert::decode_device(request.device)?;
        let session_lifetime_ms = convert::decode_lifetime(request.session_lifetime_ms)?;
        self.require_enabled()?;
        let arguments = request_hash::join(&account, &device_key, &device, session_lifetime_ms);
        if !self.proofs.is_valid(&device_key, METHOD_JOIN, &signed.proof, &arguments) {
            return Err(Failure::new(Reason::ProofInvalid));
        }
        let companions_max = self.policy_limit()?;
        let (home, claimed) = match self.accounts.read(&account, &request.home_region).await {
            Err(missing) if missing.reason == Reason::AccountNotFound && !request.needs_primary => {
                Box::pin(self.claim(&account, &request.home_region, &signed)).await?
            }
            found => (found?.0, None),
        };
        let wall_ms = self.env.clock.wall_ms();
        let removed = |found: &Account| found.logins_revoked_wall_ms.max(found.signed_out_wall_ms);
        let is_login_undated = self.versions.is_at(ClusterVersion::REMOVALS)
            && login.is_undated(&self.accounts, &account, &request.home_region, wall_ms, removed).await?;
        let join = Join {
            account,
            claim: claimed.as_ref().map(|entry| entry.claim),
            home,
            device_key,
            device,
            login: Login::new(login.age_now_ms(), claimed.map_or(0, |entry| entry.logins_revoked_wall_ms)),
            is_login_undated,
            session_lifetime_ms,
            needs_approval: self.mode == JoinMode::Approval,
            needs_primary: request.needs_primary,
            companions_max,
        };
        self.commit(&signed, join, login).await
    }

    fn require_enabled(&self) -> Result<(), Failure> {
        if self.mode == JoinMode::Off {
            let why = "a login cannot add a device, because accounts.join is off; link it from a device that is signed \
                       in, or ask the operator to set accounts.join to `approval` or `allowed`";
            return Err(Failure::new(Reason::CallerNotAllowed).with(JOIN, self.mode.name()).with(WHY, why));
        }
        Ok(())
    }

    /// The active policy's companion limit. A candidate policy does not apply, because its guardrail sees only tickets.
    fn policy_limit(&self) -> Result<Option<u32>, Failure> {
        self.versions.require_policy_known()?;
        Ok(self.router.shards().registry().linking.active.companions_max)
    }

    /// Claims the id of a new account. Returns no entry if another device has just created the account.
    async fn claim(
        &self,
        account: &AccountId,
        home_region: &str,
        signed: &SignedRequest,
    ) -> Result<(RegionIndex, Option<DirectoryEntry>), Failure> {
        match self.claims.claim(account, home_region, signed).await {
            Err(exists) if exists.reason == Reason::AccountExists => match self.accounts.read(account, "").await {
                Err(missing) if missing.reason == Reason::AccountNotFound => Err(exists),
                found => Ok((found?.0, None)),
            },
            claimed => claimed.map(|entry| (entry.home, Some(entry))),
        }
    }

    async fn commit(&self, signed: &SignedRequest, join: Join, login: &ReportedLogin) -> NonceResult<pb::JoinReply> {
        let account = join.account.clone();
        let hint = self.router.region_name(join.home);
        let has_claim = join.claim.is_some();
        let unknown = || Failure::new(Reason::OutcomeUnknown);
        let submission = signed.submission(Command::Join(Box::new(join)));
        let (session, committed) = match self.accounts.submit(&account, &hint, submission).await {
            Ok((Outcome::Session(session), committed)) => (session.id, committed),
            Ok((Outcome::Ended(tombstone), _)) => return Err(Failure::signed_out(convert::tombstone(&tombstone))),
            Ok((Outcome::EndedBefore(stub), _)) => return Err(Failure::signed_out(convert::stub(&stub))),
            Ok(_) => return Err(unexpected()),
            // The claim is committed, so the failure must not report that the request had no effect.
            Err(failure) if has_claim && failure.retry_after_ms.is_some() => return Err(unknown()),
            Err(failure) => return Err(failure),
        };
        let (home, found, _) = self.accounts.read(&account, &hint).await.map_err(|_| unknown())?;
        self.names.adopt(&found, login).await;
        let session = convert::raw(session.as_bytes());
        let home_region = self.router.region_name(home);
        Ok((pb::JoinReply { session, auth_epoch: found.auth_epoch, home_region }, committed.nonce))
    }
}

/// Replaces the advice of the refusals that mean something else in other calls.
fn explain(failure: Failure) -> Failure {
    match failure.reason {
        Reason::StepUpRequired => {
            let why = "a device of the account must approve this one; open a ticket with a typed code for the account";
            failure.with(JOIN, JoinMode::Approval.name()).with(WHY, why)
        }
        Reason::CompanionLimitReached => {
            failure.with(WHY, "sign a device out first, from another device or through the app's backend")
        }
        Reason::AccountNotFound => failure.with(WHY, "the account has no primary; sign in as its primary instead"),
        _ if failure.is_invalid("login") => old_login(),
        _ => failure,
    }
}
