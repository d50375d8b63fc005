//! Claims an account id at the directory shard, for a `Register` or `Join` that creates the account.

use std::sync::Arc;

use kindred_core::crypto::canonical::{Canonical, DeviceProof};
use kindred_core::id::{AccountId, ClaimId, PublicKey, RegionIndex, RequestId};
use kindred_core::model::{DirectoryEntry, DirectoryState};
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::reason::Reason;
use kindred_wire::shards::Consistency;
use kindred_wire::status::{Failure, WHY};

use crate::proofs::Proofs;
use crate::request::reply::unexpected;
use crate::request::submission::SignedRequest;
use crate::routing::ShardRouter;
use crate::routing::accounts::AccountRouter;
use crate::subsystems::Subsystems;

pub(super) struct Claims {
    router: Arc<ShardRouter>,
    accounts: Arc<AccountRouter>,
    proofs: Arc<Proofs>,
    reuses_deleted_ids: bool,
}

impl Claims {
    pub(super) fn new(shared: &Subsystems, reuses_deleted_ids: bool) -> Self {
        Self {
            router: shared.router.clone(),
            accounts: shared.accounts.clone(),
            proofs: shared.proofs.clone(),
            reuses_deleted_ids,
        }
    }

    /// A retry with the same request id and key derives the same claim, so it resumes an interrupted attempt. The
    /// directory shard does not verify claims, so the caller must have verified the proof.
    pub(super) async fn claim(
        &self,
        account: &AccountId,
        home_region: &str,
        SignedRequest { proof, key }: &SignedRequest,
    ) -> Result<DirectoryEntry, Failure> {
        let home = match home_region {
            "" => self.router.shards().region(),
            name => self.router.known_region(name, "home_region")?,
        };
        let claim = derive_claim_id(&proof.request, key);
        match self.claim_if_fresh(account, claim, home, proof).await {
            Err(exists) if exists.reason == Reason::AccountExists => {
                Box::pin(self.reusable_claim(account, key, proof)).await
            }
            claimed => claimed,
        }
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
    /// abandoned registration therefore does not reserve the id; the first command to commit wins. Also succeeds if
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
            Answer::Account(Some(found)) if found.skips_recovery_wait(true) => {
                let why = "the account has no primary; start an account recovery, which completes without a wait";
                Err(exists().with(WHY, why))
            }
            Answer::Account(Some(_)) => Err(exists()),
            Answer::Account(None) => Ok(entry),
            Answer::Deleted(_) if !self.reuses_deleted_ids => Err(reserved_id()),
            Answer::Deleted(deletion) => {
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
