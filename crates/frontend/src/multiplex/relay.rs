//! Runs one watch of a multiplexed stream, and turns its replies into that stream's events.
//!
//! The start of a watch has the priority, deadline, span and metrics that a call of its own would have.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _};
use kindred_admission::LowPriorityQueue;
use kindred_core::env::Env;
use kindred_wire::caller::Role;
use kindred_wire::methods::{Method, row_of};
use kindred_wire::pb::edge::v1 as pb;
use kindred_wire::pb::edge::v1::multiplex_event::Step;
use kindred_wire::pb::session::v1::watch_account_reply::Event;
use kindred_wire::reason::Reason;
use kindred_wire::shards::BoxFuture;
use kindred_wire::status::Failure;
use kindred_wire::trace::{Carrier, Span};
use prost::Message;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::Status;

use crate::metrics;
use crate::pairing::watch_ticket::{self, TicketWatcher};
use crate::routing::ShardRouter;
use crate::session::watch_account::{self, AccountWatcher};
use crate::subsystems::Subsystems;
use crate::tokens::signing::TokenSigner;

const WATCH_ACCOUNT: &Method = row_of("/kindred.session.v1.Session/WatchAccount");
const WATCH_TICKET: &Method = row_of("/kindred.pairing.v1.Pairing/WatchTicket");
/// A longer `kid` names no key.
const TOKEN_KEY_BYTES_MAX: usize = 256;

pub(super) struct Start {
    pub(super) watch: Watch,
    pub(super) role: Option<Role>,
    pub(super) parent: Carrier,
}

pub(super) enum Watch {
    Account(pb::StartAccountWatch),
    Ticket(pb::StartTicketWatch),
}

impl Watch {
    pub(super) fn method(&self) -> &'static str {
        match self {
            Self::Account(_) => WATCH_ACCOUNT.name(),
            Self::Ticket(_) => WATCH_TICKET.name(),
        }
    }
}

enum Replies {
    /// With the key of the device's token.
    Account(watch_account::EventStream, String),
    Ticket(watch_ticket::EventStream),
}

/// A watch's replies, and the nonce for the device's next proof.
type Started = Result<(Replies, Vec<u8>), Status>;

/// Where one watch sends its events.
pub(super) struct Outlet {
    pub(super) id: u64,
    pub(super) events: mpsc::Sender<pb::MultiplexEvent>,
}

impl Outlet {
    /// A failure is ignored, because the stream aborts its watches when it ends.
    async fn send(&self, step: Step, token_trusted: bool) {
        _ = self.events.send(pb::MultiplexEvent { id: self.id, step: Some(step), token_trusted }).await;
    }
}

pub(super) struct Relay {
    env: Env,
    call_timeout: Duration,
    router: Arc<ShardRouter>,
    signer: Arc<TokenSigner>,
    low_priority: LowPriorityQueue,
    accounts: Arc<AccountWatcher>,
    tickets: Arc<TicketWatcher>,
}

impl Relay {
    pub(super) fn new(shared: &Subsystems, call_timeout: Duration) -> Self {
        Self {
            env: shared.env.clone(),
            call_timeout,
            router: shared.router.clone(),
            signer: shared.signer.clone(),
            low_priority: shared.admission.low_priority.clone(),
            accounts: Arc::new(AccountWatcher::new(shared)),
            tickets: Arc::new(TicketWatcher::new(shared)),
        }
    }

    /// An idle watch's memory is mostly this future, so whatever it needs only briefly is boxed.
    pub(super) fn run(self: &Arc<Self>, start: Start, outlet: Outlet) -> impl Future<Output = ()> + use<> {
        let started = self.low_priority.run(self.clone().start(start, self.env.clock.monotonic_ms())).boxed();
        let relay = self.clone();
        async move {
            // After a panic the watch must not stay open in silence.
            let result = AssertUnwindSafe(relay.relay(started, &outlet)).catch_unwind().await;
            let result = result.unwrap_or_else(|_| Err(Failure::new(Reason::ShardUnavailable).into()));
            _ = outlet.events.send(ended(outlet.id, result)).await;
        }
    }

