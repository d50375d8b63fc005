//! The `kindred.pairing.v1.Pairing` service. The approval saga and the ticket watch have their own modules.

mod approve;
mod approve_stream;
mod location;
mod policy;
mod region_outage;
mod scan_input;
mod ticket_read;
mod watch_ticket;

use std::sync::Arc;

use kindred_core::cluster::version::ClusterVersion;
use kindred_core::crypto::request_hash::{self, METHOD_CANCEL, METHOD_SCAN};
use kindred_core::id::{RequestId, Slot, TicketId};
use kindred_core::limits::ACCOUNT_ID_BYTES_MAX;
use kindred_core::model::{Rejection, Role, Scan, Ticket, TicketState};
use kindred_core::state_machine::command::{Command, Decision, Invocation, Principal};
use kindred_core::state_machine::outcome::Outcome;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::convert;
use kindred_wire::pb::pairing::v1 as pb;
use kindred_wire::pb::pairing::v1::cancel_ticket_reply::Outcome as CancelOutcome;
use kindred_wire::reason::Reason;
use kindred_wire::status::Failure;
use tonic::{Request, Response, Status, Streaming};

use crate::account::saturating_u32;
use crate::admission::{Applicant, Origin};
use crate::context::nearby::query_nearest;
use crate::context::{NonceResult, ServiceContext, SignedRequest, reply, unexpected};
use crate::pairing::approve::{linked_message, outcome_to_result};
use crate::pairing::policy::NewTicket;
use crate::pairing::scan_input::ScanInput;
use crate::status::TrackedCall;

#[tonic::async_trait]
impl pb::pairing_server::Pairing for ServiceContext {
    type ApproveStreamStream = approve_stream::ReplyStream;
    type WatchTicketStream = watch_ticket::EventStream;

    async fn open_ticket(
        &self,
        request: Request<pb::OpenTicketRequest>,
    ) -> Result<Response<pb::OpenTicketReply>, Status> {
        let location = location::from_gateway(request.metadata()).map_err(|failure| self.annotate(failure))?;
        let origin = Origin::of(&request).map_err(|failure| self.annotate(failure))?;
        let call = self.track_open(request.get_ref(), origin.address());
        self.pairing_reply(call.finish(self.open(request.into_inner(), location, origin).await))
    }

    async fn watch_ticket(
        &self,
        request: Request<pb::WatchTicketRequest>,
    ) -> Result<Response<Self::WatchTicketStream>, Status> {
        let seen = watch_ticket::seen_version(request.metadata()).map_err(|failure| self.annotate(failure))?;
        self.pairing_reply(watch_ticket::watch(self.clone(), request.into_inner(), seen).await)
    }

    async fn scan_ticket(
        &self,
        request: Request<pb::ScanTicketRequest>,
    ) -> Result<Response<pb::ScanTicketReply>, Status> {
        let location = location::from_gateway(request.metadata()).map_err(|failure| self.annotate(failure))?;
        let mut call = self.track_scan(request.get_ref());
        let result = self.scan(request.into_inner(), location, &mut call).await;
        self.pairing_reply(call.finish(result))
    }

    async fn approve_ticket(
        &self,
        request: Request<pb::ApproveTicketRequest>,
    ) -> Result<Response<pb::ApproveTicketReply>, Status> {
        self.pairing_reply(self.approve(request.into_inner()).await)
    }

    async fn approve_stream(
        &self,
        request: Request<Streaming<pb::ApproveStreamRequest>>,
    ) -> Result<Response<Self::ApproveStreamStream>, Status> {
        Ok(Response::new(approve_stream::replies(self.clone(), request.into_inner())))
    }

    async fn deny_ticket(
        &self,
        request: Request<pb::DenyTicketRequest>,
    ) -> Result<Response<pb::DenyTicketReply>, Status> {
        self.pairing_reply(self.deny(request.into_inner()).await)
    }

    async fn cancel_ticket(
        &self,
        request: Request<pb::CancelTicketRequest>,
    ) -> Result<Response<pb::CancelTicketReply>, Status> {
        self.pairing_reply(self.cancel(request.into_inner()).await)
    }
}

