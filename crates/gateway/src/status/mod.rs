//! The reply to GetSummary without gRPC: as JSON at `/status`, and as a page for users.

pub(crate) mod cache;
pub(crate) mod page;

use std::net::IpAddr;
use std::time::Duration;

use axum::response::{IntoResponse as _, Redirect, Response};
use bytes::Bytes;
use futures::StreamExt as _;
use http::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE};
use http::request::Parts;
use http::{Method, StatusCode};
use kindred_health::steps::Journey;
use kindred_health::summary::{JourneyState, JourneyStatus};
use kindred_wire::pb::status::v1::{Condition, GetSummaryReply};
use kindred_wire::reason::Reason;
use serde_json::{Value, json};
use tokio::time::timeout;
use tonic::Status;

use crate::cluster::{Cluster, unavailable};
use crate::rpc::methods::{self, GET_SUMMARY};
use crate::rpc::{client_metadata, decode_reply};
use crate::{Config, State};

pub(crate) const PATH: &str = "/status";
const PAGE_PATH: &str = "/status.html";
const PAGE_ALIAS: &str = "/status/";
/// A status page needs its answer most when nodes hang.
const TIMEOUT: Duration = Duration::from_secs(5);

const UNREACHABLE: &str = "This gateway gets no answer from the service, so linking a device is likely to fail. \
    Linked devices stay signed in.";
const REFUSED: &str = "The service is reachable, but did not report its status. Try again later.";

/// The cluster's reply, or what the gateway says in its place.
struct Summary {
    reply: GetSummaryReply,
    answer: Answer,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Answer {
    Given,
    Refused,
    Unreachable,
}

pub(crate) fn is_served(path: &str, config: &Config) -> bool {
    match path {
        PATH => methods::find(GET_SUMMARY.path, &config.methods).is_some(),
        PAGE_PATH | PAGE_ALIAS => config.has_status_page,
        _ => false,
    }
}

pub(crate) async fn respond(state: &State, request: &Parts, client: IpAddr) -> Response {
    if request.method != Method::GET && request.method != Method::HEAD {
        return (StatusCode::METHOD_NOT_ALLOWED, [(ALLOW, "GET, HEAD")], "use GET\n").into_response();
    }
    if request.uri.path() == PAGE_ALIAS {
        // A relative location keeps the path prefix that a proxy has removed.
        return Redirect::temporary(&format!("..{PAGE_PATH}")).into_response();
    }
    if request.uri.path() == PAGE_PATH {
        return state.status_page.respond(&state.env, Summary::fetch(state, client)).await;
    }
    let summary = Summary::fetch(state, client).await;
    let code = if summary.answer == Answer::Given { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let body = format!("{}\n", summary.to_json());
    (code, [(CONTENT_TYPE, "application/json"), (CACHE_CONTROL, "no-store")], body).into_response()
}

impl Summary {
    async fn fetch(state: &State, client: IpAddr) -> Self {
        let result = match state.waiting_room.is_limited() {
            true => state.summary.get(state, client).await,
            false => get_summary(&state.cluster, client).await,
        };
        let reason = result.as_ref().err().and_then(Reason::of);
        let outcome = reason.map_or("OK", Reason::name);
        metrics::counter!(crate::metrics::CALLS, "method" => GET_SUMMARY.name(), "outcome" => outcome).increment(1);
        let (answer, message) = match result {
            Ok(reply) => return Self { reply, answer: Answer::Given },
            Err(_) if reason == Some(Reason::ShardUnavailable) => (Answer::Unreachable, UNREACHABLE),
            Err(_) => (Answer::Refused, REFUSED),
        };
        let mut reply = GetSummaryReply { message: message.to_owned(), is_partial: true, ..Default::default() };
        if answer == Answer::Unreachable {
            [reply.linking, reply.history, reply.sessions] = [Condition::Outage.into(); 3];
            reply.journeys =
                Journey::ALL.map(|journey| JourneyStatus { journey, state: JourneyState::Outage }.into()).into();
        }
        Self { reply, answer }
    }

    fn journeys(&self) -> [(Journey, JourneyState); 4] {
        let known = kindred_health::proto::decode_statuses(&self.reply.journeys);
        Journey::ALL.map(|journey| {
            (journey, known.iter().find(|it| it.journey == journey).map(|it| it.state).unwrap_or_default())
        })
    }

    fn to_json(&self) -> Value {
        let reply = &self.reply;
        let incidents =
            reply.incidents.iter().map(|it| json!({ "id": it.id, "region": it.region, "message": it.message }));
        let updates = reply.incident_updates.iter();
        let updates =
            updates.map(|it| json!({ "incident": it.incident, "wall_ms": it.wall_ms, "message": it.message }));
        json!({
            "condition": self.name(),
            "message": reply.message,
            "linking": name(reply.linking()),
            "history": name(reply.history()),
            "sessions": name(reply.sessions()),
            "journeys": Value::from_iter(self.journeys().into_iter().map(|(it, state)| (it.name(), json!(state)))),
            "resolved_ms": Some(reply.resolved_ms).filter(|ms| *ms > 0),
            "incidents": incidents.collect::<Value>(),
            "incident_updates": updates.collect::<Value>(),
            "is_partial": reply.is_partial,
        })
    }

    fn name(&self) -> &'static str {
        if self.answer == Answer::Unreachable { "unreachable" } else { name(self.reply.condition()) }
    }
}

async fn get_summary(cluster: &Cluster, client: IpAddr) -> Result<GetSummaryReply, Status> {
    let result = timeout(TIMEOUT, cluster.call(&GET_SUMMARY, Bytes::new(), client_metadata(client))).await;
    let mut replies = result.map_err(|_| unavailable("no node replied in time"))??.into_inner();
    decode_reply(replies.next().await.unwrap_or_else(|| Err(unavailable("the node sent no reply")))?)
}

fn name(condition: Condition) -> &'static str {
    match condition {
        Condition::Unspecified => "unknown",
        Condition::Operational => "operational",
        Condition::Degraded => "degraded",
        Condition::Outage => "outage",
    }
}
