//! The `kindred.session.v1.Session` service.

mod compromised;
mod link_requests;
pub(crate) mod nonces;
mod reconcile;
mod renew;
pub(crate) mod validate;
mod validate_stream;
pub(crate) mod watch_account;

use std::sync::Arc;

use http::Extensions;
use kindred_admission::Permit;
use kindred_core::crypto::canonical::Canonical;
use kindred_core::env::Env;
use kindred_core::id::{AccountId, RequestId, SessionId};
use kindred_core::limits::LABEL_BYTES_MAX;
use kindred_core::mutant;
use kindred_core::outcome::Outcome;
use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::query::{Answer, Query, SessionStatus};
use kindred_wire::convert;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::why_signed_out_reply::Answer as Why;
use kindred_wire::pb::session::v1::why_signed_out_request::Which;
use kindred_wire::reason::Reason;
use kindred_wire::shards::Consistency;
use kindred_wire::status::{Failure, WHY};
use kindred_wire::token::signing::thumbprint;
use kindred_wire::token::unverified_ids;
use tonic::{Request, Response, Status, Streaming};

use self::reconcile::Reconciler;
use self::renew::Renewer;
use self::validate::Validator;
use self::validate_stream::BatchValidator;
use self::watch_account::AccountWatcher;
use crate::account::manage::AccountManager;
use crate::admission::Admission;
use crate::disaster_recovery::Repairs;
use crate::health::counting::sessions::SessionCall;
use crate::health::monitor::Monitor;
use crate::linking::incident::{Confirmation, Incidents};
use crate::request::listing::listing;
use crate::request::principal::{RequestPrincipal, require_operator};
use crate::request::reply::{NonceResult, feed_position, invalid, reply, unexpected};
use crate::routing::ShardRouter;
use crate::routing::accounts::AccountRouter;
use crate::subsystems::Subsystems;
use crate::suspensions::{Suspensions, UnlinkResult, without_request};
use crate::tokens::signing::TokenSigner;

const SUSPENDED_ADVICE: &str = "keep the credentials and wait: the owner unlinked this device \
    while the account's home region was unreachable";

const PRIMARY_ADVICE: &str = "a device cannot unlink the primary; to sign the primary out, call \
    Lifecycle/SignOutPrimary with its own key";

pub(crate) struct SessionService {
    env: Env,
    router: Arc<ShardRouter>,
    accounts: Arc<AccountRouter>,
    admission: Arc<Admission>,
    monitor: Arc<Monitor>,
    signer: Arc<TokenSigner>,
    suspensions: Arc<Suspensions>,
    incidents: Incidents,
    manager: AccountManager,
    validator: Validator,
    renewer: Renewer,
    repairs: Repairs,
    reconciler: Reconciler,
    batches: Arc<BatchValidator>,
    account_watcher: Arc<AccountWatcher>,
}

#[tonic::async_trait]
impl pb::session_server::Session for SessionService {
    type ValidateStreamStream = validate_stream::ReplyStream;
    type WatchAccountStream = watch_account::EventStream;

    async fn validate(&self, request: Request<pb::ValidateRequest>) -> Result<Response<pb::ValidateReply>, Status> {
        Ok(Response::new(self.validator.verdict(request.into_inner()).await?))
    }

    async fn validate_stream(
        &self,
        request: Request<Streaming<pb::ValidateStreamRequest>>,
    ) -> Result<Response<Self::ValidateStreamStream>, Status> {
        Ok(Response::new(self.batches.clone().replies(request.into_inner())))
    }

    async fn renew_token(
        &self,
        request: Request<pb::RenewTokenRequest>,
    ) -> Result<Response<pb::RenewTokenReply>, Status> {
        let call = SessionCall::new(&self.monitor, request.metadata(), request.get_ref().proof.as_ref());
        let result = self.renewer.renew(request.into_inner()).await;
        call.count_renewal(result.as_ref().map(|(reply, _)| reply));
        reply(result)
    }

    async fn acquire_connection(
        &self,
        request: Request<pb::AcquireConnectionRequest>,
    ) -> Result<Response<pb::AcquireConnectionReply>, Status> {
        Ok(Response::new(self.acquire(request.into_inner()).await?))
    }

    async fn list_sessions(
        &self,
        request: Request<pb::ListSessionsRequest>,
    ) -> Result<Response<pb::ListSessionsReply>, Status> {
        let (_, extensions, request) = request.into_parts();
        let _permit = self.admit_listing(&extensions, &request.account, &request.home_region).await?;
        Ok(Response::new(self.list(request).await?))
    }

