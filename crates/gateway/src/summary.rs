//! `GET /status`: the reply to GetSummary as plain JSON, for status pages.

use std::net::IpAddr;
use std::time::Duration;

use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures::StreamExt as _;
use http::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE};
use http::{Method, StatusCode};
use kindred_wire::pb::status::v1::{Condition, GetSummaryReply};
use kindred_wire::reason::Reason;
use serde_json::{Value, json};
use tokio::time::timeout;
use tonic::Status;

use crate::cluster::{Cluster, unavailable};
use crate::rpc::methods::GET_SUMMARY;
use crate::rpc::{client_metadata, decode_reply};

pub(crate) const PATH: &str = "/status";
/// A status page needs its answer most when nodes hang.
const TIMEOUT: Duration = Duration::from_secs(5);

const UNREACHABLE: &str = "This gateway gets no answer from the service, so linking a device is likely to fail. \
    Linked devices stay signed in.";
const REFUSED: &str = "The service is reachable, but did not report its status. Try again later.";

pub(crate) async fn respond(cluster: &Cluster, method: &Method, client: IpAddr) -> Response {
    if method != Method::GET && method != Method::HEAD {
        return (StatusCode::METHOD_NOT_ALLOWED, [(ALLOW, "GET, HEAD")], "use GET\n").into_response();
    }
    let result = timeout(TIMEOUT, get_summary(cluster, client)).await;
    let result = result.unwrap_or_else(|_| Err(unavailable("no node replied in time")));
    let reason = result.as_ref().err().and_then(Reason::of);
    let outcome = reason.map_or("OK", Reason::name);
    metrics::counter!(crate::metrics::CALLS, "method" => GET_SUMMARY.name(), "outcome" => outcome).increment(1);
    let (code, body) = match result {
        Ok(reply) => (StatusCode::OK, to_json(&reply)),
        Err(_) if reason == Some(Reason::ShardUnavailable) => without_summary("unreachable", UNREACHABLE),
        Err(_) => without_summary("unknown", REFUSED),
    };
    (code, [(CONTENT_TYPE, "application/json"), (CACHE_CONTROL, "no-store")], format!("{body}\n")).into_response()
}

async fn get_summary(cluster: &Cluster, client: IpAddr) -> Result<GetSummaryReply, Status> {
    let mut replies = cluster.call(&GET_SUMMARY, Bytes::new(), client_metadata(client)).await?.into_inner();
    decode_reply(replies.next().await.unwrap_or_else(|| Err(unavailable("the node sent no reply")))?)
}

fn to_json(reply: &GetSummaryReply) -> Value {
    let condition = match reply.condition() {
        Condition::Unspecified => "unknown",
        Condition::Operational => "operational",
        Condition::Degraded => "degraded",
        Condition::Outage => "outage",
    };
    let incidents: Vec<_> = reply
        .incidents
        .iter()
        .map(|incident| json!({ "id": incident.id, "region": incident.region, "message": incident.message }))
        .collect();
    json!({ "condition": condition, "message": reply.message, "incidents": incidents, "is_partial": reply.is_partial })
}

fn without_summary(condition: &str, message: &str) -> (StatusCode, Value) {
    let body = json!({ "condition": condition, "message": message, "incidents": [], "is_partial": true });
    (StatusCode::SERVICE_UNAVAILABLE, body)
}
