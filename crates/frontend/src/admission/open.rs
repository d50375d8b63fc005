//! Admits new tickets. The refusals come first and need no signature check or shard call.

use std::num::NonZeroU32;
use std::sync::Arc;

use kindred_admission::{AddressPrefix, ConnectionLoad, Flow, OpenKeys, Permit, Priority, Refusal};
use kindred_core::crypto::request_hash;
use kindred_core::id::{PublicKey, TicketId};
use kindred_core::limits::CODE_TICKET_TTL_MS;
use kindred_core::model::Ticket;
use kindred_core::state_machine::command::{Command, Submission};
use kindred_core::state_machine::outcome::CommitResult;
use kindred_wire::caller::{CLIENT_ADDRESS_METADATA, Caller};
use kindred_wire::reason::Reason;
use kindred_wire::status::Failure;
use tokio::time::Instant;
use tonic::Request;

use super::{Admission, count_refusal, failure, wait_deadline};
use crate::context::{ServiceContext, invalid};
use crate::metrics;

/// Where a call came from.
pub(crate) struct Origin {
    address: Option<AddressPrefix>,
    /// The name in the caller's certificate; empty without TLS.
    gateway: Arc<str>,
    connection: Option<ConnectionLoad>,
}

impl Origin {
    pub(crate) fn address(&self) -> Option<AddressPrefix> {
        self.address
    }

    pub(crate) fn of<T>(request: &Request<T>) -> Result<Self, Failure> {
        let address = request.metadata().get(CLIENT_ADDRESS_METADATA).map(|value| {
            let prefix = value.to_str().ok().and_then(AddressPrefix::parse);
            prefix.ok_or_else(|| invalid(CLIENT_ADDRESS_METADATA).expecting("one IPv4 or IPv6 address"))
        });
        Ok(Self {
            address: address.transpose()?,
            gateway: request.extensions().get::<Caller>().map(|caller| caller.name.clone()).unwrap_or_default(),
            connection: request.extensions().get::<ConnectionLoad>().cloned(),
        })
    }
}

/// A request for a ticket. Its proof has not been verified.
pub(crate) struct Applicant {
    pub(crate) origin: Origin,
    pub(crate) ticket: TicketId,
    pub(crate) device_key: PublicKey,
}

impl Applicant {
    fn keys(&self, ttl_ms: u64) -> OpenKeys<'_> {
        OpenKeys {
            ticket: self.ticket.0,
            ttl_ms,
            device: self.device_key.as_bytes(),
            address: self.origin.address,
            gateway: &self.origin.gateway,
        }
    }

    /// The account of a typed code is no part of the flow, because any stranger can name it.
    fn flow(&self, app_version: &str) -> Flow {
        let address = self.origin.address.as_ref().map(AddressPrefix::as_bytes);
        Flow::new(app_version.as_bytes(), address.unwrap_or(self.device_key.as_bytes()))
    }
}

/// An applicant's place among the running calls.
pub(crate) struct Place<'a> {
    applicant: Applicant,
    permit: Option<Permit<'a>>,
    /// Whether it had to compete with other new pairings.
    was_contested: bool,
    #[cfg(kindred_mutants)]
    mutant_refusal: Option<Failure>,
}

impl Admission {
    async fn refuse_open(&self, refusal: Refusal, origin: &Origin, times: (Instant, Instant)) -> Failure {
        count_refusal(&refusal, Priority::NewPairing);
        failure(self.refusal_delays.delay(refusal, times, origin.connection.as_ref()).await)
    }
}

impl ServiceContext {
    pub(crate) async fn admit_open(&self, applicant: Applicant, app_version: &str) -> Result<Place<'_>, Failure> {
        let mut place = Place {
            applicant,
            permit: None,
            was_contested: false,
            #[cfg(kindred_mutants)]
            mutant_refusal: None,
        };
        let Some(admission) = self.admission() else { return Ok(place) };
        let (applicant, times) = (&place.applicant, (Instant::now(), wait_deadline()));
        let shard = self.ticket_shard(&applicant.ticket)?;
        let registry = self.shards().registry();
        let incident = registry.linking.incident(self.shards().region());
        admission.gate.set_incident_rate(incident.and_then(|incident| NonZeroU32::new(incident.tickets_per_second)));
        drop(registry);

