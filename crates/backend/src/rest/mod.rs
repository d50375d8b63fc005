//! The HTTP API: paths, JSON bodies and the status of each failure.

mod openapi;
mod schema;

use std::convert::Infallible;
use std::future::ready;

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use http::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{Method, StatusCode};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use kindred_wire::reason::Reason;
use kindred_wire::status::{Failure, WHY};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use self::schema::decode;
use crate::keys::Backend;
use crate::limits::{READ_TIMEOUT, REQUEST_BYTES_MAX};
use crate::{BackendApi, events, follow, metrics, pb};

const JSON: &str = "application/json";
const NDJSON: &str = "application/x-ndjson";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Call {
    ListSessions,
    SignOut,
    SignOutAll,
    RevokeAccess,
    CancelRecovery,
    Lock,
    Unlock,
    DeleteAccount,
    SetName,
    WatchEvents,
    Follow,
}

/// Each call's path, and the name that it has in the protobuf file and in metrics.
const CALLS: [(&str, &str, Call); 11] = [
    ("/v1/list-sessions", "ListSessions", Call::ListSessions),
    ("/v1/sign-out", "SignOut", Call::SignOut),
    ("/v1/sign-out-all", "SignOutAll", Call::SignOutAll),
    ("/v1/revoke-access", "RevokeAccess", Call::RevokeAccess),
    ("/v1/cancel-recovery", "CancelRecovery", Call::CancelRecovery),
    ("/v1/lock", "Lock", Call::Lock),
    ("/v1/unlock", "Unlock", Call::Unlock),
    ("/v1/delete-account", "DeleteAccount", Call::DeleteAccount),
    ("/v1/set-name", "SetName", Call::SetName),
    ("/v1/events", "WatchEvents", Call::WatchEvents),
    ("/v1/follow", "Follow", Call::Follow),
];

/// Ignores the content type, because `curl -d` sends that of a form. A browser cannot forge a call without the key.
pub(crate) async fn respond(api: &BackendApi, request: Request, closing: CancellationToken) -> Response {
    let path = request.uri().path();
    let verb = request.method();
    if path == openapi::PATH {
        return match *verb {
            Method::GET | Method::HEAD => ([(CONTENT_TYPE, JSON)], openapi::DOCUMENT.as_str()).into_response(),
            _ => wrong_method(verb, "GET, HEAD"),
        };
    }
    let Some(&(_, method, call)) = CALLS.iter().find(|(known, ..)| *known == path) else {
        metrics::record_rejection("path");
        let why = format!("no such call as {path:.200}; GET /openapi.json lists the calls");
        return error(StatusCode::NOT_FOUND, &invalid(&why));
    };
    if verb != Method::POST {
        return wrong_method(verb, "POST");
    }
    let backend = match api.options.keys.current().authenticate(request.headers()) {
        Ok(backend) => backend,
        Err(failure) => {
            metrics::record_rejection("key");
            return ([(WWW_AUTHENTICATE, "Bearer")], error(StatusCode::UNAUTHORIZED, &failure)).into_response();
        }
    };
    let (status, result) = match read(request.into_body()).await {
        Ok(body) => (None, run(api, &backend, (method, call), &body, closing).await),
        Err((status, why)) => (Some(status), Err(invalid(&why))),
    };
    metrics::record_call(&backend, method, &result);
    result.unwrap_or_else(|failure| error(status.unwrap_or_else(|| status_of(failure.reason)), &failure))
}

async fn read(body: Body) -> Result<Bytes, (StatusCode, String)> {
    let size = body.size_hint().exact().map(|bytes| format!(" of {bytes} bytes")).unwrap_or_default();
    match tokio::time::timeout(READ_TIMEOUT, Limited::new(body, REQUEST_BYTES_MAX).collect()).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            let why = format!("the body{size} is larger than {REQUEST_BYTES_MAX} bytes; send only the call's fields");
            Err((StatusCode::PAYLOAD_TOO_LARGE, why))
        }
        Ok(Err(error)) => Err((StatusCode::BAD_REQUEST, format!("the body is incomplete ({error}); send it again"))),
        Err(_) => {
            let why = format!("the body{size} did not arrive within {READ_TIMEOUT:?}; check its Content-Length");
            Err((StatusCode::REQUEST_TIMEOUT, why))
        }
    }
}

