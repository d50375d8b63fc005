//! Serves `GET /statuslists/SHARD/LIST`.
//!
//! On a request, the node applies the shard's new revocations to a bitmap, signs it and caches the result for a second.
//!
//! **Invariant:** only a revocation of the session sets its bit, and the bit stays set while any of its tokens may be
//! valid. After a restart the bitmap is rebuilt from revocations, which outlive tokens.

use std::collections::BTreeMap;
use std::sync::Arc;

use kindred_core::command::{Answer, Query};
use kindred_core::id::ShardId;
use kindred_core::limits::REVOCATION_TTL_MS;
use kindred_wire::reason::Reason;
use kindred_wire::shards::{Consistency, Observed};
use kindred_wire::signing::kid;
use kindred_wire::status::Failure;
use kindred_wire::status_list::{Ended, LIST_SESSIONS, MEDIA_TYPE};

use crate::keys::Document;
use crate::signing::Signing;

/// How long a signed list is reused.
const SIGNED_FOR_MS: u64 = 1_000;
/// A replica staler than this serves no lists. Gateways keep using the copy they have.
const AGE_MS_MAX: u64 = 5_000;
/// No `stale-if-error`: if this node fails, another has a fresh list.
const CACHED: &str = "public, max-age=10";

/// The status lists of one shard.
#[derive(Default)]
pub(crate) struct Lists {
    /// Revocations up to this log index are applied.
    at: u64,
    /// The lists that have ended sessions or were requested recently.
    lists: BTreeMap<u64, List>,
}

#[derive(Default)]
struct List {
    ended: Ended,
    /// Shard time of the latest revocation.
    ended_ms: u64,
    /// The cached document and the monotonic time when it was signed.
    signed: Option<(u64, Document)>,
}

impl Signing {
    /// Returns `None` if the shard or list does not exist, or the shard holds no sessions.
    pub(crate) async fn status_list(&self, shard: u32, list: u64) -> Result<Option<Document>, Failure> {
        let (map, id) = (self.shards().map(), ShardId(shard));
        let Some(region) = map.shards().into_iter().find(|(known, _)| *known == id).and_then(|(_, region)| region)
        else {
            return Ok(None);
        };
        // Before taking the lock: this takes seconds if the directory shard is down, and waiters would add up those
        // delays.
        let (ring, key) = self.signer(region).await?;
        let of_shard = self.lists().lock().entry(id).or_default().clone();
        let mut lists = of_shard.lock().await;
        let now_ms = self.now_ms();
        let is_new = |(signed_ms, _): &(u64, Document)| now_ms.saturating_sub(*signed_ms) < SIGNED_FOR_MS;
        if let Some((_, signed)) = lists.lists.get(&list).and_then(|list| list.signed.as_ref()).filter(|s| is_new(s)) {
            return Ok(Some(signed.clone()));
        }
        let Some(age_ms) = self.look_at_ended((id, list), &mut lists).await? else { return Ok(None) };
        let name = map.regions.get(usize::from(region.0)).map(|region| region.name.as_str()).unwrap_or_default();
        let (kid, issued_s) = (kid(name, &key), self.wall_ms().saturating_sub(age_ms) / 1_000);
        let held = lists.lists.entry(list).or_default();
        let unsigned = held.ended.unsigned(&ring.set.issuer, (shard, list), &kid, issued_s);
        let unsigned = unsigned.ok_or_else(|| Failure::new(Reason::Overloaded))?;
        let document = Document::new(self.signed(&ring, (region, id), unsigned).await?, MEDIA_TYPE, CACHED);
        held.signed = Some((now_ms, document.clone()));
        Ok(Some(document))
    }

    /// Applies new revocations and returns the replica's staleness. Returns `None` if no session can be in this list
    /// yet.
    async fn look_at_ended(&self, (shard, list): (ShardId, u64), lists: &mut Lists) -> Result<Option<u64>, Failure> {
        loop {
            let seen = self.query(shard, Query::Revoked(lists.at), Consistency::Local).await?;
            let Observed { answer: Answer::Revoked { last, places, entries }, age_ms, shard_time_ms, .. } = seen else {
                return Err(Failure::new(Reason::ShardUnavailable));
            };
            if age_ms > AGE_MS_MAX {
                return Err(Failure::new(Reason::ShardUnavailable));
            }
            // Expired revocations can be skipped.
            let at = entries.last().map_or(last, |(log_index, _)| *log_index);
            for (_, revoked) in entries {
                let ended = revoked.sessions.iter().map(|stub| stub.status_index).chain(revoked.places);
                for status_index in ended.filter(|status_index| *status_index != 0) {
                    let held = lists.lists.entry(status_index / LIST_SESSIONS).or_default();
                    held.ended.insert(status_index);
                    (held.ended_ms, held.signed) = (revoked.at_ms, None);
                }
            }
            lists.at = lists.at.max(at);
            if lists.at >= last {
                lists.lists.retain(|_, list| shard_time_ms < list.ended_ms + REVOCATION_TTL_MS);
                // The leader may already have started the next list and issued tokens for it, so serve that one too,
                // empty.
                return Ok((list <= places / LIST_SESSIONS + 1).then_some(age_ms));
            }
        }
    }
}

/// One lock per shard, so that shards do not block each other.
pub(crate) type OfShards = parking_lot::Mutex<BTreeMap<ShardId, Arc<tokio::sync::Mutex<Lists>>>>;
