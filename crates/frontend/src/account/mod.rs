//! The `kindred.account.v1.Account` service.

pub(crate) mod account_recovery;
mod manage;

use kindred_core::crypto::canonical::{Canonical, DeviceProof};
use kindred_core::crypto::request_hash::{METHOD_REGISTER, register};
use kindred_core::id::{AccountId, ClaimId, PublicKey, RegionIndex, RequestId};
use kindred_core::model::{DirectoryState, Role};
use kindred_core::state_machine::command::{Command, Principal};
use kindred_core::state_machine::outcome::Outcome;
use kindred_wire::convert;
use kindred_wire::convert::audit;
use kindred_wire::pb::account::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::status::{DELETED, Failure};
use tonic::{Request, Response, Status};

use crate::context::{NonceResult, ServiceContext, SignedRequest, reply, trusted_submission, unexpected};
use crate::linking::incident::Confirmation;
use crate::principal::require_operator;
use crate::session::suspensions::without_request;

#[tonic::async_trait]
impl pb::account_server::Account for ServiceContext {
    async fn get_cluster(&self, _: Request<pb::GetClusterRequest>) -> Result<Response<pb::GetClusterReply>, Status> {
        let map = self.shards().map();
        // Never return a placeholder: proofs signed for the wrong cluster id are rejected permanently.
        let cluster = self.shards().cluster().ok_or_else(|| Failure::new(Reason::ShardUnavailable))?;
        Ok(Response::new(pb::GetClusterReply {
            cluster: convert::raw(cluster.as_bytes()),
            regions: map.regions.iter().map(|r| r.name.clone()).collect(),
            region: self.region_name(self.shards().region()),
            instance: self.shards().instance().0,
        }))
    }

    async fn register(&self, request: Request<pb::RegisterRequest>) -> Result<Response<pb::RegisterReply>, Status> {
        reply(self.register_account(request.into_inner()).await)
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
        reply(self.change_limit(&extensions, request).await)
    }

    async fn replace_primary(
        &self,
        request: Request<pb::ReplacePrimaryRequest>,
    ) -> Result<Response<pb::ReplacePrimaryReply>, Status> {
        let (metadata, extensions, request) = request.into_parts();
        reply(self.change_primary(&extensions, Confirmation::of(&metadata), request).await)
    }

    async fn lock(&self, request: Request<pb::LockRequest>) -> Result<Response<pb::LockReply>, Status> {
        let (_, extensions, r) = request.into_parts();
        let locked = self.lock_account(&extensions, (&r.account, &r.request_id), &r.home_region, true).await?;
        let (auth_epoch, set_version, log_index) = locked;
        Ok(Response::new(pb::LockReply { auth_epoch, log_index, set_version }))
    }

    async fn unlock(&self, request: Request<pb::UnlockRequest>) -> Result<Response<pb::UnlockReply>, Status> {
        let (_, extensions, r) = request.into_parts();
        let unlocked = self.lock_account(&extensions, (&r.account, &r.request_id), &r.home_region, false).await?;
        let (auth_epoch, set_version, log_index) = unlocked;
        Ok(Response::new(pb::UnlockReply { auth_epoch, log_index, set_version }))
    }

    async fn delete(&self, request: Request<pb::DeleteRequest>) -> Result<Response<pb::DeleteReply>, Status> {
        let (_, extensions, request) = request.into_parts();
        reply(self.delete_account(&extensions, request).await)
    }
}

impl ServiceContext {
    /// Claims the account id at the directory shard, then registers the account in its home region. A retry with the
    /// same request id and key derives the same claim, so it resumes an interrupted attempt.
    async fn register_account(&self, request: pb::RegisterRequest) -> NonceResult<pb::RegisterReply> {
        let (proof, key) = convert::decode_proof(request.proof)?;
        let account = convert::account_id(&request.account, "account")?;
        let device_key = convert::device_key(&request.device_key, "device_key")?;
        let device = convert::decode_device(request.device)?;
        if proof.account.as_ref() != Some(&account) || proof.session.is_some() || key != device_key {
            return Err(Failure::new(Reason::ProofInvalid));
        }
        // The proof covers the cluster id, so a node that has not joined a cluster cannot verify it.
        self.shards().cluster().ok_or_else(|| Failure::new(Reason::ShardUnavailable))?;
        // The directory shard does not verify claims, so verify the proof first.
        if !self.is_valid_proof(&device_key, METHOD_REGISTER, &proof, &register(&account, &device_key, &device)) {
            return Err(Failure::new(Reason::ProofInvalid));
        }
        let home = match request.home_region.as_str() {
            "" => self.shards().region(),
            name => self.known_region(name, "home_region")?,
        };
        // Before the claim, which would reserve the id.
        self.check_key_type(&device_key).await?;
        let claim = derive_claim_id(&proof.request, &device_key);
        let (claim, home) = match self.claim_if_fresh(&account, claim, home, &proof).await {
            Err(exists) if exists.reason == Reason::AccountExists => self.reusable_claim(&account, &device_key).await?,
            claimed => (claim, claimed?),
        };

        let command = Command::Register { account: account.clone(), claim, home, device_key, device };
        let submission = SignedRequest { proof, key }.submission(command);
        // The claim is committed, so later failures must not report that the request had no effect.
        let unknown = |_| Failure::new(Reason::OutcomeUnknown);
        let committed = self.submit(self.account_shard(home, &account)?, submission).await.map_err(unknown)?;
        let (session, set_version) = match &committed.reply {
            Ok(Outcome::Registered { session, set_version }) => (*session, *set_version),
            Ok(_) => return Err(unexpected()),
            Err(rejection) => return Err(Failure::from(rejection)),
        };
        let home_region = self.region_name(home);
        let found = self.account(&account, &home_region).await;
        let (_, found, _) = found.map_err(|_| Failure::new(Reason::OutcomeUnknown))?;
        let reply = pb::RegisterReply {
            session: convert::raw(session.as_bytes()),
            set_version,
            home_region,
            auth_epoch: found.auth_epoch,
            log_index: committed.log_index,
        };
        Ok((reply, committed.nonce))
    }

