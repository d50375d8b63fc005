//! `RenewToken`: issues a new token to a device that proves possession of a live session's key.

use std::sync::Arc;

use kindred_core::env::Env;
use kindred_core::request_hash::{METHOD_RENEW, renew as renew_arguments};
use kindred_wire::convert;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::status::Failure;
use kindred_wire::token::Audience;

use crate::activity::ActivityReporter;
use crate::admission::Admission;
use crate::proofs::Proofs;
use crate::request::reply::{NonceResult, invalid};
use crate::request::submission::SignedRequest;
use crate::routing::accounts::AccountRouter;
use crate::subsystems::Subsystems;
use crate::token_issuer::TokenIssuer;
use crate::tokens::renewal_windows::RenewalWindows;

pub(super) struct Renewer {
    env: Env,
    accounts: Arc<AccountRouter>,
    proofs: Arc<Proofs>,
    admission: Arc<Admission>,
    activity: Arc<ActivityReporter>,
    issuer: TokenIssuer,
    windows: RenewalWindows,
}

impl Renewer {
    pub(super) fn new(shared: &Subsystems) -> Self {
        Self {
            env: shared.env.clone(),
            accounts: shared.accounts.clone(),
            proofs: shared.proofs.clone(),
            admission: shared.admission.clone(),
            activity: shared.activity.clone(),
            issuer: TokenIssuer::new(shared),
            windows: RenewalWindows::default(),
        }
    }

    pub(super) async fn renew(&self, request: pb::RenewTokenRequest) -> NonceResult<pb::RenewTokenReply> {
        let clock_ahead_ms = self.clock_skew_ms(request.device_wall_ms);
        let audience = match pb::Audience::try_from(request.audience) {
            Ok(pb::Audience::Edge | pb::Audience::Unspecified) => Audience::Edge,
            Ok(pb::Audience::JwtOnly) => Audience::JwtOnly,
            Err(_) => return Err(invalid("audience")),
        };
        let signed = SignedRequest::decode(request.proof)?;
        let id = signed.account()?;
        let session = signed.session()?;
        // A device without a token can do nothing until it has one.
        if !request.token.is_empty() {
            self.windows.wait().await;
        }
        let _permit =
            self.admission.admit_renewal(&id, &session, self.accounts.likely_shard(&id, &request.home_region)).await?;
        let arguments = renew_arguments(&id, &session, audience.name());
        let (home, account, read) = self.accounts.read_for_caller(Some(&session), &id, &request.home_region).await?;
        let Some(session) = account.live_sessions().find(|s| s.id == session) else {
            return Err(Box::pin(self.proofs.not_live_failure(home, &signed, METHOD_RENEW, &arguments)).await);
        };
        if !self.proofs.is_valid(&session.device_key, METHOD_RENEW, &signed.proof, &arguments) {
            return Err(Failure::new(Reason::ProofInvalid));
        }
        // Check the nonce, so that a replayed proof cannot obtain tokens indefinitely.
        let next = self.proofs.check_nonce_after(&read, &signed.proof.nonce).await?;
        // A session of a locked account still counts as active.
        self.activity.record_session(read.shard, &id, session);
        if account.locked_at_ms.is_some() {
            return Err(Failure::new(Reason::AccountLocked));
        }
        let token = self.issuer.issue(home, &read, &account, session, audience).await?;
        let reply = pb::RenewTokenReply {
            token: Some(token),
            clock_ahead_ms,
            set_version: account.set_version,
            session: Some(convert::session(session)),
        };
        Ok((reply, next))
    }

    /// How far the device's clock is ahead of this node's. `None` if the device sent no time.
    fn clock_skew_ms(&self, device_ms: u64) -> Option<i64> {
        let local_ms = self.env.clock.wall_ms();
        let ahead_ms = i64::try_from(i128::from(device_ms) - i128::from(local_ms));
        (device_ms != 0).then(|| ahead_ms.unwrap_or(i64::MAX))
    }
}
