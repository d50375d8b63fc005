//! Repairs state lost in a disaster recovery from what gateways and devices still hold. See
//! `docs/how-to/disaster-recovery.md`.
//!
//! **Invariant:** a reported revocation is published to other gateways only when no live session matches it. It is
//! first recorded, which blocks readmission, then applied to every account that could hold the session, and published
//! last.

use kindred_core::command::{Answer, Command, Committed, Envelope, Outcome, Proven, Query};
use kindred_core::id::{AccountId, Digest, RegionIndex, RequestId, ShardId};
use kindred_core::incarnation::of;
use kindred_core::limits::{REMINDERS_MAX, REVOCATION_TTL_MS, SESSIONS_ASKED_MAX};
use kindred_core::model::{EndReason, Rejection, Stub};
use kindred_core::recall::{Forgotten, Recall};
use kindred_wire::bundle::end_reason_in;
use kindred_wire::convert;
use kindred_wire::pb::edge::v1 as pb;
use kindred_wire::shards::Consistency;
use kindred_wire::signing::thumbprint;
use kindred_wire::status::Failure;

use crate::front::{Asked, Front, POLICY_VERSION, by_cluster, invalid, unexpected};
use crate::revocations::followed;

/// Account pages scanned per call, each of up to `HOLDERS_SEEN_MAX` accounts.
const LOOKS_MAX: usize = 8;

impl Front {
    /// Reapplies the revocations that a gateway reports. Scans a bounded range of accounts and returns a cursor for the
    /// rest.
    pub(crate) async fn keep_ended(
        &self,
        gateway: &str,
        request: pb::RemindRequest,
    ) -> Result<pb::RemindReply, Failure> {
        let shard = ShardId(request.shard);
        if !followed(self, &[])?.contains(&shard) {
            return Err(invalid("shard"));
        }
        if request.revocations.len() > SESSIONS_ASKED_MAX {
            return Err(invalid("revocations"));
        }
        let mut after = match request.after.is_empty() {
            true => None,
            false => Some(convert::account_id(&request.after, "after")?),
        };
        let ended = request.revocations.iter().map(stub).collect::<Result<Vec<_>, _>>()?;
        let sessions: Vec<_> = ended.iter().map(|stub| stub.session).collect();
        // The recovery may also have lost an account's migration to this shard, so include the shards it could have
        // come from.
        let shards = self.shards().map().alike(shard);
        if after.is_none() {
            let mut log_index = 0;
            for shard in &shards {
                log_index = self.recall_each(*shard, &ended, |some| Recall::Note(some.to_vec())).await?;
            }
            // The scan below finds any session that was readmitted before this point.
            if of(log_index) == 0 {
                // The request is empty, or this shard has never lost writes.
                return Ok(pb::RemindReply::default());
            }
        }
        for _ in 0..LOOKS_MAX {
            let mut seen: Option<AccountId> = None;
            for shard in &shards {
                let query = Query::Holders(after.clone(), sessions.clone());
                let Answer::Holders { held, last } = self.query(*shard, query, Consistency::Linearizable).await?.answer
                else {
                    return Err(unexpected());
                };
                let end = |some: &[_]| Recall::End { gateway: gateway.to_owned(), sessions: some.to_vec() };
                self.recall_each(*shard, &held, end).await?;
                // Advance only as far as the slowest shard. Scanning an account twice is harmless.
                seen = match (seen, last) {
                    (Some(seen), Some(last)) => Some(seen.min(last)),
                    (seen, last) => seen.or(last),
                };
            }
            if seen.is_none() {
                self.recall_each(shard, &sessions, |some| Recall::Tell(some.to_vec())).await?;
                return Ok(pb::RemindReply::default());
            }
            after = seen;
        }
        Ok(pb::RemindReply { next: after.map(|id| convert::raw(id.as_bytes())).unwrap_or_default() })
    }

    /// Submits `all` in chunks. Returns the log index of the last command, or 0 if there was none.
    async fn recall_each<T>(&self, shard: ShardId, all: &[T], recall: impl Fn(&[T]) -> Recall) -> Result<u64, Failure> {
        let mut log_index = 0;
        for some in all.chunks(REMINDERS_MAX) {
            let committed = self.recall(shard, recall(some)).await?;
            log_index = committed.log_index;
            committed.reply.map_err(|rejection| Failure::from(&rejection))?;
        }
        Ok(log_index)
    }

    async fn recall(&self, shard: ShardId, recall: Recall) -> Result<Committed, Failure> {
        let (request, proven) = (RequestId(self.env().random()), Proven::Cluster);
        let envelope = Envelope { request, policy_version: POLICY_VERSION, proven, command: Command::Recall(recall) };
        Ok(self.submit(shard, by_cluster(envelope)).await?)
    }

    /// Restores a session, or its latest key, that a recovery may have lost. Requires a token for the session and a
    /// proof by the key in that token. `set_version` is the account's. Returns false if the session does not qualify.
    pub(crate) async fn readmit(
        &self,
        home: RegionIndex,
        asked: &Asked,
        (token, set_version): (&str, u64),
        (method, arguments): (&str, &Digest),
    ) -> Result<bool, Failure> {
        let (account, session) = (asked.account()?, asked.session()?);
        let Ok(claims) = self.claims(token).await? else { return Ok(false) };
        // No recovery happened since the token was issued. Stop here, so that retries with an old token or key write no
        // log entries.
        if of(claims.set_version) >= of(set_version) {
            return Ok(false);
        }
        let is_its = (&claims.account, claims.session, claims.holder) == (&account, session, thumbprint(&asked.key));
        // With an older token, the session could have ended and gateways could already have dropped the revocation.
        let is_young = self.env().clock.wall_ms() / 1_000 < claims.issued_s.saturating_add(REVOCATION_TTL_MS / 1_000);
        if !is_its || !is_young || !self.verifies(&asked.key, method, &asked.proof, arguments) {
            return Ok(false);
        }
        let shard = self.account_shard(home, &account)?;
        self.fresh(shard, &asked.proof.nonce).await?;
        let forgotten = Forgotten {
            account,
            session,
            device_key: asked.key,
            key_generation: claims.key_generation,
            platform: claims.client,
            set_version: claims.set_version,
        };
        match self.recall(shard, Recall::Readmit(Box::new(forgotten))).await?.reply {
            Ok(Outcome::Session(_)) => Ok(true),
            Ok(Outcome::Ended(tombstone)) => Err(Failure::signed_out(convert::tombstone(&tombstone))),
            Ok(Outcome::EndedBefore(stub)) => Err(Failure::signed_out(convert::stub(&stub))),
            Ok(_) => Err(unexpected()),
            Err(Rejection::AccountNotFound | Rejection::SessionUnknown | Rejection::ProofInvalid) => Ok(false),
            Err(rejection) => Err(Failure::from(&rejection)),
        }
    }
}

fn stub(told: &pb::Revocation) -> Result<Stub, Failure> {
    Ok(Stub {
        session: convert::session_id(&told.session, "revocations.session")?,
        seq: told.seq,
        // The gateway may not know a newer reason.
        reason: end_reason_in(told.reason()).unwrap_or(EndReason::AdminRevoked),
        log_index: told.log_index,
        status_index: 0,
    })
}
