//! `Register`: creates an account with its primary device.

use std::sync::Arc;

use kindred_core::account::access::Login;
use kindred_core::model::DirectoryEntry;
use kindred_core::outcome::Outcome;
use kindred_core::request_hash::{METHOD_REGISTER, register};
use kindred_core::state_machine::command::Command;
use kindred_wire::convert;
use kindred_wire::pb::account::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::status::Failure;

use super::claims::Claims;
use super::names::Names;
use super::reported_login::ReportedLogin;
use crate::proofs::Proofs;
use crate::request::reply::{NonceResult, unexpected};
use crate::request::submission::SignedRequest;
use crate::routing::ShardRouter;
use crate::routing::accounts::AccountRouter;
use crate::subsystems::Subsystems;

pub(super) struct Registrar {
    router: Arc<ShardRouter>,
    accounts: Arc<AccountRouter>,
    proofs: Arc<Proofs>,
    claims: Claims,
    names: Names,
}

impl Registrar {
    pub(super) fn new(shared: &Subsystems, reuses_deleted_ids: bool) -> Self {
        Self {
            router: shared.router.clone(),
            accounts: shared.accounts.clone(),
            proofs: shared.proofs.clone(),
            claims: Claims::new(shared, reuses_deleted_ids),
            names: Names::new(shared),
        }
    }

    /// Claims the account id at the directory shard, then registers the account in its home region.
    pub(super) async fn register(
        &self,
        request: pb::RegisterRequest,
        reported: &ReportedLogin,
    ) -> NonceResult<pb::RegisterReply> {
        let (proof, key) = convert::decode_proof(request.proof)?;
        let account = convert::account_id(&request.account, "account")?;
        let device_key = convert::device_key(&request.device_key, "device_key")?;
        let device = convert::decode_device(request.device)?;
        if proof.account.as_ref() != Some(&account) || proof.session.is_some() || key != device_key {
            return Err(Failure::new(Reason::ProofInvalid));
        }
        // The proof covers the cluster id, so a node that has not joined a cluster cannot verify it.
        self.router.shards().cluster().ok_or_else(|| Failure::new(Reason::ShardUnavailable))?;
        if !self.proofs.is_valid(&device_key, METHOD_REGISTER, &proof, &register(&account, &device_key, &device)) {
            return Err(Failure::new(Reason::ProofInvalid));
        }
        let signed = SignedRequest { proof, key };
        let DirectoryEntry { claim, home, logins_revoked_wall_ms, .. } =
            self.claims.claim(&account, &request.home_region, &signed).await?;

        let login = Login::new(reported.age_now_ms(), logins_revoked_wall_ms);
        let command = Command::Register { account: account.clone(), claim, home, device_key, device, login };
        let submission = signed.submission(command);
        // The claim is committed, so later failures must not report that the request had no effect.
        let unknown = |_| Failure::new(Reason::OutcomeUnknown);
        let committed =
            self.router.submit(self.router.account_shard(home, &account)?, submission).await.map_err(unknown)?;
        let (session, set_version) = match &committed.reply {
            Ok(Outcome::Registered { session, set_version }) => (*session, *set_version),
            Ok(_) => return Err(unexpected()),
            Err(rejection) => return Err(Failure::from(rejection)),
        };
        let home_region = self.router.region_name(home);
        let found = self.accounts.read(&account, &home_region).await;
        let (_, found, _) = found.map_err(|_| Failure::new(Reason::OutcomeUnknown))?;
        self.names.adopt(&found, reported).await;
        let reply = pb::RegisterReply {
            session: convert::raw(session.as_bytes()),
            set_version,
            home_region,
            auth_epoch: found.auth_epoch,
            log_index: committed.log_index,
        };
        Ok((reply, committed.nonce))
    }
}
