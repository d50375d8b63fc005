//! `WatchTicket`: streams the ticket's current state and each later one. The stream is pull-based: nothing runs or is
//! buffered while the client is not reading, and a disconnect frees everything.
//!
//! A watch follows the nearest replica. It reads linearizably while that replica cannot answer or is not known to keep
//! up. A ticket that only the leader's memory has is read there, without a quorum.
//!
//! **Invariant:** no event is older than an earlier one of the watch, or than the version that its caller has seen.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use kindred_core::id::{ShardId, TicketId, hex};
use kindred_core::limits::SHARD_TIME_STEP_MS_MAX;
use kindred_core::model::{Method, Rejection, TicketState};
use kindred_core::mutant;
use kindred_core::outcome::Aggregate;
use kindred_core::request_hash::{METHOD_WATCH, watch as watch_arguments};
use kindred_core::state_machine::query::TicketAnswer;
use kindred_wire::caller::TICKET_VERSION_METADATA;
use kindred_wire::convert;
use kindred_wire::pb::pairing::v1 as pb;
use kindred_wire::pb::pairing::v1::watch_ticket_reply::Event;
use kindred_wire::pb::pairing::v1::watch_ticket_request::Access;
use kindred_wire::reason::Reason;
use kindred_wire::shards::{BoxFuture, FailpointHook};
use kindred_wire::status::Failure;
use prost::Message as _;
use subtle::ConstantTimeEq as _;
use tokio::time::{Instant, timeout};
use tonic::Status;
use tonic::metadata::MetadataMap;

use super::annotations::Annotator;
use super::approve::{FAILPOINT_SETTLED, linked_message};
use super::early_link;
use super::offer::ticket_offer;
use super::region_outage::RegionOutages;
use super::tickets::{TicketRead, Tickets};
use crate::proofs::Proofs;
use crate::request::reply::{NonceResult, invalid};
use crate::routing::ShardRouter;
use crate::subsystems::Subsystems;
use crate::token_issuer::{FirstToken, TokenIssuer};
use crate::watches::freshness::ShardMonitors;
use crate::watches::subscription::{Subscription, Wake};

pub(crate) type EventStream = Pin<Box<dyn Stream<Item = Result<pb::WatchTicketReply, Status>> + Send>>;

/// How often the ticket is read linearizably while the nearest replica is not known to keep up.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often the nearest replica is read without a notification. The removal of a ticket key causes none.
const REREAD_INTERVAL: Duration = Duration::from_secs(10);
/// Longer than [`REREAD_INTERVAL`], after which the wait for an election starts again.
const ELECTION_WAIT_MS: u64 = 60_000;
/// When a QR code is sent again, if it is shown for longer than [`SILENCE_MAX_MS`].
const REPEAT_AFTER: Duration = Duration::from_secs(30);
/// The SDK reopens a stream that has been silent for 40 s.
const SILENCE_MAX_MS: u64 = 35_000;
/// Consecutive read failures before the stream ends and the caller must resume elsewhere.
const FAILURES_MAX: u32 = 60;
/// The stream also ends if those reads take this long. It leaves time to notice the outage of a region.
const OUTAGE_MAX: Duration = Duration::from_secs(30);
/// Timeout for issuing the first token. After it, LINKED is sent without one.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(1);

/// The ticket state last sent to the watcher. An event is sent when the ticket's state differs from it.
#[derive(PartialEq)]
enum SentState {
    Nothing,
    Reference(Vec<u8>),
    /// A second scan from another location may change whether a number match is needed.
    Scanned {
        number_match: bool,
    },
    Approved,
    Terminal,
}

