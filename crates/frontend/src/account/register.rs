//! `Register`: creates an account with its primary device.

use std::sync::Arc;

use kindred_core::account::access::Login;
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::crypto::canonical::{Canonical, DeviceProof};
use kindred_core::crypto::request_hash::{METHOD_REGISTER, register};
use kindred_core::id::{AccountId, ClaimId, PublicKey, RegionIndex, RequestId};
use kindred_core::model::{DirectoryEntry, DirectoryState};
use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::outcome::Outcome;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::convert;
use kindred_wire::pb::account::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::shards::Consistency;
use kindred_wire::status::{Failure, WHY};

use crate::proofs::Proofs;
use crate::request::reply::{NonceResult, unexpected};
use crate::request::submission::SignedRequest;
use crate::routing::ShardRouter;
use crate::routing::accounts::AccountRouter;
use crate::routing::version_checks::VersionChecks;
use crate::subsystems::Subsystems;

pub(super) struct Registrar {
    router: Arc<ShardRouter>,
    versions: Arc<VersionChecks>,
    accounts: Arc<AccountRouter>,
    proofs: Arc<Proofs>,
    reuses_deleted_ids: bool,
}

impl Registrar {
    pub(super) fn new(shared: &Subsystems, reuses_deleted_ids: bool) -> Self {
        Self {
            router: shared.router.clone(),
            versions: shared.versions.clone(),
            accounts: shared.accounts.clone(),
            proofs: shared.proofs.clone(),
            reuses_deleted_ids,
        }
    }

    /// Claims the account id at the directory shard, then registers the account in its home region. A retry with the
    /// same request id and key derives the same claim, so it resumes an interrupted attempt.
    pub(super) async fn register(
        &self,
        request: pb::RegisterRequest,
        login_age_ms: u64,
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
        // The directory shard does not verify claims, so verify the proof first.
        if !self.proofs.is_valid(&device_key, METHOD_REGISTER, &proof, &register(&account, &device_key, &device)) {
            return Err(Failure::new(Reason::ProofInvalid));
        }
        let home = match request.home_region.as_str() {
            "" => self.router.shards().region(),
            name => self.router.known_region(name, "home_region")?,
        };
        // Before the claim, which would reserve the id.
        self.versions.check_key_type(&device_key).await?;
        let claim = derive_claim_id(&proof.request, &device_key);
        if let Err(refusal) = self.versions.check_new_key(&device_key).await {
            // A node that has enabled the key type may have served an earlier attempt. The device must keep that key.
            match self.accounts.directory_entry(&account).await {
                Ok(entry) if entry.claim == claim => {}
                Err(failure) if failure.reason != Reason::AccountNotFound => return Err(failure),
                _ => return Err(refusal),
            }
        }
        let started = tokio::time::Instant::now();
        let DirectoryEntry { claim, home, logins_revoked_wall_ms, .. } =
            match self.claim_if_fresh(&account, claim, home, &proof).await {
                Err(exists) if exists.reason == Reason::AccountExists => {
                    Box::pin(self.reusable_claim(&account, &device_key, &proof)).await?
                }
                claimed => claimed?,
            };

        // A first registration must not depend on the metadata shard, which confirms an earlier cluster version.
        let may_be_revoked = logins_revoked_wall_ms > 0 || claim.deleted_version().is_some();
        let checks_login = login_age_ms > 0
            && match may_be_revoked {
                true => self.versions.has_reached(ClusterVersion::ACCESS_REVOCATION).await?,
                false => self.router.shards().cluster_version() >= ClusterVersion::ACCESS_REVOCATION,
            };
        let age_ms = login_age_ms.saturating_add(u64::try_from(started.elapsed().as_millis()).unwrap_or(0));
        let login = Login::new(if checks_login { age_ms } else { 0 }, logins_revoked_wall_ms);
        let command = Command::Register { account: account.clone(), claim, home, device_key, device, login };
        let submission = SignedRequest { proof, key }.submission(command);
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
        let reply = pb::RegisterReply {
            session: convert::raw(session.as_bytes()),
            set_version,
            home_region,
            auth_epoch: found.auth_epoch,
            log_index: committed.log_index,
        };
        Ok((reply, committed.nonce))
    }

