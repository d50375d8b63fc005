//! Repeats the sign-outs that a restore or disaster recovery has lost and a gateway still holds. See
//! `docs/how-to/back-up-and-restore.md`.
//!
//! **Invariant:** a reported revocation is published to other gateways only when no live session matches it. It is
//! first recorded, then applied to every account that could hold the session, and published last.

use std::sync::Arc;

use futures::future::try_join_all;
use kindred_core::disaster_recovery::incarnation::of;
use kindred_core::disaster_recovery::repair::Repair;
use kindred_core::id::{AccountId, SessionId, ShardId};
use kindred_core::limits::{REMINDERS_MAX, SESSIONS_PER_QUERY_MAX};
use kindred_core::model::{EndReason, Stub};
use kindred_core::outcome::CommitResult;
use kindred_core::state_machine::command::{Command, Principal};
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::convert;
use kindred_wire::convert::bundle::decode_end_reason;
use kindred_wire::expected::one_of;
use kindred_wire::pb::edge::v1 as pb;
use kindred_wire::shards::Consistency;
use kindred_wire::status::Failure;

use crate::request::reply::{invalid, unexpected};
use crate::request::submission::trusted_submission;
use crate::routing::{ShardRouter, subscribed_shards};
use crate::subsystems::Subsystems;

/// Account pages scanned per call, each of up to `ACCOUNTS_SCANNED_MAX` accounts.
const PAGES_MAX: usize = 8;

pub(crate) struct Repairs {
    router: Arc<ShardRouter>,
}

impl Repairs {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        Self { router: shared.router.clone() }
    }

    /// Reapplies revocations that a disaster recovery lost and a gateway still holds. Scans a bounded range of accounts
    /// for the revoked sessions and returns a cursor for the rest.
    pub(crate) async fn replay_revocations(
        &self,
        gateway: &str,
        request: pb::RemindRequest,
    ) -> Result<pb::RemindReply, Failure> {
        let shard = ShardId(request.shard);
        let shards = subscribed_shards(&self.router, &[])?;
        if !shards.contains(&shard) {
            return Err(invalid("shard").expecting(one_of(shards)));
        }
        if request.revocations.len() > SESSIONS_PER_QUERY_MAX {
            return Err(invalid("revocations"));
        }
        let mut after = match request.after.is_empty() {
            true => None,
            false => Some(convert::account_id(&request.after, "after")?),
        };
        let ended = request.revocations.iter().map(decode_revocation).collect::<Result<Vec<_>, _>>()?;
        let sessions: Vec<_> = ended.iter().map(|stub| stub.session).collect();
        // The disaster recovery may also have lost an account's migration to this shard, so include the shards it could
        // have come from.
        let shards = self.router.shards().map().overlapping(shard);
        if after.is_none() {
            let record = |shard: &ShardId| self.repair_in_chunks(*shard, &ended, |it| Repair::Record(it.to_vec()));
            let log_index = try_join_all(shards.iter().map(record)).await?.pop().unwrap_or(0);
            if of(log_index) == 0 {
                // The request is empty, or this shard has never lost writes.
                return Ok(pb::RemindReply::default());
            }
        }
        for _ in 0..PAGES_MAX {
            let pages = shards.iter().map(|shard| self.revoke_in_page(*shard, gateway, after.as_ref(), &sessions));
            // Advance only as far as the slowest shard. Scanning an account twice is harmless.
            let scanned_to = try_join_all(pages).await?.into_iter().flatten().min();
            if scanned_to.is_none() {
                self.repair_in_chunks(shard, &sessions, |chunk| Repair::Publish(chunk.to_vec())).await?;
                return Ok(pb::RemindReply::default());
            }
            after = scanned_to;
        }
        Ok(pb::RemindReply { next: after.map(|id| convert::raw(id.as_bytes())).unwrap_or_default() })
    }

    /// Ends those of `sessions` that are live in the shard's next page of accounts. Returns the page's last account,
    /// unless the shard has no more.
    async fn revoke_in_page(
        &self,
        shard: ShardId,
        gateway: &str,
        after: Option<&AccountId>,
        sessions: &[SessionId],
    ) -> Result<Option<AccountId>, Failure> {
        let query = Query::FindSessions(after.cloned(), sessions.to_vec());
        let Answer::FindSessions { found, last } =
            self.router.query(shard, query, Consistency::Linearizable).await?.answer
        else {
            return Err(unexpected());
        };
        let end = |chunk: &[_]| Repair::Revoke { gateway: gateway.to_owned(), sessions: chunk.to_vec() };
        self.repair_in_chunks(shard, &found, end).await?;
        Ok(last)
    }

    /// Submits one repair command per chunk of `all`. Returns the log index of the last, or 0 if `all` is empty.
    async fn repair_in_chunks<T>(
        &self,
        shard: ShardId,
        all: &[T],
        repair: impl Fn(&[T]) -> Repair,
    ) -> Result<u64, Failure> {
        let mut log_index = 0;
        for chunk in all.chunks(REMINDERS_MAX) {
            let committed = self.submit_repair(shard, repair(chunk)).await?;
            log_index = committed.log_index;
            committed.reply.map_err(|rejection| Failure::from(&rejection))?;
        }
        Ok(log_index)
    }

    async fn submit_repair(&self, shard: ShardId, repair: Repair) -> Result<CommitResult, Failure> {
        let request = self.router.random_request_id();
        Ok(self.router.submit(shard, trusted_submission(request, Principal::Cluster, Command::Repair(repair))).await?)
    }

    /// Denies the tokens of an account that the cluster does not know, in case a disaster recovery has lost it.
    pub(crate) async fn require_renewal(&self, account: &AccountId) -> Result<(), Failure> {
        let shards = self.router.shards();
        if of(shards.registry().version) > 0 {
            // Verifiers follow every shard.
            let shard = self.router.account_shard(shards.region(), account)?;
            self.submit_repair(shard, Repair::RequireRenewal(account.clone())).await?;
        }
        Ok(())
    }
}

fn decode_revocation(revocation: &pb::Revocation) -> Result<Stub, Failure> {
    Ok(Stub {
        session: convert::session_id(&revocation.session, "revocations.session")?,
        seq: revocation.seq,
        // The gateway may not know a newer reason.
        reason: match revocation.expired {
            true => EndReason::SessionExpired,
            false => decode_end_reason(revocation.reason()).unwrap_or(EndReason::AdminRevoked),
        },
        log_index: revocation.log_index,
        status_index: 0,
    })
}
