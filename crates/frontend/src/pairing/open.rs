//! `OpenTicket`: admits a new ticket, applies the linking policy to it and commits it.

use std::sync::Arc;

use kindred_core::id::{PublicKey, Slot, TicketId};
use kindred_core::limits::ACCOUNT_ID_BYTES_MAX;
use kindred_core::linking::PolicyRefusal;
use kindred_core::model::{Device, Method, RequesterContext, StepUp, TicketTerms};
use kindred_core::mutant;
use kindred_core::state_machine::command::Command;
use kindred_wire::convert;
use kindred_wire::pb::pairing::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::status::{Failure, POLICY_VERSION, WHY};

use super::annotations::Annotator;
use super::observation::Observation;
use super::offer::ticket_offer;
use super::tickets::Tickets;
use crate::admission::Admission;
use crate::admission::open::{Applicant, Origin, Place};
use crate::request::reply::NonceResult;
use crate::request::submission::SignedRequest;
use crate::routing::ShardRouter;
use crate::routing::version_checks::VersionChecks;
use crate::subsystems::Subsystems;

/// A ticket that a device asks to open.
struct NewTicket<'a> {
    id: &'a TicketId,
    device_key: &'a PublicKey,
    method: &'a Method,
    device: &'a Device,
    /// Whether a gateway reported the device's location. Otherwise the device chose it.
    is_located: bool,
}

pub(super) struct Opener {
    router: Arc<ShardRouter>,
    versions: Arc<VersionChecks>,
    admission: Arc<Admission>,
    tickets: Tickets,
    annotator: Annotator,
}

impl Opener {
    pub(super) fn new(shared: &Subsystems) -> Self {
        Self {
            router: shared.router.clone(),
            versions: shared.versions.clone(),
            admission: shared.admission.clone(),
            tickets: Tickets::new(shared),
            annotator: Annotator::new(shared),
        }
    }

    pub(super) async fn open(
        &self,
        request: pb::OpenTicketRequest,
        Observation { location, context }: Observation,
        origin: Origin,
    ) -> NonceResult<pb::OpenTicketReply> {
        let (proof, key) = convert::decode_proof(request.proof)?;
        let device_key = convert::device_key(&request.device_key, "device_key")?;
        let mut requester = convert::decode_requester(request.requester)?;
        let is_located = location.as_ref().is_some_and(|location| !location.is_empty());
        let signed_location = location.map(|location| std::mem::replace(&mut requester.location, location));
        if proof.account.is_some() || proof.session.is_some() || key != device_key {
            return Err(Failure::new(Reason::ProofInvalid));
        }
        self.versions.require_policy_known()?;
        // The slot is derived from the device key, so a retry through any frontend in the region finds the same ticket.
        let slot = Slot::of(device_key.as_bytes());
        let id = TicketId::compose(self.router.shards().region(), slot, &device_key, &proof.request);
        let method = decode_method(request.method, &request.account)?;
        let session_lifetime_ms = convert::decode_lifetime(request.session_lifetime_ms)?;
        let applicant = Applicant { origin, ticket: id, device_key };
        let place = Place::admit(&self.admission, &applicant, &requester.device.app_version).await;
        mutant!(let (place, refusal) = crate::mutants::ignore_refusal(place, &self.admission, &applicant));
        let place = place?;
        let new =
            NewTicket { id: &id, device_key: &device_key, method: &method, device: &requester.device, is_located };
        let terms = self.ticket_terms(new).await?;
        let version = terms.as_ref().map(|terms| terms.policy_version);
        let refuse = |failure| self.annotator.annotate_for(failure, version, id.region());
        let context = (context != RequesterContext::default()).then(|| Box::new(context));
        // The leader fills in the region's ticket key and the code's digest.
        let command = Command::Open {
            ticket: id,
            device_key,
            method,
            requester,
            key: None,
            terms,
            code_digest: None,
            context,
            session_lifetime_ms,
        };
        let mut submission = SignedRequest { proof, key }.submission(command);
        submission.reference = signed_location.map(String::into_bytes);
        let submit = |submission| self.tickets.submit(&id, submission);
        mutant!(let submission = crate::mutants::commit_refused(refusal, submission, submit).await.map_err(refuse)?);
        let (ticket, committed) = place.run(submission, submit).await.map_err(refuse)?;

        let read = match self.tickets.read_committed(ticket, &committed) {
            Some(read) => read,
            // The ticket is committed, so a failed read is an unknown outcome. A retry finds the ticket.
            None => Box::pin(self.tickets.read(&id)).await.map_err(|_| refuse(Failure::new(Reason::OutcomeUnknown)))?,
        };
        let answer = &read.answer;
        if answer.is_keyless {
            return Err(refuse(Failure::new(Reason::NewTicket)));
        }
        let offered = ticket_offer(&self.router, &read);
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

    /// `None` for the retry of a request whose stored ticket has no terms.
    async fn ticket_terms(&self, new: NewTicket<'_>) -> Result<Option<TicketTerms>, Failure> {
        let registry = self.router.shards().registry();
        let (policy, trial) = registry.linking.assign(new.id.region(), new.device, new.device_key);
        match policy.terms(new.method, new.device, trial) {
            Ok(terms) if terms.step_up == StepUp::DifferentContext && !new.is_located => {
                Ok(Some(TicketTerms { step_up: StepUp::Always, ..terms }))
            }
            Ok(terms) => Ok(Some(terms)),
            // The request may be a retry of one that committed under an earlier policy.
            Err(refusal) => match Box::pin(self.tickets.read(new.id)).await {
                Ok(read) => Ok(read.answer.ticket.terms.clone()),
                Err(failure) if failure.reason == Reason::TicketNotFound => {
                    Err(policy_failure(&refusal).with(POLICY_VERSION, policy.version))
                }
                Err(failure) => Err(failure.with(POLICY_VERSION, policy.version)),
            },
        }
    }
}

fn policy_failure(refusal: &PolicyRefusal) -> Failure {
    match refusal {
        PolicyRefusal::ClientOutdated { min_app_version } => Failure::new(Reason::ClientOutdated)
            .with("min_app_version", min_app_version)
            .with(WHY, format!("the linking policy requires app version {min_app_version} or later; update the app")),
        PolicyRefusal::MethodNotAllowed { allowed_methods } => {
            let allowed = allowed_methods.join(",");
            let why = format!("the linking policy does not allow this pairing method; allowed methods: {allowed}");
            Failure::new(Reason::CallerNotAllowed).with("allowed_methods", allowed).with(WHY, why)
        }
    }
}

fn decode_method(method: i32, account: &[u8]) -> Result<Method, Failure> {
    convert::decode_method(method, account).map_err(|error| match error.0 {
        "account" => {
            Failure::from(error).expecting(format!("at most {ACCOUNT_ID_BYTES_MAX} bytes for a code, and none for QR"))
        }
        _ => error.into(),
    })
}