struct TicketWatch {
    watcher: Arc<TicketWatcher>,
    ticket: TicketId,
    policy_version: u64,
    by_device: bool,
    with_listing: bool,
    /// Whether the caller resumes watches, and so expects to get an event twice.
    accepts_repeats: bool,
    sent: SentState,
    sent_contested: bool,
    first_read: Option<TicketRead>,
    /// Completes if the account's shard links the ticket of the latest read.
    early_link: Option<BoxFuture<'static, TicketRead>>,
    /// The shard and applied index of the latest read.
    position: (ShardId, u64),
    subscription: Subscription,
    /// Completes when the shard has a new leader, which may lack an unscanned ticket.
    election: BoxFuture<'static, ()>,
    /// False if the ticket must be read again at once.
    is_idle: bool,
    /// When the displayed reference rotates. That takes no write.
    rotates_at: Option<Instant>,
    /// When the displayed QR code is sent again.
    repeats_at: Option<Instant>,
    /// The ticket's remaining time at the latest read.
    ticket_ttl_ms: u64,
}

/// The latest version of the ticket that the caller has seen, if it names one.
pub(super) fn seen_version(metadata: &MetadataMap) -> Result<Option<u64>, Failure> {
    let version = metadata.get(TICKET_VERSION_METADATA).map(|value| {
        let version = value.to_str().ok().and_then(|text| text.parse().ok());
        version.ok_or_else(|| invalid(TICKET_VERSION_METADATA).expecting("a ticket's version, such as 1"))
    });
    version.transpose()
}

/// Starts watches, and holds what they share.
pub(crate) struct TicketWatcher {
    failpoints: Arc<dyn FailpointHook>,
    router: Arc<ShardRouter>,
    proofs: Arc<Proofs>,
    tickets: Tickets,
    annotator: Annotator,
    outages: RegionOutages,
    issuer: TokenIssuer,
    monitors: Arc<ShardMonitors>,
    created: Instant,
}

