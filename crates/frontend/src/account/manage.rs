//! Account management: companion limit, lock, pin, key rotation, primary replacement and deletion.

use std::sync::Arc;

use http::Extensions;
use kindred_core::limits::{COMPANION_LIMIT_MAX, COMPANION_LIMIT_MIN};
use kindred_core::model::Role;
use kindred_core::outcome::{CommitResult, Outcome};
use kindred_core::state_machine::command::Command;
use kindred_wire::convert;
use kindred_wire::pb::account::v1 as account;
use kindred_wire::pb::session::v1 as session;
use kindred_wire::reason::Reason;
use kindred_wire::status::Failure;

use crate::linking::incident::{Confirmation, Incidents};
use crate::request::principal::{RequestPrincipal, possession_proof};
use crate::request::reply::{NonceResult, feed_position, invalid, unexpected};
use crate::request::submission::SignedRequest;
use crate::routing::ShardRouter;
use crate::routing::accounts::AccountRouter;
use crate::subsystems::Subsystems;

pub(crate) struct AccountManager {
    router: Arc<ShardRouter>,
    accounts: Arc<AccountRouter>,
    incidents: Incidents,
}

impl AccountManager {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        Self { router: shared.router.clone(), accounts: shared.accounts.clone(), incidents: Incidents::new(shared) }
    }

    pub(crate) async fn change_limit(
        &self,
        extensions: &Extensions,
        request: account::SetLimitRequest,
    ) -> NonceResult<account::SetLimitReply> {
        let principal =
            RequestPrincipal::from_request(extensions, request.proof, &request.account, &request.request_id)?;
        if !(COMPANION_LIMIT_MIN..=COMPANION_LIMIT_MAX).contains(&request.limit) {
            return Err(invalid("limit"));
        }
        let command = Command::SetLimit { account: principal.account().clone(), limit: request.limit };
        let (_, committed) =
            self.accounts.submit(principal.account(), &request.home_region, principal.submission(command)).await?;
        Ok((account::SetLimitReply { log_index: committed.log_index }, committed.nonce))
    }

    /// Locks or unlocks an account. Returns the resulting `auth_epoch`, `set_version` and log index.
    pub(crate) async fn lock_account(
        &self,
        extensions: &Extensions,
        id: &[u8],
        request_id: &[u8],
        home_region: &str,
        locked: bool,
    ) -> Result<(u64, u64, u64), Failure> {
        let principal = RequestPrincipal::from_request(extensions, None, id, request_id)?;
        let command = Command::Lock { account: principal.account().clone(), locked };
        match self.accounts.submit(principal.account(), home_region, principal.submission(command)).await? {
            (Outcome::Locked { auth_epoch, set_version, .. }, committed) => {
                Ok((auth_epoch, set_version, committed.log_index))
            }
            _ => Err(unexpected()),
        }
    }

    /// Replaces the account's primary. Reads the account first, so that the command can list the sessions to end
    /// (invariant I2). If those have changed when the command is applied, it ends none.
    pub(crate) async fn change_primary(
        &self,
        extensions: &Extensions,
        confirmation: Confirmation,
        request: account::ReplacePrimaryRequest,
    ) -> NonceResult<account::ReplacePrimaryReply> {
        let principal =
            RequestPrincipal::from_request(extensions, request.proof, &request.account, &request.request_id)?;
        let device_key = convert::device_key(&request.device_key, "device_key")?;
        let device = convert::decode_device(request.device)?;
        let keep_companions = request.keep_companions.ok_or_else(|| invalid("keep_companions"))?;
        let possession = possession_proof(request.possession, &device_key)?;
        if possession.request != principal.request() {
            return Err(Failure::new(Reason::ProofInvalid));
        }
        let caller = principal.session();
        let (home, found, _) =
            self.accounts.read_for_caller(caller.as_ref(), principal.account(), &request.home_region).await?;
        self.incidents.require_confirmation(confirmation, principal.account(), home, principal.request()).await?;
        let to_end = found.sessions.iter().filter(|s| s.role == Role::Primary || !keep_companions);
        let ends = to_end.map(|s| s.id).collect();
        let account = principal.account().clone();
        let command = Command::ReplacePrimary { account, device_key, device, keep_companions, ends };
        let mut submission = principal.submission(command);
        submission.possession = Some(possession);
        let home_region = self.router.region_name(home);
        match self.accounts.submit(principal.account(), &home_region, submission).await? {
            (Outcome::Replaced { session, tombstones, set_version, auth_epoch }, committed) => {
                let reply = account::ReplacePrimaryReply {
                    session: convert::raw(session.as_bytes()),
                    tombstones: tombstones.iter().map(convert::tombstone).collect(),
                    set_version,
                    auth_epoch,
                    log_index: committed.log_index,
                    position: feed_position(&committed),
                    home_region,
                };
                Ok((reply, committed.nonce))
            }
            _ => Err(unexpected()),
        }
    }

    /// Deletes an account, provided that its `set_version` is still the one read here (invariant I2). The command is
    /// submitted even if the account is gone, because the shard may have stored the reply to an earlier attempt.
    pub(crate) async fn delete_account(
        &self,
        extensions: &Extensions,
        request: account::DeleteRequest,
    ) -> NonceResult<account::DeleteReply> {
        let principal =
            RequestPrincipal::from_request(extensions, request.proof, &request.account, &request.request_id)?;
        let set_version = match self.accounts.read(principal.account(), &request.home_region).await {
            Ok((_, found, _)) => found.set_version,
            Err(failure) if failure.reason == Reason::AccountNotFound => 0,
            Err(failure) => return Err(failure),
        };
        let command = Command::Delete { account: principal.account().clone(), set_version };
        match self.accounts.submit(principal.account(), &request.home_region, principal.submission(command)).await? {
            (Outcome::Deleted { stubs, set_version }, committed) => {
                let stubs = stubs.iter().map(convert::stub).collect();
                let log_index = committed.log_index;
                let position = feed_position(&committed);
                Ok((account::DeleteReply { stubs, set_version, log_index, position }, committed.nonce))
            }
            _ => Err(unexpected()),
        }
    }

    pub(crate) async fn pin_session(
        &self,
        extensions: &Extensions,
        request: session::PinRequest,
    ) -> NonceResult<session::PinReply> {
        let principal =
            RequestPrincipal::from_request(extensions, request.proof, &request.account, &request.request_id)?;
        let session = convert::session_id(&request.session, "session")?;
        let command = Command::Pin { account: principal.account().clone(), session, pinned: request.pinned };
        let result =
            self.accounts.submit(principal.account(), &request.home_region, principal.submission(command)).await?;
        let (session, set_version, committed) = changed_session(result)?;
        let reply = session::PinReply { session: Some(session), log_index: committed.log_index, set_version };
        Ok((reply, committed.nonce))
    }

    pub(crate) async fn change_device_key(
        &self,
        request: session::RotateDeviceKeyRequest,
    ) -> NonceResult<session::RotateDeviceKeyReply> {
        let signed = SignedRequest::decode(request.proof)?;
        let account = signed.account()?;
        let session = signed.session()?;
        let device_key = convert::device_key(&request.device_key, "device_key")?;
        let possession = possession_proof(request.possession, &device_key)?;
        let command = Command::RotateDeviceKey { account: account.clone(), session, device_key };
        let mut submission = signed.submission(command);
        submission.possession = Some(possession);
        let result = self.accounts.submit(&account, &request.home_region, submission).await?;
        let (session, set_version, committed) = changed_session(result)?;
        let session = Some(session);
        let log_index = committed.log_index;
        Ok((session::RotateDeviceKeyReply { session, log_index, set_version }, committed.nonce))
    }
}

/// Extracts the changed session and its set version. A stored reply may lack the version, and yields 0.
fn changed_session(
    (outcome, committed): (Outcome, CommitResult),
) -> Result<(session::SessionRecord, u64, CommitResult), Failure> {
    match outcome {
        Outcome::Changed { session, set_version } => Ok((convert::session(&session), set_version, committed)),
        Outcome::Session(session) => Ok((convert::session(&session), 0, committed)),
        _ => Err(unexpected()),
    }
}
