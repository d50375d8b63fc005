//! `WatchTicket`: streams the ticket's current state and each later one. The stream is pull-based: nothing runs or is
//! buffered while the client is not reading, and a disconnect frees everything.

use std::pin::Pin;
use std::time::Duration;

use futures::Stream;
use kindred_core::arguments::{METHOD_WATCH, watch as watch_arguments};
use kindred_core::command::{Aggregate, TicketAnswer};
use kindred_core::id::{TicketId, hex};
use kindred_core::model::{Rejection, TicketState};
use kindred_wire::convert;
use kindred_wire::pb::pairing::v1 as pb;
use kindred_wire::pb::pairing::v1::watch_ticket_reply::Event;
use kindred_wire::pb::pairing::v1::watch_ticket_request::Access;
use kindred_wire::reason::Reason;
use kindred_wire::status::Failure;
use subtle::ConstantTimeEq as _;
use tonic::Status;

use crate::approve::{POINT_SETTLED, linked};
use crate::front::{Answered, Front, invalid};

pub(crate) type Events = Pin<Box<dyn Stream<Item = Result<pb::WatchTicketReply, Status>> + Send>>;

/// Fallback poll interval, since a notification can be missed during a leader change.
const LOOK_AGAIN_MS: u64 = 1_000;
/// Consecutive read failures before the stream ends and the caller must resume elsewhere.
const FAILURES_MAX: u32 = 60;
/// Maximum polls per call. A ticket outlives its deadline only while its shard has no leader.
const LOOKS_MAX: u32 = 3_600;
/// Timeout for issuing the first token. After it, LINKED is sent without one.
const TOKEN_WITHIN: Duration = Duration::from_secs(1);

/// The last state sent. An event is due when it changes.
#[derive(PartialEq)]
enum Shown {
    Nothing,
    Reference(Vec<u8>),
    Scanned,
    Approved,
    Terminal,
}

struct Watch {
    front: Front,
    ticket: TicketId,
    by_device: bool,
    shown: Shown,
    told_contested: bool,
    seen: Option<(TicketAnswer, u64)>,
    looks: u32,
}

/// Authenticates the watcher and starts the stream.
pub(crate) async fn watch(front: Front, request: pb::WatchTicketRequest) -> Answered<Events> {
    let ticket = convert::ticket_id(&request.ticket, "ticket")?;
    let (answer, applied_index) = front.read_unless_lost(&ticket).await?;
    let (by_device, next) = match request.access.ok_or_else(|| invalid("access"))? {
        Access::WatchSecret(secret) => {
            // Without the ticket key the watch secret cannot be checked. The device can still use a proof.
            if answer.is_keyless || !bool::from(answer.watch_secret.as_bytes().ct_eq(&secret)) {
                return Err(Failure::new(Reason::ProofInvalid));
            }
            (false, Vec::new())
        }
        Access::Proof(proof) => {
            let (proof, _) = convert::proof_in(Some(proof))?;
            let named = proof.account.is_some() || proof.session.is_some();
            let key = &answer.ticket.device_key;
            if named || !front.verifies(key, METHOD_WATCH, &proof, &watch_arguments(&ticket)) {
                return Err(Failure::new(Reason::ProofInvalid));
            }
            // A proof unlocks the envelope and token, so check the nonce to prevent a replay.
            (true, front.fresh(front.ticket_shard(&ticket)?, &proof.nonce).await?)
        }
    };
    let seen = Some((answer, applied_index));
    let watch = Watch { front, ticket, by_device, shown: Shown::Nothing, told_contested: false, seen, looks: 0 };
    let events: Events = Box::pin(futures::stream::unfold(watch, |mut watch| async move {
        let event = watch.next().await?;
        Some((event, watch))
    }));
    Ok((events, next))
}

