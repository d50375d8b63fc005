//! The `kindred.edge.v1.Keys` service, its HTTP equivalents, and the operator RPCs for region keys.

use std::sync::Arc;

use kindred_core::crypto::region_keys::{KeyStage, KeyStep, Purpose, RegionKey};
use kindred_core::limits::REGION_KEY_PASSIVE_MS;
use kindred_core::state_machine::command::Command;
use kindred_wire::convert;
use kindred_wire::pb::{admin::v1 as admin, edge::v1 as pb};
use kindred_wire::reason::Reason;
use kindred_wire::status::Failure;
use kindred_wire::token::signing::key_name;
use kindred_wire::token::status_list;
use tonic::{Request, Response, Status};

use crate::context::{ServiceContext, invalid};
pub use crate::edge::document::Document;
use crate::edge::signing::{KeyRing, TokenSigner};

const NAME_BYTES_MAX: usize = 128;

pub const JWKS_PATH: &str = "/.well-known/jwks.json";
/// The URL path of the authorization server metadata (RFC 8414 §3).
pub const METADATA_PATH: &str = "/.well-known/oauth-authorization-server";
/// The URL path of the token endpoint in the metadata. It refuses every request.
pub const TOKEN_PATH: &str = "/token";
/// Names the only way to get a token: a device proof, sent over gRPC.
const GRANT_TYPE: &str = "urn:kindred:grant-type:device-proof";

#[tonic::async_trait]
impl pb::keys_server::Keys for ServiceContext {
    async fn get_keys(&self, request: Request<pb::GetKeysRequest>) -> Result<Response<pb::GetKeysReply>, Status> {
        let ring = self.signing().ring().await?;
        let encoded = self.keys_reply(&ring);
        let is_known = ring.set.version == request.into_inner().version;
        Ok(Response::new(if is_known { pb::GetKeysReply { keys: Vec::new(), ..encoded } } else { encoded }))
    }
}

impl ServiceContext {
    fn keys_reply(&self, ring: &KeyRing) -> pb::GetKeysReply {
        let now_ms = self.signing().shard_time_ms();
        let token_keys = ring.keys.keys.iter().filter(|key| key.purpose == Purpose::Token);
        let mut keys: Vec<_> = token_keys.map(|key| self.key_to_proto(key, now_ms)).collect();
        keys.sort_by(|a, b| a.kid.cmp(&b.kid));
        pb::GetKeysReply { version: ring.set.version, keys, issuer: ring.set.issuer.clone() }
    }

    fn key_to_proto(&self, key: &RegionKey, now_ms: u64) -> pb::SigningKey {
        let (state, changes_after_ms) = key_state(key, now_ms);
        pb::SigningKey {
            kid: self.region_key_name(key),
            region: self.region_name(key.region),
            public_key: convert::raw(key.id.as_bytes()),
            state: state.into(),
            changes_after_ms,
        }
    }

    fn region_key_name(&self, key: &RegionKey) -> String {
        key_name(key.purpose, &self.region_name(key.region), &key.id)
    }

    /// Lists the keys of all regions, including every change committed before this call.
    pub(crate) async fn region_keys(&self) -> Result<Vec<admin::RegionKey>, Failure> {
        let ring = self.signing().latest_ring().await?;
        let now_ms = self.signing().shard_time_ms();
        let encoded = |key: &RegionKey| {
            let (state, changes_after_ms) = key_state(key, now_ms);
            let purpose = match key.purpose {
                Purpose::Token => admin::KeyPurpose::Tokens,
                Purpose::Ticket => admin::KeyPurpose::Tickets,
            };
            admin::RegionKey {
                name: self.region_key_name(key),
                region: self.region_name(key.region),
                purpose: purpose.into(),
                state: state.into(),
                changes_after_ms,
            }
        };
        let mut keys: Vec<_> = ring.keys.keys.iter().map(encoded).collect();
        keys.sort_by(|a, b| (a.purpose, &a.name).cmp(&(b.purpose, &b.name)));
        Ok(keys)
    }