impl ServiceContext {
    fn pairing_reply<T>(&self, answer: NonceResult<T>) -> Result<Response<T>, Status> {
        reply(answer.map_err(|failure| self.annotate(failure)))
    }

    async fn open(
        &self,
        request: pb::OpenTicketRequest,
        location: Option<String>,
        origin: Origin,
    ) -> NonceResult<pb::OpenTicketReply> {
        let (proof, key) = convert::decode_proof(request.proof)?;
        let device_key = convert::device_key(&request.device_key, "device_key")?;
        let mut requester = convert::decode_requester(request.requester)?;
        if location.is_some() {
            // An older leader would verify the proof against the gateway's location and report it as invalid.
            self.require_version(ClusterVersion::GATEWAY_LOCATION, "linking through a public gateway").await?;
        }
        let is_located = location.as_ref().is_some_and(|location| !location.is_empty());
        let signed_location = location.map(|location| std::mem::replace(&mut requester.location, location));
        if proof.account.is_some() || proof.session.is_some() || key != device_key {
            return Err(Failure::new(Reason::ProofInvalid));
        }
        // The slot is derived from the device key, so a retry through any frontend in the region finds the same ticket.
        let slot = Slot::of(device_key.as_bytes());
        let id = TicketId::compose(self.shards().region(), slot, &device_key, &proof.request);
        let method = convert::decode_method(request.method, &request.account).map_err(|error| match error.0 {
            "account" => {
                Failure::from(error).expecting(format!("1 to {ACCOUNT_ID_BYTES_MAX} bytes for a code, and none for QR"))
            }
            _ => error.into(),
        })?;
        let applicant = Applicant { origin, ticket: id, device_key };
        let place = self.admit_open(applicant, &requester.device.app_version).await?;
        let new =
            NewTicket { id: &id, device_key: &device_key, method: &method, device: &requester.device, is_located };
        let terms = self.ticket_terms(new).await?;
        let version = terms.as_ref().map(|terms| terms.policy_version);
        let refuse = |failure| self.annotate_for(failure, version, id.region());
        // The leader fills in the region's ticket key and the code's digest.
        let command = Command::Open { ticket: id, device_key, method, requester, key: None, terms, code_digest: None };
        let mut submission = SignedRequest { proof, key }.submission(command);
        submission.reference = signed_location.map(String::into_bytes);
        let (ticket, committed) = self.submit_open(place, submission).await.map_err(refuse)?;

        let read = match self.committed_ticket(ticket, &committed) {
            Some(read) => read,
            // The ticket is committed, so a failed read is an unknown outcome. A retry finds the ticket.
            None => Box::pin(self.read_ticket(&id)).await.map_err(|_| refuse(Failure::new(Reason::OutcomeUnknown)))?,
        };
        let answer = &read.answer;
        if answer.is_keyless {
            return Err(refuse(Failure::new(Reason::NewTicket)));
        }
        let offered = self.ticket_offer(&read);
        let reply = pb::OpenTicketReply {
            ticket: convert::raw(id.as_bytes()),
            watch_secret: convert::raw(answer.watch_secret.as_bytes()),
            qr_payload: offered.qr_payload,
            reference_ttl_ms: offered.reference_ttl_ms,
            ticket_ttl_ms: answer.ticket_ttl_ms,
            reference: offered.reference,
            code: offered.code,
            policy_version: answer.ticket.policy_version(),
        };
        Ok((reply, committed.nonce))
    }

