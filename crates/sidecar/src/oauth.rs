//! Token introspection (RFC 7662) and revocation (RFC 7009), for standard OAuth clients.
//!
//! **Invariant:** `active: false` is a definite verdict on the token; an undetermined check returns 503. A token can
//! revoke only its own session, and if DPoP is required, only together with its key.

use std::borrow::Cow;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, State};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::request::Parts;
use http::{HeaderName, StatusCode, header};
use kindred_client::dpop::{self, NONCE_HEADER, PROOF_BYTES_MAX, PROOF_HEADER, Request, Scheme};
use kindred_client::{Client, Verdict};
use kindred_core::env::Env;
use kindred_node::listeners::{plaintext, trace};
use kindred_wire::net::Listener;
use kindred_wire::reason::Reason;
use kindred_wire::token::signing::thumbprint;
use kindred_wire::token::{TOKEN_BYTES_MAX, claims, subject};
use serde_json::{Value, json};

use super::dpop::{Checker, original_url};
use super::metrics;
use super::response::Outcome;

const CANNOT_END: &str = "the session cannot be ended right now; keep the credentials and retry";
/// Maximum body size: room for a token, a type hint, client credentials, and a DPoP proof with its URL.
const BODY_BYTES_MAX: usize = 4 * TOKEN_BYTES_MAX + 2 * PROOF_BYTES_MAX;

/// Reasons that mean the token has no session to revoke. The last two occur when the account is gone.
const INVALID_TOKEN_REASONS: [Reason; 4] =
    [Reason::ProofInvalid, Reason::InvalidRequest, Reason::AccountNotFound, Reason::SignedOut];

const JSON: [(HeaderName, &str); 2] = [(header::CONTENT_TYPE, "application/json"), (header::CACHE_CONTROL, "no-store")];

#[derive(Clone)]
pub(super) struct OauthState {
    pub(super) checker: Checker,
    pub(super) nodes: Client,
    /// Whether introspection returns `cnf`, and leaves DPoP proofs to the caller.
    pub(super) has_cnf: bool,
}

pub(super) async fn serve(
    listener: Box<dyn Listener>,
    state: OauthState,
    connections_max: usize,
    env: Env,
    stop: impl Future<Output = ()>,
) {
    let introspection = Router::new().route("/introspect", post(introspect)).with_state(state.clone());
    let revocation = Router::new().route("/revoke", post(revoke)).with_state(state);
    let router = trace::http(introspection, "POST /introspect").merge(trace::http(revocation, "POST /revoke"));
    plaintext::serve_until(listener, router.layer(DefaultBodyLimit::max(BODY_BYTES_MAX)), connections_max, &env, stop)
        .await;
}

/// The values of the form parameter `name`. One without a value is ignored (RFC 6749 §3.2).
fn values<'a>(form: &'a [u8], name: &str) -> Vec<Cow<'a, str>> {
    let named = form_urlencoded::parse(form).filter(|(key, value)| key == name && !value.is_empty());
    named.map(|(_, value)| value).collect()
}

/// The form parameter `name`, if there is exactly one.
fn only<'a>(form: &'a [u8], name: &str) -> Option<Cow<'a, str>> {
    <[_; 1]>::try_from(values(form, name)).ok().map(|[value]| value)
}

fn token(form: &[u8]) -> Option<Cow<'_, str>> {
    only(form, "token")
}

fn bad_request(error: &str, description: &str) -> Response {
    let body = json!({ "error": error, "error_description": description });
    (StatusCode::BAD_REQUEST, JSON, body.to_string()).into_response()
}

fn no_token() -> Response {
    bad_request("invalid_request", "exactly one `token` parameter is required")
}

fn unavailable(description: &str) -> Response {
    // OAuth clients parse the body whatever the status is.
    let body = json!({ "error": "temporarily_unavailable", "error_description": description });
    (StatusCode::SERVICE_UNAVAILABLE, JSON, [(header::RETRY_AFTER, "1")], body.to_string()).into_response()
}