    /// Claims the account id and returns its home region. Claims nothing if the proof's nonce is stale, as in a replay.
    /// If an earlier attempt already made this claim, returns that claim's home region even with a stale nonce.
    async fn claim_if_fresh(
        &self,
        account: &AccountId,
        claim: ClaimId,
        home: RegionIndex,
        proof: &DeviceProof,
    ) -> Result<RegionIndex, Failure> {
        match self.check_nonce(self.account_shard(home, account)?, &proof.nonce).await {
            Ok(_) => self.claim(account, claim, home, proof.request).await,
            Err(stale) if stale.reason == Reason::NonceStale => match self.directory_entry(account).await {
                Ok(entry) if entry.claim == claim => Ok(entry.home),
                Ok(_) => Err(Failure::new(Reason::AccountExists)),
                Err(missing) if missing.reason == Reason::AccountNotFound => Err(stale),
                Err(failure) => Err(failure),
            },
            Err(failure) => Err(failure),
        }
    }

    /// Returns the existing claim on an account id, and its home region, if no account was registered under it. An
    /// abandoned registration therefore does not reserve the id; the first `Register` to commit wins. Also succeeds if
    /// `device_key` already registered under the claim and only the reply was lost.
    async fn reusable_claim(
        &self,
        account: &AccountId,
        device_key: &PublicKey,
    ) -> Result<(ClaimId, RegionIndex), Failure> {
        let entry = self.directory_entry(account).await?;
        let exists = || Failure::new(Reason::AccountExists);
        match entry.state {
            DirectoryState::Deleted => return Err(exists().deleted()),
            DirectoryState::Lost => return Err(exists()),
            DirectoryState::Claimed | DirectoryState::Home { .. } => {}
        }
        match self.account(account, &self.region_name(entry.home)).await {
            Ok((_, found, _)) if found.sessions.iter().all(|s| s.device_key != *device_key) => Err(exists()),
            // The deletion has not reached the directory shard yet.
            Err(failure) if failure.metadata.contains_key(DELETED) => Err(exists().deleted()),
            Err(failure) if failure.reason != Reason::AccountNotFound => Err(failure),
            _ => Ok((entry.claim, entry.home)),
        }
    }

    /// Like [`Self::claim`], but an account that a recovery lost returns to its former claim and home region.
    pub(crate) async fn claim_for_import(
        &self,
        account: &AccountId,
        claim: ClaimId,
        home: RegionIndex,
        request: RequestId,
    ) -> Result<(ClaimId, RegionIndex), Failure> {
        match self.claim(account, claim, home, request).await {
            Err(exists) if exists.reason == Reason::AccountExists => {
                let entry = self.directory_entry(account).await?;
                if entry.state == DirectoryState::Lost { Ok((entry.claim, entry.home)) } else { Err(exists) }
            }
            claimed => Ok((claim, claimed?)),
        }
    }

    /// Claims the account id and returns the claim's home region, which an earlier attempt may have chosen.
    pub(crate) async fn claim(
        &self,
        account: &AccountId,
        claim: ClaimId,
        home: RegionIndex,
        request: RequestId,
    ) -> Result<RegionIndex, Failure> {
        let shard = self.shards().map().directory(account).ok_or_else(unexpected)?;
        let command = Command::Claim { account: account.clone(), claim, home };
        match self.submit(shard, trusted_submission(request, Principal::Cluster, command)).await?.reply {
            Ok(Outcome::Claimed(entry)) if entry.claim == claim => Ok(entry.home),
            Ok(Outcome::Claimed(_)) => Err(Failure::new(Reason::AccountExists)),
            Ok(_) => Err(unexpected()),
            Err(rejection) => Err(Failure::from(&rejection)),
        }
    }

    async fn read_account(&self, request: pb::GetAccountRequest) -> Result<pb::GetAccountReply, Failure> {
        let id = convert::account_id(&request.account, "account")?;
        let (home, account, read) = self.account(&id, &request.home_region).await?;
        let companions = account.sessions.iter().filter(|s| s.role == Role::Companion).count();
        Ok(pb::GetAccountReply {
            account: request.account,
            home_region: self.region_name(home),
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
            moves: Some(self.migration_status(&account, &read)),
            past: account.audit_trail.iter().map(audit::record_change).collect(),
            suspensions: self.pending_suspensions(&id).await,
            recovery: account_recovery::pending_recovery(&account, read.shard_time_ms),
        })
    }
}

/// Derives a claim id that is the same for every attempt of one registration and unique to it.
fn derive_claim_id(request: &RequestId, key: &PublicKey) -> ClaimId {
    let digest = Canonical::new("kindred/claim/v1").bytes(request.as_bytes()).bytes(key.as_bytes()).digest();
    let mut claim = [0; ClaimId::LEN];
    claim.copy_from_slice(&digest.0[..ClaimId::LEN]);
    ClaimId(claim)
}

pub(crate) fn saturating_u32(len: usize) -> u32 {
    u32::try_from(len).unwrap_or(u32::MAX)
}
