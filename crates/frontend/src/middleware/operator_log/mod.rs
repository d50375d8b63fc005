//! Logs one line for each call with which an operator changes or exports something (docs/design/security.md), and
//! keeps it in the health history without its account.
//!
//! The method table says which methods are logged, and `services` wraps the gRPC services accordingly. `actions` says
//! what is logged about each request. A logged method does not compile without its entry there.
//!
//! **Invariant:** a line holds no token, proof or key material. Text from a request is cut to a fixed length and
//! recorded as a string field, which the log formatters escape.

mod actions;
mod services;

use std::sync::Arc;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _};
use kindred_health::snapshot::OperatorAction;
use kindred_health::steps::labels::label;
use kindred_wire::caller::{Caller, Role, backend_name};
use kindred_wire::reason::Reason;
use tonic::{Request, Response, Status};

use self::actions::{Action, Page, Subject};
use crate::health::monitor::Monitor;

const TEXT_CHARS_MAX: usize = 256;
const OK: &str = "OK";

type ExportStream<P> = BoxStream<'static, Result<P, Status>>;

/// A gRPC service whose operator actions are logged. Its other methods cost nothing extra.
#[derive(Clone)]
pub(crate) struct Logged<S>(pub(crate) S, pub(crate) Arc<Monitor>);

/// A call in progress. It is logged when dropped, so that a call which is cancelled or times out is logged too.
struct Entry {
    monitor: Arc<Monitor>,
    caller: Caller,
    method: &'static str,
    subject: Subject,
    outcome: &'static str,
    /// What a bulk call did, as counts.
    counts: Option<String>,
}

impl Entry {
    /// Returns `None` unless the request is an operator's action.
    fn begin<A: Action>(monitor: &Arc<Monitor>, method: &'static str, request: &Request<A>) -> Option<Self> {
        let caller = request.extensions().get::<Caller>().filter(|caller| caller.role == Role::Operator)?;
        Some(Self {
            subject: request.get_ref().subject()?,
            monitor: monitor.clone(),
            caller: caller.clone(),
            method,
            outcome: Reason::OutcomeUnknown.name(),
            counts: None,
        })
    }

    fn fail(&mut self, status: &Status) {
        self.outcome = Reason::of(status).unwrap_or(Reason::OutcomeUnknown).name();
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let Subject { account, session, node, shard, region, key, change } = &self.subject;
        tracing::info!(
            // A plaintext listener has no names. No certificate can have this one.
            operator = if self.caller.name.is_empty() { "(anonymous)" } else { &*self.caller.name },
            method = self.method,
            account = account.as_deref(),
            session = session.as_deref(),
            node = node.as_deref().map(truncate),
            shard,
            region = region.as_deref().map(truncate),
            key = key.as_deref().map(truncate),
            change = change.as_deref().map(truncate),
            outcome = self.outcome,
            counts = self.counts.as_deref(),
            "operator action"
        );
        // An app's routine changes would crowd the operators' actions out of the health history. A lock is rare,
        // and nothing else there says who set it.
        if backend_name(&self.caller.name).is_some() && !self.method.ends_with("/Lock") {
            return;
        }
        let shard = shard.map(|shard| format!("shard {shard}"));
        // The health history names no account or session.
        let change = &change.clone().filter(|change| account.is_none() && !change.starts_with("prefix="));
        let detail: Vec<_> = [node, &shard, region, change].into_iter().flatten().map(|text| label(text)).collect();
        self.monitor.record_action(OperatorAction {
            operator: self.caller.name.to_string(),
            method: self.method.to_owned(),
            detail: detail.join(", "),
            outcome: self.outcome.to_owned(),
            count: 1,
            wall_ms: 0,
        });
    }
}

fn truncate(text: &str) -> &str {
    text.char_indices().nth(TEXT_CHARS_MAX).map_or(text, |(end, _)| &text[..end])
}

async fn log_call<A: Action>(
    entry: Option<Entry>,
    call: impl Future<Output = Result<Response<A::Reply>, Status>>,
) -> Result<Response<A::Reply>, Status> {
    let result = call.await;
    if let Some(mut entry) = entry {
        match &result {
            Ok(reply) => (entry.outcome, entry.counts) = (OK, A::counts(reply.get_ref())),
            Err(status) => entry.fail(status),
        }
    }
    result
}

/// Logs an export when its stream ends, with the number of items that were sent.
async fn log_export<P: Page>(
    entry: Option<Entry>,
    call: impl Future<Output = Result<Response<impl Stream<Item = Result<P, Status>> + Send + 'static>, Status>>,
) -> Result<Response<ExportStream<P>>, Status> {
    let Some(mut entry) = entry else { return Ok(call.await?.map(|pages| pages.boxed())) };
    let response = call.await.inspect_err(|status| entry.fail(status))?;
    entry.outcome = "CANCELLED";
    let mut exported = 0;
    let record = move |page: &Result<P, Status>| match page {
        Ok(page) => {
            exported += page.items();
            entry.counts = Some(format!("exported={exported}"));
            if page.is_last() {
                entry.outcome = OK;
            }
        }
        Err(status) => entry.fail(status),
    };
    Ok(response.map(|pages| pages.inspect(record).boxed()))
}
