//! Public HTTP documents for token verifiers, and the cache of status lists.

use std::collections::BTreeMap;
use std::sync::Arc;

use kindred_core::id::ShardId;
use kindred_wire::token::status_list::StatusList;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Document {
    pub body: String,
    pub media_type: &'static str,
    /// The `Cache-Control` value (RFC 9111).
    pub cache_control: &'static str,
    /// The entity tag, a hash of the body.
    pub etag: String,
}

impl Document {
    pub(crate) fn new(body: String, media_type: &'static str, cache_control: &'static str) -> Self {
        let digest = kindred_core::crypto::canonical::sha256(&[body.as_bytes()]);
        Self { etag: kindred_core::id::hex(&digest.0[..16]), body, media_type, cache_control }
    }
}

/// The cached token status lists of each shard. Each shard has its own lock, so that shards do not block each other.
pub(crate) type StatusListCache = parking_lot::Mutex<BTreeMap<ShardId, Arc<tokio::sync::Mutex<ShardLists>>>>;

#[derive(Default)]
pub(crate) struct ShardLists {
    /// The log index up to which the shard's revocations have been applied to `lists`.
    pub(super) applied_index: u64,
    /// The lists that have ended sessions or were requested recently.
    pub(super) lists: BTreeMap<u64, CachedList>,
}

#[derive(Default)]
pub(super) struct CachedList {
    pub(super) ended: StatusList,
    /// Shard time of the latest revocation.
    pub(super) ended_ms: u64,
    /// The cached document and the monotonic time when it was signed.
    pub(super) signed: Option<(u64, Document)>,
}
