//! Serves `GET /statuslists/SHARD/LIST`.
//!
//! On a request, the node applies the shard's new revocations to a bitmap, signs it and caches the result for a second.
//!
//! **Invariant:** only a revocation of the session sets its bit, and the bit stays set while any of its tokens may be
//! valid. After a restart the bitmap is rebuilt from revocations, which outlive tokens.

use std::collections::BTreeMap;
use std::sync::Arc;

use kindred_core::id::ShardId;
use kindred_core::limits::REVOCATION_TTL_MS;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::reason::Reason;
use kindred_wire::shards::{Consistency, ReadResult};
use kindred_wire::status::Failure;
use kindred_wire::token::signing::kid;
use kindred_wire::token::status_list::{LIST_SESSIONS, MEDIA_TYPE, StatusList};

use super::document::Document;
use super::signing::TokenSigner;

const SIGNED_CACHE_MS: u64 = 1_000;
/// The maximum replica staleness at which status lists are served. Beyond it, gateways keep using their own copy.
const AGE_MS_MAX: u64 = 5_000;
/// The `Cache-Control` value for status lists. It omits `stale-if-error`, since another node can serve a fresh list.
const CACHE_CONTROL: &str = "public, max-age=10";

/// The cached token status lists of each shard. Each shard has its own lock, so that shards do not block each other.
#[derive(Default)]
pub(super) struct StatusLists(parking_lot::Mutex<BTreeMap<ShardId, Arc<tokio::sync::Mutex<ShardLists>>>>);

#[derive(Default)]
struct ShardLists {
    /// The log index up to which the shard's revocations have been applied to `lists`.
    applied_index: u64,
    /// The lists that have ended sessions or were requested recently.
    lists: BTreeMap<u64, CachedList>,
}

#[derive(Default)]
struct CachedList {
    ended: StatusList,
    /// Shard time of the latest revocation.
    ended_ms: u64,
    /// The cached document and the monotonic time when it was signed.
    signed: Option<(u64, Document)>,
}

impl StatusLists {
    /// Returns the signed token status list of `shard` with the published `number`. Returns `None` if the shard or list
    /// does not exist, or the shard holds no sessions.
    pub(super) async fn document(
        &self,
        signer: &TokenSigner,
        shard: u32,
        number: u64,
    ) -> Result<Option<Document>, Failure> {
        let map = signer.shards().map();
        let id = ShardId(shard);
        let Some(region) = map.shards().into_iter().find(|(known, _)| *known == id).and_then(|(_, region)| region)
        else {
            return Ok(None);
        };
        // Before taking the lock: this takes seconds if the metadata shard is down, and waiters would add up those
        // delays.
        let (ring, key) = signer.active_key(region).await?;
        let Some(list) = number.checked_sub(signer.shards().instance().first_status_list()) else { return Ok(None) };
        let shard_lists = self.0.lock().entry(id).or_default().clone();
        let mut lists = shard_lists.lock().await;
        let now_ms = signer.now_ms();
        let is_fresh = |(signed_ms, _): &(u64, Document)| now_ms.saturating_sub(*signed_ms) < SIGNED_CACHE_MS;
        if let Some((_, signed)) = lists.lists.get(&list).and_then(|list| list.signed.as_ref()).filter(|s| is_fresh(s))
        {
            return Ok(Some(signed.clone()));
        }
        let Some(age_ms) = refresh_lists(signer, id, list, &mut lists).await? else { return Ok(None) };
        let name = map.regions.get(usize::from(region.0)).map(|region| region.name.as_str()).unwrap_or_default();
        let kid = kid(name, &key);
        let issued_s = signer.wall_ms().saturating_sub(age_ms) / 1_000;
        let entry = lists.lists.entry(list).or_default();
        let unsigned = entry.ended.unsigned(&ring.set.issuer, (shard, number), &kid, issued_s);
        let unsigned = unsigned.ok_or_else(|| Failure::new(Reason::Overloaded))?;
        let document = Document::new(signer.sign(&ring, region, id, unsigned).await?, MEDIA_TYPE, CACHE_CONTROL);
        entry.signed = Some((now_ms, document.clone()));
        Ok(Some(document))
    }
}

/// Applies the shard's new revocations to `lists` and returns the replica's staleness. Returns `None` if no session
/// can have been assigned to list number `list` yet.
async fn refresh_lists(
    signer: &TokenSigner,
    shard: ShardId,
    list: u64,
    lists: &mut ShardLists,
) -> Result<Option<u64>, Failure> {
    loop {
        let read = signer.query(shard, Query::Revoked(lists.applied_index), Consistency::Local).await?;
        let ReadResult {
            answer: Answer::Revoked { last, last_status_index: assigned, entries },
            age_ms,
            shard_time_ms,
            ..
        } = read
        else {
            return Err(Failure::new(Reason::ShardUnavailable));
        };
        if age_ms > AGE_MS_MAX {
            return Err(Failure::new(Reason::ShardUnavailable));
        }
        // Expired revocations can be skipped.
        let at = entries.last().map_or(last, |(log_index, _)| *log_index);
        for (_, revoked) in entries {
            let ended = revoked.sessions.iter().map(|stub| stub.status_index).chain(revoked.status_indexes);
            for status_index in ended.filter(|status_index| *status_index != 0) {
                let entry = lists.lists.entry(status_index / LIST_SESSIONS).or_default();
                entry.ended.insert(status_index);
                (entry.ended_ms, entry.signed) = (revoked.at_ms, None);
            }
        }
        lists.applied_index = lists.applied_index.max(at);
        if lists.applied_index >= last {
            lists.lists.retain(|_, list| shard_time_ms < list.ended_ms + REVOCATION_TTL_MS);
            // The leader may already have started the next list and issued tokens for it, so serve that one too,
            // empty.
            return Ok((list <= assigned / LIST_SESSIONS + 1).then_some(age_ms));
        }
    }
}