/// Serves `POST /introspect`. The caller may pass on the device's proof as `dpop`, with its request as `htm` and `htu`.
async fn introspect(State(state): State<OauthState>, form: Bytes) -> Response {
    let Some(token) = token(&form) else { return no_token() };
    state.checker.catch_up().await;
    let proofs = values(&form, "dpop");
    let [method, url] = ["htm", "htu"].map(|name| only(&form, name).unwrap_or_default());
    let scheme = if proofs.is_empty() { Scheme::Bearer } else { Scheme::Dpop };
    let proofs = proofs.iter().map(|proof| &**proof).collect();
    let request = Request { method: &method, url: &url, scheme, token: &token, proofs };
    let outcome = if state.has_cnf && scheme == Scheme::Bearer {
        Outcome::Checked(state.checker.gateway.check(&token))
    } else {
        Outcome::of(&state.checker, Some(&request))
    };
    let Some(mut body) = introspection(&outcome) else { return unavailable(&outcome.text(scheme).advice) };
    // Callers that know DPoP refuse a bearer token if they see `cnf`, so it is not sent unasked.
    if (state.has_cnf || scheme == Scheme::Dpop)
        && matches!(outcome, Outcome::Checked(Verdict::Valid(_)))
        && let Some(claims) = claims(&token)
    {
        body["token_type"] = "DPoP".into();
        body["cnf"] = json!({ "jkt": URL_SAFE_NO_PAD.encode(claims.holder.0) });
    }
    if scheme == Scheme::Dpop
        && let Some(nonce) = state.checker.verifier.nonce()
    {
        body["dpop_nonce"] = nonce.into();
    }
    (JSON, body.to_string()).into_response()
}

/// Serves `POST /revoke`, which ends the token's session. An invalid token is not an error (RFC 7009 §2.2).
async fn revoke(State(state): State<OauthState>, parts: Parts, form: Bytes) -> Response {
    state.checker.catch_up().await;
    let Some(token) = token(&form) else { return no_token() };
    let refusal = if state.checker.verifier.is_required() || parts.headers.contains_key(PROOF_HEADER) {
        refuse_without_key(&state.checker, &parts, &token)
    } else {
        None
    };
    match refusal {
        Some(refusal) => refusal,
        None => unlink(&state.nodes, &token).await,
    }
}

/// The response to a revocation whose sender has not proved that it holds the token's key.
fn refuse_without_key(checker: &Checker, parts: &Parts, token: &str) -> Option<Response> {
    let proofs = parts.headers.get_all(PROOF_HEADER).iter().map(|value| value.to_str().unwrap_or_default()).collect();
    let request = Request { method: "POST", url: &original_url(parts), scheme: Scheme::Dpop, token, proofs };
    let verified = checker.verifier.verify(&request).and_then(|proof| {
        let key = *proof.key();
        let verdict = checker.gateway.check_with_key(token, proof.key());
        if matches!(verdict, Verdict::Valid(_)) { checker.verifier.consume(proof).map(|()| key) } else { Ok(key) }
    });
    metrics::record_dpop(verified.map(|_| Scheme::Dpop));
    // The node verifies the token, which may be one that local checks refuse, such as an expired one. So its claims can
    // be read unverified here.
    match (verified, claims(token)) {
        (Ok(key), Some(claims)) if claims.holder == thumbprint(&key) => None,
        (Ok(_), Some(_)) => {
            Some(bad_request("invalid_dpop_proof", "the token is bound to another key; sign with the device key"))
        }
        (Ok(_), None) => Some(StatusCode::OK.into_response()),
        (Err(dpop::Error::Overloaded), _) => Some(unavailable(CANNOT_END)),
        (Err(error), _) => {
            let code = if error.needs_nonce() { "use_dpop_nonce" } else { "invalid_dpop_proof" };
            let nonce = checker.verifier.nonce().map(|nonce| [(NONCE_HEADER, nonce)]);
            Some((nonce, bad_request(code, &checker.verifier.explain(&request, error))).into_response())
        }
    }
}

async fn unlink(nodes: &Client, token: &str) -> Response {
    match nodes.unlink_by_token(token).await {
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
            unavailable(CANNOT_END)
        }
    }
}

/// Returns the introspection response, or `None` if the verdict is undetermined.
fn introspection(outcome: &Outcome) -> Option<Value> {
    if matches!(outcome, Outcome::Undetermined(_)) {
        return None;
    }
    if matches!(outcome, Outcome::BelowFloor) {
        return Some(json!({ "active": false }));
    }
    let Outcome::Checked(verdict) = outcome else {
        // The caller has to tell the device what is wrong with the proof.
        let reason = outcome.text(Scheme::Dpop).reason;
        let challenge = outcome.challenge(Scheme::Dpop);
        return Some(json!({ "active": false, "reason": reason, "www_authenticate": challenge }));
    };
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
