//! Watches OpenTicket, ScanTicket and approvals for refusals, and attributes each to an attempt and a segment.

use std::sync::Arc;

use bytes::Bytes;
use kindred_admission::AddressPrefix;
use kindred_core::crypto::canonical::REF_LEN;
use kindred_core::id::{AccountId, PublicKey, RegionIndex, RequestId, SessionId, Slot, TicketId};
use kindred_core::model::{Device, Ticket, TicketState};
use kindred_core::state_machine::query::{Answer, Query};
use kindred_health::snapshot::Stage;
use kindred_health::sources::of_address;
use kindred_health::steps::labels::label;
use kindred_health::steps::{self, StepResult};
use kindred_wire::pb::pairing::v1 as pb;
use kindred_wire::pb::session::v1::DeviceProof;
use kindred_wire::reason::Reason;
use kindred_wire::routing::health::Origin;
use kindred_wire::routing::health::TicketNote;
use kindred_wire::shards::Shards;
use kindred_wire::status::Failure;

use super::callers::Caller;
use super::classify::{Class, classify};
use super::counts::{origin, ticket_origin};
use super::endings::{Deferred, Refusal, account_attempt, device_attempt, ending, invalid_attempt};
use super::ticket_reads::{is_remote, local_ticket, read_local};
use crate::health::monitor::Monitor;
use crate::ticket_notes::code_digest;

/// What is kept of a request, which has not been validated.
pub(in crate::health) enum Call {
    Open { key: Bytes, request: Option<RequestId>, device: Device, address: Option<AddressPrefix>, labels: Arc<str> },
    Step(Step),
}

/// A scan or an approval.
pub(in crate::health) struct Step {
    stage: Stage,
    account: Bytes,
    /// `None` until a typed code has been looked up.
    ticket: Option<TicketId>,
    caller: Caller,
    /// As the caller stated it, until the account has been read.
    home: Option<RegionIndex>,
    /// The caller, once the account is known to have that session.
    session: Option<SessionId>,
    /// The digest of a typed code.
    code: Vec<u8>,
}

impl Step {
    fn new(stage: Stage, proof: Option<&DeviceProof>, ticket: &[u8], caller: Caller) -> Self {
        let account = proof.map(|proof| proof.account.clone()).unwrap_or_default();
        Self {
            stage,
            account,
            ticket: TicketId::from_slice(ticket),
            caller,
            home: None,
            session: None,
            code: Vec::new(),
        }
    }

    /// What support is told of the refusal of this call. `None` if any stranger could have caused it.
    fn note(&self, ticket: Option<&Ticket>, scanner: Option<SessionId>, reason: Reason) -> Option<TicketNote> {
        let session = self.session.or(scanner);
        let is_waiting = ticket.is_some_and(|ticket| !ticket.state.is_terminal() || reason == Reason::TicketExpired);
        let is_worth_keeping =
            self.session.is_some() || (is_waiting && (session.is_some() || reason != Reason::ProofInvalid));
        let account = AccountId::new(&self.account).filter(|_| is_worth_keeping)?;
        Some(TicketNote {
            ticket: self.ticket.map(|id| id.0.into()).unwrap_or_default(),
            account: account.as_bytes().into(),
            approver: scanner.map(|id| id.0.into()).unwrap_or_default(),
            app: self.caller.app.clone(),
            code: self.code.clone(),
            refused_session: session.map(|id| id.0.into()).unwrap_or_default(),
            device: ticket.map(|ticket| kindred_wire::convert::device(&ticket.requester.device)),
            ..TicketNote::default()
        })
    }
}

