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
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::pb::session::v1::watch_account_reply::Event;
use kindred_wire::pb::session::v1::{Level, Suspended, ValidateReply, ValidateRequest, WatchAccountReply};
use kindred_wire::reason::Reason;
use kindred_wire::shards::BoxFuture;
use kindred_wire::status::Failure;
use kindred_wire::trace::{Carrier, Span};
use prost::Message;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::idle::Reading;
use crate::metrics;
use crate::pairing::watch_ticket::{self, TicketWatcher};
use crate::request::reply::invalid;
use crate::routing::ShardRouter;
use crate::routing::read_barrier::ReadBarriers;
use crate::session::validate::Validator;
use crate::session::watch_account::{self, AccountWatch, AccountWatcher};
use crate::subsystems::Subsystems;
use crate::tokens::signing::TokenSigner;
use crate::watches::subscription::Wake;

const WATCH_ACCOUNT: &Method = row_of("/kindred.session.v1.Session/WatchAccount");
const WATCH_TICKET: &Method = row_of("/kindred.pairing.v1.Pairing/WatchTicket");
/// A longer `kid` names no key.
const TOKEN_KEY_BYTES_MAX: usize = 256;
/// The starts of relayed account watches that may wait in the node's low-priority queue. Pairings wait there too, so
/// they overtake all other returning devices and resumed watches.
const QUEUED_STARTS_MAX: usize = 4;
const KEY_REFRESH_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Start {
    pub(super) watch: Watch,
    pub(super) role: Option<Role>,
    pub(super) parent: Carrier,
}

pub(super) enum Watch {
    Account(pb::StartAccountWatch),
    /// Its caller writes the heartbeats. The token may be empty.
    RelayedAccount {
        start: pb::StartAccountWatch,
        token: String,
        holder: Bytes,
    },
    Ticket(pb::StartTicketWatch),
}

impl Watch {
    pub(super) fn method(&self) -> &'static str {
        match self {
            Self::Account(_) | Self::RelayedAccount { .. } => WATCH_ACCOUNT.name(),
            Self::Ticket(_) => WATCH_TICKET.name(),
        }
    }
}

enum Replies {
    /// With the key of the device's token.
    Account(watch_account::EventStream, String),
    /// There is no watch if the validation does not allow one.
    RelayedAccount(Option<Box<AccountWatch>>, Option<Box<ValidateReply>>),
    Ticket(watch_ticket::EventStream),
}

/// A watch's replies, and the nonce for the device's next proof.
type Started = Result<(Replies, Vec<u8>), Status>;

/// Why a watch's task stops: the watch is idle, has sent its terminal event (`None`), or has failed.
type Stopped = Result<Option<Reading>, Status>;

/// What a watch's task passes to its stream.
pub(super) enum Output {
    Validation(Box<pb::WatchValidation>),
    Event(pb::MultiplexEvent),
    Idle(Reading),
}

/// Where one watch sends its events. A failure is ignored, because the stream aborts its watches when it ends.
pub(super) struct Outlet {
    pub(super) id: u64,
    pub(super) outputs: mpsc::Sender<Output>,
}

impl Outlet {
    async fn send(&self, step: Step, token_trusted: bool) {
        _ = self.outputs.send(Output::Event(pb::MultiplexEvent { id: self.id, step: Some(step), token_trusted })).await;
    }

    /// `None` stands for a panic, after which the watch must not stay open in silence.
    async fn finish(&self, stopped: Option<Stopped>) {
        let output = match stopped.unwrap_or_else(|| Err(Failure::new(Reason::ShardUnavailable).into())) {
            Ok(Some(reading)) => Output::Idle(reading),
            result => Output::Event(ended(self.id, result.map(drop))),
        };
        _ = self.outputs.send(output).await;
    }
}