    pub(crate) async fn start_key_rotation(
        &self,
        operator: &str,
        request: admin::RotateRegionKeyRequest,
    ) -> Result<Vec<admin::RegionKey>, Failure> {
        let ring = self.signing().latest_ring().await?;
        if let Some(active) = self.find_key(&ring, &request.name)?.filter(|key| key.stage == KeyStage::Active) {
            let is_published = |key: &RegionKey| matches!(key.stage, KeyStage::Published { .. });
            if !ring.keys.of(active.purpose, active.region).any(is_published) {
                // The region's leader publishes the next key within a second or two, unless the key limit is reached.
                return Err(Failure::new(Reason::ShardUnavailable));
            }
            self.submit_directory(
                operator,
                Command::RegionKeys(KeyStep::Rotate { from: active.id, at_once: request.at_once }),
            )
            .await?;
        }
        self.region_keys().await
    }

    pub(crate) async fn retire_key(&self, operator: &str, name: &str) -> Result<Vec<admin::RegionKey>, Failure> {
        let ring = self.signing().latest_ring().await?;
        if let Some(key) = self.find_key(&ring, name)? {
            self.submit_directory(operator, Command::RegionKeys(KeyStep::Retire(key.id))).await?;
        }
        self.region_keys().await
    }

    fn find_key<'a>(&self, ring: &'a KeyRing, name: &str) -> Result<Option<&'a RegionKey>, Failure> {
        if name.is_empty() || name.len() > NAME_BYTES_MAX {
            return Err(invalid("name").expecting(format!("a key name of 1 to {NAME_BYTES_MAX} bytes")));
        }
        Ok(ring.keys.keys.iter().find(|key| self.region_key_name(key) == name))
    }
}

/// Returns a key's state and the milliseconds until that state changes.
fn key_state(key: &RegionKey, now_ms: u64) -> (pb::KeyState, u64) {
    let (state, until_ms) = match key.stage {
        KeyStage::Published { signs_from_ms, .. } => (pb::KeyState::Published, signs_from_ms),
        KeyStage::Active => (pb::KeyState::Active, 0),
        KeyStage::Passive { since_ms } => (pb::KeyState::Passive, since_ms + REGION_KEY_PASSIVE_MS),
    };
    (state, until_ms.saturating_sub(now_ms))
}

/// The `Cache-Control` value for the JWKS and metadata. Keys are published at least an hour before use, so five minutes
/// of caching is safe. It also bounds how long a retired key is accepted, except by a gateway that cannot reach a node.
const KEYS_CACHE_CONTROL: &str = "public, max-age=300, stale-if-error=86400";

impl TokenSigner {
    /// Returns the JWKS, server metadata or status list at the URL `path`, or `None` if there is no such document. An
    /// error is a one-line message and means that the document is temporarily unavailable.
    pub async fn document(self: &Arc<Self>, path: &str) -> Result<Option<Document>, String> {
        let to_message = |failure: Failure| failure.reason.advice().to_owned();
        if let Some((shard, list)) = status_list::parse_path(path) {
            return self.status_list(shard, list).await.map_err(to_message);
        }
        if ![JWKS_PATH, METADATA_PATH].contains(&path) {
            return Ok(None);
        }
        let ring = self.ring().await.map_err(to_message)?;
        let body = if path == JWKS_PATH { ring.set.jwks() } else { metadata(&ring.set.issuer) };
        Ok(Some(Document::new(body, "application/json", KEYS_CACHE_CONTROL)))
    }
}

/// Builds the server metadata. Verifiers use only `issuer` and `jwks_uri`, but RFC 8414 also requires response types
/// and a token endpoint, forbids empty arrays, and takes absent grant types to mean the authorization code flow.
fn metadata(issuer: &str) -> String {
    let metadata = serde_json::json!({
        "issuer": issuer,
        "jwks_uri": format!("{issuer}{JWKS_PATH}"),
        "token_endpoint": format!("{issuer}{TOKEN_PATH}"),
        "response_types_supported": ["none"],
        "grant_types_supported": [GRANT_TYPE],
    });
    metadata.to_string()
}
