//! Serves public keys, issuer metadata and status lists to token verifiers over HTTP (docs/reference/tokens.md).
//! Responses are the same for every client and contain no account data, so they can be cached.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use axum::routing::post;
use http::{HeaderMap, Method, StatusCode, Uri, header};
use kindred_core::env::Env;
use kindred_frontend::tokens::keys::TOKEN_PATH;
use kindred_frontend::tokens::signing::TokenSigner;
use kindred_wire::net::{Listener, Net};

pub struct Options {
    /// The network to listen on. It must not use TLS.
    pub net: Arc<dyn Net>,
    /// Listen address, `host:port`.
    pub listen: String,
}

/// Serves public keys, issuer metadata and status lists until dropped.
pub(crate) async fn run(listener: Box<dyn Listener>, signer: Arc<TokenSigner>, connections_max: usize, env: Env) {
    let router = Router::new().route(TOKEN_PATH, post(refuse_grant)).fallback(document).with_state(signer);
    crate::listeners::plaintext::serve(listener, router, connections_max, &env).await;
}

/// The token endpoint, which the issuer metadata must name (RFC 6749 §5.2).
async fn refuse_grant() -> Response {
    let body = serde_json::json!({
        "error": "unsupported_grant_type",
        "error_description": "devices get tokens over gRPC, from kindred.session.v1.Session/RenewToken",
    });
    let headers = [(header::CONTENT_TYPE, "application/json"), (header::CACHE_CONTROL, "no-store")];
    (StatusCode::BAD_REQUEST, headers, body.to_string()).into_response()
}

async fn document(State(signer): State<Arc<TokenSigner>>, method: Method, uri: Uri, headers: HeaderMap) -> Response {
    let document = match signer.document(uri.path()).await {
        Ok(Some(document)) => document,
        Ok(None) => return StatusCode::NOT_FOUND.into_response(),
        Err(reason) => {
            return (StatusCode::SERVICE_UNAVAILABLE, [(header::CACHE_CONTROL, "no-store")], reason).into_response();
        }
    };
    if ![Method::GET, Method::HEAD].contains(&method) {
        return (StatusCode::METHOD_NOT_ALLOWED, [(header::ALLOW, "GET, HEAD")]).into_response();
    }
    let tag = format!("\"{}\"", document.etag);
    let known = headers.get_all(header::IF_NONE_MATCH).iter().filter_map(|value| value.to_str().ok());
    let is_unmodified =
        known.flat_map(|tags| tags.split(',')).any(|known| known.trim().trim_start_matches("W/") == tag);
    let cached = [(header::ETAG, tag), (header::CACHE_CONTROL, document.cache_control.to_owned())];
    if is_unmodified {
        return (StatusCode::NOT_MODIFIED, cached).into_response();
    }
    (cached, [(header::CONTENT_TYPE, document.media_type)], document.body).into_response()
}
