//! Watches OpenTicket, ScanTicket and approvals for refusals, and attributes each to an attempt and a segment.

use std::sync::Arc;

use bytes::Bytes;
use kindred_admission::AddressPrefix;
use kindred_core::crypto::canonical::REF_LEN;
use kindred_core::id::{PublicKey, RequestId, Slot, TicketId};
use kindred_core::model::{Device, Ticket, TicketState};
use kindred_health::recorder::{Observation, label};
use kindred_health::snapshot::Stage;
use kindred_wire::pb::pairing::v1 as pb;
use kindred_wire::pb::session::v1::DeviceProof;
use kindred_wire::reason::Reason;
use kindred_wire::routing::health::Origin;
use kindred_wire::shards::Shards;
use kindred_wire::status::Failure;

use super::classify::{Class, classify};
use super::counts::{origin, ticket_origin};
use super::endings::{Deferred, Endings, Refusal, account_attempt, device_attempt, ending, invalid_attempt};
use super::monitor::Monitor;
use super::ticket_reads::{is_remote, local_ticket};

/// What is kept of a request, which has not been validated.
pub(super) enum Call {
    Open {
        key: Bytes,
        request: Option<RequestId>,
        device: Device,
        address: Option<AddressPrefix>,
    },
    /// `ticket` is `None` until a typed code has been looked up.
    Step {
        stage: Stage,
        account: Bytes,
        ticket: Option<TicketId>,
    },
}

impl Call {
    /// The existing ticket that the call names.
    pub(super) fn ticket(&self) -> Option<TicketId> {
        match self {
            Self::Open { .. } => None,
            Self::Step { ticket, .. } => *ticket,
        }
    }
}

/// A call in progress. If it is dropped unfinished, its caller has timed out or left, and saw no outcome.
pub(crate) struct TrackedCall {
    monitor: Arc<Monitor>,
    call: Option<Call>,
    started_ms: u64,
}

impl TrackedCall {
    pub(crate) fn open(
        monitor: &Arc<Monitor>,
        request: &pb::OpenTicketRequest,
        address: Option<AddressPrefix>,
    ) -> Self {
        let device = request.requester.as_ref().and_then(|requester| requester.device.as_ref());
        let device = device.map(|device| Device {
            platform: label(&device.platform),
            app_version: label(&device.app_version),
            display_name: Vec::new(),
        });
        let id = request.proof.as_ref().and_then(|proof| RequestId::from_slice(&proof.request_id));
        let is_key_sized = request.device_key.len() <= PublicKey::P256_UNCOMPRESSED_LEN;
        let key = if is_key_sized { Bytes::copy_from_slice(&request.device_key) } else { Bytes::new() };
        Self::start(monitor, Call::Open { key, request: id, device: device.unwrap_or_default(), address })
    }

    pub(crate) fn scan(monitor: &Arc<Monitor>, request: &pb::ScanTicketRequest) -> Self {
        let id = request.reference.get(..TicketId::LEN).filter(|_| request.reference.len() == REF_LEN);
        Self::step(monitor, Stage::Scan, request.proof.as_ref(), id.unwrap_or_default())
    }

    pub(crate) fn approve(monitor: &Arc<Monitor>, request: &pb::ApproveTicketRequest) -> Self {
        let id = request.approval.as_ref().map(|approval| &approval.ticket[..]);
        Self::step(monitor, Stage::Approve, request.proof.as_ref(), id.unwrap_or_default())
    }

    fn step(monitor: &Arc<Monitor>, stage: Stage, proof: Option<&DeviceProof>, ticket: &[u8]) -> Self {
        let account = proof.map(|proof| proof.account.clone()).unwrap_or_default();
        Self::start(monitor, Call::Step { stage, account, ticket: TicketId::from_slice(ticket) })
    }

    fn start(monitor: &Arc<Monitor>, call: Call) -> Self {
        Self { monitor: monitor.clone(), call: Some(call), started_ms: monitor.counts.now_ms() }
    }

    /// Names the ticket that a typed code resolved to.
    pub(crate) fn set_ticket(&mut self, id: TicketId) {
        if let Some(Call::Step { ticket, .. }) = &mut self.call {
            *ticket = Some(id);
        }
    }

    /// Records the result and returns it. The funnel's steps are counted where they commit, not here.
    pub(crate) fn finish<T>(mut self, result: Result<T, Failure>) -> Result<T, Failure> {
        match (self.call.take(), &result) {
            (Some(call), Err(failure)) => refused(&self.monitor, call, failure),
            (Some(Call::Open { key, device, .. }), Ok(_)) => {
                let ms = self.monitor.counts.now_ms().saturating_sub(self.started_ms);
                if let (Some(shards), Some(key)) = (self.monitor.shards.upgrade(), PublicKey::from_slice(&key)) {
                    let latency = Observation::Latency { stage: Stage::Open, ms };
                    self.monitor.counts.count(&new_origin(shards.as_ref(), &device, &key), &[latency]);
                }
            }
            _ => {}
        }
        result
    }
}

