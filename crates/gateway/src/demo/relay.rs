//! A bounded in-memory store through which the demo's devices exchange encrypted history. It stands in for the
//! operator's blob storage. An id is its blob's only credential.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use axum::Router;
use axum::extract::{DefaultBodyLimit, Path, State};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use bytes::Bytes;
use http::StatusCode;
use kindred_core::env::Env;
use parking_lot::Mutex;

const ID_CHARS: std::ops::RangeInclusive<usize> = 16..=128;
const BLOB_BYTES_MAX: usize = 256 << 10;
const TOTAL_BYTES_MAX: usize = 32 << 20;
const BLOBS_MAX: usize = 4096;
const RETENTION_MS: u64 = 60 * 60 * 1000;

#[derive(Default)]
struct Store {
    blobs: BTreeMap<String, Bytes>,
    /// The time and id of each write, oldest first.
    writes: VecDeque<(u64, String)>,
    total_bytes: usize,
}

impl Store {
    /// Stores a blob, evicting the oldest ones if necessary. Returns false if the id has a different blob.
    fn put(&mut self, id: String, blob: &[u8], now_ms: u64) -> bool {
        if let Some(stored) = self.get(&id, now_ms) {
            return stored == blob;
        }
        self.total_bytes += blob.len();
        self.writes.push_back((now_ms, id.clone()));
        // A copy, because the request's bytes may share a much larger read buffer.
        self.blobs.insert(id, Bytes::copy_from_slice(blob));
        self.evict(now_ms);
        true
    }

    fn get(&mut self, id: &str, now_ms: u64) -> Option<Bytes> {
        self.evict(now_ms);
        self.blobs.get(id).cloned()
    }

    fn evict(&mut self, now_ms: u64) {
        while let Some((written_ms, id)) = self.writes.front() {
            let is_full = self.total_bytes > TOTAL_BYTES_MAX || self.blobs.len() > BLOBS_MAX;
            if !is_full && now_ms < written_ms + RETENTION_MS {
                break;
            }
            self.total_bytes -= self.blobs.remove(id).map_or(0, |blob| blob.len());
            self.writes.pop_front();
        }
    }
}

#[derive(Clone)]
struct Relay {
    store: Arc<Mutex<Store>>,
    env: Env,
}

pub(super) fn router(env: &Env) -> Router {
    Router::new()
        .route("/dev/relay/{id}", get(download).put(upload))
        .layer(DefaultBodyLimit::max(BLOB_BYTES_MAX))
        .with_state(Relay { store: Arc::default(), env: env.clone() })
}

type Refusal = (StatusCode, &'static str);

fn check_id(id: &str) -> Result<(), Refusal> {
    let is_base64url = id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    let is_valid = is_base64url && ID_CHARS.contains(&id.len());
    is_valid.then_some(()).ok_or((StatusCode::BAD_REQUEST, "a relay id is 16 to 128 characters of base64url"))
}

async fn upload(State(relay): State<Relay>, Path(id): Path<String>, blob: Bytes) -> Result<StatusCode, Refusal> {
    check_id(&id)?;
    let is_stored = relay.store.lock().put(id, &blob, relay.env.clock.monotonic_ms());
    is_stored.then_some(StatusCode::NO_CONTENT).ok_or((StatusCode::CONFLICT, "this id already has a different blob"))
}

/// An absent blob is not an error, because the receiver polls for it.
async fn download(State(relay): State<Relay>, Path(id): Path<String>) -> Result<Response, Refusal> {
    check_id(&id)?;
    let blob = relay.store.lock().get(&id, relay.env.clock.monotonic_ms());
    Ok(blob.map_or_else(|| StatusCode::NO_CONTENT.into_response(), Bytes::into_response))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blob_is_written_once_and_expires() {
        let mut store = Store::default();
        assert!(store.put("a".into(), b"one", 5) && store.put("a".into(), b"one", 9));
        assert!(!store.put("a".into(), b"two", 9));
        assert_eq!(store.get("a", 4 + RETENTION_MS).as_deref(), Some(&b"one"[..]));
        assert_eq!((store.get("a", 5 + RETENTION_MS), store.total_bytes), (None, 0));
    }

    #[test]
    fn oldest_blobs_are_evicted_at_either_limit() {
        for (blob, fitting) in [(vec![7; BLOB_BYTES_MAX], TOTAL_BYTES_MAX / BLOB_BYTES_MAX), (vec![], BLOBS_MAX)] {
            let mut store = Store::default();
            assert!((0..=fitting).all(|id| store.put(id.to_string(), &blob, 0)));
            assert_eq!((store.get("0", 0), store.get("1", 0).is_some(), store.blobs.len()), (None, true, fitting));
        }
    }

    #[test]
    fn ids_are_bounded_base64url() {
        assert!(["aZ09-_aZ09-_aZ09", &"a".repeat(128)].iter().all(|id| check_id(id).is_ok()));
        assert!(["short", "../aaaaaaaaaaaaaaaa", &"a".repeat(129)].iter().all(|id| check_id(id).is_err()));
    }
}
