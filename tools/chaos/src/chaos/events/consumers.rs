//! The two consumers of an events run: a webhook endpoint and a reader of the event stream.

use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Context as _;
use axum::Router;
use axum::body::Bytes;
use axum::routing::post;
use kindred_client::Client;
use kindred_connect::{is_final, rpc_error};
use kindred_core::env::Env;
use kindred_core::id::hex;
use kindred_node::listeners::plaintext;
use kindred_wire::net::{Net as _, Tcp};
use kindred_wire::pb::events::v1::event::Kind;
use kindred_wire::pb::events::v1::{Event, WatchEventsRequest};
use serde_json::Value;
use tokio::time::{Instant, timeout_at};

use super::inbox::{Change, Inbox};

pub(super) const LINKED: &str = "session.linked";
pub(super) const ENDED: &str = "session.ended";

const CONNECTIONS_MAX: usize = 256;
/// How long the stream is read from one node before it is resumed at the next.
const TIME_PER_NODE: Duration = Duration::from_secs(2);

#[derive(Clone, Default)]
pub(super) struct SharedInbox(Arc<Mutex<Inbox>>);

impl SharedInbox {
    pub(super) fn lock(&self) -> MutexGuard<'_, Inbox> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Accepts webhooks. Dropping the future closes the port and its connections.
pub(super) async fn serve_webhooks(address: &str, inbox: &SharedInbox, env: &Env) -> anyhow::Result<Infallible> {
    let listener = Tcp.listen(address.to_owned()).await.with_context(|| format!("listen on {address}"))?;
    let inbox = inbox.clone();
    let receive = move |body: Bytes| {
        let event: Value = serde_json::from_slice(&body).unwrap_or_default();
        let data = &event["data"];
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let change = Change {
            account: text(&data["account"]),
            kind: text(&event["type"]),
            session: text(&data["session"]["id"]),
        };
        inbox.lock().add(&text(&event["id"]), data["sequence"].as_u64().unwrap_or_default(), change);
        std::future::ready(())
    };
    plaintext::serve(listener, Router::new().route("/", post(receive)), CONNECTIONS_MAX, env).await;
    anyhow::bail!("the webhook endpoint stopped")
}

/// Reads the event stream from the start, from each of `nodes` in turn. Counts the nodes that it was resumed at.
pub(super) async fn read_stream(
    nodes: &[Client],
    inbox: &SharedInbox,
    resumes: &mut u64,
) -> anyhow::Result<Infallible> {
    let mut request = WatchEventsRequest { since_wall_ms: Some(0), ..WatchEventsRequest::default() };
    for node in nodes.iter().cycle() {
        let mut watch = node.watch_events(request.clone());
        let deadline = Instant::now() + TIME_PER_NODE;
        let mut is_resumed = false;
        let has_cursor = !request.cursor.is_empty();
        while let Ok(result) = timeout_at(deadline, watch.next()).await {
            let reply = match result {
                Ok(reply) => reply,
                Err(error) if is_final(&error) => return Err(rpc_error("watch events", &error)),
                Err(_) => break,
            };
            reply.events.iter().for_each(|event| inbox.lock().add(&event.id, event.sequence, change_of(event)));
            is_resumed = has_cursor;
            request.cursor = reply.cursor;
        }
        *resumes += u64::from(is_resumed);
    }
    anyhow::bail!("the cluster has no node")
}

fn change_of(event: &Event) -> Change {
    let (kind, session) = match &event.kind {
        Some(Kind::SessionLinked(linked)) => (LINKED, linked.session.as_ref()),
        Some(Kind::SessionEnded(ended)) => (ENDED, ended.session.as_ref()),
        _ => ("", None),
    };
    let account = String::from_utf8_lossy(&event.account).into_owned();
    Change { account, kind: kind.to_owned(), session: session.map(|session| hex(&session.id)).unwrap_or_default() }
}
