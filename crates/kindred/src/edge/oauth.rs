//! Token introspection (RFC 7662) and revocation (RFC 7009), for standard OAuth clients.
//!
//! **Invariant:** `active: false` is a definite verdict on the token; an undetermined check returns 503. A token can
//! revoke only its own session.

use std::borrow::Cow;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, State};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use http::{HeaderName, StatusCode, header};
use kindred_client::gateway::Gateway;
use kindred_client::{Client, Verdict};
use kindred_core::env::Env;
use kindred_node::listeners::plaintext;
use kindred_wire::net::Listener;
use kindred_wire::reason::Reason;
use kindred_wire::token::{TOKEN_BYTES_MAX, subject};
use serde_json::{Value, json};

/// Maximum body size: room for a token, a type hint and client credentials.
const BODY_BYTES_MAX: usize = 4 * TOKEN_BYTES_MAX;

/// Reasons that mean the token has no session to revoke. The last two occur when the account is gone.
const INVALID_TOKEN_REASONS: [Reason; 4] =
    [Reason::ProofInvalid, Reason::InvalidRequest, Reason::AccountNotFound, Reason::SignedOut];

const JSON: [(HeaderName, &str); 2] = [(header::CONTENT_TYPE, "application/json"), (header::CACHE_CONTROL, "no-store")];

#[derive(Clone)]
struct OauthState {
    gateway: Gateway,
    nodes: Client,
}

pub(super) async fn serve(
    listener: Box<dyn Listener>,
    gateway: Gateway,
    nodes: Client,
    connections_max: usize,
    env: Env,
) {
    let router = Router::new().route("/introspect", post(introspect)).route("/revoke", post(revoke));
    let router = router.with_state(OauthState { gateway, nodes });
    plaintext::serve(listener, router.layer(DefaultBodyLimit::max(BODY_BYTES_MAX)), connections_max, &env).await;
}

/// Returns the form's `token` parameter if there is exactly one. Other parameters are ignored, and so is one
/// without a value (RFC 6749 §3.2).
fn token(form: &[u8]) -> Option<Cow<'_, str>> {
    let mut tokens = form_urlencoded::parse(form).filter(|(name, value)| name == "token" && !value.is_empty());
    let (_, token) = tokens.next()?;
    tokens.next().is_none().then_some(token)
}

fn bad_request(error: &str, description: &str) -> Response {
    let body = json!({ "error": error, "error_description": description });
    (StatusCode::BAD_REQUEST, JSON, body.to_string()).into_response()
}

fn no_token() -> Response {
    bad_request("invalid_request", "exactly one `token` parameter is required")
}

fn unavailable() -> Response {
    // OAuth clients parse the body whatever the status is.
    let description = "the session cannot be checked or ended right now; keep the credentials and retry";
    let body = json!({ "error": "temporarily_unavailable", "error_description": description });
    (StatusCode::SERVICE_UNAVAILABLE, JSON, [(header::RETRY_AFTER, "1")], body.to_string()).into_response()
}

async fn introspect(State(state): State<OauthState>, form: Bytes) -> Response {
    match token(&form).map(|token| introspection(&state.gateway.check(&token))) {
        Some(Some(body)) => (JSON, body.to_string()).into_response(),
        Some(None) => unavailable(),
        None => no_token(),
    }
}

/// Serves `POST /revoke`, which ends the token's session. An invalid token is not an error (RFC 7009 §2.2).
async fn revoke(State(state): State<OauthState>, form: Bytes) -> Response {
    let Some(token) = token(&form) else { return no_token() };
    match state.nodes.unlink_by_token(&token).await {
        Ok(_) => StatusCode::OK.into_response(),
        Err(error) if error.reason().is_some_and(|reason| INVALID_TOKEN_REASONS.contains(&reason)) => {
            StatusCode::OK.into_response()
        }
        // A primary cannot unlink itself: the account would have no owner.
        Err(error) if error.reason() == Some(Reason::CallerNotAllowed) => {
            bad_request("unsupported_token_type", "the token of a primary device cannot be revoked")
        }
        Err(error) => {
            tracing::info!(%error, "token revocation failed");
            unavailable()
        }
    }
}

/// Returns the introspection response, or `None` if the verdict is undetermined.
fn introspection(verdict: &Verdict) -> Option<Value> {
    match verdict {
        Verdict::Valid(session) => Some(json!({
            "active": true,
            "sub": subject(&session.account),
            "sid": session.id.to_string(),
            "exp": session.expires_s,
        })),
        // RFC 7662 advises against giving a reason. The other check endpoints report one.
        Verdict::SignedOut(_) | Verdict::Stale(_) | Verdict::Malformed(_) | Verdict::Suspended { .. } => {
            Some(json!({ "active": false }))
        }
        Verdict::Undetermined { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use kindred_test_support::fuzz;

    use super::*;

    #[test]
    fn only_single_token_parameter_is_accepted() {
        let read = |form: &str| token(form.as_bytes()).map(Cow::into_owned);
        assert_eq!(read("token=a.b.c&token_type_hint=access_token").as_deref(), Some("a.b.c"));
        assert_eq!(read("client_id=x&token=a%2Eb").as_deref(), Some("a.b"));
        assert_eq!([read("token=a&token=b"), read("tokens=a"), read("token="), read("")], [None, None, None, None]);
    }

    #[test]
    fn fuzzed_form_yields_bounded_token() {
        fuzz::run(9, vec![b"client_id=x&token=a%2Eb.c&token_type_hint=y".to_vec()], 3_000, |form| {
            // Each invalid UTF-8 byte becomes a three-byte replacement character.
            assert!(token(form).is_none_or(|token| token.len() <= 3 * form.len()));
        });
    }
}