pub(super) struct Relay {
    env: Env,
    call_timeout: Duration,
    router: Arc<ShardRouter>,
    signer: Arc<TokenSigner>,
    low_priority: LowPriorityQueue,
    queued_starts: Semaphore,
    validator: Validator,
    barriers: ReadBarriers,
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
            queued_starts: Semaphore::new(QUEUED_STARTS_MAX),
            validator: Validator::new(shared),
            barriers: ReadBarriers::new(&shared.router),
            accounts: Arc::new(AccountWatcher::new(shared)),
            tickets: Arc::new(TicketWatcher::new(shared)),
        }
    }

    /// A watch that keeps its task mostly consists of this future, so whatever it needs only briefly is boxed.
    pub(super) fn run(self: &Arc<Self>, start: Start, outlet: Outlet) -> impl Future<Output = ()> + use<> {
        let started = self.clone().start_in_turn(start, self.env.clock.monotonic_ms()).boxed();
        let relay = self.clone();
        async move {
            let result = AssertUnwindSafe(relay.relay(started, &outlet)).catch_unwind().await;
            outlet.finish(result.ok()).await;
        }
    }

    async fn start_in_turn(self: Arc<Self>, start: Start, arrived_ms: u64) -> Started {
        let place = match &start.watch {
            Watch::RelayedAccount { .. } => self.queued_starts.acquire().await.ok(),
            _ => None,
        };
        let started = async {
            drop(place);
            self.clone().start(start, arrived_ms).await
        };
        self.low_priority.run(started).await
    }

    async fn relay(&self, started: BoxFuture<'static, Started>, outlet: &Outlet) -> Stopped {
        let (mut replies, nonce) = started.await?;
        if let Replies::RelayedAccount(_, validation) = &mut replies
            && let Some(reply) = validation.take()
        {
            let validation = Box::new(pb::WatchValidation { id: outlet.id, reply: Some(*reply) });
            _ = outlet.outputs.send(Output::Validation(validation)).await;
        }
        outlet.send(Step::Started(nonce.into()), false).await;
        match replies {
            Replies::RelayedAccount(Some(watch), _) => Box::pin(catch_up(watch, Wake::Changed, outlet)).await,
            Replies::RelayedAccount(None, _) => Ok(None),
            Replies::Account(mut replies, key) => loop {
                let Some(reply) = replies.next().await.transpose()? else { return Ok(None) };
                let is_heartbeat = matches!(reply.event, Some(Event::Heartbeat(_)));
                let step = encoded(reply);
                let token_trusted = is_heartbeat && Box::pin(self.trusts_tokens_of(&key)).await;
                outlet.send(step, token_trusted).await;
            },
            Replies::Ticket(mut replies) => loop {
                let Some(step) = replies.next().await.transpose()?.map(encoded) else { return Ok(None) };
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
                Watch::RelayedAccount { start, token, holder } => {
                    (self.start_relayed(start, token, holder).await?, Vec::new())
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

    async fn start_relayed(
        &self,
        start: pb::StartAccountWatch,
        token: String,
        holder: Bytes,
    ) -> Result<Replies, Failure> {
        let request = start.request.unwrap_or_default();
        if token.is_empty() {
            let watch = self.accounts.clone().start(request, start.known_set_version).await?;
            return Ok(Replies::RelayedAccount(Some(watch), None));
        }
        let validate = ValidateRequest { token, holder, level: Level::Linearizable.into(), ..Default::default() };
        let reply = Box::new(self.validator.verdict_by_token(validate, Some(&self.barriers)).await?);
        if reply.subject.as_ref().is_some_and(|subject| subject.account != request.account) {
            return Err(invalid("token").expecting("a token of the watched account"));
        }
        let is_live =
            matches!(reply.verdict, Some(Verdict::Valid(_) | Verdict::Suspended(Suspended { unlinked: false, .. })));
        let watch = match is_live && request.from_set_version <= reply.set_version {
            true => Some(self.accounts.clone().start(request, reply.set_version).await?),
            false => None,
        };
        Ok(Replies::RelayedAccount(watch, Some(reply)))
    }

    /// Keeps [`Self::trusted_token_keys`] current. A refresh may wait for another node, which a stream must not do.
    pub(super) async fn refresh_keys(self: Arc<Self>) {
        loop {
            _ = self.signer.ring().await;
            sleep(KEY_REFRESH_INTERVAL).await;
        }
    }

    /// The keys for which [`Self::trusts_tokens_of`] holds.
    pub(super) fn trusted_token_keys(&self) -> Vec<String> {
        let ring = self.signer.known_ring().filter(|_| self.router.shards().shards_with_suspensions().is_empty());
        ring.iter().flat_map(|ring| ring.set.kids()).map(str::to_owned).collect()
    }

    /// These are the two things that `Validate` checks and that are not in the account's record.
    async fn trusts_tokens_of(&self, key: &str) -> bool {
        self.router.shards().shards_with_suspensions().is_empty()
            && self.signer.ring().await.is_ok_and(|ring| ring.set.get(key).is_some())
    }
}

/// Lets an idle watch read.
pub(super) async fn resume(watch: Box<AccountWatch>, wake: Wake, outlet: Outlet) {
    let result = AssertUnwindSafe(catch_up(watch, wake, &outlet)).catch_unwind().await;
    outlet.finish(result.ok()).await;
}

async fn catch_up(mut watch: Box<AccountWatch>, wake: Wake, outlet: &Outlet) -> Stopped {
    while let Some(event) = watch.next_ready(wake).await? {
        let is_last = matches!(event, Event::Deleted(_));
        outlet.send(encoded(WatchAccountReply { event: Some(event) }), false).await;
        if is_last {
            return Ok(None);
        }
    }
    Ok(Some(Reading { id: outlet.id, watch, wake }))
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
        let relay = row_of("/kindred.edge.v1.Watches/Relay");
        let validate = row_of("/kindred.session.v1.Session/Validate");
        assert_eq!((relay.roles, validate.roles), (stream.roles, stream.roles));
        for watch in [WATCH_ACCOUNT, WATCH_TICKET] {
            assert_eq!((watch.roles, watch.priority, watch.is_logged), (stream.roles, Priority::Exempt, false));
            assert!(watch.is_low_priority());
        }
    }
}
