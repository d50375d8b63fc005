//! Checks the device proofs and nonces that the frontend verifies itself instead of passing them to a shard's leader.

use std::sync::Arc;

use kindred_core::crypto::canonical::{DeviceProof, proof_bytes};
use kindred_core::crypto::nonce::issued_at_ms;
use kindred_core::crypto::signatures::verify;
use kindred_core::id::{Digest, PublicKey, RegionIndex, ShardId};
use kindred_core::limits::{NONCE_TTL_MS, OPEN_NONCE_TTL_MS};
use kindred_core::state_machine::query::{Answer, Query, SessionStatus};
use kindred_wire::reason::Reason;
use kindred_wire::shards::{Consistency, ReadResult};
use kindred_wire::status::Failure;
use kindred_wire::{convert, nonce};

use crate::request::reply::unexpected;
use crate::request::submission::SignedRequest;
use crate::routing::ShardRouter;

/// The age up to which a replica's own clock may declare a nonce fresh. The rest of the nonce's lifetime is far more
/// than a replica with a live leader can lag.
const RECENT_MS: u64 = OPEN_NONCE_TTL_MS;

const _: () = assert!(4 * RECENT_MS < NONCE_TTL_MS);

pub(crate) struct Proofs {
    router: Arc<ShardRouter>,
}

impl Proofs {
    pub(crate) fn new(router: &Arc<ShardRouter>) -> Self {
        Self { router: router.clone() }
    }

    /// Returns true if `key` signed `proof` for `method` and `arguments`.
    pub(crate) fn is_valid(&self, key: &PublicKey, method: &str, proof: &DeviceProof, arguments: &Digest) -> bool {
        let Some(cluster) = self.router.shards().cluster() else { return false };
        verify(key, &proof_bytes(&cluster, method, proof, arguments), &proof.signature)
    }

    /// Checks `nonce` at `shard` and returns the next one, or fails with NONCE_STALE.
    pub(crate) async fn check_nonce(&self, shard: ShardId, nonce: &[u8]) -> Result<Vec<u8>, Failure> {
        let query = Query::Nonce(shard, nonce.to_vec());
        match self.router.query(shard, query, Consistency::Linearizable).await?.answer {
            // This replica lacks the region keys. A retry may reach one that has them.
            Answer::Nonce { next, .. } if next.is_empty() => Err(Failure::new(Reason::ShardUnavailable)),
            Answer::Nonce { is_fresh: true, next } => Ok(next),
            Answer::Nonce { is_fresh: false, next } => Err(nonce::stale(&next)),
            _ => Err(unexpected()),
        }
    }

    /// Returns the next nonce if the nearest replica shows that `nonce` is valid and recent. `None` decides nothing.
    pub(crate) async fn accept_recent_nonce(&self, shard: ShardId, nonce: &[u8]) -> Option<Vec<u8>> {
        let read = self.router.query_recent(shard, Query::Nonce(shard, nonce.to_vec())).await?;
        let is_recent = read.shard_time_ms.saturating_sub(issued_at_ms(nonce)?) <= RECENT_MS;
        match read.answer {
            Answer::Nonce { is_fresh: true, next } if is_recent && !next.is_empty() => Some(next),
            _ => None,
        }
    }

    /// Like [`Self::check_nonce`], after a linearizable `read`. That has the shard's time, so the nearest replica need
    /// only check the MAC and make the next nonce.
    pub(crate) async fn check_nonce_after(&self, read: &ReadResult, nonce: &[u8]) -> Result<Vec<u8>, Failure> {
        let is_in_time = issued_at_ms(nonce).is_some_and(|ms| read.shard_time_ms.saturating_sub(ms) <= NONCE_TTL_MS);
        let nearest = self.router.query_recent(read.shard, Query::Nonce(read.shard, nonce.to_vec())).await;
        match nearest.filter(|it| it.shard_time_ms + RECENT_MS >= read.shard_time_ms).map(|it| it.answer) {
            Some(Answer::Nonce { next, .. }) if !is_in_time && !next.is_empty() => Err(nonce::stale(&next)),
            Some(Answer::Nonce { is_fresh: true, next }) if !next.is_empty() => Ok(next),
            _ => Box::pin(self.check_nonce(read.shard, nonce)).await,
        }
    }

    /// Builds the failure for a session that is not live: SIGNED_OUT if it has ended and the proof matches its key (or
    /// only a stub remains), otherwise PROOF_INVALID.
    pub(crate) async fn not_live_failure(
        &self,
        home: RegionIndex,
        signed: &SignedRequest,
        method: &str,
        arguments: &Digest,
    ) -> Failure {
        let status = async {
            let account = signed.account()?;
            let session = signed.session()?;
            let shard = self.router.account_shard(home, &account)?;
            let query = Query::Session(account, session);
            Ok::<_, Failure>(self.router.query(shard, query, Consistency::Linearizable).await?.answer)
        };
        match status.await {
            Ok(Answer::Session { status: SessionStatus::Ended(tombstone), .. })
                if self.is_valid(&tombstone.session.device_key, method, &signed.proof, arguments) =>
            {
                Failure::signed_out(convert::tombstone(&tombstone))
            }
            Ok(Answer::Session { status: SessionStatus::Stub(stub), .. }) => Failure::signed_out(convert::stub(&stub)),
            Ok(_) => Failure::new(Reason::ProofInvalid),
            Err(failure) => failure,
        }
    }
}
