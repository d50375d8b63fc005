//! `WatchTicket`: streams the ticket's current state and each later one. The stream is pull-based: nothing runs or is
//! buffered while the client is not reading, and a disconnect frees everything.

use std::pin::Pin;
use std::time::Duration;

use futures::Stream;
use kindred_core::crypto::request_hash::{METHOD_WATCH, watch as watch_arguments};
use kindred_core::id::{TicketId, hex};
use kindred_core::model::{Rejection, TicketState};
use kindred_core::state_machine::outcome::Aggregate;
use kindred_core::state_machine::query::TicketAnswer;
use kindred_wire::convert;
use kindred_wire::pb::pairing::v1 as pb;
use kindred_wire::pb::pairing::v1::watch_ticket_reply::Event;
use kindred_wire::pb::pairing::v1::watch_ticket_request::Access;
use kindred_wire::reason::Reason;
use kindred_wire::status::Failure;
use subtle::ConstantTimeEq as _;
use tonic::Status;

use crate::context::{NonceResult, ServiceContext, invalid};
use crate::pairing::approve::{FAILPOINT_SETTLED, linked_message};

pub(crate) type EventStream = Pin<Box<dyn Stream<Item = Result<pb::WatchTicketReply, Status>> + Send>>;

/// How often the ticket is read without a change notification, since one can be missed during a leader change.
const POLL_INTERVAL_MS: u64 = 1_000;
/// Consecutive read failures before the stream ends and the caller must resume elsewhere.
const FAILURES_MAX: u32 = 60;
/// Maximum polls per call. A ticket outlives its deadline only while its shard has no leader.
const POLLS_MAX: u32 = 3_600;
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
    ctx: ServiceContext,
    ticket: TicketId,
    policy_version: u64,
    by_device: bool,
    sent: SentState,
    sent_contested: bool,
    first_read: Option<(TicketAnswer, u64)>,
    polls: u32,
}

