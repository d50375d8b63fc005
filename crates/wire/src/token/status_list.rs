//! Token Status Lists (draft-ietf-oauth-status-list-21), which publish ended sessions to gateways that support only JWT
//! and HTTP.
//!
//! ```text
//!   token: status.status_list { idx, uri } ─► GET uri ─► a signed list ─► bit idx: 0 live, 1 ended
//! ```
//!
//! A shard assigns each session a fixed status index. Each list covers [`LIST_SESSIONS`] indexes.

use std::io::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use flate2::Compression;
use flate2::write::ZlibEncoder;
use kindred_core::limits::TOKEN_TTL_MS;
use serde::Serialize;

use crate::token::compact;

/// Sessions per list: 128 KiB uncompressed, and a few hundred bytes compressed while few have ended.
pub const LIST_SESSIONS: u64 = 1 << 20;
/// How long a gateway may cache a list, in seconds.
pub const TTL_S: u32 = 30;
/// The `Content-Type` of a status list token.
pub const MEDIA_TYPE: &str = "application/statuslist+jwt";

const TYPE: &str = "statuslist+jwt";
const PATH: &str = "/statuslists/";

/// A token's reference to its entry in a status list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct StatusReference {
    /// Index within the list.
    pub idx: u64,
    pub uri: String,
}

impl StatusReference {
    /// The reference for `status_index` in `shard`. `None` for index 0, which means unassigned.
    pub fn new(issuer: &str, shard: u32, status_index: u64) -> Option<Self> {
        let idx = status_index % LIST_SESSIONS;
        (status_index != 0).then(|| Self { idx, uri: uri(issuer, shard, status_index / LIST_SESSIONS) })
    }
}

fn uri(issuer: &str, shard: u32, list: u64) -> String {
    format!("{issuer}{PATH}{shard}/{list}")
}

/// Parses a URL path into a shard id and list number.
pub fn parse_path(path: &str) -> Option<(u32, u64)> {
    let (shard, list) = path.strip_prefix(PATH)?.split_once('/')?;
    let shard = shard.parse().ok()?;
    let list = list.parse().ok()?;
    // Accept only the canonical spelling, so that each list has one path.
    (uri("", shard, list) == path).then_some((shard, list))
}

/// The bitmap of ended sessions in one list.
#[derive(Clone, Default)]
pub struct StatusList(Vec<u8>);

impl StatusList {
    /// Marks a session as ended. `status_index` must belong to this list.
    pub fn insert(&mut self, status_index: u64) {
        let at = usize::try_from(status_index % LIST_SESSIONS).unwrap_or_default();
        self.0.resize(self.0.len().max(at / 8 + 1), 0);
        self.0[at / 8] |= 1 << (at % 8);
    }

    /// Encodes the list as an unsigned JWT for the key `kid`, issued at `issued_s`. Returns `None` only if out of
    /// memory.
    pub fn unsigned(&self, issuer: &str, (shard, list): (u32, u64), kid: &str, issued_s: u64) -> Option<String> {
        let mut zlib = ZlibEncoder::new(Vec::new(), Compression::fast());
        // Pad to full length: readers treat indexes past the end as unknown.
        let bytes = usize::try_from(LIST_SESSIONS / 8).ok()?;
        let padding = vec![0; bytes.saturating_sub(self.0.len())];
        zlib.write_all(&self.0).ok()?;
        zlib.write_all(&padding).ok()?;
        let payload = Payload {
            sub: &uri(issuer, shard, list),
            iat: issued_s,
            exp: issued_s + TOKEN_TTL_MS / 1_000,
            ttl: TTL_S,
            status_list: List { bits: 1, lst: URL_SAFE_NO_PAD.encode(zlib.finish().ok()?) },
        };
        Some(compact(TYPE, kid, &payload))
    }
}

/// The JWT payload of a status list. It omits `iss`, so that a verifier cannot mistake the list for a session token.
#[derive(Serialize)]
struct Payload<'a> {
    sub: &'a str,
    iat: u64,
    /// The expiry time. Until then, a gateway that cannot fetch a newer list may use this one.
    exp: u64,
    ttl: u32,
    status_list: List,
}

#[derive(Serialize)]
struct List {
    bits: u8,
    lst: String,
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    #[test]
    fn ended_session_sets_referenced_bit() {
        let mut ended = StatusList::default();
        let status_index = 3 * LIST_SESSIONS + 77;
        ended.insert(status_index);
        let reference = StatusReference::new("https://a.example", 100, status_index).unwrap();
        assert_eq!((reference.idx, reference.uri.as_str()), (77, "https://a.example/statuslists/100/3"));
        assert_eq!(StatusReference::new("https://a.example", 100, 0), None);

        let jwt = ended.unsigned("https://a.example", (100, 3), "k", 1_000).unwrap();
        let payload = URL_SAFE_NO_PAD.decode(jwt.split('.').nth(1).unwrap()).unwrap();
        let payload: serde_json::Value = serde_json::from_slice(&payload).unwrap();
        assert_eq!((&payload["sub"], &payload["status_list"]["bits"]), (&reference.uri.into(), &1.into()));
        let packed = URL_SAFE_NO_PAD.decode(payload["status_list"]["lst"].as_str().unwrap()).unwrap();
        let mut list = Vec::new();
        flate2::read::ZlibDecoder::new(&packed[..]).read_to_end(&mut list).unwrap();
        let set: Vec<_> = (0..list.len() * 8).filter(|at| list[at / 8] >> (at % 8) & 1 == 1).collect();
        assert_eq!((set, list.len()), (vec![77], 1 << 17));
    }

    #[test]
    fn only_canonical_paths_parse() {
        assert_eq!(parse_path("/statuslists/100/3"), Some((100, 3)));
        for path in ["/statuslists/100/03", "/statuslists/+100/3", "/statuslists/100/3/", "/statuslists/100", "/x/1/2"]
        {
            assert_eq!(parse_path(path), None, "{path}");
        }
    }
}