    async fn unlink(&self, request: Request<pb::UnlinkRequest>) -> Result<Response<pb::UnlinkReply>, Status> {
        let (metadata, extensions, request) = request.into_parts();
        let call = SessionCall::new(&self.monitor, &metadata, request.proof.as_ref());
        self.unlink_reply(call, self.unlink_one(&extensions, request).await)
    }

    async fn unlink_others(
        &self,
        request: Request<pb::UnlinkOthersRequest>,
    ) -> Result<Response<pb::UnlinkOthersReply>, Status> {
        let (metadata, extensions, request) = request.into_parts();
        let call = SessionCall::new(&self.monitor, &metadata, request.proof.as_ref());
        self.unlink_reply(call, self.unlink_all_others(&extensions, Confirmation::of(&metadata), request).await)
    }

    async fn pin(&self, request: Request<pb::PinRequest>) -> Result<Response<pb::PinReply>, Status> {
        let (_, extensions, request) = request.into_parts();
        reply(self.manager.pin_session(&extensions, request).await)
    }

    async fn rotate_device_key(
        &self,
        request: Request<pb::RotateDeviceKeyRequest>,
    ) -> Result<Response<pb::RotateDeviceKeyReply>, Status> {
        reply(self.manager.change_device_key(request.into_inner()).await)
    }

    async fn why_signed_out(
        &self,
        request: Request<pb::WhySignedOutRequest>,
    ) -> Result<Response<pb::WhySignedOutReply>, Status> {
        Ok(Response::new(self.explain_sign_out(request.into_inner()).await?))
    }

    async fn reconcile(&self, request: Request<pb::ReconcileRequest>) -> Result<Response<pb::ReconcileReply>, Status> {
        let (_, extensions, request) = request.into_parts();
        let _permit = self.admit_listing(&extensions, &request.account, &request.home_region).await?;
        Ok(Response::new(self.reconciler.reconcile(request).await?))
    }

    async fn watch_account(
        &self,
        request: Request<pb::WatchAccountRequest>,
    ) -> Result<Response<Self::WatchAccountStream>, Status> {
        Ok(Response::new(self.account_watcher.clone().watch(request.into_inner(), 0, 0).await?))
    }
}