pub(crate) async fn watch(ctx: ServiceContext, request: pb::WatchTicketRequest) -> NonceResult<EventStream> {
    let ticket = convert::ticket_id(&request.ticket, "ticket")?;
    let (answer, applied_index) = ctx.read_ticket_unless_outage(&ticket).await?;
    let (by_device, next) = match request.access.ok_or_else(|| invalid("access"))? {
        Access::WatchSecret(secret) => {
            // Without the ticket key the watch secret cannot be checked. The device can still use a proof.
            if answer.is_keyless || !bool::from(answer.watch_secret.as_bytes().ct_eq(&secret)) {
                return Err(Failure::new(Reason::ProofInvalid));
            }
            (false, Vec::new())
        }
        Access::Proof(proof) => {
            let (proof, _) = convert::decode_proof(Some(proof))?;
            let names_account = proof.account.is_some() || proof.session.is_some();
            let key = &answer.ticket.device_key;
            if names_account || !ctx.is_valid_proof(key, METHOD_WATCH, &proof, &watch_arguments(&ticket)) {
                return Err(Failure::new(Reason::ProofInvalid));
            }
            // A proof unlocks the envelope and token, so check the nonce to prevent a replay.
            (true, ctx.check_nonce(ctx.ticket_shard(&ticket)?, &proof.nonce).await?)
        }
    };
    let policy_version = answer.ticket.policy_version();
    let first_read = Some((answer, applied_index));
    let watch = TicketWatch {
        ctx,
        ticket,
        policy_version,
        by_device,
        sent: SentState::Nothing,
        sent_contested: false,
        first_read,
        polls: 0,
    };
    let events: EventStream = Box::pin(futures::stream::unfold(watch, |mut watch| async move {
        let event = watch.next().await?;
        Some((event, watch))
    }));
    Ok((events, next))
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
        self.ctx.annotate_for(failure, Some(self.policy_version), self.ticket.region())
    }

    fn refused(&self, failure: Failure) -> (SentState, Event) {
        (SentState::Terminal, Event::Refused(self.annotate(failure).refusal()))
    }

    async fn next_reply(&mut self) -> Result<pb::WatchTicketReply, Failure> {
        loop {
            // Subscribe before reading, or a change in between would be missed.
            let aggregate = Aggregate::Ticket(self.ticket);
            let changed = self.ctx.shards().changed(self.ctx.ticket_shard(&self.ticket)?, aggregate, POLL_INTERVAL_MS);
            let (answer, applied_index) = self.read().await?;
            if let Some(event) = self.event_for(&answer, applied_index).await {
                return Ok(pb::WatchTicketReply {
                    event: Some(event),
                    ticket_ttl_ms: answer.ticket_ttl_ms,
                    ticket_version: answer.ticket.version,
                });
            }
            // The displayed reference rotates without a write, so wake on a timer.
            let poll_after = Duration::from_millis(match answer.ticket.state {
                TicketState::Open => answer.reference_ttl_ms.max(50),
                _ => POLL_INTERVAL_MS,
            });
            tokio::select! {
                biased;
                () = changed => {}
                () = tokio::time::sleep(poll_after) => {}
            }
        }
    }

    /// Reads the ticket, retrying transient failures.
    async fn read(&mut self) -> Result<(TicketAnswer, u64), Failure> {
        if let Some(first_read) = self.first_read.take() {
            return Ok(first_read);
        }
        self.polls += 1;
        if self.polls > POLLS_MAX {
            return Err(Failure::new(Reason::OutcomeUnknown));
        }
        let mut failures = 0;
        loop {
            match self.ctx.read_ticket_unless_outage(&self.ticket).await {
                Err(outage) if outage.reason == Reason::NewTicket => {
                    return self.ctx.linked_despite_outage(&self.ticket).await.ok_or(outage);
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

    /// Returns the event for the ticket state in `answer`, or `None` if that event was already sent.
    async fn event_for(&mut self, answer: &TicketAnswer, applied_index: u64) -> Option<Event> {
        let (state, event) = match &answer.ticket.state {
            // The ticket key is gone, so the ticket can no longer be scanned.
            TicketState::Open if answer.is_keyless => self.refused(Failure::new(Reason::NewTicket)),
            TicketState::Open => {
                (SentState::Reference(answer.reference.clone()), Event::Offered(self.ctx.ticket_offer(answer)))
            }
            TicketState::Scanned(_) => {
                let number_match = answer.ticket.needs_number_match();
                (SentState::Scanned { number_match }, Event::Scanned(pb::Scanned { number_match }))
            }
            TicketState::Approved { .. } => (SentState::Approved, Event::Approved(pb::Approved {})),
            TicketState::Linked { account, receipt, envelope } => {
                self.ctx.failpoint(FAILPOINT_SETTLED, account, applied_index).await;
                let envelope = self.by_device.then_some(envelope.as_slice());
                let token = match self.by_device {
                    // Best effort: LINKED must be delivered, and the device can get a token from `RenewToken`.
                    true => {
                        let token = self.ctx.first_token(account, &receipt.session);
                        tokio::time::timeout(TOKEN_TIMEOUT, token).await.ok().flatten()
                    }
                    false => None,
                };
                let linked = linked_message(&answer.ticket, account, receipt, envelope);
                (SentState::Terminal, Event::Linked(pb::Linked { token, ..linked }))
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
        #[cfg(kindred_mutants)]
        if matches!(event, Event::Refused(_))
            && self.sent != SentState::Nothing
            && kindred_core::mutants::is("watch-withholds-refusal")
        {
            return None;
        }
        if self.sent == state {
            let newly_contested = answer.ticket.contested && !self.sent_contested;
            self.sent_contested |= newly_contested;
            return newly_contested.then_some(Event::Contested(pb::Contested {}));
        }
        self.sent = state;
        Some(event)
    }
}