impl Watch {
    /// Returns the next event, or `None` after the terminal one.
    async fn next(&mut self) -> Option<Result<pb::WatchTicketReply, Status>> {
        if self.shown == Shown::Terminal {
            return None;
        }
        loop {
            // Subscribe before reading, or a change in between would be missed.
            let aggregate = Aggregate::Ticket(self.ticket);
            let changed =
                self.front.shards().changed(self.front.ticket_shard(&self.ticket).ok()?, aggregate, LOOK_AGAIN_MS);
            let (answer, applied_index) = match self.look().await {
                Ok(found) => found,
                Err(failure) => {
                    self.shown = Shown::Terminal;
                    return Some(Err(failure.into()));
                }
            };
            if let Some(event) = self.step(&answer, applied_index).await {
                return Some(Ok(pb::WatchTicketReply {
                    event: Some(event),
                    ticket_ttl_ms: answer.ticket_ttl_ms,
                    ticket_version: answer.ticket.version,
                }));
            }
            // The displayed reference rotates without a write, so wake on a timer.
            let rotates = Duration::from_millis(match answer.ticket.state {
                TicketState::Open => answer.reference_ttl_ms.max(50),
                _ => LOOK_AGAIN_MS,
            });
            tokio::select! {
                () = changed => {}
                () = tokio::time::sleep(rotates) => {}
            }
        }
    }

    /// Reads the ticket, retrying transient failures.
    async fn look(&mut self) -> Result<(TicketAnswer, u64), Failure> {
        if let Some(seen) = self.seen.take() {
            return Ok(seen);
        }
        self.looks += 1;
        if self.looks > LOOKS_MAX {
            return Err(Failure::new(Reason::OutcomeUnknown));
        }
        let mut failures = 0;
        loop {
            match self.front.read_unless_lost(&self.ticket).await {
                Err(lost) if lost.reason == Reason::NewTicket => {
                    return self.front.linked_after_all(&self.ticket).await.ok_or(lost);
                }
                Err(failure) if failure.retry_after_ms.is_some() && failures < FAILURES_MAX => {
                    failures += 1;
                    let pause_ms = failure.retry_after_ms.unwrap_or_default().clamp(50, 1_000);
                    tokio::time::sleep(Duration::from_millis(pause_ms)).await;
                }
                other => return other,
            }
        }
    }

    /// Returns the event for this state, unless it was already sent.
    async fn step(&mut self, answer: &TicketAnswer, applied_index: u64) -> Option<Event> {
        let (shown, event) = match &answer.ticket.state {
            // The ticket key is gone, so the ticket can no longer be scanned.
            TicketState::Open if answer.is_keyless => refused(Failure::new(Reason::NewTicket)),
            TicketState::Open => {
                (Shown::Reference(answer.reference.clone()), Event::Offered(self.front.offered(answer)))
            }
            TicketState::Scanned(_) => (Shown::Scanned, Event::Scanned(pb::Scanned {})),
            TicketState::Approved { .. } => (Shown::Approved, Event::Approved(pb::Approved {})),
            TicketState::Linked { account, receipt, envelope } => {
                self.front.reach(POINT_SETTLED, account, applied_index).await;
                let envelope = self.by_device.then_some(envelope.as_slice());
                let token = match self.by_device {
                    // Best effort: LINKED must be delivered, and the device can get a token from `RenewToken`.
                    true => {
                        let token = self.front.first_token(account, &receipt.session);
                        tokio::time::timeout(TOKEN_WITHIN, token).await.ok().flatten()
                    }
                    false => None,
                };
                (Shown::Terminal, Event::Linked(pb::Linked { token, ..linked(account, receipt, envelope) }))
            }
            // The device key was linked through an earlier ticket whose result the device missed. Name the account, so
            // that it can find that session.
            TicketState::Refused { account, reason: reason @ Rejection::DeviceKeyAlreadyLinked { .. } }
                if self.by_device =>
            {
                refused(Failure::from(reason).with("account", hex(account.as_bytes())))
            }
            TicketState::Refused { reason, .. } => refused(Failure::from(reason)),
            TicketState::Expired => refused(Failure::new(Reason::TicketExpired)),
            TicketState::Denied => refused(Failure::new(Reason::TicketDenied)),
            TicketState::Cancelled => refused(Failure::new(Reason::TicketCancelled)),
            TicketState::Locked => refused(Failure::new(Reason::TicketLocked)),
        };
        if self.shown == shown {
            let news = answer.ticket.contested && !self.told_contested;
            self.told_contested |= news;
            return news.then_some(Event::Contested(pb::Contested {}));
        }
        self.shown = shown;
        Some(event)
    }
}

fn refused(failure: Failure) -> (Shown, Event) {
    (Shown::Terminal, Event::Refused(failure.refusal()))
}