impl TicketWatcher {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        Self {
            failpoints: shared.failpoints.clone(),
            router: shared.router.clone(),
            proofs: shared.proofs.clone(),
            tickets: Tickets::new(shared),
            annotator: Annotator::new(shared),
            outages: RegionOutages::new(shared),
            issuer: TokenIssuer::new(shared),
            monitors: shared.shard_monitors.clone(),
            created: Instant::now(),
        }
    }

    /// Completes the refusal of a watch, as the pairing service does for each of its calls.
    pub(crate) fn annotate(&self, failure: Failure) -> Failure {
        self.annotator.annotate(failure)
    }

    pub(crate) async fn watch(
        self: Arc<Self>,
        request: pb::WatchTicketRequest,
        seen_version: Option<u64>,
        with_listing: bool,
    ) -> NonceResult<EventStream> {
        let ticket = convert::ticket_id(&request.ticket, "ticket")?;
        let shard = self.router.ticket_shard(&ticket)?;
        mutant!(crate::mutants::trust_local_absence(&self.router, shard, &ticket).await?);
        let random = ticket.as_bytes().last().copied().unwrap_or_default();
        let aggregate = Aggregate::Ticket(ticket);
        let mut subscription = Subscription::new(&self.monitors, shard, aggregate, POLL_INTERVAL, random);
        let election = self.next_election(shard);
        let nearby = match seen_version {
            Some(seen) => subscription.read_when_caught_up(|| self.start_nearby(shard, &ticket, seen)).await,
            None => None,
        };
        let read = match nearby.filter(|read| subscription.covers(read.applied_index)) {
            Some(read) => read,
            None => Box::pin(self.outages.read_ticket_unless_outage(&ticket)).await?,
        };
        // The ticket's id determines its device key and watch secret, so no later state would judge them differently.
        let nonce = self.authenticate(request.access.as_ref(), &read.answer)?;
        // A proof unlocks the envelope and token, so check the nonce to prevent a replay.
        let next = match &nonce {
            Some(nonce) => match self.proofs.accept_recent_nonce(read.shard, nonce).await {
                Some(next) => next,
                None => Box::pin(self.proofs.check_nonce(read.shard, nonce)).await?,
            },
            None => Vec::new(),
        };
        // An earlier watch may have learnt of the link from the account's shard.
        let is_past_approval = matches!(read.answer.ticket.state, TicketState::Approved { .. })
            && seen_version > Some(read.answer.ticket.version);
        let watch = Box::new(TicketWatch {
            watcher: self,
            ticket,
            policy_version: read.answer.ticket.policy_version(),
            by_device: nonce.is_some(),
            with_listing,
            accepts_repeats: seen_version.is_some(),
            sent: if is_past_approval { SentState::Approved } else { SentState::Nothing },
            sent_contested: is_past_approval,
            position: (read.shard, read.applied_index),
            ticket_ttl_ms: read.answer.ticket_ttl_ms,
            first_read: Some(read),
            early_link: None,
            subscription,
            election,
            is_idle: false,
            rotates_at: None,
            repeats_at: None,
        });
        let events: EventStream = Box::pin(futures::stream::unfold(watch, |mut watch| async move {
            let event = watch.next().await?;
            Some((event, watch))
        }));
        Ok((events, next))
    }

    /// A time up to a second less than `delay` from now. The watches that read in the same second thus do so together,
    /// and share their wake-ups and their messages to the leader, which cost more than the reads.
    fn shared_deadline(&self, delay: Duration) -> Instant {
        self.created + Duration::from_secs((self.created.elapsed() + delay).as_secs())
    }

    fn next_election(&self, shard: ShardId) -> BoxFuture<'static, ()> {
        let shards = self.router.shards();
        match shards.registry().settings.holds_tickets() {
            true => shards.changed(shard, Aggregate::Leader, ELECTION_WAIT_MS),
            false => Box::pin(std::future::pending()),
        }
    }

    /// Starts from the nearest replica, if it has caught up with the caller. Only a linearizable read refuses a call.
    async fn start_nearby(&self, shard: ShardId, id: &TicketId, seen_version: u64) -> Option<TicketRead> {
        let read = self.tickets.read_applied(shard, id).await?;
        let answer = &read.answer;
        let is_usable = match answer.ticket.state {
            // This replica's clock lags a little, so another node may already have shown the next reference.
            TicketState::Open => answer.reference_ttl_ms > SHARD_TIME_STEP_MS_MAX,
            TicketState::Scanned(_) | TicketState::Approved { .. } | TicketState::Linked { .. } => true,
            _ => false,
        };
        (is_usable && !answer.reference.is_empty() && answer.ticket.version >= seen_version).then_some(read)
    }

    /// Checks the caller's credential. Returns the nonce of its proof, or `None` for a watch secret.
    fn authenticate(&self, access: Option<&Access>, answer: &TicketAnswer) -> Result<Option<Vec<u8>>, Failure> {
        let (is_valid, nonce) = match access.ok_or_else(|| invalid("access"))? {
            // Without the ticket key the watch secret cannot be checked. The device can still use a proof.
            Access::WatchSecret(secret) => {
                (!answer.is_keyless && bool::from(answer.watch_secret.as_bytes().ct_eq(secret)), None)
            }
            Access::Proof(proof) => {
                let (proof, _) = convert::decode_proof(Some(proof.clone()))?;
                let names_account = proof.account.is_some() || proof.session.is_some();
                let key = &answer.ticket.device_key;
                let arguments = watch_arguments(&answer.ticket.id);
                (!names_account && self.proofs.is_valid(key, METHOD_WATCH, &proof, &arguments), Some(proof.nonce))
            }
        };
        if is_valid { Ok(nonce) } else { Err(Failure::new(Reason::ProofInvalid)) }
    }
}

impl TicketWatch {
    /// Returns the next event or error. Returns `None` only after the terminal event or an error.
    async fn next(&mut self) -> Option<Result<pb::WatchTicketReply, Status>> {
        if self.sent == SentState::Terminal {
            return None;
        }
        let reply = self.next_reply().await;
        if reply.is_err() {
            self.sent = SentState::Terminal;
        }
        Some(reply.map_err(|failure| self.annotate(failure).into()))
    }

    fn annotate(&self, failure: Failure) -> Failure {
        self.watcher.annotator.annotate_for(failure, Some(self.policy_version), self.ticket.region())
    }