    async fn scan(
        &self,
        request: pb::ScanTicketRequest,
        location: Option<String>,
        call: &mut TrackedCall,
    ) -> NonceResult<pb::ScanTicketReply> {
        let signed = SignedRequest::decode(request.proof)?;
        let (account, approver) = (signed.account()?, signed.session()?);
        let input = ScanInput::parse(&request.reference, &request.code)?;
        if let ScanInput::Reference(id, _) = &input {
            self.ticket_shard(id)?;
        }
        let attempt = self.admit_scan(&signed, input.arguments(), matches!(input, ScanInput::Code(_)))?;
        // Do not reveal whether the account exists to a caller that has no session in it.
        let found = self.account_for_caller(Some(&approver), &account, &request.home_region).await;
        let (home, found, _) = found.map_err(|failure| match failure.reason {
            Reason::AccountNotFound => Failure::new(Reason::ProofInvalid),
            _ => failure,
        })?;
        let Some(session) = found.sessions.iter().find(|s| s.id == approver) else {
            return Err(Box::pin(self.not_live_failure(home, &signed, METHOD_SCAN, &input.arguments())).await);
        };
        // The ticket's leader verifies the proof. An earlier refusal describes the account, so it is checked here.
        let refuse =
            |failure| match self.is_valid_proof(&session.device_key, METHOD_SCAN, &signed.proof, &input.arguments()) {
                true => failure,
                false => Failure::new(Reason::ProofInvalid),
            };
        if signed.proof.auth_epoch != found.auth_epoch {
            return Err(refuse(Failure::from(&Rejection::EpochChanged { auth_epoch: found.auth_epoch })));
        }
        // The link would be refused, so fail before the owner is asked to approve.
        if found.locked_at_ms.is_some() {
            return Err(refuse(Failure::new(Reason::AccountLocked)));
        }
        // Only a QR ticket with terms compares locations.
        let compares_locations = matches!(input, ScanInput::Reference(..))
            && self.shards().cluster_version() >= ClusterVersion::LINKING_POLICY;
        let scan = Scan {
            account,
            home,
            approver,
            approver_key: session.device_key,
            auth_epoch: found.auth_epoch,
            scanned_at_ms: 0,
            location: location.filter(|_| compares_locations),
        };
        let submit = async {
            let (id, submission) = self.scan_submission(&signed, scan, &input, &found).await?;
            call.set_ticket(id);
            self.submit_step(&id, submission).await
        };
        let (ticket, committed) = attempt.run(&session.device_key, submit).await?;

        let companions = found.sessions.iter().filter(|s| s.role == Role::Companion).count();
        let companions_max = ticket.terms.as_ref().and_then(|terms| terms.companions_max);
        let reply = pb::ScanTicketReply {
            ticket: convert::raw(ticket.id.as_bytes()),
            device_key: convert::raw(ticket.device_key.as_bytes()),
            requester: Some(convert::requester(&ticket.requester)),
            ticket_ttl_ms: ticket.deadline_ms.saturating_sub(committed.shard_time_ms),
            ticket_age_ms: committed.shard_time_ms.saturating_sub(ticket.opened_at_ms),
            auth_epoch: found.auth_epoch,
            companions: saturating_u32(companions),
            companion_limit: found.companion_limit.min(companions_max.unwrap_or(u32::MAX)),
            log_index: committed.log_index,
            number_match: ticket.needs_number_match(),
        };
        Ok((reply, committed.nonce))
    }

    async fn deny(&self, request: pb::DenyTicketRequest) -> NonceResult<pb::DenyTicketReply> {
        let signed = SignedRequest::decode(request.proof)?;
        signed.account()?;
        signed.session()?;
        let ticket = convert::ticket_id(&request.ticket, "ticket")?;
        let (_, committed) = self.submit_step(&ticket, signed.submission(Command::Deny { ticket })).await?;
        Ok((pb::DenyTicketReply { log_index: committed.log_index }, committed.nonce))
    }

