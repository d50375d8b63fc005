//! The `kindred.pairing.v1.Pairing` service. Each call has a module, and all reach tickets through `tickets`.

mod annotations;
mod approve;
mod approve_stream;
mod cancel;
mod early_link;
mod observation;
mod offer;
mod open;
mod region_outage;
mod scan;
mod tickets;
mod unbound_codes;
pub(crate) mod watch_ticket;

use std::sync::Arc;
use std::time::Duration;

use kindred_core::state_machine::command::Command;
use kindred_wire::convert;
use kindred_wire::pb::pairing::v1 as pb;
use tonic::{Request, Response, Status, Streaming};

use self::annotations::Annotator;
use self::approve::ApprovalSaga;
use self::cancel::Canceller;
use self::observation::Observation;
use self::open::Opener;
use self::scan::Scanner;
use self::tickets::Tickets;
use self::watch_ticket::TicketWatcher;
use crate::admission::Admission;
use crate::admission::open::Origin;
use crate::health::counting::calls::TrackedCall;
use crate::health::monitor::Monitor;
use crate::request::reply::{NonceResult, reply};
use crate::request::submission::SignedRequest;
use crate::subsystems::Subsystems;

pub(crate) struct PairingService {
    monitor: Arc<Monitor>,
    admission: Arc<Admission>,
    tickets: Tickets,
    annotator: Annotator,
    opener: Opener,
    scanner: Scanner,
    saga: Arc<ApprovalSaga>,
    canceller: Canceller,
    watcher: Arc<TicketWatcher>,
    call_timeout: Duration,
}

#[tonic::async_trait]
impl pb::pairing_server::Pairing for PairingService {
    type ApproveStreamStream = approve_stream::ReplyStream;
    type WatchTicketStream = watch_ticket::EventStream;

    async fn open_ticket(
        &self,
        request: Request<pb::OpenTicketRequest>,
    ) -> Result<Response<pb::OpenTicketReply>, Status> {
        let observed = Observation::of(request.metadata()).map_err(|failure| self.annotator.annotate(failure))?;
        let origin = Origin::of(&request).map_err(|failure| self.annotator.annotate(failure))?;
        let call = TrackedCall::open(&self.monitor, &request, origin.address());
        let claim = origin.claim;
        let open = async {
            let result = self.opener.open(request.into_inner(), observed, origin).await;
            result.iter().for_each(|(reply, _)| call.opened(reply));
            self.pairing_reply(call.finish(result))
        };
        self.admission.with_credit(claim, Box::pin(open)).await
    }

    async fn watch_ticket(
        &self,
        request: Request<pb::WatchTicketRequest>,
    ) -> Result<Response<Self::WatchTicketStream>, Status> {
        let seen =
            watch_ticket::seen_version(request.metadata()).map_err(|failure| self.annotator.annotate(failure))?;
        self.pairing_reply(self.watcher.clone().watch(request.into_inner(), seen, false).await)
    }

    async fn scan_ticket(
        &self,
        request: Request<pb::ScanTicketRequest>,
    ) -> Result<Response<pb::ScanTicketReply>, Status> {
        let observed = Observation::of(request.metadata()).map_err(|failure| self.annotator.annotate(failure))?;
        let mut call = TrackedCall::scan(&self.monitor, request.get_ref(), self.monitor.approver(request.metadata()));
        let result = self.scanner.scan(request.into_inner(), observed, &mut call).await;
        self.pairing_reply(call.finish(result))
    }

    async fn approve_ticket(
        &self,
        request: Request<pb::ApproveTicketRequest>,
    ) -> Result<Response<pb::ApproveTicketReply>, Status> {
        let caller = self.monitor.approver(request.metadata());
        self.pairing_reply(self.saga.approve(request.into_inner(), caller).await)
    }

    async fn approve_stream(
        &self,
        request: Request<Streaming<pb::ApproveStreamRequest>>,
    ) -> Result<Response<Self::ApproveStreamStream>, Status> {
        Ok(Response::new(approve_stream::replies(self.saga.clone(), self.call_timeout, request.into_inner())))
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
        self.pairing_reply(self.canceller.cancel(request.into_inner()).await)
    }
}

impl PairingService {
    pub(crate) fn new(shared: &Subsystems, call_timeout: Duration) -> Self {
        Self {
            monitor: shared.monitor.clone(),
            admission: shared.admission.clone(),
            tickets: Tickets::new(shared),
            annotator: Annotator::new(shared),
            opener: Opener::new(shared),
            scanner: Scanner::new(shared),
            saga: Arc::new(ApprovalSaga::new(shared)),
            canceller: Canceller::new(shared),
            watcher: Arc::new(TicketWatcher::new(shared)),
            call_timeout,
        }
    }

    fn pairing_reply<T>(&self, answer: NonceResult<T>) -> Result<Response<T>, Status> {
        reply(answer.map_err(|failure| self.annotator.annotate(failure)))
    }

    async fn deny(&self, request: pb::DenyTicketRequest) -> NonceResult<pb::DenyTicketReply> {
        let signed = SignedRequest::decode(request.proof)?;
        signed.account()?;
        signed.session()?;
        let ticket = convert::ticket_id(&request.ticket, "ticket")?;
        let (_, committed) = self.tickets.submit_step(&ticket, signed.submission(Command::Deny { ticket })).await?;
        Ok((pb::DenyTicketReply { log_index: committed.log_index }, committed.nonce))
    }
}