impl Call {
    /// The existing ticket that the call names.
    pub(super) fn ticket(&self) -> Option<TicketId> {
        match self {
            Self::Open { .. } => None,
            Self::Step(step) => step.ticket,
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
        request: &tonic::Request<pb::OpenTicketRequest>,
        address: Option<AddressPrefix>,
    ) -> Self {
        let labels = monitor.labels(request.metadata(), "").as_str().into();
        let request = request.get_ref();
        let device = request.requester.as_ref().and_then(|requester| requester.device.as_ref());
        let device = device.map(|device| Device {
            platform: label(&device.platform),
            app_version: label(&device.app_version),
            display_name: Vec::new(),
        });
        let id = request.proof.as_ref().and_then(|proof| RequestId::from_slice(&proof.request_id));
        let is_key_sized = request.device_key.len() <= PublicKey::P256_UNCOMPRESSED_LEN;
        let key = if is_key_sized { Bytes::copy_from_slice(&request.device_key) } else { Bytes::new() };
        Self::start(monitor, Call::Open { key, request: id, device: device.unwrap_or_default(), address, labels })
    }

    pub(crate) fn scan(monitor: &Arc<Monitor>, request: &pb::ScanTicketRequest, caller: Caller) -> Self {
        let id = request.reference.get(..TicketId::LEN).filter(|_| request.reference.len() == REF_LEN);
        let home = monitor.shards.upgrade().and_then(|shards| shards.map().region(&request.home_region));
        let step = Step::new(Stage::Scan, request.proof.as_ref(), id.unwrap_or_default(), caller);
        Self::start(monitor, Call::Step(Step { home, code: code_digest(&request.code), ..step }))
    }

    pub(crate) fn approve(monitor: &Arc<Monitor>, request: &pb::ApproveTicketRequest, caller: Caller) -> Self {
        let id = request.approval.as_ref().map(|approval| &approval.ticket[..]);
        let step = Step::new(Stage::Approve, request.proof.as_ref(), id.unwrap_or_default(), caller);
        Self::start(monitor, Call::Step(step))
    }

    fn start(monitor: &Arc<Monitor>, call: Call) -> Self {
        Self { monitor: monitor.clone(), call: Some(call), started_ms: monitor.counts.now_ms() }
    }

    /// Sends the companion's labels to the node that counts the later steps of its ticket, and notes its code.
    pub(crate) fn opened(&self, reply: &pb::OpenTicketReply) {
        if let (Some(Call::Open { labels, .. }), Some(id), Some(shards)) =
            (&self.call, TicketId::from_slice(&reply.ticket), self.monitor.shards.upgrade())
        {
            self.monitor.tickets.note_code(id, &reply.code);
            let opener = Caller { labels: labels.clone(), app: None, address: None };
            self.monitor.counts.openers.announce(&self.monitor, id.0, opener, &[shards.map().ticket(&id)]);
        }
    }

    /// Names the ticket that a typed code resolved to.
    pub(crate) fn set_ticket(&mut self, id: TicketId) {
        if let Some(Call::Step(step)) = &mut self.call {
            step.ticket = Some(id);
        }
    }

    /// Names the scanning account's home, and the app that its session was linked with. The caller's own is newer.
    pub(crate) fn set_approver(&mut self, home: RegionIndex, session: SessionId, linked_as: &Device) {
        if let Some(Call::Step(step)) = &mut self.call {
            (step.home, step.session) = (Some(home), Some(session));
            step.caller.app.get_or_insert_with(|| linked_as.into());
        }
    }

    /// Records the result and returns it. Successes are counted where they commit, not here.
    pub(crate) fn finish<T>(mut self, result: Result<T, Failure>) -> Result<T, Failure> {
        let ms = self.monitor.counts.now_ms().saturating_sub(self.started_ms);
        match (self.call.take(), &result) {
            (Some(call), Err(failure)) => refused(&self.monitor, call, failure),
            (Some(Call::Open { key, device, labels, .. }), Ok(_)) => {
                if let (Some(shards), Some(key)) = (self.monitor.shards.upgrade(), PublicKey::from_slice(&key)) {
                    let origin = Origin { labels: labels.to_string(), ..new_origin(shards.as_ref(), &device, &key) };
                    self.monitor.counts.count(&origin, &[(steps::Step::Open, StepResult::Took(ms))]);
                }
            }
            (Some(Call::Step(Step { stage: Stage::Scan, account, ticket: Some(id), caller, home, .. })), Ok(_)) => {
                let Some(map) = self.monitor.shards.upgrade().map(|shards| shards.map()) else { return result };
                let own = home.zip(AccountId::new(&account)).and_then(|(home, account)| map.account(home, &account));
                self.monitor.callers.announce(&self.monitor, id.0, caller, &[map.ticket(&id), own]);
            }
            (Some(Call::Step(Step { stage: Stage::Approve, caller, .. })), Ok(_)) => {
                self.monitor.counts.count_approval_time(&caller, ms);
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
            self.monitor.endings.lock().defer(Deferred::Refusal(call, Failure::new(Reason::OutcomeUnknown)));
        }
    }
}

fn refused(monitor: &Monitor, call: Call, failure: &Failure) {
    let Some(shards) = monitor.shards.upgrade() else { return };
    match call {
        // The ticket's own attempt goes on, so this refusal is not the ticket's.
        Call::Step(step) if failure.reason == Reason::TicketAlreadyUsed => {
            if let Some(note) = step.note(None, None, failure.reason) {
                monitor.tickets.note_refusal(TicketNote { ticket: Vec::new(), ..note }, step.stage, failure.reason);
            }
        }
        Call::Step(Step { stage, .. }) if classify(stage, failure).is_none() => {}
        Call::Step(Step { ticket: Some(id), .. }) if is_remote(shards.as_ref(), &id) => {
            monitor.endings.lock().defer(Deferred::Refusal(call, failure.clone()));
        }
        _ => {
            let ticket = call.ticket().and_then(|id| local_ticket(shards.as_ref(), &id));
            attribute(monitor, shards.as_ref(), &call, ticket.as_ref(), failure);
        }
    }
}

/// Queues the refusal of `call`, whose `ticket` has been read if it exists.
pub(super) fn attribute(
    monitor: &Monitor,
    shards: &dyn Shards,
    call: &Call,
    ticket: Option<&Ticket>,
    failure: &Failure,
) {
    let refusal = match call {
        Call::Open { key, request, device, address, labels } => {
            let mut refusal = open_refusal(monitor, shards, key, *request, *address, device, failure);
            refusal.iter_mut().for_each(|refusal| refusal.ending.origin.labels = labels.to_string());
            refusal
        }
        Call::Step(step) => step_refusal(monitor, shards, step, ticket, failure),
    };
    let excess = refusal.and_then(|refusal| monitor.endings.lock().enqueue(monitor.counts.now_ms(), refusal));
    excess.iter().for_each(|ending| monitor.counts.count_ending(ending));
}

fn open_refusal(
    monitor: &Monitor,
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
    if monitor.endings.lock().is_repeat(monitor.counts.now_ms(), attempt, class, failure.reason.proto().into()) {
        return None;
    }
    let key = PublicKey::from_slice(key)?;
    let region = shards.region();
    let slot = Slot::of(key.as_bytes());
    let request = request.filter(|_| failure.reason.side_effects_possible());
    let origin = Origin {
        sources: Vec::from_iter(address.map(|it| of_address(it.as_bytes()))),
        ..new_origin(shards, device, &key)
    };
    Some(Refusal {
        ending: ending(attempt, origin, Stage::Open, failure.reason, class == Class::Declined),
        class,
        // A client that fails over may try several regions, each with its own shard.
        shard: None,
        ticket: request.map(|request| TicketId::compose(region, slot, &key, &request)),
    })
}

fn step_refusal(
    monitor: &Monitor,
    shards: &dyn Shards,
    step: &Step,
    ticket: Option<&Ticket>,
    failure: &Failure,
) -> Option<Refusal> {
    let stage = step.stage;
    let account = &step.account;
    let id = step.ticket;
    let mut class = classify(stage, failure)?;
    let scan = ticket.and_then(|ticket| match &ticket.state {
        TicketState::Scanned(scan) | TicketState::Approved { scan, .. } => Some(scan),
        _ => None,
    });
    // A call for another account says nothing about this pairing.
    if scan.is_some_and(|scan| scan.account.as_bytes() != account) {
        return None;
    }
    if let Some(note) = step.note(ticket, scan.map(|scan| scan.approver), failure.reason) {
        monitor.tickets.note_refusal(note, stage, failure.reason);
    }
    let map = shards.map();
    let (attempt, origin, stage, shard) = match ticket {
        // The cancellation is the companion's attempt. Scanning its dead code is the owner's.
        Some(ticket) if stage == Stage::Scan && failure.reason == Reason::TicketCancelled => {
            let origin = ticket_origin(&ticket.id, &ticket.requester.device, ticket.terms.as_ref());
            (account_attempt(account), origin, stage, map.ticket(&ticket.id))
        }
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
    let home = scan.map(|scan| scan.home).or_else(|| listed_home(shards, account)).or(step.home);
    let approver = step.caller.app.clone().or_else(|| monitor.callers.get(&id?.0)?.app.clone());
    let origin = Origin { home: home.map(|it| it.0.into()), approver, ..step.caller.describe(origin, account) };
    let ending = ending(attempt, origin, stage, failure.reason, class == Class::Declined);
    Some(Refusal { ending, class, shard, ticket: id })
}

/// The account's home region according to the local replica of the directory, which answers while that region is down.
fn listed_home(shards: &dyn Shards, account: &[u8]) -> Option<RegionIndex> {
    let account = AccountId::new(account)?;
    match read_local(shards, shards.map().directory(&account)?, Query::Directory(account))? {
        Answer::Directory(entry) => Some(entry?.home),
        _ => None,
    }
}

/// The segment of a ticket that the device would open at this node now.
fn new_origin(shards: &dyn Shards, device: &Device, key: &PublicKey) -> Origin {
    let registry = shards.registry();
    let (policy, trial) = registry.linking.assign(shards.region(), device, key);
    origin(shards.region(), device, policy.version, trial)
}