    fn refused(&self, failure: Failure) -> (SentState, Event) {
        (SentState::Terminal, Event::Refused(self.annotate(failure).refusal()))
    }

    async fn next_reply(&mut self) -> Result<pb::WatchTicketReply, Failure> {
        loop {
            let read = match (self.first_read.take(), self.early_link.take()) {
                (Some(read), _) => read,
                (None, None) => self.next_read().await?,
                // LINKED ends the watch, so the read that it cancels leaves nothing behind.
                (None, Some(linked)) => tokio::select! {
                    biased;
                    read = linked => read,
                    read = Box::pin(self.next_read()) => read?,
                },
            };
            self.early_link = early_link::follow(&self.watcher.router, &read);
            let answer = &read.answer;
            (self.position, self.ticket_ttl_ms) = ((read.shard, read.applied_index), answer.ticket_ttl_ms);
            self.is_idle = read.shard == self.subscription.shard();
            // The last reference lasts until the ticket expires, which causes a notification.
            let rotates = answer.ticket.state == TicketState::Open && answer.reference_ttl_ms < answer.ticket_ttl_ms;
            self.rotates_at = rotates.then(|| Instant::now() + Duration::from_millis(answer.reference_ttl_ms.max(50)));
            if self.repeats_at.take_if(|at| *at <= Instant::now()).is_some() {
                // No reference is empty, so the current one counts as new.
                self.sent = SentState::Reference(Vec::new());
            }
            let Some(event) = Box::pin(self.event_for(&read)).await else { continue };
            let is_qr_code = matches!(event, Event::Offered(_)) && answer.ticket.method == Method::Qr;
            let repeats = self.accepts_repeats && is_qr_code && answer.reference_ttl_ms > SILENCE_MAX_MS;
            self.repeats_at = repeats.then(|| self.watcher.shared_deadline(REPEAT_AFTER));
            // The same state has a second event.
            if answer.ticket.contested && !self.sent_contested {
                self.is_idle = false;
            }
            return Ok(pb::WatchTicketReply {
                event: Some(event),
                ticket_ttl_ms: answer.ticket_ttl_ms,
                ticket_version: answer.ticket.version,
            });
        }
    }

    /// Waits for a reason to read, and returns a state that is at least as new as the previous one.
    async fn next_read(&mut self) -> Result<TicketRead, Failure> {
        loop {
            let reread_at = self.watcher.shared_deadline(REREAD_INTERVAL);
            let offer_at = self.repeats_at.or(self.rotates_at);
            let wake = match std::mem::replace(&mut self.is_idle, true) {
                true => tokio::select! {
                    biased;
                    wake = self.subscription.wait(offer_at.map_or(reread_at, |at| at.min(reread_at))) => wake,
                    () = &mut self.election, if matches!(self.sent, SentState::Reference(_)) => Wake::Changed,
                },
                false => Wake::Changed,
            };
            let shard = self.watcher.router.ticket_shard(&self.ticket)?;
            self.subscription.renew(shard);
            self.election = self.watcher.next_election(shard);
            // An offer says that nobody has scanned the ticket, which a replica that lags cannot know.
            let is_offer_due = offer_at.is_some_and(|at| at <= Instant::now());
            if wake == Wake::Poll || shard != self.position.0 || (is_offer_due && !self.subscription.is_confirmed()) {
                break;
            }
            let read = Box::pin(self.watcher.tickets.read_applied(shard, &self.ticket)).await;
            let Some(read) = read.filter(|read| self.subscription.covers(read.applied_index)) else { break };
            let is_shown = matches!(&self.sent, SentState::Reference(sent) if *sent == read.answer.reference);
            // A replica whose clock is behind that of the previous read could bring back an old reference.
            let is_later = !read.answer.reference.is_empty() && read.answer.ticket_ttl_ms < self.ticket_ttl_ms;
            match read.answer.ticket.state {
                TicketState::Open if is_shown && !is_offer_due => {}
                TicketState::Open if !(is_offer_due && is_later) => break,
                _ if read.applied_index >= self.position.1 => return Ok(read),
                _ => break,
            }
        }
        Box::pin(timeout(OUTAGE_MAX, self.poll())).await.map_err(|_| Failure::new(Reason::ShardUnavailable))?
    }