impl SessionService {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        Self {
            env: shared.env.clone(),
            router: shared.router.clone(),
            accounts: shared.accounts.clone(),
            admission: shared.admission.clone(),
            monitor: shared.monitor.clone(),
            signer: shared.signer.clone(),
            suspensions: shared.suspensions.clone(),
            incidents: Incidents::new(shared),
            manager: AccountManager::new(shared),
            validator: Validator::new(shared),
            renewer: Renewer::new(shared),
            repairs: Repairs::new(shared),
            reconciler: Reconciler::new(shared),
            batches: Arc::new(BatchValidator::new(shared)),
            account_watcher: Arc::new(AccountWatcher::new(shared)),
        }
    }

    fn unlink_reply<T>(&self, call: SessionCall, result: NonceResult<T>) -> Result<Response<T>, Status> {
        if result.is_ok() {
            call.announce_unlink(|account| self.accounts.likely_shard(account, ""));
        }
        reply(result)
    }

    /// Operators are exempt, because they need listings most during an overload.
    async fn admit_listing(
        &self,
        extensions: &Extensions,
        account: &[u8],
        hint: &str,
    ) -> Result<Option<Permit<'_>>, Failure> {
        match AccountId::new(account).filter(|_| require_operator(extensions).is_err()) {
            Some(account) => self.admission.admit_listing(&account, self.accounts.likely_shard(&account, hint)).await,
            None => Ok(None),
        }
    }

    async fn list(&self, request: pb::ListSessionsRequest) -> Result<pb::ListSessionsReply, Failure> {
        let id = convert::account_id(&request.account, "account")?;
        let (home, account, read) = self.accounts.read(&id, &request.home_region).await?;
        Ok(listing(&account, self.router.region_name(home), read.shard_time_ms))
    }

    /// Records a gateway as the holder of a session's connection. The gateway needs only a valid token for the session.
    async fn acquire(&self, request: pb::AcquireConnectionRequest) -> Result<pb::AcquireConnectionReply, Failure> {
        let pb::AcquireConnectionRequest { token, gateway, continues, request_id } = request;
        let request = convert::request_id(&request_id, "request_id")?;
        if gateway.is_empty() || gateway.len() > LABEL_BYTES_MAX {
            return Err(invalid("gateway"));
        }
        let (principal, session) = self.token_principal(&token).await?;
        let account = principal.account().clone();
        let command = Command::Connect { account: account.clone(), session, gateway, continues };
        let mut submission = principal.submission(command);
        // Use a separate request id namespace: anyone with the token can compute the id of a logout by token.
        let id = Canonical::new("kindred/connect/v1").bytes(session.as_bytes()).bytes(request.as_bytes()).digest();
        submission.envelope.request.0.copy_from_slice(&id.0[..RequestId::LEN]);
        match self.accounts.submit(&account, "", submission).await?.0 {
            Outcome::Session(record) => {
                Ok(pb::AcquireConnectionReply { connection: record.connection.as_ref().map(convert::connection) })
            }
            Outcome::Ended(tombstone) => Err(Failure::signed_out(convert::tombstone(&tombstone))),
            Outcome::EndedBefore(stub) => Err(Failure::signed_out(convert::stub(&stub))),
            _ => Err(unexpected()),
        }
    }

    async fn unlink_one(&self, extensions: &Extensions, request: pb::UnlinkRequest) -> NonceResult<pb::UnlinkReply> {
        // A device's signature does not cover `compromised`, so only operators may set it.
        if request.proof.is_some() && request.compromised {
            return Err(invalid("compromised"));
        }
        let (principal, session) = if request.token.is_empty() {
            let principal =
                RequestPrincipal::from_request(extensions, request.proof, &request.account, &request.request_id)?;
            (principal, convert::session_id(&request.session, "session")?)
        } else {
            if request.proof.is_some()
                || request.compromised
                || !request.account.is_empty()
                || !request.session.is_empty()
            {
                return Err(invalid("token"));
            }
            self.token_principal(&request.token).await?
        };
        let account = principal.account().clone();
        mutant!(crate::mutants::block_unlink(&self.incidents, &self.accounts, &account).await?);
        let command = match request.compromised {
            true => Command::Revoke { account, session },
            false => Command::Unlink { account, session },
        };
        let result = self.suspensions.unlink_or_suspend(&principal, &request.home_region, command).await;
        if principal.session().is_none() && result.as_ref().is_err_and(|it| it.reason == Reason::AccountNotFound) {
            Box::pin(self.repairs.require_renewal(principal.account())).await?;
        }
        // The permission table denies an Unlink outright only if it names the primary.
        let explain = |failure: Failure| match failure.reason {
            Reason::CallerNotAllowed if failure.metadata.is_empty() => failure.with(WHY, PRIMARY_ADVICE),
            _ => failure,
        };
        let (outcome, committed) = match result.map_err(explain)? {
            UnlinkResult::Decided(outcome, committed) => (outcome, committed),
            UnlinkResult::Suspended(reply, nonce) => return Ok((reply, nonce)),
        };
        let (tombstone, already_ended) = match outcome {
            Outcome::Ended(tombstone) => (convert::tombstone(&tombstone), tombstone.command != principal.request()),
            Outcome::EndedBefore(stub) => (convert::stub(&stub), true),
            _ => return Err(unexpected()),
        };
        let set_version = tombstone.set_version;
        // Not the tombstone's log index: for an imported account, that refers to another log.
        let log_index = committed.log_index;
        let is_late = request.compromised && tombstone.reason() != pb::EndReason::CredentialCompromised;
        if is_late {
            Box::pin(compromised::void_logins(&self.accounts, &principal, session)).await?;
        }
        let approved = match request.compromised {
            true => {
                let wall_ms = self.env.clock.wall_ms();
                Box::pin(compromised::end_approved(&self.accounts, &principal, session, wall_ms)).await?
            }
            false => Vec::new(),
        };
        let position = feed_position(approved.last().map_or(&committed, |(_, committed)| committed));
        let approved = approved.iter().map(|(tombstone, _)| convert::tombstone(tombstone)).collect();
        let tombstone = Some(tombstone);
        let reply = pb::UnlinkReply {
            already_ended,
            tombstone,
            log_index,
            position,
            set_version,
            approved,
            ..Default::default()
        };
        Ok((reply, committed.nonce))
    }

    /// Ends all of the account's sessions but one. Reads `set_version` first; the command ends nothing if the session
    /// set has changed since (invariant I2).
    async fn unlink_all_others(
        &self,
        extensions: &Extensions,
        confirmation: Confirmation,
        request: pb::UnlinkOthersRequest,
    ) -> NonceResult<pb::UnlinkOthersReply> {
        let principal =
            RequestPrincipal::from_request(extensions, request.proof, &request.account, &request.request_id)?;
        let keep = match principal.session() {
            Some(session) => session,
            None => convert::session_id(&request.keep, "keep")?,
        };
        let caller = principal.session();
        let (home, found, _) =
            self.accounts.read_for_caller(caller.as_ref(), principal.account(), &request.home_region).await?;
        self.incidents.require_confirmation(confirmation, principal.account(), home, principal.request()).await?;
        let command =
            Command::UnlinkOthers { account: principal.account().clone(), keep, set_version: found.set_version };
        match self
            .accounts
            .submit(principal.account(), &self.router.region_name(home), principal.submission(command))
            .await?
        {
            (Outcome::EndedOthers { tombstones, set_version, auth_epoch }, committed) => {
                let log_index = committed.log_index;
                let position = feed_position(&committed);
                let tombstones = tombstones.iter().map(convert::tombstone).collect();
                Ok((
                    pb::UnlinkOthersReply { tombstones, set_version, auth_epoch, log_index, position },
                    committed.nonce,
                ))
            }
            _ => Err(unexpected()),
        }
    }

    async fn explain_sign_out(&self, request: pb::WhySignedOutRequest) -> Result<pb::WhySignedOutReply, Failure> {
        let (account, query) = match request.which {
            Some(Which::Token(token)) => {
                let subject = unverified_ids(&token).filter(|_| request.account.is_empty());
                let (account, session) = subject.ok_or_else(|| invalid("token"))?;
                (account.clone(), Query::Session(account, session))
            }
            which => {
                let account = convert::account_id(&request.account, "account")?;
                let query = match which {
                    Some(Which::Session(id)) => Query::Session(account.clone(), convert::session_id(&id, "session")?),
                    Some(Which::DeviceKey(key)) => {
                        let key = convert::device_key(&key, "device_key")?;
                        Query::SessionByKey(account.clone(), key)
                    }
                    Some(Which::Token(_)) | None => return Err(invalid("which")),
                };
                (account, query)
            }
        };
        let subject = match &query {
            Query::Session(_, session) => Some(*session),
            _ => None,
        };
        let read = self.accounts.query(&account, &request.home_region, query, Consistency::Linearizable);
        let observed = match self.suspensions.read_or_suspension(&account, subject.as_ref(), read).await? {
            Ok((_, observed)) => observed,
            Err(suspension) => {
                let answer = Some(Why::Suspended(without_request(suspension)));
                let advice = SUSPENDED_ADVICE.to_owned();
                return Ok(pb::WhySignedOutReply { answer, advice, set_version: 0 });
            }
        };
        let Answer::Session { status, set_version } = observed.answer else { return Err(unexpected()) };
        let Some(set_version) = set_version else {
            return Err(self.accounts.or_deleted(Failure::new(Reason::AccountNotFound), &account).await);
        };
        let answer = match status {
            SessionStatus::Ended(tombstone) => Why::Ended(convert::tombstone(&tombstone)),
            SessionStatus::Stub(stub) => Why::Ended(convert::stub(&stub)),
            SessionStatus::Active(session) | SessionStatus::Suspended { session, .. } => {
                match self.suspensions.find(&account, &session.id).await {
                    Some(suspension) => Why::Suspended(without_request(suspension)),
                    None => Why::Active(convert::session(&session)),
                }
            }
            SessionStatus::Unknown => {
                return Err(self.accounts.or_deleted(Failure::new(Reason::SessionUnknown), &account).await);
            }
        };
        let advice = match &answer {
            Why::Ended(tombstone) => convert::tombstone_advice(tombstone),
            Why::Active(_) => "this session is live; if an app reports otherwise, renew its token",
            Why::Suspended(_) => SUSPENDED_ADVICE,
        };
        Ok(pb::WhySignedOutReply { answer: Some(answer), advice: advice.to_owned(), set_version })
    }

    /// Authenticates the bearer of a valid token for its own session. The request id is derived from the token, so a
    /// retry is idempotent.
    async fn token_principal(&self, token: &str) -> Result<(RequestPrincipal, SessionId), Failure> {
        let invalid = || Failure::new(Reason::ProofInvalid);
        let claims = self.signer.verify_token(token).await?.map_err(|_| invalid())?;
        let (_, account, _) =
            self.accounts.read_for_caller(Some(&claims.session), &claims.account, &claims.region).await?;
        let live = account.sessions.iter().find(|session| session.id == claims.session);
        // An ended session passes this check, so that the command can return its tombstone.
        let is_rotated = live.is_some_and(|session| thumbprint(&session.device_key) != claims.holder);
        if is_rotated || claims.is_expired(self.env.clock.wall_ms() / 1_000) {
            return Err(invalid());
        }
        let digest = Canonical::new("kindred/token-logout/v1").bytes(token.as_bytes()).digest();
        let mut request = RequestId([0; RequestId::LEN]);
        request.0.copy_from_slice(&digest.0[..RequestId::LEN]);
        Ok((
            RequestPrincipal::TokenHolder { session: claims.session, account: claims.account, request },
            claims.session,
        ))
    }
}