    /// Claims the account id and returns its entry. Claims nothing if the proof's nonce is stale, as in a replay.
    /// If an earlier attempt already made this claim, returns that claim's entry even with a stale nonce.
    async fn claim_if_fresh(
        &self,
        account: &AccountId,
        claim: ClaimId,
        home: RegionIndex,
        proof: &DeviceProof,
    ) -> Result<DirectoryEntry, Failure> {
        match self.proofs.check_nonce(self.router.account_shard(home, account)?, &proof.nonce).await {
            Ok(_) => self.accounts.claim(account, claim, home, proof.request).await,
            Err(stale) if stale.reason == Reason::NonceStale => match self.accounts.directory_entry(account).await {
                Ok(entry) if entry.claim == claim => Ok(entry),
                Ok(_) => Err(Failure::new(Reason::AccountExists)),
                Err(missing) if missing.reason == Reason::AccountNotFound => Err(stale),
                Err(failure) => Err(failure),
            },
            Err(failure) => Err(failure),
        }
    }

    /// Returns the existing claim on an account id, and its home region, if no account was registered under it. An
    /// abandoned registration therefore does not reserve the id; the first `Register` to commit wins. Also succeeds if
    /// `device_key` already registered under the claim and only the reply was lost. If the account was deleted, makes
    /// the claim that follows it.
    async fn reusable_claim(
        &self,
        account: &AccountId,
        device_key: &PublicKey,
        proof: &DeviceProof,
    ) -> Result<DirectoryEntry, Failure> {
        let entry = self.accounts.directory_entry(account).await?;
        let exists = || Failure::new(Reason::AccountExists);
        match entry.state {
            DirectoryState::Deleted if !self.reuses_deleted_ids => return Err(reserved_id()),
            DirectoryState::Lost => {
                return Err(exists().with(WHY, "a disaster recovery lost the account; an operator must import it"));
            }
            DirectoryState::Unclaimed
            | DirectoryState::Claimed
            | DirectoryState::Home { .. }
            | DirectoryState::Deleted => {}
        }
        let hint = self.router.region_name(entry.home);
        let query = Query::Account(account.clone());
        let (home, read) = self.accounts.query(account, &hint, query, Consistency::Linearizable).await?;
        match read.answer {
            Answer::Account(Some(found)) if found.sessions.iter().any(|s| s.device_key == *device_key) => {
                Ok(DirectoryEntry { claim: found.claim, home, ..entry })
            }
            Answer::Account(Some(found)) if found.awaits_primary => {
                let why = "the account has no primary; start an account recovery, which completes without a wait";
                Err(exists().with(WHY, why))
            }
            Answer::Account(Some(_)) => Err(exists()),
            Answer::Account(None) => Ok(entry),
            Answer::Deleted(_) if !self.reuses_deleted_ids => Err(reserved_id()),
            Answer::Deleted(deletion) => {
                self.versions.require(ClusterVersion::ACCOUNT_LIFECYCLE, "registering a deleted id").await?;
                self.proofs.check_nonce(read.shard, &proof.nonce).await?;
                let claim = ClaimId::after_deletion(deletion.set_version);
                self.accounts.claim(account, claim, home, proof.request).await
            }
            _ => Err(unexpected()),
        }
    }
}

fn reserved_id() -> Failure {
    let why = "the account was deleted, and its id cannot be reused; register another id, or ask the operator to set \
               accounts.reuse_deleted_ids";
    Failure::new(Reason::AccountExists).deleted().with(WHY, why)
}

/// Derives a claim id that is the same for every attempt of one registration and unique to it.
fn derive_claim_id(request: &RequestId, key: &PublicKey) -> ClaimId {
    let digest = Canonical::new("kindred/claim/v1").bytes(request.as_bytes()).bytes(key.as_bytes()).digest();
    let mut claim = [0; ClaimId::LEN];
    claim.copy_from_slice(&digest.0[..ClaimId::LEN]);
    ClaimId(claim)
}