async fn run(
    api: &BackendApi,
    backend: &Backend,
    (method, call): (&str, Call),
    body: &[u8],
    closing: CancellationToken,
) -> Result<Response, Failure> {
    let accounts = &api.accounts;
    let message = &format!("{method}Request");
    let reply = match call {
        Call::ListSessions => json!(accounts.list_sessions(backend, decode(message, body)?).await?),
        Call::SignOut => json!(accounts.sign_out(backend, decode(message, body)?).await?),
        Call::SignOutAll => json!(accounts.sign_out_all(backend, decode(message, body)?).await?),
        Call::RevokeAccess => json!(accounts.revoke_access(backend, decode(message, body)?).await?),
        Call::CancelRecovery => json!(accounts.cancel_recovery(backend, decode(message, body)?).await?),
        Call::Lock => json!(accounts.lock(backend, decode(message, body)?).await?),
        Call::Unlock => json!(accounts.unlock(backend, decode(message, body)?).await?),
        Call::DeleteAccount => json!(accounts.delete_account(backend, decode(message, body)?).await?),
        Call::SetName => json!(accounts.set_name(backend, decode(message, body)?).await?),
        Call::WatchEvents => {
            let replies = api.events.watch(backend, decode(message, body)?, closing).await?;
            // After a failure the client calls again with its last cursor, and that call reports the cause.
            return Ok(stream(replies.scan((), |(), reply| ready(reply.ok().map(event_lines))).boxed()));
        }
        Call::Follow => {
            return Ok(stream(follow::start(api, backend, decode(message, body)?, closing).await?));
        }
    };
    Ok(json_response(&reply))
}

fn event_lines(reply: pb::WatchEventsReply) -> Vec<Value> {
    let checkpoint = json!({ "type": "checkpoint", "cursor": reply.cursor });
    reply.events.iter().filter_map(events::json::event).chain([checkpoint]).collect()
}

fn stream(batches: BoxStream<'static, Vec<Value>>) -> Response {
    let text = |lines: Vec<Value>| lines.iter().map(|line| line.to_string() + "\n").collect::<String>();
    let body = Body::from_stream(batches.map(move |lines| Ok::<_, Infallible>(text(lines))));
    // NGINX would otherwise hold lines back.
    ([(CONTENT_TYPE, NDJSON), (CACHE_CONTROL, "no-store")], [("x-accel-buffering", "no")], body).into_response()
}

fn json_response(body: &Value) -> Response {
    ([(CONTENT_TYPE, JSON), (CACHE_CONTROL, "no-store")], format!("{body}\n")).into_response()
}

pub(crate) fn invalid(why: &str) -> Failure {
    Failure::new(Reason::InvalidRequest).with(WHY, why)
}

fn wrong_method(seen: &Method, allowed: &'static str) -> Response {
    metrics::record_rejection("path");
    let failure = invalid(&format!("this path does not have the method {:.16}; use {allowed}", seen.as_str()));
    ([(ALLOW, allowed)], error(StatusCode::METHOD_NOT_ALLOWED, &failure)).into_response()
}

fn status_of(reason: Reason) -> StatusCode {
    match reason.code() {
        tonic::Code::InvalidArgument => StatusCode::BAD_REQUEST,
        tonic::Code::NotFound => StatusCode::NOT_FOUND,
        tonic::Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        tonic::Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::CONFLICT,
    }
}

pub(crate) fn error(status: StatusCode, failure: &Failure) -> Response {
    let reason = failure.reason.name();
    let delay_ms = failure.retry_after_ms;
    let mut body = json!({ "reason": reason, "message": failure.message(), "retryable": delay_ms.is_some() });
    if let Some(delay_ms) = delay_ms {
        body["retry_after_ms"] = delay_ms.into();
    }
    let retry_after = delay_ms.map(|delay_ms| [(RETRY_AFTER, delay_ms.div_ceil(1_000).to_string())]);
    (status, retry_after, json_response(&body)).into_response()
}