        let is_returning = admission.gate.take_pass(applicant.device_key.as_bytes())
            || admission.budgets.is_issued(&applicant.ticket.0);
        let priority = if is_returning { Priority::InProgress } else { Priority::NewPairing };
        let entered = match admission.budgets.check_open(&applicant.keys(0)) {
            Ok(()) => {
                let _queued = applicant.origin.connection.as_ref().map(ConnectionLoad::enter);
                admission.enter(shard, priority, applicant.flow(app_version)).await
            }
            Err(refusal) => Err(refusal),
        };
        match entered {
            Ok(permit) => (place.permit, place.was_contested) = (Some(permit), !is_returning),
            #[cfg(kindred_mutants)]
            Err(refusal) if kindred_core::mutants::is("refused-open-commits") => {
                place.mutant_refusal = Some(failure(refusal));
            }
            Err(refusal) => return Err(admission.refuse_open(refusal, &applicant.origin, times).await),
        }
        Ok(place)
    }

    /// Charges the budgets and submits the `Open` command. Only a ticket that is issued stays paid for.
    pub(crate) async fn submit_open(
        &self,
        place: Place<'_>,
        submission: Submission,
    ) -> Result<(Arc<Ticket>, CommitResult), Failure> {
        let applicant = &place.applicant;
        let Some(admission) = self.admission() else { return self.submit_ticket(&applicant.ticket, submission).await };
        #[cfg(kindred_mutants)]
        if let Some(refusal) = place.mutant_refusal {
            return self.submit_ticket(&applicant.ticket, submission).await.and(Err(refusal));
        }
        #[cfg(kindred_mutants)]
        self.mutant_charge_named_account(admission, &submission);
        let is_chargeable =
            admission.budgets.limits_tickets() && self.could_open(&applicant.device_key, &submission).await;
        let charge = match is_chargeable.then(|| admission.budgets.charge_open(applicant.keys(ttl_ms(&submission)))) {
            Some(Ok(charge)) => charge,
            None => None,
            Some(Err(refusal)) => {
                drop(place.permit);
                return Err(admission.refuse_open(refusal, &applicant.origin, (Instant::now(), wait_deadline())).await);
            }
        };
        let result = self.submit_ticket(&applicant.ticket, submission).await;
        let reason = result.as_ref().err().map(|failure| failure.reason);
        if let Some((charge, reason)) = charge.zip(reason) {
            charge.refund(reason == Reason::OutcomeUnknown);
        }
        if place.was_contested && reason == Some(Reason::NonceStale) {
            admission.gate.give_pass(applicant.device_key.as_bytes());
        }
        ::metrics::gauge!(metrics::OPEN_TICKETS).set(admission.budgets.open_tickets() as f64);
        result
    }

    /// False if the leader will open no ticket for this submission, because it lacks a nonce or a valid proof.
    async fn could_open(&self, device_key: &PublicKey, submission: &Submission) -> bool {
        let Some(proof) = submission.proof.as_ref().filter(|proof| !proof.nonce.is_empty()) else { return false };
        let signed = request_hash::of_command(&submission.invocation.command, submission.reference.as_deref());
        let Some((method, arguments)) = signed else { return false };
        self.is_chargeable(device_key, proof, (method, &arguments)).await
    }

    /// Mutant: a request for a typed code is charged to the account that it names.
    #[cfg(kindred_mutants)]
    fn mutant_charge_named_account(&self, admission: &Admission, submission: &Submission) {
        if let Command::Open { method: kindred_core::model::Method::Code { account, .. }, ticket, .. } =
            &submission.invocation.command
            && kindred_core::mutants::is("stranger-spends-budget")
        {
            let request = kindred_core::crypto::canonical::sha256(&[&ticket.0]).0;
            drop(admission.budgets.charge_scan(kindred_admission::ScanKeys { account: account.as_bytes(), request }));
        }
    }
}

fn ttl_ms(submission: &Submission) -> u64 {
    match &submission.invocation.command {
        Command::Open { terms: Some(terms), .. } => terms.ttl_ms,
        _ => CODE_TICKET_TTL_MS,
    }
}