    async fn cancel(&self, request: pb::CancelTicketRequest) -> NonceResult<pb::CancelTicketReply> {
        let (proof, key) = convert::decode_proof(request.proof)?;
        let id = convert::ticket_id(&request.ticket, "ticket")?;
        if proof.account.is_some() || proof.session.is_some() {
            return Err(Failure::new(Reason::ProofInvalid));
        }
        let signed = SignedRequest { proof, key };
        let (ticket, nonce) = match self.read_ended_ticket(&id, &signed).await? {
            Some(ended) => ended,
            None => {
                let submission = signed.submission(Command::Cancel { ticket: id });
                let (ticket, committed) = self.submit_step(&id, submission).await?;
                (ticket, committed.nonce)
            }
        };
        let refused = |failure| CancelOutcome::Refused(self.annotate_ticket(failure, &ticket).refusal());
        let outcome = match &ticket.state {
            TicketState::Cancelled => CancelOutcome::Cancelled(pb::Cancelled {}),
            TicketState::Approved { scan, .. } => {
                let decided = self.cancel_approved(&ticket, scan, signed.proof.request).await;
                decided.map_err(|failure| self.annotate_ticket(failure, &ticket))?
            }
            TicketState::Linked { account, receipt, .. } => {
                CancelOutcome::Linked(linked_message(&ticket, account, receipt, None))
            }
            TicketState::Refused { reason, .. } => refused(Failure::from(reason)),
            TicketState::Expired => refused(Failure::new(Reason::TicketExpired)),
            TicketState::Denied => refused(Failure::new(Reason::TicketDenied)),
            TicketState::Locked => refused(Failure::new(Reason::TicketLocked)),
            TicketState::Open | TicketState::Scanned(_) => return Err(unexpected()),
        };
        Ok((pb::CancelTicketReply { outcome: Some(outcome) }, nonce))
    }

    /// Returns the ticket of a cancellation and the next nonce if the ticket has ended, and `None` if it has not or
    /// cannot be read. A commit would store a reply, so one ticket could otherwise take any amount of disk space.
    async fn read_ended_ticket(
        &self,
        id: &TicketId,
        signed: &SignedRequest,
    ) -> Result<Option<(Arc<Ticket>, Vec<u8>)>, Failure> {
        let Ok(shard) = self.ticket_shard(id) else { return Ok(None) };
        // The nearest replica goes first, so that cancelling a live ticket costs no ReadIndex.
        let local = query_nearest(self.shards(), shard, Query::Ticket(*id)).await.map(|read| read.answer);
        if !matches!(local, Some(Answer::Ticket(Some(answer))) if answer.ticket.state.is_terminal()) {
            return Ok(None);
        }
        let ticket = match self.read_ticket(id).await {
            Ok(read) if read.answer.ticket.state.is_terminal() => read.answer.ticket,
            _ => return Ok(None),
        };
        if signed.key != ticket.device_key
            || !self.is_valid_proof(&signed.key, METHOD_CANCEL, &signed.proof, &request_hash::cancel(id))
        {
            return Err(self.annotate_ticket(Failure::new(Reason::ProofInvalid), &ticket));
        }
        match self.check_nonce(shard, &signed.proof.nonce).await {
            Ok(next) => Ok(Some((ticket, next))),
            Err(failure) if failure.reason == Reason::NonceStale => Err(failure),
            Err(_) => Ok(None),
        }
    }

    /// Cancels a ticket that is already approved. The cancellation races with the link on the account's shard, and the
    /// first to commit wins.
    async fn cancel_approved(
        &self,
        ticket: &Ticket,
        scan: &Scan,
        request: RequestId,
    ) -> Result<CancelOutcome, Failure> {
        let command =
            Command::DecideTicket { account: scan.account.clone(), ticket: ticket.id, decision: Decision::Cancelled };
        let invocation =
            Invocation { request, policy_version: ticket.policy_version(), principal: Principal::Cluster, command };
        match self.submit_home(&scan.account, scan.home, invocation).await?.reply {
            Ok(Outcome::Decided(outcome)) => Ok(match outcome_to_result(&outcome, None) {
                Ok(receipt) => CancelOutcome::Linked(linked_message(ticket, &scan.account, &receipt, None)),
                Err(failure) if failure.reason == Reason::TicketCancelled => CancelOutcome::Cancelled(pb::Cancelled {}),
                Err(failure) => CancelOutcome::Refused(self.annotate_ticket(failure, ticket).refusal()),
            }),
            Ok(_) => Err(unexpected()),
            Err(rejection) => Err(Failure::from(&rejection)),
        }
    }
}