    async fn relay(&self, started: BoxFuture<'static, Started>, outlet: &Outlet) -> Result<(), Status> {
        let (replies, nonce) = started.await?;
        outlet.send(Step::Started(nonce.into()), false).await;
        match replies {
            Replies::Account(mut replies, key) => loop {
                let Some(reply) = replies.next().await.transpose()? else { return Ok(()) };
                let is_heartbeat = matches!(reply.event, Some(Event::Heartbeat(_)));
                let step = encoded(reply);
                let token_trusted = is_heartbeat && Box::pin(self.trusts_tokens_of(&key)).await;
                outlet.send(step, token_trusted).await;
            },
            Replies::Ticket(mut replies) => loop {
                let Some(step) = replies.next().await.transpose()?.map(encoded) else { return Ok(()) };
                outlet.send(step, false).await;
            },
        }
    }

    async fn start(self: Arc<Self>, Start { watch, role, parent }: Start, arrived_ms: u64) -> Started {
        let method = watch.method();
        let started = async {
            Ok::<_, Failure>(match watch {
                Watch::Account(pb::StartAccountWatch { request, known_set_version, token_key, since_heartbeat_ms }) => {
                    let request = request.unwrap_or_default();
                    let replies = self.accounts.clone().watch(request, known_set_version, since_heartbeat_ms).await?;
                    let key = if token_key.len() <= TOKEN_KEY_BYTES_MAX { token_key } else { String::new() };
                    (Replies::Account(replies, key), Vec::new())
                }
                Watch::Ticket(pb::StartTicketWatch { request, seen_version, with_listing }) => {
                    let watch =
                        self.tickets.clone().watch(request.unwrap_or_default(), seen_version, with_listing).await;
                    let (replies, nonce) = watch.map_err(|failure| self.tickets.annotate(failure))?;
                    (Replies::Ticket(replies), nonce)
                }
            })
        };
        let span = Span::server(method, &parent);
        let started = timeout(self.call_timeout, span.scope(started)).await;
        let started = started.unwrap_or_else(|_| Err(Failure::new(Reason::OutcomeUnknown))).map_err(Status::from);
        span.set_rpc(method, started.as_ref().err());
        count_call(method, role, self.env.clock.monotonic_ms().saturating_sub(arrived_ms));
        started
    }

    /// These are the two things that `Validate` checks and that are not in the account's record.
    async fn trusts_tokens_of(&self, key: &str) -> bool {
        self.router.shards().shards_with_suspensions().is_empty()
            && self.signer.ring().await.is_ok_and(|ring| ring.set.get(key).is_some())
    }
}

fn encoded(reply: impl Message) -> Step {
    Step::Reply(reply.encode_to_vec().into())
}

/// Counts a watch that has started or was refused.
pub(super) fn count_call(method: &'static str, role: Option<Role>, elapsed_ms: u64) {
    if let Some(role) = role {
        metrics::call_seconds(method, role).record(metrics::seconds(elapsed_ms));
    }
}

/// A watch's last event.
pub(super) fn ended(id: u64, result: Result<(), Status>) -> pb::MultiplexEvent {
    let details = result.err().map(|status| {
        let reason = Reason::of(&status).map_or("none", Reason::name);
        ::metrics::counter!(metrics::REFUSALS, "reason" => reason).increment(1);
        Bytes::copy_from_slice(status.details())
    });
    pb::MultiplexEvent { id, step: Some(Step::Ended(details.unwrap_or_default())), token_trusted: false }
}

#[cfg(test)]
mod tests {
    use kindred_wire::methods::Priority;

    use super::*;

    /// The router sees only the stream, so a rule that a watch's own row gains must also be applied here.
    #[test]
    fn a_multiplexed_watch_bypasses_no_rule_of_its_method() {
        let stream = row_of("/kindred.edge.v1.Watches/Multiplex");
        for watch in [WATCH_ACCOUNT, WATCH_TICKET] {
            assert_eq!((watch.roles, watch.priority, watch.is_logged), (stream.roles, Priority::Exempt, false));
            assert!(watch.is_low_priority());
        }
    }
}