    /// Reads the ticket linearizably, retrying transient failures.
    async fn poll(&mut self) -> Result<TicketRead, Failure> {
        let mut failures = 0;
        loop {
            match self.watcher.outages.read_ticket_unless_outage(&self.ticket).await {
                Err(outage) if outage.reason == Reason::NewTicket => {
                    return self.watcher.outages.linked_despite_outage(&self.ticket).await.ok_or(outage);
                }
                Err(failure) if failure.retry_after_ms.is_some() && failures < FAILURES_MAX => {
                    failures += 1;
                    let backoff_ms = failure.retry_after_ms.unwrap_or_default().clamp(50, 1_000);
                    tokio::time::sleep(Duration::from_millis(backoff_ms)).await;
                }
                other => return other,
            }
        }
    }

    /// Returns the event for the ticket state in `read`, or `None` if that event was already sent.
    async fn event_for(&mut self, read: &TicketRead) -> Option<Event> {
        let answer = &read.answer;
        let applied_index = read.applied_index;
        let (state, event) = match &answer.ticket.state {
            // The ticket key is gone, so the ticket can no longer be scanned.
            TicketState::Open if answer.is_keyless => self.refused(Failure::new(Reason::NewTicket)),
            TicketState::Open => (
                SentState::Reference(answer.reference.clone()),
                Event::Offered(ticket_offer(&self.watcher.router, read)),
            ),
            TicketState::Scanned(_) => {
                let number_match = answer.ticket.needs_number_match();
                (SentState::Scanned { number_match }, Event::Scanned(pb::Scanned { number_match }))
            }
            TicketState::Approved { .. } => (SentState::Approved, Event::Approved(pb::Approved {})),
            TicketState::Linked { account, receipt, envelope } => {
                self.watcher.failpoints.reach(FAILPOINT_SETTLED, account, applied_index).await;
                let envelope = self.by_device.then_some(envelope.as_slice());
                let first = match self.by_device {
                    // Best effort: LINKED must be delivered, and the device can get a token from `RenewToken`.
                    true => {
                        let key = &answer.ticket.device_key;
                        let first = self.watcher.issuer.first_token(account, &receipt.session, key, self.with_listing);
                        timeout(TOKEN_TIMEOUT, Box::pin(first)).await.ok().flatten()
                    }
                    false => None,
                };
                let mut linked = linked_message(&answer.ticket, account, receipt, envelope);
                if let Some(FirstToken { token, listing }) = first {
                    linked.token = Some(token);
                    linked.listing = listing.map(|listing| listing.encode_to_vec().into()).unwrap_or_default();
                }
                (SentState::Terminal, Event::Linked(linked))
            }
            // The device key was linked through an earlier ticket whose result the device missed. Name the account, so
            // that it can find that session.
            TicketState::Refused { account, reason: reason @ Rejection::DeviceKeyAlreadyLinked { .. } }
                if self.by_device =>
            {
                self.refused(Failure::from(reason).with("account", hex(account.as_bytes())))
            }
            TicketState::Refused { reason, .. } => self.refused(Failure::from(reason)),
            TicketState::Expired => self.refused(Failure::new(Reason::TicketExpired)),
            TicketState::Denied => self.refused(Failure::new(Reason::TicketDenied)),
            TicketState::Cancelled => self.refused(Failure::new(Reason::TicketCancelled)),
            TicketState::Locked => self.refused(Failure::new(Reason::TicketLocked)),
        };
        mutant! { if crate::mutants::withholds_refusal(&event, self.sent != SentState::Nothing) { return None } }
        if self.sent == state {
            let newly_contested = answer.ticket.contested && !self.sent_contested;
            self.sent_contested |= newly_contested;
            return newly_contested.then_some(Event::Contested(pb::Contested {}));
        }
        self.sent = state;
        Some(event)
    }
}