impl Drop for TrackedCall {
    fn drop(&mut self) {
        if let Some(call) = self.call.take() {
            // This may run at shutdown, so the rest waits for the flush.
            self.monitor.endings.defer(Deferred::Refusal(call, Failure::new(Reason::OutcomeUnknown)));
        }
    }
}

fn refused(monitor: &Monitor, call: Call, failure: &Failure) {
    let Some(shards) = monitor.shards.upgrade() else { return };
    match call {
        Call::Step { stage, .. } if classify(stage, failure).is_none() => {}
        Call::Step { ticket: Some(id), .. } if is_remote(shards.as_ref(), &id) => {
            monitor.endings.defer(Deferred::Refusal(call, failure.clone()));
        }
        _ => {
            let ticket = call.ticket().and_then(|id| local_ticket(shards.as_ref(), &id));
            attribute(&monitor.endings, shards.as_ref(), &call, ticket.as_ref(), failure);
        }
    }
}

/// Queues the refusal of `call`, whose `ticket` has been read if it exists.
pub(super) fn attribute(
    endings: &Arc<Endings>,
    shards: &dyn Shards,
    call: &Call,
    ticket: Option<&Ticket>,
    failure: &Failure,
) {
    let refusal = match call {
        Call::Open { key, request, device, address } => {
            open_refusal(endings, shards, key, *request, *address, device, failure)
        }
        Call::Step { stage, account, ticket: id } => step_refusal(shards, *stage, account, *id, ticket, failure),
    };
    if let Some(refusal) = refusal {
        endings.enqueue(refusal);
    }
}

fn open_refusal(
    endings: &Endings,
    shards: &dyn Shards,
    key: &Bytes,
    request: Option<RequestId>,
    address: Option<AddressPrefix>,
    device: &Device,
    failure: &Failure,
) -> Option<Refusal> {
    let class = classify(Stage::Open, failure)?;
    let attempt = match (failure.reason, address) {
        (Reason::ProofInvalid | Reason::InvalidRequest, Some(address)) => invalid_attempt(address, key),
        _ => device_attempt(key),
    };
    // In a retry storm nearly every call stops here.
    if endings.is_repeat(attempt, class, failure.reason) {
        return None;
    }
    let key = PublicKey::from_slice(key)?;
    let (region, slot) = (shards.region(), Slot::of(key.as_bytes()));
    let request = request.filter(|_| failure.reason.side_effects_possible());
    let origin = new_origin(shards, device, &key);
    Some(Refusal {
        ending: ending(attempt, origin, Stage::Open, failure.reason, class == Class::Declined),
        class,
        // A client that fails over may try several regions, each with its own shard.
        shard: None,
        ticket: request.map(|request| TicketId::compose(region, slot, &key, &request)),
    })
}

fn step_refusal(
    shards: &dyn Shards,
    stage: Stage,
    account: &Bytes,
    id: Option<TicketId>,
    ticket: Option<&Ticket>,
    failure: &Failure,
) -> Option<Refusal> {
    let mut class = classify(stage, failure)?;
    let map = shards.map();
    let (attempt, origin, stage, shard) = match ticket {
        Some(ticket) => {
            let stage = match ticket.state {
                TicketState::Open | TicketState::Scanned(_) | TicketState::Expired => stage,
                TicketState::Approved { .. } if stage == Stage::Approve => Stage::Link,
                // The shard has decided the outcome, and its leader counts that.
                _ => return None,
            };
            let origin = ticket_origin(&ticket.id, &ticket.requester.device, ticket.terms.as_ref());
            (device_attempt(ticket.device_key.as_bytes()), origin, stage, map.ticket(&ticket.id))
        }
        None => {
            match failure.reason {
                // The typed code matches no ticket.
                Reason::TicketNotFound if id.is_none() => class = Class::Declined,
                Reason::TicketNotFound if stage == Stage::Scan => {}
                // Any stranger can cause the other failures, with no account and no ticket.
                _ if class == Class::Failed => return None,
                _ => {}
            }
            let region = id.map_or(shards.region(), |id| id.region());
            map.regions.get(usize::from(region.0))?;
            let origin = origin(region, &Device::default(), shards.registry().linking.active.version, None);
            (account_attempt(account), origin, stage, None)
        }
    };
    let ending = ending(attempt, origin, stage, failure.reason, class == Class::Declined);
    Some(Refusal { ending, class, shard, ticket: id })
}

/// The segment of a ticket that the device would open at this node now.
fn new_origin(shards: &dyn Shards, device: &Device, key: &PublicKey) -> Origin {
    let registry = shards.registry();
    let (policy, trial) = registry.linking.assign(shards.region(), device, key);
    origin(shards.region(), device, policy.version, trial)
}
